"""Tests a machine's part of a shared join line, on a fake machine."""

from __future__ import annotations

from pathlib import Path

import pytest

from unit.install.system_harness import FakeSystem
from vagus_install import line, shared_line
from vagus_install.apply import InstallRun


@pytest.mark.parametrize(
    ("own", "name"),
    [
        ({"DNSName": "kiosk-2.tail.ts.net.", "HostName": "kiosk"}, "kiosk-2"),
        ({"HostName": "kiosk"}, "kiosk"),
        (None, "pi"),
    ],
)
def test_name_comes_from_tailscale_or_else_from_the_host(tmp_path, monkeypatch, own, name) -> None:
    machine = FakeSystem(tmp_path)
    monkeypatch.setattr(machine, "json", lambda *_command: {"Self": own})
    monkeypatch.setattr("socket.gethostname", lambda: "pi.local")
    assert shared_line.host_name(machine) == name


def test_hardware_follows_the_serial_number_and_may_be_unknown(tmp_path: Path) -> None:
    machine = FakeSystem(tmp_path)
    seen = [shared_line.hardware(machine)]
    for serial in ("1\0", "2\0"):
        machine.put("/sys/firmware/devicetree/base/serial-number", serial)
        seen.append(shared_line.hardware(machine))
    assert (seen[0], len(set(seen))) == ("", 3)


@pytest.mark.parametrize(("known_as", "keeps_key"), [("kiosk-3f9a", True), ("", False)])
def test_leftover_key_is_kept_only_if_the_controller_knows_the_machine(
    tmp_path, monkeypatch, known_as, keeps_key
) -> None:
    monkeypatch.setattr(line, "PARAMETERS", {"shared": True, "node": known_as})
    run = InstallRun(FakeSystem(tmp_path))
    assert (line.create_key(run) == line.create_key(run)) is keeps_key

"""Tests when a failed lookup counts against MagicDNS. tests/tailscale uses the real resolver."""

from __future__ import annotations

import asyncio
import socket
from unittest.mock import AsyncMock, Mock

import pytest

from vagus_agent.config import TailscaleConfig
from vagus_agent.names.hosts import MARK
from vagus_agent.names.probe import MagicDnsProbe
from vagus_agent.overlay import localapi
from vagus_agent.overlay.checks import TailscaleServices
from vagus_agent.overlay.devices import ListedDevice

DEVICES = [ListedDevice(id=name, dns_name=f"{name}.ts.net", online=True) for name in ("pi.a", "shared.b", "laptop.a")]
CASES = {
    "works": (MARK, DEVICES, "100.64.0.9", True, False),
    "no answer": (MARK, DEVICES, "", True, True),
    "public address": (MARK, DEVICES, "192.0.2.1", True, True),
    "turned off": (MARK, DEVICES, "", False, False),
    "no entries of vagus": ("", DEVICES, "", True, False),
    "no devices": (MARK, [], "", True, None),
}


@pytest.mark.parametrize(("mark", "devices", "answer", "accepts_dns", "fails"), CASES.values(), ids=CASES)
def test_result_of_a_lookup(tmp_path, monkeypatch, mark, devices, answer, accepts_dns, fails) -> None:
    (tmp_path / "hosts").write_text(f"100.64.0.2 pi.a.ts.net pi {mark}\n")
    look_up = Mock(side_effect=[[(0, 0, 0, "", (answer, 0))] if answer else socket.gaierror()])
    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(localapi, "read_services", AsyncMock(return_value=TailscaleServices(accepts_dns=accepts_dns)))
    assert asyncio.run(MagicDnsProbe(TailscaleConfig(), tmp_path / "hosts").fails(devices)) is fails
    assert {call.args[0] for call in look_up.call_args_list} <= {b"laptop.a.ts.net."}

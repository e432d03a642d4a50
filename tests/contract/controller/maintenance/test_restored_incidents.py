"""Tests what a real controller sends after the restore of a backup that was made during an incident."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from contract.controller_process import TOKEN, ControllerProcess
from contract.webhook_receiver import WebhookReceiver
from support import wording
from vagus_controller.maintenance import restore
from vagus_controller.maintenance.backup import back_up
from vagus_install.apply import InstallRun
from vagus_lab.api_client import call_api
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until

pytestmark = pytest.mark.slow

ALERT = f"[lab] critical: {wording.SELF_DOUBT}"


@pytest.fixture
def controller(
    webhook: WebhookReceiver, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[ControllerProcess]:
    """A running controller that has lost its broker. Its backup has that incident, and the alert in its queue."""
    with Mosquitto() as broker:
        controller = ControllerProcess(broker, tmp_path)
    controller.write_settings(f'[[notify.channel]]\nname = "ops"\nurl = "{webhook.url}"\nwait_s = 0\n')
    (tmp_path / "controller.toml").chmod(0o600)
    monkeypatch.setattr(restore, "_BACKUPS", tmp_path / "backups")
    monkeypatch.setattr(restore, "_UNITS", ())
    monkeypatch.setattr(InstallRun, "add_user", lambda *_: None)
    for step in ("_check_machine", "_start_services", "_await_nodes", "live.wait_until_started"):
        monkeypatch.setattr(f"{restore.__name__}.{step}", lambda *_: True)
    webhook.mode = "fails"
    controller.start()
    try:
        until(lambda: webhook.request_count and incidents(controller), lambda: controller.log)
        controller.stop()
        back_up(tmp_path / "controller.toml", tmp_path / "vagus.tar.gz", print)
        restore.restore(tmp_path / "vagus.tar.gz", "", tmp_path, print, force=False)
        webhook.mode = "takes"
        yield controller
    finally:
        controller.stop(crash=True)


def incidents(controller: ControllerProcess) -> list[Any]:
    until(controller.health)
    return list(call_api(f"http://127.0.0.1:{controller.port}/api/v1/incidents?show=all", TOKEN))


def states(controller: ControllerProcess) -> list[str]:
    return [incident["state"] for incident in incidents(controller)]


def test_fault_that_has_ended_since_the_backup_sends_nothing(
    controller: ControllerProcess, broker: Mosquitto, webhook: WebhookReceiver
) -> None:
    settings = controller.folder / "controller.toml"
    lines = (line for line in settings.read_text().splitlines() if not line.startswith("mqtt.brokers"))
    address = f'mqtt.brokers = [{{ host = "127.0.0.1", port = {broker.port}, tls = false }}]'
    settings.write_text("\n".join((address, *lines)))
    for _ in range(2):
        controller.start()
        assert states(controller) == ["resolved"]
        controller.stop()
    assert webhook.received == []


def test_fault_that_continues_is_reported_once_as_a_new_incident(
    controller: ControllerProcess, webhook: WebhookReceiver
) -> None:
    controller.start()
    until(lambda: states(controller) == ["open", "resolved"] and webhook.received, lambda: controller.log)
    controller.stop()
    controller.start()
    assert states(controller) == ["open", "resolved"]
    assert [payload["title"] for payload in webhook.received] == [ALERT]

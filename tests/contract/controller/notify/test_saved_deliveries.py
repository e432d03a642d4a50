"""Tests that the delivery status of channels and of the heartbeat survives restarts and the upgrade."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from contract.controller_process import ControllerProcess
from contract.rollback.api_recorder import ApiRecorder
from contract.webhook_receiver import SECRET, WebhookReceiver
from support import previous_release
from vagus_controller.config import Channel, HeartbeatConfig
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.records import Severity
from vagus_controller.notify.delivery_record import DeliveryRecord
from vagus_controller.notify.dispatcher import Dispatcher
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_controller.notify.saved_deliveries import SavedDeliveries
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until
from vagus_lab.ports import free_port


@pytest.fixture
def controller(broker: Mosquitto, tmp_path: Path) -> Iterator[ControllerProcess]:
    controller = ControllerProcess(broker, tmp_path)
    controller.write_settings("")
    yield controller
    controller.stop(crash=True)


def start(controller: ControllerProcess, environ: dict[str, str] | None = None) -> ApiRecorder:
    controller.start(environ)
    until(controller.health, lambda: controller.log, every_s=0.1)
    return ApiRecorder(controller)


def states(api: ApiRecorder) -> dict[str, Any]:
    return {channel["name"]: channel["state"] for channel in api.get("/notifications")}


@pytest.mark.slow
def test_status_survives_the_upgrade_and_a_restart(
    controller: ControllerProcess, webhook: WebhookReceiver, tmp_path_factory: pytest.TempPathFactory
) -> None:
    api = start(controller, previous_release.environment(previous_release.extract(tmp_path_factory.mktemp("old"))))
    refusing = f"json://127.0.0.1:{free_port()}/{SECRET}"
    tested = {"tested": webhook.url, "failed": refusing, "moved": webhook.url}
    for name, url in (tested | {"unused": webhook.url}).items():
        api.send("POST", "/notifications", name=name, url=url, kinds=["load"])
    for name in tested:
        api.send("POST", "/notifications/test", channel=name)
    api.send("PUT", "/notifications/moved", url=f"{webhook.url}-2")
    controller.stop()

    api = start(controller)
    assert states(api) == {"tested": "works", "failed": "fails", "moved": "idle", "unused": "idle"}
    api.send("PUT", "/heartbeat", url=webhook.http_url, interval_s=3600)
    until(lambda: api.send("POST", "/heartbeat/test")["state"] == "works", "a heartbeat", every_s=0.2)
    before = api.get("/notifications")
    controller.stop()

    webhook.mode = "hangs"
    api = start(controller)
    for old, new in zip(before, api.get("/notifications"), strict=True):
        assert new | {"service": "", "failed": 0} == old | {"service": "", "failed": 0}
    assert api.get("/heartbeat")["last_sent_at"] is not None
    assert not any(SECRET.encode() in file.read_bytes() for file in controller.folder.glob("vagus.db*"))


def test_channel_with_a_backlog_from_before_the_restart_counts_as_failing(tmp_path: Path) -> None:
    store = HistoryStore(f"sqlite:///{tmp_path}/vagus.db", 90.0, 100)
    dispatcher = Dispatcher([Channel(name="ops")], lambda: None, lambda _notification: None)
    facts: dict[str, Any] = {"what": "began", "severity": Severity.CRITICAL, "title": "a is down", "text": ""}
    dispatcher.send([Notification(channel="ops", incident=1, at=time.time(), **facts)])
    SavedDeliveries(store, dispatcher, HeartbeatSender(time.time), time.time).restore({"ops": 0.0})
    assert [view.state for view in dispatcher.views(lambda _name: "")] == ["fails"]


def test_repeated_heartbeats_and_failures_cause_no_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store, writes = HistoryStore(f"sqlite:///{tmp_path}/vagus.db", 90.0, 100), []
    monkeypatch.setattr(store, "save_state", lambda _key, value: writes.append(value))
    dispatcher = Dispatcher([Channel(name="ops")], lambda: None, lambda _notification: None)
    heartbeat = HeartbeatSender(time.time)
    saved = SavedDeliveries(store, dispatcher, heartbeat, time.time)
    for at in range(100):
        heartbeat.restore(heartbeat.record.after("refused" if at >= 50 else "", at))
        dispatcher.restore({"ops": dispatcher.records()["ops"].after(f"attempt {at} failed", at)})
        saved.save_if_changed()
    assert len(writes) == 2


@pytest.mark.parametrize(
    ("url", "failure", "state"), [("one", "", "works"), ("one", "refused", "fails"), ("two", "", "idle")]
)
def test_restored_heartbeat_status_applies_only_to_the_same_url(url: str, failure: str, state: str) -> None:
    heartbeat = HeartbeatSender(time.time)
    heartbeat.restore(DeliveryRecord().for_url("one").after(failure, 1.0))
    heartbeat.reconfigure(HeartbeatConfig(url=url))
    heartbeat.tick(0.0, working=True)
    assert heartbeat.view.state == state

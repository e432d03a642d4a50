"""Tests the heartbeat, a periodic HTTP request that tells an outside monitor that the controller is working."""

from __future__ import annotations

import asyncio
import json
import signal
import time
from pathlib import Path

import pytest

from contract.controller_process import CtlController
from contract.webhook_receiver import SECRET, WebhookReceiver
from vagus_controller.config import HeartbeatConfig
from vagus_controller.notify import heartbeat
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_controller.settings.loader import validation_errors
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until


def test_controller_sends_heartbeat_only_while_it_has_a_broker(
    broker: Mosquitto, webhook: WebhookReceiver, tmp_path: Path
) -> None:
    controller = CtlController(broker, tmp_path)
    controller.write_settings('log_level = "debug"\n')

    def wait_for(field: str, value: object) -> None:
        until(
            lambda: json.loads(controller.ctl("heartbeat", "--json"))[field] == value,
            lambda: controller.log,
            every_s=0.3,
        )

    try:
        controller.start()
        webhook.mode = "hangs"
        controller.ctl("heartbeat", "set", "--every", "1s", stdin=webhook.http_url)
        until(lambda: webhook.request_count, "a request hangs")
        controller.ctl("status", "--json")
        controller.stop()
        webhook.mode = "takes"
        controller.start()
        wait_for("state", "works")
        exported = controller.ctl("settings", "export")
        controller.write_settings(exported)
        controller.process.send_signal(signal.SIGHUP)
        wait_for("in_file", True)
        output = controller.ctl("heartbeat", "test") + controller.ctl("heartbeat") + controller.ctl("events")
        broker.kill()
        wait_for("state", "withheld")
        assert SECRET not in output + exported + controller.log + (tmp_path / "settings.json").read_text()
        assert "Traceback" not in controller.log
    finally:
        controller.stop(crash=True)


def test_heartbeat_is_sent_only_after_the_controller_has_worked_for_a_few_seconds(webhook: WebhookReceiver) -> None:
    async def run() -> list[int]:
        sender, sent = HeartbeatSender(time.time), []
        sender.reconfigure(HeartbeatConfig(url=webhook.http_url))
        for now in range(220):
            webhook.mode = "fails" if now == 35 else "takes"
            # The controller works for 60 s and then has no broker until 120 s. After that it fails every fourth second,
            # and from 200 s it works steadily again.
            sender.tick(now, working=now < 60 or (now > 120 and now % 4 != 3) or now >= 200)
            if requests := asyncio.all_tasks() - {asyncio.current_task()}:
                await asyncio.wait(requests)
            sent += [now] * (webhook.request_count - len(sent))
        return sent

    assert asyncio.run(run()) == [5, 35, 50, 205]


@pytest.mark.parametrize(
    ("mode", "reply", "failure"),
    [
        ("fails", b"", "HTTP 500"),
        ("hangs", b"", "no response within"),
        ("takes", b"OK (not found)", "does not know this monitor"),
        ("takes", b'{"ok":false}', "does not know this monitor"),
        ("gone", b"", "connection refused"),
    ],
)
def test_failed_heartbeat_reports_its_cause(
    webhook: WebhookReceiver, monkeypatch: pytest.MonkeyPatch, mode: str, reply: bytes, failure: str
) -> None:
    webhook.mode, webhook.reply = mode, reply
    if mode == "hangs":
        monkeypatch.setattr(heartbeat, "TIMEOUT_S", 1.0)
    elif mode == "gone":
        webhook.stop()
    sender = HeartbeatSender(time.time)
    sender.reconfigure(HeartbeatConfig(url=webhook.http_url))
    sender.tick(0, working=True)
    asyncio.run(sender.test())
    assert sender.view.state == "fails"
    assert failure in sender.notes[0]


@pytest.mark.parametrize(
    "start", ["", "file:///", "http:///", "http://[/", "http://a.example:x/", "curl http://a.example/"]
)
def test_invalid_heartbeat_url_is_rejected_without_echoing_it(start: str) -> None:
    (error,) = validation_errors(HeartbeatConfig(url=start + SECRET))
    assert error.startswith("url: must be a single http")
    assert SECRET not in error

"""Tests that a running controller shows failed deliveries, and keeps their notifications across crashes."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import httpx2

from contract.controller_process import TOKEN, ControllerProcess, CtlController
from contract.vagusctl import vagusctl
from contract.webhook_receiver import SECRET, WebhookReceiver
from support import wording
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until

BEARER = {"Authorization": f"Bearer {TOKEN}"}


def test_undelivered_notification_survives_controller_crashes(webhook: WebhookReceiver, tmp_path: Path) -> None:
    with Mosquitto() as broker:
        controller = ControllerProcess(broker, tmp_path)
    url = tmp_path / "url"
    url.touch(mode=0o600)
    url.write_text(webhook.url)
    controller.write_settings(f'[[notify.channel]]\nname = "ops"\nurl_file = "{url}"\n')
    for mode in ("hangs", "fails", "takes"):
        webhook.mode, webhook.request_count = mode, 0
        controller.start()
        try:
            until(
                lambda: webhook.received if webhook.mode == "takes" else webhook.request_count,
                lambda: controller.log,
            )
            if mode == "fails":
                # Saved notifications go out without waiting for the web server to start.
                until(controller.health, lambda: controller.log)
                channels = partial(
                    httpx2.get, f"http://127.0.0.1:{controller.port}/api/v1/notifications", headers=BEARER
                )
                until(lambda channels=channels: channels().json()[0]["undelivered"] == [1], "the failure is shown")
        finally:
            controller.stop(crash=True)
        assert not any(SECRET.encode() in file.read_bytes() for file in tmp_path.glob("vagus.db*"))
    assert [payload["title"] for payload in webhook.received] == [f"[lab] critical: {wording.SELF_DOUBT}"]


def test_status_shows_a_failing_channel_until_it_works(
    broker: Mosquitto, webhook: WebhookReceiver, tmp_path: Path
) -> None:
    controller = CtlController(broker, tmp_path)
    controller.write_settings("")
    controller.start()
    try:
        controller.ctl("notify", "add", "ops", stdin=webhook.url)
        webhook.mode = "fails"
        env = {"VAGUS_URL": f"http://127.0.0.1:{controller.port}", "VAGUS_TOKEN": TOKEN}
        assert vagusctl("notify", "test", "ops", env=env).returncode
        until(lambda: "channel ops is failing" in controller.ctl("status"))
        status = controller.ctl("status")
        assert "500" in status
        assert SECRET not in status
        webhook.mode = "takes"
        controller.ctl("notify", "test", "ops")
        until(lambda: "is failing" not in controller.ctl("status"))
    finally:
        controller.stop(crash=True)

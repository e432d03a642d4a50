"""Tests that a notification still arrives after the controller is killed twice during failed deliveries."""

from __future__ import annotations

from pathlib import Path

import wording
from contract.controller_process import ControllerProcess
from contract.webhook_receiver import SECRET, WebhookReceiver
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until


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
        finally:
            controller.stop(crash=True)
        assert not any(SECRET.encode() in file.read_bytes() for file in tmp_path.glob("vagus.db*"))
    assert [payload["title"] for payload in webhook.received] == [f"[lab] critical: {wording.SELF_DOUBT}"]

"""Tests that a notification still arrives after the controller is killed twice during failed deliveries."""

from __future__ import annotations

from pathlib import Path

from contract.controller import Controller
from contract.hook import SECRET, Hook
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until


def test_undelivered_notification_survives_controller_crashes(hook: Hook, tmp_path: Path) -> None:
    with Mosquitto() as broker:
        controller = Controller(broker, tmp_path)
    url = tmp_path / "url"
    url.touch(mode=0o600)
    url.write_text(hook.url)
    controller.write(f'[[notify.channel]]\nname = "ops"\nurl_file = "{url}"\n')
    for manner in ("hangs", "fails", "takes"):
        hook.manner, hook.asked = manner, 0
        controller.start()
        try:
            until(
                lambda: hook.taken if hook.manner == "takes" else hook.asked,
                lambda: controller.log,
            )
        finally:
            controller.stop(crash=True)
        assert not any(SECRET.encode() in file.read_bytes() for file in tmp_path.glob("vagus.db*"))
    assert [each["title"] for each in hook.taken] == ["[lab] critical: controller lost contact with the fleet"]

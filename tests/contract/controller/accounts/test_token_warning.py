"""Tests that a real controller notifies the owner of a token in use that stops working."""

from __future__ import annotations

import time
from pathlib import Path

import httpx2
import pytest

from contract.controller_process import ControllerProcess
from contract.webhook_receiver import WebhookReceiver
from vagus_controller.accounts import model
from vagus_controller.accounts.files import AccountsFile
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until

DAY_S = 86_400


def token(**fields: object) -> model.Token:
    usual = {"id": "0a1b2c", "name": "prometheus", "role": "viewer", "owner": "-", "origin": "file", "made_at": 0.0}
    return model.Token(**usual | fields, digest=model.digest("secret"))


@pytest.mark.parametrize(
    ("fields", "used_day", "is_due"),
    [
        ({}, 100, False),
        ({"expires_at": 104 * DAY_S}, 100, False),
        ({"expires_at": 102 * DAY_S}, 93, True),
        ({"expires_at": 99 * DAY_S}, 98, True),
        ({"expires_at": 102 * DAY_S}, 91, False),
        ({"expires_at": 102 * DAY_S}, None, False),
        ({"expires_at": 101 * DAY_S, "made_at": 99 * DAY_S}, 100, False),
        ({"origin": "oidc", "policy": "now", "lapses_at": 104 * DAY_S}, 100, False),
        ({"origin": "oidc", "policy": "now", "lapses_at": 102 * DAY_S}, 100, True),
        ({"origin": "oidc", "policy": "before", "lapses_at": 107 * DAY_S}, 100, True),
    ],
)
def test_warning_on_day_100(fields: dict[str, object], used_day: int | None, is_due: bool) -> None:
    used_at = None if used_day is None else used_day * DAY_S
    assert model.needs_warning(token(**fields), used_at, 100 * DAY_S, 7 * DAY_S, "now") == is_due


@pytest.mark.slow
def test_owner_is_notified_before_a_token_in_use_expires(broker: Mosquitto, tmp_path: Path) -> None:
    controller, now = ControllerProcess(broker, tmp_path), time.time()
    AccountsFile(tmp_path).change(lambda accounts: model.add_token(accounts, token(expires_at=now + DAY_S), now))
    inbox = WebhookReceiver()
    controller.write_settings(f'[[notify.channel]]\nname = "ops"\nurl = "{inbox.url}"\nwait_s = 0\n')
    controller.start()
    try:
        until(controller.health, lambda: controller.log, every_s=0.1)
        api = f"http://127.0.0.1:{controller.port}/api/v1"
        httpx2.get(f"{api}/me", headers={"Authorization": "Bearer secret"}).raise_for_status()
        until(lambda: "will soon refuse the API token 0a1b2c" in str(inbox.received), lambda: controller.log)
        assert "vagusctl tokens create" in str(inbox.received)
        assert "prometheus" not in str(inbox.received), "viewers see incidents, but not other users' tokens"
    finally:
        controller.stop()
        inbox.stop()

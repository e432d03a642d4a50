"""Tests that a token in the URL of a check from agent.toml reaches nobody, even from an agent of release 0.9."""

from __future__ import annotations

import msgspec
import pytest

from unit.controller.core.health_harness import Fault, HealthHarness, on_a
from vagus_protocol.checks import without_secrets
from vagus_protocol.messages import Service

URL = "https://nas.example:8443/push/s3cret"


def check(target: str, *, ok: bool) -> Fault:
    return on_a(services=(Service(name="nas", ok=ok, target=target),))


@pytest.mark.parametrize("url", [URL, "http://me:s3cret@nas/", "http://nas?s3cret", "http://[fd00::1]/a@s3cret#s3cret"])
def test_hiding_removes_the_token_and_can_be_repeated(url: str) -> None:
    hidden = without_secrets(url)
    assert "s3cret" not in hidden
    assert without_secrets(hidden) == hidden


def test_token_is_in_no_view_notification_or_saved_state() -> None:
    harness = HealthHarness()
    [alert] = harness.live(180, check(URL, ok=False))
    shown = msgspec.json.encode((harness.view, alert)) + harness.open_faults.dump_state(0.0)
    assert b"https://nas.example:8443/" in shown
    assert b"s3cret" not in shown


@pytest.mark.parametrize(("target", "is_recovery"), [(without_secrets(URL), True), (f"{URL}2", False)])
def test_upgraded_agent_can_report_a_recovery_but_a_changed_path_is_none(target: str, is_recovery: bool) -> None:
    harness = HealthHarness()
    harness.live(180, check(URL, ok=False))
    [ending] = harness.live(400, check(target, ok=True))
    assert ("is up again" in ending.title + ending.text) == is_recovery

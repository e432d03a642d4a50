"""Tests that a token in the URL of a check from agent.toml is hidden, and that its check can still be told apart."""

from __future__ import annotations

import pytest

from sim.engine.health_harness import Fault, HealthHarness, on_a
from vagus_protocol.checks import without_secrets
from vagus_protocol.messages import Service

URL = "https://nas.example:8443/push/s3cret"


def check(target: str, *, ok: bool) -> Fault:
    return on_a(services=(Service(name="nas", ok=ok, target=without_secrets(target)),))


@pytest.mark.parametrize("url", [URL, "http://me:s3cret@nas/", "http://nas?s3cret", "http://[fd00::1]/a@s3cret#s3cret"])
def test_hiding_removes_the_token_and_can_be_repeated(url: str) -> None:
    hidden = without_secrets(url)
    assert "s3cret" not in hidden
    assert without_secrets(hidden) == hidden


@pytest.mark.parametrize(("target", "is_recovery"), [(URL, True), (f"{URL}2", False)])
def test_check_with_a_changed_path_is_no_recovery(target: str, is_recovery: bool) -> None:
    harness = HealthHarness()
    harness.live(180, check(URL, ok=False))
    [ending] = harness.live(400, check(target, ok=True))
    assert ("is up again" in ending.title + ending.text) == is_recovery

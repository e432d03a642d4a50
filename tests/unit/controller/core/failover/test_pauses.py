"""Tests pauses of automatic moves: which nodes a pause covers, how it ends, and which requests are refused."""

from __future__ import annotations

import math

import pytest

from unit.controller.core.failover.policy_harness import PolicyHarness
from vagus_controller.core.failover.pause import Pause
from vagus_controller.core.failover.pauses import Pauses, as_orders
from vagus_controller.models.records import Refused


def test_pause_survives_a_restart_and_expires_on_time() -> None:
    harness = PolicyHarness()
    pauses = Pauses()
    pause = pauses.add(harness.fleet, "node", "a", "works", "ann", 60.0, 100.0)
    assert pauses.covering(harness.fleet, "a") == Pause(pause.id, "node", "a", "works", "ann", 160.0)
    assert pauses.covering(harness.fleet, "b") is None
    restored = Pauses()
    restored.restore(as_orders(pauses.active, 130.0), 5.0)
    assert restored.covering(harness.fleet, "a") == Pause(pause.id, "node", "a", "works", "ann", 35.0)
    assert restored.expire(34.0) == []
    assert [expired.id for expired in restored.expire(35.0)] == [pause.id]
    pauses.end(pause.id)
    with pytest.raises(KeyError):
        pauses.end(pause.id)


@pytest.mark.parametrize(
    ("scope", "target", "for_s", "message"),
    [
        ("planet", "", 60.0, "is not a valid scope"),
        ("fleet", "", 0.0, "1 s and 30 days"),
        ("fleet", "", -1.0, "1 s and 30 days"),
        ("fleet", "", 1e9, "1 s and 30 days"),
        ("fleet", "", math.nan, "1 s and 30 days"),
        ("fleet", "", math.inf, "1 s and 30 days"),
        ("fleet", "a", 60.0, "omit 'a', or pause that site or node"),
        ("node", "", 60.0, "name of the node"),
        ("site", "", 60.0, "name of the site"),
    ],
)
def test_invalid_pause_request_is_refused_with_a_reason(scope: str, target: str, for_s: float, message: str) -> None:
    pauses = Pauses()
    with pytest.raises(Refused, match=message):
        pauses.add(PolicyHarness().fleet, scope, target, "", "ann", for_s, 0.0)
    assert pauses.active == []


def test_pausing_an_unknown_node_or_site_raises_key_error() -> None:
    for scope in ("node", "site"):
        with pytest.raises(KeyError):
            Pauses().add(PolicyHarness().fleet, scope, "nowhere", "", "ann", 60.0, 0.0)


def test_pause_is_refused_if_a_longer_pause_already_has_the_same_target() -> None:
    harness = PolicyHarness()
    pauses = Pauses()
    pauses.add(harness.fleet, "node", "a", "works", "ann", 600.0, 0.0)
    with pytest.raises(
        Refused, match="pause 1 by ann already covers node a for 5 min: to shorten it, end that pause first"
    ):
        pauses.add(harness.fleet, "node", "a", "more works", "bob", 60.0, 300.0)
    pauses.add(harness.fleet, "node", "a", "more works", "bob", 3600.0, 300.0)
    pauses.add(harness.fleet, "node", "b", "works", "ann", 60.0, 300.0)
    pauses.add(harness.fleet, "site", "site-a", "works", "ann", 60.0, 300.0)
    pauses.add(harness.fleet, "fleet", "", "works", "ann", 60.0, 300.0)
    assert len(pauses.active) == 5
    pauses.expire(600.0)
    pauses.end(2)
    pauses.add(harness.fleet, "node", "a", "short works", "ann", 60.0, 700.0)


def test_number_of_active_pauses_is_limited() -> None:
    harness = PolicyHarness()
    pauses = Pauses()
    for extra_s in range(200):
        pauses.add(harness.fleet, "fleet", "", "works", "ann", 60.0 + extra_s, 0.0)
    with pytest.raises(Refused, match="reached: end some"):
        pauses.add(harness.fleet, "fleet", "", "works", "ann", 600.0, 0.0)

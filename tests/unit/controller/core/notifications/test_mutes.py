"""Tests which notifications a mute holds back, and which still reach the owner."""

from __future__ import annotations

import pytest

from unit.controller.core.assessment.owner_harness import OwnerHarness
from unit.controller.core.engine_harness import NODES
from vagus_lab.offline.notifications import NOON
from vagus_protocol.messages import Mute

FIRST, SECOND, MUTED = NODES


def muted_fleet(scope="node", *, for_s=300, starts_in_s=0) -> OwnerHarness:
    harness = OwnerHarness()
    since = int(NOON + harness.now) + starts_in_s
    target = {"node": MUTED, "site": harness.engine.fleet.site_of(MUTED), "fleet": ""}[scope]
    harness.engine.set_mutes((Mute(scope=scope, target=target, who="ines", since=since, until=since + for_s),))
    return harness


@pytest.mark.parametrize("scope", ["node", "site", "fleet"])
def test_unplugged_node_is_reported_only_when_the_mute_ends(scope: str) -> None:
    harness = muted_fleet(scope)
    harness.off.add(MUTED)
    harness.run(290)
    assert not harness.notifications
    assert harness.page.severity == "critical"
    harness.run(20)
    (notification,) = harness.notifications
    assert (notification.what, notification.severity, notification.cause.target) == ("began", "critical", MUTED)


def test_node_that_returns_during_the_mute_sends_nothing() -> None:
    harness = muted_fleet(for_s=600)
    harness.run_etcd()
    harness.run(10)
    harness.blip(MUTED, 200)
    harness.run(600)
    assert not harness.notifications


def test_muted_drop_outs_do_not_add_up() -> None:
    harness = muted_fleet(for_s=400)
    for _ in range(3):
        harness.blip(MUTED, 30)
        harness.run(80)
    harness.run(100)
    assert not harness.notifications


def test_muted_node_still_fails_over() -> None:
    harness = muted_fleet()
    harness.cut("overlay", f"{FIRST}--{MUTED}")
    harness.run(120)
    assert not harness.notifications
    assert harness.pair(f"{FIRST}--{MUTED}").assigned == "backup"


def test_other_nodes_are_still_reported() -> None:
    harness = muted_fleet()
    harness.off.add(FIRST)
    harness.run(120)
    assert [each.cause.target for each in harness.notifications] == [FIRST]


def test_failure_between_other_nodes_is_reported_while_the_muted_node_is_off() -> None:
    harness = muted_fleet()
    harness.off.add(MUTED)
    harness.run(100)
    for path in ("overlay", "backup"):
        harness.cut(path, f"{FIRST}--{SECOND}")
    harness.run(120)
    assert "critical" in [each.severity for each in harness.notifications]


def test_clock_that_jumps_back_does_not_prolong_the_silence() -> None:
    harness = muted_fleet(starts_in_s=86_400)
    harness.off.add(MUTED)
    harness.run(120)
    assert harness.notifications

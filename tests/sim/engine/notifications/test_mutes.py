"""Tests which notifications a mute holds back, and which still reach the owner."""

from __future__ import annotations

import pytest

from sim.engine.assessment.owner_harness import OwnerHarness
from sim.engine.engine_harness import NODES
from vagus_controller.config import Threshold
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON
from vagus_protocol.messages import Disk, Mute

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


def over_threshold(**limits: float) -> OwnerHarness:
    """Return a muted fleet whose disk, temperature and round trip exceed any of the `limits` below."""
    harness = muted_fleet("fleet", for_s=3600)
    disk = Disk(mount="/", used=0.6, free_bytes=10**10)
    harness.extra[MUTED] = {"system": build.system(omitted_mounts=0, disks=(disk,), temperature_c=60.0)}
    harness.link_fields[f"{FIRST}--{MUTED}", "overlay"] = {"rtt_s": 0.05}
    harness.configure(thresholds=(Threshold(**limits),))
    harness.run(400)
    assert harness.page.incidents
    return harness


@pytest.mark.sampled
@pytest.mark.parametrize("gap_s", [0, 20, 70])
@pytest.mark.parametrize("limits", [{"disk_used": 0.5}, {"temperature_c": 50.0}, {"link_rtt_s": 0.01}], ids=str)
def test_threshold_that_was_removed_during_the_mute_sends_nothing(limits: dict[str, float], gap_s: float) -> None:
    harness = over_threshold(**limits)
    harness.configure(thresholds=())
    harness.run(gap_s)
    harness.engine.set_mutes(())
    assert harness.collect_notifications(300) == []
    assert not harness.page.incidents


def test_raised_threshold_that_is_still_exceeded_is_reported_after_the_mute() -> None:
    harness = over_threshold(disk_used=0.4)
    harness.configure(thresholds=(Threshold(disk_used=0.5),))
    harness.engine.set_mutes(())
    [alert] = harness.collect_notifications(190)
    assert "threshold 50%" in alert

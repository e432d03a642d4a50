"""Tests that what vagus cannot see is neither down nor recovered, and that only a real recovery is called one."""

from __future__ import annotations

import pytest

from sim.engine.assessment.homes_harness import HomesHarness
from sim.engine.assessment.owner_harness import OwnerHarness
from vagus_controller.core.fleet import rtt_baseline
from vagus_controller.models.records import Severity
from vagus_lab.offline.notifications import NOON
from vagus_protocol.messages import LinkState, Relay

HOMES = {"cloud": "vps", "tokyo": "pi1", "austin": "pi2"}


def _states(fleet, pair):
    return [fleet.engine.links.verdicts[pair, path].state for path in ("overlay", "backup")]


def test_links_to_a_stopped_agent_are_unknown_and_only_the_agent_is_reported():
    fleet = HomesHarness(HOMES)
    fleet.stop_agent("pi1")
    [alert] = fleet.run(300)
    assert alert.title == "[test] warning: pi1 has a stopped agent"
    assert _states(fleet, ("pi1", "vps")) == ["unknown", "unknown"]
    assert list(alert.faults) == ["liveness:pi1"]


def test_unanswered_pings_blame_only_the_primary_path():
    fleet = HomesHarness(HOMES)
    fleet.stop_agent("pi1")
    fleet.run(200)
    fleet.dead |= {("pi1--vps", "overlay"), ("pi1--vps", "backup")}
    [alert] = fleet.run(120)
    assert alert.severity is Severity.CRITICAL
    assert "No traffic gets through for pi1 ↔ vps" in alert.text
    assert _states(fleet, ("pi1", "vps")) == ["down", "unknown"]


def test_restarts_of_an_agent_do_not_restart_the_wait_for_a_pair_that_is_cut_off():
    fleet = HomesHarness(HOMES)
    fleet.stop_agent("pi1")
    fleet.dead |= {("pi1--vps", "overlay"), ("pi1--vps", "backup")}
    fleet.run(60)
    fleet.start_agent("pi1")
    fleet.run(10)
    fleet.stop_agent("pi1")
    assert [each.severity for each in fleet.run(30)] == [Severity.CRITICAL]


def test_dead_link_does_not_recover_when_an_agent_stops():
    fleet = HomesHarness(HOMES)
    fleet.dead.add(("pi1--vps", "backup"))
    [alert] = fleet.run(120)
    fleet.stop_agent("pi1")
    assert not any(each.recovered or each.what == "over" for each in fleet.run(400))
    incident = next(each for each in fleet.page.incidents if each.id == alert.incident)
    assert incident.title == "the backup between pi1 and vps cannot be checked now"


def test_outage_is_dated_from_its_start_if_an_obstacle_is_reported_before_the_link_fails():
    fleet = OwnerHarness()
    fleet.run(600)
    began = NOON + fleet.now
    fleet.link_fields["a--b", "overlay"] = {"obstacle": "tailscaled is not running"}
    fleet.run(2)
    fleet.cut("overlay", "a--b")
    fleet.run(20)
    [incident] = fleet.incidents.open(fleet.now)
    assert began <= incident.began_at <= began + 4


@pytest.mark.parametrize(
    ("fields", "phrase"),
    [
        ({"relay": Relay.DERP, "transport": "relayed"}, "still goes through a relay"),
        ({}, "is still slower than before"),
    ],
)
def test_link_that_stays_slow_becomes_usual_and_is_not_called_recovered(fields, phrase, monkeypatch):
    monkeypatch.setattr(rtt_baseline, "_RISE_S", 600.0)
    fleet = OwnerHarness()
    fleet.link_fields["a--b", "overlay"] = {"relay": Relay.DIRECT, "transport": "direct", "rtt_s": 0.02}
    fleet.run(200)
    fleet.link_fields["a--b", "overlay"] |= {"rtt_s": 0.15} | fields
    fleet.run(900)
    last = fleet.notifications[-1]
    assert (last.what, last.title.partition(" after ")[0]) == ("over", "[test] closed")
    assert last.title.endswith(f"{phrase}, which now counts as usual")


def test_link_that_the_access_rules_hide_is_not_called_recovered():
    fleet = OwnerHarness()
    fleet.cut("overlay", "a--b")
    fleet.run(120)
    fleet.link_fields["a--b", "overlay"] = {"state": LinkState.UNKNOWN, "unlisted": True}
    fleet.run(120)
    assert "closed after" in fleet.notifications[-1].title
    assert "vagus can no longer see" in fleet.notifications[-1].title


def test_member_without_an_agent_does_not_count_as_missing_from_the_quorum():
    fleet = HomesHarness(HOMES, etcd=("pi1", "pi2", "vps"))
    fleet.stop_agent("pi1")
    [alert] = fleet.run(300)
    assert alert.title == "[test] warning: pi1 has a stopped agent, and etcd quorum may be at risk"
    assert "etcd quorum may be at risk" in fleet.page.summary

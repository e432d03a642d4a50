"""Tests that the record stays as it was written, also across restarts, and that only a recovery is called one."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.health_harness import NOON, HealthHarness, cluster, disk, on_a
from sim.engine.incidents.paging_harness import PagingHarness
from vagus_controller.config import Threshold
from vagus_controller.models.profiles import NodeProfile
from vagus_controller.models.records import IncidentView
from vagus_controller.models.views import HistoryQuery
from vagus_protocol.messages import Kubernetes

WITHOUT_A = Kubernetes(nodes=cluster().nodes[1:])


class MovingHarness(PagingHarness):
    def run(self, seconds: float, *, answering: bool = True) -> None:
        for _ in range(round(seconds)):
            super().run(1)
            self.answer()

    def restart_after(self, downtime_s: float) -> None:
        self.engine.incidents.save(self.now, final=True)
        saved = self.engine.dump_state(self.now)
        self.now += downtime_s
        self.start(saved, f"s{self.seq}")
        assert not self.engine.incidents.restore(self.outbox.incident_state, self.now)

    def shown(self) -> IncidentView:
        """Return the first incident, which the history and the running controller must agree on."""
        assert self.incidents.find(1, self.now) == self.outbox.incident_views[1]
        return self.outbox.incident_views[1]


def titles(harness: HealthHarness, seconds: float, fault: Any = None) -> list[str]:
    return [each.title.removeprefix("[test] ") for each in harness.live(seconds, fault)]


def test_closed_incident_changes_only_by_a_note() -> None:
    harness = MovingHarness(failback_hold_s=45.0)
    harness.cut("overlay", "a--b")
    harness.run(20)
    harness.restore_links()
    harness.run(35)
    closed = harness.shown()
    assert (closed.state, closed.did) == ("over", "1 pair moved to the backup")
    harness.run(20)
    harness.plan("eva", path="backup", pairs=("a--b",))
    harness.engine.set_profiles({"a": NodeProfile(label="Attic")})
    harness.run(5)
    harness.engine.set_profiles({})
    harness.restart_after(60)
    harness.run(5)
    noted = harness.engine.incidents.note(1, "the router", harness.now, NOON + harness.now, who="eva")
    assert replace(harness.shown(), notes=()) == closed
    assert [note.text for note in noted.notes] == ["the router"]


def test_incident_that_only_the_history_has_takes_a_note() -> None:
    harness = MovingHarness()
    harness.cut("overlay", "a--b")
    harness.run(20)
    archived = replace(harness.outbox.incident_views[1], id=77, state="over")
    harness.engine.incidents.note_archived(archived, "the router", harness.now, NOON, who="eva")
    stored = harness.outbox.incident_views[77]
    assert [(note.who, note.text) for note in stored.notes] == [("eva", "the router")]
    assert replace(stored, notes=()) == archived


def test_resolved_incident_stays_as_it_is_while_its_fault_continues_and_ends() -> None:
    harness = MovingHarness()
    harness.cut("overlay", "a--b")
    harness.run(20)
    resolved = harness.engine.incidents.resolve(1, "known", harness.now, NOON + harness.now, who="eva")
    harness.restore_links()
    harness.run(45)
    assert harness.shown() == resolved


def test_incident_that_gets_worse_and_returns_keeps_its_start_and_its_period() -> None:
    harness, start = HealthHarness(), NOON
    harness.live(420)
    start += harness.now
    harness.live(1200, on_a(disks=disk(0.97)))
    harness.live(1200, on_a(disks=disk(1.0)))
    assert titles(harness, 3600)[-1].startswith("resolved after 40 min: ")
    harness.live(1200, on_a(disks=disk(1.0)))
    end = NOON + harness.now
    assert titles(harness, 600)[-1].startswith("resolved after 2 h on and off: ")
    [incident] = harness.outbox.incident_views.values()
    assert (incident.at, incident.began_at, incident.ended_at) == pytest.approx((start, start, end), abs=10)
    assert incident.duration_s == incident.ended_at - incident.at
    assert HistoryQuery(limit=1, since=start - 60, until=start + 60).matches(incident)


def test_restart_keeps_moves_and_plans_and_logs_no_pause() -> None:
    harness = MovingHarness()
    plan = harness.plan("eva", path="backup", pairs=("a--b", "a--c"))
    harness.run(10)
    harness.commands.pause("node", "c", harness.now, who="eva", reason="work", for_s=7200.0)
    ages = {pair: harness.pair(pair).since_s for pair in ("a--b", "b--c")}
    [before], ledger = harness.engine.plans.views(harness.now), dict(harness.outbox.ledger)
    for _ in range(2):
        harness.restart_after(600)
        harness.run(10)
    assert {pair: harness.pair(pair).since_s - 1220 for pair in ages} == pytest.approx(ages)
    assert harness.engine.plans.views(harness.now) == (replace(before, age_s=before.age_s + 1220),)
    assert harness.outbox.ledger == ledger
    assert not any("pause" in event for event in harness.outbox.events)
    assert harness.plan("eva", pairs=("a--b",)).id > plan.id


@pytest.mark.parametrize(
    ("threshold", "ending"),
    [
        ({"load_per_core": 9.0}, "a threshold for a was changed, and the rest has recovered"),
        ({"disk_used": 0.99}, "the load spike on the fleet has ended"),
    ],
)
def test_threshold_of_one_node_explains_only_its_own_spike(threshold: dict[str, float], ending: str) -> None:
    harness = HealthHarness()
    harness.live(600)
    busy = {"active_mean": 24.0, "runnable": 24, "cpu_user": 0.97}
    assert "across the fleet" in titles(harness, 120, lambda _node, _: busy)[0]
    harness.set_thresholds(Threshold(scope="node", target="a", **threshold))
    assert titles(harness, 300, lambda _node, _: busy) == []
    assert titles(harness, 900)[-1].endswith(ending)


@pytest.mark.parametrize(
    ("fault", "afterwards", "ending"),
    [
        ({"kubernetes": cluster(ready=False)}, {"kubernetes": WITHOUT_A}, "a is no longer a Kubernetes Node"),
        (
            {"kubernetes": cluster(pressures=("MemoryPressure",))},
            {"kubernetes": WITHOUT_A},
            "a is no longer a Kubernetes Node",
        ),
        ({"disks": disk(1.0)}, {"disks": ()}, "vagus no longer sees disk /mnt/my-data on a"),
        ({"disks": disk(0.4, read_only=True)}, {"disks": ()}, "vagus no longer sees disk /mnt/my-data on a"),
    ],
    ids=["not ready", "pressure", "full", "read-only"],
)
def test_fault_whose_subject_vanishes_has_not_recovered(
    fault: dict[str, Any], afterwards: dict[str, Any], ending: str
) -> None:
    harness = HealthHarness()
    harness.live(420)
    assert titles(harness, 400, on_a(**fault))
    [title] = titles(harness, 600, on_a(**afterwards))
    assert title.startswith("closed after")
    assert title.endswith(ending)
    assert not any(each.recovered for each in harness.outbox.incident_views[1].troubles)

"""Tests how an incident explains its root cause, the consequences, and what remains unknown."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

import wording
from vagus_controller.core.detect.quorum.detector import Quorum
from vagus_controller.core.detect.verdict import Facts, Kind, LinkFacts, LoadFacts, QuorumFacts, Verdict
from vagus_controller.core.incidents.incident_text import doubts, time_of_day, why
from vagus_controller.core.incidents.scopes import Cause, Trouble
from vagus_controller.models.records import Severity
from vagus_lab.offline import messages as build
from vagus_lab.offline.incidents import IncidentWorld
from vagus_protocol.messages import Etcd, Process, Relay

THREE = {"austin": ("austin",), "tokyo": ("tokyo",), "berlin": ("berlin",)}
PAIR = ("austin", "tokyo")


def trouble(kind: Kind, subject: str, state: str, facts: Facts, at: float) -> Trouble:
    return Trouble(Verdict(kind, subject, state, Severity.WARNING, "in other words", (), at, facts), at)


def test_incident_explanation_runs_from_cause_to_consequence() -> None:
    relayed = LinkFacts(relay=Relay.DERP, step=(0.038, 0.21))
    link = trouble("link", "austin--tokyo/overlay", "relayed", relayed, 100.0)
    quorum = trouble("quorum", "test", "churning", QuorumFacts(leader_changes=4), 160.0)
    busy = LoadFacts(load=25.0, kinds=("process",), takers=("etcd", "tailscaled"))
    load = trouble("load", "tokyo", "spike", busy, 170.0)
    cause = Cause("link", "pair", "austin--tokyo", "overlay")
    text = why(cause, [load, quorum, link], lambda each: each is link, lambda at: time_of_day(11_424.0 + at))
    assert text == (
        "overlay austin ↔ tokyo relayed through a DERP relay since 03:12:04 UTC, round trip 38 ms → 210 ms "
        f"→ 4 {wording.LEADER_CHANGES} 5 min → load 25 on tokyo, from etcd and tailscaled"
    )


class Story(IncidentWorld):
    """Three etcd members. `relayed` holds the pairs on DERP, and `takers` maps a node to its busiest processes."""

    def __init__(self, **changes: Any) -> None:
        self.relayed: set[tuple[str, str]] = set()
        self.takers: dict[str, tuple[str, ...]] = {}
        super().__init__(THREE, members=("austin", "berlin", "tokyo"), **changes)

    def _links(self, name: str) -> tuple[Any, ...]:
        found = []
        for link in super()._links(name):
            pair = (min(name, link.peer), max(name, link.peer))
            relay = None if link.path != "overlay" else Relay.DERP if pair in self.relayed else Relay.DIRECT
            trip = 0.21 if relay is Relay.DERP else 0.038
            found.append(
                build.link(link.peer, link.path, link.state.value, relay=relay, rtt_s=trip, reason=link.reason)
            )
        return tuple(found)

    def _speak(self) -> None:
        super()._speak()
        for name, takers in self.takers.items():
            processes = tuple(Process(name=each, count=1, cpu=2.0, rss_bytes=1) for each in takers)
            self.world.seq[name] += 1
            told = build.report(
                name,
                self.world.seq[name],
                links=self._links(name),
                system=build.system(runnable=40, load1=25.0, processes=processes),
                etcd=self._etcd(name),
            )
            self.fleet.on_report(told, self.now)
            self.load.on_report(name, told, self.now)

    def elect(self, times: int) -> None:
        for _ in range(times):
            self.term += 1
            self.run(6.0)


def test_relay_followed_by_elections_and_load_is_one_link_incident() -> None:
    world = Story()
    world.run(130.0)
    world.relayed = {PAIR}
    world.run(20.0)
    world.elect(4)
    world.takers = {"tokyo": ("etcd", "tailscaled")}
    world.run(30.0)
    found = world.the_one()
    assert found.cause.kind == "link"
    assert found.cause.target == "austin--tokyo"
    words = found.why
    assert words.startswith("overlay austin ↔ tokyo relayed through a DERP relay since ")
    assert "38 ms → 210 ms" in words
    assert words.index("relayed") < words.index("leader changes") < words.index("on tokyo, from etcd and tailscaled")


def test_load_from_unrelated_process_is_a_separate_incident() -> None:
    world = Story()
    world.relayed = {PAIR}
    world.run(20.0)
    world.takers = {"tokyo": ("ffmpeg",)}
    world.run(30.0)
    assert world.found == ["link austin--tokyo/overlay relayed", "load tokyo spike"]


def test_load_from_process_named_like_etcd_is_a_separate_incident() -> None:
    world = Story()
    world.relayed = {PAIR}
    world.run(20.0)
    world.takers = {"tokyo": ("etcd-backup",)}
    world.run(30.0)
    assert len(world.open) == 2


def test_rewording_verdicts_does_not_change_incidents() -> None:
    """Incidents must depend only on a verdict's state and facts, never on its text."""

    class Reworded(Story):
        def heard(self, verdict: Verdict) -> Verdict:
            facts = msgspec.structs.replace(verdict.facts, brief="?")
            return msgspec.structs.replace(verdict, reason="?", evidence=(), facts=facts)

    def play(world: Story) -> list[object]:
        world.run(130.0)
        world.relayed = {PAIR}
        world.run(20.0)
        world.elect(4)
        world.takers = {"tokyo": ("etcd", "tailscaled"), "berlin": ("ffmpeg",)}
        world.run(30.0)
        world.alarms = ("NOSPACE on tokyo",)
        world.down = {"austin"}
        world.run(60.0)
        world.etcd = dict.fromkeys(world.names, "fails")
        world.run(60.0)
        # Remove duplicates, because a change of text alone can republish an incident with the same facts.
        return list(
            dict.fromkeys((each.id, each.state, each.severity, each.cause, each.quorum_lost) for each in world.told)
        )

    assert play(Reworded()) == play(Story())


@pytest.mark.parametrize(("before", "root"), [(5.0, "load"), (60.0, "quorum")])
def test_unexplained_load_is_root_cause_unless_quorum_failed_long_before(before: float, root: str) -> None:
    world = Story()
    world.etcd = dict.fromkeys(world.names, "fails")
    world.run(before)
    world.takers = {"tokyo": ()}
    world.run(40.0)
    assert world.the_one().cause.kind == root


def test_cpu_hog_on_etcd_member_is_root_cause_of_later_elections() -> None:
    world = Story()
    world.takers = {"berlin": ("stress",)}
    world.run(10.0)
    world.elect(4)
    found = world.the_one()
    assert found.cause.kind == "load"
    assert found.why.startswith("load ")
    assert "from stress" in found.why
    assert "leader changes" in found.why


def test_dead_node_incident_states_what_is_unknown_and_how_to_tell() -> None:
    world = Story()
    world.down = {"tokyo"}
    world.run(40.0)
    found = world.the_one()
    assert found.why.startswith("tokyo down since ")
    assert "4 links down" in found.why
    assert "quorum at risk" in found.why
    assert any("no power" in doubt and "boot ID" in doubt for doubt in found.doubts)


def test_dead_link_incident_notes_that_both_ends_reach_other_nodes() -> None:
    world = Story()
    world.dead = {(PAIR, "overlay")}
    world.run(20.0)
    assert any("both reach other nodes over overlay" in doubt for doubt in world.the_one().doubts)


def test_two_node_fleet_cannot_tell_which_end_is_failing() -> None:
    world = IncidentWorld({"x": ("a",), "y": ("b",)})
    world.dead = {(("a", "b"), "overlay")}
    world.run(20.0)
    assert any("which end is failing" in doubt for doubt in world.the_one().doubts)


def test_incident_notes_when_order_of_cause_and_effect_is_unclear() -> None:
    world = Story()
    world.takers = {"berlin": ("stress",)}
    world.run(4.0)
    world.etcd = dict.fromkeys(world.names, "fails")
    world.run(30.0)
    found = world.the_one()
    assert found.cause.kind == "load"
    assert any("came first" in doubt for doubt in found.doubts), found.doubts


def test_incident_explanation_survives_restart_and_resolution() -> None:
    world = Story()
    world.down = {"tokyo"}
    world.run(40.0)
    before = world.the_one().why
    world.restart()
    world.run(1.0)
    assert world.the_one().why[:20] == before[:20]
    world.heal()
    world.run(120.0)
    assert world.told[-1].state == "over"
    assert world.told[-1].why.startswith("tokyo down")


@pytest.mark.parametrize(
    ("reason", "doubt"),
    [
        ("127.0.0.1:2379 refused the connection", "why etcd on db-3 stopped"),
        ("no answer from 127.0.0.1:2379 in 2 s", "whether etcd on db-3 is frozen"),
        (None, "the state of etcd on db-3, because no agent reports it"),
    ],
)
def test_quorum_incident_states_what_is_unknown_about_a_missing_member(reason: str | None, doubt: str) -> None:
    world = build.World("db-1", "db-2", "db-3")
    quorum = Quorum(world.config)
    for name in world.names:
        told = build.member(name, *world.peers(name))
        world.report(name, etcd=told if reason is None or name != "db-3" else Etcd(answering=False, reason=reason))
    if reason is None:
        world.tell(build.goodbye("db-3"))
    found = Trouble(quorum.evaluate(world.fleet, world.now), world.now)
    said = doubts(world.fleet, Cause("quorum", "fleet"), [found], lambda _: True)
    assert len(said) == 1, said
    assert said[0].startswith(doubt)
    chain = why(Cause("quorum", "fleet"), [found], lambda _: True, lambda _: "12:00:00")
    gone = {"whether": "frozen or starved", "why": "not running"}.get(doubt.partition(" ")[0])
    who = f"db-3 failing (db-3 {gone})" if gone else "db-3 unheard"
    assert (
        chain
        == f"etcd quorum at risk: 2 of 3 members serve reads: one more failure loses quorum; {who} since 12:00:00 UTC"
    )


@pytest.mark.parametrize(("wall", "words"), [(0.0, "00:00:00"), (86_399.9, "23:59:59"), (-1.0, "23:59:59")])
def test_time_of_day_formats_timestamps_as_hours_minutes_seconds(wall: float, words: str) -> None:
    assert time_of_day(wall) == words

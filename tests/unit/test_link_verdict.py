"""Tests how the controller combines the reports of a link's two ends into one verdict."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import wording
from vagus_controller.core.detect.link.detector import Links
from vagus_controller.core.detect.link.text import unproven
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.models.records import Severity
from vagus_lab.offline.messages import World, event, goodbye, link, presence
from vagus_protocol.messages import Link, LinkState, PathOffer, Relay

A, B = "austin-1", "tokyo-1"
PAIR = (A, B)


class Watch(World):
    def __init__(self) -> None:
        super().__init__(A, B)
        self.links = Links(self.config)
        self.events = 0

    def both(self, at_a: Link | None, at_b: Link | None) -> None:
        """Send a report from each end with its view of the link. None means that this end sends no report."""
        for name, told in ((A, at_a), (B, at_b)):
            if told is not None:
                self.report(name, links=(told,))

    def event(self, node: str, *told: Link) -> None:
        self.events += 1
        self.tell(event(node, B if node == A else A, *told, seq=self.events))

    def verdict(self, path: str = "overlay") -> Verdict:
        return self.links.evaluate(self.fleet, self.now, PAIR)[PAIR, path]

    def proven(self, pair: tuple[str, str] = PAIR) -> tuple[bool, str]:
        judged = self.links.judge(self.fleet, pair, "overlay", self.now)
        return judged.proven, unproven(judged)


def view(peer: str, state: str, **changes: Any) -> Link:
    return link(peer, "overlay", state, **changes)


@pytest.mark.parametrize(
    ("at_a", "at_b", "state"),
    [
        ("up", "up", "up"),
        ("up", "degraded", "degraded"),
        ("degraded", "degraded", "degraded"),
        ("down", "down", "down"),
        ("down", "unknown", "down"),
        ("down", None, "down"),
        ("up", "unknown", "unproven"),
        ("unknown", "unknown", "unproven"),
        ("unknown", None, "unproven"),
        ("up", None, "up"),
        ("suspect", "up", "up"),
        ("suspect", "suspect", "up"),
        (None, None, "unknown"),
    ],
)
def test_link_verdict_combines_the_states_of_both_ends(at_a: str | None, at_b: str | None, state: str) -> None:
    for first, second in ((at_a, at_b), (at_b, at_a)):
        world = Watch()
        world.both(view(B, first, since_s=60.0) if first else None, view(A, second, since_s=60.0) if second else None)
        verdict = world.verdict()
        assert verdict.state == state
        assert verdict.subject == "austin-1--tokyo-1/overlay"
        assert verdict.reason


def test_down_verdict_reason_names_both_ends() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "up"))
    assert world.verdict().severity is Severity.OK
    world.pass_time(0.5)
    world.event(B, view(A, "down", reason=f"5 of 5 {wording.BURST_LOST}", since_s=0.1))
    world.event(A, view(B, "down", reason=f"5 of 5 {wording.BURST_LOST}", since_s=0.05))
    world.pass_time(0.2)
    verdict = world.verdict()
    assert verdict.state == "down"
    assert verdict.reason == f"tokyo-1 {wording.SEES_DOWN} for 0.3 s: 5 of 5 {wording.BURST_LOST}; austin-1 agrees"
    assert len(verdict.evidence) == 2


def test_first_down_event_waits_for_the_other_end_to_confirm() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "up"))
    up = world.verdict()
    world.pass_time(0.5)
    world.event(B, view(A, "down"))
    waiting = world.verdict()
    assert (waiting.state, waiting.since) == ("up", up.since)
    assert "waiting for austin-1" in waiting.reason
    world.pass_time(0.05)
    world.event(A, view(B, "down"))
    assert world.verdict().state == "down"


def test_peer_state_carried_in_probes_confirms_link_is_down() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "up"))
    world.verdict()
    world.pass_time(0.5)
    world.event(B, view(A, "down", peer_state=LinkState.DOWN))
    verdict = world.verdict()
    assert verdict.state == "down"
    assert "from austin-1" in verdict.reason


def test_link_is_down_when_other_end_does_not_respond_in_time() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "up"))
    world.verdict()
    world.pass_time(0.5)
    world.event(B, view(A, "down"))
    assert world.verdict().state == "up"
    world.pass_time(1.1)
    assert world.verdict().state == "down"
    assert "austin-1 has had no reply since" in world.verdict().reason


def test_link_with_one_down_and_one_suspect_end_is_down() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "up"))
    world.verdict()
    world.event(B, view(A, "down"))
    world.verdict()
    world.pass_time(2.0)
    world.event(A, view(B, "suspect"))
    assert world.verdict().state == "down"


def test_outdated_up_state_does_not_make_a_link_one_way() -> None:
    """An idle pair is probed only every 18 s, so the end that reports "up" may not have noticed the failure yet."""
    world = Watch()
    for seconds in (0.0, 2.0, 4.0):
        world.both(view(B, "up", proven_s=10.0 + seconds), view(A, "down", since_s=seconds))
        state = world.verdict().state
        world.pass_time(2.0)
    assert state == "down"


def test_link_is_one_way_when_one_end_keeps_reporting_up() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "up"))
    world.verdict()
    world.event(B, view(A, "down"))
    world.verdict()
    world.pass_time(2.0)
    world.both(view(B, "up"), view(A, "down", since_s=2.0))
    verdict = world.verdict()
    assert verdict.state == "one-way"
    assert "tokyo-1's probes or their replies are lost" in verdict.reason
    world.pass_time(2.0)
    world.both(view(B, "up"), view(A, "down", since_s=4.0))
    assert world.verdict().since == verdict.since


def test_recovering_link_goes_from_down_to_up_without_one_way() -> None:
    world = Watch()
    world.both(view(B, "down", since_s=60.0), view(A, "down", since_s=60.0))
    assert world.verdict().state == "down"
    world.event(A, view(B, "up"))
    assert world.verdict().state == "down"
    world.pass_time(0.3)
    world.event(B, view(A, "up"))
    assert world.verdict().state == "up"


def test_suspect_event_does_not_change_the_link_verdict() -> None:
    world = Watch()
    world.both(view(B, "degraded"), view(A, "up"))
    before = world.verdict()
    world.event(A, view(B, "suspect"))
    assert (world.verdict().state, world.verdict().since) == ("degraded", before.since)
    world.both(view(B, "down", since_s=9.0), view(A, "down", since_s=9.0))
    assert world.verdict().state == "down"


@pytest.mark.parametrize(
    ("relay", "words"),
    [
        (Relay.DERP, "a DERP relay"),
        (Relay.PEER_RELAY, "a peer relay"),
        (Relay.RIDING_BACKUP, "over the backup"),
    ],
)
def test_link_is_relayed_if_either_end_reports_a_relay(relay: Relay, words: str) -> None:
    world = Watch()
    world.both(view(B, "up", relay=Relay.DIRECT), view(A, "up", relay=Relay.DIRECT))
    assert world.verdict().state == "up"
    world.both(view(B, "up", relay=Relay.DIRECT), view(A, "degraded", relay=relay, reason="8% lost"))
    verdict = world.verdict()
    assert verdict.state == ("riding-backup" if relay is Relay.RIDING_BACKUP else "relayed")
    assert words in verdict.reason
    assert "degraded: 8% lost" in verdict.reason


def test_relayed_link_is_no_warning_for_a_minute_after_recovery() -> None:
    world = Watch()
    world.both(view(B, "up", relay=Relay.DIRECT), view(A, "up", relay=Relay.DIRECT))
    assert world.verdict().state == "up"
    relayed = (view(B, "up", relay=Relay.DERP), view(A, "up", relay=Relay.DIRECT))
    world.both(*relayed)
    assert world.verdict().severity is Severity.WARNING
    world.both(view(B, "down", since_s=5.0), view(A, "down", since_s=5.0))
    assert world.verdict().state == "down"
    for _ in range(29):
        world.pass_time(2.0)
        world.both(*relayed)
        assert (world.verdict().state, world.verdict().severity) == ("relayed", Severity.INFO)
    world.pass_time(2.0)
    world.both(*relayed)
    assert (world.verdict().state, world.verdict().severity) == ("relayed", Severity.WARNING)


def test_overlay_tunneled_through_backup_is_flagged_with_its_cause() -> None:
    world = Watch()
    world.both(view(B, "up", relay=Relay.RIDING_BACKUP, obstacle="CAUSE; REMEDY"), view(A, "up", relay=Relay.DIRECT))
    assert world.verdict().reason.endswith(f"the two paths are not independent, because {A}: CAUSE; REMEDY")
    assert world.links.hindered() == [(A, B)]


def test_idle_tailscale_peer_does_not_count_as_relayed() -> None:
    world = Watch()
    world.both(view(B, "up", relay=Relay.IDLE), view(A, "up", relay=Relay.DIRECT))
    assert world.verdict().state == "up"


def test_dead_relayed_link_is_reported_as_down() -> None:
    world = Watch()
    world.both(view(B, "down", relay=Relay.DERP, since_s=5.0), view(A, "down", relay=Relay.DERP, since_s=5.0))
    assert world.verdict().state == "down"


def test_outdated_link_state_from_silent_node_is_ignored() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "up"))
    world.pass_time(8.0)
    world.both(view(B, "down", since_s=5.0), None)
    world.verdict()
    world.pass_time(3.0)
    world.both(view(B, "down", since_s=8.0), None)
    verdict = world.verdict()
    assert verdict.state == "down"
    assert "tokyo-1 is silent" in verdict.reason
    world.pass_time(60.0)
    assert world.verdict().state == "unknown"


def test_unchanged_link_verdicts_are_reused_and_removed_pairs_forgotten() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "up"))
    every = world.links.evaluate(world.fleet, world.now)
    assert list(every) == [(PAIR, "overlay"), (PAIR, "backup")]
    assert every[PAIR, "backup"].state == "unknown"
    again = world.links.evaluate(world.fleet, world.pass_time(0.5))
    assert all(again[key] is every[key] for key in every), "what did not change is not built again"
    for name, session in ((A, "2"), (B, "2")):
        world.tell(presence(name, session=session))
    assert world.links.evaluate(world.fleet, world.now) == {}
    assert world.links._memory == {}


# --- Proving a standby path ------------------------------------------------------------------------------------------


def test_link_is_proven_only_while_both_ends_have_recent_replies() -> None:
    world = Watch()
    world.both(view(B, "up", proven_s=0.2), view(A, "degraded", proven_s=0.2))
    assert world.proven() == (True, "")
    world.pass_time(4.7)
    assert world.proven() == (True, "")
    world.pass_time(0.2)
    good, why = world.proven()
    assert not good
    assert "austin-1 had its last reply over overlay 5.1 s ago" in why
    assert "tokyo-1" in why


@pytest.mark.parametrize(
    ("told", "why"),
    [
        (view(A, "down", reason="burst lost"), "tokyo-1 sees overlay down (burst lost)"),
        (view(A, "suspect", proven_s=0.2), "tokyo-1 sees overlay suspect"),
        (view(A, "unknown"), "tokyo-1 never had a reply from austin-1 over overlay"),
        (view(A, "up", proven_s=None), "tokyo-1 never had a reply from austin-1 over overlay"),
        (view(A, "up", proven_s=7.0), "tokyo-1 had its last reply over overlay 7.0 s ago (limit 5.0 s)"),
        (None, "tokyo-1 reports no link to austin-1 over overlay"),
    ],
)
def test_reason_for_an_unproven_link_names_the_node_and_missing_evidence(told: Link | None, why: str) -> None:
    world = Watch()
    world.both(view(B, "up"), told)
    assert world.proven() == (False, why)


def test_a_link_stays_proven_between_the_reports_of_a_large_fleet() -> None:
    world = Watch()
    for name, peer in ((A, B), (B, A)):
        world.report(name, links=(view(peer, "up", proven_s=0.2),), interval_s=8.0)
    world.now += 9.0
    assert world.proven()[0]
    world.now += 4.0
    assert not world.proven()[0]


def test_link_to_offline_or_unknown_node_is_not_proven() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "up"))
    world.tell(goodbye(B))
    assert world.proven() == (False, "tokyo-1 is offline")
    stranger = world.proven((A, "zurich-1"))
    assert not stranger[0]
    assert "zurich-1 never reported" in stranger[1]


def test_a_metered_path_is_proven_by_an_older_reply() -> None:
    world = Watch()
    slow = (PathOffer(name="overlay", metered=True, idle_interval_s=5.0),)
    for name in (A, B):
        world.tell(presence(name, *world.peers(name), paths=slow))
    world.both(view(B, "up", proven_s=9.0), view(A, "up", proven_s=9.0))
    assert world.proven()[0]
    world.pass_time(4.0)
    assert not world.proven()[0]


# --- Obstacles reported by either end --------------------------------------------------------------------------------


DROP = "Tailscale's firewall drops 100.64.0.2; set node attribute disable-linux-cgnat-drop-rule"


def test_unproven_standby_reason_includes_the_reported_obstacle() -> None:
    world = Watch()
    world.both(view(B, "unknown", obstacle=DROP), view(A, "unknown"))
    good, why = world.proven()
    assert not good
    assert why.startswith(f"austin-1: {DROP} (")
    assert "tokyo-1 never had a reply" in why
    verdict = world.verdict()
    assert (verdict.state, verdict.severity) == ("unproven", Severity.WARNING)
    assert verdict.reason.endswith(f"never had a reply over it, because austin-1: {DROP}")


def test_down_link_reason_includes_obstacles_from_both_ends() -> None:
    world = Watch()
    strict = "strict rp_filter drops 10.118.0.1; sysctl -w net.ipv4.conf.wg0.rp_filter=2"
    world.both(view(B, "down", since_s=9.0, obstacle=DROP), view(A, "down", since_s=9.0, obstacle=strict))
    assert world.verdict().state == "down"
    assert world.verdict().reason.endswith(f", because austin-1: {DROP}; tokyo-1: {strict}")
    assert world.proven()[1].startswith(f"austin-1: {DROP}; tokyo-1: {strict} (")


def test_obstacle_on_a_working_link_is_only_a_warning() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "up"))
    well = world.verdict()
    assert (well.severity, world.links.hindered()) == (Severity.OK, [])
    six = "fd76::2/128 of tokyo-1 is in no WireGuard peer's AllowedIPs on wg0; wg set wg0 peer KEY allowed-ips …"
    world.both(view(B, "up", obstacle=six), view(A, "up"))
    assert world.proven() == (True, "")
    verdict = world.verdict()
    assert (verdict.state, verdict.severity, verdict.since) == ("up", Severity.WARNING, well.since)
    assert verdict.reason == f"{wording.LINK_UP}, but austin-1: {six}"
    assert world.links.hindered() == [PAIR]
    world.both(view(B, "up"), view(A, "up"))
    assert (world.verdict().severity, world.verdict().reason) == (Severity.OK, well.reason)
    assert world.links.hindered() == []


def test_added_or_removed_obstacle_updates_verdict_on_next_tick() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "up"))
    world.links.evaluate(world.fleet, world.now)
    for told in (DROP, ""):
        world.pass_time(2.0)
        world.both(view(B, "up", obstacle=told), view(A, "up"))
        world.links.evaluate(world.fleet, world.now)
        assert (DROP in world.links.verdicts[PAIR, "overlay"].reason) == bool(told)


def test_outdated_obstacle_from_silent_node_is_not_reported() -> None:
    world = Watch()
    world.both(view(B, "up", obstacle=DROP), view(A, "up"))
    world.verdict()
    world.pass_time(60.0)
    world.both(None, view(A, "up"))
    assert DROP not in world.proven()[1]
    assert DROP not in world.verdict().reason


def test_unproven_pair_is_listed_as_hindered_until_it_is_removed() -> None:
    world = Watch()
    world.both(view(B, "up"), view(A, "unknown"))
    world.verdict()
    assert world.links.hindered() == [PAIR]
    for name in (A, B):
        world.tell(presence(name, session="2"))
    world.links.evaluate(world.fleet, world.now)
    assert world.links.hindered() == []


STATES = st.sampled_from(list(LinkState))


@given(
    st.lists(
        st.tuples(
            st.sampled_from((A, B)),
            STATES,
            st.booleans(),
            st.sampled_from((0.0, 0.05, 0.7, 2.0, 12.0)),
            st.sampled_from((None, *Relay)),
            st.sampled_from((None, *LinkState)),
        ),
        max_size=40,
    )
)
def test_link_verdict_invariants_hold_for_any_report_sequence(story: list[Any]) -> None:
    world = Watch()
    before: Verdict | None = None
    for node, state, as_event, pause, relay, peer_state in story:
        world.pass_time(pause)
        told = view(B if node == A else A, state.value, relay=relay, peer_state=peer_state)
        if as_event:
            world.event(node, told)
        else:
            world.report(node, links=(told,))
        verdict = world.verdict()
        ends = [world.fleet.believed(*end, "overlay", world.now) for end in (PAIR, PAIR[::-1])]
        states = [end.link.state if end is not None else None for end in ends]
        if states == [LinkState.DOWN] * 2:
            assert verdict.state == "down"
        if verdict.state in ("down", "one-way") and verdict is not before:
            assert LinkState.DOWN in states or LinkState.SUSPECT in states
        if states == [LinkState.UP] * 2:
            assert verdict.state in ("up", "relayed", "riding-backup")
        if world.proven()[0]:
            # If one end cannot reach the broker, its peer reports that end's link state.
            heard = [states[index] or ends[1 - index].link.peer_state for index in (0, 1)]
            assert all(each in (LinkState.UP, LinkState.DEGRADED) for each in heard)
        assert world.proven()[0] == (world.proven()[1] == "")
        if before is not None and before.state == verdict.state:
            assert verdict.since == before.since
        before = verdict

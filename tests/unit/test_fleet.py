"""Tests the controller's fleet state when messages are late, repeated or out of order, or come from unknown or
duplicate nodes.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vagus_controller.core.fleet.fleet import Fleet
from vagus_lab.offline.messages import PATHS, World, event, goodbye, last_will, link, links, observed, presence, report
from vagus_protocol.messages import LinkState, PathOffer, PeerOffer, Presence


def kinds(world: World) -> list[str]:
    return [notice.kind for notice in world.notices]


def test_report_is_accepted_without_a_presence_message() -> None:
    world = World()
    world.tell(report("tokyo-1", 7, links=(link("austin-1"),)))
    assert list(world.fleet.nodes) == ["tokyo-1"]
    assert world.fleet.pairs() == [("austin-1", "tokyo-1")]
    assert world.fleet.paths_of(("austin-1", "tokyo-1")) == ["overlay"]


def test_proven_age_grows_between_reports() -> None:
    world = World("a", "b")
    world.report("a", links=(link("b", proven_s=0.5),))
    world.pass_time(1.5)
    assert world.fleet.proven_age("a", "b", "overlay", world.now) == pytest.approx(2.0)
    assert world.fleet.proven_age("a", "b", "backup", world.now) is None
    assert world.fleet.proven_age("a", "nobody", "overlay", world.now) is None
    assert world.fleet.proven_age("nobody", "a", "overlay", world.now) is None


def test_link_event_overrides_report_until_the_next_report() -> None:
    world = World("a", "b", "c")
    world.report("a")
    world.pass_time(0.5)
    world.tell(event("a", "b", link("b", state="down"), link("b", "backup"), link("c", state="down")))
    seen = world.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert (seen.link.state, seen.at) == (LinkState.DOWN, world.now)
    other = world.fleet.link("a", "c", "overlay")
    assert other is not None
    assert other.link.state is LinkState.UP, "an event speaks of its own peer only"
    world.pass_time(1.0)
    world.report("a")
    seen = world.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert seen.link.state is LinkState.UP


def test_an_event_from_the_backlog_does_not_override_a_newer_report() -> None:
    world = World("a", "b")
    world.report("a", event_seq=1)
    world.pass_time(1.0)
    world.tell(event("a", "b", link("b", state="down"), seq=1, age_s=30.0))
    seen = world.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert seen.link.state is LinkState.UP


def test_slightly_delayed_event_overrides_the_preceding_report() -> None:
    world = World("a", "b")
    world.report("a")
    # The event was queued on the node for a moment, while the report waited for the controller to read it.
    world.tell(event("a", "b", link("b", state="down"), age_s=0.2))
    seen = world.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert seen.link.state is LinkState.DOWN


def test_older_report_does_not_undo_a_newer_link_event() -> None:
    world = World("a", "b")
    world.tell(event("a", "b", link("b", state="down"), seq=5))
    world.report("a", event_seq=4)
    seen = world.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert seen.link.state is LinkState.DOWN


def test_duplicate_or_out_of_order_link_event_is_ignored() -> None:
    world = World("a", "b")
    world.report("a")
    world.tell(event("a", "b", link("b", state="down"), seq=5))
    world.tell(event("a", "b", link("b", state="up"), seq=6))
    world.tell(event("a", "b", link("b", state="down"), seq=5))
    seen = world.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert seen.link.state is LinkState.UP


def test_late_or_duplicate_report_is_ignored() -> None:
    world = World("a", "b")
    world.tell(report("a", 5, links=links("b")))
    world.tell(report("a", 4, links=links("b", state="down")))
    world.tell(report("a", 5, links=links("b", state="down")))
    assert world.fleet.nodes["a"].report == report("a", 5, links=links("b"))
    assert world.fleet.nodes["a"].lost_reports == 0


def test_reset_sequence_number_is_accepted_after_node_goes_silent() -> None:
    world = World("a", "b")
    world.tell(report("a", 2**62))
    world.tell(report("a", 1))
    assert world.fleet.nodes["a"].seq == 2**62
    world.pass_time(11.0)
    world.tell(report("a", 2))
    assert world.fleet.nodes["a"].seq == 2


def test_lost_reports_are_counted_and_notices_are_rate_limited() -> None:
    world = World("a")
    for seq in (1, 2, 5, 9):
        world.pass_time(2.0)
        world.tell(report("a", seq))
    assert world.fleet.nodes["a"].lost_reports == 5
    assert kinds(world) == ["gap"]


def test_reports_missed_during_broker_outage_do_not_count_as_lost() -> None:
    world = World("a")
    world.tell(report("a", 1))
    world.fleet.on_session(False, world.pass_time(1.0), "timeout")
    world.fleet.on_session(True, world.pass_time(20.0), "back")
    world.pass_time(1.0)
    world.tell(report("a", 12))
    assert world.fleet.nodes["a"].lost_reports == 0
    assert kinds(world) == []


def test_agent_restart_and_node_reboot_raise_different_notices() -> None:
    world = World("a", "b")
    world.tell(report("a", 100))
    world.tell(presence("a", "b", session="a-s2"))
    world.tell(report("a", 0, session="a-s2"))
    assert kinds(world) == ["restart"]
    world.tell(report("a", 0, session="a-s3", boot_id="a-b2"))
    assert kinds(world) == ["restart", "reboot"]
    assert world.fleet.nodes["a"].lost_reports == 0


def test_report_from_new_session_updates_pairs_without_presence_message() -> None:
    world = World()
    world.tell(report("a", 3, links=(link("b"),)))
    world.tell(report("a", 0, session="a-s2", links=(link("c"),)))
    assert world.fleet.pairs() == [("a", "c")]


def test_mqtt_last_will_of_replaced_session_is_ignored() -> None:
    world = World("a")
    world.report("a")
    world.tell(presence("a", session="a-s2"))
    world.tell(last_will("a", session="a-s1"))
    state = world.fleet.nodes["a"]
    assert state.presence is not None
    assert state.presence.online
    assert not state.lost_connection


def test_last_will_of_replaced_session_is_ignored_for_silent_node() -> None:
    world = World("a")
    world.report("a")
    world.tell(presence("a", session="a-s2"))
    world.pass_time(30.0)
    world.tell(last_will("a", session="a-s1"))
    assert world.fleet.nodes["a"].session == "a-s2"


def test_offline_node_keeps_its_announced_peers_and_site() -> None:
    world = World("a", "b")
    world.tell(last_will("a"))
    assert world.fleet.pairs() == [("a", "b")]
    assert world.fleet.nodes["a"].site == "a"
    assert world.fleet.nodes["a"].lost_connection
    world.tell(goodbye("a"))
    assert world.fleet.nodes["a"].said_goodbye
    world.pass_time(1.0)
    world.report("a")
    assert not world.fleet.nodes["a"].said_goodbye


def test_duplicate_node_name_is_detected_and_newer_session_wins() -> None:
    world = World("a")
    for seq in range(1, 8):
        world.pass_time(1.0)
        world.tell(report("a", seq))
        world.tell(report("a", 100 + seq, session="twin", boot_id="other"))
    assert kinds(world).count("duplicate") == 1
    assert world.fleet.nodes["a"].session == "twin"
    assert world.fleet.nodes["a"].seq == 107


def test_older_session_is_accepted_when_newer_session_goes_silent() -> None:
    world = World("a")
    world.tell(report("a", 1))
    world.tell(report("a", 1, session="twin"))
    world.pass_time(4.0)
    world.tell(report("a", 3))
    assert world.fleet.nodes["a"].session == "twin"
    world.pass_time(8.0)
    world.tell(report("a", 7))
    assert world.fleet.nodes["a"].session == "a-s1"
    assert world.fleet.nodes["a"].seq == 7


def test_presence_is_restored_when_original_session_becomes_active_again() -> None:
    world = World("a")
    world.tell(presence("a", "b"))
    world.tell(report("a", 1))
    world.tell(presence("a", session="twin"))
    assert world.fleet.nodes["a"].offers("b") is None
    # The agent sees another machine's presence under its name and announces itself again.
    world.tell(presence("a", "b"))
    assert world.fleet.nodes["a"].offers("b") is None
    world.pass_time(12.0)
    world.tell(report("a", 7))
    assert world.fleet.nodes["a"].offers("b") == PATHS


def test_machine_id_is_tracked_through_presence_accepted_late() -> None:
    world = World("a")
    world.tell(report("a", 1))
    world.tell(presence("a", session="twin", machine="beef"))
    world.tell(presence("a", machine="cafe"))
    world.pass_time(12.0)
    world.tell(report("a", 7))
    held = world.fleet.nodes["a"].presence
    assert held is not None
    assert held.machine == "cafe"
    world.tell(presence("a", session="a-s2", machine="f00d"))
    assert world.fleet.clones.get("a", ()) == ()
    assert world.fleet.nodes["a"].session == "a-s2"


def test_unknown_node_is_refused_with_one_notice_per_minute() -> None:
    world = World(nodes=("a", "b"))
    for _ in range(3):
        world.tell(report("mallory", 1, links=links("a")))
        world.tell(presence("mallory", "a"))
        world.tell(event("mallory", "a", link("a", state="down")))
        world.tell(observed("mallory"))
    assert kinds(world) == ["refused"]
    assert list(world.fleet.nodes) == ["a", "b"]
    assert world.fleet.pairs() == []
    world.pass_time(61.0)
    world.tell(report("mallory", 2))
    assert kinds(world) == ["refused", "refused"]


def test_peer_missing_from_configuration_forms_no_pair() -> None:
    world = World(nodes=("a", "b"))
    world.tell(presence("a", "b", "mallory"))
    assert world.fleet.pairs() == [("a", "b")]


def test_flood_of_unknown_nodes_uses_bounded_memory() -> None:
    world = World(nodes=("a",))
    for number in range(5_000):
        world.tell(report(f"stranger-{number}", 1))
    assert len(world.notices) <= 4096
    assert len(world.fleet._noted) <= 4096


def test_configured_nodes_are_listed_in_order_before_they_report() -> None:
    world = World(nodes=("c", "a", "b"))
    assert list(world.fleet.nodes) == ["a", "b", "c"]
    assert world.fleet.nodes["a"].first_seen is None
    free = World()
    for name in ("c", "a", "b"):
        free.tell(presence(name, "a", "b", "c"))
    assert list(free.fleet.nodes) == ["a", "b", "c"]
    assert free.fleet.pairs() == [("a", "b"), ("a", "c"), ("b", "c")]


def test_pair_uses_common_paths_in_order_of_first_node() -> None:
    def offers(peer: str, *paths: str) -> dict[str, object]:
        return {
            "paths": tuple(PathOffer(name=path) for path in paths),
            "peers": (PeerOffer(name=peer, addresses=(), paths=paths),),
        }

    world = World()
    world.tell(presence("b", **offers("a", "lte", "backup", "overlay")))
    assert world.fleet.paths_of(("a", "b")) == ["lte", "backup", "overlay"], "a has not told yet"
    world.tell(presence("a", **offers("b", "overlay", "backup")))
    assert world.fleet.paths_of(("a", "b")) == ["overlay", "backup"]
    world.tell(presence("a", **offers("c", "overlay")))
    assert world.fleet.paths_of(("a", "b")) == [], "a does not name b any more"


@pytest.mark.parametrize("last_word", [last_will, goodbye])
def test_node_offline_at_startup_uses_paths_offered_by_its_peer(last_word: Callable[[str], Presence]) -> None:
    world = World()
    world.tell(presence("b", "a"))
    world.tell(last_word("a"))
    assert world.fleet.paths_of(("a", "b")) == list(PATHS)
    world.tell(presence("a"))
    assert world.fleet.paths_of(("a", "b")) == [], "it is there, and does not name b"


def test_only_node_first_seen_after_startup_is_reported_as_joined() -> None:
    world = World("a")
    world.pass_time(60.0)
    world.tell(presence("b"))
    assert kinds(world) == ["joined"]


def test_observed_message_from_older_session_is_ignored() -> None:
    world = World("a")
    world.tell(observed("a", generation=3))
    world.tell(presence("a", session="a-s2"))
    world.tell(observed("a", generation=4, session="a-s2"))
    world.tell(observed("a", generation=3))
    kept = world.fleet.nodes["a"].observed
    assert kept is not None
    assert kept.generation == 4


MESSAGES = st.one_of(
    st.builds(
        report,
        st.sampled_from("ab"),
        st.integers(0, 6),
        session=st.sampled_from(("s1", "s2", "s3")),
        boot_id=st.sampled_from(("", "b1", "b2")),
        dropped_events=st.integers(0, 2),
        event_seq=st.integers(0, 4),
        interval_s=st.sampled_from((0.0, 2.0, 1e9)),
        links=st.sampled_from(((), links("a", "b"), (link("c"),), (link("a", "lte"), link("zz")))),
    ),
    st.builds(
        presence,
        st.sampled_from("ab"),
        st.sampled_from("abc"),
        online=st.booleans(),
        session=st.sampled_from(("s1", "s2", "s3")),
    ),
    st.builds(
        event,
        st.sampled_from("ab"),
        st.sampled_from(("", "b", "c")),
        st.just(link("b", state="down")),
        seq=st.integers(0, 4),
        age_s=st.sampled_from((0.0, 3.0, 1e6)),
        session=st.sampled_from(("s1", "s2")),
    ),
    st.builds(observed, st.sampled_from("ab"), session=st.sampled_from(("s1", "s2"))),
)


@given(st.lists(st.tuples(MESSAGES, st.sampled_from((0.0, 0.5, 2.0, 30.0))), max_size=60))
def test_fleet_invariants_hold_for_any_message_sequence(story: list[tuple[object, float]]) -> None:
    world = World()
    for message, pause in story:
        world.pass_time(pause)
        before = {name: (state.session, state.seq, state.report_at) for name, state in world.fleet.nodes.items()}
        world.tell(message)  # type: ignore[arg-type]
        check(world.fleet, world.now)
        for name, (session, seq, at) in before.items():
            state = world.fleet.nodes[name]
            if state.session == session and at is not None and world.now - at <= 1.0 and seq >= 0:
                assert state.seq >= seq, "within a session that is not silent the sequence never goes back"


def check(fleet: Fleet, now: float) -> None:
    assert list(fleet.nodes) == sorted(fleet.nodes)
    assert fleet.pairs() == sorted(set(fleet.pairs()))
    for a, b in fleet.pairs():
        assert a < b
        for path in (*fleet.paths_of((a, b)), *PATHS):
            age = fleet.proven_age(a, b, path, now)
            assert age is None or age >= 0.0
    for state in fleet.nodes.values():
        assert state.lost_reports >= 0
        assert state.report is None or state.report.session == state.session or state.seq < 0

"""Tests the controller's fleet state when messages are late, repeated or out of order, or come from unknown or
duplicate nodes.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vagus_controller.core.fleet.fleet import Fleet
from vagus_lab.offline.messages import (
    PATHS,
    FleetHarness,
    event,
    goodbye,
    last_will,
    link,
    links,
    observed,
    presence,
    report,
)
from vagus_protocol.messages import LinkState, PathOffer, PeerOffer, Presence, Tailscale


def notice_kinds(harness: FleetHarness) -> list[str]:
    return [notice.kind for notice in harness.notices]


def test_report_is_accepted_without_a_presence_message() -> None:
    harness = FleetHarness()
    harness.deliver(report("tokyo-1", 7, links=(link("austin-1"),)))
    assert list(harness.fleet.nodes) == ["tokyo-1"]
    assert harness.fleet.pairs() == [("austin-1", "tokyo-1")]
    assert harness.fleet.paths_of(("austin-1", "tokyo-1")) == ["overlay"]


def test_link_event_overrides_report_until_the_next_report() -> None:
    harness = FleetHarness("a", "b", "c")
    harness.report("a")
    harness.advance(0.5)
    harness.deliver(event("a", "b", link("b", state="down"), link("b", "backup"), link("c", state="down")))
    seen = harness.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert (seen.link.state, seen.at) == (LinkState.DOWN, harness.now)
    other = harness.fleet.link("a", "c", "overlay")
    assert other is not None
    assert other.link.state is LinkState.UP, "an event updates only the links to its peer"
    harness.advance(1.0)
    harness.report("a")
    seen = harness.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert seen.link.state is LinkState.UP


def test_long_delayed_link_event_does_not_override_a_newer_report() -> None:
    harness = FleetHarness("a", "b")
    harness.report("a", event_seq=1)
    harness.advance(1.0)
    harness.deliver(event("a", "b", link("b", state="down"), seq=1, age_s=30.0))
    seen = harness.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert seen.link.state is LinkState.UP


def test_slightly_delayed_event_overrides_the_preceding_report() -> None:
    harness = FleetHarness("a", "b")
    harness.report("a")
    # The event seems older than the report, because the event waited 0.2 s on the node. It is really newer, because the
    # report also waited before the controller read it.
    harness.deliver(event("a", "b", link("b", state="down"), age_s=0.2))
    seen = harness.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert seen.link.state is LinkState.DOWN


def test_older_report_does_not_undo_a_newer_link_event() -> None:
    harness = FleetHarness("a", "b")
    harness.deliver(event("a", "b", link("b", state="down"), seq=5))
    harness.report("a", event_seq=4)
    seen = harness.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert seen.link.state is LinkState.DOWN


def test_duplicate_or_out_of_order_link_event_is_ignored() -> None:
    harness = FleetHarness("a", "b")
    harness.report("a")
    harness.deliver(event("a", "b", link("b", state="down"), seq=5))
    harness.deliver(event("a", "b", link("b", state="up"), seq=6))
    harness.deliver(event("a", "b", link("b", state="down"), seq=5))
    seen = harness.fleet.link("a", "b", "overlay")
    assert seen is not None
    assert seen.link.state is LinkState.UP


def test_agent_restart_does_not_bring_back_an_outage_that_an_event_ended() -> None:
    harness = FleetHarness("a", "b")

    def state():
        return harness.fleet.link("a", "b", "overlay").link.state

    harness.deliver(report("a", 1, links=(link("b", state="down"),)))
    harness.deliver(event("a", "b", link("b", state="up"), seq=9))
    harness.deliver(presence("a", "b", session="a-s2"))
    assert state() is LinkState.UP
    harness.deliver(report("a", 1, session="a-s2", links=(link("b", state="unknown"),)))
    assert state() is LinkState.UNKNOWN


def test_late_or_duplicate_report_is_ignored() -> None:
    harness = FleetHarness("a", "b")
    harness.deliver(report("a", 5, links=links("b")))
    harness.deliver(report("a", 4, links=links("b", state="down")))
    harness.deliver(report("a", 5, links=links("b", state="down")))
    assert harness.fleet.nodes["a"].report == report("a", 5, links=links("b"))
    assert harness.fleet.nodes["a"].lost_reports == 0


def test_report_with_a_lower_sequence_number_is_accepted_after_the_node_was_silent() -> None:
    harness = FleetHarness("a", "b")
    harness.deliver(report("a", 2**62))
    harness.deliver(report("a", 1))
    assert harness.fleet.nodes["a"].seq == 2**62
    harness.advance(11.0)
    harness.deliver(report("a", 2))
    assert harness.fleet.nodes["a"].seq == 2


def test_lost_reports_are_counted_and_notices_are_rate_limited() -> None:
    harness = FleetHarness("a")
    for seq in (1, 2, 5, 9):
        harness.advance(2.0)
        harness.deliver(report("a", seq))
    assert harness.fleet.nodes["a"].lost_reports == 5
    assert notice_kinds(harness) == ["gap"]


def test_reports_missed_during_broker_outage_do_not_count_as_lost() -> None:
    harness = FleetHarness("a")
    harness.deliver(report("a", 1))
    harness.fleet.on_session(False, harness.advance(1.0), "timeout")
    harness.fleet.on_session(True, harness.advance(20.0), "back")
    harness.advance(1.0)
    harness.deliver(report("a", 12))
    assert harness.fleet.nodes["a"].lost_reports == 0
    assert notice_kinds(harness) == []


def test_agent_restart_and_node_reboot_raise_different_notices() -> None:
    harness = FleetHarness("a", "b")
    harness.deliver(report("a", 100))
    harness.deliver(presence("a", "b", session="a-s2"))
    harness.deliver(report("a", 0, session="a-s2"))
    assert notice_kinds(harness) == ["restart"]
    harness.deliver(report("a", 0, session="a-s3", boot_id="a-b2"))
    assert notice_kinds(harness) == ["restart", "reboot"]
    assert harness.fleet.nodes["a"].lost_reports == 0


def test_report_from_a_restarted_agent_is_used_before_the_agent_announces_itself() -> None:
    harness = FleetHarness()
    harness.deliver(report("a", 3, links=(link("b"),)))
    harness.deliver(report("a", 0, session="a-s2", links=(link("c"),)))
    assert harness.fleet.pairs() == [("a", "c")]


def test_mqtt_last_will_of_an_earlier_session_is_ignored() -> None:
    harness = FleetHarness("a")
    harness.report("a")
    harness.deliver(presence("a", session="a-s2"))
    harness.deliver(last_will("a", session="a-s1"))
    state = harness.fleet.nodes["a"]
    assert state.presence is not None
    assert state.presence.online
    assert not state.lost_connection


def test_mqtt_last_will_of_an_earlier_session_is_ignored_even_if_the_node_is_silent() -> None:
    harness = FleetHarness("a")
    harness.report("a")
    harness.deliver(presence("a", session="a-s2"))
    harness.advance(30.0)
    harness.deliver(last_will("a", session="a-s1"))
    assert harness.fleet.nodes["a"].session == "a-s2"


@pytest.mark.parametrize(("session", "warnings"), [("a-s1", []), ("a-s2", ["restart"])])
def test_broken_broker_connection_is_a_warning_only_if_the_agent_crashed(session: str, warnings: list[str]) -> None:
    harness = FleetHarness("a")
    harness.deliver(last_will("a"))
    harness.deliver(presence("a", session=session))
    assert [notice.kind for notice in harness.notices if notice.severity == "warning"] == warnings


def test_offline_node_keeps_its_announced_peers_and_site() -> None:
    harness = FleetHarness("a", "b")
    harness.deliver(last_will("a"))
    assert harness.fleet.pairs() == [("a", "b")]
    assert harness.fleet.nodes["a"].site == "a"
    assert harness.fleet.nodes["a"].lost_connection
    harness.deliver(goodbye("a"))
    assert harness.fleet.nodes["a"].stopped_cleanly
    harness.advance(1.0)
    harness.report("a")
    assert not harness.fleet.nodes["a"].stopped_cleanly


def test_controller_uses_the_newer_session_when_two_agents_have_the_same_name() -> None:
    harness = FleetHarness("a")
    for seq in range(1, 8):
        harness.advance(1.0)
        harness.deliver(report("a", seq))
        harness.deliver(report("a", 100 + seq, session="twin", boot_id="other"))
    assert notice_kinds(harness).count("duplicate") == 1
    assert harness.fleet.nodes["a"].session == "twin"
    assert harness.fleet.nodes["a"].seq == 107


def test_older_session_is_accepted_when_newer_session_goes_silent() -> None:
    harness = FleetHarness("a")
    harness.deliver(report("a", 1))
    harness.deliver(report("a", 1, session="twin"))
    harness.advance(4.0)
    harness.deliver(report("a", 3))
    assert harness.fleet.nodes["a"].session == "twin"
    harness.advance(8.0)
    harness.deliver(report("a", 7))
    assert harness.fleet.nodes["a"].session == "a-s1"
    assert harness.fleet.nodes["a"].seq == 7


def test_peer_list_of_the_original_agent_is_used_again_once_its_duplicate_is_silent() -> None:
    harness = FleetHarness("a")
    harness.deliver(presence("a", "b"))
    harness.deliver(report("a", 1))
    harness.deliver(presence("a", session="twin"))
    assert harness.fleet.nodes["a"].offers("b") is None
    # The original agent notices that another machine uses its name, and announces itself again.
    harness.deliver(presence("a", "b"))
    assert harness.fleet.nodes["a"].offers("b") is None
    harness.advance(12.0)
    harness.deliver(report("a", 7))
    assert harness.fleet.nodes["a"].offers("b") == PATHS


def test_machine_id_can_change_after_a_duplicate_agent_goes_silent() -> None:
    harness = FleetHarness("a")
    harness.deliver(report("a", 1))
    harness.deliver(presence("a", session="twin", machine="beef"))
    harness.deliver(presence("a", machine="cafe"))
    harness.advance(12.0)
    harness.deliver(report("a", 7))
    stored = harness.fleet.nodes["a"].presence
    assert stored is not None
    assert stored.machine == "cafe"
    harness.deliver(presence("a", session="a-s2", machine="f00d"))
    assert harness.fleet.clones.get("a", ()) == ()
    assert harness.fleet.nodes["a"].session == "a-s2"


def test_unknown_node_is_refused_with_one_notice_per_minute() -> None:
    harness = FleetHarness(nodes=("a", "b"))
    for _ in range(3):
        harness.deliver(report("mallory", 1, links=links("a")))
        harness.deliver(presence("mallory", "a"))
        harness.deliver(event("mallory", "a", link("a", state="down")))
        harness.deliver(observed("mallory"))
    assert notice_kinds(harness) == ["refused"]
    assert list(harness.fleet.nodes) == ["a", "b"]
    assert harness.fleet.pairs() == []
    harness.advance(61.0)
    harness.deliver(report("mallory", 2))
    assert notice_kinds(harness) == ["refused", "refused"]


def test_peer_missing_from_configuration_forms_no_pair() -> None:
    harness = FleetHarness(nodes=("a", "b"))
    harness.deliver(presence("a", "b", "mallory"))
    assert harness.fleet.pairs() == [("a", "b")]


@pytest.mark.slow
def test_flood_of_unknown_nodes_uses_bounded_memory() -> None:
    harness = FleetHarness(nodes=("a",))
    for number in range(5_000):
        harness.deliver(report(f"stranger-{number}", 1))
    assert len(harness.notices) <= 4096
    assert len(harness.fleet._last_notice_at) <= 4096


def test_configured_nodes_are_listed_in_order_before_they_report() -> None:
    harness = FleetHarness(nodes=("c", "a", "b"))
    assert list(harness.fleet.nodes) == ["a", "b", "c"]
    assert harness.fleet.nodes["a"].first_seen is None
    unconfigured = FleetHarness()
    for name in ("c", "a", "b"):
        unconfigured.deliver(presence(name, "a", "b", "c"))
    assert list(unconfigured.fleet.nodes) == ["a", "b", "c"]
    assert unconfigured.fleet.pairs() == [("a", "b"), ("a", "c"), ("b", "c")]


def test_pair_uses_the_paths_that_both_nodes_offer_in_the_order_of_the_first_node() -> None:
    def offers(peer: str, *paths: str) -> dict[str, object]:
        return {
            "paths": tuple(PathOffer(name=path) for path in paths),
            "peers": (PeerOffer(name=peer, addresses=(), paths=paths),),
        }

    harness = FleetHarness()
    harness.deliver(presence("b", **offers("a", "lte", "backup", "overlay")))
    assert harness.fleet.paths_of(("a", "b")) == ["lte", "backup", "overlay"], "a has not announced its paths yet"
    harness.deliver(presence("a", **offers("b", "overlay", "backup")))
    assert harness.fleet.paths_of(("a", "b")) == ["overlay", "backup"]
    harness.deliver(presence("a", **offers("c", "overlay")))
    assert harness.fleet.paths_of(("a", "b")) == [], "a has removed b from its peers"


@pytest.mark.parametrize("last_message", [last_will, goodbye])
def test_node_offline_at_startup_uses_paths_offered_by_its_peer(last_message: Callable[[str], Presence]) -> None:
    harness = FleetHarness()
    harness.deliver(presence("b", "a"))
    harness.deliver(last_message("a"))
    assert harness.fleet.paths_of(("a", "b")) == list(PATHS)
    harness.deliver(presence("a"))
    assert harness.fleet.paths_of(("a", "b")) == [], "a is online and does not list b as a peer"


def test_node_is_reported_as_joined_only_if_it_appears_after_the_controller_started() -> None:
    harness = FleetHarness("a")
    harness.advance(60.0)
    harness.deliver(presence("b"))
    assert notice_kinds(harness) == ["joined"]


def test_paths_reported_by_an_earlier_run_of_the_agent_are_ignored() -> None:
    harness = FleetHarness("a")
    harness.deliver(observed("a", generation=3))
    harness.deliver(presence("a", session="a-s2"))
    harness.deliver(observed("a", generation=4, session="a-s2"))
    harness.deliver(observed("a", generation=3))
    stored = harness.fleet.nodes["a"].observed
    assert stored is not None
    assert stored.generation == 4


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
def test_fleet_state_stays_consistent_after_any_sequence_of_messages(steps: list[tuple[object, float]]) -> None:
    harness = FleetHarness()
    for message, pause in steps:
        harness.advance(pause)
        before = {name: (state.session, state.seq, state.report_at) for name, state in harness.fleet.nodes.items()}
        harness.deliver(message)  # type: ignore[arg-type]
        check_invariants(harness.fleet, harness.now)
        for name, (session, seq, at) in before.items():
            state = harness.fleet.nodes[name]
            if state.session == session and at is not None and harness.now - at <= 1.0 and seq >= 0:
                assert state.seq >= seq, "the sequence number never decreases in an active session"


def check_invariants(fleet: Fleet, now: float) -> None:
    assert list(fleet.nodes) == sorted(fleet.nodes)
    assert fleet.pairs() == sorted(set(fleet.pairs()))
    for a, b in fleet.pairs():
        assert a < b
        for path in (*fleet.paths_of((a, b)), *PATHS):
            seen = fleet.link(a, b, path)
            assert seen is None or seen.at <= now
    for state in fleet.nodes.values():
        assert state.lost_reports >= 0
        assert state.report is None or state.report.session == state.session or state.seq < 0


@pytest.mark.parametrize(("path", "expected"), [("overlay", True), ("backup", False)])
def test_first_path_is_called_tailscale_only_if_tailscale_provides_it(path: str, expected: bool) -> None:
    harness = FleetHarness("a", "b")
    harness.report("a", tailscale=Tailscale(backend_state="Running", path=path))
    assert harness.fleet.overlay_is_tailscale() is expected

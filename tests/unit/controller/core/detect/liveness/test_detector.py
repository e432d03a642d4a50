"""Tests how the controller decides whether a node is alive, from the node's reports and its peers' probes.

Also tests when the controller must suspect its own connection instead of the nodes.
"""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from support import wording
from vagus_controller.core.detect.liveness.detector import LivenessDetector
from vagus_controller.core.detect.verdict import Hysteresis, Verdict, next_verdict
from vagus_controller.core.fleet.contact_loss import RECONNECT_S
from vagus_controller.core.fleet.local_health import LocalHealth
from vagus_controller.models.phrases import limit_lines
from vagus_controller.models.profiles import NodeProfile
from vagus_controller.models.records import Severity
from vagus_lab.offline.messages import FleetHarness, event, goodbye, last_will, link, links, member, presence, report
from vagus_protocol.durations import seconds
from vagus_protocol.messages import PathOffer

NODES = ("a", "b", "c", "d", "e")


class LivenessHarness(FleetHarness):
    def __init__(self, *names: str, **settings: object) -> None:
        super().__init__(*names, **settings)
        self.liveness = LivenessDetector(self.config)

    def verdict(self, node: str) -> Verdict:
        return self.liveness.evaluate(self.fleet, self.now)[node]

    def state(self, node: str) -> str:
        return self.verdict(node).state

    def observer(self) -> str:
        return self.liveness.controller(self.fleet, self.now).state


def without(*names: str) -> tuple[str, ...]:
    return tuple(name for name in NODES if name not in names)


def test_node_is_marked_late_when_its_reports_stop() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    assert {harness.state(name) for name in NODES} == {"fresh"}
    harness.run(5.5, *without("e"))
    assert harness.state("e") == "late"
    assert "every 2.0 s" in harness.verdict("e").reason


def test_silent_node_that_no_peer_reaches_is_down() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    died_at = harness.now
    while harness.now < died_at + 14.0:
        harness.advance(2.0)
        for name in without("e"):
            peers = harness.peers(name)
            reported = links(*(peer for peer in peers if peer != "e")) + links("e", state="down")
            harness.report(name, links=reported)
        # A silent node normally counts as down after 10 s. Here peers at four sites cannot reach it, which shortens the
        # wait, but not to less than 4 s.
        if harness.now <= died_at + 4.0:
            assert harness.state("e") in ("fresh", "late")
    verdict = harness.verdict("e")
    assert verdict.state == "node down"
    assert verdict.severity is Severity.CRITICAL
    assert len(verdict.evidence) == 4
    assert verdict.evidence[0] == "a: overlay down; backup down"
    since = verdict.since
    harness.advance(0.5)
    assert harness.verdict("e").since == since
    harness.report("e")
    assert harness.state("e") == "fresh"


def test_silent_node_that_peers_still_reach_counts_as_cut_off_and_not_as_down() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    harness.run(12.0, *without("e"), links=(link("e", state="down"), link("e", "backup")))
    verdict = harness.verdict("e")
    assert verdict.state == "cut off"
    assert "backup up, answered" in verdict.evidence[0]


def test_silent_node_that_answers_pings_has_lost_only_its_agent() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    harness.run(12.0, *without("e"), links=(link("e", state="down", pinged_s=4.0), link("e", "backup", state="down")))
    verdict = harness.verdict("e")
    assert (verdict.state, verdict.severity) == ("offline", Severity.WARNING)
    assert verdict.evidence[0] == "a: overlay answers pings, but no probes; backup down"
    harness.run(4.0, *without("e"), links=links("e", state="down"))
    assert harness.state("e") == "node down"


def test_node_that_was_down_gets_time_to_start_its_agent_after_it_answers_pings() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    states = []
    for pinged_s in (None, 10.0, 60.0):
        harness.run(12.0, *without("e"), links=(link("e", state="down", pinged_s=pinged_s),))
        states.append(harness.state("e"))
    assert states == ["node down", "node down", "offline"]


def test_old_probe_reply_does_not_prove_that_a_node_is_alive() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    harness.run(12.0, *without("e"), links=(link("e", proven_s=9.0),))
    assert harness.state("e") == "unknown"


def test_node_state_is_unknown_when_its_peers_disagree() -> None:
    harness = LivenessHarness("a", "b", "c")
    harness.run(6.0)
    while harness.now < 118.0:
        harness.advance(2.0)
        harness.report("a", links=(link("c", proven_s=9.0),))
        harness.report("b", links=links("c", state="down"))
    assert harness.state("c") == "unknown"
    assert "disagree" in harness.verdict("c").reason


def test_older_reply_still_proves_that_a_node_is_alive_if_the_path_is_metered() -> None:
    harness = LivenessHarness("a", "b", "c")
    slow = (PathOffer(name="overlay", metered=True, idle_interval_s=5.0),)
    for name in ("a", "b"):
        harness.deliver(presence(name, *harness.peers(name), paths=slow))
    harness.run(6.0)
    harness.run(12.0, "a", "b", links=(link("c", proven_s=9.0),))
    assert harness.state("c") == "cut off"


def test_silent_node_is_unknown_when_no_peer_reports_on_it() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    harness.run(12.0, *without("e"), links=())
    assert harness.state("e") == "unknown"
    assert "no reporting peer" in harness.verdict("e").reason


def test_old_report_from_a_silent_peer_does_not_prove_that_a_node_is_down() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    harness.report("d", links=links("e", state="down"))
    harness.run(4.0, "a", "b", "c", links=())
    harness.run(20.0, "a", "b", "c", links=())
    assert harness.state("e") == "unknown"


def test_cleanly_stopped_agent_is_offline_rather_than_down() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    harness.deliver(goodbye("e"))
    assert harness.state("e") == "offline"
    harness.run(30.0, *without("e"), links=links("e", state="down"))
    assert harness.state("e") == "offline"
    assert harness.verdict("e").reason == wording.AGENT_STOPPED
    harness.report("e")
    assert harness.state("e") == "fresh"


def test_mqtt_last_will_shortens_the_wait_before_a_node_counts_as_down() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    harness.deliver(last_will("e"))
    assert harness.state("e") == "fresh"
    harness.run(4.0, *without("e"), links=links("e", state="down"))
    assert harness.state("e") == "fresh"
    harness.run(1.5, *without("e"), links=links("e", state="down"))
    assert harness.state("e") == "node down", "a late node counts as silent after its last will"
    harness.report("e")
    assert harness.state("e") == "fresh"


def test_each_node_counts_as_late_according_to_its_own_report_interval() -> None:
    harness = LivenessHarness("a", "b", "c")
    harness.run(4.0)
    harness.deliver(report("c", 50, interval_s=20.0, links=links("a", "b")))
    harness.run(45.0, "a", "b")
    assert harness.state("c") == "fresh"
    harness.run(10.0, "a", "b")
    assert harness.state("c") == "late"


def test_configured_node_that_never_reported_is_unknown() -> None:
    harness = LivenessHarness("a", "b", nodes=("a", "b", "ghost"))
    assert harness.state("ghost") == "unknown"
    harness.run(30.0)
    assert harness.state("ghost") == "unknown"
    assert "has not reported" in harness.verdict("ghost").reason


# --- The controller's own connection ---------------------------------------------------------------------------------


def test_node_states_are_unknown_while_the_broker_is_disconnected() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    assert harness.observer() == "connected"
    harness.fleet.on_session(False, harness.now, "timed out")
    harness.advance(60.0)
    assert harness.observer() == "blind"
    assert harness.liveness.controller(harness.fleet, harness.now).facts.title == "the controller lost its MQTT broker"
    assert "timed out" in harness.liveness.controller(harness.fleet, harness.now).reason
    assert {harness.state(name) for name in NODES} == {"unknown"}


def test_controller_that_never_reached_the_broker_reports_no_contact() -> None:
    harness = FleetHarness()
    fresh = LivenessDetector(harness.config)
    harness.fleet.session_at = None
    assert fresh.controller(harness.fleet, 5.0).state == "blind"


def test_controller_waits_one_report_interval_after_connecting_before_it_judges_nodes() -> None:
    harness = LivenessHarness(*NODES)
    harness.advance(1.9)
    assert harness.observer() == "settling"
    harness.advance(0.2)
    assert harness.observer() == "connected"


def test_controller_trusts_its_connection_while_two_sites_report() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    harness.run(11.0, "a", "b", links=links("c", "d", "e", state="down"))
    assert harness.observer() == "connected"
    assert [harness.state(name) for name in "cde"] == ["node down"] * 3


def test_controller_suspects_its_own_connection_when_all_other_sites_go_silent_at_once() -> None:
    harness = LivenessHarness(*NODES)
    harness.fleet.set_profiles({"b": NodeProfile(site="a")})
    harness.run(6.0)
    harness.run(11.0, "a", "b", links=links("c", "d", "e", state="down"))
    assert harness.observer() == "blind"
    assert harness.liveness.controller(harness.fleet, harness.now).facts.title != "the controller lost its MQTT broker"
    assert "3 of 5" in harness.liveness.controller(harness.fleet, harness.now).reason
    assert [harness.state(name) for name in "cde"] == ["unknown"] * 3
    harness.run(2.0, "a", "b", "c", "d")
    assert harness.observer() == "settling"
    harness.run(RECONNECT_S, "a", "b", "c", "d")
    assert harness.observer() == "connected"


def test_controller_suspects_its_own_connection_when_most_nodes_send_last_wills() -> None:
    """When the broker loses its own uplink, it publishes the last will of every remote node."""
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    for name in without("a"):
        harness.deliver(last_will(name))
    harness.run(11.0, "a", links=links(*without("a"), state="down"))
    assert harness.observer() == "blind"


def test_nodes_are_declared_down_if_only_a_minority_goes_silent() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    harness.run(12.0, "a", "b", "c", links=links("d", "e", state="down"))
    assert harness.observer() == "connected"
    assert [harness.state(name) for name in "de"] == ["node down"] * 2


def test_controller_trusts_its_connection_when_nodes_die_one_by_one() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    for alive in (("a", "b", "c", "d"), ("a", "b", "c"), ("a", "b"), ("a",)):
        dead = tuple(name for name in NODES if name not in alive)
        harness.run(14.0, *alive, links=links(*dead, state="down"))
        assert harness.observer() == "connected"
        assert {harness.state(name) for name in dead} == {"node down"}


def test_controller_trusts_its_connection_when_its_only_node_goes_silent() -> None:
    harness = LivenessHarness("a")
    harness.run(6.0)
    harness.advance(60.0)
    assert harness.observer() == "connected"
    assert harness.state("a") == "unknown"


def test_controller_trusts_its_connection_when_its_two_nodes_die_at_different_times() -> None:
    harness = LivenessHarness("a", "b")
    harness.run(6.0)
    harness.run(20.0, "a")
    harness.advance(12.0)
    assert harness.observer() == "connected"


def test_controller_suspects_its_own_connection_when_both_nodes_go_silent_together() -> None:
    harness = LivenessHarness("a", "b")
    harness.run(6.0)
    harness.advance(12.0)
    assert harness.observer() == "blind"


def test_restart_of_the_last_reporting_agent_is_no_loss_of_contact() -> None:
    harness = LivenessHarness("a", "b", "c")
    harness.run(6.0)
    harness.run(20.0, "c", links=links("a", "b", state="down"))
    assert (harness.observer(), harness.state("a")) == ("connected", "node down")
    harness.advance(60.0)
    assert (harness.observer(), harness.state("a")) == ("connected", "node down")
    harness.run(20.0)
    harness.advance(12.0)
    assert harness.observer() == "blind"


def test_lost_contact_does_not_end_when_an_agent_returns_that_reaches_no_other_node() -> None:
    harness = LivenessHarness("a", "b", "c")
    harness.run(6.0)
    harness.advance(12.0)
    assert harness.observer() == "blind"
    harness.advance(60.0)
    harness.run(20.0, "c", links=links("a", "b", state="down"))
    assert harness.observer() == "blind"
    harness.run(6.0)
    assert harness.observer() == "connected"


def test_nodes_that_died_before_a_reconnect_do_not_make_the_controller_doubt_its_connection() -> None:
    harness = LivenessHarness("a", "b", "c")
    harness.run(6.0)
    harness.run(60.0, "a", "b")
    harness.run(60.0, "a")
    harness.fleet.on_session(False, harness.now, "restart")
    harness.fleet.on_session(True, harness.advance(3.0), "back")
    harness.run(30.0, "a")
    assert harness.observer() == "connected"


def test_nodes_are_unknown_after_reconnect_until_they_report() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    harness.fleet.on_session(False, harness.now, "restart")
    harness.advance(30.0)
    harness.fleet.on_session(True, harness.now, "back")
    harness.advance(2.5)
    assert harness.observer() == "connected"
    assert {harness.state(name) for name in NODES} == {"unknown"}
    harness.report_all()
    assert {harness.state(name) for name in NODES} == {"fresh"}


@given(
    st.lists(
        st.tuples(
            st.sampled_from(("report", "down", "will", "bye", "lost", "back", "event")),
            st.sampled_from(NODES[:3]),
            st.sampled_from((0.0, 0.3, 2.0, 11.0)),
        ),
        max_size=40,
    )
)
@example([("report", "a", 11.0), ("down", "a", 0.3), ("bye", "b", 0.0), ("lost", "a", 0.3)])
def test_no_node_is_declared_down_while_the_controller_has_no_contact_with_the_fleet(
    steps: list[tuple[str, str, float]],
) -> None:
    harness = LivenessHarness(*NODES[:3])
    before: dict[str, Verdict] = {}
    for action, node, pause in steps:
        harness.advance(pause)
        if action == "report":
            harness.report(node)
        elif action == "down":
            harness.report(node, links=links(*harness.peers(node), state="down"))
        elif action == "event":
            harness.deliver(event(node, "a", link("a", state="down")))
        elif action == "will":
            harness.deliver(last_will(node))
        elif action == "bye":
            harness.deliver(goodbye(node))
        else:
            harness.fleet.on_session(action == "back", harness.now, action)
        current = harness.liveness.evaluate(harness.fleet, harness.now)
        if harness.observer() != "connected":
            assert "node down" not in {verdict.state for verdict in current.values()}
        for name, verdict in current.items():
            if name in before and before[name].state == verdict.state:
                assert verdict.since == before[name].since
            else:
                assert verdict.since == harness.now
            assert verdict.reason
        before = dict(current)


# --- Verdict helpers -------------------------------------------------------------------------------------------------


def test_verdict_keeps_its_start_time_until_the_state_changes() -> None:
    first = next_verdict(None, "link", "x", "up", Severity.OK, "well", (), 1.0)
    assert next_verdict(first, "link", "x", "up", Severity.OK, "well", (), 2.0) is first
    reworded = next_verdict(first, "link", "x", "up", Severity.OK, "very well", (), 2.0)
    assert (reworded.since, reworded.reason) == (1.0, "very well")
    assert next_verdict(reworded, "link", "x", "down", Severity.CRITICAL, "gone", (), 3.0).since == 3.0


def test_hysteresis_delays_both_the_start_and_the_end_of_a_condition() -> None:
    condition = Hysteresis(4.0, 6.0)
    states = [condition.update(on, not on, float(at)) for at, on in enumerate([True] * 6 + [False] * 8)]
    assert states == [False] * 4 + [True] * 8 + [False] * 2


def test_hysteresis_ignores_a_short_burst_but_detects_a_condition_that_mostly_holds() -> None:
    burst = Hysteresis(4.0, 6.0)
    assert not any(burst.update(at % 20 < 4, at % 20 >= 4, float(at)) for at in range(200))
    noisy = Hysteresis(4.0, 6.0)
    assert any(noisy.update(at % 5 != 0, False, float(at)) for at in range(20))


@pytest.mark.parametrize(
    ("value", "expected"), [(0.04, "0.0 s"), (0.31, "0.3 s"), (12.4, "12 s"), (300.0, "5 min"), (7190.0, "2 h")]
)
def test_durations_are_formatted_with_a_suitable_unit(value: float, expected: str) -> None:
    assert seconds(value) == expected


def test_long_evidence_list_is_truncated_with_a_count() -> None:
    assert limit_lines([str(number) for number in range(20)], 3) == ("0", "1", "2", "and 17 more")


# --- Timeout before a node counts as down ----------------------------------------------------------------------------


def seconds_until_down(harness: LivenessHarness, witnesses: dict[str, str]) -> float:
    """Return the seconds from node e's last report until it is declared down.

    `witnesses` maps peers to the link state that they report for e. The other peers do not probe e.
    """
    harness.run(6.0)
    died_at = harness.now
    while harness.now < died_at + 30.0:
        harness.advance(0.5)
        if (harness.now - died_at) % 2.0 == 0.0:
            for name in without("e"):
                reported = links(*(peer for peer in harness.peers(name) if peer != "e"))
                reported += links("e", state=witnesses[name]) if name in witnesses else ()
                harness.report(name, links=reported)
        if harness.state("e") == "node down":
            return harness.now - died_at
    raise AssertionError(harness.verdict("e").reason)


def harness_with_sites(sites: str) -> LivenessHarness:
    harness = LivenessHarness(*NODES)
    for name, site in zip(NODES, sites, strict=True):
        harness.deliver(presence(name, *harness.peers(name), site=site))
    return harness


def test_node_is_declared_down_sooner_when_more_sites_cannot_reach_it() -> None:
    alone = seconds_until_down(harness_with_sites("abcde"), {"a": "down"})
    two = seconds_until_down(harness_with_sites("abcde"), {"a": "down", "b": "down"})
    three = seconds_until_down(harness_with_sites("abcde"), {"a": "down", "b": "down", "c": "down"})
    assert 5.0 < three < two < alone <= 10.5
    assert seconds_until_down(harness_with_sites("xxxxe"), dict.fromkeys("abcd", "down")) == alone, (
        "witnesses at one site count as one"
    )


def test_timeout_is_not_shortened_while_one_peer_reaches_the_node() -> None:
    harness = harness_with_sites("abcde")
    harness.run(6.0)
    for _ in range(4):
        harness.advance(2.0)
        for name in without("e"):
            reported = links(*(peer for peer in harness.peers(name) if peer != "e"))
            harness.report(name, links=reported + links("e", state="up" if name == "d" else "down"))
        assert harness.state("e") in ("fresh", "late")


def test_overloaded_controller_waits_longer_before_it_declares_a_node_down() -> None:
    harness = harness_with_sites("abcde")
    harness.fleet.timeout_factor = 2.0
    assert seconds_until_down(harness, dict.fromkeys("abc", "down")) > 10.0


def test_timeouts_grow_when_the_controller_runs_late_and_then_return_to_normal() -> None:
    health = LocalHealth(0.0, 0.5)
    assert health.tick(0.5) == 1.0
    assert health.tick(1.4) == 1.0, "a delay of 0.4 s is tolerated"
    assert health.tick(3.4) == pytest.approx(2.5)
    assert health.tick(3.9) < 2.5
    assert health.tick(1000.0) == 3.0, "the multiplier is capped"
    now = 1000.0
    while health.tick(now := now + 0.5) > 1.1:
        assert now < 1060.0


# --- Reboots, duplicate names and cloned disks -----------------------------------------------------------------------


def reboot(harness: LivenessHarness, name: str, downtime_s: float) -> None:
    harness.run(downtime_s, *without(name))
    harness.deliver(last_will(name))
    harness.deliver(presence(name, *harness.peers(name), session="s2", boot_id="b2"))


def run_after_reboot(harness: LivenessHarness, name: str, seconds: float) -> set[str]:
    """Let all nodes report for `seconds` after the node `name` has rebooted, and return the states that it had."""
    seen = set()
    end = harness.now + seconds
    while harness.now < end:
        harness.advance(2.0)
        harness.report_all(*without(name))
        harness.report(name, session="s2", boot_id="b2")
        seen.add(harness.state(name))
    return seen


def test_node_is_shown_as_rebooted_for_a_while_after_its_boot_id_changes() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    reboot(harness, "e", 4.0)
    assert "rebooted" in run_after_reboot(harness, "e", 20.0)
    assert run_after_reboot(harness, "e", 20.0) >= {"fresh"}
    assert harness.state("e") == "fresh"
    assert not any(notice.kind == "joined" for notice in harness.notices if notice.subject == "e"), (
        "a rebooted node is not a new node"
    )


def test_reboot_after_clean_shutdown_is_only_informational() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    harness.deliver(goodbye("e"))
    harness.run(4.0, *without("e"))
    harness.deliver(presence("e", *harness.peers("e"), session="s2", boot_id="b2"))
    assert run_after_reboot(harness, "e", 40.0) == {"fresh"}
    assert [notice.severity for notice in harness.notices if notice.kind == "reboot"] == [Severity.INFO]


def test_agent_restart_is_not_reported_as_a_reboot() -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    for _ in range(20):
        harness.advance(2.0)
        harness.report_all(*without("e"))
        harness.report("e", session="s2")
        assert harness.state("e") == "fresh"


@pytest.mark.parametrize(("boot", "expected"), [("b2", "two machines: a cloned SD card"), ("e-b1", "on one machine")])
def test_duplicate_node_name_is_flagged_while_both_agents_report(boot: str, expected: str) -> None:
    harness = LivenessHarness(*NODES)
    harness.run(6.0)
    seq = 0
    for _ in range(6):
        harness.advance(2.0)
        harness.report_all(*NODES)
        seq += 1
        harness.deliver(report("e", seq, session="s2", boot_id=boot, links=links(*harness.peers("e"))))
        assert harness.state("e") != "rebooted"
    verdict = harness.verdict("e")
    assert (verdict.state, verdict.severity) == ("duplicate", Severity.CRITICAL)
    assert expected in verdict.reason
    for _ in range(15):
        harness.advance(2.0)
        harness.report_all(*without("e"))
        seq += 1
        harness.deliver(report("e", seq, session="s2", boot_id=boot, links=links(*harness.peers("e"))))
        last = harness.state("e")
    assert last in ("fresh", "rebooted")


def test_nodes_sharing_a_machine_id_are_flagged_as_cloned() -> None:
    harness = LivenessHarness(*NODES)
    for name in ("d", "e"):
        harness.deliver(presence(name, *harness.peers(name), machine="cafe"))
    harness.run(6.0)
    verdict = harness.verdict("d")
    assert (verdict.state, verdict.severity) == ("cloned", Severity.WARNING)
    assert "e on another machine has the same /etc/machine-id" in verdict.reason
    assert harness.state("e") == "cloned"
    harness.deliver(presence("e", *harness.peers("e"), machine="beef", session="s3"))
    harness.run(4.0, *without("e"))
    assert harness.state("d") == "fresh"


def test_two_agents_on_one_machine_are_not_flagged_as_cloned() -> None:
    harness = LivenessHarness(*NODES)
    for name in ("d", "e"):
        harness.deliver(presence(name, *harness.peers(name), machine="cafe", boot_id="same"))
    for _ in range(3):
        harness.advance(2.0)
        harness.report_all(*without("d", "e"))
        for name in ("d", "e"):
            harness.report(name, boot_id="same")
    assert (harness.state("d"), harness.state("e")) == ("fresh", "fresh")


STEPS = st.tuples(
    st.sampled_from(NODES),
    st.sampled_from(("report", "rival", "reboot", "will", "goodbye", "clone", "alone", "blind")),
    st.sampled_from((0.0, 0.5, 2.0, 11.0, 40.0)),
)


@pytest.mark.slow
@given(st.lists(STEPS, max_size=25))
def test_healthy_reports_clear_the_state_of_a_node_whatever_messages_came_before(
    steps: list[tuple[str, str, float]],
) -> None:
    harnesses = LivenessHarness(*NODES), LivenessHarness(*NODES)
    for harness in harnesses:
        for number, (node, action, pause) in enumerate(steps):
            harness.advance(pause)
            match action:
                case "report":
                    harness.report(node)
                case "rival":
                    harness.deliver(report(node, number, session="s2", boot_id="b2"))
                case "reboot":
                    harness.deliver(presence(node, *harness.peers(node), session=f"s{number}", boot_id=f"b{number}"))
                case "will":
                    harness.deliver(last_will(node))
                case "goodbye":
                    harness.deliver(goodbye(node))
                case "clone":
                    harness.deliver(presence(node, *harness.peers(node), machine="cafe", boot_id=f"b{number}"))
                case "alone":
                    harness.report(node, links=links(*harness.peers(node), state="down"))
                case "blind":
                    harness.fleet.on_session(not harness.fleet.connected, harness.now, "test")
            harness.liveness.evaluate(harness.fleet, harness.now)
    assert harnesses[0].liveness.verdicts == harnesses[1].liveness.verdicts
    harness = harnesses[0]
    harness.fleet.on_session(True, harness.now, "test")
    for name in NODES:
        harness.deliver(presence(name, *harness.peers(name), session="last", boot_id=f"{name}-b1", machine=name))
    for number in range(60):
        harness.advance(2.0)
        for name in NODES:
            harness.deliver(report(name, number, session="last", links=links(*harness.peers(name))))
        verdicts = harness.liveness.evaluate(harness.fleet, harness.now)
    assert {verdict.state for verdict in verdicts.values()} == {"fresh"}


CALM = {"interval_s": 10.0, "hold_s": 8.0}


def test_calm_node_is_fresh_between_its_reports_and_down_within_30_s_of_losing_power() -> None:
    harness = LivenessHarness("a", "b")
    harness.report_all(**CALM)
    harness.run(12.0, "a")
    assert harness.state("b") == "fresh"
    harness.run(14.0, "a", links=links("b", state="down"))
    assert harness.state("b") == "node down"


def test_calm_nodes_that_go_silent_together_are_never_blamed_one_by_one() -> None:
    harness = LivenessHarness(*NODES)
    for name in NODES:
        harness.advance(2.0)
        harness.report(name, **CALM)
    for _ in range(60):
        harness.advance(0.5)
        assert {harness.state(name) for name in NODES} <= {"fresh", "late", "unknown"}
    assert harness.observer() == "blind"


def test_calm_etcd_member_is_missed_without_delay_once_another_member_loses_it() -> None:
    harness = LivenessHarness("a", "b")
    harness.report("a", etcd=member("a", "b"), **CALM)
    harness.report("b", etcd=member("b", "a"), **CALM)
    harness.advance(1.0)
    harness.deliver(event("a", "b", *links("b", state="down")))
    harness.advance(4.5)
    assert [harness.fleet.is_fresh(harness.fleet.nodes[name], harness.now) for name in "ab"] == [True, False]

"""Tests how the controller combines the reports of a link's two ends into one verdict."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from support import wording
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.link.status import Confirmation, LinkStatus, Outage, ProofGap
from vagus_controller.core.detect.link.text import obstacles, unproven
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.models.labels import use_labels
from vagus_controller.models.records import Severity
from vagus_lab.offline.messages import FleetHarness, event, goodbye, link, presence
from vagus_protocol.messages import Link, LinkState, PathOffer, Relay

A, B = "austin-1", "tokyo-1"
PAIR = (A, B)


class LinkVerdictHarness(FleetHarness):
    def __init__(self) -> None:
        super().__init__(A, B)
        self.links = LinkDetector(self.config)
        self.events = 0

    def report_both(self, at_a: Link | None, at_b: Link | None) -> None:
        """Send a report from each end with its view of the link. None means that this end sends no report."""
        for name, reported in ((A, at_a), (B, at_b)):
            if reported is not None:
                self.report(name, links=(reported,))

    def event(self, node: str, *reported: Link) -> None:
        self.events += 1
        self.deliver(event(node, B if node == A else A, *reported, seq=self.events))

    def verdict(self, path: str = "overlay") -> Verdict:
        return self.links.evaluate(self.fleet, self.now, PAIR)[PAIR, path]

    def status(self, pair: tuple[str, str] = PAIR) -> LinkStatus:
        return self.links.status(self.fleet, pair, "overlay", self.now)

    def proof_gaps(self, pair: tuple[str, str] = PAIR) -> dict[str, ProofGap]:
        """Return why the overlay link is not known to work, with one reason for each end that lacks evidence."""
        return {pair[missing.end]: missing.gap for missing in self.status(pair).missing}

    def proven(self, pair: tuple[str, str] = PAIR) -> tuple[bool, str]:
        status = self.status(pair)
        return status.proven, unproven(status)


def overlay_link(peer: str, state: str, **changes: Any) -> Link:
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
def test_state_of_a_link_combines_what_both_ends_report(at_a: str | None, at_b: str | None, state: str) -> None:
    for first, second in ((at_a, at_b), (at_b, at_a)):
        harness = LinkVerdictHarness()
        harness.report_both(
            overlay_link(B, first, since_s=60.0) if first else None,
            overlay_link(A, second, since_s=60.0) if second else None,
        )
        verdict = harness.verdict()
        assert verdict.state == state
        assert verdict.subject == "austin-1--tokyo-1/overlay"
        assert verdict.reason


def test_explanation_of_a_dead_link_names_both_ends() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    assert harness.verdict().severity is Severity.OK
    harness.advance(0.5)
    harness.event(B, overlay_link(A, "down", reason=f"5 of 5 {wording.BURST_LOST}", since_s=0.1))
    harness.event(A, overlay_link(B, "down", reason=f"5 of 5 {wording.BURST_LOST}", since_s=0.05))
    harness.advance(0.2)
    verdict = harness.verdict()
    assert verdict.state == "down"
    assert verdict.reason == wording.NO_REPLIES
    assert [wording.BURST_LOST in line for line in verdict.evidence] == [True, True]
    assert len(verdict.evidence) == 2


def test_controller_waits_for_the_other_end_when_one_end_reports_a_link_down() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    up = harness.verdict()
    harness.advance(0.5)
    harness.event(B, overlay_link(A, "down"))
    waiting = harness.verdict()
    assert (waiting.state, waiting.since) == ("up", up.since)
    assert harness.status().outage == Outage(PAIR.index(B), Confirmation.AWAITED)
    harness.advance(0.05)
    harness.event(A, overlay_link(B, "down"))
    assert harness.verdict().state == "down"


def test_link_is_down_at_once_if_one_end_reports_that_both_ends_see_it_down() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    harness.verdict()
    harness.advance(0.5)
    harness.event(B, overlay_link(A, "down", peer_state=LinkState.DOWN))
    verdict = harness.verdict()
    assert verdict.state == "down"
    assert harness.status().outage == Outage(PAIR.index(B), Confirmation.AGREES_BY_PROBE)


def test_link_is_down_when_other_end_does_not_respond_in_time() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    harness.verdict()
    harness.advance(0.5)
    harness.event(B, overlay_link(A, "down"))
    assert harness.verdict().state == "up"
    harness.advance(1.1)
    assert harness.verdict().state == "down"
    assert harness.status().outage == Outage(PAIR.index(B), Confirmation.NO_REPLY_SINCE)


def test_link_is_down_if_one_end_sees_it_down_and_the_other_suspects_so() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    harness.verdict()
    harness.event(B, overlay_link(A, "down"))
    harness.verdict()
    harness.advance(2.0)
    harness.event(A, overlay_link(B, "suspect"))
    assert harness.verdict().state == "down"


def test_outdated_up_report_does_not_make_a_dead_link_count_as_working_one_way() -> None:
    """The end that reports "up" may not have noticed the failure yet, because an idle pair is rarely probed."""
    harness = LinkVerdictHarness()
    for seconds in (0.0, 2.0, 4.0):
        harness.report_both(overlay_link(B, "up", proven_s=10.0 + seconds), overlay_link(A, "down", since_s=seconds))
        state = harness.verdict().state
        harness.advance(2.0)
    assert state == "down"


def test_link_counts_as_working_one_way_if_only_one_end_keeps_reporting_it_up() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    harness.verdict()
    harness.event(B, overlay_link(A, "down"))
    harness.verdict()
    harness.advance(2.0)
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "down", since_s=2.0))
    verdict = harness.verdict()
    assert verdict.state == "one-way"
    assert harness.status().outage == Outage(PAIR.index(B), Confirmation.GETS_REPLIES)
    harness.advance(2.0)
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "down", since_s=4.0))
    assert harness.verdict().since == verdict.since


def test_recovering_link_goes_straight_from_down_to_up() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "down", since_s=60.0), overlay_link(A, "down", since_s=60.0))
    assert harness.verdict().state == "down"
    harness.event(A, overlay_link(B, "up"))
    assert harness.verdict().state == "down"
    harness.advance(0.3)
    harness.event(B, overlay_link(A, "up"))
    assert harness.verdict().state == "up"


def test_suspected_failure_does_not_change_the_state_of_a_link() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "degraded"), overlay_link(A, "up"))
    before = harness.verdict()
    harness.event(A, overlay_link(B, "suspect"))
    assert (harness.verdict().state, harness.verdict().since) == ("degraded", before.since)
    harness.report_both(overlay_link(B, "down", since_s=9.0), overlay_link(A, "down", since_s=9.0))
    assert harness.verdict().state == "down"


@pytest.mark.parametrize(
    ("relay", "expected"),
    [
        (Relay.DERP, "a DERP relay"),
        (Relay.PEER_RELAY, "a peer relay"),
        (Relay.RIDING_BACKUP, "over the backup"),
    ],
)
def test_link_is_relayed_if_either_end_reports_a_relay(relay: Relay, expected: str) -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up", relay=Relay.DIRECT), overlay_link(A, "up", relay=Relay.DIRECT))
    assert harness.verdict().state == "up"
    harness.report_both(
        overlay_link(B, "up", relay=Relay.DIRECT), overlay_link(A, "degraded", relay=relay, reason="8% lost")
    )
    verdict = harness.verdict()
    assert verdict.state == ("riding-backup" if relay is Relay.RIDING_BACKUP else "relayed")
    assert expected in verdict.reason
    assert "tokyo-1 loses packets" in verdict.reason
    assert any("8% lost" in line for line in verdict.evidence)


def test_relayed_link_causes_no_warning_in_the_first_minute_after_an_outage() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up", relay=Relay.DIRECT), overlay_link(A, "up", relay=Relay.DIRECT))
    assert harness.verdict().state == "up"
    relayed = (overlay_link(B, "up", relay=Relay.DERP), overlay_link(A, "up", relay=Relay.DIRECT))
    harness.report_both(*relayed)
    assert harness.verdict().severity is Severity.WARNING
    harness.report_both(overlay_link(B, "down", since_s=5.0), overlay_link(A, "down", since_s=5.0))
    assert harness.verdict().state == "down"
    for _ in range(29):
        harness.advance(2.0)
        harness.report_both(*relayed)
        assert (harness.verdict().state, harness.verdict().severity) == ("relayed", Severity.INFO)
    harness.advance(2.0)
    harness.report_both(*relayed)
    assert (harness.verdict().state, harness.verdict().severity) == ("relayed", Severity.WARNING)


def test_overlay_that_runs_through_the_backup_is_reported_with_the_cause() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(
        overlay_link(B, "up", relay=Relay.RIDING_BACKUP, obstacle="CAUSE; REMEDY"),
        overlay_link(A, "up", relay=Relay.DIRECT),
    )
    assert harness.verdict().reason.endswith(f"the two paths are not independent. {A} reports: CAUSE; REMEDY")
    assert harness.links.hindered() == [(A, B)]


def test_idle_tailscale_peer_does_not_count_as_relayed() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up", relay=Relay.IDLE), overlay_link(A, "up", relay=Relay.DIRECT))
    assert harness.verdict().state == "up"


def test_dead_relayed_link_is_reported_as_down() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(
        overlay_link(B, "down", relay=Relay.DERP, since_s=5.0), overlay_link(A, "down", relay=Relay.DERP, since_s=5.0)
    )
    assert harness.verdict().state == "down"


def test_link_state_reported_by_a_node_is_ignored_once_the_node_goes_silent() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    harness.advance(8.0)
    harness.report_both(overlay_link(B, "down", since_s=5.0), None)
    harness.verdict()
    harness.advance(3.0)
    harness.report_both(overlay_link(B, "down", since_s=8.0), None)
    verdict = harness.verdict()
    assert verdict.state == "down"
    assert harness.status().outage == Outage(PAIR.index(A), Confirmation.SILENT)
    harness.advance(60.0)
    assert harness.verdict().state == "unknown"


def test_unchanged_link_is_not_evaluated_again() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    verdicts = harness.links.evaluate(harness.fleet, harness.now)
    assert list(verdicts) == [(PAIR, "overlay"), (PAIR, "backup")]
    assert verdicts[PAIR, "backup"].state == "unknown"
    again = harness.links.evaluate(harness.fleet, harness.advance(0.5))
    assert all(again[key] is verdicts[key] for key in verdicts), "unchanged verdicts must be reused"
    for name, session in ((A, "2"), (B, "2")):
        harness.deliver(presence(name, session=session))
    assert harness.links.evaluate(harness.fleet, harness.now) == {}
    assert harness.links._cache == {}


# --- Proving a standby path ------------------------------------------------------------------------------------------


def test_link_is_proven_only_while_both_ends_have_recent_replies() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up", proven_s=0.2), overlay_link(A, "degraded", proven_s=0.2))
    assert harness.proven() == (True, "")
    harness.advance(4.7)
    assert harness.proven() == (True, "")
    harness.advance(0.2)
    assert not harness.status().proven
    assert harness.proof_gaps() == {A: ProofGap.OLD_REPLY, B: ProofGap.OLD_REPLY}
    assert [missing.age_s for missing in harness.status().missing] == pytest.approx([5.1, 5.1])


@pytest.mark.parametrize(
    ("reported", "reason"),
    [
        (overlay_link(A, "down", reason="burst lost"), "tokyo-1 gets no replies from austin-1"),
        (overlay_link(A, "suspect", proven_s=0.2), "tokyo-1 gets no replies from austin-1"),
        (overlay_link(A, "unknown"), "tokyo-1 has never had a reply from austin-1"),
        (overlay_link(A, "up", proven_s=None), "tokyo-1 has never had a reply from austin-1"),
        (overlay_link(A, "up", proven_s=7.0), "tokyo-1 has had no reply from austin-1 for 7.0 s"),
        (None, "tokyo-1 reports no link to austin-1 over the overlay"),
    ],
)
def test_explanation_of_an_unproven_link_states_which_node_lacks_which_evidence(
    reported: Link | None, reason: str
) -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), reported)
    assert harness.proven() == (False, reason)


def test_a_link_stays_proven_between_the_reports_of_a_large_fleet() -> None:
    harness = LinkVerdictHarness()
    for name, peer in ((A, B), (B, A)):
        harness.report(name, links=(overlay_link(peer, "up", proven_s=0.2),), interval_s=8.0)
    harness.now += 9.0
    assert harness.proven()[0]
    harness.now += 4.0
    assert not harness.proven()[0]


def test_link_to_offline_or_unknown_node_is_not_proven() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    harness.deliver(goodbye(B))
    assert not harness.status().proven
    assert harness.proof_gaps() == {B: ProofGap.OFFLINE}
    assert not harness.status((A, "zurich-1")).proven
    assert harness.proof_gaps((A, "zurich-1"))["zurich-1"] is ProofGap.NEVER_REPORTED


def test_metered_link_stays_proven_for_longer_after_its_last_reply() -> None:
    harness = LinkVerdictHarness()
    slow = (PathOffer(name="overlay", metered=True, idle_interval_s=5.0),)
    for name in (A, B):
        harness.deliver(presence(name, *harness.peers(name), paths=slow))
    harness.report_both(overlay_link(B, "up", proven_s=9.0), overlay_link(A, "up", proven_s=9.0))
    assert harness.proven()[0]
    harness.advance(4.0)
    assert not harness.proven()[0]


# --- Host problems that either end reports ("obstacles") -------------------------------------------------------------


DROP = "Tailscale's firewall drops 100.64.0.2; set node attribute disable-linux-cgnat-drop-rule"


def test_explanation_of_an_unproven_backup_includes_the_reported_host_problem() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "unknown", obstacle=DROP), overlay_link(A, "unknown"))
    proven, reason = harness.proven()
    assert not proven
    assert reason == f"neither end has had a reply yet. austin-1 reports: {DROP}"
    assert harness.proof_gaps()[B] is ProofGap.NO_REPLY
    verdict = harness.verdict()
    assert (verdict.state, verdict.severity) == ("unproven", Severity.WARNING)
    assert verdict.reason == reason


def test_explanation_of_a_dead_link_includes_the_host_problems_of_both_ends() -> None:
    harness = LinkVerdictHarness()
    strict = "strict rp_filter drops 10.118.0.1; sysctl -w net.ipv4.conf.wg0.rp_filter=2"
    harness.report_both(
        overlay_link(B, "down", since_s=9.0, obstacle=DROP), overlay_link(A, "down", since_s=9.0, obstacle=strict)
    )
    assert harness.verdict().state == "down"
    assert harness.verdict().reason.endswith(f". austin-1 reports: {DROP}. tokyo-1 reports: {strict}")
    assert harness.proven()[1].endswith(f". austin-1 reports: {DROP}. tokyo-1 reports: {strict}")


def test_quoted_diagnosis_has_labels_except_in_commands_and_paths() -> None:
    use_labels({"austin-1": "Attic", "tokyo-1": "Garage"})
    harness = LinkVerdictHarness()
    diagnosis = "{0} does not answer: run `ping tokyo-1`, and see /etc/tokyo-1.conf on {0}. tokyo-10 answers"
    harness.report_both(
        overlay_link(B, "down", since_s=9.0, obstacle=diagnosis.format("tokyo-1")), overlay_link(A, "down", since_s=9.0)
    )
    assert harness.verdict().reason.endswith(f". Attic reports: {diagnosis.format('Garage')}")


def test_quoted_diagnosis_explains_a_name_that_may_be_an_ordinary_word() -> None:
    use_labels({"backup": "NAS"})
    harness, diagnosis = LinkVerdictHarness(), "backup does not answer over the backup"
    harness.report_both(overlay_link(B, "down", obstacle=diagnosis), overlay_link(A, "down"))
    assert obstacles(replace(harness.status(), pair=(A, "backup"))) == f"{A} reports (backup is NAS): {diagnosis}"


def test_host_problem_is_only_a_warning_while_the_link_works() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    healthy = harness.verdict()
    assert (healthy.severity, harness.links.hindered()) == (Severity.OK, [])
    ipv6_obstacle = (
        "fd76::2/128 of tokyo-1 is in no WireGuard peer's AllowedIPs on wg0; wg set wg0 peer KEY allowed-ips …"
    )
    harness.report_both(overlay_link(B, "up", obstacle=ipv6_obstacle), overlay_link(A, "up"))
    assert harness.proven() == (True, "")
    verdict = harness.verdict()
    assert (verdict.state, verdict.severity, verdict.since) == ("up", Severity.WARNING, healthy.since)
    assert verdict.reason == f"{wording.LINK_UP}. austin-1 reports: {ipv6_obstacle}"
    assert harness.links.hindered() == [PAIR]
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    assert (harness.verdict().severity, harness.verdict().reason) == (Severity.OK, healthy.reason)
    assert harness.links.hindered() == []


def test_link_is_evaluated_again_when_a_host_problem_appears_or_disappears() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "up"))
    harness.links.evaluate(harness.fleet, harness.now)
    for obstacle in (DROP, ""):
        harness.advance(2.0)
        harness.report_both(overlay_link(B, "up", obstacle=obstacle), overlay_link(A, "up"))
        harness.links.evaluate(harness.fleet, harness.now)
        assert (DROP in harness.links.verdicts[PAIR, "overlay"].reason) == bool(obstacle)


def test_outdated_host_problem_of_a_silent_node_is_not_reported() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up", obstacle=DROP), overlay_link(A, "up"))
    harness.verdict()
    harness.advance(60.0)
    harness.report_both(None, overlay_link(A, "up"))
    assert DROP not in harness.proven()[1]
    assert DROP not in harness.verdict().reason


def test_removed_pair_is_no_longer_listed_as_having_a_problem() -> None:
    harness = LinkVerdictHarness()
    harness.report_both(overlay_link(B, "up"), overlay_link(A, "unknown"))
    harness.verdict()
    assert harness.links.hindered() == [PAIR]
    for name in (A, B):
        harness.deliver(presence(name, session="2"))
    harness.links.evaluate(harness.fleet, harness.now)
    assert harness.links.hindered() == []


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
def test_state_of_a_link_agrees_with_both_ends_after_any_sequence_of_reports(steps: list[Any]) -> None:
    harness = LinkVerdictHarness()
    before: Verdict | None = None
    for node, state, as_event, pause, relay, peer_state in steps:
        harness.advance(pause)
        reported = overlay_link(B if node == A else A, state.value, relay=relay, peer_state=peer_state)
        if as_event:
            harness.event(node, reported)
        else:
            harness.report(node, links=(reported,))
        verdict = harness.verdict()
        ends = [harness.fleet.current_link(*end, "overlay", harness.now) for end in (PAIR, PAIR[::-1])]
        states = [end.link.state if end is not None else None for end in ends]
        if states == [LinkState.DOWN] * 2:
            assert verdict.state == "down"
        if verdict.state in ("down", "one-way") and verdict is not before:
            assert LinkState.DOWN in states or LinkState.SUSPECT in states
        if states == [LinkState.UP] * 2:
            assert verdict.state in ("up", "relayed", "riding-backup")
        if harness.proven()[0]:
            # If one end has sent no report, use `peer_state` from the other end. Probes carry each end's link state to
            # the other end.
            end_states = [states[index] or ends[1 - index].link.peer_state for index in (0, 1)]
            assert all(end_state in (LinkState.UP, LinkState.DEGRADED) for end_state in end_states)
        assert harness.proven()[0] == (harness.proven()[1] == "")
        if before is not None and before.state == verdict.state:
            assert verdict.since == before.since
        before = verdict

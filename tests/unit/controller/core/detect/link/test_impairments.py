"""Tests how the controller classifies an impaired link from the counters and measurements of both ends."""

from __future__ import annotations

import itertools
import random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from support import wording
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.link.status import Confirmation, LinkStatus, Outage
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.models.records import Severity
from vagus_lab.offline.messages import FleetHarness, link, report, system
from vagus_protocol.messages import Link, LinkState, Relay

A, B = "austin", "tokyo"
PAIR = (A, B)
BASELINE_RTT_S = 0.038


class ImpairedLinkHarness(FleetHarness):
    """Two nodes that report every 2 s and probe each other 5 times a second, with configurable loss."""

    def __init__(self) -> None:
        super().__init__(A, B)
        self.links = LinkDetector(self.config)
        self.sent = {A: 0, B: 0}
        self.received = {A: 0, B: 0}
        self.reordered = {A: 0, B: 0}
        # Per-node overrides: `link_overrides` for the fields of its link, `report_overrides` for the fields of its
        # report.
        self.link_overrides: dict[str, dict[str, Any]] = {A: {}, B: {}}
        self.report_overrides: dict[str, dict[str, Any]] = {A: {}, B: {}}

    def run_for(
        self,
        seconds: float,
        *,
        loss_out: float = 0.0,
        loss_back: float = 0.0,
        reordered_share: float = 0.0,
        **overrides: Any,
    ) -> Verdict:
        """Run for `seconds`, and return the overlay's verdict.

        `loss_out` and `loss_back` are the shares of probes lost from austin to tokyo and in reverse. `reordered_share`
        is the share that reaches tokyo out of order.
        """
        for _ in range(round(seconds / 2)):
            self.advance(2.0)
            for name, lost in ((A, loss_back), (B, loss_out)):
                self.sent[name] += 10
                self.received[name] += round(10 * (1 - lost))
            self.reordered[B] += round(10 * reordered_share)
            for name, peer in (PAIR, PAIR[::-1]):
                fields = {
                    "sent": self.sent[name],
                    "heard": self.received[name],
                    "reordered": self.reordered[name],
                    "rtt_s": BASELINE_RTT_S,
                    "loss_10s": 0.0,
                    "loss_60s": 0.0,
                    "since_s": 60.0,
                }
                overlay = link(peer, **(fields | overrides | self.link_overrides[name]))
                self.seq[name] += 1
                # Keep the backup healthy, so that only the overlay's measurements change.
                paths = (overlay, link(peer, "backup"))
                self.deliver(report(name, self.seq[name], links=paths, **self.report_overrides[name]))
            verdicts = self.links.evaluate(self.fleet, self.now)
        return verdicts[PAIR, "overlay"]

    def status(self) -> LinkStatus:
        return self.links.status(self.fleet, PAIR, "overlay", self.now)


@pytest.fixture
def harness() -> ImpairedLinkHarness:
    result = ImpairedLinkHarness()
    assert result.run_for(300).state == "up"
    return result


def test_one_way_loss_is_reported_with_its_direction(harness: ImpairedLinkHarness) -> None:
    verdict = harness.run_for(60, loss_out=0.2, state="degraded")
    assert verdict.state == "one-way-loss"
    assert "20% of packets from austin to tokyo are lost, and 0% in the other direction" in verdict.reason
    assert harness.run_for(60).state == "up"
    verdict = harness.run_for(60, loss_back=0.3, state="degraded")
    loss = harness.status().figures.one_way_loss
    assert loss is not None
    assert (verdict.state, PAIR[loss.source], round(loss.share, 2)) == ("one-way-loss", B, 0.3)


def test_random_one_way_loss_does_not_keep_changing_state(harness: ImpairedLinkHarness) -> None:
    rng, states = random.Random(3), []
    for _ in range(150):
        loss_out, loss_back = (sum(rng.random() < share for _ in range(10)) / 10 for share in (0.18, 0.02))
        states.append(harness.run_for(2, loss_out=loss_out, loss_back=loss_back, state="degraded").state)
    assert [state for state, _ in itertools.groupby(states)] == ["degraded", "one-way-loss"]


def test_symmetric_loss_is_reported_as_degraded(harness: ImpairedLinkHarness) -> None:
    assert harness.run_for(60, loss_out=0.2, loss_back=0.2, state="degraded").state == "degraded"


@pytest.mark.parametrize(("reverse_loss", "max_detections", "min_detections"), [(0.25, 1, 0), (0.0, 40, 40)])
@pytest.mark.slow
def test_one_way_loss_is_detected_quickly_without_false_positives(
    reverse_loss: float, max_detections: int, min_detections: int
) -> None:
    """Probes are lost at random. The direction must be known well before the default wait of a channel ends."""
    detections = in_time = 0
    for seed in range(40):
        harness, rng, states = ImpairedLinkHarness(), random.Random(seed), set[str]()
        harness.run_for(60)
        for second in range(0, 60, 2):
            loss_out, loss_back = (sum(rng.random() < share for _ in range(10)) / 10 for share in (0.25, reverse_loss))
            states.add(harness.run_for(2, loss_out=loss_out, loss_back=loss_back, state="degraded").state)
            in_time += second == 40 and "one-way-loss" in states
        detections += "one-way-loss" in states
    assert min_detections <= detections <= max_detections
    assert in_time <= max_detections
    assert in_time >= 0.9 * min_detections


@pytest.mark.parametrize(("loses_now", "state"), [(0.5, "degraded"), (0.0, "one-way")])
def test_link_down_at_one_end_counts_as_one_way_only_if_the_other_end_loses_no_probes(
    harness: ImpairedLinkHarness, loses_now: float, state: str
) -> None:
    """The other end reports "degraded" in both cases.

    In one case that end still loses probes, and in the other case its loss has stopped.
    """
    harness.run_for(10, loss_out=0.3, loss_back=0.3, state="degraded", reason="15 of 40 lost")
    harness.link_overrides[A] = {"state": "down", "reason": f"5 of 5 {wording.BURST_LOST}", "since_s": 4.0}
    verdict = harness.run_for(
        8, loss_out=0.3, loss_back=0.3, state="degraded", reason="15 of 40 lost", loss_10s=loses_now
    )
    assert verdict.state == state
    confirmation = Confirmation.SEES_LOSS if loses_now else Confirmation.GETS_REPLIES
    assert harness.status().outage == Outage(PAIR.index(A), confirmation)
    assert harness.status().states == (LinkState.DOWN, LinkState.DEGRADED)
    assert verdict.reason.startswith("austin gets no replies")


def test_lossy_link_is_reported_as_degraded_and_not_one_way_if_probe_counters_are_missing(
    harness: ImpairedLinkHarness,
) -> None:
    assert harness.run_for(60, loss_out=0.2, state="degraded", sent=0, heard=0).state == "degraded"


def test_link_dead_in_one_direction_is_reported_as_one_way(harness: ImpairedLinkHarness) -> None:
    verdict = harness.run_for(20, loss_out=1.0, state="down")
    assert verdict.state == "one-way"
    assert harness.status().figures.receiving_end == PAIR.index(A)
    assert harness.run_for(20, loss_out=1.0, loss_back=1.0, state="down").state == "down"
    assert harness.run_for(20).state == "up"


def test_dead_link_that_tailscale_shows_as_direct_gets_the_state_direct_but_dead(harness: ImpairedLinkHarness) -> None:
    verdict = harness.run_for(8, loss_out=1.0, loss_back=1.0, state="down", since_s=5.0, relay=Relay.DIRECT)
    assert verdict.state == "down", "Tailscale needs a few seconds to notice a dead path"
    harness.link_overrides[B] = {"relay": Relay.IDLE}
    verdict = harness.run_for(20, loss_out=1.0, loss_back=1.0, state="down", since_s=30.0, relay=Relay.DIRECT)
    assert (verdict.state, verdict.severity) == ("direct-but-dead", Severity.CRITICAL)
    assert harness.links.dead() == [PAIR]
    verdict = harness.run_for(4, loss_out=1.0, loss_back=1.0, state="down", since_s=40.0, relay=Relay.IDLE)
    assert verdict.state == "down", "no end reports a direct connection"
    harness.link_overrides[B] = {}
    assert harness.run_for(20).state == "up"


def test_sustained_round_trip_increase_marks_the_link_slow(harness: ImpairedLinkHarness) -> None:
    assert harness.run_for(10, rtt_s=0.21).state == "up", "the increase has not lasted long enough"
    verdict = harness.run_for(20, rtt_s=0.21)
    assert (verdict.state, verdict.severity) == ("slow", Severity.WARNING)
    assert "from 38 ms to 210 ms" in verdict.reason
    assert harness.run_for(30).state == "up"


def test_link_with_constant_high_latency_is_not_marked_slow(harness: ImpairedLinkHarness) -> None:
    fresh = ImpairedLinkHarness()
    assert fresh.run_for(600, rtt_s=0.21).state == "up"


def test_explanation_of_a_relayed_link_states_how_much_slower_it_became(harness: ImpairedLinkHarness) -> None:
    verdict = harness.run_for(30, rtt_s=0.21, relay=Relay.DERP)
    assert verdict.state == "relayed"
    assert "the round trip rose from 38 ms to 210 ms" in verdict.reason


def test_overlay_that_runs_through_the_backup_is_not_reported_as_relayed(harness: ImpairedLinkHarness) -> None:
    verdict = harness.run_for(10, relay=Relay.RIDING_BACKUP)
    assert (verdict.state, verdict.severity) == ("riding-backup", Severity.WARNING)


def test_link_that_loses_only_large_packets_is_reported_as_a_black_hole(harness: ImpairedLinkHarness) -> None:
    harness.link_overrides[A] = {"large_lost_s": 20.0}
    verdict = harness.run_for(4)
    assert (verdict.state, verdict.severity) == ("black-hole", Severity.CRITICAL)
    defect = harness.status().defect
    assert defect is not None
    assert PAIR[defect.end] == A
    harness.link_overrides[A] = {"large_lost_s": 20.0, "loss_10s": 0.3}
    assert harness.run_for(4, state="degraded").state == "degraded", "small packets are lost too"
    harness.link_overrides[A] = {}
    assert harness.run_for(4).state == "up"


def test_out_of_order_probes_are_reported_with_their_direction(harness: ImpairedLinkHarness) -> None:
    verdict = harness.run_for(40, reordered_share=0.2)
    assert verdict.state == "reordering"
    reordering = harness.status().figures.reordering
    assert reordering is not None
    assert PAIR[reordering.source] == A
    assert harness.run_for(60).state == "up"


BUSY = {"system": system(runnable=25, load1=25.0)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("conditions", "austin_link", "expected"),
    [
        ({"loss_out": 1.0, "state": "down"}, {}, "packets from austin to tokyo are lost"),
        (
            {"loss_out": 1.0, "loss_back": 1.0, "state": "down", "since_s": 30.0, "relay": Relay.IDLE},
            {"relay": Relay.DIRECT},
            "although Tailscale on austin reports a direct connection to tokyo",
        ),
        ({"rtt_s": 0.21}, {}, "rose from 38 ms to 210 ms without any loss"),
        ({"relay": Relay.RIDING_BACKUP}, {}, "so the two paths are not independent"),
        ({}, {"large_lost_s": 20.0}, "full-size packets from austin to tokyo have been lost for"),
        ({"reordered_share": 0.2}, {}, "of packets from austin to tokyo arrive out of order"),
    ],
    ids=["one-way", "direct-but-dead", "slow", "riding-backup", "black-hole", "reordering"],
)
def test_explanation_states_how_the_link_is_impaired(
    harness: ImpairedLinkHarness, conditions: dict[str, Any], austin_link: dict[str, Any], expected: str
) -> None:
    harness.link_overrides[A] = austin_link
    assert expected in harness.run_for(40, **conditions).reason


def test_explanation_of_an_overloaded_link_names_the_busy_node_and_its_load(harness: ImpairedLinkHarness) -> None:
    harness.report_overrides[B] = BUSY
    reason = harness.run_for(40, rtt_s=0.4).reason
    assert reason.startswith("tokyo responds slowly because it is overloaded, with load 25")


def test_lossy_link_to_busy_peer_is_reported_as_lossy(harness: ImpairedLinkHarness) -> None:
    harness.report_overrides[B] = BUSY
    verdict = harness.run_for(10, state="degraded", reason="7% of the last minute's probes lost")
    assert (verdict.state, verdict.facts.has_busy_end) == ("degraded", True)
    overload = harness.status().overload
    assert overload is not None
    assert (overload.node, round(overload.load)) == (B, 25)
    harness.report_overrides[B] = {}
    assert not harness.run_for(40, state="degraded").facts.has_busy_end


def test_loss_that_began_before_the_peer_got_busy_is_not_blamed_on_its_load(harness: ImpairedLinkHarness) -> None:
    assert harness.run_for(60, state="degraded").state == "degraded"
    harness.report_overrides[B] = BUSY
    assert not harness.run_for(10, state="degraded").facts.has_busy_end


def test_healthy_link_to_busy_peer_stays_up(harness: ImpairedLinkHarness) -> None:
    harness.report_overrides[B] = BUSY
    assert harness.run_for(60).state == "up"


COUNTS = st.sampled_from((0, 1, 5, 1000, 2**63 - 1))
LINK_REPORTS = st.builds(
    Link,
    peer=st.just(B),
    path=st.just("overlay"),
    state=st.sampled_from(LinkState),
    since_s=st.sampled_from((0.0, 5.0, 1e12)),
    rtt_s=st.sampled_from((None, 0.0, 0.03, 0.3, 1e12)),
    loss_10s=st.sampled_from((None, 0.0, 0.5)),
    loss_60s=st.sampled_from((None, 0.0, 0.5, 1.0)),
    proven_s=st.sampled_from((None, 0.1)),
    relay=st.sampled_from((None, *Relay)),
    sent=COUNTS,
    heard=COUNTS,
    reordered=COUNTS,
    large_lost_s=st.sampled_from((None, None, 0.0, 1e12)),
)
REPORT_SEQUENCES = st.lists(
    st.tuples(st.sampled_from(PAIR), LINK_REPORTS, st.sampled_from((0.0, 0.01, 2.0, 30.0, 1e6)), st.integers(-1, 2)),
    max_size=40,
)


@given(REPORT_SEQUENCES)
@pytest.mark.slow
def test_link_returns_to_up_after_any_sequence_of_reports(steps: list[Any]) -> None:
    harnesses = FleetHarness(A, B), FleetHarness(A, B)
    links = [LinkDetector(fleet_harness.config) for fleet_harness in harnesses]
    verdicts: list[list[tuple[str, str]]] = [[], []]
    for (node, link_report, pause, seq_step), (number, fleet_harness) in itertools.product(steps, enumerate(harnesses)):
        fleet_harness.advance(pause)
        fleet_harness.seq[node] = max(fleet_harness.seq[node] + seq_step, 0)
        peer = B if node == A else A
        reported_links = (link(peer, "overlay", link_report.state.value, **_fields(link_report)),)
        fleet_harness.deliver(report(node, fleet_harness.seq[node], links=reported_links))
        verdict = links[number].evaluate(fleet_harness.fleet, fleet_harness.now)[PAIR, "overlay"]
        verdicts[number].append((verdict.state, verdict.reason))
    assert verdicts[0] == verdicts[1]
    # After any sequence, 15 minutes of healthy reports must bring the link back up.
    fleet_harness = harnesses[0]
    for count in range(450):
        fleet_harness.advance(2.0)
        for name, peer in (PAIR, PAIR[::-1]):
            fleet_harness.seq[name] += 1
            healthy = link(peer, rtt_s=0.0, loss_10s=0.0, loss_60s=0.0, sent=10 * count + 1, heard=10 * count + 1)
            fleet_harness.deliver(report(name, fleet_harness.seq[name], session="new", links=(healthy,)))
        last = links[0].evaluate(fleet_harness.fleet, fleet_harness.now)[PAIR, "overlay"]
    assert last.state == "up", last.reason


def _fields(link_report: Link) -> dict[str, Any]:
    names = ("since_s", "rtt_s", "loss_10s", "loss_60s", "proven_s", "relay", "sent", "heard", "reordered")
    return {name: getattr(link_report, name) for name in (*names, "large_lost_s")}

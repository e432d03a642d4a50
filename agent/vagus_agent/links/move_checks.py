"""Verifies that a move has worked, and measures how long it interrupted traffic.

Both checks use probes that the kernel routes like application traffic. These affect neither a link's loss nor its
state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import Final

from msgspec import Struct

from vagus_agent.links.budget import ProbeBudget
from vagus_agent.links.lag import LAG_CAP_S
from vagus_agent.links.link import LinkMonitor
from vagus_protocol.path_names import path_label
from vagus_protocol.probe import Packet

# A move is verified with this many probes. They are spread over the first half of `_VERIFY_S`, so that one lost packet
# or a brief stall of the tunnel does not fail the move.
_VERIFY_PROBES: Final = 5
_VERIFY_S: Final = 1.0
# If the event loop is running late, the time allowed for verifying a move grows by this multiple of the lag. A packet
# can be held up in four places: both agents and both tunnel daemons.
_VERIFY_LAGS: Final = 4
# To measure how long a move interrupts traffic, the agent sends a probe every `_GAP_PROBE_INTERVAL_S` for
# `_GAP_DURATION_S`. It then waits for the last replies. `_GAP_WAIT_S` holds the shortest and the longest such wait.
_GAP_PROBE_INTERVAL_S: Final = 0.02
_GAP_DURATION_S: Final = 3.0
_GAP_WAIT_S: Final = (0.5, 1.0)

# Maps each probe's sequence number to its send time, in seconds and in microseconds.
SentProbes = dict[int, tuple[float, int]]


class VerificationResult(Struct, frozen=True):
    """The result of a verification: whether packets sent over the kernel's route came back on `path`.

    `reason` describes the success or the failure.
    """

    peer: str
    path: str
    ok: bool
    reason: str


class _RunningVerification(Struct):
    link: LinkMonitor
    next_send: float
    interval: float
    until: float
    # The verification fails at `until`. That deadline is extended when the event loop is late, but never beyond
    # `latest`.
    latest: float
    remaining: int = _VERIFY_PROBES
    sent: SentProbes = {}
    # A description of what went wrong, or "".
    error: str = ""

    @property
    def deadline(self) -> float:
        return min(self.next_send, self.until) if self.remaining else self.until


class TrafficGap(Struct, frozen=True):
    """The interruption of traffic to `peer` that was measured during a move.

    A packet is sent over the kernel's route every 20 ms. `seconds` is the longest wait for an answer beyond the usual
    round trip, and 0 means less than 20 ms.
    """

    peer: str
    path: str
    seconds: float


class _GapMeasurement(Struct):
    """A running measurement of how long a move interrupts traffic.

    Both dicts are keyed by the probe's sequence number. `sent` holds the send time in seconds and in microseconds, in
    sending order. `answered` holds the echo's arrival time, minus the time that the peer took to answer.
    """

    link: LinkMonitor
    siblings: Sequence[LinkMonitor]
    next_send: float
    until: float
    ends_at: float
    sent: SentProbes = {}
    answered: dict[int, float] = {}

    @property
    def deadline(self) -> float:
        return self.next_send if self.next_send < self.until else self.ends_at

    def longest_gap(self, usual_s: float) -> float:
        """Return the longest interruption: the longest wait for an answer, minus `usual_s`.

        `usual_s` is the usual round trip of the slower of the two paths.
        """
        longest, soonest = 0.0, inf
        for seq, (sent, _) in reversed(self.sent.items()):
            soonest = min(soonest, self.answered.get(seq, inf))
            # If no later probe was answered either, the wait lasted at least until the last probe was sent.
            until = soonest if soonest < inf else self.until + usual_s
            longest = max(longest, until - sent - usual_s)
        return longest if longest >= _GAP_PROBE_INTERVAL_S else 0.0


class MoveChecks:
    """Runs at most one check of each kind per peer, and appends the results to `proofs` and `gaps`."""

    def __init__(self, proofs: list[VerificationResult], gaps: list[TrafficGap], budget: ProbeBudget) -> None:
        self._proofs, self._gaps, self._budget = proofs, gaps, budget
        self._verifications: dict[str, _RunningVerification] = {}
        self._measurements: dict[str, _GapMeasurement] = {}

    @property
    def running(self) -> bool:
        return bool(self._verifications or self._measurements)

    @property
    def deadline(self) -> float:
        if not self.running:
            return inf
        return min(check.deadline for checks in (self._verifications, self._measurements) for check in checks.values())

    def verify(self, link: LinkMonitor, now: float) -> None:
        duration = max(_VERIFY_S, 3 * link.round_trip.timeout) + _VERIFY_LAGS * max(
            link.round_trip.own_lag, link.round_trip.peer_lag
        )
        self._verifications[link.peer] = _RunningVerification(
            link, now, duration / (2 * _VERIFY_PROBES), now + duration, now + duration + LAG_CAP_S
        )

    def measure(self, link: LinkMonitor, siblings: Sequence[LinkMonitor], now: float) -> None:
        min_wait, max_wait = _GAP_WAIT_S
        until = now + _GAP_DURATION_S
        wait = min(max(3 * link.round_trip.timeout, min_wait), max_wait)
        self._measurements[link.peer] = _GapMeasurement(link, siblings, now, until, until + wait)

    def keep_only(self, exists: Callable[[LinkMonitor], bool]) -> None:
        self._verifications = {peer: check for peer, check in self._verifications.items() if exists(check.link)}
        self._measurements = {peer: check for peer, check in self._measurements.items() if exists(check.link)}

    def extend(self, grace: float) -> None:
        """Give the verifications more time, because the event loop was late."""
        for verification in self._verifications.values():
            verification.until = min(verification.until + grace, verification.latest)

    def on_unroutable(self, peer: str, reason: str) -> None:
        if peer in self._verifications:
            self._verifications[peer].error = reason

    def poll(self, now: float) -> Iterator[tuple[LinkMonitor, SentProbes]]:
        """End the checks whose time is up. Yield each link that needs a probe, and where to record that probe."""
        for verification in tuple(self._verifications.values()):
            link = verification.link
            if now >= verification.until:
                count = len(verification.sent)
                missed = f"none of {count} packets on the kernel's route came back via {path_label(link.path)}"
                self._finish_verification(link, False, verification.error or missed)
            elif verification.remaining and now >= verification.next_send:
                verification.remaining -= 1
                verification.next_send = now + verification.interval
                self._budget.spend(now)
                yield link, verification.sent
        for measurement in tuple(self._measurements.values()):
            link = measurement.link
            if now >= measurement.ends_at:
                del self._measurements[link.peer]
                usual_s = max(sibling.round_trip.smoothed or 0.0 for sibling in measurement.siblings)
                self._gaps.append(TrafficGap(link.peer, link.path, measurement.longest_gap(usual_s)))
            elif now >= measurement.next_send and measurement.next_send < measurement.until:
                measurement.next_send = now + _GAP_PROBE_INTERVAL_S
                yield link, measurement.sent

    def on_verification_echo(self, peer: str, path: str, echo: Packet, arrived: float) -> bool:
        """Process an echo if it belongs to a verification, and return whether it does.

        `path` is the path on which the echo arrived. The probe took the same path, because the peer always replies on
        the path of the probe.
        """
        verification = self._verifications.get(peer)
        if verification is None or not _answers(echo, verification.sent):
            return False
        link = verification.link
        if path != link.path:
            verification.error = (
                f"packets on the kernel's route went via {path_label(path)}, not via {path_label(link.path)}"
            )
            return True
        rtt = max(arrived - verification.sent[echo.seq][0] - echo.hold_us / 1e6, 0.0)
        self._finish_verification(
            link, True, f"packets on the kernel's route came back via {path_label(path)} in {rtt * 1000:.1f} ms"
        )
        return True

    def on_measurement_echo(self, peer: str, echo: Packet, arrived: float) -> bool:
        """Process an echo if it belongs to a measurement, and return whether it does.

        The echo may arrive on any path. Until the move takes effect, echoes arrive on the old one.
        """
        measurement = self._measurements.get(peer)
        if measurement is None or not _answers(echo, measurement.sent):
            return False
        measurement.answered[echo.seq] = arrived - echo.hold_us / 1e6
        return True

    def _finish_verification(self, link: LinkMonitor, ok: bool, reason: str) -> None:
        del self._verifications[link.peer]
        self._proofs.append(VerificationResult(link.peer, link.path, ok, reason))


def _answers(echo: Packet, sent: SentProbes) -> bool:
    return echo.seq in sent and sent[echo.seq][1] == echo.sent_us

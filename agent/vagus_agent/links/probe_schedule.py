"""Decides when a link's next probe is sent."""

from __future__ import annotations

from math import inf
from typing import Final

# Routine probes that are due within this many seconds are sent early with the others, because waking up the process
# costs more CPU than sending a probe.
COALESCE_S: Final = 0.002
# Traffic does not return to a path that has high jitter, and the jitter estimate can fall only when a reply arrives. On
# a rarely probed link, a few delayed replies would therefore keep traffic away for minutes. To avoid this, a link with
# more than `_JITTER_S` of jitter gets extra probes. The first `_SETTLE_PROBES` extra probes are `SETTLE_S` apart, and
# later ones are `_SETTLE_COST_S` apart.
_JITTER_S: Final = 0.025
SETTLE_S, _SETTLE_PROBES, _SETTLE_COST_S = 2.0, 32, 20.0
# The end of a quiet pair that listens to the peer's probes sends only one in `LISTENER_FACTOR` of its own. It also
# probes when the peer's probe is `_OVERDUE_S` seconds late.
LISTENER_FACTOR: Final = 3
_OVERDUE_S: Final = 0.25
# A routine probe that is sent less than this many seconds before a scheduled probe replaces that probe.
_EARLY_S: Final = 0.01


class ProbeSchedule:
    """Only `send_at` and `send_by` change `next_send`."""

    def __init__(self, interval: float, start: float) -> None:
        # `idle_interval` is the seconds between routine probes. `plain_interval` is what it would be if no packet
        # copies protected the pair, and `calm_interval` what it would be if the link were steady; see links/pace.py.
        self.idle_interval = self.plain_interval = self.calm_interval = interval
        # The probe interval that this node proposes to the peer. If None, it proposes `idle_interval`.
        self.wants_s: float | None = None
        # The peer's proposal, or None if it has made none.
        self.peer_wants_s: float | None = None
        # Seconds between the peer's own probes, and when one of them last replaced a probe of this node.
        self.peer_every_s, self.vouched_at = inf, -inf
        self.next_send = self.last_sent = self._settle_paid_at = start
        # Routine probes are sent a whole number of intervals before or after this time. Links with the same phase send
        # together, so the node wakes up less often.
        self.phase = start
        # True if an event has asked for the next probe.
        self.hurried = False
        # The budget always covers one probe in each `calm_interval`. This numbers the last one that has had its probe.
        self._scheduled_slot: float | None = None
        # Equal to `next_send` unless something has changed the time of the next routine probe.
        self._routine_at = inf
        # While the link sleeps, the time of its next check and the seconds from a probe to the next check.
        self._checks: tuple[float, float] | None = None

    def start_checks(self, first: float, every_s: float) -> None:
        self._checks = first, every_s

    def end_checks(self, next_probe: float) -> None:
        self._checks = None
        self.send_by(next_probe)

    def send_at(self, when: float) -> None:
        self.next_send = when

    def send_by(self, when: float) -> None:
        self.next_send = min(self.next_send, when)

    def resume(self, after: float) -> None:
        """Return to routine probes, at most one interval after the time `after`."""
        self.send_at(self._checks[0] if self._checks else self._next_slot(after, self.idle_interval))

    def on_routine_probe(self, now: float) -> None:
        self._checks = self._checks and (now + self._checks[1], self._checks[1])
        self._routine_at = self._checks[0] if self._checks else self._next_slot(now + _EARLY_S, self.idle_interval)
        self.send_at(self._routine_at)

    def postpone(self, until: float, now: float) -> None:
        self.send_at(min(until, self._next_slot(now + _EARLY_S, self.calm_interval)))

    def after_gap(self, gap_s: float, now: float) -> float:
        """Return when the last probe is `gap_s` old. A time in the past would look like lag, so it becomes `now`."""
        return max(self.last_sent + gap_s, now)

    def listen(self, now: float) -> None:
        if self.peer_every_s <= self.idle_interval and self.next_send == self._routine_at:
            own_turn = self._next_slot(self.last_sent + _EARLY_S, LISTENER_FACTOR * self.idle_interval)
            self._routine_at, self.vouched_at = max(min(now + self.idle_interval + _OVERDUE_S, own_turn), now), now
            self.send_at(self._routine_at)

    def settle(self, jitter_s: float, now: float) -> None:
        useful = jitter_s > _JITTER_S and self.idle_interval > SETTLE_S and self.next_send > now + SETTLE_S
        if useful and not self._checks and self._settle_paid_at - now < _SETTLE_PROBES * _SETTLE_COST_S:
            self.send_by(now + SETTLE_S)
            self._settle_paid_at = max(self._settle_paid_at, now) + _SETTLE_COST_S

    def skipped_probes(self, now: float) -> int:
        return max(round(min(now - self.last_sent, self.idle_interval) / self.plain_interval) - 1, 0)

    def grant_scheduled_probe(self) -> None:
        self._scheduled_slot = None

    def claim_scheduled_probe(self, now: float) -> bool:
        """Return whether a probe that is sent now is a scheduled one, which needs no token from the budget."""
        previous, self._scheduled_slot = self._scheduled_slot, (now + _EARLY_S - self.phase) // self.calm_interval
        return self._scheduled_slot != previous

    def _next_slot(self, now: float, interval: float) -> float:
        return self.phase + (now + interval - self.phase) // interval * interval

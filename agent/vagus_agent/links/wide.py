"""Finds out whether a link passes large packets."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final

# Full-size ("wide") probes test whether large packets pass. The first one is sent when a link comes up, and then one
# after every `_WIDE_EVERY` × `plain_interval`. An unanswered wide probe is repeated every `_WIDE_RETRY_S`. After
# `_WIDE_LOSS_THRESHOLD` losses in a row, the agent concludes that the link drops large packets. It then retries every
# `_WIDE_SLOW_RETRY_S`, because an operator may be fixing the problem. On a link with 20% packet loss, that many losses
# in a row happen by chance once an hour. They are then reported as ordinary loss.
_WIDE_EVERY: Final = 50
_WIDE_RETRY_S: Final = 1.0
_WIDE_LOSS_THRESHOLD: Final = 5
_WIDE_SLOW_RETRY_S: Final = 10.0
_WIDE_RECENT_S: Final = 3.0


@dataclass(slots=True)
class WideProbes:
    due: float
    sent_at: float
    # Since when full-size probes are lost, how many in a row, and how many of those went to the current endpoint.
    lost_since: float
    lost: int = 0
    lost_at_endpoint: int = 0
    black_hole: bool = False
    # The size of all full-size probes so far, in both directions.
    total_bytes: int = 0
    # The sequence number and send time of the unanswered probe.
    in_flight: tuple[int, int] | None = None
    _endpoint: object = None
    _endpoint_since: float = -inf

    @property
    def is_failing(self) -> bool:
        return self.lost >= _WIDE_LOSS_THRESHOLD

    def is_outdated(self, now: float) -> bool:
        return now - self.sent_at >= _WIDE_RECENT_S and not self.lost

    def on_sent(self, now: float, rtt: float, *, previous_lost: bool) -> None:
        if previous_lost:
            if not self.lost:
                self.lost_since = now
            self.lost += 1
            self.lost_at_endpoint += self.sent_at >= self._endpoint_since
        self.sent_at = now
        self.due = now + (_WIDE_SLOW_RETRY_S if self.is_failing else max(_WIDE_RETRY_S, 3 * rtt))

    def on_reply(self, now: float, plain_interval: float) -> None:
        self.lost, self.lost_at_endpoint, self.black_hole, self.in_flight = 0, 0, False, None
        # A reply from the tunnel's previous endpoint must not postpone the test of the new endpoint.
        if self.sent_at >= self._endpoint_since:
            self.due = now + _WIDE_EVERY * plain_interval

    def retune(self, last_probe: float, plain_interval: float) -> None:
        self.due = min(self.due, last_probe + _WIDE_EVERY * plain_interval)

    def restart(self, now: float) -> None:
        self.due = now
        if not self.black_hole:
            # The ordinary loss that explained these lost probes is forgotten now, so forget them too.
            self.lost = 0

    def set_endpoint(self, endpoint: object, now: float) -> bool:
        if changed := endpoint != self._endpoint:
            self._endpoint, self._endpoint_since, self.lost_at_endpoint, self.due = endpoint, now, 0, now
        return changed

"""Lets an idle pair's Tailscale session expire, and opens it again without mistaking the handshake for a cut.

Tailscale pings a peer every 3 s until 45 s after its last packet, which costs far more than the probes that cause it. A
*sleeping* link is therefore checked only every `CHECK_S`. The controller says which pairs may sleep, and which are the
node's *witnesses*. These stay awake, and find a fault of the node, its site or the whole network.

A link that has slept is *cold* until it answers. A missed probe of a cold link is no evidence, because it may be
waiting for a handshake. Neither is a slow one, which may have taken Tailscale's relay. The link becomes suspect only
when `Sleep.patience` has run out.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final

from vagus_agent.links.round_trip import FIRST_WAIT_S

CHECK_S: Final = 600.0
# One end starts each check, and the other joins in, because two handshakes that cross both fail. The other end starts a
# check only when it is this late.
OVERDUE_S: Final = 30.0
# If the controller wakes both ends, the other end waits this long for the same reason.
STAGGER_S: Final = 0.6
# The other end joins a check if its own last probe is this old. If only one end sleeps, that is also
# the time between checks.
JOIN_AFTER_S: Final = 60.0
# A link may sleep once its state has lasted this long.
SETTLE_S: Final = 60.0
# Seconds between probes of a witness. Two witnesses then notice a fault about as soon as all peers of a large fleet.
WITNESS_S: Final = 6.0
COLD_PROBE_S: Final = 1.0
# A link that has answered within this many seconds needs no handshake, and Tailscale still knows the way.
_WARM_S: Final = 40.0
# vagus's other tests of a sleeping pair run only for this many seconds after a check, while Tailscale is active anyway.
_TESTS_S: Final = 12.0
# After the first answer, Tailscale gets this many seconds to leave its relay. A slow answer then counts.
_DETOUR_S: Final = 3.0
# Tailscale's status describes a sleeping pair only in this span of seconds after a check. It is "idle" or shows the
# relay before and afterwards.
_STATUS_FROM_S, _STATUS_UNTIL_S = 5.0, 38.0
# A pair stays awake for `_SHORT_WAKE_S` after slight traffic, such as one short connection. Traffic within
# `_RECURS_S` of falling asleep probably recurs and keeps Tailscale active anyway, so `_LONG_WAKE_S` applies.
_SHORT_WAKE_S, _LONG_WAKE_S, _RECURS_S = 60.0, 3600.0, 180.0
# The tunnel's counters show slight traffic if they grow by more than two keepalives.
_KEEPALIVE_BYTES: Final = 64
# Seconds after the last probe by which vagus's other tests, and the keepalives that answer them, are over.
_OWN_TESTS_S: Final = 50.0
# A handshake that is not repeated takes this many seconds, plus a round trip.
_HANDSHAKE_S: Final = 0.3


@dataclass(slots=True)
class Sleep:
    asleep: bool = False
    # True from falling asleep until the link is awake and has answered.
    has_slept: bool = False
    # When the link last got an answer that measured its round trip.
    confirmed_at: float = -inf
    # When the cold link began to probe, and when it got its first answer.
    connecting_since: float | None = None
    answered_at: float = inf
    # When the cold link last finished connecting.
    checked_at: float = -inf
    # True once the cold link has asked the witnesses of both ends whether more than this link has failed.
    has_asked: bool = False
    # When the peer last probed this link, and when its probes last showed that it keeps the session open.
    heard_at: float = -inf
    kept_open_at: float = -inf
    # The link may not sleep before this time, because it has had slight traffic.
    awake_until: float = -inf
    _asleep_since: float = -inf
    # The time and the value of the last reading of the tunnel's counters.
    _counted: tuple[float, int] = (-inf, 0)

    def is_cold(self, now: float) -> bool:
        has_expired = now - max(self.confirmed_at, self.kept_open_at) > _WARM_S
        return self.has_slept and (self.connecting_since is not None or has_expired)

    def is_resting(self, now: float) -> bool:
        """Return whether routine tests of the pair must wait, because they would wake Tailscale or get no answer."""
        return self.is_cold(now) or (self._is_silent(now) and now - self.checked_at > _TESTS_S)

    def hides_status(self, now: float) -> bool:
        """Return whether Tailscale's status says nothing about how the pair is connected."""
        since_s = now - self.checked_at
        return since_s < _STATUS_FROM_S or self.is_cold(now) or (self._is_silent(now) and since_s > _STATUS_UNTIL_S)

    def _is_silent(self, now: float) -> bool:
        return self.asleep and now - self.kept_open_at > _STATUS_UNTIL_S

    def fall_asleep(self, now: float) -> None:
        self.asleep = self.has_slept = True
        self._asleep_since = now

    def on_peer_probe(self, now: float, *, is_awake: bool) -> None:
        if is_awake and _DETOUR_S < now - self.heard_at <= _WARM_S:
            self.kept_open_at = now
        self.heard_at = now

    def on_counters(self, total: int, probed_at: float, now: float) -> bool:
        """Record the tunnel's bytes for the peer, and return whether they show traffic of a sleeping pair.

        They count only once vagus's own tests have certainly ended at both ends. `probed_at` is this end's last probe.
        """
        (before_at, before), self._counted = self._counted, (now, total)
        # Tailscale resets the counters of a peer that has been idle for some minutes.
        grown = total - before if total >= before else total
        if not self.asleep or grown <= _KEEPALIVE_BYTES or before_at - max(probed_at, self.heard_at) <= _OWN_TESTS_S:
            return False
        self.awake_until = now + (_LONG_WAKE_S if now - self._asleep_since < _RECURS_S else _SHORT_WAKE_S)
        return True

    def wake(self, now: float) -> None:
        self.asleep, self.has_slept = False, self.is_cold(now)

    def forget_session(self) -> None:
        """Make the link cold again, because a probe was missed. The session's keys may have expired or be wrong."""
        self.confirmed_at = self.kept_open_at = -inf

    def reset(self) -> None:
        """Return to ordinary probes, whether or not the link has answered."""
        self.asleep = self.has_slept = False
        self._end_connecting()

    def on_cold_probe(self, now: float) -> None:
        if self.connecting_since is None:
            self.connecting_since = now

    def on_answer(self, sent: float, now: float, *, is_slow: bool) -> bool:
        """Record the answer to a cold probe, and return whether it ends the cold state and measures the round trip."""
        if self.connecting_since is None:
            return False
        self.answered_at = min(self.answered_at, now)
        if is_slow and sent < self.answered_at + _DETOUR_S:
            return False
        self.has_slept, self.checked_at = self.asleep, now
        self._end_connecting()
        return True

    def patience(self, rtt_s: float, retries: int) -> float:
        """Return when the cold link becomes suspect, if the handshake may be repeated `retries` times."""
        if self.connecting_since is None:
            return inf
        if self.answered_at < inf:
            # A new session can break, and only a sleeping pair can afford to wait for the next one.
            repeats_s = retries * FIRST_WAIT_S if self.asleep else 0.0
            return self.answered_at + _DETOUR_S + 2 * COLD_PROBE_S + rtt_s + repeats_s
        return self.connecting_since + _HANDSHAKE_S + 2 * rtt_s + retries * FIRST_WAIT_S

    def _end_connecting(self) -> None:
        self.connecting_since, self.answered_at, self.has_asked = None, inf, False

"""Lets an idle pair's Tailscale session expire, and opens it again without mistaking the handshake for a cut.

Tailscale pings a peer every 3 s until 45 s after its last packet, which costs far more than the probes that cause it. A
*sleeping* link is therefore checked only every `CHECK_S`. The controller says which pairs may sleep, and which are the
node's *witnesses*. These stay awake, and find a fault of the node, its site or the whole network.

A link that has slept is *cold* until it answers. A missed probe of a cold link is no evidence, because it may be
waiting for a handshake. Neither is a slow one, which may have taken Tailscale's relay. The link becomes suspect only
when `Sleep.patience` has run out. `traffic_wait.py` keeps traffic from waiting that long.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from math import inf
from typing import Final

from vagus_agent.links.round_trip import FIRST_WAIT_S

CHECK_S: Final = 600.0
# One end starts each check, and the other joins in, because two handshakes that cross both fail. The other end starts a
# check only when it is this late.
OVERDUE_S: Final = 30.0
# If the controller wakes both ends, the other end waits this long for the same reason.
STAGGER_S: Final = 0.6
# When the controller wakes an idle pair, both ends wait this many more seconds. A node whose witnesses have failed
# may have just started a handshake, and a second one would cross it.
HEAD_START_S: Final = 0.3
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
DETOUR_S: Final = 3.0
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


class SleepState(Enum):
    AWAKE = auto()  # the link gets ordinary probes
    ASLEEP = auto()  # it waits for its next check
    CHECKING = auto()  # it sleeps, and a cold probe awaits its answer
    WOKEN = auto()  # it is cold, and is about to probe
    CONNECTING = auto()  # it is awake, and a cold probe awaits its answer
    FAILED = auto()  # it gets ordinary probes, but has not worked since it slept


class SleepSignal(Enum):
    IDLE = auto()
    WAKE_WARM = auto()
    WAKE_COLD = auto()
    COLD_PROBE = auto()
    ANSWER = auto()  # an answer to a cold probe has measured the round trip
    LINK_FAILS = auto()  # the link has become suspect or down
    LINK_WORKS = auto()  # it has become up or degraded


_AWAKE, _ASLEEP, _CHECKING, _WOKEN, _CONNECTING, _FAILED = SleepState
_HAS_SLEPT: Final = (_ASLEEP, _CHECKING, _WOKEN, _CONNECTING)

# Any other signal leaves the state as it is.
_TRANSITIONS: Final[dict[tuple[SleepState, SleepSignal], SleepState]] = {
    (_AWAKE, SleepSignal.IDLE): _ASLEEP,
    (_ASLEEP, SleepSignal.COLD_PROBE): _CHECKING,
    (_ASLEEP, SleepSignal.WAKE_WARM): _AWAKE,
    (_ASLEEP, SleepSignal.WAKE_COLD): _WOKEN,
    (_CHECKING, SleepSignal.ANSWER): _ASLEEP,
    (_CHECKING, SleepSignal.WAKE_COLD): _CONNECTING,
    (_WOKEN, SleepSignal.COLD_PROBE): _CONNECTING,
    (_CONNECTING, SleepSignal.ANSWER): _AWAKE,
    **{(state, SleepSignal.LINK_FAILS): _FAILED for state in _HAS_SLEPT},
    **{(state, SleepSignal.LINK_WORKS): _AWAKE for state in (*_HAS_SLEPT, _FAILED)},
}


@dataclass(slots=True)
class Sleep:
    state: SleepState = _AWAKE
    # When the link last got an answer that measured its round trip.
    confirmed_at: float = -inf
    # The link may not sleep before this time, because it has had slight traffic.
    awake_until: float = -inf
    # When the cold link last began to probe, got its first answer, and finished connecting.
    connecting_since: float = -inf
    _answered_at: float = inf
    _checked_at: float = -inf
    # When the peer last probed this link, and when its probes last showed that it keeps the session open.
    heard_at: float = -inf
    _kept_open_at: float = -inf
    _asleep_since: float = -inf
    # The time and the value of the last reading of the tunnel's counters.
    _counted: tuple[float, int] = (-inf, 0)

    @property
    def asleep(self) -> bool:
        return self.state in (_ASLEEP, _CHECKING)

    @property
    def has_slept(self) -> bool:
        """Return whether the link sleeps, or has woken up and awaits its first answer."""
        return self.state in _HAS_SLEPT

    @property
    def is_connecting(self) -> bool:
        return self.state in (_CHECKING, _CONNECTING)

    def is_cold(self, now: float) -> bool:
        if self.state is _ASLEEP:
            return now - max(self.confirmed_at, self._kept_open_at) > _WARM_S
        return self.state in _HAS_SLEPT

    def is_resting(self, now: float) -> bool:
        """Return whether routine tests of the pair must wait, because they would wake Tailscale or get no answer."""
        return self.is_cold(now) or (self._is_silent(now) and now - self._checked_at > _TESTS_S)

    def hides_status(self, now: float) -> bool:
        """Return whether Tailscale's status says nothing about how the pair is connected."""
        since_s = now - self._checked_at
        return since_s < _STATUS_FROM_S or self.is_cold(now) or (self._is_silent(now) and since_s > _STATUS_UNTIL_S)

    def _is_silent(self, now: float) -> bool:
        return self.asleep and now - self._kept_open_at > _STATUS_UNTIL_S

    def fall_asleep(self, now: float) -> None:
        if self._apply(SleepSignal.IDLE):
            self._asleep_since = now

    def wake(self, now: float) -> None:
        self._apply(SleepSignal.WAKE_COLD if self.is_cold(now) else SleepSignal.WAKE_WARM)

    def on_link_change(self, *, works: bool) -> None:
        """Return to ordinary probes, whether or not the link has answered."""
        self._apply(SleepSignal.LINK_WORKS if works else SleepSignal.LINK_FAILS)

    def on_peer_probe(self, now: float, *, is_awake: bool) -> None:
        if is_awake and DETOUR_S < now - self.heard_at <= _WARM_S:
            self._kept_open_at = now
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
        self.on_slight_traffic(now)
        return True

    def on_slight_traffic(self, now: float) -> None:
        if self.asleep:
            self.awake_until = now + (_LONG_WAKE_S if now - self._asleep_since < _RECURS_S else _SHORT_WAKE_S)

    def forget_session(self) -> None:
        """Make the link cold again, because a probe was missed. The session's keys may have expired or be wrong."""
        self.confirmed_at = self._kept_open_at = -inf

    def on_cold_probe(self, now: float) -> None:
        if self._apply(SleepSignal.COLD_PROBE):
            self.connecting_since, self._answered_at = now, inf

    def on_answer(self, sent: float, now: float, *, is_slow: bool) -> bool:
        """Record the answer to a cold probe, and return whether it ends the cold state and measures the round trip."""
        if not self.is_connecting:
            return False
        self._answered_at = min(self._answered_at, now)
        if is_slow and sent < self._answered_at + DETOUR_S:
            return False
        self._checked_at = now
        return self._apply(SleepSignal.ANSWER)

    def patience(self, rtt_s: float, retries: int) -> float:
        """Return when the cold link becomes suspect, if the handshake may be repeated `retries` times."""
        if not self.is_connecting:
            return inf
        if self._answered_at < inf:
            # A new session can break, and only a sleeping pair can afford to wait for the next one.
            repeats_s = retries * FIRST_WAIT_S if self.asleep else 0.0
            return self._answered_at + DETOUR_S + 2 * COLD_PROBE_S + rtt_s + repeats_s
        return self.connecting_since + _HANDSHAKE_S + 2 * rtt_s + retries * FIRST_WAIT_S

    def _apply(self, signal: SleepSignal) -> bool:
        """Return whether the signal has changed the state."""
        before, self.state = self.state, _TRANSITIONS.get((self.state, signal), self.state)
        return self.state is not before

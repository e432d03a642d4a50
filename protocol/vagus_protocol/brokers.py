"""The MQTT broker failover policy that agents and controllers share.

If the current broker goes silent (packets vanish, or its process freezes), the client has a session with a working
broker within 5 s, even if the next broker in the list is silent too. The worst case, in seconds:

    PING_AFTER_S 1.5  the last byte arrived just before the silence; send a ping
  + PING_WAIT_S  1.7  the ping gets no reply                                → 3.2: silent
  + SPREAD_S     0.3  random delay, so that nodes do not reconnect at once  → 3.5
  + CONNECT_S    1.2  the next broker does not answer either                → 4.7
  + 0.3               connect to the third broker and get its CONNACK       → 5.0

This bound holds for numeric addresses. If DNS is down, a host name adds 0.3 s, or `CONNECT_S` if it has never been
resolved. A TLS broker that accepts the connection and then freezes adds up to `CONNECT_S`. If the client already knows
that the path to the broker is down, it skips the first three steps.
"""

from __future__ import annotations

from typing import Final, Literal

PING_AFTER_S: Final = 1.5
# Seconds to wait for a ping reply. This allows three TCP retransmissions (0.2 + 0.4 + 0.8 s). A shorter wait would
# abandon healthy brokers on lossy links.
PING_WAIT_S: Final = 1.7
SPREAD_S: Final = 0.3
CONNECT_S: Final = 1.2
# The MQTT keepalive in seconds. The broker declares a client offline after 1.5 times this. That is longer than the
# client waits for a silent broker, so that a node which stalls for a few seconds stays online. The value does not
# affect how fast a client switches brokers.
KEEPALIVE_S: Final = 5
# After all brokers have failed, wait 0.5, 1, 2, 4, 5, 5 … seconds before trying them again. Each wait is shortened by a
# random amount of up to half.
BACKOFF_FIRST_S: Final = 0.5
BACKOFF_CAP_S: Final = 5.0
# A refused login (wrong password or permissions) needs an operator, so retry slowly: after 15, 30, 60, 60 … seconds.
# Each wait is shortened by a random amount of up to half.
REFUSED_FIRST_S: Final = 15.0
REFUSED_CAP_S: Final = 60.0
# A session that lasts fewer seconds than this counts as a failure and does not reset the backoff.
STABLE_S: Final = 10.0
# Seconds between attempts to return to a preferred broker. The wait doubles while the attempts fail.
RETURN_S: Final = 60.0
RETURN_CAP_S: Final = 600.0
# Seconds between a controller's attempts to get back to its preferred broker while it uses a standby controller's
# broker. The agents follow as soon as they find no controller on the standby's broker.
RETURN_SOON_S: Final = 3.0


class Rotation:
    """Chooses which of `count` brokers to try next. Lower indexes are preferred.

    A round tries every broker once, normally in index order. After a stable session ends, the round starts at the
    following broker and wraps around, so that the broker that was just lost comes last. In all methods, `now` is in
    monotonic seconds and `roll` is a fresh random number from 0 to 1.
    """

    def __init__(self, count: int) -> None:
        if count < 1:
            raise ValueError("at least one broker is needed")
        self.current: int | None = None
        self._count = count
        self._round = list(range(count))
        self._not_before = 0.0
        self._failed_rounds = 0
        self._refusals = [0] * count
        self._blocked_until = [0.0] * count
        self._since = 0.0
        self._returned = False
        self._return_wait_s = RETURN_S
        self._return_at = 0.0
        self._return_to = 0

    def next(self, now: float) -> tuple[int, float]:
        """Return the broker to try next and the seconds to wait before trying it."""
        start = max(now, self._not_before)
        if not self._round:
            self._round = [broker for broker in range(self._count) if self._blocked_until[broker] <= start]
        if not self._round:
            broker = min(range(self._count), key=self._blocked_until.__getitem__)
            return broker, self._blocked_until[broker] - now
        return self._round[0], start - now

    def on_connected(self, now: float, broker: int, roll: float) -> None:
        """Record a new session with `broker`, which `next` or `preferred_due` proposed."""
        self._returned = self.current is not None
        self.current = broker
        self._since = now
        self._refusals[broker] = 0
        self._blocked_until[broker] = 0.0
        self._round = [other for other in self._round if other != broker]
        self._return_to = 0
        self._plan_return(now, roll)

    def on_failed(self, now: float, broker: int, roll: float, *, refused: bool = False) -> None:
        """Record a failed attempt to connect to `broker`."""
        if refused:
            wait = min(REFUSED_FIRST_S * 2 ** min(self._refusals[broker], 8), REFUSED_CAP_S)
            self._refusals[broker] += 1
            self._blocked_until[broker] = now + wait * (0.5 + 0.5 * roll)
        self._round = [other for other in self._round if other != broker and self._blocked_until[other] <= now]
        self._not_before = now
        if not self._round:
            wait = min(BACKOFF_FIRST_S * 2 ** min(self._failed_rounds, 8), BACKOFF_CAP_S)
            self._failed_rounds += 1
            self._not_before = now + wait * (0.5 + 0.5 * roll)

    def on_lost(self, now: float, roll: float, *, hinted: bool = False) -> None:
        """Record that the session ended.

        `hinted` means that the client left because the path to the broker is down, so it may try the next broker at
        once.
        """
        broker, duration_s = self.current, now - self._since
        if broker is None:
            return
        self.current = None
        if duration_s < STABLE_S:
            if self._returned:
                self._return_wait_s = min(self._return_wait_s * 2, RETURN_CAP_S)
            self.on_failed(now, broker, roll)
            return
        if duration_s >= RETURN_S:
            self._return_wait_s = RETURN_S
        self._failed_rounds = 0
        order = [(broker + step) % self._count for step in range(1, self._count + 1)]
        self._round = [other for other in order if self._blocked_until[other] <= now]
        self._not_before = now if hinted else now + SPREAD_S * roll

    def preferred_due(self, now: float) -> int | None:
        """Return a preferred broker to try while the current session continues, or None if no attempt is due."""
        if self.current is None or self.current == 0 or now < self._return_at:
            return None
        return self._return_to

    def expedite_return(self, now: float, within_s: float) -> None:
        """Try a preferred broker within `within_s` seconds, because the rest of the fleet may be connected there."""
        self._return_at = min(self._return_at, now + within_s)

    def on_return_failed(self, now: float, roll: float) -> None:
        """Record that the preferred broker did not answer, and schedule the next attempt."""
        if self.current is None:
            return
        self._return_to += 1
        if self._return_to >= self.current:
            self._return_to = 0
            self._return_wait_s = min(self._return_wait_s * 2, RETURN_CAP_S)
        self._plan_return(now, roll)

    def _plan_return(self, now: float, roll: float) -> None:
        self._return_at = now + self._return_wait_s * (0.75 + 0.5 * roll)


class BrokerWatchdog:
    """Detects a broker that has stopped responding.

    The timeout starts when a ping is sent, not at the last byte received. A client that was itself stalled for seconds
    therefore pings first, and gives up on the broker only if the ping gets no reply.
    """

    def __init__(self, now: float) -> None:
        self._received_at = now
        self._pinged_at: float | None = None

    def on_received(self, now: float) -> None:
        self._received_at = now
        self._pinged_at = None

    def check(self, now: float) -> Literal["ping", "silent"] | None:
        """Return "ping" to send a ping, "silent" to abandon the session, or None to do nothing.

        Read all pending input before calling this.
        """
        if self._pinged_at is not None:
            return "silent" if now - self._pinged_at >= PING_WAIT_S else None
        if now - self._received_at >= PING_AFTER_S:
            self._pinged_at = now
            return "ping"
        return None

    def deadline(self) -> float:
        """Return the time at which `check` must be called next."""
        return self._received_at + PING_AFTER_S if self._pinged_at is None else self._pinged_at + PING_WAIT_S

"""Decides when an MQTT client gives up on a broker, and which broker it tries next.

Agents and controllers both use these rules. A broker is "silent" if it stops answering without closing the connection.
This happens when packets are lost or the broker's process freezes.

When the current broker goes silent, the client connects to a working broker within 5 s. This holds even if the next
broker in the list is silent too. The worst case has five steps:

  1. The client receives nothing for 1.5 s (`PING_AFTER_S`), and sends a ping.
  2. The client waits 1.7 s (`PING_WAIT_S`) for a reply. After 3.2 s in total, it gives up on the broker.
  3. The client waits a random time of up to 0.3 s (`SPREAD_S`), so that the nodes do not all reconnect together.
  4. The client tries the second broker for 1.2 s (`CONNECT_S`), and gets no answer.
  5. The client connects to the third broker, which takes about 0.3 s.

If the client already knows that the path to the broker is down, it skips the first three steps.

A calm agent pings only together with its reports. It returns to the steps above as soon as it has anything else to
send, so an event or a change waits no longer for a working broker.

The limit of 5 s assumes that brokers are given as IP addresses. If DNS is down, a host name adds 0.3 s. A name that has
never been resolved adds `CONNECT_S` instead. A TLS broker that accepts the connection and then freezes adds up to
`CONNECT_S`.
"""

from __future__ import annotations

from typing import Final, Literal

PING_AFTER_S: Final = 1.5
# The same for a calm agent. It is just longer than the time between calm reports, which each come with a ping.
CALM_PING_AFTER_S: Final = 11.0
# Seconds to wait for a ping reply. This is long enough for three TCP retransmissions (0.2 + 0.4 + 0.8 s). With a
# shorter wait, clients on lossy links would abandon healthy brokers.
PING_WAIT_S: Final = 1.7
SPREAD_S: Final = 0.3
CONNECT_S: Final = 1.2
# The kernel drops the connection if sent data stays unacknowledged for this long (TCP_USER_TIMEOUT), even after the
# client has closed the socket. Otherwise old reports would arrive when the path returns, and be taken for new ones.
SEND_TIMEOUT_S: Final = 3.0
# The MQTT keepalive in seconds. The broker declares a client offline after 1.5 keepalive periods of silence (7.5 s). A
# client gives up on a silent broker much sooner. The broker's timeout is longer so that a node stays online when it
# stalls for a few seconds. This value does not affect how fast a client switches brokers.
KEEPALIVE_S: Final = 5
# The same for agents, which the broker declares offline after 18 s. It must exceed `CALM_PING_AFTER_S`.
AGENT_KEEPALIVE_S: Final = 12
# A frugal agent pings only with its rare reports. It also waits longer for every reply, because mobile lines stall, and
# each new session costs data.
FRUGAL_PING_AFTER_S, FRUGAL_KEEPALIVE_S, FRUGAL_WAIT_S = 35.0, 45, 10.0
# After all brokers have failed, wait 0.5, 1, 2, 4, 5, 5 … seconds before trying them again. Each wait is shortened by a
# random amount of up to half.
BACKOFF_FIRST_S: Final = 0.5
BACKOFF_CAP_S: Final = 5.0
# When a broker refuses the login (wrong password or permissions), an operator must fix the problem. The client
# therefore retries slowly: after 15, 30, 60, 60 … seconds. Each wait is shortened by a random amount of up to half.
REFUSED_FIRST_S: Final = 15.0
REFUSED_CAP_S: Final = 60.0
# A session must last this number of seconds to count as stable. A shorter session counts as a failed attempt, so the
# wait between attempts keeps growing.
STABLE_S: Final = 10.0
# A broker that is restarted or restored is back within this number of seconds. Only a longer outage deserves a warning.
RESTART_S: Final = 30.0
# While a client is connected to a fallback broker, it tries to return to its preferred broker after this number of
# seconds. The wait doubles after each failed attempt.
RETURN_S: Final = 60.0
RETURN_CAP_S: Final = 600.0
# A shorter interval for returning to the preferred broker, in seconds. A controller uses it after falling back to the
# broker of a standby controller. The agents return too, as soon as they find no controller on the standby's broker.
RETURN_SOON_S: Final = 3.0


class Rotation:
    """Chooses which broker to try next. The `count` brokers are numbered from 0, and lower numbers are preferred.

    The client tries the brokers in rounds. A round tries every broker once, normally starting with broker 0. When a
    stable session is lost, the round starts with the next broker instead and wraps around. The lost broker is then
    tried last.

    In all methods, `now` is in monotonic seconds, and `roll` is a fresh random number from 0 to 1.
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
        # When the client first failed to connect or lost its session, since its last stable session.
        self._outage_since: float | None = None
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
        if self._outage_since is None:
            self._outage_since = now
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

        `hinted` is True if the client left because the path to the broker is down. The client may then try the next
        broker without the usual random delay.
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
        self._failed_rounds, self._outage_since = 0, now
        order = [(broker + step) % self._count for step in range(1, self._count + 1)]
        self._round = [other for other in order if self._blocked_until[other] <= now]
        self._not_before = now if hinted else now + SPREAD_S * roll

    def is_outage_long(self, now: float) -> bool:
        """Return whether the client has been without a stable session for longer than a broker's restart takes.

        Call this after `on_failed` or `on_lost`.
        """
        return self._outage_since is not None and now - self._outage_since >= RESTART_S

    def preferred_due(self, now: float) -> int | None:
        """Return a broker that is preferred over the current broker, if it is time to try one. Otherwise return None.

        The current session stays open during the attempt.
        """
        if self.current is None or self.current == 0 or now < self._return_at:
            return None
        return self._return_to

    def expedite_return(self, now: float, within_s: float) -> None:
        """Schedule the next attempt to return to a preferred broker at most `within_s` seconds from now.

        Use this when the rest of the fleet may be connected to that broker.
        """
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

    The timeout runs from the moment when the client sends a ping, not from the last byte received. This matters when
    the client itself has stalled for several seconds. The client then sends a ping first, instead of abandoning a
    healthy broker.
    """

    def __init__(self, now: float, *, frugal: bool = False) -> None:
        self._is_frugal = frugal
        self._wait_s = FRUGAL_WAIT_S if frugal else PING_WAIT_S
        self._received_at = now
        self._pinged_at: float | None = None
        self._ping_after_s = FRUGAL_PING_AFTER_S if frugal else PING_AFTER_S

    def on_published(self, now: float, *, calm: bool) -> bool:
        """Record an outgoing message, and return whether to send a ping with it. `calm` marks a calm agent's report."""
        if not self._is_frugal:
            self._ping_after_s = CALM_PING_AFTER_S if calm else PING_AFTER_S
        is_due = self._pinged_at is None and now - self._received_at >= PING_AFTER_S
        if is_due:
            self._pinged_at = now
        return is_due

    def on_received(self, now: float) -> None:
        self._received_at = now
        self._pinged_at = None

    def check(self, now: float) -> Literal["ping", "silent"] | None:
        """Return "ping" to send a ping, "silent" to abandon the session, or None to do nothing.

        Read all pending input before calling this.
        """
        if self._pinged_at is not None:
            return "silent" if now - self._pinged_at >= self._wait_s else None
        if now - self._received_at >= self._ping_after_s:
            self._pinged_at = now
            return "ping"
        return None

    def deadline(self) -> float:
        """Return the time at which `check` must be called next."""
        return self._received_at + self._ping_after_s if self._pinged_at is None else self._pinged_at + self._wait_s

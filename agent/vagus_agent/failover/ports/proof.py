"""Decides which of a peer's TCP ports to test next, and when a port counts as blocked on a path.

A port is tested with a single SYN. The SYN leaves over the tested path, but the reply returns over the path that
currently carries the traffic. A failed SYN is therefore meaningful only if both of these paths are alive.

A failed SYN starts an *inquiry*, which looks for the cause in five steps:

  1. Check that the tested path and the current path still answer UDP probes.
  2. Send a SYN to the same port over each of the other paths.
  3. Repeat the SYN on the tested path several times, to rule out packet loss.
  4. Repeat steps 1 and 2.
  5. Send a last SYN on the tested path.

If the port accepts any SYN on the tested path, the inquiry ends and the port is not blocked. Otherwise the result
depends on what happened on the other paths:

  - If the port is open on another path, it is blocked on the tested path.
  - If the port is closed because its service has stopped, the earlier result stays.
  - If the port fails on all paths, it is *unreachable*. No path is blamed.
  - If all other paths are dead, there is nothing to compare with. The port then counts as blocked only if its service
    is known to exist and the port was not already unreachable.

A port that the tailnet's access rules close is never blocked, on any path. The peer reports this, and the inquiry ends.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from math import inf
from typing import Final, NamedTuple

from vagus_protocol.ports import Answer

INTERVAL_S: Final = 60.0
# Seconds between SYNs to a port on a metered path, and to the SSH port on any path. Firewalls often have a strict rate
# limit for SSH.
SLOW_INTERVAL_S: Final = 300.0
_SSH_PORT: Final = 22
# A blocked port is probed this many times as often as an open one, so that a firewall fix is noticed quickly.
_BLOCKED_SPEEDUP: Final = 3
# The usual pause in seconds between SYNs to one peer, so that the tests do not trigger a firewall's rate limit. `ufw
# limit` refuses the sixth connection in 30 s, counted over all limited ports.
SPACING_S: Final = 10.0
# Seconds to keep probing a port after its last use. This exceeds a day in order to cover nightly jobs.
REMEMBER_S: Final = 25 * 3600.0
# Seconds to keep probing a port after its service stopped listening.
_REMEMBER_CLOSED_S: Final = 600.0
MAX_PORTS: Final = 32
# A port counts as blocked after several SYNs in a row have failed. It takes 8 unanswered SYNs, or 24 if the link is
# lossy, or 3 refused SYNs. These numbers make a false result rare. At 15 % packet loss, 8 SYNs in a row are lost once
# in 4 million tests. At 50 % loss, 24 in a row are lost once in 17 million tests.
_UNANSWERED, _UNANSWERED_WITH_LOSS, _REFUSED = 8, 24, 3


class SynOutcome(StrEnum):
    OPEN = "open"
    # The service is stopped, or a firewall uses REJECT with tcp-reset.
    RESET = "reset"
    # A firewall uses DROP or REJECT with ICMP, or the packet was lost. ICMP errors are ignored, because the kernel
    # rate-limits them.
    UNANSWERED = "unanswered"
    # This node's own firewall refused to send the SYN.
    DENIED = "denied"


class PortTarget(NamedTuple):
    source: str
    address: str
    port: int


class Syn(NamedTuple):
    target: PortTarget
    path: str


class PathHealth(NamedTuple):
    """The health of a link, as measured by its UDP probes."""

    alive: bool
    last_reply: float
    lossy: bool = False
    metered: bool = False


class PeerPathHealth(NamedTuple):
    """The health of all paths to a peer. `current` is the path that carries the traffic."""

    health: Mapping[str, PathHealth]
    current: str
    # True while the pair sleeps. Replies would wake Tailscale, so routine port tests wait for its next check.
    is_resting: bool = False

    def is_alive(self, path: str) -> bool:
        return path in self.health and self.health[path].alive

    def is_testable(self, path: str) -> bool:
        return self.is_alive(path) and self.is_alive(self.current)


class SavedPort(NamedTuple):
    """The state of a port that is saved across restarts."""

    target: PortTarget
    was_open: bool
    unreachable: bool
    blocked: dict[str, SynOutcome]


@dataclass(slots=True)
class _PortState:
    used: float
    was_open: bool = False
    unreachable: bool = False
    blocked: dict[str, SynOutcome] = field(default_factory=dict)
    probed: dict[str, float] = field(default_factory=dict)
    closed_since: float = inf
    # True once the tests have confirmed that the service is listening, but that no path can reach its port.
    filtered: bool = False
    active: bool = False
    # The paths on which the last SYN failed because the tailnet's access rules close the port.
    refused_on: set[str] = field(default_factory=set)


@dataclass(slots=True)
class _Inquiry:
    syn: Syn
    failures: Counter[SynOutcome] = field(default_factory=Counter)
    others: dict[str, SynOutcome] = field(default_factory=dict)
    # The test of a failing port pauses until both the tested path and the current path have answered a UDP probe after
    # this time. The answers show that a SYN did not fail just because a path is dead.
    checkpoint: float = -inf
    listening: bool = False


class PortVerifier:
    """Tracks which of one peer's ports are blocked on which paths.

    Send the SYN that `next_syn` returns, and pass the result to `record` before calling `next_syn` again.
    """

    def __init__(self, saved: Iterable[SavedPort], now: float) -> None:
        self._ports = {
            port.target: _PortState(now, port.was_open, port.unreachable, dict(port.blocked)) for port in saved
        }
        self._inquiry: _Inquiry | None = None
        self._not_before = now

    @property
    def in_use(self) -> bool:
        return bool(self._ports)

    def to_saved(self) -> list[SavedPort]:
        ports = sorted(self._ports.items())
        return [SavedPort(target, port.was_open, port.unreachable, dict(port.blocked)) for target, port in ports]

    def blocked(self, path: str) -> dict[PortTarget, SynOutcome]:
        return {target: port.blocked[path] for target, port in self._ports.items() if path in port.blocked}

    def filtered(self) -> list[PortTarget]:
        """Return the ports that are in use, but that new connections cannot reach over any path."""
        return [target for target, port in self._ports.items() if port.filtered and port.active]

    def refused(self) -> list[PortTarget]:
        return [target for target, port in self._ports.items() if port.refused_on]

    def set_targets(self, targets: Iterable[PortTarget], current: str, now: float) -> None:
        """Update the ports to probe. `targets` lists the ports in use now, most important first."""
        in_use = {target: self._ports.get(target) or _PortState(now) for target in targets}
        for port in self._ports.values():
            port.active = False
        for port in in_use.values():
            port.used, port.active = now, True
        earlier = [
            (target, port)
            for target, port in self._ports.items()
            if target not in in_use
            and now - port.closed_since < _REMEMBER_CLOSED_S
            # Keep a port that is blocked on the current path even if it looks unused. The block itself may be the
            # reason why the port has no connections.
            and (now - port.used < REMEMBER_S or current in port.blocked)
        ]
        earlier.sort(key=lambda item: (not item[1].blocked, -item[1].used))
        self._ports = dict([*in_use.items(), *earlier][:MAX_PORTS])

    def retest(self, path: str) -> None:
        for port in self._ports.values():
            port.probed.pop(path, None)

    def awaited_paths(self, paths: PeerPathHealth) -> set[str]:
        """Return the paths that must answer a new UDP probe before the test of a failing port can continue."""
        inquiry = self._inquiry
        if inquiry is None or not paths.is_testable(inquiry.syn.path):
            return set()
        return {
            path for path in (inquiry.syn.path, paths.current) if paths.health[path].last_reply <= inquiry.checkpoint
        }

    def next_syn(self, paths: PeerPathHealth, now: float) -> Syn | None:
        if self._inquiry and not (
            self._inquiry.syn.target in self._ports and paths.is_testable(self._inquiry.syn.path)
        ):
            self._inquiry = None
        if now < self._not_before or self.awaited_paths(paths):
            return None
        testable = sorted(filter(paths.is_testable, paths.health), key=lambda path: path == paths.current)
        if (inquiry := self._inquiry) is not None:
            untried = [path for path in testable if path != inquiry.syn.path and path not in inquiry.others]
            return Syn(inquiry.syn.target, untried[0]) if untried else inquiry.syn
        if paths.is_resting and not any(port.blocked for port in self._ports.values()):
            return None
        candidates = (Syn(target, path) for path in testable for target in self._ports)
        first = min(candidates, key=lambda syn: self._due_at(syn, paths), default=None)
        return first if first is not None and self._due_at(first, paths) <= now else None

    def _due_at(self, syn: Syn, paths: PeerPathHealth) -> float:
        port = self._ports[syn.target]
        interval = SLOW_INTERVAL_S if paths.health[syn.path].metered or syn.target.port == _SSH_PORT else INTERVAL_S
        return port.probed.get(syn.path, -inf) + (interval / _BLOCKED_SPEEDUP if syn.path in port.blocked else interval)

    def record(
        self, syn: Syn, outcome: SynOutcome | None, answer: Answer | None, paths: PeerPathHealth, now: float
    ) -> None:
        """Record the result of a SYN.

        `outcome` is None if the SYN could not be sent. After a failed SYN, this node asks the peer's agent whether
        anything listens on the port. `answer` is that agent's reply, or None.
        """
        self._not_before = now + SPACING_S
        inquiry, self._inquiry = self._inquiry or _Inquiry(syn), None
        if (port := self._ports.get(syn.target)) is None:
            return
        port.probed[syn.path] = now
        if answer is not None and answer.refused:
            port.blocked, port.unreachable, port.filtered = {}, True, False
            port.refused_on.add(syn.path)
            return
        if answer is not None or outcome is SynOutcome.OPEN:
            port.refused_on.discard(syn.path)
        excused = answer is not None and (answer.overloaded or not paths.is_alive(answer.route))
        if outcome is None or excused or not paths.is_testable(syn.path):
            return
        stopped = answer is not None and not answer.listening
        if stopped or outcome is SynOutcome.OPEN:
            port.filtered = False
        if stopped and outcome is SynOutcome.RESET:
            port.blocked.pop(syn.path, None)
            port.closed_since = min(port.closed_since, now)
            return
        if outcome is SynOutcome.OPEN:
            port.blocked.pop(syn.path, None)
            port.was_open, port.unreachable, port.closed_since = True, False, inf
        inquiry.listening |= answer is not None and answer.listening
        if syn != inquiry.syn:
            inquiry.others[syn.path] = outcome
            self._compare_paths(inquiry, port, paths, now)
        elif outcome not in (SynOutcome.OPEN, port.blocked.get(syn.path)):
            self._count_failure(inquiry, port, outcome, paths, now)
        if self._inquiry is not None and SynOutcome.RESET not in inquiry.failures and not port.unreachable:
            # Send the next SYN without the usual pause, because dropped SYNs do not count towards the rate limit of the
            # peer's firewall. If the port fails on all paths, keep the pause, because that rate limit may be the cause.
            self._not_before = now

    def _compare_paths(self, inquiry: _Inquiry, port: _PortState, paths: PeerPathHealth, now: float) -> None:
        others = inquiry.others.values()
        if SynOutcome.OPEN in others or len(others) + 1 < sum(map(paths.is_alive, paths.health)):
            self._inquiry = inquiry
        elif not inquiry.listening and SynOutcome.RESET in (*others, *inquiry.failures):
            port.closed_since = min(port.closed_since, now)
            port.blocked = {path: outcome for path, outcome in port.blocked.items() if outcome is not SynOutcome.RESET}
        elif port.blocked:
            # The port was already found blocked on one path, and now fails on the other paths too. Keep testing, so
            # that a few lost SYNs cannot erase the earlier result.
            self._inquiry = inquiry
        else:
            port.unreachable = True
            if inquiry.listening and not port.filtered:
                self._inquiry = inquiry

    def _count_failure(
        self, inquiry: _Inquiry, port: _PortState, outcome: SynOutcome, paths: PeerPathHealth, now: float
    ) -> None:
        path = inquiry.syn.path
        if sum(map(paths.is_alive, paths.health)) == 1:
            exists = inquiry.listening or (port.was_open and outcome is not SynOutcome.RESET)
            if not exists or port.unreachable or len(paths.health) == 1:
                if outcome is SynOutcome.RESET:
                    port.blocked.pop(path, None)
                return
        lossy = paths.health[path].lossy or paths.health[paths.current].lossy
        needed = _REFUSED if outcome is not SynOutcome.UNANSWERED else _UNANSWERED_WITH_LOSS if lossy else _UNANSWERED
        inquiry.failures[outcome] += 1
        if inquiry.failures[outcome] < needed:
            self._inquiry = inquiry
            if inquiry.failures[outcome] in (1, needed - 2):
                inquiry.checkpoint = now
            if inquiry.failures[outcome] == needed - 1:
                # Before the last SYN, test the port on the other paths again. The service may have hung or stopped
                # since it last answered there, and then this path is not to blame.
                inquiry.others.clear()
        elif not inquiry.others or SynOutcome.OPEN in inquiry.others.values():
            port.blocked[path] = outcome
        else:
            port.blocked, port.unreachable, port.filtered = {}, True, inquiry.listening

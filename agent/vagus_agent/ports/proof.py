"""Which of a peer's ports to probe next, and when a port counts as blocked on a path.

A SYN leaves by the path under test. Its reply returns by the peer's own route, so a failure says nothing unless both
that path and the current one are alive. A failure starts an inquiry:

    do both links still answer? ─► try the other paths ─► repeat the SYN ─► links and other paths again ─► one last SYN

| on the other paths the port is | result |
| --- | --- |
| open | blocked |
| closed: the service is stopped | unchanged |
| failing too | unreachable everywhere, which counts against no path |
| not testable: they are dead | blocked, if the service is known to exist and was not unreachable everywhere |

One accepted SYN ends the inquiry and clears the finding.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from math import inf
from typing import Final, NamedTuple

from vagus_protocol.ports import Answer

EVERY_S: Final = 60.0
# On metered paths, and for ssh, which often has a strict rate limit.
RARELY_S: Final = 300.0
_SSH: Final = 22
# A blocked port is probed this many times as often, so that a fix shows soon.
_SOONER: Final = 3
# Between SYNs to one peer. `ufw limit` refuses the sixth connection in 30 s, counted over all limited ports.
SPACING_S: Final = 10.0
# Longer than a day, for nightly jobs.
REMEMBER_S: Final = 25 * 3600.0
# For a port on which nothing listens any more.
_REMEMBER_CLOSED_S: Final = 600.0
MOST_PORTS: Final = 32
# Failures in a row that are no accident. At 15 % loss, 8 unanswered SYNs happen once in 4 million tries; at 50 %, 24
# once in 17 million.
_UNANSWERED, _UNANSWERED_WITH_LOSS, _REFUSED = 8, 24, 3


class Outcome(StrEnum):
    OPEN = "open"
    # A stopped service, or REJECT with tcp-reset.
    RESET = "reset"
    # DROP, loss, or REJECT with ICMP: the kernel rate-limits those messages, so they are not relied on.
    UNANSWERED = "unanswered"
    # By this node's own firewall.
    DENIED = "denied"


class Target(NamedTuple):
    source: str
    address: str
    port: int


class Syn(NamedTuple):
    target: Target
    path: str


class Health(NamedTuple):
    """A link, according to its UDP probes."""

    alive: bool
    last_reply: float
    lossy: bool = False
    metered: bool = False


class Paths(NamedTuple):
    """All paths to the peer, and the one that carries its traffic."""

    health: Mapping[str, Health]
    current: str

    def alive(self, path: str) -> bool:
        return path in self.health and self.health[path].alive

    def testable(self, path: str) -> bool:
        return self.alive(path) and self.alive(self.current)


class Remembered(NamedTuple):
    """What survives a restart."""

    target: Target
    was_open: bool
    unreachable: bool
    blocked: dict[str, Outcome]


@dataclass(slots=True)
class _Port:
    used: float
    was_open: bool = False
    unreachable: bool = False
    blocked: dict[str, Outcome] = field(default_factory=dict)
    probed: dict[str, float] = field(default_factory=dict)
    closed_since: float = inf
    # Unreachable beyond doubt, although the service listens.
    filtered: bool = False
    active: bool = False


@dataclass(slots=True)
class _Inquiry:
    syn: Syn
    failures: Counter[Outcome] = field(default_factory=Counter)
    others: dict[str, Outcome] = field(default_factory=dict)
    # It waits until both links have answered after this time.
    checkpoint: float = -inf
    listening: bool = False


class PortProof:
    """For one peer. Send what `next` returns, and pass the result to `record` before asking again."""

    def __init__(self, remembered: Iterable[Remembered], now: float) -> None:
        self._ports = {one.target: _Port(now, one.was_open, one.unreachable, dict(one.blocked)) for one in remembered}
        self._inquiry: _Inquiry | None = None
        self._not_before = now

    @property
    def in_use(self) -> bool:
        return bool(self._ports)

    def remembered(self) -> list[Remembered]:
        ports = sorted(self._ports.items())
        return [Remembered(key, one.was_open, one.unreachable, dict(one.blocked)) for key, one in ports]

    def blocked(self, path: str) -> dict[Target, Outcome]:
        return {target: port.blocked[path] for target, port in self._ports.items() if path in port.blocked}

    def filtered(self) -> list[Target]:
        """In use now, and no path takes new connections."""
        return [target for target, port in self._ports.items() if port.filtered and port.active]

    def use(self, targets: Iterable[Target], current: str, now: float) -> None:
        """`targets`: in use now, the most important first."""
        in_use = {target: self._ports.get(target) or _Port(now) for target in targets}
        for port in self._ports.values():
            port.active = False
        for port in in_use.values():
            port.used, port.active = now, True
        earlier = [
            (target, port)
            for target, port in self._ports.items()
            if target not in in_use
            and now - port.closed_since < _REMEMBER_CLOSED_S
            # Where it is blocked on the current path, the lack of connections means nothing.
            and (now - port.used < REMEMBER_S or current in port.blocked)
        ]
        earlier.sort(key=lambda item: (not item[1].blocked, -item[1].used))
        self._ports = dict([*in_use.items(), *earlier][:MOST_PORTS])

    def reprove(self, path: str) -> None:
        for port in self._ports.values():
            port.probed.pop(path, None)

    def awaits(self, paths: Paths) -> set[str]:
        """The paths whose next UDP reply the inquiry waits for."""
        inquiry = self._inquiry
        if inquiry is None or not paths.testable(inquiry.syn.path):
            return set()
        return {one for one in (inquiry.syn.path, paths.current) if paths.health[one].last_reply <= inquiry.checkpoint}

    def next(self, paths: Paths, now: float) -> Syn | None:
        if self._inquiry and not (self._inquiry.syn.target in self._ports and paths.testable(self._inquiry.syn.path)):
            self._inquiry = None
        if now < self._not_before or self.awaits(paths):
            return None
        testable = sorted(filter(paths.testable, paths.health), key=lambda path: path == paths.current)
        if (inquiry := self._inquiry) is not None:
            untried = [path for path in testable if path != inquiry.syn.path and path not in inquiry.others]
            return Syn(inquiry.syn.target, untried[0]) if untried else inquiry.syn
        candidates = (Syn(target, path) for path in testable for target in self._ports)
        first = min(candidates, key=lambda syn: self._due(syn, paths), default=None)
        return first if first is not None and self._due(first, paths) <= now else None

    def _due(self, syn: Syn, paths: Paths) -> float:
        port = self._ports[syn.target]
        interval = RARELY_S if paths.health[syn.path].metered or syn.target.port == _SSH else EVERY_S
        return port.probed.get(syn.path, -inf) + (interval / _SOONER if syn.path in port.blocked else interval)

    def record(self, syn: Syn, outcome: Outcome | None, answer: Answer | None, paths: Paths, now: float) -> None:
        """`outcome`: None if the SYN could not be sent. `answer`: what the peer said after a failure, if anything."""
        self._not_before = now + SPACING_S
        inquiry, self._inquiry = self._inquiry or _Inquiry(syn), None
        if (port := self._ports.get(syn.target)) is None:
            return
        port.probed[syn.path] = now
        excused = answer is not None and (answer.overloaded or not paths.alive(answer.route))
        if outcome is None or excused or not paths.testable(syn.path):
            return
        stopped = answer is not None and not answer.listening
        if stopped or outcome is Outcome.OPEN:
            port.filtered = False
        if stopped and outcome is Outcome.RESET:
            port.blocked.pop(syn.path, None)
            port.closed_since = min(port.closed_since, now)
            return
        if outcome is Outcome.OPEN:
            port.blocked.pop(syn.path, None)
            port.was_open, port.unreachable, port.closed_since = True, False, inf
        inquiry.listening |= answer is not None and answer.listening
        if syn != inquiry.syn:
            inquiry.others[syn.path] = outcome
            self._compare(inquiry, port, paths, now)
        elif outcome not in (Outcome.OPEN, port.blocked.get(syn.path)):
            self._count(inquiry, port, outcome, paths, now)
        if self._inquiry is not None and Outcome.RESET not in inquiry.failures and not port.unreachable:
            # What one path drops counts towards no rate limit. What fails everywhere may have hit one.
            self._not_before = now

    def _compare(self, inquiry: _Inquiry, port: _Port, paths: Paths, now: float) -> None:
        others = inquiry.others.values()
        if Outcome.OPEN in others or len(others) + 1 < sum(map(paths.alive, paths.health)):
            self._inquiry = inquiry
        elif not inquiry.listening and Outcome.RESET in (*others, *inquiry.failures):
            port.closed_since = min(port.closed_since, now)
            port.blocked = {path: how for path, how in port.blocked.items() if how is not Outcome.RESET}
        elif port.blocked:
            # Withdrawing a finding takes as much evidence as making one.
            self._inquiry = inquiry
        else:
            port.unreachable = True
            if inquiry.listening and not port.filtered:
                self._inquiry = inquiry

    def _count(self, inquiry: _Inquiry, port: _Port, outcome: Outcome, paths: Paths, now: float) -> None:
        path = inquiry.syn.path
        if sum(map(paths.alive, paths.health)) == 1:
            exists = inquiry.listening or (port.was_open and outcome is not Outcome.RESET)
            if not exists or port.unreachable or len(paths.health) == 1:
                if outcome is Outcome.RESET:
                    port.blocked.pop(path, None)
                return
        lossy = paths.health[path].lossy or paths.health[paths.current].lossy
        needed = _REFUSED if outcome is not Outcome.UNANSWERED else _UNANSWERED_WITH_LOSS if lossy else _UNANSWERED
        inquiry.failures[outcome] += 1
        if inquiry.failures[outcome] < needed:
            self._inquiry = inquiry
            if inquiry.failures[outcome] in (1, needed - 2):
                inquiry.checkpoint = now
            if inquiry.failures[outcome] == needed - 1:
                # The service may have hung or stopped since the first comparison.
                inquiry.others.clear()
        elif not inquiry.others or Outcome.OPEN in inquiry.others.values():
            port.blocked[path] = outcome
        else:
            port.blocked, port.unreachable, port.filtered = {}, True, inquiry.listening

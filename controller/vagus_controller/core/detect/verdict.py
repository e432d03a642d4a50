"""A detector's finding, and the two helpers that keep findings from flapping."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from vagus_controller.records import Severity
from vagus_protocol.messages import Relay

# `stuck`: a pair that must move and cannot, or could not in its last drill; found by the failover policy, no detector
Kind = Literal["liveness", "controller", "link", "quorum", "load", "machine", "store", "stuck", "certificate"]
# From good to bad.
RANK: Final = (Severity.OK, Severity.INFO, Severity.UNKNOWN, Severity.WARNING, Severity.CRITICAL)
# A state that stays unknown for this long becomes a warning: by default no channel receives "unknown".
UNKNOWN_S: Final = 60.0


class Facts(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """What a verdict rests on, for whoever decides by it or writes another text: nobody reads its reason. `brief`: the
    reason in a few words, without figures that change all the time. `remedy`: what to do, where the detector knows the
    cause; `brief` then names that cause. `problems`: stable codes, where one state can stand for several."""

    brief: str = ""
    remedy: str = ""
    problems: tuple[str, ...] = ()


class ControllerFacts(Facts, frozen=True, gc=False, kw_only=True):
    """Of one without contact: whether it has a session with its broker."""

    has_session: bool = True


class LinkFacts(Facts, frozen=True, gc=False, kw_only=True):
    """`step`: the usual round trip and the present one, in seconds, while that is far above it. `relays`: who
    relays the link, or did when it last worked."""

    relay: Relay | None = None
    relays: tuple[str, ...] = ()
    step: tuple[float, float] | None = None
    # Unproven, and its agents are still waiting for the first reply.
    starting: bool = False
    # For a primary path that is not healthy: the ends whose traffic is not known to survive a move completely.
    unproven_ends: tuple[str, ...] = ()


class LoadFacts(Facts, frozen=True, gc=False, kw_only=True):
    """`kinds`: what the spike comes of, see `kinds.py`; `takers`: the processes that take the CPU."""

    load: float
    kinds: tuple[str, ...]
    takers: tuple[str, ...] = ()


class QuorumFacts(Facts, frozen=True, gc=False, kw_only=True):
    """`leader_changes`: while it churns, and `unexplained`: nothing that we know makes them. `stopped`, `stuck`,
    `unheard`: members. `unmoved`: in words, that they use addresses that cannot fail over. `alone`: all that is wrong
    is of etcd's data, certificates or addresses, which no node, link or load explains."""

    leader_changes: int = 0
    unexplained: bool = False
    stopped: tuple[str, ...] = ()
    stuck: tuple[str, ...] = ()
    unheard: tuple[str, ...] = ()
    unmoved: str = ""
    alone: bool = False
    # `brief` and `remedy` describe a finding, such as an alarm, that is more serious than the state.
    finding_leads: bool = False
    # The less serious problems, each with its remedy.
    others: tuple[str, ...] = ()
    # What the findings mean for etcd's clients; "" if nothing specific is known.
    impact: str = ""
    # The kinds of the alarms with which etcd refuses writes.
    write_alarms: tuple[str, ...] = ()
    # The members that the kernel has probably killed for lack of memory.
    oom_killed: tuple[str, ...] = ()
    # How long an ordinary election can take with the cluster's timers.
    election_limit_s: float = 0.0


_NO_FACTS: Final = Facts()


class Verdict(msgspec.Struct, frozen=True, gc=False):
    """`subject`: a node, "a--b/path", or the fleet's or controller's name. `since`: monotonic seconds of its state."""

    kind: Kind
    subject: str
    state: str
    severity: Severity
    reason: str
    evidence: tuple[str, ...]
    since: float
    facts: Facts = _NO_FACTS


def follow(
    previous: Verdict | None,
    kind: Kind,
    subject: str,
    state: str,
    severity: Severity,
    reason: str,
    evidence: tuple[str, ...],
    now: float,
    facts: Facts = _NO_FACTS,
) -> Verdict:
    """The verdict after `previous`: `since` stays while the state does, and an unchanged verdict is the same object."""
    if previous is None or previous.state != state:
        return Verdict(kind, subject, state, severity, reason, evidence, now, facts)
    verdict = Verdict(kind, subject, state, severity, reason, evidence, previous.since, facts)
    return previous if verdict == previous else verdict


class Hysteresis:
    """A condition that counts after `enter_s` seconds of it, and ends after `leave_s` seconds of its end.

    Sampled and leaky: the time between two samples that both show the condition is evidence; a sample without it takes
    its own step away instead of all, so a noisy condition is still found and a burst shorter than `enter_s` is not.
    """

    __slots__ = ("_evidence_s", "_last", "_shown", "active", "enter_s", "leave_s")

    def __init__(self, enter_s: float, leave_s: float) -> None:
        self.enter_s = enter_s
        self.leave_s = leave_s
        self.active = False
        self._evidence_s = 0.0
        self._last: float | None = None
        self._shown = False

    def update(self, entering: bool, leaving: bool, now: float) -> bool:
        """Take one sample; `entering` and `leaving` may both be false (between two thresholds). Returns `active`."""
        step = 0.0 if self._last is None else max(0.0, now - self._last)
        self._last = now
        shown = leaving if self.active else entering
        if shown:
            if self._shown:
                self._evidence_s += step
            if self._evidence_s >= (self.leave_s if self.active else self.enter_s):
                self.active = not self.active
                self._evidence_s = 0.0
                shown = False
        elif self._evidence_s:
            self._evidence_s = max(0.0, self._evidence_s - step)
        self._shown = shown
        return self.active

    def forget(self) -> None:
        """Drop the evidence gathered so far: the samples had a gap."""
        self._evidence_s = 0.0
        self._last = None
        self._shown = False

"""Defines verdicts (a detector's conclusion about a node, a link or etcd), and helpers that keep them stable."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from vagus_controller.models.records import Severity
from vagus_protocol.messages import Relay

# "stuck" marks a pair that must fail over and cannot, or that failed its last drill. It comes from the failover policy,
# not from a detector.
VerdictKind = Literal["liveness", "controller", "link", "quorum", "load", "machine", "store", "stuck", "certificate"]
# Seconds after which the severity "unknown" is raised to "warning". By default, "unknown" sends no notification, so a
# lasting unknown state would go unnoticed.
UNKNOWN_S: Final = 60.0


class Facts(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """The structured data behind a verdict. Code uses these fields and never parses the verdict's reason.

    `brief` is the reason in a few words, without numbers that change constantly. `remedy` tells the operator what to do
    if the detector knows the cause; `brief` then names that cause. If one state covers several different problems,
    `problems` holds a stable code for each one that is present.
    """

    brief: str = ""
    remedy: str = ""
    problems: tuple[str, ...] = ()


class ControllerFacts(Facts, frozen=True, gc=False, kw_only=True):
    """Facts about a controller that receives no reports. `has_session` is true if it is connected to its broker."""

    has_session: bool = True


class LinkFacts(Facts, frozen=True, gc=False, kw_only=True):
    """Facts about a link.

    `step` holds the usual and the current round-trip time in seconds, while the current value is far above the usual
    one. `relays` names the relays that carry the link, or carried it when it last worked.
    """

    relay: Relay | None = None
    relays: tuple[str, ...] = ()
    step: tuple[float, float] | None = None
    # True if the link is new, and its agents are still waiting for the first reply to a probe.
    starting: bool = False
    # The nodes of the pair whose traffic is not known to survive a move completely. This is set only if the link is on
    # the primary path and is not healthy.
    unproven_ends: tuple[str, ...] = ()


class LoadFacts(Facts, frozen=True, gc=False, kw_only=True):
    """Facts about a load spike.

    `kinds` lists the causes of the spike (see `load/causes.py`). `takers` names the processes that use the most CPU.
    """

    load: float
    kinds: tuple[str, ...]
    takers: tuple[str, ...] = ()


class QuorumFacts(Facts, frozen=True, gc=False, kw_only=True):
    """Facts about the etcd quorum.

    `leader_changes` counts recent elections while the leader keeps changing, and `unexplained` is true if no known
    fault causes them. `stopped`, `stuck` and `unheard` name the members that are not running, that hang, and whose
    state is not known. `unmoved` is a sentence about members whose addresses cannot fail over. `alone` is true if all
    problems concern etcd's own data, certificates or addresses, so that no node, link or load spike explains them.
    """

    leader_changes: int = 0
    unexplained: bool = False
    stopped: tuple[str, ...] = ()
    stuck: tuple[str, ...] = ()
    unheard: tuple[str, ...] = ()
    unmoved: str = ""
    alone: bool = False
    # True if `brief` and `remedy` describe a finding, such as an alarm, that is more serious than the quorum's state.
    finding_leads: bool = False
    # The less serious problems, each with its remedy.
    others: tuple[str, ...] = ()
    # What the findings mean for etcd's clients; "" if nothing specific is known.
    impact: str = ""
    # The kinds of active alarms that make etcd refuse writes.
    write_alarms: tuple[str, ...] = ()
    # The etcd members that the kernel has probably killed for lack of memory.
    oom_killed: tuple[str, ...] = ()
    # How long an ordinary election can take with the cluster's timers.
    election_limit_s: float = 0.0


_NO_FACTS: Final = Facts()


class Verdict(msgspec.Struct, frozen=True, gc=False):
    """A detector's conclusion about one subject.

    `subject` is a node name, a link ("a--b/path"), or the name of the fleet or controller. `since` is the monotonic
    time at which the current state began.
    """

    kind: VerdictKind
    subject: str
    state: str
    severity: Severity
    reason: str
    evidence: tuple[str, ...]
    since: float
    facts: Facts = _NO_FACTS


def next_verdict(
    previous: Verdict | None,
    kind: VerdictKind,
    subject: str,
    state: str,
    severity: Severity,
    reason: str,
    evidence: tuple[str, ...],
    now: float,
    facts: Facts = _NO_FACTS,
) -> Verdict:
    """Return the verdict that succeeds `previous`.

    `since` is kept while the state stays the same. If nothing changed, `previous` itself is returned.
    """
    if previous is None or previous.state != state:
        return Verdict(kind, subject, state, severity, reason, evidence, now, facts)
    verdict = Verdict(kind, subject, state, severity, reason, evidence, previous.since, facts)
    return previous if verdict == previous else verdict


class Hysteresis:
    """Debounces a condition: active after `enter_s` seconds of evidence, inactive after `leave_s` seconds against it.

    The time between two consecutive samples that both show the condition counts as evidence. A sample without the
    condition subtracts only its own interval instead of resetting the total. A noisy condition is therefore still
    detected, while a burst shorter than `enter_s` is not.
    """

    __slots__ = ("_evidence_s", "_sampled_at", "_was_present", "active", "enter_s", "leave_s")

    def __init__(self, enter_s: float, leave_s: float) -> None:
        self.enter_s = enter_s
        self.leave_s = leave_s
        self.active = False
        self._evidence_s = 0.0
        self._sampled_at: float | None = None
        self._was_present = False

    def update(self, entering: bool, leaving: bool, now: float) -> bool:
        """Add one sample and return `active`.

        `entering` and `leaving` are both false while the value lies between the two thresholds.
        """
        step = 0.0 if self._sampled_at is None else max(0.0, now - self._sampled_at)
        self._sampled_at = now
        present = leaving if self.active else entering
        if present:
            if self._was_present:
                self._evidence_s += step
            if self._evidence_s >= (self.leave_s if self.active else self.enter_s):
                self.active = not self.active
                self._evidence_s = 0.0
                present = False
        elif self._evidence_s:
            self._evidence_s = max(0.0, self._evidence_s - step)
        self._was_present = present
        return self.active

    def reset(self) -> None:
        """Discard the evidence gathered so far. Call this when samples have been missing for a while."""
        self._evidence_s = 0.0
        self._sampled_at = None
        self._was_present = False

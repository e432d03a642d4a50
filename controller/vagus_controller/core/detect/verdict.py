"""Defines verdicts. A verdict is a detector's conclusion about a node, a link or etcd.

The helpers in this module keep a verdict from changing with every measurement.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Final, Literal, NamedTuple

import msgspec

from vagus_controller.core.detect.subject import LinkId, NodeFault, Subject, as_link
from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.models.records import Severity

# After this many seconds, the severity "unknown" is raised to "warning". By default, "unknown" sends no notification,
# so nobody would notice a state that stays unknown.
UNKNOWN_S: Final = 60.0


class Facts(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """The structured data behind a verdict. Code uses these fields and never parses the verdict's reason.

    `brief` is the reason in a few words, without numbers that change constantly. If the detector knows the cause of the
    problem, `brief` names the cause and `remedy` describes the fix. Some states can stand for several different
    problems. For such a state, `problems` holds a stable code for each current problem.
    """

    brief: str = ""
    remedy: str = ""
    problems: tuple[str, ...] = ()
    # The state of the node in a word or two, if the verdict's state does not already stand for one.
    label: str = ""

    @property
    def outline(self) -> object:
        """The facts that an incident's text depends on, without measurements that change constantly."""
        return self.problems, self.brief, self.remedy


class ControllerFacts(Facts, frozen=True, gc=False, kw_only=True):
    """Facts about a controller that has lost its broker, its line or its contact with the fleet."""

    title: str = ""


class LivenessFacts(Facts, frozen=True, gc=False, kw_only=True):
    # True if the controller or the agent has only just connected to the broker, and a report may still come in time.
    awaited: bool = False
    # The node that now reports from the same board.
    successor: str = ""


def successor_of(facts: Facts) -> str:
    return facts.successor if isinstance(facts, LivenessFacts) else ""


class LockoutKind(StrEnum):
    EXPIRED = "tailscale-key-expired"
    LOGGED_OUT = "tailscale-logged-out"
    NOT_APPROVED = "tailscale-not-approved"
    REMOVED = "tailscale-removed"


class Lockout(NamedTuple):
    """A node that the tailnet has locked out, on purpose or by accident."""

    node: str
    kind: LockoutKind
    # Whether any peer admits only vagus' own ports from the node.
    is_refused: bool = False


class RepairableFacts(Facts, frozen=True, gc=False, kw_only=True):
    """Facts about a problem that a restart of tailscaled may end."""

    # The nodes whose tailscaled is at fault and that allow restarts, but for which vagus plans none.
    unrepaired: tuple[str, ...] = ()
    # Those whose tailscaled vagus is about to restart, or is restarting.
    awaiting_restart: tuple[str, ...] = ()

    @property
    def stuck_tailscaled(self) -> tuple[str, ...]:
        return self.unrepaired + self.awaiting_restart


class LinkFacts(RepairableFacts, frozen=True, gc=False, kw_only=True):
    """Facts about a link.

    `relays` names the relays that carry the link now, or that carried the link when it last worked.
    """

    relays: tuple[str, ...] = ()
    # True if the link is new or an agent has just started, and its probes need time to get their first reply.
    starting: bool = False
    # The nodes of the pair that might lose some of their traffic if the pair moved to another path. This field is set
    # only for an unhealthy link on the primary path.
    unproven_ends: tuple[str, ...] = ()
    # The forwarded traffic that is known to be lost after such a move. Set under the same condition.
    lost_in_a_move: tuple[UnprotectedAt, ...] = ()
    # For a link that is down: the codes of the known causes, and (node, UDP port) for each end whose tunnel has a
    # public endpoint.
    obstacles: tuple[str, ...] = ()
    public_ports: tuple[tuple[str, int], ...] = ()
    # The nodes of the pair that are locked out of the tailnet, if that is why the link is down.
    lockouts: tuple[Lockout, ...] = ()
    # The nodes of the pair whose tailscaled does not answer their agent, if that is why the link is down.
    hung_tailscaled: tuple[str, ...] = ()
    # The same for a tailscaled that has forgotten its peers.
    forgetful_tailscaled: tuple[str, ...] = ()
    # The same for a tailscaled that runs, but carries nothing to any peer.
    trafficless_tailscaled: tuple[str, ...] = ()
    # Tailscale's relays, if the pair has always depended on them and nothing else explains why the link is down.
    failed_relays: tuple[str, ...] = ()
    # For a lossy link: each node of the pair, with its site.
    sites: tuple[tuple[str, str], ...] = ()
    # True if the link became slow or lossy while one of its nodes was overloaded.
    has_busy_end: bool = False
    # True if the link's state is unknown because one end has no agent. See `link/sight.py`.
    lacks_agent: bool = False
    # True if the link last stopped being slow only because its higher round-trip time became the usual one.
    has_adapted: bool = False

    @property
    def outline(self) -> object:
        return super().outline, self.unproven_ends, self.lockouts

    @property
    def stuck_tailscaled(self) -> tuple[str, ...]:
        return self.hung_tailscaled + self.forgetful_tailscaled + self.trafficless_tailscaled


def expired_keys(facts: Iterable[Facts]) -> list[str]:
    """Return the nodes whose Tailscale key has expired on its date. Links with any other lockout do not count."""
    routine = (
        lockouts
        for lockouts in map(lockouts_of, facts)
        if all(each.kind is LockoutKind.EXPIRED and not each.is_refused for each in lockouts)
    )
    return sorted({each.node for lockouts in routine for each in lockouts})


def common_site(facts: Iterable[Facts]) -> tuple[str, set[str]]:
    """Return the one site that all these lossy links have an end in, and its nodes among them, or ("", set())."""
    ends = [dict(each.sites) if isinstance(each, LinkFacts) else {} for each in facts]
    shared = set.intersection(*(set(each.values()) for each in ends)) - {""} if ends else set()
    if len(shared) != 1 or all(set(each.values()) == shared for each in ends):
        return "", set()
    return min(shared), {node for each in ends for node, site in each.items() if site in shared}


def lockouts_of(facts: Facts) -> tuple[Lockout, ...]:
    return facts.lockouts if isinstance(facts, LinkFacts) else ()


def stuck_tailscaled(facts: Facts) -> tuple[str, ...]:
    return facts.stuck_tailscaled if isinstance(facts, RepairableFacts) else ()


def awaiting_restart(facts: Facts) -> tuple[str, ...]:
    return facts.awaiting_restart if isinstance(facts, RepairableFacts) else ()


def unrepaired(facts: Facts) -> tuple[str, ...]:
    return facts.unrepaired if isinstance(facts, RepairableFacts) else ()


class LoadFacts(Facts, frozen=True, gc=False, kw_only=True):
    """Facts about a load spike.

    `kinds` lists the causes of the spike (see `load/causes.py`). `takers` names the processes that use the most CPU.
    `subsiding` is true if the load is back to normal, but not yet for long enough to end the spike. `is_lasting` is
    true once the spike has lasted so long that the load may be a new, intended workload. `per_core` is
    the spike's highest sustained load per core. `problems` gains a code whenever the load becomes much higher.
    """

    load: float
    kinds: tuple[str, ...]
    takers: tuple[str, ...] = ()
    # How much the causes explain (see `causes.weight`). An incident keeps the explanation with the highest weight.
    weight: float = 0.0
    subsiding: bool = False
    is_lasting: bool = False
    per_core: float = 0.0

    @property
    def outline(self) -> object:
        causes = {*self.kinds, *self.takers} - {"process", "cpu"}
        # The peak counts in steps of half a task per core.
        return self.problems, self.is_lasting, self.subsiding, int(2 * self.per_core), causes or super().outline


class AcceptedLoad(Facts, frozen=True, gc=False, kw_only=True):
    """Marks a normal load whose last spike did not subside, but became the usual load."""


QuorumDoubt = Literal["", "majority", "margin"]


class QuorumFacts(Facts, frozen=True, gc=False, kw_only=True):
    """Facts about the etcd quorum.

    - `leader_changes` is the number of recent elections. It is set only while the leader keeps changing.
    - `unexplained` is true if no known fault explains those elections.
    - `stopped` names the members that are not running.
    - `stuck` names the members that hang.
    - `unheard` names the members whose state is unknown.
    - `unmoved` is a sentence about the members whose addresses cannot fail over.
    - `alone` is true if all problems concern etcd's own data, certificates or addresses. No failed node, failed link or
      load spike can explain such problems.
    """

    leader_changes: int = 0
    unexplained: bool = False
    stopped: tuple[str, ...] = ()
    stuck: tuple[str, ...] = ()
    unheard: tuple[str, ...] = ()
    unmoved: str = ""
    alone: bool = False
    # True if `brief` and `remedy` describe another etcd problem, such as an alarm, instead of the quorum's state. This
    # happens when the other problem is more serious.
    finding_leads: bool = False
    # Descriptions of the remaining problems, which are less serious than the one in `brief`. Each includes a remedy.
    others: tuple[str, ...] = ()
    # How problems such as an alarm or a nearly full database affect etcd's clients; "" if nothing specific is known.
    impact: str = ""
    # The kinds of active alarms that make etcd refuse writes.
    write_alarms: tuple[str, ...] = ()
    # The etcd members that the kernel has probably killed for lack of memory.
    oom_killed: tuple[str, ...] = ()
    # The members whose node reports, but has no etcd any more.
    uninstalled: tuple[str, ...] = ()
    # A clause for each reason why voting members do not count towards the quorum.
    member_problems: tuple[str, ...] = ()
    # Whether any voting member is known to run.
    has_running_member: bool = False
    # Whether the members' names show that etcd is embedded in k3s.
    is_k3s: bool = False
    # What vagus cannot see: a "majority" that may still be together, or the members that would give a "margin".
    doubt: QuorumDoubt = ""
    # How long an ordinary election can take with the cluster's timers.
    election_limit_s: float = 0.0

    @property
    def outline(self) -> object:
        return (
            super().outline,
            self.finding_leads,
            self.write_alarms,
            self.oom_killed,
            self.doubt,
            self.has_running_member,
        )


_NO_FACTS: Final = Facts()
_PROBLEMS: Final = (Severity.WARNING, Severity.CRITICAL)


class Verdict(msgspec.Struct, frozen=True, gc=False):
    """A detector's conclusion about one subject.

    `assessment/kinds.py` lists the kinds. `since` is the monotonic time at which the current state began. A machine has
    a verdict for each of its faults.
    """

    kind: str
    about: Subject
    state: str
    severity: Severity
    reason: str
    evidence: tuple[str, ...]
    since: float
    facts: Facts = _NO_FACTS

    @property
    def key(self) -> tuple[str, Subject]:
        return self.kind, self.about

    @property
    def subject(self) -> str:
        """The name of the node, link, pair, controller or fleet that has the problem."""
        return self.about.node if isinstance(self.about, NodeFault) else str(self.about)

    @property
    def link(self) -> LinkId:
        return as_link(self.about)


def next_verdict(
    previous: Verdict | None,
    kind: str,
    subject: Subject,
    state: str,
    severity: Severity,
    reason: str,
    evidence: tuple[str, ...],
    now: float,
    facts: Facts = _NO_FACTS,
) -> Verdict:
    """Return the verdict that replaces `previous`.

    The new verdict keeps the `since` time of `previous`, unless the state has changed or a problem has begun. If
    nothing at all has changed, return the `previous` object itself.
    """
    if previous is None or previous.state != state or (previous.severity is Severity.OK and severity in _PROBLEMS):
        return Verdict(kind, subject, state, severity, reason, evidence, now, facts)
    verdict = Verdict(kind, subject, state, severity, reason, evidence, previous.since, facts)
    return previous if verdict == previous else verdict


class Hysteresis:
    """Turns noisy samples of a condition into a stable flag, `active`.

    The flag turns on after `enter_s` seconds of evidence that the condition holds. The flag turns off after `leave_s`
    seconds of evidence that the condition has ended.

    When two samples in a row support the change, the time between them is added to the evidence. When a sample does not
    support the change, the time since the previous sample is subtracted. One such sample does not reset the evidence to
    zero. A noisy condition is therefore still detected, but a burst shorter than `enter_s` is not.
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

        `entering` is true if the sample passes the threshold for turning on. `leaving` is true if the sample passes the
        threshold for turning off. Both are false for a sample between the two thresholds.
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

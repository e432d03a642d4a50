"""Data types for operators' requests and for the controller's records.

There are four kinds of record:

  - A plan moves the traffic of many pairs to another path.
  - A drill rehearses a failover.
  - An incident groups the problems that have the same cause.
  - A ledger entry logs a decision or a command.

The core, the history, the API and vagusctl share these types. Fields named `*_s` are ages or durations in seconds.
Fields named `at` are Unix timestamps, used only for display.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal

from msgspec import Struct

from vagus_controller.models.row_facts import SettingsFacts
from vagus_controller.models.spans import Span
from vagus_protocol.severity import Severity as Severity

# Limits on operators' requests: the duration of a pause in seconds, and the length of a reason.
MIN_PAUSE_S: Final = 1.0
MAX_PAUSE_S: Final = 30 * 86_400.0
MAX_REASON_LENGTH: Final = 1000

# The part of the fleet that a fault affects. "sites" means the links between two sites.
FaultScope = Literal["pair", "node", "site", "sites", "fleet"]


class View(Struct, frozen=True, kw_only=True, gc=False):
    """Base class for the API's JSON objects.

    A large fleet needs very many of these objects, and they never form reference cycles. `gc=False` therefore saves the
    garbage collector the work of tracking them.
    """


# The severities from least to most serious.
SEVERITY_ORDER: Final = (Severity.OK, Severity.INFO, Severity.UNKNOWN, Severity.WARNING, Severity.CRITICAL)


def rank(severity: Severity) -> int:
    return SEVERITY_ORDER.index(severity)


def worst(severities: Iterable[Severity]) -> Severity:
    return max(severities, key=rank, default=Severity.OK)


class LastDrill(View, frozen=True, kw_only=True):
    """The result of a pair's last drill (a rehearsed failover and failback).

    `at` is a Unix timestamp, or 0 if unknown. `words` describes the result. `gap_s` is the longest traffic interruption
    that either node measured during failover or failback. `gap_s` is 0 if the interruption was too short to measure,
    and None if nothing was measured or the drill failed. `unfit` is true if the drill failed because the standby path
    did not carry traffic.
    """

    at: float
    ok: bool
    words: str
    gap_s: float | None
    unfit: bool = False


class PauseView(View, frozen=True, kw_only=True):
    id: int
    scope: Literal["fleet", "site", "node"]
    target: str
    reason: str
    who: str
    expires_s: float


class StepView(View, frozen=True, kw_only=True):
    """The move of one pair within a plan.

    `state` is "waits", "on trial" (both ends are still testing the new path), "confirmed", "rolled back", "refused",
    "not begun" or "taken out" (superseded by another move). `reason` gives the details.
    """

    pair: str
    was: str
    path: str
    state: str
    reason: str


class StageView(View, frozen=True, kw_only=True):
    """A group of pairs that move together. The next stage begins when all of their moves are confirmed."""

    steps: tuple[StepView, ...]


class PlanView(View, frozen=True, kw_only=True):
    """A plan that moves pairs in stages.

    `id` is 0 if nothing ran. `what` describes the plan. `outcome` explains why the plan stopped, or is "". `checks`
    lists the plan's preconditions and their results. In a dry run, `stops` says why the plan would be refused.
    `skipped` lists the requested pairs that need no move, with the reason.
    """

    id: int
    who: str
    what: str
    reason: str
    state: Literal["dry run", "under way", "done", "stopped"]
    outcome: str = ""
    urgent: bool = False
    stages: tuple[StageView, ...]
    checks: tuple[str, ...] = ()
    stops: tuple[str, ...] = ()
    skipped: tuple[str, ...] = ()
    age_s: float = 0.0
    # True if the plan is one of the two moves of a drill.
    drill: bool = False


class PlanRequest(Struct, frozen=True, kw_only=True):
    """A request to move pairs to `path`. If `path` is "", each pair moves to its primary path.

    Either list the `pairs`, or select them with `scope`. The scope "fleet" selects all pairs. "node" selects the pairs
    of the node `target`. "site" selects the pairs that have a node at the site `target`.

    `force` moves pairs even if tests have not proven that the path works, and requires a reason. `dry_run` returns the
    plan without running it.
    """

    path: str = ""
    pairs: tuple[str, ...] = ()
    scope: Literal["", "fleet", "site", "node"] = ""
    target: str = ""
    reason: str = ""
    force: bool = False
    dry_run: bool = False


class DrillRequest(Struct, frozen=True, kw_only=True):
    """A request to run a drill (a rehearsed failover and failback).

    With the scope "pair", `target` names one pair as "a--b". With "site", the drill covers all pairs that have a node
    at the site `target`. With "fleet", it covers all pairs.
    """

    scope: Literal["pair", "site", "fleet"]
    target: str = ""
    reason: str = ""


class DrillPairView(View, frozen=True, kw_only=True):
    """The progress of one pair in a drill.

    `state` is "waits", "out" (on `path`), "back" (on its primary path again, which both ends are still testing), "ok",
    "aborted", "skipped" or "not begun". `gap_s` and `gap_back_s` are the traffic interruptions in seconds during
    failover and failback. They are 0 if too short to measure, and None if not measured.
    """

    pair: str
    path: str
    state: str
    reason: str
    gap_s: float | None
    gap_back_s: float | None


class DrillView(View, frozen=True, kw_only=True):
    """A drill, which rehearses failover and failback.

    `what` names the pair, the site or the fleet. `outcome` explains why the drill stopped early, or is "".
    """

    id: int
    who: str
    what: str
    reason: str
    state: Literal["under way", "done", "stopped"]
    outcome: str
    at: float
    age_s: float
    pairs: tuple[DrillPairView, ...]


class RestartView(View, frozen=True, kw_only=True):
    """An order to restart a node's tailscaled, and its result.

    `state` is "ordered", then "restarted", and finally "helped", "did not help", "failed", "refused", "unanswered" or
    "withdrawn". `age_s` is the time since that state began. `text` describes the state, and `advice` is the operator's
    next step or "".
    """

    id: str
    node: str
    who: str
    state: str
    finished: bool
    text: str
    advice: str
    age_s: float


class CauseView(View, frozen=True, kw_only=True):
    """The cause of an incident.

    `kind` is controller, liveness, link, load, quorum, stuck or machine. "stuck" means that a pair must move but
    cannot, or that the pair failed its last drill. "machine" normally means one fault of a node, such as a full
    disk. With the scope "fleet", "machine" means the controller's own disk. If the target is "certificates",
    "machine" means the certificates of the broker and the controller. The targets "pods", "kubernetes", "routes"
    and "access" stand for those problems on any node.

    `target` names the pair, node or site, and is "" for the fleet. The scope "sites" means the links between two sites,
    with a target such as "x--y". The scope "apart" means groups of nodes that cannot reach each other, with a target
    such as "a--b,c". With the kind "liveness", it means nodes of one home that failed together, such as "a,b". With
    the kind "link" and the scope "fleet", the target "loss" means several pairs that lose packets.

    `path` is the affected path, or "" for all paths. `state` is the state that gives the incident its title.
    """

    kind: Literal["controller", "liveness", "link", "load", "quorum", "stuck", "machine"]
    scope: Literal["pair", "node", "site", "fleet", "sites", "apart"]
    target: str
    path: str
    state: str = ""

    @property
    def is_lossy_pairs(self) -> bool:
        return (self.kind, self.scope, self.target) == ("link", "fleet", "loss")


class TroubleView(View, frozen=True, kw_only=True):
    """One problem within an incident: either the incident's cause (`is_cause`) or a consequence.

    `since_s` counts from the problem's start to now, or to the end of a closed incident. `over` is true once the
    problem has ended, and `recovered` is false if it ended without being seen to recover. For a consequence, `because`
    names what led to the problem, or is "" if that is unknown. The possible values are:

      - "silent node": one end of the link, or the link's relay, is silent.
      - "busy node": one end of the link is busy.
      - "bad path": the subject depends on a path that has a problem.
      - "etcd member": an etcd member or its links have a problem.
      - "extra work": a quorum problem or a bad path causes the load.
      - "load": the same machine is under load.
      - "machine fault": another fault of the same machine, such as a full disk.

    For a fault of a machine, `subject` is the node, `state` is the fault's code, and `name` is its unit, disk or
    other subject. `title`, `detail`, `advice` and `rule` are then as in `HealthFaultView`. These fields are "" for
    other problems, and in the records of releases that lacked them.
    """

    kind: str
    subject: str
    state: str
    severity: Severity
    reason: str
    since_s: float
    over: bool
    is_cause: bool
    because: str = ""
    name: str = ""
    title: str = ""
    detail: str = ""
    advice: str = ""
    rule: str = ""
    recovered: bool = True
    # The length of a problem that is over.
    lasted_s: float | None = None


class IncidentStep(View, frozen=True, kw_only=True):
    """An entry in an incident's timeline.

    It records a changed verdict, a decision by vagus, an operator's action, or a change to the incident itself. `at` is
    a Unix timestamp.
    """

    at: float
    kind: Literal["verdict", "action", "person", "incident"]
    subject: str
    text: str
    severity: Severity


class NoteView(View, frozen=True, kw_only=True):
    at: float
    who: str
    text: str


class PhaseView(View, frozen=True, kw_only=True):
    """A part of an occurrence with one state. `label` names that state in a few words, such as "at risk"."""

    label: str
    lasted_s: float
    severity: Severity
    ongoing: bool = False


class OccurrenceView(View, frozen=True, kw_only=True):
    """One time that an incident's cause occurred. `at` is the Unix time at which it began.

    `title`, `did` and `acknowledged_by` are the incident's at that time, and "" if the occurrence was too brief to be
    shown. `phases` is empty if the state never changed. The records of releases before 0.11 have none of these.
    """

    at: float
    lasted_s: float
    severity: Severity
    ongoing: bool = False
    title: str = ""
    did: str = ""
    acknowledged_by: str = ""
    phases: tuple[PhaseView, ...] = ()


class IncidentBrief(View, frozen=True, kw_only=True):
    """A summary of an open incident.

    `did` describes the automatic action that vagus took, or is "". `troubles` counts the incident's problems that have
    not cleared yet. `causes` counts how many of these problems are causes. The other problems are consequences.
    `blocks_upgrade` is false if the incident holds only faults of a machine that an upgrade cannot affect. It is None
    if the controller is older than 0.7. `began_at`, `times`, `recurring` and `advice` are as in `IncidentView`.
    """

    id: int
    title: str
    severity: Severity
    at: float
    age_s: float
    cause: CauseView
    did: str
    troubles: int
    causes: int = 1
    acknowledged_by: str
    blocks_upgrade: bool | None = None
    began_at: float | None = None
    times: int = 1
    recurring: bool = False
    advice: str = ""


class IncidentView(View, frozen=True, kw_only=True):
    """An incident: a group of problems that share a cause.

    `subject` names what is affected, such as a node or a link. `state` is "open", "over" (all problems cleared),
    "resolved" (by an operator, with the reason in `resolution`) or "merged" (into the incident `merged_into`). A closed
    incident takes only a note, or a repeat of the same fault.

    `spans` holds the latest 100 periods in which something was wrong, oldest first. A span that has ended never
    changes, and the incident's times and occurrences are read from them. Its `reason` is the title at that time. The
    records of releases before 0.11 have no spans.

    `at` is the start: when the cause first began, which can be minutes before vagus was sure of it. `ended_at` is when
    the last problem ended, and `duration_s` is the time from the start to the end, or to now. `began_at` equals `at`,
    except in the records of releases before 0.10.

    `why` gives the chain of cause and effect, cause first. `doubts` lists what the evidence leaves open, and how to
    find out. `worst` is the highest severity ever reached. `severity` is the highest current severity, or equals
    `worst` once the incident is closed.

    `troubles` holds at most 50 of the `troubles_total` problems, causes first and then by severity. `causes_total`
    counts the causes, and is None if an older controller wrote the record. `quorum_lost` is true while etcd's quorum is
    lost as part of the incident. `reopened` counts how often the incident was reopened. `lasted_s` equals
    `duration_s`, unless the cause has come back, and then counts from its latest return.

    `rescued` counts the packets that the failed links lost, and that arrived as copies over another path. The agents
    report these packets up to two report intervals late. `not_notified` says why channels got no notification.

    `stuck_tailscaled` names the nodes whose own tailscaled causes the incident now. `repair` describes the latest
    restart of tailscaled on each node, and whether it helped.

    `times` counts how often the cause has occurred, and `occurrences` lists the latest of these, oldest first.
    `recurring` is true if the cause keeps returning. The incident then stays open between occurrences, and `advice`
    says what to do about it.
    """

    id: int
    at: float
    subject: str
    title: str
    severity: Severity
    worst: Severity
    state: Literal["open", "over", "resolved", "merged"]
    cause: CauseView
    why: str = ""
    doubts: tuple[str, ...] = ()
    did: str
    duration_s: float
    ended_at: float | None = None
    reopened: int = 0
    acknowledged_by: str = ""
    acknowledged_at: float | None = None
    resolved_by: str = ""
    resolution: str = ""
    merged_into: int | None = None
    troubles: tuple[TroubleView, ...] = ()
    troubles_total: int = 0
    causes_total: int | None = None
    quorum_lost: bool = False
    lasted_s: float | None = None
    began_at: float | None = None
    rescued: int = 0
    not_notified: tuple[str, ...] = ()
    stuck_tailscaled: tuple[str, ...] = ()
    repair: str = ""
    times: int = 1
    recurring: bool = False
    advice: str = ""
    occurrences: tuple[OccurrenceView, ...] = ()
    spans: tuple[Span, ...] = ()
    timeline: tuple[IncidentStep, ...] = ()
    notes: tuple[NoteView, ...] = ()


class LedgerEntry(View, frozen=True, kw_only=True):
    """An entry in the ledger, which logs decisions and commands. A decision not to act is logged too.

    `action` is failover, failback, switchover, adopt, revert, hold, recommend, plan, drill, pause, resume, settings,
    restart, refuse, acknowledge, note, resolve, test, or one of the account actions in `ACCOUNT_ACTIONS`.
    """

    id: int
    at: float
    who: str
    action: str
    subject: str
    reason: str
    evidence: tuple[str, ...]
    outcome: str
    # Only for the action "settings". None in entries from before release 0.8.
    facts: SettingsFacts | None = None


class Refused(Exception):
    """An operator's request was refused. The message explains why, and what to do instead."""

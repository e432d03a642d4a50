"""What the core takes from operators and what it records: requests, plans, drills, incidents and the ledger.

Plain data, shared by the core, the history, the API and vagusctl. `*_s` are ages or durations in seconds; `at` is
wall-clock epoch seconds, for display.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final, Literal

from msgspec import Struct

# What a person may ask for.
SHORTEST_PAUSE_S: Final = 1.0
LONGEST_PAUSE_S: Final = 30 * 86_400.0
LONGEST_REASON: Final = 1000

# What a fault is about. "sites": the links between two sites.
FaultScope = Literal["pair", "node", "site", "sites", "fleet"]


class View(Struct, frozen=True, kw_only=True, gc=False):
    """A JSON object of the API. Not traced by the garbage collector: it has no cycles, and a picture has very many."""


class Severity(StrEnum):
    OK = "ok"
    INFO = "info"
    WARNING = "warning"
    CRITICAL = "critical"
    UNKNOWN = "unknown"


class LastDrill(View, frozen=True, kw_only=True):
    """A pair's last drill. `at`: a Unix timestamp, 0 if unknown. `gap_s`: the longest gap that either end measured, out
    or back; 0: too short to measure; None: not measured, or not `ok`. `unfit`: the drill failed because the standby did
    not carry traffic, and not for another reason."""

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
    """One pair of a plan. `state`: waits, on trial, confirmed, rolled back, refused, not begun, taken out (another move
    superseded it); `reason` has the details."""

    pair: str
    was: str
    path: str
    state: str
    reason: str


class StageView(View, frozen=True, kw_only=True):
    """Pairs that go on trial together; the next stage begins when all of them are confirmed."""

    steps: tuple[StepView, ...]


class PlanView(View, frozen=True, kw_only=True):
    """A plan of moves. `id` is 0 for a dry run. `what` describes it. `outcome`: why it stopped, or "". `checks`: its
    preconditions and their results; `stops`: what would end it early; `skipped`: requested pairs that need no move,
    with the reason."""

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


class PlanAsk(Struct, frozen=True, kw_only=True):
    """Pairs to move to `path`; "": each to its first path. Either `pairs` by name, or all pairs with an end in the
    `scope`: the fleet, or the site or node that `target` names. `force`: also where the path is not proven; needs a
    reason. `dry_run`: only say what would be done."""

    path: str = ""
    pairs: tuple[str, ...] = ()
    scope: Literal["", "fleet", "site", "node"] = ""
    target: str = ""
    reason: str = ""
    force: bool = False
    dry_run: bool = False


class DrillAsk(Struct, frozen=True, kw_only=True):
    """The pair "a--b" that `target` names, all pairs with an end at the site that it names, or the whole fleet."""

    scope: Literal["pair", "site", "fleet"]
    target: str = ""
    reason: str = ""


class DrillPairView(View, frozen=True, kw_only=True):
    """One pair of a drill. `state`: waits, out (on `path`), back (on trial on its primary), ok, aborted, skipped, not
    begun. Gaps are in seconds, out and back; 0: too short to measure; None: not measured."""

    pair: str
    path: str
    state: str
    reason: str
    gap_s: float | None
    gap_back_s: float | None


class DrillView(View, frozen=True, kw_only=True):
    """A drill; `outcome`: why it stopped, "" when it did not. `what`: the pair, a site, or the fleet."""

    id: int
    who: str
    what: str
    reason: str
    state: Literal["under way", "done", "stopped"]
    outcome: str
    at: float
    age_s: float
    pairs: tuple[DrillPairView, ...]


class CauseView(View, frozen=True, kw_only=True):
    """The cause of an incident. `kind`: controller, liveness, link, load, quorum, stuck (a pair that must move but
    cannot, or failed its last drill), machine (a node's disk, voltage or heat; with scope "fleet" the controller's own
    disk, or with target "certificates" those of broker and controller).

    `scope` and `target`: a pair, node or site by name, or the fleet, whose target is ""; "sites": the links between two
    sites, "x--y"; "apart": groups of nodes, "a--b,c", that cannot reach each other. `path`: a link's path, "" for every
    path. `state`: the verdict state that the incident is named after."""

    kind: Literal["controller", "liveness", "link", "load", "quorum", "stuck", "machine"]
    scope: Literal["pair", "node", "site", "fleet", "sites", "apart"]
    target: str
    path: str
    state: str = ""


class TroubleView(View, frozen=True, kw_only=True):
    """A bad verdict in an incident: its cause (`is_cause`), or a consequence. `over`: it has cleared. `because`: what
    caused a consequence: a "silent node" (an end or the relay), a "busy node" at one end, a "bad path" that it needs,
    an "etcd member" or its links, "extra work" from quorum or a bad path, the "load" of its machine; "" if unknown."""

    kind: str
    subject: str
    state: str
    severity: Severity
    reason: str
    since_s: float
    over: bool
    is_cause: bool
    because: str = ""


class IncidentStep(View, frozen=True, kw_only=True):
    """An entry of an incident's timeline: a changed verdict, a decision by vagus, an operator's action, or a change of
    the incident itself. `at`: a Unix timestamp."""

    at: float
    kind: Literal["verdict", "action", "person", "incident"]
    subject: str
    text: str
    severity: Severity


class NoteView(View, frozen=True, kw_only=True):
    at: float
    who: str
    text: str


class IncidentBrief(View, frozen=True, kw_only=True):
    """Summary of an open incident. `did`: what vagus did about it, "" for nothing. `troubles`: how many of its verdicts
    are bad now; `causes`: how many of these are its cause. The others are consequences."""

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


class IncidentView(View, frozen=True, kw_only=True):
    """Verdicts that share a cause. `at`: when it opened. `subject`: what it is about, named as in verdicts.

    `state`: open; over (all its verdicts cleared); resolved (by an operator, with the reason in `resolution`); merged
    (into the incident `merged_into`).

    `why`: the chain of cause and effect, cause first. `doubts`: what the evidence leaves open, and how to find out.
    `severity`: the worst current severity or, once closed, the worst that it reached; `worst` is always the latter.
    `troubles`: causes first, then by severity, at most 50 of `troubles_total`; `causes_total` of them are causes (None:
    written by an older controller). `quorum_lost`: etcd's quorum is currently lost as part of it. `reopened`: how often
    it was reopened; `lasted_s`: the time since it last opened."""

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
    timeline: tuple[IncidentStep, ...] = ()
    notes: tuple[NoteView, ...] = ()


class LedgerEntry(View, frozen=True, kw_only=True):
    """A decision, including a decision not to act. `action`: failover, failback, switchover, adopt, revert, hold,
    recommend, plan, drill, pause, resume, settings, refuse, acknowledge, note, resolve, test; or one of
    `ABOUT_PERSONS`."""

    id: int
    at: float
    who: str
    action: str
    subject: str
    reason: str
    evidence: tuple[str, ...]
    outcome: str


class Refused(Exception):
    """An operator's request that is not done: says why and what to do instead."""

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
    """A pair's last drill. `at`: wall-clock epoch seconds, 0: not known. `gap_s`: the longest gap that either end
    measured, out or back, 0: none that could be told; None: not measured, or not `ok`. `unfit`: it was not `ok` since
    the standby did not carry what it must; else something else ended it."""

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
    """One pair of a plan. `state`: waits, on trial, confirmed, rolled back, refused, not begun, taken out (it was moved
    otherwise); `reason` says more."""

    pair: str
    was: str
    path: str
    state: str
    reason: str


class StageView(View, frozen=True, kw_only=True):
    """Pairs that go on trial together; the next stage begins when all of them are confirmed."""

    steps: tuple[StepView, ...]


class PlanView(View, frozen=True, kw_only=True):
    """A plan of moves. `id` 0: nothing but a rehearsal. `what` in words; `outcome`: why it stopped, "" when it did not.

    `checks`: what must hold, and how it is now; `stops`: what would end it early; `skipped`: pairs that were asked for
    and have nothing to do, with the reason.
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
    """One pair of a drill. `state`: waits, out (by `path`), back (on trial by its first path), ok, aborted, skipped,
    not begun. Gaps in seconds, on the way out and back; 0: none that could be told; None: not measured."""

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
    """What an incident comes of. `kind`: controller, liveness, link, load, quorum, stuck (a pair that must move and
    cannot, or could not in its last drill), machine (a node's disk, voltage or heat; with scope "fleet" the
    controller's own disk, or with target "certificates" those of broker and controller).

    `scope` and `target`: a pair, a node, a site by name, or the fleet, whose target is "";
    "sites": two sites, "x--y", and what lies between them; "apart": groups of nodes, "a--b,c", that do not reach one
    another. `path`: of a link, and "" there is every path. `state`: of the verdicts that it is called by."""

    kind: Literal["controller", "liveness", "link", "load", "quorum", "stuck", "machine"]
    scope: Literal["pair", "node", "site", "fleet", "sites", "apart"]
    target: str
    path: str
    state: str = ""


class TroubleView(View, frozen=True, kw_only=True):
    """A bad verdict in an incident: `is_cause`, or a consequence. `over`: not bad any more. `because`: what a
    consequence comes of: a "silent node" (an end or the relay), a "busy node" at one end, a "bad path" that it needs,
    an "etcd member" or its links, "extra work" that quorum or a bad path makes, the "load" of its machine; "" where it
    is not known."""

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
    """A line of an incident's timeline: a verdict that changed, what vagus did or decided not to do, what a person did,
    or what became of the incident itself. `at`: wall-clock epoch seconds."""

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
    """An open incident in short. `did`: what vagus did about it, in words; "" for nothing. `troubles`: how many of its
    verdicts are bad now, and `causes`: how many of these are its cause; the others are consequences."""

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
    """Verdicts that share a cause. `at`: when it opened. `subject`: what it is about, as verdicts name it.

    `state`: open; over (by itself: all its verdicts are); resolved (by a person, with the reason in `resolution`);
    merged (it was part of the incident `merged_into`). `why`: what came of what, as a chain in words, cause first;
    `doubts`: what the evidence does not decide, and what would. `severity`: the worst of what is bad now, and of one
    that is not open the worst that it was, as `worst` is for all. `troubles`: cause first, the worst first, at most 50
    of `troubles_total`, of which `causes_total` are the cause (None: an older controller wrote it). `quorum_lost`:
    whether etcd's quorum is lost now, as part of it. `reopened`: how often it came back; `lasted_s`: since it did, or
    opened.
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
    timeline: tuple[IncidentStep, ...] = ()
    notes: tuple[NoteView, ...] = ()


class LedgerEntry(View, frozen=True, kw_only=True):
    """A decision, also one not to act. `action`: failover, failback, switchover, adopt, revert, hold, recommend, plan,
    drill, pause, resume, settings, refuse, acknowledge, note, resolve, test; or one of `ABOUT_PERSONS`."""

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

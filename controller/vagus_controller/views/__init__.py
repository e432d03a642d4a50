"""What the API, the page and vagusctl show: read-only pictures of the fleet, built by the daemon from its state.

Times: `*_s` are ages or durations in seconds when the picture was taken; `at` is wall-clock epoch seconds, for display.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Literal, NamedTuple, Protocol

from msgspec import Struct

from vagus_controller.records import (
    DrillAsk,
    DrillView,
    FaultScope,
    IncidentBrief,
    IncidentView,
    LastDrill,
    LedgerEntry,
    PauseView,
    PlanAsk,
    PlanView,
    Severity,
    View,
)
from vagus_controller.views.survival import KubernetesView, SurvivalView
from vagus_protocol.messages import Etcd, Link, Report, Verification

Pair = tuple[str, str]


class VerdictView(View, frozen=True, kw_only=True):
    """A detector's finding. `kind`: liveness, controller, link, quorum, load. `subject`: node, pair/path or fleet."""

    kind: str
    subject: str
    state: str
    severity: Severity
    reason: str
    evidence: tuple[str, ...] = ()
    since_s: float


class RelayView(View, frozen=True, kw_only=True):
    """What a node relays on one path. `bytes` restarts at 0 when the relay's members change; `bps`: bytes a second.
    Both are None while the node does not report them."""

    path: str
    pairs: tuple[str, ...]
    bytes: int | None
    bps: float | None


class NodeView(View, frozen=True, kw_only=True):
    """`drawn_s`: the age of this view, from which its own ages count; 0 except in the first message of a stream."""

    name: str
    site: str
    online: bool
    liveness: VerdictView
    load: VerdictView
    version: str
    reflex: str
    addresses: tuple[str, ...]
    paths: tuple[str, ...]
    report_age_s: float | None
    broker: str
    reports_lost: int
    epoch: int
    generation: int
    # peer → path that the node's kernel uses now (observed)
    observed: dict[str, str]
    drift: tuple[str, ...]
    # the last report as it came, None before the first
    report: Report | None
    # what is wrong with its disk, voltage or heat; None when it reports nothing of that kind
    machine: VerdictView | None = None
    relaying: tuple[RelayView, ...] = ()
    # the last: see api/snapshot_cache.py
    drawn_s: float = 0.0

    @property
    def verdicts(self) -> tuple[VerdictView, ...]:
        return (self.liveness, self.load, *((self.machine,) if self.machine is not None else ()))


class PathSetting(View, frozen=True, kw_only=True):
    """A path that a node offers. `idle_interval_s`: the probe interval of an idle link."""

    name: str
    metered: bool
    idle_interval_s: float


class PeerSetting(View, frozen=True, kw_only=True):
    name: str
    addresses: tuple[str, ...]
    # behind the peer, and moved with it
    prefixes: tuple[str, ...]
    paths: tuple[str, ...]


class Steering(View, frozen=True, kw_only=True):
    """The result of a node's last assignments: applied, refused or failed, and why. `reflex`: peer → the path that the
    agent chose on its own; `trials`: peer → its last trial."""

    state: str
    reason: str
    reflex: dict[str, str]
    trials: dict[str, Verification]


class AgentView(View, frozen=True, kw_only=True):
    """The settings that a node's agent announced; `steering` is None until it reports. `automatic`: vagus may move its
    pairs automatically. `reflex`: when the agent moves them on its own: orphaned, always, off."""

    node: str
    boot_id: str
    version: str
    reflex: str
    automatic: bool
    etcd_member: bool
    paths: tuple[PathSetting, ...]
    peers: tuple[PeerSetting, ...]
    steering: Steering | None


class LinkEnd(View, frozen=True, kw_only=True):
    """One end's view of one path of a pair; `link` is None if this end has not reported it."""

    node: str
    link: Link | None


class PathView(View, frozen=True, kw_only=True):
    """`transport`: how the path's tunnel connects the pair; "": unknown, or the link is down. `relayed_by`: a node,
    "DERP REGION" or "peer relay ADDRESS"; two of them, joined by ", ", if the ends send through different relays."""

    path: str
    verdict: VerdictView
    ends: tuple[LinkEnd, LinkEnd]
    # proven from both ends in the last seconds; `unproven` says why not, "" when it is
    proven: bool
    unproven: str
    # of the slower end: a cut is found as much later at most; None: neither has told
    idle_interval_s: float | None = None
    metered: bool = False
    transport: Literal["", "lan", "direct", "relayed"] = ""
    relayed_by: str = ""
    # Some or all of the pair's traffic would not pass.
    unusable: bool = False


class MoveWarning(View, frozen=True, kw_only=True):
    """Traffic that would not survive a move. `code` is stable."""

    code: str
    text: str


class PairView(View, frozen=True, kw_only=True):
    """`name` is "a--b", a < b. `assigned`: the path that the controller wants; `observed`: the paths that a and b
    actually use. `drawn_s`: as in `NodeView`."""

    name: str
    nodes: tuple[str, str]
    assigned: str
    observed: tuple[str, str]
    # settled, moving, waiting (wants to move, blocked by `reason`), recommended (a person must approve), held (by hand)
    status: str
    origin: Literal["default", "auto", "operator", "reflex"]
    reason: str
    since_s: float
    paths: tuple[PathView, ...]
    drill: LastDrill | None = None
    # What a drill, switchover or failback of this pair would interrupt.
    move_warnings: tuple[MoveWarning, ...] = ()
    drawn_s: float = 0.0


class MemberView(View, frozen=True, kw_only=True):
    node: str
    etcd: Etcd | None
    age_s: float | None


class QuorumView(View, frozen=True, kw_only=True):
    verdict: VerdictView
    leader: str
    term: int | None
    voters: int
    answering: int
    # how many more members may fail before quorum is lost; None when unknown
    margin: int | None
    members: tuple[MemberView, ...]
    leader_changes_1h: int


class WindowView(View, frozen=True, kw_only=True):
    """A maintenance window. `at`: its days and hours; `open`: it is now; `id`: to remove it by, None: it is in the
    settings file. `spans`: when it begins and ends, in minutes: `weekly` since Monday, else since 1970; both on the
    clock of the time zone `zone`, "" for UTC."""

    scope: Literal["fleet", "site", "node"]
    target: str
    at: str
    reason: str
    open: bool = True
    id: int | None = None
    weekly: bool = True
    spans: tuple[tuple[int, int], ...] = ()
    zone: str = ""


class ChannelView(View, frozen=True, kw_only=True):
    """A notification channel, without its URL. `service`: Apprise's name for it. `state`: idle until something is sent.
    `failure`: why the last attempt failed. `waiting`: queued notifications. `dropped`: those lost to a full queue.
    `quiet`: the active quiet hours, or ""; `quiet_hours`: all of them. `in_file`: it can only be changed in the
    settings file."""

    name: str
    service: str
    severities: tuple[str, ...]
    kinds: tuple[str, ...]
    sites: tuple[str, ...]
    repeat_s: float
    quiet: str
    state: Literal["idle", "works", "fails"]
    waiting: int
    sent: int
    failed: int
    dropped: int
    last_sent_at: float | None
    last_failed_at: float | None
    failure: str
    quiet_hours: tuple[str, ...] = ()
    quiet_severities: tuple[str, ...] = ()
    recovery: bool = True
    in_file: bool = False


class HeartbeatView(View, frozen=True, kw_only=True):
    """The heartbeat; never its URL. `state`: idle until the first attempt, withheld while the controller has no broker.
    `failure`: why the last attempt failed. `in_file`: it can be changed only in the settings file."""

    state: Literal["off", "idle", "works", "fails", "withheld"] = "off"
    interval_s: float | None = None
    last_sent_at: float | None = None
    last_failed_at: float | None = None
    failure: str = ""
    in_file: bool = False


class NotificationTest(View, frozen=True, kw_only=True):
    """Whether a test notification was delivered; `detail` has the service's response, or the timeout."""

    channel: str
    delivered: bool
    detail: str


FaultKind = Literal[
    "controller",
    "certificate",
    "quorum",
    "liveness",
    "link",
    "move",
    "approval",
    "single-path",
    "load",
    "machine",
    "drift",
    "cluster",
    "pause",
    "incident",
]


class FaultView(View, frozen=True, kw_only=True):
    """One cause with all that it explains. `title`: the cause; `text`: the cause, what vagus did, and what became of
    etcd; `advice`: what to do, "" for nothing. `targets`: the nodes, sites or pairs of its `scope`, at most 200.
    `nodes`: those that it is blamed on, and `label` their state in a word or two. `path`, `pairs`: of a fault of links,
    the path ("": all) and how many pairs; of absent nodes, `pairs` counts those that they relayed. `incident`: the
    number of its open incident, once there is one."""

    kind: FaultKind
    severity: Severity
    title: str
    text: str
    advice: str
    label: str = ""
    scope: FaultScope = "fleet"
    targets: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    path: str = ""
    pairs: int = 0
    since_s: float | None = None
    incident: int | None = None


class AvailabilitySlot(View, frozen=True, kw_only=True):
    """The time from `at` on, of which the controller heard the fleet for `observed_s`. For so long at least one pair
    had an unusable primary path (`overlay_down_s`), or its traffic on an unusable path (`traffic_down_s`). Offline
    nodes count only in `nodes_down_s`. `pairs_moved`: automatic failovers."""

    at: int
    observed_s: float
    overlay_down_s: float
    traffic_down_s: float
    nodes_down_s: float
    pairs_moved: int


class AvailabilityView(View, frozen=True, kw_only=True):
    """`slots`: oldest first, each `step_s` long."""

    step_s: int
    total: AvailabilitySlot
    slots: tuple[AvailabilitySlot, ...]


class FleetView(View, frozen=True, kw_only=True):
    """The state of the whole fleet: GET /api/v1/fleet, and the first SSE message. In the latter, node reports omit
    their links, which are in `pairs`, and nodes and pairs are as last published, `drawn_s` ago."""

    fleet: str
    controller: str
    version: str
    epoch: int
    mode: Literal["auto", "recommend"]
    # one sentence that says how the fleet is
    summary: str
    severity: Severity
    # the controller's own view of itself: its broker session and whether it is blind
    observer: VerdictView
    broker: str
    uptime_s: float
    at: float
    nodes: tuple[NodeView, ...]
    pairs: tuple[PairView, ...]
    quorum: QuorumView
    pauses: tuple[PauseView, ...]
    # those that are open, the worst first, at most 1000
    incidents: tuple[IncidentBrief, ...] = ()
    # whether this controller decides, and why it does or does not: of several one leads, the others stand by
    leads: bool = True
    standing: str = ""
    # maintenance windows that are open now: nothing moves by itself where they are
    windows: tuple[WindowView, ...] = ()
    # of the MQTT connections: valid, expiring or expired
    certificates: VerdictView | None = None
    # what is wrong now, one for each cause, the worst first; `summary` has the first three
    faults: tuple[FaultView, ...] = ()


class FleetChange(View, frozen=True, kw_only=True):
    """The changes since the previous message. `head`: a FleetView without nodes and pairs; `nodes` and `pairs`: new or
    changed ones; `gone_nodes` and `gone_pairs`: the names of removed ones."""

    head: FleetView
    nodes: tuple[NodeView, ...] = ()
    pairs: tuple[PairView, ...] = ()
    gone_nodes: tuple[str, ...] = ()
    gone_pairs: tuple[str, ...] = ()


class Snapshot(Protocol):
    """The fleet at one moment, drawn in parts. Names and pairs are sorted."""

    @property
    def head(self) -> FleetView:
        """Without nodes and pairs."""

    @property
    def names(self) -> Sequence[str]: ...
    @property
    def pairs(self) -> Sequence[Pair]: ...
    def node(self, name: str) -> NodeView: ...
    def pair(self, pair: Pair) -> PairView: ...
    def stirred(self, since: int) -> tuple[Iterable[str], Iterable[Pair], int]:
        """Nodes and pairs that may have changed in kind since an earlier call gave that number, and the next number."""


class EventEntry(View, frozen=True, kw_only=True):
    """A line of history: an agent's event or a change of verdict."""

    id: int
    at: float
    source: str
    kind: str
    subject: str
    text: str
    severity: Severity


# Actions of the ledger that say nothing about the fleet: who came and went, and what became of users and tokens.
ABOUT_PERSONS: Final = ("sign-in", "sign-out", "accounts")


class CheckView(View, frozen=True, kw_only=True):
    """One check of the failover policy; `info` neither passes nor blocks."""

    what: str
    result: Literal["pass", "block", "info"]
    text: str


class WhyView(View, frozen=True, kw_only=True):
    """Everything that explains a subject: current findings, decisions and events, newest first. `checks`: for a pair,
    the failover policy's checks, in order. `incidents`: the open incidents that include it. `at`: the time of this
    answer, 0.0 from an older controller."""

    subject: str
    at: float = 0.0
    verdicts: tuple[VerdictView, ...]
    pairs: tuple[PairView, ...]
    checks: tuple[CheckView, ...] = ()
    incidents: tuple[IncidentView, ...] = ()
    ledger: list[LedgerEntry]
    events: list[EventEntry]


def concerns(subject: str, wanted: str) -> bool:
    """Whether a row about `subject` answers a question about `wanted`: with a node its pairs, with a pair its paths."""
    pair = subject.partition("/")[0]
    return wanted in (subject, pair) or pair.startswith(f"{wanted}--") or pair.endswith(f"--{wanted}")


def is_about(entry: EventEntry | LedgerEntry | IncidentView, wanted: str) -> bool:
    """Of an incident, with all that it consists of; one of the whole fleet is about everybody."""
    if not isinstance(entry, IncidentView):
        return concerns(entry.subject, wanted)
    subjects = (entry.subject, *(trouble.subject for trouble in entry.troubles))
    return entry.subject == "" or any(concerns(each, wanted) for each in subjects)


def is_about_accounts(entry: EventEntry | LedgerEntry | IncidentView) -> bool:
    return isinstance(entry, LedgerEntry) and entry.action in ABOUT_PERSONS


class Operator(Protocol):
    """What the API may ask of the daemon; all of it runs in the daemon's event loop and returns at once.

    Commands raise `Refused`; unknown names raise `KeyError(name)`.
    """

    def fleet(self) -> FleetView: ...
    def snapshot(self) -> Snapshot: ...
    def agent(self, node: str) -> AgentView: ...
    def explain(self, pair: str) -> tuple[CheckView, ...]: ...
    async def survival(self) -> SurvivalView: ...
    def kubernetes(self) -> KubernetesView: ...
    def switchover(self, pair: str, path: str, *, who: str, reason: str, force: bool = False) -> LedgerEntry: ...
    def failback(self, pair: str, *, who: str, reason: str) -> LedgerEntry: ...
    def approve(self, pair: str, *, who: str, reason: str) -> LedgerEntry: ...
    def plan(self, ask: PlanAsk, *, who: str) -> PlanView: ...
    def plans(self) -> tuple[PlanView, ...]: ...
    def drill(self, ask: DrillAsk, *, who: str) -> DrillView: ...
    def drills(self) -> tuple[DrillView, ...]: ...
    def pause(self, scope: str, target: str, *, who: str, reason: str, for_s: float) -> PauseView: ...
    def resume(self, pause_id: int, *, who: str) -> None: ...
    def incidents(self) -> tuple[IncidentView, ...]: ...
    def incident(self, incident_id: int) -> IncidentView: ...
    def acknowledge(self, incident_id: int, *, who: str) -> IncidentView: ...
    def note(self, incident_id: int, text: str, *, who: str) -> IncidentView: ...
    def resolve(self, incident_id: int, note: str, *, who: str) -> IncidentView: ...
    def channels(self) -> tuple[ChannelView, ...]: ...
    async def test_channel(self, name: str, *, who: str) -> NotificationTest: ...


class AddedView(View, frozen=True, kw_only=True):
    """A node that was added with a join line. `joined_at`: a Unix timestamp; None until the line is used.
    `line_ends_in_s`: None when there is no unused line."""

    name: str
    site: str
    addresses: tuple[str, ...]
    joined_at: float | None
    line_ends_in_s: float | None
    who: str
    backup_addresses: tuple[str, ...] = ()
    # host:port of its WireGuard; "" behind NAT.
    endpoint: str = ""


class JoiningView(View, frozen=True, kw_only=True):
    """`possible`: whether this controller can add nodes with a join line, which requires [join] in its settings."""

    possible: bool
    nodes: tuple[AddedView, ...] = ()


class LineView(View, frozen=True, kw_only=True):
    """`line`: the command to run once on the new node; it is shown only once."""

    name: str
    line: str
    ends_in_s: float


class Gate(Protocol):
    """Adding and removing nodes while the controller runs. Raises `Refused`, and KeyError for a node that was not added
    here."""

    def joining(self) -> JoiningView: ...
    def add(self, name: str, site: str, endpoint: str, *, again: bool, who: str) -> LineView: ...
    def remove(self, name: str, *, who: str) -> None: ...


class Wanted(NamedTuple):
    """Which entries of history, newest first: at most `limit`, with ids below `before`, about `subject` (see
    `is_about`), not before `since` and before `until`, in epoch seconds. `accounts`: also `ABOUT_PERSONS`."""

    limit: int
    before: int | None = None
    subject: str | None = None
    since: float | None = None
    until: float | None = None
    accounts: bool = True

    def takes(self, entry: EventEntry | LedgerEntry | IncidentView) -> bool:
        """Whether it is one of them, as far as it can tell without the others."""
        return (
            (self.before is None or entry.id < self.before)
            and (self.subject is None or is_about(entry, self.subject))
            and (self.since is None or entry.at >= self.since)
            and (self.until is None or entry.at < self.until)
            and (self.accounts or not is_about_accounts(entry))
        )


class History(Protocol):
    """What the API reads from the store, newest first."""

    def events(self, wanted: Wanted) -> list[EventEntry]: ...
    def ledger(self, wanted: Wanted) -> list[LedgerEntry]: ...
    def incidents(self, wanted: Wanted) -> list[IncidentView]: ...
    def incident(self, incident_id: int) -> IncidentView | None: ...


class Change(Struct, frozen=True):
    """A line of history for the SSE stream: `topic` is event, ledger or incident; `data` the matching view."""

    id: int
    topic: Literal["event", "ledger", "incident"]
    data: EventEntry | LedgerEntry | IncidentView

"""Read-only views of the fleet for the API, the web page and vagusctl.

The controller builds these views from its internal state. Fields named `*_s` are ages or durations in seconds, as of
the moment when the view was built. Fields named `at` are Unix timestamps, used for display.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Final, Literal, NamedTuple, Protocol

from msgspec import Struct, field

from vagus_controller.models.records import (
    DrillRequest,
    DrillView,
    FaultScope,
    IncidentBrief,
    IncidentView,
    LastDrill,
    LedgerEntry,
    PauseView,
    PlanRequest,
    PlanView,
    RestartView,
    Severity,
    View,
)
from vagus_controller.models.row_facts import EventFacts
from vagus_controller.models.silences import SilenceView
from vagus_controller.models.survival import KubernetesView, RebootView, SurvivalView
from vagus_faults.check_names import CHECK_PREFIX
from vagus_protocol.messages import ActiveServices, Etcd, Link, Mute, Report, Timer, Usage, Verification, Workload
from vagus_protocol.path_names import OVERLAY, path_label

Pair = tuple[str, str]


class VerdictView(View, frozen=True, kw_only=True):
    """A verdict: the controller's judgement of the state of one subject.

    `kind` is liveness, controller, link, quorum or load. `subject` is a node, a link (pair/path) or the fleet.
    """

    kind: str
    subject: str
    state: str
    severity: Severity
    reason: str
    evidence: tuple[str, ...] = ()
    since_s: float


class RelayView(View, frozen=True, kw_only=True):
    """The traffic that a node forwards on one path, for pairs that cannot reach each other directly.

    `bytes` is a running total, which restarts at 0 when the set of nodes that use the relay changes. `bps` is in bytes
    per second. Both are None while the node does not report them.
    """

    path: str
    pairs: tuple[str, ...]
    bytes: int | None
    bps: float | None


class HealthFaultView(View, frozen=True, kw_only=True):
    """A lasting fault of a machine. `subject` is its unit, its disk, or a word such as "power".

    `title` names the fault and its node. `detail` adds the measurements and the effect, and `advice` says what to do.
    `text` has the measurements and the advice in one line. `incident` is the number of the fault's open incident, once
    there is one.

    `rule` is the name of the health rule that would ignore just this fault. For an ignored fault, it names the rule
    that does so.

    `id` identifies the fault within the fleet.
    """

    code: str
    subject: str
    severity: Severity
    text: str
    title: str = ""
    detail: str = ""
    advice: str = ""
    since_s: float | None = None
    incident: int | None = None
    rule: str = ""
    id: str = ""


class DormantFaultView(View, frozen=True, kw_only=True):
    """A recurring fault between two occurrences."""

    incident: int
    title: str


class NodeView(View, frozen=True, kw_only=True):
    """The current state of one node.

    `drawn_s` is how many seconds ago this view was built. All other ages in the view were measured at that moment.
    `drawn_s` is normally 0. Only the first message of an event stream contains older views, from a cache.
    """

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
    # Maps each peer to the path that the node's kernel currently uses.
    observed: dict[str, str]
    drift: tuple[str, ...]
    # The node's latest report without its `usage`, or None before the first one.
    report: Report | None
    # The verdict on a problem with the machine, such as a full disk or a high temperature. None if there is no problem.
    machine: VerdictView | None = None
    relaying: tuple[RelayView, ...] = ()
    # `severity` rates the node's worst problem. This includes fleet-wide problems that the node causes. `label` names
    # the worst problem in a word or two.
    severity: Severity = Severity.UNKNOWN
    label: str = ""
    # Whether the node has stopped, is down or has long been silent. If so, `report`, `load` and `machine` describe its
    # last known state and must not be shown as current.
    stale: bool = False
    # These flags are true if the temperature, the memory use or a disk's use exceeds this node's threshold. All three
    # are false if the node is `stale`.
    hot: bool = False
    low_memory: bool = False
    full_disk: bool = False
    # The temperature threshold that applies to this node, or None if it reports no temperature.
    temperature_limit_c: float | None = None
    # The faults of the node's disks, services and so on, and the names in the `[[health]]` rules that apply to it.
    health: tuple[HealthFaultView, ...] = ()
    ignored: tuple[str, ...] = ()
    required: tuple[str, ...] = ()
    # The present faults that a rule ignores, and for each name in `ignored`, a phrase that says what it covers.
    ignored_faults: tuple[HealthFaultView, ...] = ()
    coverage: dict[str, str] = field(default_factory=dict)
    # The recurring faults of the node, its site or its pairs that are not present now. `severity` leaves them out.
    dormant_faults: tuple[DormantFaultView, ...] = ()
    # Whether vagus only monitors the node, and never moves its traffic.
    monitored: bool = False
    # The label that the owner has given the node, such as "Front door", or "".
    display_name: str = ""
    # If a board has probably got a new card, its old node has a `successor`, and its new node a `predecessor`.
    successor: str = ""
    predecessor: str = ""
    # Whether the node saves data: it has no peers, and reports rarely.
    frugal: bool = False
    # This field must stay last, because api/snapshot_cache.py patches it at the end of the encoded JSON.
    drawn_s: float = 0.0

    @property
    def verdicts(self) -> tuple[VerdictView, ...]:
        return (self.liveness, self.load, *((self.machine,) if self.machine is not None else ()))


class PathSetting(View, frozen=True, kw_only=True):
    """A path (a network such as the overlay or the backup) that a node can use to reach its peers.

    `idle_interval_s` is the number of seconds between probes of an idle link.
    """

    name: str
    metered: bool
    idle_interval_s: float


class PeerSetting(View, frozen=True, kw_only=True):
    name: str
    addresses: tuple[str, ...]
    # Networks that are reached through the peer. Their routes move together with the route to the peer.
    prefixes: tuple[str, ...]
    paths: tuple[str, ...]


class Steering(View, frozen=True, kw_only=True):
    """How a node carried out the controller's latest instruction on which path to use for each peer.

    `state` is applied, refused or failed, and `reason` explains why. `reflex` maps peers to the paths that the agent
    chose on its own. `trials` maps each peer to the node's latest test of a newly assigned path.
    """

    state: str
    reason: str
    reflex: dict[str, str]
    trials: dict[str, Verification]


class AgentView(View, frozen=True, kw_only=True):
    """The settings that a node's agent announced.

    `automatic` is whether vagus may move the node's pairs automatically.

    `reflex` sets when the agent may move traffic on its own: "always", "off" or "orphaned". With "orphaned", the agent
    moves traffic only if the controller has allowed this in advance, or if no controller is reachable.

    `steering` is None until the agent has reported which paths it applied.
    """

    node: str
    boot_id: str
    version: str
    reflex: str
    automatic: bool
    etcd_member: bool
    paths: tuple[PathSetting, ...]
    peers: tuple[PeerSetting, ...]
    steering: Steering | None
    # The active systemd services, or None if they are unknown.
    services: ActiveServices | None = None
    # The systemd timers, or None if they are unknown.
    timers: tuple[Timer, ...] | None = None
    # The containers and user services, or None if they are unknown.
    workloads: tuple[Workload, ...] | None = None
    # The names of the board and the operating system, and the kernel's release.
    model: str = ""
    os: str = ""
    kernel: str = ""


class LinkEnd(View, frozen=True, kw_only=True):
    """One path of a pair, as one of the two nodes sees it. `link` is None if that node has not reported the path."""

    node: str
    link: Link | None
    # The severity of the link's state at this end, rated like `PathView.severity`.
    severity: Severity | None = None


class PathView(View, frozen=True, kw_only=True):
    """The state of one path between a pair of nodes.

    `transport` is how the path's tunnel connects the pair, or "" if that is unknown or the link is down. `relayed_by`
    is a node, "DERP REGION" or "peer relay ADDRESS". If the ends send through different relays, it lists both, joined
    by ", ".
    """

    path: str
    verdict: VerdictView
    ends: tuple[LinkEnd, LinkEnd]
    # `proven` is true if, in the last few seconds, tests from both nodes showed that the path works. Otherwise
    # `unproven` gives the reason.
    proven: bool
    unproven: str
    # Seconds between probes while the link is idle. If the two nodes differ, this is the longer interval. On an idle
    # link, detecting an outage can take up to this many seconds longer. None if neither node has reported an interval.
    idle_interval_s: float | None = None
    metered: bool = False
    transport: Literal["", "lan", "direct", "relayed"] = ""
    relayed_by: str = ""
    # Whether some or all of the pair's traffic would be lost on this path.
    unusable: bool = False
    # How serious the path's state is for the pair's traffic. A dead path that the pair does not need is only a warning
    # here, although its `verdict` is critical.
    severity: Severity = Severity.UNKNOWN

    @property
    def check_age_s(self) -> float | None:
        """Return the age of the last check, or None unless the link sleeps at every reporting end."""
        links = [end.link for end in self.ends if end.link is not None]
        return min(link.proven_s or 0.0 for link in links) if links and all(link.asleep for link in links) else None


class MoveWarning(View, frozen=True, kw_only=True):
    """A warning about traffic that would not survive a move. `code` is a stable identifier for scripts."""

    code: str
    text: str


class CopyEnd(View, frozen=True, kw_only=True):
    """The packet copies that one node exchanges with the other node of a pair.

    `state` is "ready" if the node copies its packets while the path in use does not answer. Otherwise it gives the
    reason: stopped, silent, off, unavailable, not-allowed, no-standby, metered, peer-unsupported or unknown.

    `sent` and `sent_bytes` count the copies that the node has sent. `rescued` counts the packets that reached the node
    only as a copy, and lags by up to two reports. The counters restart at 0 with the agent, and are None if the node
    has not reported them.
    """

    node: str
    state: str
    sent: int | None = None
    sent_bytes: int | None = None
    rescued: int | None = None


class CopiesView(View, frozen=True, kw_only=True):
    """Whether packet copies protect a pair against a sudden failure of the path in use.

    `state` is "ready" if both ends are ready, and otherwise the state of the end that explains why not. `text` says the
    same as a sentence. `rescued` is the sum over both ends.
    """

    state: str
    text: str
    rescued: int
    ends: tuple[CopyEnd, CopyEnd]


PairState = Literal[
    "ok",
    "unprotected",
    "degraded",
    "failed-over",
    "held",
    "moving",
    "drill",
    "blocked",
    "approval",
    "cut-off",
    "unknown",
]


class SummaryView(View, frozen=True, kw_only=True):
    """The present state of a pair in whole sentences.

    `text` says what is happening. `advice` is what the operator should do, or "" if nothing is needed. `next` is what
    vagus will do, or "". `brief` is a phrase for a table cell, or "" if all is well.

    The `state` "unprotected" means that traffic flows, but has no proven path to fail over to.
    """

    state: PairState
    text: str
    advice: str = ""
    next: str = ""
    brief: str = ""


class PairView(View, frozen=True, kw_only=True):
    """The current state of a pair of nodes.

    `name` is "a--b", with the nodes in alphabetical order. `assigned` is the path that the controller wants, and
    `observed` holds the paths that a and b actually use. `drawn_s` is the age of this view, as in `NodeView`.
    """

    name: str
    nodes: tuple[str, str]
    assigned: str
    observed: tuple[str, str]
    # One of: settled, moving, waiting (a move is blocked by `reason`), recommended (a move needs an operator's
    # approval) or held (an operator chose the path).
    status: str
    origin: Literal["default", "auto", "operator", "reflex"]
    reason: str
    since_s: float
    paths: tuple[PathView, ...]
    drill: LastDrill | None = None
    # The traffic that a drill, switchover or failback of this pair would interrupt.
    move_warnings: tuple[MoveWarning, ...] = ()
    # Whether the pair's traffic uses a dead path, and is not just moving to another one.
    cut_off: bool = False
    # The pair's nodes that are unreachable altogether. Their pairs are counted apart from those that are cut off.
    unreachable: tuple[str, ...] = ()
    # `status_severity` rates only two things: which path the traffic uses, and whether the traffic can move. `severity`
    # also includes the health of each path.
    severity: Severity = Severity.UNKNOWN
    status_severity: Severity = Severity.UNKNOWN
    # The web page rates the whole network by the worst `network_severity` of its pairs. Unlike `severity`, this rating
    # also counts a standby path that is missing or not proven to work.
    network_severity: Severity = Severity.UNKNOWN
    copies: CopiesView | None = None
    summary: SummaryView
    # The `id` of each of the fleet's faults that explains the pair's state, the most severe first.
    fault_ids: tuple[str, ...] = ()
    drawn_s: float = 0.0

    @property
    def counts_as_cut_off(self) -> bool:
        return self.cut_off and not self.unreachable


class MemberView(View, frozen=True, kw_only=True):
    node: str
    etcd: Etcd | None
    age_s: float | None
    # The member's health. If its node is down or offline, the last report in `etcd` does not count.
    severity: Severity = Severity.UNKNOWN
    # A disk of the node that is busy enough to delay etcd, and the fraction of the time that the disk is busy.
    busy_disk: str = ""
    busy_share: float | None = None
    # Whether a read through this member takes long enough to risk a leader election.
    slow_read: bool = False


class QuorumView(View, frozen=True, kw_only=True):
    verdict: VerdictView
    leader: str
    term: int | None
    voters: int
    answering: int
    # How many more etcd members can fail without losing quorum, or None if unknown.
    margin: int | None
    members: tuple[MemberView, ...]
    leader_changes_1h: int
    # `margin_severity` rates only `margin`. `severity` is the verdict's severity, raised to a warning if a healthy
    # cluster would not survive one more failure.
    severity: Severity = Severity.UNKNOWN
    margin_severity: Severity = Severity.UNKNOWN


class WindowView(View, frozen=True, kw_only=True):
    """A maintenance window.

    `at` gives the window's days and hours. `open` is true while the window is active. `id` is needed to remove the
    window, and is None for a window from the settings file.

    `spans` lists start and end times in minutes. The minutes count from Monday 00:00 if `weekly` is true, and otherwise
    from 1970. They refer to the time zone `zone`, where "" means UTC.
    """

    scope: Literal["fleet", "site", "node", "check"]
    target: str
    at: str
    reason: str
    open: bool = True
    id: int | None = None
    weekly: bool = True
    spans: tuple[tuple[int, int], ...] = ()
    zone: str = ""


class LimitView(View, frozen=True, kw_only=True):
    """One threshold of a node. `key` is its key in `[[thresholds]]`, and `value` is the node's own value, if any.

    Without such a value, `inherited` applies, which comes from `source`. If that is None too, there is no threshold.
    """

    key: str
    value: float | None
    inherited: float | None
    source: Literal["site", "fleet", "default"]


class NodeLimitsView(View, frozen=True, kw_only=True):
    """A node's thresholds. If `in_file` is true, they can only be changed in the settings file."""

    limits: tuple[LimitView, ...]
    in_file: bool


class ChannelView(View, frozen=True, kw_only=True):
    """A notification channel, without its URL.

    `service` is Apprise's name for the service. `state` is idle until something is sent. `failure` explains why the
    last attempt failed. `waiting` counts the queued notifications. `dropped` counts the notifications that were lost
    because the queue was full.

    `quiet_hours` lists all quiet periods. `quiet` is the period that applies now, or "". `in_file` means that the
    channel can be changed only in the settings file.

    `automatic_wait` and `automatic_repeat` mean that the channel sets no value, so vagus chooses one for each incident.
    `wait_s` and `repeat_s` are then the shortest that it chooses.
    """

    name: str
    service: str
    severities: tuple[str, ...]
    kinds: tuple[str, ...]
    sites: tuple[str, ...]
    repeat_s: float
    wait_s: float = 0.0
    automatic_repeat: bool = False
    automatic_wait: bool = False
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
    # While the channel fails, the incidents whose notifications it has not delivered.
    undelivered: tuple[int, ...] = ()
    quiet_severities: tuple[str, ...] = ()
    recovery: bool = True
    in_file: bool = False


class HeartbeatView(View, frozen=True, kw_only=True):
    """The state of the heartbeat to an outside monitor, without the monitor's URL.

    `state` is "idle" until the first attempt, and "withheld" while the controller has no broker or has lost its
    channels. `failure` explains why the last attempt failed. `in_file` means that the heartbeat can be changed only in
    the settings file.
    """

    state: Literal["off", "idle", "works", "fails", "withheld"] = "off"
    interval_s: float | None = None
    last_sent_at: float | None = None
    last_failed_at: float | None = None
    failure: str = ""
    in_file: bool = False


# The longest wait for a test notification's result, in seconds. Browsers give up on a request after 300 s.
NOTIFICATION_TEST_S: Final = 280.0


class NotificationTest(View, frozen=True, kw_only=True):
    """The result of sending a test notification. `detail` holds the service's response, or reports a timeout."""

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
    """One current problem of the fleet: a cause together with all the symptoms that it explains.

    `title` names the cause. `text` adds how vagus responded, and the consequences. `advice` is what the operator
    should do, or "" if nothing is needed. `targets` lists up to 200 nodes, sites or pairs, depending on `scope`.
    `nodes` lists the nodes that are responsible for the fault, and `label` describes their state in a word or two.

    For a link fault, `path` is the affected path ("" means all), and `pairs` counts the affected pairs. For absent
    nodes, `pairs` counts the pairs that used these nodes as a relay. `incident` is the number of the fault's open
    incident, once there is one. If several nodes share the fault, `advice_by_node` has each node's own advice.

    `dormant` is true for a recurring fault between two occurrences. Its `nodes` are then empty, because they work now.
    `health_ids` has the `id` of each entry in the nodes' `health` that this fault stands for. `id` identifies the fault
    within the fleet, and stays the same when only its wording changes.
    """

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
    advice_by_node: dict[str, str] = field(default_factory=dict)
    # The labels of the nodes whose state differs from `label`.
    label_by_node: dict[str, str] = field(default_factory=dict)
    dormant: bool = False
    health_ids: tuple[str, ...] = ()
    id: str = ""


class AvailabilitySlot(View, frozen=True, kw_only=True):
    """The fleet's availability during a time slot that starts at `at`.

    `observed_s` is how long the controller had contact with the fleet. `overlay_down_s` is how long at least one pair
    had an unusable primary path. `traffic_down_s` is how long at least one pair's traffic was on an unusable path.
    Offline nodes count only toward `nodes_down_s`. `pairs_moved` counts automatic failovers.
    """

    at: int
    observed_s: float
    overlay_down_s: float
    traffic_down_s: float
    nodes_down_s: float
    pairs_moved: int
    # The severities of `overlay_down_s`, `traffic_down_s` and `nodes_down_s`.
    overlay_severity: Severity | None = None
    traffic_severity: Severity | None = None
    nodes_severity: Severity | None = None


class AvailabilityView(View, frozen=True, kw_only=True):
    """The fleet's availability over time. `slots` are ordered oldest first, and each lasts `step_s` seconds."""

    step_s: int
    total: AvailabilitySlot
    slots: tuple[AvailabilitySlot, ...]


class FleetView(View, frozen=True, kw_only=True):
    """The state of the whole fleet. GET /api/v1/fleet returns this view, and the event stream starts with it.

    The event stream's version differs in two ways. First, node reports omit their links and their copy counters,
    because `pairs` already contains them. Second, each node and pair is the copy that was last published. `drawn_s`
    gives the age of each copy in seconds.
    """

    fleet: str
    controller: str
    version: str
    epoch: int
    mode: Literal["auto", "recommend"]
    # A one-line summary of the fleet's health.
    summary: str
    severity: Severity
    # The controller's assessment of its own state: whether it is connected to the broker and hears from the fleet.
    observer: VerdictView
    broker: str
    uptime_s: float
    at: float
    nodes: tuple[NodeView, ...]
    pairs: tuple[PairView, ...]
    quorum: QuorumView
    pauses: tuple[PauseView, ...]
    # The open incidents, most severe first, limited to 1000.
    incidents: tuple[IncidentBrief, ...] = ()
    # `leads` is true if this controller is the leader, which makes the decisions, and false on a standby. `standing`
    # explains why the controller has this role.
    leads: bool = True
    standing: str = ""
    # The maintenance windows that are open now. They block automatic moves for the nodes that they cover.
    windows: tuple[WindowView, ...] = ()
    # Whether the MQTT certificates are valid, expiring or expired.
    certificates: VerdictView | None = None
    # The current problems, one per cause, most severe first. `summary` is built from the first three.
    faults: tuple[FaultView, ...] = ()
    # Rates whether this controller is free to move traffic: info on a standby, and a warning during a pause or a
    # maintenance window.
    failover_severity: Severity = Severity.UNKNOWN
    # Whether every node only monitors, so that no traffic fails over.
    monitor_only: bool = False
    # The mutes that apply now. They hold back notifications, but do not affect failover.
    mutes: tuple[Mute, ...] = ()
    # All mutes and maintenance windows that apply now, including those of checks.
    silences: tuple[SilenceView, ...] = ()


class FleetChange(View, frozen=True, kw_only=True):
    """The changes to the fleet since the previous message.

    `head` is a FleetView without nodes and pairs. `nodes` and `pairs` hold the new or changed entries, and `gone_nodes`
    and `gone_pairs` the names of removed ones.
    """

    head: FleetView
    nodes: tuple[NodeView, ...] = ()
    pairs: tuple[PairView, ...] = ()
    gone_nodes: tuple[str, ...] = ()
    gone_pairs: tuple[str, ...] = ()


# The most pairs whose views are built in one turn of the event loop. A view takes 0.1 to 0.3 ms on x86.
PAIRS_PER_SLICE: Final = 60


class Snapshot(Protocol):
    """The fleet's state at one moment, with each part built on demand. `names` and `pairs` are sorted."""

    @property
    def head(self) -> FleetView:
        """The fleet view without its nodes and pairs."""

    @property
    def names(self) -> Sequence[str]: ...
    @property
    def pairs(self) -> Sequence[Pair]: ...
    def node(self, name: str) -> NodeView: ...
    def pair(self, pair: Pair) -> PairView: ...
    def changed_since(self, since: int) -> tuple[Iterable[str], Iterable[Pair], int]:
        """Return the nodes and pairs whose state may have changed, and a new change counter.

        `since` is the counter that an earlier call returned.
        """


class EventEntry(View, frozen=True, kw_only=True):
    """A history entry: an event that an agent reported, or a change in the state that the controller detected."""

    id: int
    at: float
    source: str
    kind: str
    subject: str
    text: str
    severity: Severity
    # None in entries from before release 0.8, and if an agent has sent only text.
    facts: EventFacts | None = None


# The `action` values of ledger (audit log) entries about accounts: sign-ins, sign-outs, and changes to users and
# tokens.
ACCOUNT_ACTIONS: Final = ("sign-in", "sign-out", "accounts")


class TimelineEntry(View, frozen=True, kw_only=True):
    """One occurrence, such as a failover, with all the events and ledger entries that belong to it.

    `title` names what is affected, and `text` says what happened. `subject` is the node, pair or link that all the rows
    concern, or "fleet". `kind` is the ledger action or the event kind. `who` is the operator who caused the entry, or
    "". `at` is the time of the first row, and `key` identifies that row. The rows are ordered oldest first.
    """

    key: str
    at: float
    kind: str
    subject: str
    title: str
    text: str
    severity: Severity
    who: str = ""
    pairs: tuple[str, ...] = ()
    ledger: tuple[LedgerEntry, ...] = ()
    events: tuple[EventEntry, ...] = ()


class CheckView(View, frozen=True, kw_only=True):
    """One check of the failover policy. A check with the result `info` neither allows nor blocks a move."""

    what: str
    result: Literal["pass", "block", "info"]
    text: str


class WhyView(View, frozen=True, kw_only=True):
    """The explanation of a subject's state: the current verdicts, and the past decisions and events, newest first.

    For a pair, `checks` lists the failover policy's checks in order. `incidents` are the open incidents that involve
    the subject. `at` is the time of this response.
    """

    subject: str
    at: float = 0.0
    verdicts: tuple[VerdictView, ...]
    pairs: tuple[PairView, ...]
    checks: tuple[CheckView, ...] = ()
    incidents: tuple[IncidentView, ...] = ()
    ledger: list[LedgerEntry]
    events: list[EventEntry]
    # The recent history, with one entry per occurrence.
    timeline: tuple[TimelineEntry, ...] = ()
    # The systemd timers of a node.
    timers: tuple[Timer, ...] = ()


def concerns(subject: str, target: str) -> bool:
    """Return whether a history row about `subject` is relevant to `target`.

    A row about a pair is also relevant to both nodes. A row about a link is also relevant to the pair and its nodes.
    """
    pair = subject.partition("/")[0]
    return target in (subject, pair) or pair.startswith(f"{target}--") or pair.endswith(f"--{target}")


def is_about(entry: EventEntry | LedgerEntry | IncidentView, target: str, *, fleet_wide: bool = True) -> bool:
    """Return whether a history entry is relevant to the subject `target`.

    An incident is relevant if any of its problems concerns `target`, or is a fault of the check `target`. With
    `fleet_wide`, so is a fleet-wide one.
    """
    if not isinstance(entry, IncidentView):
        return concerns(entry.subject, target)
    if target.startswith(CHECK_PREFIX):
        return any(trouble.name == target for trouble in entry.troubles)
    subjects = (entry.subject, *(trouble.subject for trouble in entry.troubles))
    return (fleet_wide and entry.subject == "") or any(concerns(subject, target) for subject in subjects)


def is_about_accounts(entry: EventEntry | LedgerEntry | IncidentView) -> bool:
    return isinstance(entry, LedgerEntry) and entry.action in ACCOUNT_ACTIONS


class Operator(Protocol):
    """The interface through which the API reads the daemon's state and gives it commands.

    All methods run in the daemon's event loop and must not block. Commands raise `Refused`; unknown names raise
    `KeyError(name)`.
    """

    def snapshot(self) -> Snapshot: ...
    def agent(self, node: str) -> AgentView: ...
    def explain(self, pair: str) -> tuple[CheckView, ...]: ...
    async def survival(self) -> SurvivalView: ...
    async def may_reboot(self, node: str, *, confirm: bool = True) -> RebootView: ...
    def usage(self, node: str) -> Usage | None: ...
    def kubernetes(self) -> KubernetesView: ...
    def switchover(self, pair: str, path: str, *, who: str, reason: str, force: bool = False) -> LedgerEntry: ...
    def failback(self, pair: str, *, who: str, reason: str) -> LedgerEntry: ...
    def approve(self, pair: str, *, who: str, reason: str) -> LedgerEntry: ...
    def plan(self, ask: PlanRequest, *, who: str) -> PlanView: ...
    def plans(self) -> tuple[PlanView, ...]: ...
    def drill(self, ask: DrillRequest, *, who: str) -> DrillView: ...
    def drills(self) -> tuple[DrillView, ...]: ...
    def pause(self, scope: str, target: str, *, who: str, reason: str, for_s: float) -> PauseView: ...
    def resume(self, pause_id: int, *, who: str) -> None: ...
    def choose_peers(self, *, every_pair: bool, who: str) -> LedgerEntry: ...
    def restart_tailscaled(self, node: str, *, who: str, reason: str) -> RestartView: ...
    def restarts(self) -> tuple[RestartView, ...]: ...
    def incidents(self) -> tuple[IncidentView, ...]: ...
    def incident(self, incident_id: int) -> IncidentView: ...
    def acknowledge(self, incident_id: int, *, who: str) -> IncidentView: ...
    def note(self, incident_id: int, text: str, *, who: str) -> IncidentView: ...
    def note_archived(self, incident: IncidentView, text: str, *, who: str) -> IncidentView: ...
    def resolve(self, incident_id: int, note: str, *, who: str) -> IncidentView: ...
    def channels(self) -> tuple[ChannelView, ...]: ...
    async def test_channel(self, name: str, *, who: str) -> NotificationTest: ...


class AddedView(View, frozen=True, kw_only=True):
    """A node that was added with a join line (a one-time install command).

    `joined_at` is a Unix timestamp, or None until the line is used. `line_ends_in_s` is the time until the line
    expires, or None if there is no unused line.
    """

    name: str
    site: str
    addresses: tuple[str, ...]
    joined_at: float | None
    line_ends_in_s: float | None
    who: str
    backup_addresses: tuple[str, ...] = ()
    # The host:port of the node's WireGuard, or "" if the node is behind NAT.
    endpoint: str = ""
    # Whether the node is only monitored, and stays so if the whole fleet turns failover on.
    monitored: bool = False
    # Whether the node runs on the controller's machine.
    on_controller: bool = False


class JoiningView(View, frozen=True, kw_only=True):
    """The nodes that were added with join lines (one-time install commands).

    `possible` is whether this controller can add nodes that way, which requires [join] in its settings.
    """

    possible: bool
    nodes: tuple[AddedView, ...] = ()
    # Whether a new node is only monitored by default, and whether it can be.
    monitor_only: bool = False
    can_monitor: bool = False
    # Why no further node can fail over, or "" if one can.
    failover_refusal: str = ""


class LineView(View, frozen=True, kw_only=True):
    """A new join line. `line` is the command to run on the new node; it works once and is shown only once."""

    name: str
    line: str
    ends_in_s: float


class Enrolment(Protocol):
    """The interface for adding and removing nodes while the controller runs.

    Methods raise `Refused`, or KeyError for a node that was not added with a join line.
    """

    def joining(self) -> JoiningView: ...
    def add(
        self, name: str, site: str, endpoint: str, *, again: bool, who: str, monitored: bool | None = None
    ) -> LineView: ...
    def set_failover(self, name: str, *, enabled: bool, who: str) -> LineView: ...
    def remove(self, name: str, *, who: str) -> None: ...


SEARCHED_FIELDS: Final = ("subject", "kind", "text", "action", "reason", "title")


class HistoryQuery(NamedTuple):
    """A query for history entries, newest first.

    The query selects at most `limit` entries. Each entry must have an ID below `before`, and must be relevant to
    `subject` (see `is_about`). `since` (inclusive) and `until` (exclusive) are Unix timestamps. If `accounts` is false,
    entries with an action in `ACCOUNT_ACTIONS` are left out. With `overlapping`, an incident that began before `since`
    also matches if it had not ended by then. With `text`, one of an entry's `SEARCHED_FIELDS` must contain it,
    or an incident must have a problem of that kind, which its title may no longer name.
    """

    limit: int
    before: int | None = None
    subject: str | None = None
    since: float | None = None
    until: float | None = None
    accounts: bool = True
    overlapping: bool = False
    # Selects only the ledger's entries with this action.
    action: str | None = None
    # Whether a fleet-wide incident matches `subject` even if none of its listed problems does.
    fleet_wide: bool = True
    text: str | None = None

    @property
    def terms(self) -> tuple[str, ...]:
        """`text`, and the code under which the history stores the same thing."""
        text = (self.text or "").strip()
        return text, {"etcd": "quorum", path_label(OVERLAY).lower(): f"/{OVERLAY}"}.get(text.lower(), text)

    def matches(self, entry: EventEntry | LedgerEntry | IncidentView) -> bool:
        """Return whether `entry` matches this query, ignoring `limit`."""
        last_at = entry.at
        if self.overlapping and isinstance(entry, IncidentView):
            last_at = math.inf if entry.state == "open" else max(entry.at, entry.ended_at or 0.0)
        fields = [getattr(entry, name, "").lower() for name in SEARCHED_FIELDS]
        fields += (each.kind for each in getattr(entry, "troubles", ()) if each.kind in self.terms)
        return (
            (self.before is None or entry.id < self.before)
            and (self.subject is None or is_about(entry, self.subject, fleet_wide=self.fleet_wide))
            and (not self.text or any(term.lower() in field for field in fields for term in self.terms))
            and (self.since is None or last_at >= self.since)
            and (self.until is None or entry.at < self.until)
            and (self.accounts or not is_about_accounts(entry))
            and (self.action is None or (isinstance(entry, LedgerEntry) and entry.action == self.action))
        )


class HistoryReader(Protocol):
    """The API's read access to the history store. Lists are ordered newest first."""

    def events(self, wanted: HistoryQuery) -> list[EventEntry]: ...
    def ledger(self, wanted: HistoryQuery) -> list[LedgerEntry]: ...
    def incidents(self, wanted: HistoryQuery) -> list[IncidentView]: ...
    def incident(self, incident_id: int) -> IncidentView | None: ...


class HistoryUpdate(Struct, frozen=True):
    """A history entry for the SSE stream. `topic` is event, ledger or incident, and `data` is the matching view."""

    id: int
    topic: Literal["event", "ledger", "incident"]
    data: EventEntry | LedgerEntry | IncidentView

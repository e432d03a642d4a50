"""Stores the latest messages from every node, and the times at which they arrived.

Messages can arrive late, and a late message must not overwrite a newer one. Each run of an agent process is a session,
with its own session ID and its own sequence numbers. Two rules decide which message is current:

- Within one session, the message with the higher sequence number is current.
- When a new session appears, the new session replaces the old one. Messages from the old session are accepted again
  only after the new session has gone silent.

If two machines use the same node name, their sessions take turns. `duplicate_sessions.py` detects that case.

The detectors do not have to scan the whole fleet, because two methods list the nodes that need attention.
`changed_since` returns the nodes whose state has changed; new measurements alone do not count as a change. `overdue`
returns the nodes whose reports may be late.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from vagus_controller.config import Config
from vagus_controller.core.fleet import text
from vagus_controller.core.fleet.contact_loss import ContactLoss
from vagus_controller.core.fleet.copies import Rescue
from vagus_controller.core.fleet.duplicate_sessions import DuplicateSessions
from vagus_controller.core.fleet.facts import (
    Arrival,
    DroppedEvents,
    FleetEvent,
    Offline,
    Reboot,
    ReportGap,
    SessionChange,
    TwoAgents,
)
from vagus_controller.core.fleet.homes import Homes
from vagus_controller.core.fleet.line import OwnLine
from vagus_controller.core.fleet.node import (
    ANSWER_S,
    DEFAULT_INTERVAL_S,
    NO_SEQ,
    AgentGap,
    KnownNode,
    LinkSeen,
    NodeState,
)
from vagus_controller.core.fleet.rtt_baseline import RttBaseline
from vagus_controller.core.fleet.sight import Sight
from vagus_controller.models.profiles import NO_PROFILE, NodeProfile
from vagus_controller.models.records import Severity
from vagus_faults.observation import ClaimRefusal, RepairNote
from vagus_protocol.messages import ClaimCode, Event, EventKind, LinkState, Observed, Presence, Report
from vagus_protocol.path_names import OVERLAY
from vagus_protocol.usability import ALIVE

NoticeKind = Literal["joined", "offline", "restart", "reboot", "gap", "dropped", "duplicate", "refused", "session"]
Pair = tuple[str, str]

# Minimum seconds between two history entries of the same kind about the same node.
_REPEAT_S: Final = 60.0
_MAX_OLD_SESSIONS: Final = 8
_MAX_RATE_LIMITED: Final = 4096
_MAX_RESCUES: Final = 10_000
# After the controller connects, the broker delivers the nodes' retained "online" messages within this many seconds.
# Those messages are old. A node that first appears during this time is therefore not reported as having just joined.
_RETAINED_S: Final = 5.0


class Notice(NamedTuple):
    """An event to record in the history."""

    kind: NoticeKind
    subject: str
    event: FleetEvent
    severity: Severity

    @property
    def text(self) -> str:
        return text.describe(self.subject, self.event)


class Fleet:
    """The latest known state of every node.

    Each method that handles a message returns a tuple of `Notice` objects, which the caller records in the history.
    """

    def __init__(self, config: Config, removed: Collection[str] = ()) -> None:
        """Create an empty fleet. `removed` names nodes that have left but may still appear in other nodes' messages."""
        self.config = config
        self._removed = frozenset(removed)
        # Tells whether the leader last knew a node as only monitored, even before this controller started.
        self.was_monitored: Callable[[str], bool] = lambda _node: False
        self.is_frugal: Callable[[str], bool] = lambda _node: False
        self.connected = False
        # When the controller last connected to or disconnected from the broker; None before the first time.
        self.session_at: float | None = None
        self.session_reason = ""
        # When a check of the controller's own internet connection last passed, and when its line was last down.
        self.online_at = self.offline_at = -math.inf
        # The Unix time minus the monotonic time, or None if the Unix time is unknown.
        self.wall_offset: float | None = None
        # Whether the controller's machine has just booted. `core/absence` then explains the nodes' new boot IDs.
        self.has_missed_boots = False
        self._known: Mapping[str, KnownNode] = {}
        self._expected = frozenset(config.nodes)
        self._nodes = {name: NodeState(name) for name in sorted(config.nodes)}
        self._sorted = True
        self._profiles: Mapping[str, NodeProfile] = {}
        # Incremented whenever the set of pairs or paths changes, or a node moves to another site or LAN.
        self.topology = 0
        self.homes: Homes = Homes(self)
        self.line = OwnLine(self)
        # The latest loss of contact that the network has caused. `ContactDetector` keeps it up to date.
        self.contact_loss: ContactLoss | None = None
        self._pairs: set[Pair] = set()
        self._sorted_pairs: list[Pair] | None = []
        self._movable_pairs: int | None = 0
        self._paths: dict[Pair, list[str]] = {}
        # The paths that each node offers to each of its peers, by node name and then by peer name.
        self._offered_paths: dict[str, dict[str, tuple[str, ...]]] = {}
        # Maps each node to the other nodes that list it as a peer.
        self._watchers: dict[str, set[str]] = {}
        # The claims to an address that are refused, by the node that refuses them. The key "" is the controller.
        self._refusals: dict[str, tuple[ClaimRefusal, ...]] = {}
        # A (refusing node, refused node) tuple for each refusal that excludes a node as a peer.
        self._excluded: set[tuple[str, str]] = set()
        # Maps each node to the value that `_change_count` had when the node last changed. The most recently changed
        # node comes last.
        self._changed_at: dict[str, int] = {}
        self._change_count = 0
        # The shortest and longest report intervals seen from any node.
        self._min_interval_s = self.max_interval_s = DEFAULT_INTERVAL_S
        self._last_notice_at: dict[tuple[str, str], float] = {}
        # The time limit for a node's next report is multiplied by this factor. The factor rises above 1 when the
        # controller itself is overloaded.
        self.timeout_factor = 1.0
        # Maps each node to its clones: the nodes on other machines that have the same machine ID.
        self.clones: dict[str, tuple[str, ...]] = {}
        # Maps a silent node to the node that now reports from its board. `joining/boards.py` keeps this up to date.
        self.successors: dict[str, str] = {}
        # Maps each machine ID to the nodes that report that ID.
        self._machines: dict[str, set[str]] = {}
        # A note for each node whose tailscaled is stuck. `core/repair` keeps the notes up to date.
        self.repair_notes: dict[str, RepairNote] = {}
        self._baselines: dict[tuple[Pair, str], RttBaseline] = {}
        # The packets that copies have rescued, oldest first. The incident tracker removes the entries that it has read.
        self.rescues: deque[Rescue] = deque(maxlen=_MAX_RESCUES)

    # --- incoming messages -------------------------------------------------------------------------------------------

    def on_session(self, connected: bool, now: float, reason: str) -> tuple[Notice, ...]:
        """Record that the controller connected to or disconnected from the broker."""
        if connected == self.connected and self.session_at is not None:
            return ()
        self.connected, self.session_at, self.session_reason = connected, now, reason
        severity = Severity.INFO if connected else Severity.CRITICAL
        return (Notice("session", self.config.name, SessionChange(connected, reason), severity),)

    def on_failed_attempt(self, reason: str) -> None:
        """Record why an attempt to connect to the broker failed.

        This reason replaces the reason why the previous connection ended, which is less useful to the operator.
        """
        if not self.connected:
            self.session_reason = reason

    def expect(self, name: str) -> None:
        """Accept a node that was added while the controller is running."""
        self._removed -= {name}
        if self._expected and name not in self._expected:
            self._expected |= {name}
            if name not in self._nodes:
                self._add(name)
            for state in self._nodes.values():
                self._update_topology(state)
            self._mark_dirty(name)

    def remember(self, known: Mapping[str, KnownNode]) -> None:
        """Use what an earlier run knew about the nodes, until they send something newer."""
        self._known = known
        for name, state in self._nodes.items():
            state.remember(known.get(name))
        self.topology += 1

    def recall(self, names: Iterable[str]) -> None:
        """Expect the nodes that an earlier run knew, even if no message of theirs arrives."""
        for name in () if self._expected else sorted(self._known.keys() & set(names) - self._nodes.keys()):
            self._update_topology(self._add(name))
            self._mark_dirty(name)

    def set_profiles(self, profiles: Mapping[str, NodeProfile]) -> None:
        self._profiles = profiles
        for name, state in self._nodes.items():
            if state.profile != (profile := self.profile_of(name)):
                self.topology += profile.site != state.profile.site
                state.profile = profile
                state.revision += 1
                self._mark_dirty(name)

    def set_agent_gap(self, state: NodeState, gap: AgentGap | None) -> None:
        if gap is not state.agent_gap:
            state.agent_gap = gap
            state.revision += 1
            self._mark_dirty(state.name)

    def on_sleep(self, slept_s: float, now: float) -> None:
        """Record that the controller process was suspended.

        The controller received no reports during that time. This is handled like a reconnect to the broker, so that the
        nodes do not count as silent.
        """
        if self.connected:
            self.session_at, self.session_reason = now, text.after_stall(slept_s)

    def on_report(self, report: Report, now: float) -> tuple[Notice, ...]:
        """Store a node's report. This runs for every report, so it must be fast."""
        state = self._nodes.get(report.node)
        if (
            state is not None
            and report.seq == state.seq + 1
            and report.session == state.session
            and report.boot_id == state.boot_id
            and report.dropped_events == state.dropped_events
            and state.only_metrics_changed(report)
        ):
            self._store_report(state, report, now)
            return ()
        return self._on_unusual_report(report, now)

    def _store_report(self, state: NodeState, report: Report, now: float) -> None:
        state.store_report(report, now)
        self.rescues += state.copies.observe(report, now)
        self.line.observe(report, now)

    def _on_unusual_report(self, report: Report, now: float) -> tuple[Notice, ...]:
        """Handle a report that needs more work than storing it.

        Examples are the first report after an agent starts, a report that follows lost reports, a report that arrives
        out of order, and a report in which a link's state has changed.
        """
        notices: list[Notice] = []
        state = self._admit(report.node, now, notices)
        if state is None:
            return tuple(notices)
        if not self._accept_session(state, report.session, report.seq, report.boot_id, now, notices):
            return tuple(notices)
        if report.seq <= state.seq and not self._has_sent_nothing(state, now):
            return tuple(notices)
        if self.sight(state, now) is Sight.SILENT:
            state.returned_at = now
        lost = report.seq - state.seq - 1
        if state.seq >= 0 and lost > 0 and not self._was_disconnected_since(state.report_at):
            state.lost_reports += lost
            if self._allow_notice("gap", state.name, now):
                notices.append(Notice("gap", state.name, ReportGap(state.seq, report.seq), Severity.INFO))
        if report.dropped_events > state.dropped_events and self._allow_notice("dropped", state.name, now):
            notices.append(
                Notice(
                    "dropped", state.name, DroppedEvents(report.dropped_events - state.dropped_events), Severity.WARNING
                )
            )
        state.dropped_events = report.dropped_events
        self._store_report(state, report, now)
        state.set_reference(report)
        self.topology += state.learn_neighbours(report) and not state.site
        self._min_interval_s = min(self._min_interval_s, state.base_interval_s)
        self.max_interval_s = max(self.max_interval_s, state.interval_s)
        peers: dict[str, tuple[str, ...]] = {}
        for link in report.links:
            peers[link.peer] = (*peers.get(link.peer, ()), link.path)
        known_peers = {**_still_listed(state), **peers}
        if known_peers != state.known_peers:
            state.known_peers = known_peers
            self._update_topology(state)
        self._mark_dirty(state.name)
        return tuple(notices)

    def on_presence(self, presence: Presence, now: float) -> tuple[Notice, ...]:
        notices: list[Notice] = []
        state = self._admit(presence.node, now, notices)
        if state is None:
            return tuple(notices)
        previous = state.presence
        if state.duplicates is not None and presence.online and presence.session == state.session:
            state.duplicates.sent_last = False
        if previous == presence or _repeats_goodbye(state, presence):
            return tuple(notices)
        if presence.session in state._old_sessions and not presence.online:
            # The message comes from an old agent process that a newer process has replaced. The node is not offline
            # just because the old process is.
            return tuple(notices)
        if not self._accept_session(state, presence.session, NO_SEQ, presence.boot_id, now, notices):
            state._duplicate_presence = presence
            return tuple(notices)
        if presence.online and state.stopped_cleanly:
            state.started_at = now
        if presence.online or previous is None:
            state.presence = presence
            state.expect_interval(presence.report_interval_s or DEFAULT_INTERVAL_S)
            state.known_peers = _still_listed(state)
            refusals = (ClaimRefusal(each, state.name, each.code == ClaimCode.ADDRESS) for each in presence.refused)
            self.set_refusals(state.name, tuple(refusals))
            self._update_topology(state)
        else:
            # An offline message (an MQTT last will or a clean shutdown) may omit the node's paths and peers. Keep the
            # paths and peers from the online message.
            state.presence = replace(previous, session=presence.session, online=False, reason=presence.reason)
            state.end_hold(now)
        state.presence_at = now
        state.expect_answer(now, seems_gone=False)
        self._update_clones(previous, state.presence)
        self._mark_dirty(state.name)
        if not presence.online and previous is not None and previous.online:
            # A last will is no warning, because the broker also sends it when an agent switches to another address of
            # the broker. The liveness detector warns if the node stays away.
            notices.append(Notice("offline", state.name, Offline(presence.reason), Severity.INFO))
        return tuple(notices)

    def set_refusals(self, node: str, refusals: tuple[ClaimRefusal, ...]) -> None:
        """Record the claims that `node` refuses, or that the controller refuses if `node` is "".

        An excluded node forms no pair with the node that refuses it. Their probes fail, but that is not an outage.
        """
        if refusals == self._refusals.get(node, ()):
            return
        self._refusals[node] = refusals
        if not refusals:
            del self._refusals[node]
        before = self._excluded
        self._excluded = {
            (each.node, each.claim.peer) for some in self._refusals.values() for each in some if each.excludes
        }
        if self._excluded != before:
            for state in self._nodes.values():
                self._update_topology(state)
                self._mark_dirty(state.name)

    def on_event(self, event: Event, now: float) -> tuple[Notice, ...]:
        """Store the link states from a link event, unless a newer report or event replaces them."""
        notices: list[Notice] = []
        state = self._admit(event.node, now, notices)
        if state is None or event.kind is not EventKind.LINK or not event.peer or not event.links:
            return tuple(notices)
        if state.session == "":
            state.session = event.session
        if event.session != state.session or event.superseded:
            return tuple(notices)
        at = now - event.age_s
        previous = state._events.get(event.peer)
        if event.seq <= (state.event_seq if previous is None else previous[0]):
            return tuple(notices)
        links = tuple(link for link in event.links if link.peer == event.peer)
        state._events[event.peer] = (event.seq, at, links)
        peer = self._nodes.get(event.peer)
        if peer is not None and peer.runs_etcd and state.runs_etcd and all(link.state not in ALIVE for link in links):
            # etcd members probe each other often, so a live peer reports this outage too. A dead one must not keep
            # its vote until its next calm report is due.
            peer.end_hold(now)
        state.expect_answer(now, seems_gone=False)
        if peer is not None and peer.reports_rarely:
            peer.expect_answer(now, seems_gone=self._has_unreported_outage(peer, now))
        if state.offers(event.peer) is None:
            state.known_peers[event.peer] = tuple(link.path for link in links)
            self._update_topology(state)
        self._mark_dirty(state.name)
        return tuple(notices)

    def _has_unreported_outage(self, state: NodeState, now: float) -> bool:
        """Return whether all witnesses have lost the node, while the node itself last said that it reaches them."""
        witnesses = self.fresh_watchers(state.name, now)
        theirs = {seen.link.state for witness in witnesses for seen in witness.links_to(state.name)}
        own = {seen.link.state for witness in witnesses for seen in state.links_to(witness.name)}
        return LinkState.DOWN in theirs - own and theirs.isdisjoint(ALIVE) and not own.isdisjoint(ALIVE)

    def on_observed(self, observed: Observed, now: float) -> tuple[Notice, ...]:
        notices: list[Notice] = []
        state = self._admit(observed.node, now, notices)
        if state is None:
            return tuple(notices)
        last = state.observed
        # When a new agent process replaces an old one, messages from the old process are normally ignored. The
        # exception is a message that acknowledges a newer decision (a higher epoch and generation) than the stored
        # message does. Such a message cannot be a late delivery. So the old process is still the real agent, and the
        # new process is only using the same name.
        newer = last is None or (observed.epoch, observed.generation) > (last.epoch, last.generation)
        if newer or observed.session not in state._old_sessions:
            state.observed = observed
            self._mark_dirty(state.name)
        return tuple(notices)

    # --- queries -----------------------------------------------------------------------------------------------------

    @property
    def nodes(self) -> dict[str, NodeState]:
        """All nodes, keyed and sorted by name."""
        if not self._sorted:
            self._nodes = dict(sorted(self._nodes.items()))
            self._sorted = True
        return self._nodes

    def refusals(self) -> dict[str, tuple[ClaimRefusal, ...]]:
        """Return the refused claims of each node. An offline node is ignored, because it cannot update its list."""
        found: dict[str, tuple[ClaimRefusal, ...]] = {}
        for node, refusals in sorted(self._refusals.items()):
            presence = self._nodes[node].presence if node else None
            for refusal in refusals if presence is None or presence.online else ():
                if (peer := refusal.claim.peer) in self._nodes:
                    found[peer] = (*found.get(peer, ()), refusal)
        return found

    def overlay_is_tailscale(self) -> bool:
        """Return whether any node whose first path is "overlay" reports that Tailscale provides it."""
        return any(
            state.presence.paths[0].name == state.report.tailscale.path == OVERLAY
            for state in self._nodes.values()
            if state.report and state.report.tailscale and state.presence and state.presence.paths
        )

    @property
    def expected(self) -> frozenset[str]:
        return self._expected

    @property
    def profiles(self) -> Mapping[str, NodeProfile]:
        return self._profiles

    def profile_of(self, node: str) -> NodeProfile:
        return self._profiles.get(node, NO_PROFILE)

    def site_of(self, node: str) -> str:
        """Return the node's site, or "" if it is unknown."""
        state = self.nodes.get(node)
        return "" if state is None else state.site

    def interval(self, node: str) -> float:
        """Return the report interval that the node announces, in seconds."""
        state = self._nodes.get(node)
        return DEFAULT_INTERVAL_S if state is None else state.interval_s

    def report_age(self, state: NodeState, now: float) -> float | None:
        """Return the seconds since the node's last report, even if an earlier run of the controller received it."""
        if state.report_at is not None:
            return now - state.report_at
        if state.known is None or state.known.reported_at is None or self.wall_offset is None:
            return None
        return max(now + self.wall_offset - state.known.reported_at, 0.0)

    def late_after(self, state: NodeState) -> float:
        usual_s = self.config.liveness.late_intervals * state.base_interval_s + state.hold_s
        return usual_s if state.silent_at == math.inf else min(usual_s, state.silent_at - (state.report_at or 0.0))

    def silent_after(self, state: NodeState) -> float:
        # Calm nodes that fail together become late up to one hold apart. The second hold waits for all of them.
        return self.config.liveness.silent_intervals * state.base_interval_s + 2 * state.hold_s

    def sight(self, state: NodeState, now: float) -> Sight:
        if state.stopped_cleanly:
            return Sight.STOPPED
        if state.report_at is None:
            return Sight.UNHEARD
        if (age_s := now - state.report_at) <= self.late_after(state):
            return Sight.FRESH
        return Sight.LATE if age_s <= self.silent_after(state) and now <= state.silent_at else Sight.SILENT

    def is_fresh(self, state: NodeState, now: float) -> bool:
        return self.sight(state, now) is Sight.FRESH

    def link(self, node: str, peer: str, path: str) -> LinkSeen | None:
        """Return the latest state that `node` reported for its link to `peer` over `path`, even if it is stale."""
        state = self._nodes.get(node)
        return None if state is None else state.link(peer, path)

    def rtt_baseline(self, pair: Pair, path: str) -> RttBaseline:
        """Return the tracker of the usual round-trip time on the pair's path. Create the tracker if necessary."""
        baseline = self._baselines.get((pair, path))
        if baseline is None:
            baseline = self._baselines[pair, path] = RttBaseline()
        return baseline

    def drop_rtt_baseline(self, pair: Pair, path: str) -> None:
        self._baselines.pop((pair, path), None)

    def current_link(self, node: str, peer: str, path: str, now: float) -> LinkSeen | None:
        """Return the same as `link`, but None if the node's agent has shut down or the data is stale."""
        state = self._nodes.get(node)
        if state is None:
            return None
        seen = state.link(peer, path)
        if seen is None or now - seen.at > self.silent_after(state) or now > state.silent_at or state.stopped_cleanly:
            return None
        return seen

    def probe_interval_s(self, pair: Pair, path: str) -> float | None:
        """Return the seconds between probes while the link is idle, or None if neither end has reported an interval.

        If the two ends use different intervals, return the longer one.
        """
        intervals = [
            state.probe_interval_s(path, seen.link if (seen := state.link(peer, path)) is not None else None)
            for node, peer in (pair, pair[::-1])
            if (state := self._nodes.get(node)) is not None
        ]
        return max((interval for interval in intervals if interval is not None), default=None)

    def pairs(self) -> list[Pair]:
        """Return all pairs as a sorted list of (a, b) with a < b.

        Two nodes form a pair if at least one of them lists the other as a peer.
        """
        if self._sorted_pairs is None:
            self._sorted_pairs = sorted(self._pairs)
        return self._sorted_pairs

    def count_movable_pairs(self) -> int:
        """Count the pairs that have more than one path. The pairs of a node that only monitors have just one."""
        if self._movable_pairs is None:
            self._movable_pairs = sum(len(self.paths_of(pair)) > 1 for pair in self._pairs)
        return self._movable_pairs

    def has(self, pair: Pair) -> bool:
        return pair in self._pairs

    def pairs_of(self, node: str) -> list[Pair]:
        """Return the pairs that include `node`, sorted."""
        peers = self._offered_paths.get(node, {}).keys() | self._watchers.get(node, set())
        return [(node, peer) if node < peer else (peer, node) for peer in sorted(peers)]

    def paths_of(self, pair: Pair) -> list[str]:
        """Return the paths that both ends offer, in the first node's order of preference.

        If only one end has reported its paths so far, return the paths of that end.
        """
        paths = self._paths.get(pair)
        if paths is None:
            paths = self._find_paths(pair)
            if pair in self._pairs:
                self._paths[pair] = paths
        return paths

    def lists_own_move(self, pair: Pair) -> bool:
        """Return whether one of the pair's agents currently reports a move that it made by itself."""
        for node, peer in (pair, pair[::-1]):
            state = self._nodes.get(node)
            if state is not None and state.observed is not None and peer in state.observed.reflex:
                return True
        return False

    def watchers(self, node: str) -> list[str]:
        """Return the nodes that list `node` as a peer, sorted."""
        return sorted(self._watchers.get(node, ()))

    def fresh_watchers(self, node: str, now: float) -> list[NodeState]:
        """Return the nodes that list `node` as a peer and are reporting on time."""
        watchers = (self._nodes.get(name) for name in self.watchers(node))
        return [state for state in watchers if state is not None and self.is_fresh(state, now)]

    def changed_since(self, since: int) -> tuple[list[str], int]:
        """Return the nodes whose state has changed since an earlier call, and a cursor for the next call.

        New measurements alone do not count as a change. `since` is the cursor from the earlier call, or 0 for the first
        call.
        """
        names = []
        for name, count in reversed(self._changed_at.items()):
            if count <= since:
                break
            names.append(name)
        return names, self._change_count

    @property
    def state_inputs(self) -> tuple[object, ...]:
        """A value that changes whenever the state of any node may have changed. New measurements do not count."""
        return self._change_count, self.topology, self.config

    def inputs_of(self, pair: Pair) -> tuple[object, ...]:
        """Return a value that changes whenever anything about the pair's two nodes may have changed.

        Unlike `changed_since`, this counts new measurements too. See `core/skipping.py`.
        """
        a, b = self._nodes.get(pair[0]), self._nodes.get(pair[1])
        return a and a.revision, b and b.revision, self.topology, self.config

    def fresh_until(self, pair: Pair, now: float) -> float:
        """Return when `is_fresh` next changes for one of the pair's nodes if no message arrives, or infinity."""
        until = math.inf
        for name in pair:
            state = self._nodes.get(name)
            if state is not None and state.report_at is not None and self.is_fresh(state, now):
                until = min(until, state.report_at + self.late_after(state))
        return until

    def links_current_until(self, pair: Pair, now: float) -> float:
        """Return when `current_link` next changes for one of the pair's links if no message arrives, or infinity."""
        until = math.inf
        for node, peer in (pair, pair[::-1]):
            for path in self.paths_of(pair):
                if (seen := self.current_link(node, peer, path, now)) is not None:
                    until = min(until, seen.at + self.silent_after(self._nodes[node]), self._nodes[node].silent_at)
        return until

    def overdue(self, now: float) -> list[NodeState]:
        """Return the nodes that may be late or have never reported. All other nodes are certainly on time."""
        limit = now - self.config.liveness.late_intervals * self._min_interval_s
        return [
            state for state in self._nodes.values() if state.report_at is None or state.report_at + state.hold_s < limit
        ]

    # --- internals ---------------------------------------------------------------------------------------------------

    def _add(self, name: str) -> NodeState:
        state = self._nodes[name] = NodeState(name, self.profile_of(name))
        state.remember(self._known.get(name))
        self.topology += bool(state.on_lan)
        self._sorted = False
        return state

    def _admit(self, name: str, now: float, notices: list[Notice]) -> NodeState | None:
        """Return the node's state, creating it when the node is first seen.

        If the configuration has a list of nodes and this node is not on it, add a warning to `notices` and return None.
        """
        state = self._nodes.get(name)
        if state is None:
            if self._expected:
                if self._allow_notice("refused", name, now):
                    notices.append(Notice("refused", name, Arrival.REFUSED, Severity.WARNING))
                return None
            state = self._add(name)
        state.revision += 1
        if state.first_seen is None:
            state.first_seen = now
            self._update_topology(state)
            self._mark_dirty(name)
            if self.connected and self.session_at is not None and now - self.session_at > _RETAINED_S:
                notices.append(Notice("joined", name, Arrival.JOINED, Severity.INFO))
        return state

    def _accept_session(
        self, state: NodeState, session: str, seq: int, boot_id: str, now: float, notices: list[Notice]
    ) -> bool:
        """Return whether to accept a message from `session`, which is the ID of one run of the node's agent.

        If the message is accepted, `session` becomes the node's current session.
        """
        returning = session != state.session and session in state._old_sessions
        if returning:
            is_new = seq > state._old_sessions[session]
            if is_new or seq == NO_SEQ:
                self._record_duplicate(state, session, boot_id, now, notices)
            if not self._has_sent_nothing(state, now):
                state._old_sessions[session] = max(seq, state._old_sessions[session])
                return False
            if is_new and state.duplicates is not None:
                state.duplicates.confirm()
            del state._old_sessions[session]
        if session != state.session:
            had_session, crashed = state.session != "", state.lost_connection
            if had_session:
                state._old_sessions[state.session] = state.seq
                while len(state._old_sessions) > _MAX_OLD_SESSIONS:
                    del state._old_sessions[next(iter(state._old_sessions))]
            state.session, state.session_at = session, now
            state.seq = NO_SEQ
            state.dropped_events = state.event_seq = 0
            state.known_peers = {}
            # The old session's last report stays until the new session reports, so keep the events that corrected it.
            # Sequence number 0 lets any event or report of the new session replace them.
            state._events = {peer: (0, at, links) for peer, (_, at, links) in state._events.items()}
            if state._duplicate_presence is not None and state._duplicate_presence.session == session:
                state.presence, state.presence_at, state._duplicate_presence = state._duplicate_presence, now, None
            self._update_topology(state)
            if had_session and not returning and (not boot_id or boot_id == state.boot_id):
                severity = Severity.WARNING if crashed else Severity.INFO
                notices.append(Notice("restart", state.name, Arrival.RESTARTED, severity))
        if boot_id and boot_id != state.boot_id:
            state.rebooted_at = None
            if boot_id in state._old_boots:
                # A machine never returns to an earlier boot ID, so a second machine must be using this node's name.
                if not returning:
                    self._record_duplicate(state, session, boot_id, now, notices)
            elif self.has_missed_boots and state.report_at is None:
                # The node's last message is from before the controller's own boot, and may not have been its last.
                known = state.known or KnownNode()
                if boot_id != known.boot_id:
                    state.started_at = now
                    state.crashed_at = now if known.reported_at and known.boot_id else state.crashed_at
            elif state.boot_id:
                clean, away_s = state.stopped_cleanly, now - max(state.report_at or 0.0, state.presence_at or 0.0)
                notices.append(
                    Notice("reboot", state.name, Reboot(clean), Severity.INFO if clean else Severity.WARNING)
                )
                if not clean:
                    state.crashed_at = now
                if not clean and away_s <= self.silent_after(state) and now <= state.silent_at + ANSWER_S:
                    # Flag only quick reboots. A node that was away for longer has already been reported as silent.
                    state.rebooted_at, state.away_s = now, away_s
            state._old_boots = (*state._old_boots, state.boot_id)[-_MAX_OLD_SESSIONS:]
            state.boot_id = boot_id
        return True

    def _record_duplicate(
        self, state: NodeState, session: str, boot_id: str, now: float, notices: list[Notice]
    ) -> None:
        """Handle a new message from an agent process that was already replaced. Two agents may be sharing one name."""
        if state.duplicates is None:
            state.duplicates = DuplicateSessions()
        other_boot = bool(boot_id and state.boot_id and boot_id != state.boot_id)
        if state.duplicates.record(state.session_at, other_boot, now):
            self._mark_dirty(state.name)
            if self._allow_notice("duplicate", state.name, now):
                event = TwoAgents((state.session, session), state.duplicates.two_machines)
                notices.append(Notice("duplicate", state.name, event, Severity.CRITICAL))

    def _has_sent_nothing(self, state: NodeState, now: float) -> bool:
        seen_at = max(state.report_at or 0.0, state.presence_at or 0.0)
        return now - seen_at > self.silent_after(state)

    def _was_disconnected_since(self, seen_at: float | None) -> bool:
        """Return whether the controller has been disconnected from the broker at any time since `seen_at`.

        If so, that could explain why reports are missing.
        """
        return seen_at is None or self.session_at is None or self.session_at > seen_at or not self.connected

    def _allow_notice(self, kind: str, name: str, now: float) -> bool:
        """Return whether to record this kind of event for the node now. Repeats within `_REPEAT_S` are dropped."""
        key = (kind, name)
        last_at = self._last_notice_at.get(key)
        if last_at is not None and now - last_at < _REPEAT_S:
            return False
        if len(self._last_notice_at) >= _MAX_RATE_LIMITED:
            self._last_notice_at = {other: at for other, at in self._last_notice_at.items() if now - at < _REPEAT_S}
            if len(self._last_notice_at) >= _MAX_RATE_LIMITED:
                return False
        self._last_notice_at[key] = now
        return True

    def _mark_dirty(self, name: str) -> None:
        self._changed_at.pop(name, None)
        self._change_count += 1
        self._changed_at[name] = self._change_count

    def _update_topology(self, state: NodeState) -> None:
        """Update the pairs and paths from the peers that this node currently lists."""
        name = state.name
        previous = self._offered_paths.get(name)
        offered = {offer.name for offer in state.presence.peers} if state.presence is not None else set()
        peers = {
            peer: state.offers(peer) or ()
            for peer in offered.union(state.known_peers)
            if peer != name
            and peer not in self._removed
            and (not self._expected or peer in self._expected)
            and self._excluded.isdisjoint(((name, peer), (peer, name), ("", name), ("", peer)))
        }
        if peers == previous or (previous is None and not state.has_named_peers):
            return
        self._offered_paths[name] = peers
        self.topology += 1
        for peer in (previous or {}).keys() - peers.keys():
            self._watchers[peer].discard(name)
            if name not in self._offered_paths.get(peer, {}):
                pair = (name, peer) if name < peer else (peer, name)
                self._pairs.discard(pair)
                self._paths.pop(pair, None)
        for peer in peers:
            self._watchers.setdefault(peer, set()).add(name)
        self._pairs.update(pairs := self.pairs_of(name))
        for pair in pairs:
            self._paths.pop(pair, None)
        self._sorted_pairs = self._movable_pairs = None

    def _update_clones(self, before: Presence | None, after: Presence) -> None:
        """Update `clones` after a node has sent an online or offline message.

        Clones are different machines that have the same machine ID. Two agents on one machine are not clones. They can
        be recognised because they also have the same boot ID.
        """
        for machine in {before.machine if before is not None else "", after.machine} - {""}:
            # Use `setdefault`, because the node's previous machine ID may never have been recorded here. This happens
            # when two agents share a name: `_accept_session` can switch to the other agent's online message without
            # calling this method.
            names = self._machines.setdefault(machine, set())
            if machine == after.machine:
                names.add(after.node)
            else:
                names.discard(after.node)
                self.clones.pop(after.node, None)
            if not names:
                del self._machines[machine]
            presences = {name: self._nodes[name].presence for name in names}
            matching = {
                name: presence
                for name, presence in presences.items()
                if presence is not None and presence.machine == machine
            }
            for name, own in matching.items():
                others = tuple(
                    sorted(
                        other.node
                        for other in matching.values()
                        if other.node != name and other.boot_id != own.boot_id and other.online
                    )
                )
                if others != self.clones.get(name, ()):
                    self.clones[name] = others
                    self._mark_dirty(name)

    def _find_paths(self, pair: Pair) -> list[str]:
        ends = [(self._nodes.get(node), peer) for node, peer in (pair, pair[::-1])]
        offers = [
            (state.offers(peer) or ()) if state is not None and state.has_named_peers else None for state, peer in ends
        ]
        first, second = offers
        if first is None or second is None:
            return list(first or second or ())
        return [path for path in first if path in second]


def _repeats_goodbye(state: NodeState, presence: Presence) -> bool:
    """Return whether this is the offline message that the broker sends again whenever the controller connects."""
    known = state.presence
    is_same = known is not None and (known.session, known.reason) == (presence.session, presence.reason)
    return is_same and not presence.online and (state.stopped_cleanly or state.lost_connection)


def _still_listed(state: NodeState) -> dict[str, tuple[str, ...]]:
    """Return the peers from the node's earlier reports, without those that its roster has since taken away."""
    if state.presence is None or not state.presence.card:
        return state.known_peers
    listed = {offer.name for offer in state.presence.peers}
    return {peer: paths for peer, paths in state.known_peers.items() if peer in listed}

"""Stores the latest messages from every node and the times at which they arrived.

Two rules decide which message is current. Within one session (one run of an agent process), the higher sequence number
wins. Between two sessions, the one that appeared later wins, and the older one is accepted again only after the newer
one has gone silent. A late report therefore never overwrites a newer one, and two machines with the same name show up
as alternating sessions (`duplicate_sessions.py`).

`on_report` is the hot path. It stores a report's bytes and decodes them on demand, because thousands of decoded reports
do not fit in the CPU cache.

Changes are tracked per node, so that detectors need not scan the whole fleet. `changed_since` returns the nodes for
which more than measurements changed, and `overdue` returns those whose reports may be late.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from vagus_controller.config import Config
from vagus_controller.core.fleet import text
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
from vagus_controller.core.fleet.node import DEFAULT_INTERVAL_S, NO_SEQ, LinkSeen, NodeState
from vagus_controller.core.fleet.rtt_baseline import RttBaseline
from vagus_controller.models.records import Severity
from vagus_protocol.messages import Event, EventKind, Observed, Presence, Report

NoticeKind = Literal["joined", "offline", "restart", "reboot", "gap", "dropped", "duplicate", "refused", "session"]
Pair = tuple[str, str]

# Minimum seconds between two notices of the same kind about the same node.
_REPEAT_S: Final = 60.0
_MAX_OLD_SESSIONS: Final = 8
_MAX_RATE_LIMITED: Final = 4096
# The broker delivers its retained "online" messages within this many seconds after the controller connects. Such a
# message is old, so it does not mean that the node has just joined.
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
    """The latest known state of every node. Methods that handle a message return the notices for the history."""

    def __init__(self, config: Config, removed: Collection[str] = ()) -> None:
        """Create an empty fleet. `removed` names nodes that have left but may still appear in other nodes' messages."""
        self.config = config
        self._removed = frozenset(removed)
        self.connected = False
        # When the controller last connected to or disconnected from the broker; None before the first time.
        self.session_at: float | None = None
        self.session_reason = ""
        self._expected = frozenset(config.nodes)
        self._nodes = {name: NodeState(name) for name in sorted(config.nodes)}
        self._sorted = True
        # Incremented whenever the set of pairs or paths changes.
        self.topology = 0
        self._pairs: set[Pair] = set()
        self._sorted_pairs: list[Pair] | None = []
        self._paths: dict[Pair, list[str]] = {}
        # node → each peer that the node lists → the paths that it offers to that peer
        self._offered_paths: dict[str, dict[str, tuple[str, ...]]] = {}
        # node → the nodes that list it as a peer
        self._watchers: dict[str, set[str]] = {}
        # node → the value of `_change_count` at the node's last change, ordered from oldest to newest change
        self._changed_at: dict[str, int] = {}
        self._change_count = 0
        # The shortest and longest report intervals seen from any node.
        self._min_interval_s = self.max_interval_s = DEFAULT_INTERVAL_S
        self._last_notice_at: dict[tuple[str, str], float] = {}
        # Multiplier for the timeouts of silent nodes. It rises above 1 when the controller itself runs late.
        self.timeout_factor = 1.0
        # node → the nodes that have the same machine ID but run on another machine
        self.clones: dict[str, tuple[str, ...]] = {}
        # machine ID → the nodes that report this ID
        self._machines: dict[str, set[str]] = {}
        self._baselines: dict[tuple[Pair, str], RttBaseline] = {}

    # --- incoming messages -------------------------------------------------------------------------------------------

    def on_session(self, connected: bool, now: float, reason: str) -> tuple[Notice, ...]:
        """Record that the controller connected to or disconnected from the broker."""
        if connected == self.connected and self.session_at is not None:
            return ()
        self.connected, self.session_at, self.session_reason = connected, now, reason
        severity = Severity.INFO if connected else Severity.CRITICAL
        return (Notice("session", self.config.name, SessionChange(connected, reason), severity),)

    def on_failed_attempt(self, reason: str) -> None:
        """Record why connecting failed, which is more useful than the reason why the last session ended."""
        if not self.connected:
            self.session_reason = reason

    def expect(self, name: str) -> None:
        """Accept a node that was added while the controller is running."""
        self._removed -= {name}
        if self._expected and name not in self._expected:
            self._expected |= {name}
            self._nodes.setdefault(name, NodeState(name))
            self._sorted = False
            for state in self._nodes.values():
                self._update_topology(state)
            self._mark_dirty(name)

    def on_sleep(self, slept_s: float, now: float) -> None:
        """Treat a pause of the controller process like a reconnect, so that no node is blamed for the silence."""
        if self.connected:
            self.session_at, self.session_reason = now, text.after_stall(slept_s)

    def on_report(self, report: Report, now: float, payload: bytes = b"") -> tuple[Notice, ...]:
        """Store a node's report. `payload` is the encoded report, if the caller has it."""
        state = self._nodes.get(report.node)
        if (
            state is not None
            and report.seq == state.seq + 1
            and report.session == state.session
            and report.boot_id == state.boot_id
            and report.dropped_events == state.dropped_events
            and state.only_metrics_changed(report)
        ):
            state.store_report(report, payload, now)
            return ()
        return self._on_unusual_report(report, now, payload)

    def _on_unusual_report(self, report: Report, now: float, payload: bytes) -> tuple[Notice, ...]:
        """Handle a report that starts a session, follows missing reports, is out of order or changes a link's state."""
        notices: list[Notice] = []
        state = self._admit(report.node, now, notices)
        if state is None:
            return tuple(notices)
        if not self._accept_session(state, report.session, report.seq, report.boot_id, now, notices):
            return tuple(notices)
        if report.seq <= state.seq and not self._is_silent(state, now):
            return tuple(notices)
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
        state.store_report(report, payload, now)
        state.set_reference(report)
        self._min_interval_s = min(self._min_interval_s, state.interval_s)
        self.max_interval_s = max(self.max_interval_s, state.interval_s)
        peers: dict[str, tuple[str, ...]] = {}
        for link in report.links:
            peers[link.peer] = (*peers.get(link.peer, ()), link.path)
        if not peers.items() <= state.known_peers.items():
            state.known_peers = {**state.known_peers, **peers}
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
        if previous == presence:
            return tuple(notices)
        if presence.session in state._old_sessions and not presence.online:
            # This agent process has already been replaced, so its going offline says nothing about the node.
            return tuple(notices)
        if not self._accept_session(state, presence.session, NO_SEQ, presence.boot_id, now, notices):
            state._duplicate_presence = presence
            return tuple(notices)
        if presence.online and state.stopped_cleanly:
            state.started_at = now
        if presence.online or previous is None:
            state.presence = presence
            self._update_topology(state)
        else:
            # A last will or shutdown message may omit paths and peers, so keep those from the online message.
            state.presence = replace(previous, session=presence.session, online=False, reason=presence.reason)
        state.presence_at = now
        self._update_clones(previous, state.presence)
        self._mark_dirty(state.name)
        if not presence.online and previous is not None and previous.online:
            severity = Severity.WARNING if presence.is_last_will else Severity.INFO
            notices.append(Notice("offline", state.name, Offline(presence.reason), severity))
        return tuple(notices)

    def on_event(self, event: Event, now: float) -> tuple[Notice, ...]:
        """Apply the link states in a link event if they are newer than the node's last report."""
        notices: list[Notice] = []
        state = self._admit(event.node, now, notices)
        if state is None or event.kind is not EventKind.LINK or not event.peer or not event.links:
            return tuple(notices)
        if state.session == "":
            state.session = event.session
        if event.session != state.session:
            return tuple(notices)
        at = now - event.age_s
        previous = state._events.get(event.peer)
        if event.seq <= (state.event_seq if previous is None else previous[0]):
            return tuple(notices)
        links = tuple(link for link in event.links if link.peer == event.peer)
        state._events[event.peer] = (event.seq, at, links)
        if state.offers(event.peer) is None:
            state.known_peers[event.peer] = tuple(link.path for link in links)
            self._update_topology(state)
        self._mark_dirty(state.name)
        return tuple(notices)

    def on_observed(self, observed: Observed, now: float) -> tuple[Notice, ...]:
        notices: list[Notice] = []
        state = self._admit(observed.node, now, notices)
        if state is None:
            return tuple(notices)
        last = state.observed
        # Normally, ignore messages from an agent process that a newer one has replaced. The exception is a message with
        # a higher (epoch, generation) than any before, which cannot be a late delivery. Its sender must be the real
        # agent, and the newer process is only using the same name.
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

    def site_of(self, node: str) -> str:
        """Return the node's site, or "" if it is unknown."""
        state = self.nodes.get(node)
        return "" if state is None else state.site

    def interval(self, node: str) -> float:
        """Return the report interval that the node announces, in seconds."""
        state = self._nodes.get(node)
        return DEFAULT_INTERVAL_S if state is None else state.interval_s

    def late_after(self, state: NodeState) -> float:
        return self.config.liveness.late_intervals * state.interval_s

    def silent_after(self, state: NodeState) -> float:
        return self.config.liveness.silent_intervals * state.interval_s

    def is_fresh(self, state: NodeState, now: float) -> bool:
        """Return whether the node's latest report is recent and its agent has not shut down since."""
        if state.report_at is None or state.stopped_cleanly:
            return False
        return now - state.report_at <= self.late_after(state)

    def link(self, node: str, peer: str, path: str) -> LinkSeen | None:
        """Return the latest state that `node` reported for its link to `peer` over `path`, however old."""
        state = self._nodes.get(node)
        return None if state is None else state.link(peer, path)

    def rtt_baseline(self, pair: Pair, path: str) -> RttBaseline:
        """Return the round-trip baseline of the pair's path, creating it if necessary."""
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
        if seen is None or now - seen.at > self.silent_after(state) or state.stopped_cleanly:
            return None
        return seen

    def probe_interval_s(self, pair: Pair, path: str) -> float | None:
        """Return the link's idle probe interval in seconds at the slower end, or None if neither end reported it."""
        intervals = [
            state.probe_interval_s(path, seen.link if (seen := state.link(peer, path)) is not None else None)
            for node, peer in (pair, pair[::-1])
            if (state := self._nodes.get(node)) is not None
        ]
        return max((interval for interval in intervals if interval is not None), default=None)

    def proven_age(self, node: str, peer: str, path: str, now: float) -> float | None:
        """Return the seconds since `node` last got a reply from `peer` over `path`, or None if no reply is known."""
        seen = self.link(node, peer, path)
        if seen is None or seen.link.proven_s is None:
            return None
        return seen.link.proven_s + (now - seen.at)

    def pairs(self) -> list[Pair]:
        """Return all pairs (a, b), with a < b, in which at least one node lists the other as a peer, sorted."""
        if self._sorted_pairs is None:
            self._sorted_pairs = sorted(self._pairs)
        return self._sorted_pairs

    def has(self, pair: Pair) -> bool:
        return pair in self._pairs

    def pairs_of(self, node: str) -> list[Pair]:
        """Return the pairs that include `node`, sorted."""
        peers = self._offered_paths.get(node, {}).keys() | self._watchers.get(node, set())
        return [(node, peer) if node < peer else (peer, node) for peer in sorted(peers)]

    def paths_of(self, pair: Pair) -> list[str]:
        """Return the paths that both ends offer, in the first node's order of preference.

        If only one end has reported its paths so far, return those.
        """
        paths = self._paths.get(pair)
        if paths is None:
            paths = self._find_paths(pair)
            if pair in self._pairs:
                self._paths[pair] = paths
        return paths

    def watchers(self, node: str) -> list[str]:
        """Return the nodes that list `node` as a peer, sorted."""
        return sorted(self._watchers.get(node, ()))

    def fresh_watchers(self, node: str, now: float) -> list[NodeState]:
        """Return the nodes that list `node` as a peer and are reporting on time."""
        watchers = (self._nodes.get(name) for name in self.watchers(node))
        return [state for state in watchers if state is not None and self.is_fresh(state, now)]

    def changed_since(self, since: int) -> tuple[list[str], int]:
        """Return the nodes that changed in more than their measurements, and a cursor for the next call.

        `since` is the cursor from the previous call, or 0 for the first call.
        """
        names = []
        for name, count in reversed(self._changed_at.items()):
            if count <= since:
                break
            names.append(name)
        return names, self._change_count

    def overdue(self, now: float) -> list[NodeState]:
        """Return the nodes that may be late or have never reported. All other nodes are certainly on time."""
        limit = now - self.config.liveness.late_intervals * self._min_interval_s
        return [state for state in self._nodes.values() if state.report_at is None or state.report_at < limit]

    # --- internals ---------------------------------------------------------------------------------------------------

    def _admit(self, name: str, now: float, notices: list[Notice]) -> NodeState | None:
        """Return the node's state, creating it when the node is first seen.

        If the configuration has a list of nodes and this node is not on it, add a notice and return None.
        """
        state = self._nodes.get(name)
        if state is None:
            if self._expected:
                if self._allow_notice("refused", name, now):
                    notices.append(Notice("refused", name, Arrival.REFUSED, Severity.WARNING))
                return None
            state = self._nodes[name] = NodeState(name)
            self._sorted = False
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
        """Return whether to accept a message from `session` (one run of an agent). If so, make that session current."""
        returning = session != state.session and session in state._old_sessions
        if returning:
            is_new = seq > state._old_sessions[session]
            if is_new or seq == NO_SEQ:
                self._record_duplicate(state, session, boot_id, now, notices)
            if not self._is_silent(state, now):
                state._old_sessions[session] = max(seq, state._old_sessions[session])
                return False
            if is_new and state.duplicates is not None:
                state.duplicates.confirm()
            del state._old_sessions[session]
        if session != state.session:
            had_session = state.session != ""
            if had_session:
                state._old_sessions[state.session] = state.seq
                while len(state._old_sessions) > _MAX_OLD_SESSIONS:
                    del state._old_sessions[next(iter(state._old_sessions))]
            state.session, state.session_at = session, now
            state.seq = NO_SEQ
            state.dropped_events = state.event_seq = 0
            state.known_peers = {}
            state._events = {}
            if state._duplicate_presence is not None and state._duplicate_presence.session == session:
                state.presence, state.presence_at, state._duplicate_presence = state._duplicate_presence, now, None
            self._update_topology(state)
            if had_session and not returning and (not boot_id or boot_id == state.boot_id):
                notices.append(Notice("restart", state.name, Arrival.RESTARTED, Severity.INFO))
        if boot_id and boot_id != state.boot_id:
            state.rebooted_at = None
            if boot_id in state._old_boots:
                # A machine never returns to an earlier boot ID, so a second machine must be using this node's name.
                if not returning:
                    self._record_duplicate(state, session, boot_id, now, notices)
            elif state.boot_id:
                clean, away_s = state.stopped_cleanly, now - max(state.report_at or 0.0, state.presence_at or 0.0)
                notices.append(
                    Notice("reboot", state.name, Reboot(clean), Severity.INFO if clean else Severity.WARNING)
                )
                if not clean and away_s <= self.silent_after(state):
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

    def _is_silent(self, state: NodeState, now: float) -> bool:
        seen_at = max(state.report_at or 0.0, state.presence_at or 0.0)
        return now - seen_at > self.silent_after(state)

    def _was_disconnected_since(self, seen_at: float | None) -> bool:
        """Return whether the controller's own broker connection was interrupted, which could explain lost reports."""
        return seen_at is None or self.session_at is None or self.session_at > seen_at or not self.connected

    def _allow_notice(self, kind: str, name: str, now: float) -> bool:
        """Rate-limit notices: return whether this kind of notice may be sent for the node now."""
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
            if peer != name and peer not in self._removed and (not self._expected or peer in self._expected)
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
        self._sorted_pairs = None

    def _update_clones(self, before: Presence | None, after: Presence) -> None:
        """Update `clones`, the machines that share a machine ID, after a node sent an online or offline message.

        Two agents on the same machine also share a boot ID, so they do not count as clones.
        """
        for machine in {before.machine if before is not None else "", after.machine} - {""}:
            # `_machines` may lack this ID. If two agents share a name, the second one's online message is set aside,
            # and can become current later without a call to this method.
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

"""Stores the latest messages from every node and the times at which they arrived.

Two rules decide which message is current. Within one session (one run of an agent process), the higher sequence number
wins. Between two sessions, the one that appeared later wins, and the older one is accepted again only after the newer
one has gone silent. A late report therefore never overwrites a newer one, and two machines with the same name show up
as alternating sessions (`duplicate_sessions.py`).

`on_report` is the hot path. It stores a report's bytes and decodes them on demand, because thousands of decoded reports
do not fit in the CPU cache.

Changes are tracked per node, so that detectors need not scan the whole fleet. `stirred` returns the nodes for which
more than measurements changed, and `overdue` returns those whose reports may be late.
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
    Dropped,
    Gap,
    News,
    Offline,
    Reboot,
    Session,
    TwoAgents,
)
from vagus_controller.core.fleet.node import DEFAULT_INTERVAL_S, NO_SEQ, LinkSeen, NodeState
from vagus_controller.core.fleet.rtt_baseline import Trip
from vagus_controller.models.records import Severity
from vagus_protocol.messages import Event, EventKind, Observed, Presence, Report

NoticeKind = Literal["joined", "offline", "restart", "reboot", "gap", "dropped", "duplicate", "refused", "session"]
Pair = tuple[str, str]

# Minimum seconds between two notices of the same kind about the same node.
_REPEAT_S: Final = 60.0
_OLD_SESSIONS: Final = 8
_MAX_NOTED: Final = 4096
# Retained presence messages arrive within this time after connecting. They do not mean that a node just joined.
_RETAINED_S: Final = 5.0


class Notice(NamedTuple):
    """An event to record in the history."""

    kind: NoticeKind
    subject: str
    news: News
    severity: Severity

    @property
    def text(self) -> str:
        return text.describe(self.subject, self.news)


class Fleet:
    """The latest known state of every node. Methods that handle a message return the notices for the history."""

    def __init__(self, config: Config, removed: Collection[str] = ()) -> None:
        """`removed` names nodes that left the fleet but may still appear in other nodes' messages."""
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
        self._named: dict[str, dict[str, tuple[str, ...]]] = {}
        # node → the nodes that list it as a peer
        self._watchers: dict[str, set[str]] = {}
        # node → the value of `_stir_count` at the node's last change, ordered from oldest to newest change
        self._stirs: dict[str, int] = {}
        self._stir_count = 0
        # The shortest and longest report intervals seen from any node.
        self._least_interval_s = self.most_interval_s = DEFAULT_INTERVAL_S
        self._noted: dict[tuple[str, str], float] = {}
        # Multiplier for the timeouts of silent nodes. It rises above 1 when the controller itself runs late.
        self.patience = 1.0
        # node → the nodes that have the same machine ID but run on another machine
        self.clones: dict[str, tuple[str, ...]] = {}
        # machine ID → the nodes that report this ID
        self._machines: dict[str, set[str]] = {}
        self._trips: dict[tuple[Pair, str], Trip] = {}

    # --- incoming messages -------------------------------------------------------------------------------------------

    def on_session(self, connected: bool, now: float, reason: str) -> tuple[Notice, ...]:
        """Record that the controller connected to or disconnected from the broker."""
        if connected == self.connected and self.session_at is not None:
            return ()
        self.connected, self.session_at, self.session_reason = connected, now, reason
        severity = Severity.INFO if connected else Severity.CRITICAL
        return (Notice("session", self.config.name, Session(connected, reason), severity),)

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
                self._place(state)
            self._stir(name)

    def on_sleep(self, slept_s: float, now: float) -> None:
        """Treat a controller stall like a new broker session, because the next messages were queued during it."""
        if self.connected:
            self.session_at, self.session_reason = now, text.woke(slept_s)

    def on_report(self, report: Report, now: float, payload: bytes = b"") -> tuple[Notice, ...]:
        """Store a node's report. `payload` is the encoded report, if the caller has it."""
        state = self._nodes.get(report.node)
        if (
            state is not None
            and report.seq == state.seq + 1
            and report.session == state.session
            and report.boot_id == state.boot_id
            and report.dropped_events == state.dropped_events
            and state.says_only_figures(report)
        ):
            state.take(report, payload, now)
            return ()
        return self._on_unusual_report(report, now, payload)

    def _on_unusual_report(self, report: Report, now: float, payload: bytes) -> tuple[Notice, ...]:
        """Handle a report that is first in its session, follows a gap, is out of order or changes a link's state."""
        notices: list[Notice] = []
        state = self._admit(report.node, now, notices)
        if state is None:
            return tuple(notices)
        if not self._takes_session(state, report.session, report.seq, report.boot_id, now, notices):
            return tuple(notices)
        if report.seq <= state.seq and not self._silent(state, now):
            return tuple(notices)
        lost = report.seq - state.seq - 1
        if state.seq >= 0 and lost > 0 and not self._deaf_since(state.report_at):
            state.lost_reports += lost
            if self._is_due("gap", state.name, now):
                notices.append(Notice("gap", state.name, Gap(state.seq, report.seq), Severity.INFO))
        if report.dropped_events > state.dropped_events and self._is_due("dropped", state.name, now):
            notices.append(
                Notice("dropped", state.name, Dropped(report.dropped_events - state.dropped_events), Severity.WARNING)
            )
        state.dropped_events = report.dropped_events
        state.take(report, payload, now)
        state.note(report)
        self._least_interval_s = min(self._least_interval_s, state.interval_s)
        self.most_interval_s = max(self.most_interval_s, state.interval_s)
        peers: dict[str, tuple[str, ...]] = {}
        for link in report.links:
            peers[link.peer] = (*peers.get(link.peer, ()), link.path)
        if not peers.items() <= state.known_peers.items():
            state.known_peers = {**state.known_peers, **peers}
            self._place(state)
        self._stir(state.name)
        return tuple(notices)

    def on_presence(self, presence: Presence, now: float) -> tuple[Notice, ...]:
        notices: list[Notice] = []
        state = self._admit(presence.node, now, notices)
        if state is None:
            return tuple(notices)
        before = state.presence
        if state.duplicates is not None and presence.online and presence.session == state.session:
            state.duplicates.spoke = False
        if before == presence:
            return tuple(notices)
        if presence.session in state._old_sessions and not presence.online:
            return tuple(notices)  # the last will of a replaced session
        if not self._takes_session(state, presence.session, NO_SEQ, presence.boot_id, now, notices):
            state._duplicate_presence = presence
            return tuple(notices)
        if presence.online and state.said_goodbye:
            state.started_at = now
        if presence.online or before is None:
            state.presence = presence
            self._place(state)
        else:
            # A last will or shutdown message may omit paths and peers, so keep those from the online message.
            state.presence = replace(before, session=presence.session, online=False, reason=presence.reason)
        state.presence_at = now
        self._find_clones(before, state.presence)
        self._stir(state.name)
        if not presence.online and before is not None and before.online:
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
        told = state._events.get(event.peer)
        if event.seq <= (state.event_seq if told is None else told[0]):
            return tuple(notices)
        links = tuple(link for link in event.links if link.peer == event.peer)
        state._events[event.peer] = (event.seq, at, links)
        if state.offers(event.peer) is None:
            state.known_peers[event.peer] = tuple(link.path for link in links)
            self._place(state)
        self._stir(state.name)
        return tuple(notices)

    def on_observed(self, observed: Observed, now: float) -> tuple[Notice, ...]:
        notices: list[Notice] = []
        state = self._admit(observed.node, now, notices)
        if state is None:
            return tuple(notices)
        last = state.observed
        # A late message from a replaced session never has a higher epoch and generation. If this one does, it comes
        # from the real agent, and the newer session came from someone else using its name.
        newer = last is None or (observed.epoch, observed.generation) > (last.epoch, last.generation)
        if newer or observed.session not in state._old_sessions:
            state.observed = observed
            self._stir(state.name)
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
        if state.report_at is None or state.said_goodbye:
            return False
        return now - state.report_at <= self.late_after(state)

    def link(self, node: str, peer: str, path: str) -> LinkSeen | None:
        """Return the latest state that `node` reported for its link to `peer` over `path`, however old."""
        state = self._nodes.get(node)
        return None if state is None else state.link(peer, path)

    def trip(self, pair: Pair, path: str) -> Trip:
        """Return the round-trip baseline of the pair's path, creating it if necessary."""
        known = self._trips.get((pair, path))
        if known is None:
            known = self._trips[pair, path] = Trip()
        return known

    def forget_trip(self, pair: Pair, path: str) -> None:
        self._trips.pop((pair, path), None)

    def believed(self, node: str, peer: str, path: str, now: float) -> LinkSeen | None:
        """Return the same as `link`, but None if the node's agent has shut down or the data is stale."""
        state = self._nodes.get(node)
        if state is None:
            return None
        seen = state.link(peer, path)
        if seen is None or now - seen.at > self.silent_after(state) or state.said_goodbye:
            return None
        return seen

    def every_s(self, pair: Pair, path: str) -> float | None:
        """Return the link's idle probe interval in seconds at the slower end, or None if neither end reported it."""
        told = [
            state.every_s(path, seen.link if (seen := state.link(peer, path)) is not None else None)
            for node, peer in (pair, pair[::-1])
            if (state := self._nodes.get(node)) is not None
        ]
        return max((each for each in told if each is not None), default=None)

    def proven_age(self, node: str, peer: str, path: str, now: float) -> float | None:
        """Return the seconds since `node` last had a reply from `peer` over `path`, or None if no reply is known."""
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
        peers = self._named.get(node, {}).keys() | self._watchers.get(node, set())
        return [(node, peer) if node < peer else (peer, node) for peer in sorted(peers)]

    def paths_of(self, pair: Pair) -> list[str]:
        """Return the paths that both ends offer, in the first node's order of preference.

        If only one end has reported its paths so far, return those.
        """
        found = self._paths.get(pair)
        if found is None:
            found = self._find_paths(pair)
            if pair in self._pairs:
                self._paths[pair] = found
        return found

    def watchers(self, node: str) -> list[str]:
        """Return the nodes that list `node` as a peer, sorted."""
        return sorted(self._watchers.get(node, ()))

    def fresh_watchers(self, node: str, now: float) -> list[NodeState]:
        """Return the nodes that list `node` as a peer and have a fresh report."""
        watchers = (self._nodes.get(name) for name in self.watchers(node))
        return [state for state in watchers if state is not None and self.is_fresh(state, now)]

    def stirred(self, since: int) -> tuple[list[str], int]:
        """Return the nodes that changed in more than their measurements, and a cursor for the next call.

        `since` is the cursor from the previous call, or 0 for the first call.
        """
        names = []
        for name, count in reversed(self._stirs.items()):
            if count <= since:
                break
            names.append(name)
        return names, self._stir_count

    def overdue(self, now: float) -> list[NodeState]:
        """Return the nodes that may be late or have never reported. All other nodes are certainly on time."""
        limit = now - self.config.liveness.late_intervals * self._least_interval_s
        return [state for state in self._nodes.values() if state.report_at is None or state.report_at < limit]

    # --- internals ---------------------------------------------------------------------------------------------------

    def _admit(self, name: str, now: float, notices: list[Notice]) -> NodeState | None:
        """Return the node's state, creating it when the node is first seen.

        If the configuration lists nodes but not this one, add a notice and return None.
        """
        state = self._nodes.get(name)
        if state is None:
            if self._expected:
                if self._is_due("refused", name, now):
                    notices.append(Notice("refused", name, Arrival.REFUSED, Severity.WARNING))
                return None
            state = self._nodes[name] = NodeState(name)
            self._sorted = False
        if state.first_seen is None:
            state.first_seen = now
            self._place(state)
            self._stir(name)
            if self.connected and self.session_at is not None and now - self.session_at > _RETAINED_S:
                notices.append(Notice("joined", name, Arrival.JOINED, Severity.INFO))
        return state

    def _takes_session(
        self, state: NodeState, session: str, seq: int, boot_id: str, now: float, notices: list[Notice]
    ) -> bool:
        """Return whether a message from `session` should be accepted, and switch the node to that session if so."""
        back = session != state.session and session in state._old_sessions
        if back:
            new = seq > state._old_sessions[session]
            if new or seq == NO_SEQ:
                self._hear_duplicate(state, session, boot_id, now, notices)
            if not self._silent(state, now):
                state._old_sessions[session] = max(seq, state._old_sessions[session])
                return False
            if new and state.duplicates is not None:
                state.duplicates.believed()
            del state._old_sessions[session]
        if session != state.session:
            known = state.session != ""
            if known:
                state._old_sessions[state.session] = state.seq
                while len(state._old_sessions) > _OLD_SESSIONS:
                    del state._old_sessions[next(iter(state._old_sessions))]
            state.session, state.session_at = session, now
            state.seq = NO_SEQ
            state.dropped_events = state.event_seq = 0
            state.known_peers = {}
            state._events = {}
            if state._duplicate_presence is not None and state._duplicate_presence.session == session:
                state.presence, state.presence_at, state._duplicate_presence = state._duplicate_presence, now, None
            self._place(state)
            if known and not back and (not boot_id or boot_id == state.boot_id):
                notices.append(Notice("restart", state.name, Arrival.RESTARTED, Severity.INFO))
        if boot_id and boot_id != state.boot_id:
            state.rebooted_at = None
            if boot_id in state._old_boots:
                # A machine never returns to an earlier boot ID, so a second machine must be using this node's name.
                if not back:
                    self._hear_duplicate(state, session, boot_id, now, notices)
            elif state.boot_id:
                clean, away_s = state.said_goodbye, now - max(state.report_at or 0.0, state.presence_at or 0.0)
                notices.append(
                    Notice("reboot", state.name, Reboot(clean), Severity.INFO if clean else Severity.WARNING)
                )
                if not clean and away_s <= self.silent_after(state):
                    # Flag only quick reboots. After a longer absence the node was already reported as silent.
                    state.rebooted_at, state.away_s = now, away_s
            state._old_boots = (*state._old_boots, state.boot_id)[-_OLD_SESSIONS:]
            state.boot_id = boot_id
        return True

    def _hear_duplicate(self, state: NodeState, session: str, boot_id: str, now: float, notices: list[Notice]) -> None:
        """Handle a new message from a replaced session, which suggests two agents with the same name."""
        if state.duplicates is None:
            state.duplicates = DuplicateSessions()
        other_boot = bool(boot_id and state.boot_id and boot_id != state.boot_id)
        if state.duplicates.heard(state.session_at, other_boot, now):
            self._stir(state.name)
            if self._is_due("duplicate", state.name, now):
                news = TwoAgents((state.session, session), state.duplicates.two_machines)
                notices.append(Notice("duplicate", state.name, news, Severity.CRITICAL))

    def _silent(self, state: NodeState, now: float) -> bool:
        heard = max(state.report_at or 0.0, state.presence_at or 0.0)
        return now - heard > self.silent_after(state)

    def _deaf_since(self, heard_at: float | None) -> bool:
        """Return whether the controller's own broker connection was interrupted, which could explain lost reports."""
        return heard_at is None or self.session_at is None or self.session_at > heard_at or not self.connected

    def _is_due(self, kind: str, name: str, now: float) -> bool:
        """Rate-limit notices: return whether this kind of notice may be sent for the node now."""
        key = (kind, name)
        noted = self._noted.get(key)
        if noted is not None and now - noted < _REPEAT_S:
            return False
        if len(self._noted) >= _MAX_NOTED:
            self._noted = {other: at for other, at in self._noted.items() if now - at < _REPEAT_S}
            if len(self._noted) >= _MAX_NOTED:
                return False
        self._noted[key] = now
        return True

    def _stir(self, name: str) -> None:
        self._stirs.pop(name, None)
        self._stir_count += 1
        self._stirs[name] = self._stir_count

    def _place(self, state: NodeState) -> None:
        """Update the pairs and paths from the peers that this node currently lists."""
        name = state.name
        before = self._named.get(name)
        offered = {offer.name for offer in state.presence.peers} if state.presence is not None else set()
        named = {
            peer: state.offers(peer) or ()
            for peer in offered.union(state.known_peers)
            if peer != name and peer not in self._removed and (not self._expected or peer in self._expected)
        }
        if named == before or (before is None and not state.has_named_peers):
            return
        self._named[name] = named
        self.topology += 1
        for peer in (before or {}).keys() - named.keys():
            self._watchers[peer].discard(name)
            if name not in self._named.get(peer, {}):
                pair = (name, peer) if name < peer else (peer, name)
                self._pairs.discard(pair)
                self._paths.pop(pair, None)
        for peer in named:
            self._watchers.setdefault(peer, set()).add(name)
        self._pairs.update(pairs := self.pairs_of(name))
        for pair in pairs:
            self._paths.pop(pair, None)
        self._sorted_pairs = None

    def _find_clones(self, before: Presence | None, after: Presence) -> None:
        """Update `clones` after a node's presence changed.

        Two agents on the same machine also share a boot ID, so they do not count as clones.
        """
        for machine in {before.machine if before is not None else "", after.machine} - {""}:
            # `_machines` may lack this ID: a duplicate session's presence is accepted later without passing here.
            known = self._machines.setdefault(machine, set())
            if machine == after.machine:
                known.add(after.node)
            else:
                known.discard(after.node)
                self.clones.pop(after.node, None)
            if not known:
                del self._machines[machine]
            said = {name: self._nodes[name].presence for name in known}
            found = {name: each for name, each in said.items() if each is not None and each.machine == machine}
            for name, mine in found.items():
                others = tuple(
                    sorted(
                        other.node
                        for other in found.values()
                        if other.node != name and other.boot_id != mine.boot_id and other.online
                    )
                )
                if others != self.clones.get(name, ()):
                    self.clones[name] = others
                    self._stir(name)

    def _find_paths(self, pair: Pair) -> list[str]:
        ends = [(self._nodes.get(node), peer) for node, peer in (pair, pair[::-1])]
        heard = [
            (state.offers(peer) or ()) if state is not None and state.has_named_peers else None for state, peer in ends
        ]
        first, second = heard
        if first is None or second is None:
            return list(first or second or ())
        return [path for path in first if path in second]

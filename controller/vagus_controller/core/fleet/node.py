"""The latest messages from one node and the times at which they arrived."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple

from msgspec import Struct

from vagus_controller.core.fleet.copies import CopyCounters
from vagus_controller.core.fleet.duplicate_sessions import DuplicateSessions
from vagus_controller.models.profiles import NO_PROFILE, NodeProfile
from vagus_faults.oom import OomHistory
from vagus_protocol.messages import Link, Observed, PathOffer, Presence, Report, Transport
from vagus_protocol.usability import ALIVE

# The agent's default report interval, assumed until a node reports its own.
DEFAULT_INTERVAL_S: Final = 2.0
# The report interval that a node announces is clamped to this range. With an interval of 0, the node would always count
# as silent. With a huge interval, the node would never count as silent.
_MIN_INTERVAL_S: Final = 0.2
_MAX_INTERVAL_S: Final = 3600.0
# The value of `seq` before an agent process has sent its first report. The value is not -1, because `Fleet.on_report`
# takes a shortcut when a report's number is `seq + 1`. The first report has number 0, and must not take that shortcut.
NO_SEQ: Final = -2
# A running agent reconnects, or reports its dead links, within this many seconds.
ANSWER_S: Final = 12.0


class LinkSeen(NamedTuple):
    """The state of a link as one end reported it. `at` is the monotonic time at which that state was current."""

    link: Link
    at: float


class AgentGap(Enum):
    """Why a node answers no probes, although its machine may be running."""

    # The agent has shut down so recently that this may be an upgrade or a reboot.
    RESTARTING = auto()
    # The agent is back, and is still bringing up its links.
    STARTING = auto()
    MISSING = auto()


class KnownNode(Struct, frozen=True, omit_defaults=True):
    """What an earlier run of the controller knew about a node. See `memory.py`."""

    site: str = ""
    runs_etcd: bool = False
    only_monitors: bool | None = None
    neighbours: tuple[str, ...] = ()
    # The Unix time of the last report, if the node had fallen silent.
    reported_at: float | None = None
    # The boot ID in the last report, or "" if the agent had announced a shutdown.
    boot_id: str = ""


@dataclass(slots=True, eq=False)
class NodeState:
    """The latest known state of one node.

    The timestamps are the monotonic times at which messages arrived. None means that no such message has arrived.
    """

    name: str
    profile: NodeProfile = NO_PROFILE
    known: KnownNode | None = None
    # The liveness detector keeps this up to date.
    agent_gap: AgentGap | None = None
    # Whether each peer was last reached over a LAN. A peer is missing until a link to it has worked.
    on_lan: dict[str, bool] = field(default_factory=dict)
    # Grows with every message from the node, and whenever its deadlines change. See `Fleet.inputs_of`.
    revision: int = 0
    presence: Presence | None = None
    presence_at: float | None = None
    # Maps each path on which the node's tunnel has a public endpoint to the endpoint's UDP port.
    public_ports: dict[str, int] = field(default_factory=dict)
    # When the agent started again after a clean shutdown.
    started_at: float | None = None
    report_at: float | None = None
    # When the node's reports last resumed after a gap.
    returned_at: float = -math.inf
    observed: Observed | None = None
    # When the node's first message arrived. None if the node is configured but has never sent a message.
    first_seen: float | None = None
    session: str = ""
    # Each run of the agent has its own ID, `session`. This is the time at which the current run replaced the
    # previous one.
    session_at: float = 0.0
    boot_id: str = ""
    # The sequence number of the latest report in `session`.
    seq: int = NO_SEQ
    lost_reports: int = 0
    dropped_events: int = 0
    event_seq: int = 0
    # Maps each peer to the paths that lead to that peer, in the order in which the node's reports list the paths.
    known_peers: dict[str, tuple[str, ...]] = field(default_factory=dict)
    # When an agent restarts, it gets a new session ID. This maps each earlier session ID to the sequence number of
    # the last report from that session.
    _old_sessions: dict[str, int] = field(default_factory=dict)
    _old_boots: tuple[str, ...] = ()
    # If two agents use this node's name, the agent with the earlier session ID can still send online or offline
    # messages. The latest such message is stored here. It becomes `presence` if that agent's session becomes the
    # current session again.
    _duplicate_presence: Presence | None = None
    # Evidence that two agents use this node's name. None until a new message arrives with an earlier session ID.
    duplicates: DuplicateSessions | None = None
    # When the controller last noticed a quick reboot without a clean shutdown. `away_s` is the number of seconds
    # for which the node was silent during that reboot.
    rebooted_at: float | None = None
    away_s: float = 0.0
    # The same for any reboot without a clean shutdown, however long it took.
    crashed_at: float = -math.inf
    oom: OomHistory = field(default_factory=OomHistory)
    copies: CopyCounters = field(default_factory=CopyCounters)
    report: Report | None = None
    # The last report that changed more than just measurements. Each new report is compared with this one to detect
    # changes.
    _reference: Report | None = None
    _has_diversion: bool = False
    # Seconds between the node's reports, as announced, and while the node is not calm.
    interval_s: float = DEFAULT_INTERVAL_S
    base_interval_s: float = DEFAULT_INTERVAL_S
    # The extra seconds that the next report may take, because the node is calm.
    hold_s: float = 0.0
    # When the node counts as silent even though no report is due. See `expect_answer`.
    silent_at: float = math.inf
    # The links in the latest report, by (peer, path). This index is built on first use.
    _index: dict[tuple[str, str], LinkSeen] | None = None
    # The link events that are newer than the latest report, by peer. Each value is (sequence number, time, links).
    _events: dict[str, tuple[int, float, tuple[Link, ...]]] = field(default_factory=dict)

    @property
    def site(self) -> str:
        return self.announced_site if self.profile.site is None else self.profile.site

    @property
    def _announcement(self) -> Presence | None:
        """The node's presence, unless that is only an offline message, which lacks the node's settings."""
        presence = self.presence
        return presence if presence is not None and (presence.online or presence.paths) else None

    @property
    def announced_site(self) -> str:
        source = self._announcement or self.known or self.presence
        return source.site if source is not None else ""

    @property
    def only_monitors(self) -> bool | None:
        """Whether the agent leaves the routes alone, or None if that is unknown."""
        if (presence := self._announcement) is not None:
            return presence.monitor_only
        return self.known.only_monitors if self.known is not None else None

    def remember(self, known: KnownNode | None) -> None:
        self.known = known
        self.on_lan = dict.fromkeys(known.neighbours if known else (), True) | self.on_lan

    def learn_neighbours(self, report: Report) -> bool:
        """Update `on_lan`, and return whether a peer has become a neighbour or has stopped being one."""
        before = {peer for peer, on_lan in self.on_lan.items() if on_lan}
        working = [link for link in report.links if link.transport and link.state in ALIVE]
        # Neighbours also use a relay for a while, and one path may leave the LAN while another stays on it.
        self.on_lan = dict.fromkeys((link.peer for link in working), False) | self.on_lan
        for transport in (Transport.DIRECT, Transport.LAN):
            self.on_lan |= {link.peer: transport is Transport.LAN for link in working if link.transport == transport}
        return before != {peer for peer, on_lan in self.on_lan.items() if on_lan}

    @property
    def restarted_at(self) -> float | None:
        """When the agent last started again, after a clean shutdown or after a crash."""
        return max(self.session_at, self.started_at or 0.0) if self._old_sessions else self.started_at

    @property
    def missed_at(self) -> float | None:
        """When the node's first missing report was due. The node may have been alive until then."""
        return None if self.report_at is None else min(self.report_at + self.interval_s, self.silent_at - ANSWER_S)

    @property
    def has_named_peers(self) -> bool:
        """Whether the node has reported its list of peers. An empty list counts too.

        If a node shut down before the controller started, the controller may have only the node's shutdown message.
        That message may lack the list of peers.
        """
        return self.report_at is not None or bool(
            self.known_peers or (self.presence is not None and self.presence.paths)
        )

    @property
    def runs_etcd(self) -> bool:
        if self._reference is not None and self._reference.etcd is not None:
            return True
        if self.known is not None and self._announcement is None:
            return self.known.runs_etcd
        return self.presence is not None and self.presence.etcd_member

    @property
    def stopped_cleanly(self) -> bool:
        """Whether the node's latest message announced a clean shutdown."""
        presence = self.presence
        return presence is not None and not (presence.online or presence.is_last_will) and self._offline

    @property
    def lost_connection(self) -> bool:
        """Whether the agent's connection to the broker broke, and the agent has not reported since.

        The broker announces a broken connection with the agent's MQTT last will. A broken connection suggests that the
        node is down, but is no proof.
        """
        return self._offline and self.presence is not None and self.presence.is_last_will

    @property
    def _offline(self) -> bool:
        if self.presence is None or self.presence.online or self.presence_at is None:
            return False
        return self.report_at is None or self.report_at <= self.presence_at

    def offers(self, peer: str) -> tuple[str, ...] | None:
        """Return the paths that this node offers to `peer` in order of preference, or None for an unknown peer."""
        if self.presence is not None:
            for offer in self.presence.peers:
                if offer.name == peer:
                    return offer.paths
        return self.known_peers.get(peer)

    def path_offer(self, path: str) -> PathOffer | None:
        if self.presence is not None:
            for offer in self.presence.paths:
                if offer.name == path:
                    return offer
        return None

    def probe_interval_s(self, path: str, link: Link | None) -> float | None:
        """Return the seconds between probes on an idle link.

        A link that reports no interval of its own has that of its path.
        """
        if link is not None and link.every_s is not None:
            return link.every_s
        offer = self.path_offer(path)
        return offer.idle_interval_s if offer is not None else None

    def link(self, peer: str, path: str) -> LinkSeen | None:
        event = self._events.get(peer)
        if event is not None:
            for link in event[2]:
                if link.path == path:
                    return LinkSeen(link, event[1])
        index = self._index
        if index is None:
            if (at := self.report_at) is None:
                return None
            links = self.report.links if self.report is not None else ()
            index = self._index = {(link.peer, link.path): LinkSeen(link, at) for link in links}
        return index.get((peer, path))

    @property
    def may_report_diversion(self) -> bool:
        """False if no link has `diverted_to`. A change of that field always makes a report the new reference."""
        return self._has_diversion or bool(self._events)

    def store_report(self, report: Report, now: float) -> None:
        self.revision += 1
        self.report = report
        self.report_at, self.silent_at = now, math.inf
        self.interval_s = min(max(report.interval_s, _MIN_INTERVAL_S), _MAX_INTERVAL_S)
        self.hold_s = min(report.hold_s, self.interval_s - _MIN_INTERVAL_S)
        self.base_interval_s = self.interval_s - self.hold_s
        self.oom.observe(report, now)
        if self.duplicates is not None:
            self.duplicates.sent_last = False
        self.seq = report.seq
        self._index = None
        self.event_seq = report.event_seq
        if self._events:
            self._events = {peer: event for peer, event in self._events.items() if event[0] > report.event_seq}

    def expect_interval(self, interval_s: float) -> None:
        """Use the interval from the node's presence until its first report arrives."""
        if self.report_at is None:
            self.interval_s = self.base_interval_s = min(max(interval_s, DEFAULT_INTERVAL_S), _MAX_INTERVAL_S)

    def set_reference(self, report: Report) -> None:
        """Remember `report`, so that `only_metrics_changed` can compare later reports with it."""
        self._reference = report
        self._has_diversion = any(link.diverted_to for link in report.links)

    def end_hold(self, at: float) -> None:
        """Expect a report from the time `at`, because something has happened that a calm node would report."""
        self.revision += 1
        if self.report_at is not None:
            self.hold_s = min(self.hold_s, max(at - self.report_at - self.base_interval_s, 0.0))

    @property
    def reports_rarely(self) -> bool:
        return self.base_interval_s > ANSWER_S and self.presence is not None and self.presence.monitor_only

    def expect_answer(self, now: float, *, seems_gone: bool) -> None:
        """Start or end the short wait for a node that seems gone, and whose next report may be minutes away."""
        if self.reports_rarely:
            self.revision += 1
            self.silent_at = min(self.silent_at, now + ANSWER_S) if seems_gone or self.lost_connection else math.inf

    def only_metrics_changed(self, report: Report) -> bool:
        """Return whether `report` replaces no link event, and differs from the reference only in its measurements."""
        reference = self._reference
        return (
            reference is not None
            and not self._events
            and report.interval_s == reference.interval_s
            and (report.etcd is None) is (reference.etcd is None)
            and report.unprotected == reference.unprotected
            and _dns_state(report) == _dns_state(reference)
            and report.access == reference.access
            and _same_link_states(reference.links, report.links)
        )

    def links_to(self, peer: str) -> list[LinkSeen]:
        """Return this node's latest view of each path to `peer`, in order of preference."""
        seen = (self.link(peer, path) for path in self.offers(peer) or ())
        return [link for link in seen if link is not None]


def _dns_state(report: Report) -> tuple[bool | None, str]:
    return report.dns, report.tailscale.backend_state if report.tailscale is not None else ""


def _same_link_states(before: tuple[Link, ...], after: tuple[Link, ...]) -> bool:
    """Return whether the two sets of links differ only in their measurements."""
    if len(before) != len(after):
        return False
    for old, new in zip(before, after, strict=True):
        if old.state is not new.state or old.relay is not new.relay or old.path != new.path or old.peer != new.peer:
            return False
        if old.transport != new.transport or old.relayed_by != new.relayed_by or old.every_s != new.every_s:
            return False
        if old.blocked_ports != new.blocked_ports or old.diverted_to != new.diverted_to:
            return False
        if old.unlisted is not new.unlisted or old.refuses_probes is not new.refuses_probes:
            return False
        if old.obstacle != new.obstacle or (old.large_lost_s is None) is not (new.large_lost_s is None):
            return False
    return True

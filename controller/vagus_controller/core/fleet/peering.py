"""Keeps track of each node's peers: the mesh (`mesh.py`) and the witnesses (`witness_pairs.py`).

`state` is saved and handed to the next leader, so that a restart changes neither a node's seniority nor its peers.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.mesh import Mesh, NodeRole, form_mesh
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.fleet.witness_pairs import WitnessInput, WitnessPairs
from vagus_protocol.messages import Member, Peering

# Seconds between two looks at the witnesses. A silent node may wait this long for a new witness.
_REVIEW_S: Final = 1.0
# While no node changes, the witnesses are chosen again only after this many seconds, to replace those that stay away.
_IDLE_REVIEW_S: Final = 30.0
# A node that has just connected counts as reporting for this many seconds, so that its first roster has its peers.
_FIRST_REPORT_S: Final = 15.0


class PeerEvidence(NamedTuple):
    """The detectors' results. `in_contact` is False while the controller doubts its own connection."""

    in_contact: bool
    etcd_members: Collection[str]
    is_down: Callable[[str], bool]
    is_healthy: Callable[[Pair], bool]


class PeerPlan:
    def __init__(self) -> None:
        self.state = Peering()
        self.mesh = Mesh()
        self._witnesses = WitnessPairs()
        # The inputs from which `mesh` was formed. `_members` is None if the mesh must be formed again.
        self._members: tuple[Member, ...] | None = None
        self._roles: dict[str, NodeRole] = {}
        self._etcd_members: Collection[str] = ()
        self._change_cursor = 0
        # The nodes whose peers have changed since the last call of `pop_changed`.
        self._changed: set[str] = set()
        self._is_review_wanted = True
        self._reviewed_at = self._planned_at = float("-inf")
        self._presence: tuple[set[str], set[str]] = (set(), set())

    def adopt(self, state: Peering | None) -> None:
        """Take over an earlier leader's state. It is None if that leader's release gave every node every pair."""
        if state is None:
            state = self.state if self.state.nodes else Peering(every_pair=True)
        self.state, self._members = state, None
        self.mesh = Mesh({entry.name: entry for entry in state.nodes})
        self._witnesses = WitnessPairs((entry.name, peer) for entry in state.nodes for peer in entry.witnesses)

    def set_every_pair(self, *, every_pair: bool) -> None:
        self.state, self._members = replace(self.state, every_pair=every_pair), None

    def is_left_out(self, node: str) -> bool:
        """Return whether the node should fail over, but does not fit into the mesh."""
        entry = self.mesh.entries.get(node)
        return entry is not None and entry.steers and not entry.in_mesh

    def is_only_monitored(self, node: str) -> bool:
        """Return whether the node neither fails over nor runs etcd. This is also known for a silent node."""
        entry = self.mesh.entries.get(node)
        return entry is not None and not (entry.steers or entry.runs_etcd)

    def is_frugal(self, node: str) -> bool:
        entry = self.mesh.entries.get(node)
        return entry is not None and entry.frugal

    def on_profiles_changed(self) -> None:
        self._members = None

    def witnesses_of(self, node: str) -> Collection[str]:
        return self._witnesses.peers.get(node, ())

    def pop_changed(self) -> set[str]:
        changed, self._changed = self._changed, set()
        return changed

    def set_members(self, members: tuple[Member, ...]) -> None:
        """Form the mesh again if the members have changed."""
        if members is self._members:
            return
        self._members, before = members, self.mesh.spare_links.keys()
        frugal = set(filter(self.is_frugal, self.mesh.entries))
        self.mesh = form_mesh(members, self._roles, self.mesh.entries, every_pair=self.state.every_pair)
        self._changed |= frugal.symmetric_difference(filter(self.is_frugal, self.mesh.entries))
        if before != self.mesh.spare_links.keys():
            self._changed.update(before, self.mesh.spare_links)
        self._is_review_wanted, self._reviewed_at = True, float("-inf")
        self._update_state()

    def review(self, members: tuple[Member, ...], fleet: Fleet, evidence: PeerEvidence, now: float) -> None:
        """Bring the mesh and the witnesses up to date. Call this on every tick while leading."""
        self._read_roles(members, fleet, evidence.etcd_members)
        self.set_members(members)
        if now - self._reviewed_at < _REVIEW_S:
            return
        self._reviewed_at = now
        if len(self.mesh.spare_links) == len(members) and not any(self._witnesses.peers.values()):
            return
        # A witness probes over its primary path. If that path is a tunnel, it works only within the mesh.
        probing = (member for member in members if member.paths and not self.is_frugal(member.name))
        primary = ((member, next(iter(member.paths))) for member in probing)
        paths = {member.name: path for member, path in primary if path not in member.tunnels}
        states = [state for name, state in fleet.nodes.items() if name in paths and state.first_seen is not None]
        reporting = {state.name for state in states if _is_reporting(fleet, state, now)}
        silent = {state.name for state in states if state.name not in reporting and evidence.in_contact}
        is_idle = not self._is_review_wanted and (reporting, silent) == self._presence
        if is_idle and now - self._planned_at < _IDLE_REVIEW_S:
            return
        self._is_review_wanted, self._presence, self._planned_at = False, (reporting, silent), now
        brokers = {state.presence.broker_peer for state in states if state.presence is not None}
        current = WitnessInput(
            paths=paths,
            # A node without a site counts as being in a site of its own.
            sites={name: fleet.site_of(name) or f"/{name}" for name in paths},
            spare_links=self.mesh.spare_links,
            servers=brokers | self.mesh.spare_links.keys(),
            reporting=reporting,
            silent=silent,
            down=set(filter(evidence.is_down, silent)),
            is_hidden=lambda pair: _is_hidden(fleet, pair, paths[pair[0]], reporting),
            is_healthy=evidence.is_healthy,
        )
        if changed := self._witnesses.update(current, now):
            self._changed |= changed
            self._update_state()

    def _read_roles(self, members: tuple[Member, ...], fleet: Fleet, etcd_members: Collection[str]) -> None:
        changed, self._change_cursor = fleet.changed_since(self._change_cursor)
        if members is not self._members or etcd_members != self._etcd_members:
            changed, self._etcd_members = list(fleet.nodes), etcd_members
        if not changed:
            return
        self._is_review_wanted = True
        in_roster = {member.name for member in members}
        for name in changed:
            state, before = fleet.nodes[name], self._roles.get(name, NodeRole())
            presence = state.presence if state.presence is not None and state.presence.paths else None
            offers = presence.peers if presence is not None else ()
            in_file = (each for each in offers if each.name not in in_roster and _has_no_card(fleet, each.name))
            role = self._roles[name] = NodeRole(
                steers=None if presence is None else not presence.monitor_only,
                runs_etcd=state.runs_etcd or name in etcd_members,
                own_links=sum(len(each.paths) for each in in_file),
                listed_by=len(fleet.watchers(name)),
                frugal=fleet.profile_of(name).frugal,
            )
            if role._replace(listed_by=before.listed_by) != before:
                self._members = None

    def _update_state(self) -> None:
        # Each pair is stored once, with the first of its two nodes.
        nodes = tuple(
            replace(entry, witnesses=tuple(sorted(peer for peer in self.witnesses_of(name) if peer > name)))
            for name, entry in self.mesh.entries.items()
        )
        if nodes != self.state.nodes:
            self.state = replace(self.state, nodes=nodes)


def _has_no_card(fleet: Fleet, node: str) -> bool:
    """Return whether `node` belongs to the fleet, but only settings files can make it a peer."""
    presence = fleet.nodes[node].presence if node in fleet.nodes else None
    return presence is not None and bool(presence.paths) and not presence.card


def _is_reporting(fleet: Fleet, state: NodeState, now: float) -> bool:
    if state.report_at is None and state.presence is not None and state.presence.online:
        return now - (state.presence_at or 0.0) < _FIRST_REPORT_S
    return fleet.is_fresh(state, now)


def _is_hidden(fleet: Fleet, pair: Pair, path: str, reporting: Collection[str]) -> bool:
    """Return whether every reporting end of the pair finds that the access rules hide the other end."""
    is_hidden = False
    for node, peer in (pair, pair[::-1]):
        if node in reporting:
            seen = fleet.link(node, peer, path)
            if seen is None or not seen.link.hidden:
                return False
            is_hidden = True
    return is_hidden

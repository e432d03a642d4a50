"""Decides which members form the mesh, in which every node is a peer of every other.

A small fleet is one mesh. In a large fleet, only the nodes that fail over or run etcd need the mesh, and each monitored
node gets a few witnesses instead (see `witness_pairs.py`). A *frugal* node has no peers in a fleet of any size.

An agent can report at most `MAX_LINKS` links, so the mesh can be full. Nodes are therefore admitted in order of
seniority, and a node that does not fit is *left out*. A new node thus never displaces an old one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_protocol.codec import MAX_FAILOVER_NODES as MAX_FAILOVER_NODES
from vagus_protocol.codec import MAX_LINKS
from vagus_protocol.messages import Member, PeeringEntry

# The number of monitored nodes that `bench/fleet-size` has measured. Nothing refuses further ones.
MAX_MONITORED_NODES: Final = 500
# A fleet of up to this many nodes keeps every pair, which costs little at that size.
SMALL_FLEET_NODES: Final = 20


class NodeRole(NamedTuple):
    """What the controller knows about a member besides its card.

    `steers` is None while the node's agent has not announced its settings. `own_links` counts the links to peers that
    the node's settings file adds to the roster. `listed_by` counts the nodes that have this node as a peer now.
    `frugal` overrides the wish in the node's card, unless it is None.
    """

    steers: bool | None = None
    runs_etcd: bool = False
    own_links: int = 0
    listed_by: int = 0
    frugal: bool | None = None


class Mesh(NamedTuple):
    """`entries` has an entry for every member. `spare_links` maps each node of the mesh to its unused links."""

    entries: Mapping[str, PeeringEntry] = {}
    spare_links: Mapping[str, int] = {}


def is_monitored(member: Member) -> bool:
    """Return whether the card shows a node that cannot fail over, because it has one path and no tunnel."""
    return len(member.paths) == 1 and not member.tunnels


def form_mesh(
    members: Sequence[Member], roles: Mapping[str, NodeRole], previous: Mapping[str, PeeringEntry], *, every_pair: bool
) -> Mesh:
    """Return the mesh. With `every_pair`, monitored nodes join it too, however large the fleet is."""
    takes_all = every_pair or len(members) <= SMALL_FLEET_NODES
    next_rank = max((entry.rank for entry in previous.values()), default=0) + 1
    entries: dict[str, PeeringEntry] = {}
    queue = []
    for member in members:
        name, role = member.name, roles.get(member.name, NodeRole())
        before = previous.get(name, PeeringEntry(name=name))
        steers = not is_monitored(member) or (before.steers if role.steers is None else role.steers)
        runs_etcd = role.runs_etcd or (role.steers is None and before.runs_etcd)
        is_essential = runs_etcd or any(tunnel.relay for tunnel in member.tunnels.values())
        frugal = (member.wants_frugal if role.frugal is None else role.frugal) and not (steers or runs_etcd)
        rank = 0
        if (takes_all and not frugal) or steers or runs_etcd:
            # A node that turns failover on needs more links than before, so it queues again like a new node.
            is_new = not before.rank or (steers and not before.steers and not is_essential)
            rank = next_rank if is_new else before.rank
            # Nodes have the same rank if they appeared together, as they do after an upgrade.
            queue.append(((rank, not is_essential, not before.in_mesh, -role.listed_by, name), member, role))
        entries[name] = PeeringEntry(name=name, rank=rank, steers=steers, runs_etcd=runs_etcd, frugal=frugal)
    spare = _admit([(member, role) for _, member, role in sorted(queue, key=lambda each: each[0])])
    for name in spare:
        entries[name] = replace(entries[name], in_mesh=True)
    return Mesh(entries, spare)


def _admit(queue: Sequence[tuple[Member, NodeRole]]) -> dict[str, int]:
    """Admit each node for which every earlier one has links to spare. Return the admitted nodes' spare links."""
    spare: dict[str, int] = {}
    paths: dict[str, frozenset[str]] = {}
    for member, role in queue:
        own = frozenset(member.paths)
        needed = {name: len(own & theirs) for name, theirs in paths.items()}
        left = MAX_LINKS - role.own_links - sum(needed.values())
        if left >= 0 and all(links <= spare[name] for name, links in needed.items()):
            spare = {name: spare[name] - links for name, links in needed.items()} | {member.name: left}
            paths[member.name] = own
    return spare

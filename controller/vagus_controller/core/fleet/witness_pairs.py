"""Chooses the few peers, called witnesses, that probe each node outside the mesh.

Both nodes of a pair probe each other. Pairs stay as they are unless one of these rules applies, so that a change in the
fleet touches only a few rosters:

- A reporting node needs `_WANTED` witnesses, `_WANTED_OUTSIDE` of them in other sites. A witness that stays away is
  replaced, but keeps its own witnesses.
- A silent node needs `_WANTED_WHILE_SILENT` reporting witnesses at once, to show whether its machine still answers.
- A pair that the tailnet's access rules hide is dropped. A node that reaches no other monitored node gets a *server*
  as its witness: a node of the mesh, or the broker's host.
- A healthy pair is dropped if neither of its nodes needs it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple
from zlib import crc32

from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.pair import ordered

# With four witnesses, a fault of one node stands out from a fault of one pair even while a witness is away.
_WANTED: Final = 4
_WANTED_OUTSIDE: Final = 2
# Two witnesses, so that a fault of one of them cannot make a running machine look dead.
_WANTED_WHILE_SILENT: Final = 2
# A witness is replaced after this many seconds without a report. A reboot or an upgrade takes less time.
_REPLACE_AFTER_S: Final = 300.0
# A node counts as isolated once the access rules have hidden this many of its pairs. It then gets only servers.
_ISOLATED_AFTER: Final = 4
# A search for a witness gives up until the next retry once this many candidates have turned out to be hidden.
_MAX_HIDDEN: Final = 12
# Hidden pairs are tried again after this many seconds, in case the rules have changed. The wait doubles up to a day.
_FIRST_RETRY_S, _LONGEST_RETRY_S = 600.0, 86_400.0


class _WitnessLimit(NamedTuple):
    """The most witnesses that a node takes on: those that report, and all including the silent ones."""

    reporting: int
    total: int


_NODE_LIMIT: Final = _WitnessLimit(8, 16)
# A server goes beyond `_NODE_LIMIT` only for nodes that have no other witness.
_SERVER_LIMIT: Final = _WitnessLimit(32, 64)


class WitnessInput(NamedTuple):
    """The state of the fleet, as far as the choice of witnesses depends on it.

    `paths` and `sites` cover the nodes that can be witnesses: `paths` names the path over which each one probes.
    `spare_links` covers the nodes of the mesh. `silent` holds the nodes whose reports are missing, and `down` those of
    them that are known to be down. A node is neither reporting nor silent while the controller cannot judge it.
    """

    paths: Mapping[str, str]
    sites: Mapping[str, str]
    spare_links: Mapping[str, int]
    servers: AbstractSet[str]
    reporting: AbstractSet[str]
    silent: AbstractSet[str]
    down: AbstractSet[str]
    is_hidden: Callable[[Pair], bool]
    is_healthy: Callable[[Pair], bool]


class WitnessPairs:
    """`peers` maps each node to its witnesses. It is symmetric."""

    def __init__(self, pairs: Iterable[Pair] = ()) -> None:
        self.peers: defaultdict[str, set[str]] = defaultdict(set)
        for a, b in pairs:
            self.peers[a].add(b)
            self.peers[b].add(a)
        self._hidden: defaultdict[str, set[str]] = defaultdict(set)
        self._silent_since: dict[str, float] = {}
        self._retry_s = _FIRST_RETRY_S
        self._retry_at = 0.0

    def pairs(self) -> list[Pair]:
        return sorted((a, b) for a, peers in self.peers.items() for b in peers if a < b)

    def update(self, fleet: WitnessInput, now: float) -> set[str]:
        """Apply the rules, and return the nodes whose witnesses have changed."""
        for node in fleet.reporting:
            if now - self._silent_since.pop(node, now) >= _REPLACE_AFTER_S:
                # The node may have been out of the tailnet, which also hides it.
                self._hidden.pop(node, None)
        for node in fleet.silent:
            self._silent_since.setdefault(node, now)
        self._retry_hidden(now)
        away = {node for node, since in self._silent_since.items() if now - since >= _REPLACE_AFTER_S}
        return _Round(self.peers, self._hidden, fleet, away).run(self.pairs())

    def _retry_hidden(self, now: float) -> None:
        if now < self._retry_at:
            return
        self._retry_s = min(2 * self._retry_s, _LONGEST_RETRY_S) if any(self._hidden.values()) else _FIRST_RETRY_S
        self._retry_at = now + self._retry_s
        self._hidden.clear()


class _Round:
    """One pass over the rules. It changes `peers` and `hidden` in place. `away` holds the witnesses to replace."""

    def __init__(
        self,
        peers: defaultdict[str, set[str]],
        hidden: defaultdict[str, set[str]],
        fleet: WitnessInput,
        away: AbstractSet[str],
    ) -> None:
        self._peers = peers
        self._hidden = hidden
        self._fleet = fleet
        self._away = away
        self._changed: set[str] = set()
        # The possible witnesses, least busy first. The key is whether they are servers.
        self._queues: dict[bool, dict[str, None]] = {}
        # The searches that found no witness. Repeating them for every node would take quadratic time.
        self._in_vain: set[tuple[object, ...]] = set()

    def run(self, pairs: Collection[Pair]) -> set[str]:
        fleet = self._fleet
        for pair in pairs:
            self._drop_if_useless(*pair)
        for node in sorted(fleet.silent - fleet.down):
            self._watch_silent(node)
        for node in sorted(fleet.reporting - fleet.spare_links.keys(), key=_scatter):
            self._complete(node)
        for a, b in pairs:
            if b in self._peers[a] and self._is_surplus(a, b):
                self._drop(a, b)
        return self._changed

    def _drop_if_useless(self, a: str, b: str) -> None:
        fleet = self._fleet
        has_path = a in fleet.paths and fleet.paths[a] == fleet.paths.get(b)
        in_mesh = [node for node in (a, b) if node in fleet.spare_links]
        if not has_path or len(in_mesh) == 2 or any(len(self._peers[end]) > fleet.spare_links[end] for end in in_mesh):
            self._drop(a, b)
        elif fleet.down.isdisjoint((a, b)) and fleet.is_hidden((a, b)):
            self._hidden[a].add(b)
            self._hidden[b].add(a)
            self._drop(a, b)

    def _watch_silent(self, node: str) -> None:
        fleet = self._fleet
        witnesses = self._peers[node] | (fleet.spare_links.keys() if node in fleet.spare_links else set())
        for _ in range(_WANTED_WHILE_SILENT - len(witnesses & fleet.reporting)):
            if not (self._add_outside(node) or self._add(node) or self._add(node, limit=_SERVER_LIMIT, server=True)):
                return

    def _complete(self, node: str) -> None:
        while True:
            present = self._peers[node] - self._away
            outside = self._count_outside(node, present)
            if self._is_isolated(node):
                is_added = not present and self._add(node, limit=_SERVER_LIMIT, server=True)
            elif len(present) >= _NODE_LIMIT.reporting or (len(present) >= _WANTED and outside >= _WANTED_OUTSIDE):
                return
            else:
                is_added = (
                    self._add_outside(node)
                    or (len(present) < _WANTED and self._add(node))
                    or (not outside and self._add(node, avoid={self._fleet.sites[node]}, server=True))
                    or (len(present) < _WANTED_WHILE_SILENT and self._add(node, limit=_SERVER_LIMIT, server=True))
                )
            if not is_added:
                return

    def _is_surplus(self, a: str, b: str) -> bool:
        fleet = self._fleet
        if not (a in fleet.reporting and b in fleet.reporting):
            return False
        is_busy = any(len(self._peers[node] & fleet.reporting) > _SERVER_LIMIT.reporting for node in (a, b))
        return (is_busy or (self._can_spare(a, b) and self._can_spare(b, a))) and fleet.is_healthy((a, b))

    def _can_spare(self, node: str, witness: str) -> bool:
        fleet = self._fleet
        if node in fleet.spare_links:
            return True
        wanted = 1 if self._is_isolated(node) else _WANTED
        if len(self._peers[node]) <= wanted:
            return False
        others = [
            peer
            for peer in self._peers[node] & fleet.reporting
            if peer != witness and fleet.is_healthy(ordered(node, peer))
        ]
        is_inside = fleet.sites[witness] == fleet.sites[node]
        return len(others) >= wanted and (
            is_inside or self._count_outside(node, others) >= min(wanted, _WANTED_OUTSIDE)
        )

    def _is_isolated(self, node: str) -> bool:
        return len(self._hidden[node]) >= _ISOLATED_AFTER and node not in self._fleet.servers

    def _count_outside(self, node: str, peers: Iterable[str]) -> int:
        sites = self._fleet.sites
        return sum(sites[peer] != sites[node] for peer in peers)

    def _add_outside(self, node: str) -> bool:
        """Add a witness in another site, preferably in one where the node has none yet."""
        sites = self._fleet.sites
        covered = {sites[peer] for peer in self._peers[node] & self._fleet.reporting}
        return self._add(node, avoid=covered | {sites[node]}) or self._add(node, avoid={sites[node]})

    def _add(
        self,
        node: str,
        *,
        avoid: AbstractSet[str] = frozenset(),
        limit: _WitnessLimit = _NODE_LIMIT,
        server: bool = False,
    ) -> bool:
        """Give `node` the least busy witness outside the sites in `avoid`. Return False if there is none."""
        fleet, is_silent = self._fleet, node in self._fleet.silent
        search = (frozenset(avoid), limit, server, is_silent, fleet.paths[node])
        tried = self._hidden[node] & fleet.servers if server else self._hidden[node]
        if search in self._in_vain or len(tried) >= _MAX_HIDDEN:
            return False
        if (self._is_isolated(node) and not server) or (server and node in fleet.spare_links):
            return False
        if not self._has_room(node, _SERVER_LIMIT if node in fleet.servers else _NODE_LIMIT):
            return False
        queue, is_in_vain = self._queue(servers=server), True
        for other in queue:
            if fleet.sites[other] in avoid or fleet.paths[other] != fleet.paths[node]:
                continue
            is_busy = not is_silent and len(self._peers[other] & fleet.reporting) >= limit.reporting
            if is_busy or not self._has_room(other, limit):
                continue
            is_in_vain = False
            if other != node and other not in self._peers[node] and other not in self._hidden[node]:
                self._connect(node, other, limit)
                return True
        if is_in_vain:
            self._in_vain.add(search)
        return False

    def _queue(self, *, servers: bool) -> dict[str, None]:
        if servers not in self._queues:
            fleet = self._fleet
            nodes = fleet.reporting & fleet.servers if servers else fleet.reporting - fleet.spare_links.keys()
            usable = (node for node in nodes if not self._is_isolated(node))
            self._queues[servers] = dict.fromkeys(
                sorted(usable, key=lambda node: (len(self._peers[node]), _scatter(node)))
            )
        return self._queues[servers]

    def _capacity(self, node: str, limit: _WitnessLimit) -> int:
        return min(limit.total, self._fleet.spare_links.get(node, limit.total))

    def _has_room(self, node: str, limit: _WitnessLimit) -> bool:
        """A node that is known to be down does not count, because it stays down without a witness."""
        return len(self._peers[node] - self._fleet.down) < self._capacity(node, limit)

    def _connect(self, node: str, other: str, limit: _WitnessLimit) -> None:
        own_limit = _SERVER_LIMIT if node in self._fleet.servers else _NODE_LIMIT
        for end, peer, capacity in (
            (node, other, self._capacity(node, own_limit)),
            (other, node, self._capacity(other, limit)),
        ):
            if len(self._peers[end]) >= capacity:
                self._drop(end, min(self._peers[end] & self._fleet.down))
            self._peers[end].add(peer)
            self._changed.add(end)
            for queue in self._queues.values():
                if end in queue:
                    queue[end] = queue.pop(end)

    def _drop(self, a: str, b: str) -> None:
        self._peers[a].discard(b)
        self._peers[b].discard(a)
        self._changed.update((a, b))


def _scatter(node: str) -> tuple[int, str]:
    """Return a sort key that separates similar names, because such nodes often share a switch or a power supply."""
    return crc32(node.encode()), node

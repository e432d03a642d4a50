"""What would remain of the fleet if its overlay, a host or a site failed now.

Only what packets have proven counts. A pair remains if a proven link outlives the failure and, where that is not the
link in use, both ends would be moved to it. A relayed link outlives its relay if another relay has proven direct links
to both ends. Quorum remains if one member reaches a majority. Nodes that do not report count as failed already.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from math import inf
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.pair import ordered
from vagus_controller.core.fleet.unprotected import HARMLESS, UNPROVEN, UnprotectedAt
from vagus_protocol.messages import Unprotected

Answer = Literal["yes", "partly", "no", "unknown"]
PodState = Literal["up", "down", "unknown"]

# When the primary path fails, these risks cut pods off; the last one only resets their connections to other nodes.
_CUT_PODS: Final = ("pods-not-steered", "pods-not-routed", "vxlan-bound")
RESETS_PODS: Final = "pods-masqueraded"


class Node(Struct, frozen=True, kw_only=True):
    site: str = ""
    reports: bool = True
    reflex: str = "orphaned"
    # The paths on which it offers to relay.
    relays: frozenset[str] = frozenset()
    # The only path that carries its broker connection; "" if there is none such.
    broker_path: str = ""
    # The only path that carries the address of its Kubernetes Node.
    cluster_path: str = ""
    runs_api_server: bool = False
    # The codes of `PodNetwork.risks`.
    pod_risks: frozenset[str] = frozenset()
    # Its other traffic that would not survive a move. None if its agent has not checked.
    unprotected: tuple[Unprotected, ...] | None = ()


class Link(Struct, frozen=True, kw_only=True):
    """`relays`: the nodes that it passes through."""

    path: str
    proven: bool
    unusable: bool = False
    relays: frozenset[str] = frozenset()


class Connection(Struct, frozen=True, kw_only=True):
    """A pair. `held`: the controller would not move it. `pods` None: it has no pod network that its agents know."""

    links: tuple[Link, ...]
    in_use: str
    held: bool = False
    pods: PodState | None = None


class Member(Struct, frozen=True, kw_only=True):
    """A voting etcd member, named as its node if it has an agent. `works` None: not known. `path`: the only one that
    carries its peer address."""

    name: str
    works: bool | None = True
    path: str = ""


class Evidence(Struct, frozen=True, kw_only=True):
    """`controllers`: the node of each running controller, and `broker` that of the broker; "" outside the fleet.
    `moves_left`: until the limit of automatic moves."""

    nodes: Mapping[str, Node]
    pairs: Mapping[Pair, Connection]
    members: tuple[Member, ...] = ()
    broker: str = ""
    controllers: tuple[str, ...] = ("",)
    moves_left: float = inf


class Failure(NamedTuple):
    """`name`: of the path, host or site. `nodes`: those that fail with it."""

    kind: Literal["path", "host", "site"]
    name: str
    nodes: frozenset[str] = frozenset()

    @property
    def path(self) -> str:
        return self.name if self.kind == "path" else ""


class Cause(StrEnum):
    """Why a pair, its pods or its etcd connection would be lost."""

    NO_BACKUP = "no-backup"
    UNPROVEN = "unproven"
    RELAY = "relay"
    HELD = "held"
    LIMIT = "limit-of-moves"
    REFLEX_OFF = "reflex-off"
    PODS_DOWN = "pods-down"
    PODS_UNPROVEN = "pods-unproven"
    PODS_UNPROTECTED = "pods-unprotected"
    NODE_ADDRESS = "node-address"


class Loss(NamedTuple):
    """`subject`: the path, node or pod risk to blame, if there is one."""

    cause: Cause
    subject: str = ""


class Quorum(NamedTuple):
    """`left`: the most members that would work together for certain. `pinned`: members that would run, but whose
    address would fail. `unknown`: members of which too little is known."""

    kept: bool | None
    left: int
    voters: int
    failed: tuple[str, ...] = ()
    pinned: tuple[str, ...] = ()
    unknown: tuple[str, ...] = ()

    @property
    def needed(self) -> int:
        return self.voters // 2 + 1


class Outcome(Struct, frozen=True, kw_only=True):
    """`pairs` and `pod_pairs`: how many there are between the nodes that would still run. `pods_lost`: in addition to
    those of lost pairs. `pods_reset`: their pods would have to connect to the other node again. `exposed`: pairs that
    would remain, but lose their standby with its relay. `controlled`: a controller and the broker would remain."""

    failure: Failure
    nodes_left: int
    pairs: int
    lost: Mapping[Pair, Loss]
    exposed: tuple[Pair, ...]
    pod_pairs: int
    pod_pairs_left: int
    pods_lost: Mapping[Pair, Loss]
    pods_reset: tuple[Pair, ...]
    quorum: Quorum | None
    api_server_lost: bool
    controlled: bool
    # Other traffic that the move would cut, with the remaining pairs that it belongs to.
    unprotected: Mapping[UnprotectedAt, tuple[Pair, ...]] = {}

    @property
    def answer(self) -> Answer:
        quorum = True if self.quorum is None else self.quorum.kept
        # Pods that never answered may only ignore pings.
        unproven = sum(each.cause is Cause.PODS_UNPROVEN for each in self.pods_lost.values())
        dark = 0 < self.pairs == len(self.lost) or (self.pod_pairs and not self.pod_pairs_left + unproven)
        if quorum is False or self.api_server_lost or dark or not self.nodes_left:
            return "no"
        codes = {each.finding.code for each in self.unprotected}.difference(HARMLESS)
        if self.lost or len(self.pods_lost) > unproven or self.pods_reset or codes.difference(UNPROVEN):
            return "partly"
        return "yes" if quorum and not unproven and not codes else "unknown"


def failures(evidence: Evidence) -> list[Failure]:
    """Each primary path; each host of a relay, the broker or a controller; each site. A node without a site is one."""
    running = {name: node for name, node in evidence.nodes.items() if node.reports}
    primary = {each.links[0].path for each in evidence.pairs.values() if each.links}
    central = {evidence.broker, *evidence.controllers}
    hosts = [name for name, node in running.items() if node.relays or name in central or not node.site]
    sites: dict[str, set[str]] = {}
    for name, node in running.items():
        sites.setdefault(node.site, set()).add(name)
    found = [Failure("path", path) for path in sorted(primary)]
    found += [Failure("host", name, frozenset({name})) for name in sorted(hosts)]
    for site, names in sorted(sites.items()):
        if site and not (len(names) == 1 and names.issubset(hosts)):
            found.append(Failure("site", site, frozenset(names)))
    return found


def predict(evidence: Evidence, failure: Failure) -> Outcome:
    after = _After(evidence, failure)
    pairs = {pair: each for pair, each in evidence.pairs.items() if after.down.isdisjoint(pair)}
    lost = {pair: loss for pair in pairs if (loss := after.loss(pair))}
    if len(after.moves) > evidence.moves_left:
        # Nobody can tell which of them would move first.
        lost |= dict.fromkeys(after.moves, Loss(Cause.LIMIT))
    with_pods = [pair for pair, each in pairs.items() if each.pods is not None or after.loses_node_address(pair)]
    connected = [pair for pair in with_pods if pair not in lost]
    pods_lost = {pair: loss for pair in connected if (loss := after.pod_loss(pair))}
    servers = {name for name, node in evidence.nodes.items() if node.runs_api_server}
    return Outcome(
        failure=failure,
        nodes_left=len(evidence.nodes) - len(after.down),
        pairs=len(pairs),
        lost=lost,
        exposed=tuple(pair for pair in pairs if pair not in lost and after.loses_standby(pair)),
        pod_pairs=len(with_pods),
        pod_pairs_left=len(connected) - len(pods_lost),
        pods_lost=pods_lost,
        pods_reset=tuple(pair for pair in connected if pair not in pods_lost and after.risks(pair, RESETS_PODS)),
        quorum=after.quorum(lost) if evidence.members else None,
        api_server_lost=bool(servers) and servers <= failure.nodes,
        controlled=after.controlled,
        unprotected=after.unprotected(pair for pair in pairs if pair not in lost),
    )


class _After:
    """The fleet after the failure. `loss` collects in `moves` the pairs that only a controller would move."""

    def __init__(self, evidence: Evidence, failure: Failure) -> None:
        self._evidence = evidence
        self._failure = failure
        self.moves: list[Pair] = []
        nodes = evidence.nodes
        self.down = failure.nodes | {name for name, node in nodes.items() if not node.reports}
        self._relays = {name: node.relays for name, node in nodes.items() if node.relays and name not in self.down}
        self.controlled = self._reaches_broker(evidence.broker) and any(map(self._reaches_broker, evidence.controllers))

    def _fails(self, path: str) -> bool:
        return path != "" and path == self._failure.path

    def _reaches_broker(self, name: str) -> bool:
        node = self._evidence.nodes.get(name)
        return name not in self._failure.nodes and not (node is not None and self._fails(node.broker_path))

    def _works(self, pair: Pair, link: Link) -> bool:
        if not link.proven or self._fails(link.path):
            return False
        if link.relays.isdisjoint(self._failure.nodes):
            return True
        others = (relay for relay, paths in self._relays.items() if link.path in paths and relay not in pair)
        return any(all(self._is_direct(ordered(end, relay), link.path) for end in pair) for relay in others)

    def _is_direct(self, pair: Pair, path: str) -> bool:
        links = self._evidence.pairs[pair].links if pair in self._evidence.pairs else ()
        return any(link.path == path and link.proven and not link.relays for link in links)

    def loss(self, pair: Pair) -> Loss | None:
        connection = self._evidence.pairs[pair]
        links = connection.links
        current = next((link for link in links if link.path == connection.in_use), None)
        if current is not None and not self._fails(current.path):
            if self._works(pair, current):
                return None
            if not current.proven and not current.unusable:
                # Nobody leaves a path that is not known to be bad.
                return Loss(Cause.UNPROVEN, current.path)
        if any(self._works(pair, link) for link in links):
            return self._stuck(pair)
        left = [link for link in links if not self._fails(link.path)]
        if relayed := next((link for link in left if link.proven), None):
            return Loss(Cause.RELAY, min(relayed.relays & self._failure.nodes))
        return Loss(Cause.UNPROVEN, left[0].path) if left else Loss(Cause.NO_BACKUP)

    def _stuck(self, pair: Pair) -> Loss | None:
        """Why the pair would not be moved. An agent obeys a controller that it hears, and acts alone otherwise."""
        led = [name for name in pair if self.controlled and self._reaches_broker(name)]
        for name in pair:
            reflex = self._evidence.nodes[name].reflex
            if reflex != "always" and name in led and self._evidence.pairs[pair].held:
                return Loss(Cause.HELD)
            if reflex == "off" and len(led) < 2:
                return Loss(Cause.REFLEX_OFF, name)
        if any(self._evidence.nodes[name].reflex != "always" for name in led):
            self.moves.append(pair)
        return None

    def loses_standby(self, pair: Pair) -> bool:
        links = self._evidence.pairs[pair].links
        if all(link.relays.isdisjoint(self._failure.nodes) for link in links):
            return False
        return sum(self._works(pair, link) for link in links) < 2 <= sum(link.proven for link in links)

    def loses_node_address(self, pair: Pair) -> bool:
        return any(self._fails(self._evidence.nodes[name].cluster_path) for name in pair)

    def pod_loss(self, pair: Pair) -> Loss | None:
        """Of a pair that remains."""
        if self.loses_node_address(pair):
            return Loss(Cause.NODE_ADDRESS)
        if risk := next((each for each in _CUT_PODS if self.risks(pair, each)), None):
            return Loss(Cause.PODS_UNPROTECTED, risk)
        state = self._evidence.pairs[pair].pods
        return None if state == "up" else Loss(Cause.PODS_DOWN if state == "down" else Cause.PODS_UNPROVEN)

    def risks(self, pair: Pair, risk: str) -> bool:
        """Whether an end has that pod risk, and the pair's primary path fails."""
        primary = self._evidence.pairs[pair].links[0].path
        return self._fails(primary) and any(risk in self._evidence.nodes[name].pod_risks for name in pair)

    def unprotected(self, pairs: Iterable[Pair]) -> dict[UnprotectedAt, tuple[Pair, ...]]:
        """Return the findings about the pairs whose primary path fails, and the pairs that each one concerns."""
        found: dict[UnprotectedAt, list[Pair]] = {}
        for pair in pairs:
            if self._fails(self._evidence.pairs[pair].links[0].path):
                for name in pair:
                    for finding in self._evidence.nodes[name].unprotected or ():
                        if (each := UnprotectedAt(name, finding)).concerns(pair):
                            found.setdefault(each, []).append(pair)
        return {each: tuple(concerned) for each, concerned in found.items()}

    def quorum(self, lost: Mapping[Pair, Loss]) -> Quorum:
        members = self._evidence.members
        running = [each for each in members if each.works is not False and each.name not in self._failure.nodes]

        def reached(leader: Member) -> Iterator[bool | None]:
            for other in running:
                pair = ordered(leader.name, other.name)
                if other is not leader and (pair in lost or self._fails(leader.path) or self._fails(other.path)):
                    yield False
                else:
                    watched = other is leader or (pair in self._evidence.pairs and self.down.isdisjoint(pair))
                    yield True if watched and leader.works and other.works else None

        views = [list(reached(leader)) for leader in running]
        left = max((view.count(True) for view in views), default=0)
        most = max((len(view) - view.count(False) for view in views), default=0)
        needed = len(members) // 2 + 1
        return Quorum(
            kept=True if left >= needed else None if most >= needed else False,
            left=left,
            voters=len(members),
            failed=tuple(each.name for each in members if each not in running),
            pinned=tuple(each.name for each in running if self._fails(each.path)),
            unknown=tuple(each.name for each in running if not each.works),
        )

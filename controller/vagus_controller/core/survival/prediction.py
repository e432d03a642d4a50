"""Predicts what would remain of the fleet if its overlay, a host or a site failed now.

The prediction follows these rules:

  - A link counts only if it is "proven", which means that recent tests show that it carries real traffic.
  - A pair stays connected if one of its proven links survives the failure. If the pair does not use that link yet,
    both nodes must also be allowed to move to the link.
  - A relayed link survives the loss of its relay if a second relay has proven, direct links to both nodes.
  - etcd keeps its quorum if one member can reach a majority of the members.
  - A node that is not reporting counts as already failed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from math import inf
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.mesh import SMALL_FLEET_NODES
from vagus_controller.core.fleet.pair import ordered
from vagus_controller.core.fleet.unprotected import HARMLESS, UNPROVEN, UnprotectedAt
from vagus_protocol.messages import Unprotected

Answer = Literal["yes", "partly", "no", "unknown"]
# "unsupported": both nodes run Kubernetes, with a pod network that the agents cannot test, such as Calico.
PodState = Literal["up", "down", "unknown", "unsupported"]

# Codes that a node can report in `PodNetwork.risks`. With a code from `_CUT_PODS`, the node's pods are cut off when the
# primary path fails. With `RESETS_PODS`, the pods only lose their open connections to other nodes.
_CUT_PODS: Final = ("pods-not-steered", "pods-not-routed", "vxlan-bound")
RESETS_PODS: Final = "pods-masqueraded"


class NodeEvidence(Struct, frozen=True, kw_only=True):
    site: str = ""
    reports: bool = True
    reflex: str = "orphaned"
    # The paths on which this node offers to relay traffic.
    relays: frozenset[str] = frozenset()
    # If the node can reach the broker over one path only, the name of that path. Otherwise "".
    broker_path: str = ""
    # If the node's Kubernetes address is reachable over one path only, the name of that path. Otherwise "".
    cluster_path: str = ""
    runs_api_server: bool = False
    # The codes for what a failover would break in the node's pod network (`PodNetwork.risks`).
    pod_risks: frozenset[str] = frozenset()
    # The node's traffic that would not survive a move, not counting pod traffic. None if the agent has not checked.
    unprotected: tuple[Unprotected, ...] | None = ()


class LinkEvidence(Struct, frozen=True, kw_only=True):
    """One path between a pair of nodes. `relays` are the nodes that its traffic passes through."""

    path: str
    proven: bool
    unusable: bool = False
    relays: frozenset[str] = frozenset()


class PairEvidence(Struct, frozen=True, kw_only=True):
    """The links between a pair of nodes.

    `held` is True if the controller would not move the pair automatically, for example during a pause. `pods` is None
    if the agents know of no pod network between the two nodes.
    """

    links: tuple[LinkEvidence, ...]
    in_use: str
    held: bool = False
    pods: PodState | None = None


class MemberEvidence(Struct, frozen=True, kw_only=True):
    """A voting etcd member. If the member's node has an agent, `name` is the node's name.

    `works` is None if the member's health is unknown. If the other members can reach this member over one path only,
    `path` names that path. Otherwise `path` is "".
    """

    name: str
    works: bool | None = True
    path: str = ""


class Evidence(Struct, frozen=True, kw_only=True):
    """The state of the fleet from which a forecast is made.

    `controllers` lists the node on which each controller runs. `broker` is the node on which the broker runs. In both
    fields, "" means a host outside the fleet. `moves_left` is the number of automatic moves that `failover.max_moves`
    still allows.
    """

    nodes: Mapping[str, NodeEvidence]
    pairs: Mapping[Pair, PairEvidence]
    members: tuple[MemberEvidence, ...] = ()
    broker: str = ""
    controllers: tuple[str, ...] = ("",)
    moves_left: float = inf


class Failure(NamedTuple):
    """A hypothetical failure of the path, host or site called `name`. `nodes` are the nodes that fail with it."""

    kind: Literal["path", "host", "site"]
    name: str
    nodes: frozenset[str] = frozenset()

    @property
    def path(self) -> str:
        return self.name if self.kind == "path" else ""


class LossCause(StrEnum):
    """The reason why a pair would lose its connection, its pod traffic or its etcd connection."""

    NO_BACKUP = "no-backup"
    UNPROVEN = "unproven"
    RELAY = "relay"
    HELD = "held"
    LIMIT = "limit-of-moves"
    REFLEX_OFF = "reflex-off"
    PODS_DOWN = "pods-down"
    PODS_UNPROVEN = "pods-unproven"
    PODS_UNSUPPORTED = "pods-unsupported"
    PODS_UNPROTECTED = "pods-unprotected"
    NODE_ADDRESS = "node-address"


class Loss(NamedTuple):
    """A predicted loss of connectivity. `subject` is the path, node or pod network problem that causes it, if any."""

    cause: LossCause
    subject: str = ""


class QuorumPrediction(NamedTuple):
    """The predicted state of etcd's quorum after a failure.

    `left` is the size of the largest group of members that would certainly work together. `pinned` lists the members
    that would keep running but become unreachable, because their address exists only on the failed path. `unknown`
    lists the members whose health is not known.
    """

    survives: bool | None
    left: int
    voters: int
    failed: tuple[str, ...] = ()
    pinned: tuple[str, ...] = ()
    unknown: tuple[str, ...] = ()

    @property
    def needed(self) -> int:
        return self.voters // 2 + 1


class Prediction(Struct, frozen=True, kw_only=True):
    """The predicted result of one failure.

    `pairs` is the number of pairs among the surviving nodes, and `pod_pairs` is the number of these pairs that have pod
    traffic. `controlled` is True if a controller and the broker would survive.

    Three fields list pairs that stay connected but are still affected. The pairs in `pods_lost` lose their pod traffic.
    The pods of the pairs in `pods_reset` have to reconnect. The pairs in `exposed` lose their standby path, because its
    relay fails.

    `relayed` lists the pairs whose traffic needs a failed node as its relay, even if the pair could move elsewhere.
    """

    failure: Failure
    nodes_left: int
    pairs: int
    lost: Mapping[Pair, Loss]
    exposed: tuple[Pair, ...]
    relayed: tuple[Pair, ...]
    pod_pairs: int
    pod_pairs_left: int
    pods_lost: Mapping[Pair, Loss]
    pods_reset: tuple[Pair, ...]
    quorum: QuorumPrediction | None
    api_server_lost: bool
    controlled: bool
    # Maps each kind of traffic that the failover would cut to the surviving pairs that have such traffic. Pod traffic
    # is not included.
    unprotected: Mapping[UnprotectedAt, tuple[Pair, ...]] = {}

    @property
    def answer(self) -> Answer:
        quorum = True if self.quorum is None else self.quorum.survives
        # Pods that have never answered may just be ignoring pings, so they do not count as lost.
        doubts = (LossCause.PODS_UNPROVEN, LossCause.PODS_UNSUPPORTED)
        unproven = sum(each.cause in doubts for each in self.pods_lost.values())
        dark = 0 < self.pairs == len(self.lost) or (self.pod_pairs and not self.pod_pairs_left + unproven)
        if quorum is False or self.api_server_lost or dark or not self.nodes_left:
            return "no"
        codes = {each.finding.code for each in self.unprotected}.difference(HARMLESS)
        if self.lost or len(self.pods_lost) > unproven or self.pods_reset or codes.difference(UNPROVEN):
            return "partly"
        return "yes" if quorum and not unproven and not codes else "unknown"


def failures(evidence: Evidence) -> list[Failure]:
    """List the failures to simulate.

    These are the failure of each primary path, of each site, and of each node that runs a relay, the broker or a
    controller. A node without a site also gets its own simulated failure, unless it is one of many that are
    only monitored.
    """
    running = {name: node for name, node in evidence.nodes.items() if node.reports}
    primary = {connection.links[0].path for connection in evidence.pairs.values() if connection.links}
    central = {evidence.broker, *evidence.controllers}
    cluster = {name for pair, connection in evidence.pairs.items() if len(connection.links) > 1 for name in pair}
    cluster.update(member.name for member in evidence.members)
    notable = cluster if len(running) > SMALL_FLEET_NODES else running.keys()
    hosts = [
        name for name, node in running.items() if node.relays or name in central or (not node.site and name in notable)
    ]
    sites: dict[str, set[str]] = {}
    for name, node in running.items():
        sites.setdefault(node.site, set()).add(name)
    scenarios = [Failure("path", path) for path in sorted(primary)]
    scenarios += [Failure("host", name, frozenset({name})) for name in sorted(hosts)]
    for site, names in sorted(sites.items()):
        if site and not (len(names) == 1 and names.issubset(hosts)):
            scenarios.append(Failure("site", site, frozenset(names)))
    return scenarios


def predict(evidence: Evidence, failure: Failure) -> Prediction:
    after = _FleetAfterFailure(evidence, failure)
    pairs = {pair: connection for pair, connection in evidence.pairs.items() if after.down.isdisjoint(pair)}
    lost = {pair: loss for pair in pairs if (loss := after.loss(pair))}
    if len(after.moves) > evidence.moves_left:
        # More pairs need a move than the limit on automatic moves allows. It is impossible to predict which moves would
        # be blocked, so count all these pairs as lost.
        lost |= dict.fromkeys(after.moves, Loss(LossCause.LIMIT))
    with_pods = [pair for pair in pairs if after.counts_pods(pair)]
    connected = [pair for pair in with_pods if pair not in lost]
    pods_lost = {pair: loss for pair in connected if (loss := after.pod_loss(pair))}
    servers = {name for name, node in evidence.nodes.items() if node.runs_api_server}
    return Prediction(
        failure=failure,
        nodes_left=len(evidence.nodes) - len(after.down),
        pairs=len(pairs),
        lost=lost,
        exposed=tuple(pair for pair in pairs if pair not in lost and after.loses_standby(pair)),
        relayed=tuple(pair for pair in pairs if after.loses_relay(pair, lost.get(pair))),
        pod_pairs=len(with_pods),
        pod_pairs_left=len(connected) - len(pods_lost),
        pods_lost=pods_lost,
        pods_reset=tuple(pair for pair in connected if pair not in pods_lost and after.has_risk(pair, RESETS_PODS)),
        quorum=after.quorum(lost) if evidence.members else None,
        api_server_lost=bool(servers) and servers <= failure.nodes,
        controlled=after.controlled,
        unprotected=after.unprotected(pair for pair in pairs if pair not in lost),
    )


class _FleetAfterFailure:
    """The state of the fleet after a failure.

    `loss(pair)` has a side effect: it adds the pair to `moves` if the controller would have to move the pair.
    """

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

    def _works(self, pair: Pair, link: LinkEvidence) -> bool:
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
                # vagus leaves a path only if the path is known to be bad. The pair would therefore stay on its current
                # path, although no test shows that this path works.
                return Loss(LossCause.UNPROVEN, current.path)
        if any(self._works(pair, link) for link in links):
            return self._move_blocker(pair)
        surviving = [link for link in links if not self._fails(link.path)]
        if relayed := next((link for link in surviving if link.proven), None):
            return Loss(LossCause.RELAY, min(relayed.relays & self._failure.nodes))
        return Loss(LossCause.UNPROVEN, surviving[0].path) if surviving else Loss(LossCause.NO_BACKUP)

    def _move_blocker(self, pair: Pair) -> Loss | None:
        """Return why the pair would not move to a working path, or None if the pair would move.

        An agent that can reach a controller follows the controller's decision. Any other agent decides by itself.
        """
        led = [name for name in pair if self.controlled and self._reaches_broker(name)]
        for name in pair:
            reflex = self._evidence.nodes[name].reflex
            if reflex != "always" and name in led and self._evidence.pairs[pair].held:
                return Loss(LossCause.HELD)
            if reflex == "off" and len(led) < 2:
                return Loss(LossCause.REFLEX_OFF, name)
        if any(self._evidence.nodes[name].reflex != "always" for name in led):
            self.moves.append(pair)
        return None

    def loses_relay(self, pair: Pair, loss: Loss | None) -> bool:
        connection = self._evidence.pairs[pair]
        current = (link for link in connection.links if link.path == connection.in_use and not link.unusable)
        if any(link.relays & self._failure.nodes and not self._works(pair, link) for link in current):
            return True
        return loss is not None and loss.cause is LossCause.RELAY

    def loses_standby(self, pair: Pair) -> bool:
        links = self._evidence.pairs[pair].links
        if all(link.relays.isdisjoint(self._failure.nodes) for link in links):
            return False
        return sum(self._works(pair, link) for link in links) < 2 <= sum(link.proven for link in links)

    def loses_node_address(self, pair: Pair) -> bool:
        return any(self._fails(self._evidence.nodes[name].cluster_path) for name in pair)

    def counts_pods(self, pair: Pair) -> bool:
        """Return whether the prediction covers the pair's pods. Unsupported pods count only if they must move."""
        connection = self._evidence.pairs[pair]
        counts = self._fails(connection.in_use) if connection.pods == "unsupported" else connection.pods is not None
        return counts or self.loses_node_address(pair)

    def pod_loss(self, pair: Pair) -> Loss | None:
        """Return why a pair that stays connected would lose its pod traffic, or None if it would not."""
        if self.loses_node_address(pair):
            return Loss(LossCause.NODE_ADDRESS)
        if risk := next((each for each in _CUT_PODS if self.has_risk(pair, each)), None):
            return Loss(LossCause.PODS_UNPROTECTED, risk)
        state = self._evidence.pairs[pair].pods
        if state == "unsupported":
            return Loss(LossCause.PODS_UNSUPPORTED)
        return None if state == "up" else Loss(LossCause.PODS_DOWN if state == "down" else LossCause.PODS_UNPROVEN)

    def has_risk(self, pair: Pair, risk: str) -> bool:
        """Return whether the pair's primary path fails, and one of its nodes reports the pod problem `risk`."""
        primary = self._evidence.pairs[pair].links[0].path
        return self._fails(primary) and any(risk in self._evidence.nodes[name].pod_risks for name in pair)

    def unprotected(self, pairs: Iterable[Pair]) -> dict[UnprotectedAt, tuple[Pair, ...]]:
        """Return the traffic that would be cut when `pairs` move off the failed primary path.

        The result maps each kind of traffic on a node to the affected pairs.
        """
        affected: dict[UnprotectedAt, list[Pair]] = {}
        for pair in pairs:
            if self._fails(self._evidence.pairs[pair].links[0].path):
                for name in pair:
                    for finding in self._evidence.nodes[name].unprotected or ():
                        if (located := UnprotectedAt(name, finding)).concerns(pair):
                            affected.setdefault(located, []).append(pair)
        return {located: tuple(concerned) for located, concerned in affected.items()}

    def quorum(self, lost: Mapping[Pair, Loss]) -> QuorumPrediction:
        members = self._evidence.members
        running = [member for member in members if member.works is not False and member.name not in self._failure.nodes]

        def reached(leader: MemberEvidence) -> Iterator[bool | None]:
            for other in running:
                pair = ordered(leader.name, other.name)
                if other is not leader and (pair in lost or self._fails(leader.path) or self._fails(other.path)):
                    yield False
                else:
                    watched = other is leader or (pair in self._evidence.pairs and self.down.isdisjoint(pair))
                    yield True if watched and leader.works and other.works else None

        views = [list(reached(leader)) for leader in running]
        left = max((view.count(True) for view in views), default=0)
        at_best = max((len(view) - view.count(False) for view in views), default=0)
        needed = len(members) // 2 + 1
        return QuorumPrediction(
            survives=True if left >= needed else None if at_best >= needed else False,
            left=left,
            voters=len(members),
            failed=tuple(member.name for member in members if member not in running),
            pinned=tuple(member.name for member in running if self._fails(member.path)),
            unknown=tuple(member.name for member in running if not member.works),
        )

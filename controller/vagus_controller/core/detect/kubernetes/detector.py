"""Compares the Node status that Kubernetes reports with what the probes measure. A fleet has one cluster.

A broken pod network is reported even while no agent can read the Nodes, because it may have cut off the API server.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from vagus_controller.core.detect.kubernetes.facts import Difference, Kind
from vagus_controller.core.detect.link.detector import Links
from vagus_controller.core.detect.liveness.facts import State
from vagus_controller.core.detect.quorum.members import is_tailscales
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.fleet.fleet import Fleet
from vagus_protocol.messages import KUBERNETES_REPEAT_S, Kubernetes, KubernetesNode, PodNetwork, Report

_EVERY_S: Final = 2.0
# Seconds for which a difference must last, because a failover takes a moment. Some kinds wait longer, because an added
# or removed Node is noticed only at the agent's next poll.
_HOLD_S: Final = 4.0
_LONG_HOLD_S: Final = {Kind.STALE_ROUTE: 30.0, Kind.MISSING_ROUTE: 20.0, Kind.NOT_READY: 30.0}

_Key = tuple[Kind, str]


class _Heard(NamedTuple):
    said: Kubernetes
    at: float


class Cluster:
    """Tracks the Kubernetes Nodes and where their status differs from vagus's view.

    `nodes` holds the Nodes last read, keyed by their agent's name, or by their own if they have no agent. When no agent
    can read them, they are kept, `current` is False, and `errors` holds each agent's error.
    """

    def __init__(self) -> None:
        self.nodes: dict[str, KubernetesNode] = {}
        self.current = False
        self.errors: dict[str, str] = {}
        self.differences: list[Difference] = []
        self._heard: dict[str, _Heard] = {}
        self._pods: dict[str, tuple[PodNetwork, ...]] = {}
        self._since: dict[_Key, float] = {}
        self._due = 0.0

    def observe(self, report: Report, now: float) -> None:
        if report.kubernetes is not None:
            self._heard[report.node] = _Heard(report.kubernetes, now)
        if report.pods or report.node in self._pods:
            self._pods[report.node] = report.pods

    def evaluate(
        self, fleet: Fleet, liveness: Mapping[str, Verdict], links: Links, now: float
    ) -> list[tuple[Difference, bool]]:
        """Return the differences that began or ended since the last call, each paired with True if it began."""
        if not (self._heard or self._pods) or now < self._due:
            return []
        self._due = now + _EVERY_S
        fresh = {
            name: heard.said
            for name, heard in sorted(self._heard.items())
            if fleet.is_fresh(fleet.nodes[name], now)
            and now - heard.at <= 3 * (KUBERNETES_REPEAT_S + fleet.interval(name))
        }
        self.errors = {name: said.error for name, said in fresh.items() if said.error}
        reader = next((name for name, said in fresh.items() if not said.error), None)
        self.current = reader is not None
        cut = _cut_pairs(fleet, links, now)
        found: list[Difference] = []
        if reader is not None:
            self.nodes = _by_agent(fleet, fresh[reader].nodes)
            found += self._compare(fleet, liveness, cut)
        found += self._compare_pods(fleet, cut, now)
        self._since = {_key(each): self._since.get(_key(each), now) for each in found}
        before = {_key(each): each for each in self.differences}
        self.differences = [
            each for each in found if now - self._since[_key(each)] >= _LONG_HOLD_S.get(each.kind, _HOLD_S)
        ]
        began = [(each, True) for each in self.differences if before.pop(_key(each), None) is None]
        return [*began, *((each, False) for each in before.values())]

    def _compare(
        self, fleet: Fleet, liveness: Mapping[str, Verdict], cut: Mapping[str, list[str]]
    ) -> Iterator[Difference]:
        for name, node in self.nodes.items():
            state = liveness[name].state if name in liveness else State.UNKNOWN
            if name not in fleet.nodes:
                yield Difference(Kind.NO_AGENT, name)
            elif node.ready and state == State.DOWN:
                yield Difference(Kind.UNREACHABLE, name)
            elif node.ready and (peers := [peer for peer in cut.get(name, ()) if peer in self.nodes]):
                yield Difference(Kind.UNREACHABLE, name, tuple(peers))
            elif not node.ready and state == State.FRESH:
                yield Difference(Kind.NOT_READY, name)
            if addresses := unprotected(fleet, name, node):
                yield Difference(Kind.UNPROTECTED, name, addresses)

    def _compare_pods(self, fleet: Fleet, cut: Mapping[str, list[str]], now: float) -> Iterator[Difference]:
        nodes = self.nodes if self.current else {}
        owned = {each for node in nodes.values() for each in node.pod_networks}
        reporting = {name for name in self._pods if fleet.is_fresh(fleet.nodes[name], now)}
        ready = {name for name in reporting if not nodes or (name in nodes and nodes[name].ready)}
        for name in sorted(reporting):
            networks = self._pods[name]
            links = [link for network in networks for link in network.links]
            routed = {link.subnet for link in links if link.state != "no-route"}
            routed.update(*(network.other_subnets for network in networks))
            missing = {link.peer for link in links if link.state == "no-route"}
            if nodes and name in ready and any(network.backend in ("vxlan", "wireguard") for network in networks):
                # Also detect routes that were lost before the agent ever saw them.
                peers = {peer for pair in fleet.pairs_of(name) for peer in pair if peer != name} & ready
                missing |= {
                    peer for peer in peers if nodes[peer].pod_networks and routed.isdisjoint(nodes[peer].pod_networks)
                }
            down = {link.peer for link in links if link.state == "down"}.difference(cut.get(name, ()))
            found = {
                Kind.PODS_UNREACHABLE: down & ready,
                Kind.MISSING_ROUTE: missing & ready,
                Kind.STALE_ROUTE: routed - owned if owned else set(),
            }
            yield from (Difference(kind, name, tuple(sorted(each))) for kind, each in found.items() if each)


def unprotected(fleet: Fleet, name: str, node: KubernetesNode) -> tuple[str, ...]:
    """Return the Kubernetes Node's Tailscale addresses that its agent would not move to a backup path."""
    state = fleet.nodes.get(name)
    if state is None or state.presence is None or not state.presence.addresses:
        return ()
    return tuple(each for each in node.addresses if is_tailscales(each) and each not in state.presence.addresses)


def _key(difference: Difference) -> _Key:
    return difference.kind, difference.node


def _by_agent(fleet: Fleet, nodes: Iterable[KubernetesNode]) -> dict[str, KubernetesNode]:
    """Key the Kubernetes Nodes by agent name, matching first by address and then by name."""
    owners = {
        address: name for name, state in fleet.nodes.items() if state.presence for address in state.presence.addresses
    }
    found: dict[str, KubernetesNode] = {}
    # Match Ready Nodes first: if two Nodes share an address, the one that is not Ready is left over from a rename.
    for node in sorted(nodes, key=lambda each: (not each.ready, owners.keys().isdisjoint(each.addresses))):
        names = (*(owners.get(address, "") for address in node.addresses), node.name, node.name.partition(".")[0])
        agent = next((name for name in names if name in fleet.nodes and name not in found), None)
        found[agent or (f"node/{node.name}" if node.name in fleet.nodes else node.name)] = node
    return dict(sorted(found.items()))


def _cut_pairs(fleet: Fleet, links: Links, now: float) -> dict[str, list[str]]:
    """Map each node to the peers that it cannot reach over the path in use, although both are reporting."""
    found: dict[str, list[str]] = {}
    for pair in links.dead():
        reporting = all(name in fleet.nodes and fleet.is_fresh(fleet.nodes[name], now) for name in pair)
        if reporting and all(
            links.judge(fleet, pair, path, now).unusable for path in _in_use(fleet, pair) or fleet.paths_of(pair)
        ):
            for name, peer in (pair, pair[::-1]):
                found.setdefault(name, []).append(peer)
    return found


def _in_use(fleet: Fleet, pair: tuple[str, str]) -> set[str]:
    """Return the paths that the two nodes' kernels currently use for this pair."""
    observed = ((fleet.nodes[name].observed, peer) for name, peer in (pair, pair[::-1]))
    return {each.paths.get(peer, "") for each, peer in observed if each is not None} - {""}

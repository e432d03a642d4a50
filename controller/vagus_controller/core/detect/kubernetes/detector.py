"""Compares the status of each Kubernetes Node with what vagus's probes measure.

The detector assumes that the fleet has only one Kubernetes cluster.

A broken pod network is reported even while no agent can read the list of Nodes. The fault that breaks the pod network
may also make the API server unreachable.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.core.detect.kubernetes.facts import Difference, DifferenceKind
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.fleet.fleet import Fleet
from vagus_protocol.messages import KUBERNETES_REPEAT_S, Kubernetes, KubernetesNode, PodNetwork, Report, UnreadyService
from vagus_protocol.tailscale import is_tailscale_address

_INTERVAL_S: Final = 2.0
# A disagreement between Kubernetes and vagus is reported only after this many seconds, so that a failover has time to
# finish. The kinds of disagreement in `_LONG_HOLD_S` wait longer, because an agent notices an added or removed Node
# only when it next polls Kubernetes.
_HOLD_S: Final = 4.0
_LONG_HOLD_S: Final = {
    DifferenceKind.STALE_ROUTE: 30.0,
    DifferenceKind.MISSING_ROUTE: 20.0,
    DifferenceKind.NOT_READY: 30.0,
}

_Key = tuple[DifferenceKind, str]


class _ClusterReport(NamedTuple):
    status: Kubernetes
    at: float


class KubernetesDetector:
    """Tracks the Kubernetes Nodes, and the cases in which Kubernetes and vagus disagree about a Node.

    `nodes` holds the Nodes from the last successful read. The key is the name of the Node's agent, or the Node's own
    name if it has no agent. While no agent can read the Nodes, `nodes` stays unchanged and `current` is False. `errors`
    holds the error of each agent that failed to read the Nodes.
    """

    def __init__(self) -> None:
        self.nodes: dict[str, KubernetesNode] = {}
        self.current = False
        self.errors: dict[str, str] = {}
        self.unready_services: tuple[UnreadyService, ...] | None = None
        self.services_error = ""
        self.serving_services: tuple[int, ...] | None = None
        self.undecided_services: tuple[int, ...] = ()
        self.differences: list[Difference] = []
        self._reports: dict[str, _ClusterReport] = {}
        self._pods: dict[str, tuple[PodNetwork, ...]] = {}
        self._since: dict[_Key, float] = {}
        self._next_check_at = 0.0

    def observe(self, report: Report, now: float) -> None:
        if report.kubernetes is not None:
            self._reports[report.node] = _ClusterReport(report.kubernetes, now)
        if report.pods or report.node in self._pods:
            self._pods[report.node] = report.pods

    def is_reader(self, node: str) -> bool:
        return node in self._reports

    def evaluate(
        self, fleet: Fleet, liveness: Mapping[str, Verdict], links: LinkDetector, now: float
    ) -> list[tuple[Difference, bool]]:
        """Return the disagreements that began or ended since the last call.

        Each item is (disagreement, True) for one that began, or (disagreement, False) for one that ended.
        """
        if not (self._reports or self._pods) or now < self._next_check_at:
            return []
        self._next_check_at = now + _INTERVAL_S
        fresh = {
            name: report.status
            for name, report in sorted(self._reports.items())
            if fleet.is_fresh(fleet.nodes[name], now)
            and now - report.at <= 3 * (KUBERNETES_REPEAT_S + fleet.interval(name))
        }
        self.errors = {name: status.error for name, status in fresh.items() if status.error}
        reader = next((name for name, status in fresh.items() if not status.error), None)
        self.current = reader is not None
        cut = _cut_pairs(fleet, links, now)
        candidates: list[Difference] = []
        if reader is not None:
            self.nodes = _key_by_agent(fleet, fresh[reader].nodes)
            candidates += self._compare(fleet, liveness, cut)
        self._update_services(fresh.values())
        candidates += self._compare_pods(fleet, cut, now)
        self._since = {_key(difference): self._since.get(_key(difference), now) for difference in candidates}
        previous = {_key(difference): difference for difference in self.differences}
        self.differences = [
            difference
            for difference in candidates
            if now - self._since[_key(difference)] >= _LONG_HOLD_S.get(difference.kind, _HOLD_S)
        ]
        started = [
            (difference, True) for difference in self.differences if previous.pop(_key(difference), None) is None
        ]
        return [*started, *((difference, False) for difference in previous.values())]

    def _update_services(self, reports: Iterable[Kubernetes]) -> None:
        """Take the Services from an agent that can read them, or else the error of one that has tried."""
        tried = (each for each in reports if each.unready is not None or each.services_error)
        best = min(tried, key=lambda each: (each.unready is None, each.serving is None), default=Kubernetes())
        agents = {node.name: agent for agent, node in self.nodes.items()}
        self.services_error = best.services_error
        self.serving_services, self.undecided_services = best.serving, best.undecided
        self.unready_services = best.unready and tuple(
            replace(each, lost_nodes=tuple(agents.get(name, name) for name in each.lost_nodes)) for each in best.unready
        )

    def _compare(
        self, fleet: Fleet, liveness: Mapping[str, Verdict], cut: Mapping[str, list[str]]
    ) -> Iterator[Difference]:
        for name, node in self.nodes.items():
            state = liveness[name].state if name in liveness else LivenessState.UNKNOWN
            if name not in fleet.nodes:
                yield Difference(DifferenceKind.NO_AGENT, name)
            elif node.ready and state == LivenessState.DOWN:
                yield Difference(DifferenceKind.UNREACHABLE, name)
            elif node.ready and (peers := [peer for peer in cut.get(name, ()) if peer in self.nodes]):
                yield Difference(DifferenceKind.UNREACHABLE, name, tuple(peers))
            elif not node.ready and state == LivenessState.FRESH:
                yield Difference(DifferenceKind.NOT_READY, name)
            if addresses := unprotected_addresses(fleet, name, node):
                yield Difference(DifferenceKind.UNPROTECTED, name, addresses)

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
                # An agent reports a missing route only if the route existed before. To find routes that never existed,
                # check that the node has a route to the pods of every Ready peer.
                peers = {peer for pair in fleet.pairs_of(name) for peer in pair if peer != name} & ready
                missing |= {
                    peer for peer in peers if nodes[peer].pod_networks and routed.isdisjoint(nodes[peer].pod_networks)
                }
            down = {link.peer for link in links if link.state == "down"}.difference(cut.get(name, ()))
            subjects_by_kind = {
                DifferenceKind.PODS_UNREACHABLE: down & ready,
                DifferenceKind.MISSING_ROUTE: missing & ready,
                DifferenceKind.STALE_ROUTE: routed - owned if owned else set(),
            }
            yield from (Difference(kind, name, tuple(sorted(each))) for kind, each in subjects_by_kind.items() if each)


def unprotected_addresses(fleet: Fleet, name: str, node: KubernetesNode) -> tuple[str, ...]:
    """Return the Node's Tailscale addresses that would stop working if Tailscale failed.

    These are the addresses that the Node's agent does not move to a backup path.
    """
    state = fleet.nodes.get(name)
    if state is None or state.presence is None or not state.presence.addresses:
        return ()
    return tuple(
        address
        for address in node.addresses
        if is_tailscale_address(address) and address not in state.presence.addresses
    )


def _key(difference: Difference) -> _Key:
    return difference.kind, difference.node


def _key_by_agent(fleet: Fleet, nodes: Iterable[KubernetesNode]) -> dict[str, KubernetesNode]:
    """Return the Kubernetes Nodes by the name of the agent on each. Agents are matched by address, then by name."""
    owners = {
        address: name for name, state in fleet.nodes.items() if state.presence for address in state.presence.addresses
    }
    by_agent: dict[str, KubernetesNode] = {}
    # Match Ready Nodes first: if two Nodes share an address, the one that is not Ready is left over from a rename.
    for node in sorted(nodes, key=lambda node: (not node.ready, owners.keys().isdisjoint(node.addresses))):
        names = (*(owners.get(address, "") for address in node.addresses), node.name, node.name.partition(".")[0])
        agent = next((name for name in names if name in fleet.nodes and name not in by_agent), None)
        by_agent[agent or (f"node/{node.name}" if node.name in fleet.nodes else node.name)] = node
    return dict(sorted(by_agent.items()))


def _cut_pairs(fleet: Fleet, links: LinkDetector, now: float) -> dict[str, list[str]]:
    """Map each node to the peers that it cannot reach over the path in use, although both nodes are reporting."""
    unreachable: dict[str, list[str]] = {}
    for pair in links.dead():
        reporting = all(name in fleet.nodes and fleet.is_fresh(fleet.nodes[name], now) for name in pair)
        if reporting and all(
            links.status(fleet, pair, path, now).unusable for path in _paths_in_use(fleet, pair) or fleet.paths_of(pair)
        ):
            for name, peer in (pair, pair[::-1]):
                unreachable.setdefault(name, []).append(peer)
    return unreachable


def _paths_in_use(fleet: Fleet, pair: tuple[str, str]) -> set[str]:
    """Return the paths that the two nodes' kernels currently use for this pair."""
    observed = ((fleet.nodes[name].observed, peer) for name, peer in (pair, pair[::-1]))
    return {message.paths.get(peer, "") for message, peer in observed if message is not None} - {""}

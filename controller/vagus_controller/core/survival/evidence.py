"""Copies the controller's current state into plain data. `prediction.py` uses this data to simulate failures."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from ipaddress import ip_address

from vagus_controller.core.detect.kubernetes.detector import unprotected_addresses
from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.quorum.members import peer_hosts
from vagus_controller.core.failover.guards import is_held, move_limit
from vagus_controller.core.failover.policy import Paths
from vagus_controller.core.fleet import access
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.state import ControllerState
from vagus_controller.core.survival import prediction
from vagus_protocol.messages import PodLink
from vagus_protocol.tailscale import is_tailscale_address


def gather(engine: ControllerState, now: float, broker: str, evaluated: Mapping[Pair, Paths]) -> prediction.Evidence:
    """Collect the input for a survival forecast. `broker` is the host:port that the controller is connected to.

    Evaluating the pairs' paths takes most of the time. `evaluated` has those that the caller has just evaluated.
    """
    fleet = engine.fleet
    context = engine.failover.context(fleet, engine.situation(now), now)
    relaying: dict[str, set[str]] = {name: {path for _, path in engine.links.relayed_by(name)} for name in fleet.nodes}
    held = {name for name in fleet.nodes if context.settings.mode != "auto" or is_held(context, name)}
    pairs = [pair for pair in fleet.pairs() if all(name in fleet.nodes for name in pair)]
    # A pair that the tailnet's access rules do not connect has no traffic to lose.
    pairs = [pair for pair in pairs if not engine.links.is_hidden(fleet, pair)]
    pods = {name: _pod_links(state) for name, state in fleet.nodes.items()}
    broker_node = _broker_node(fleet)
    # Ansible names a controller "<host>-controller", so the name reveals the node that it runs on.
    controller_hosts = [name.removesuffix("-controller") for name in engine.leadership.running]
    controllers = [name if name in fleet.nodes else "" for name in controller_hosts]
    if _is_loopback(_host(broker)):
        controllers[0] = broker_node or controllers[0]
        broker_node = controllers[0]
    return prediction.Evidence(
        nodes={name: _node(engine, state, relaying[name], now) for name, state in fleet.nodes.items()},
        pairs={
            pair: _connection(
                engine, pair, pods, held, evaluated.get(pair) or engine.failover.candidates(fleet, pair, now)
            )
            for pair in pairs
        },
        members=tuple(_members(engine, now)),
        broker=broker_node,
        controllers=tuple(controllers),
        moves_left=max(move_limit(context) - context.moves, 0),
    )


def _primary(state: NodeState) -> str:
    return state.presence.paths[0].name if state.presence is not None and state.presence.paths else ""


def _node(engine: ControllerState, state: NodeState, relaying: Collection[str], now: float) -> prediction.NodeEvidence:
    presence, report = state.presence, state.report
    if presence is None or report is None:
        return prediction.NodeEvidence(site=state.site, reports=False)
    listed = engine.cluster.nodes.get(state.name)
    broker = _host(report.broker)
    return prediction.NodeEvidence(
        site=state.site,
        reports=engine.fleet.sight(state, now).has_evidence,
        reflex=presence.reflex,
        # Also include the paths on which the node is relaying now.
        relays=frozenset({offer.name for offer in presence.paths if offer.relay}.union(relaying)),
        broker_path=_primary(state) if is_tailscale_address(broker) else "",
        cluster_path=_primary(state) if listed and unprotected_addresses(engine.fleet, state.name, listed) else "",
        runs_api_server=listed is not None and listed.control_plane,
        pod_risks=frozenset(risk for network in report.pods for risk in network.risks),
        unprotected=report.unprotected,
    )


def _pod_links(state: NodeState) -> dict[str, list[PodLink]] | None:
    """Return the state of pod traffic from this node to each peer, or None if no known pod network was found."""
    if state.report is None or all(network.backend == "unknown" for network in state.report.pods):
        return None
    by_peer: dict[str, list[PodLink]] = {}
    for network in state.report.pods:
        for link in network.links:
            by_peer.setdefault(link.peer, []).append(link)
    return by_peer


def _pod_state(ends: list[list[PodLink]]) -> prediction.PodState:
    states = {link.state for end in ends for link in end}
    if states & {"down", "no-route"}:
        return "down"
    return "up" if states == {"up"} and all(ends) else "unknown"


def closed_ends(fleet: Fleet, pair: Pair, path: str) -> list[str]:
    """Return the nodes of `pair` that answer probes on `path`, but admit no connections."""
    ends, locking = (fleet.nodes[name] for name in pair), access.locking_ends(fleet, pair)
    return [end.name for end in ends if (end.name in locking or access.is_closed(end, path)) and path != _primary(end)]


def _connection(
    engine: ControllerState, pair: Pair, pods: dict[str, dict[str, list[PodLink]] | None], held: set[str], paths: Paths
) -> prediction.PairEvidence:
    fleet, candidates = engine.fleet, paths.values()
    relays = {
        candidate.link.path: frozenset(candidate.link.connection.relays) & fleet.nodes.keys()
        for candidate in candidates
    }
    links = []
    for candidate in candidates:
        # If Tailscale's own packets travel through the backup tunnel, the Tailscale link also depends on the backup's
        # relay.
        relay_sets = (
            relays.values() if candidate.link.condition is Condition.RIDING_BACKUP else [relays[candidate.link.path]]
        )
        link = prediction.LinkEvidence(
            path=candidate.link.path,
            proven=candidate.proven and not closed_ends(fleet, pair, candidate.link.path),
            unusable=candidate.link.unusable,
            relays=frozenset().union(*relay_sets),
        )
        links.append(link)
    ends = [pod_links.get(peer, []) for name, peer in (pair, pair[::-1]) if (pod_links := pods[name]) is not None]
    may_move_pods = len(links) > 1 and all(name in engine.cluster.nodes for name in pair)
    return prediction.PairEvidence(
        links=tuple(links),
        in_use=engine.failover.intent(fleet, pair).path,
        held=not held.isdisjoint(pair),
        pods=_pod_state(ends) if len(ends) == 2 else "unsupported" if may_move_pods else None,
    )


def _members(engine: ControllerState, now: float) -> Iterator[prediction.MemberEvidence]:
    """Yield etcd's voting members. If no agent monitors etcd, find the members from the labels of the k3s Nodes."""
    fleet, voters = engine.fleet, engine.quorum.findings.voters
    for voter in voters:
        works = {"reads": True, "electing": True, "failing": False, "unheard": None}[voter.condition]
        yield prediction.MemberEvidence(
            name=voter.name, works=works, path=_only_path(engine, voter.name) if voter.node else ""
        )
    for name, node in engine.cluster.nodes.items() if not voters else ():
        if node.etcd:
            state, verdict = fleet.nodes.get(name), engine.liveness.verdicts.get(name)
            down = verdict is not None and verdict.state == LivenessState.DOWN
            works = False if down else True if node.ready and state and fleet.is_fresh(state, now) else None
            path = _primary(state) if state is not None and unprotected_addresses(fleet, name, node) else ""
            yield prediction.MemberEvidence(name=name, works=works, path=path)


def _only_path(engine: ControllerState, name: str) -> str:
    """Return the path on which the node's etcd member depends, because its address exists only on that path.

    Return "" if the member does not depend on a single path.
    """
    fleet, voters = engine.fleet, engine.quorum.findings.voters
    views = {voter.name: voter.etcd for voter in voters if voter.etcd is not None}
    if name not in views or len(voters) < 2:
        return ""
    movable = _service_addresses(fleet, name)
    for member in (member for view in views.values() for member in view.members if member.id == views[name].member_id):
        used = set(peer_hosts(member)) - movable
        if used and member.path:
            return member.path
        if any(map(is_tailscale_address, used)):
            return _primary(fleet.nodes[name])
    return ""


def _service_addresses(fleet: Fleet, name: str) -> set[str]:
    presence = fleet.nodes[name].presence
    return set(presence.addresses if presence is not None else ())


def _broker_node(fleet: Fleet) -> str:
    """Return the node that hosts the broker, or "" if no such node is found.

    The first choice is a node whose agent reaches the broker over loopback. The second choice is a node that an agent
    names in its `broker_peer` setting. The last choice is a node that owns the address to which the agents connect.
    """
    broker_hosts = {name: _host(state.report.broker) for name, state in fleet.nodes.items() if state.report is not None}
    candidates = [name for name, host in broker_hosts.items() if _is_loopback(host)]
    candidates += [state.presence.broker_peer for state in fleet.nodes.values() if state.presence is not None]
    candidates += [
        name for name in fleet.nodes if not _service_addresses(fleet, name).isdisjoint(broker_hosts.values())
    ]
    return next((name for name in candidates if name in fleet.nodes), "")


def _host(broker: str) -> str:
    return broker.rpartition(":")[0]


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"

"""Converts the core's current state into the plain data from which `survival.py` predicts the effect of failures."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from ipaddress import ip_address

from vagus_controller.core.detect.kubernetes.detector import unprotected
from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.liveness.facts import State
from vagus_controller.core.detect.quorum.members import hosts, is_tailscales
from vagus_controller.core.engine import Brain
from vagus_controller.core.failover.guards import holds, most_moves
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.survival import prediction
from vagus_protocol.messages import PodLink


def gather(brain: Brain, now: float, broker: str) -> prediction.Evidence:
    """Collect the input for a survival forecast. `broker` is the host:port that the controller is connected to."""
    fleet = brain.fleet
    context = brain.failover.context(fleet, brain.situation(now), now)
    relaying: dict[str, set[str]] = {name: {path for _, path in brain.links.relayed_by(name)} for name in fleet.nodes}
    held = {name for name in fleet.nodes if context.settings.mode != "auto" or holds(context, name)}
    pairs = [pair for pair in fleet.pairs() if all(name in fleet.nodes for name in pair)]
    pods = {name: _pod_links(state) for name, state in fleet.nodes.items()}
    broker_node = _broker_node(fleet)
    # Ansible names a controller after its host.
    named = [name.removesuffix("-controller") for name in brain.leadership.running]
    controllers = [name if name in fleet.nodes else "" for name in named]
    if _is_loopback(_host(broker)):
        controllers[0] = broker_node or controllers[0]
        broker_node = controllers[0]
    return prediction.Evidence(
        nodes={name: _node(brain, state, relaying[name], now) for name, state in fleet.nodes.items()},
        pairs={pair: _connection(brain, pair, pods, held, now) for pair in pairs},
        members=tuple(_members(brain, now)),
        broker=broker_node,
        controllers=tuple(controllers),
        moves_left=max(most_moves(context) - context.moves, 0),
    )


def _primary(state: NodeState) -> str:
    return state.presence.paths[0].name if state.presence is not None and state.presence.paths else ""


def _node(brain: Brain, state: NodeState, relaying: Collection[str], now: float) -> prediction.Node:
    presence, report = state.presence, state.report
    if presence is None or report is None:
        return prediction.Node(site=state.site, reports=False)
    listed = brain.cluster.nodes.get(state.name)
    broker = _host(report.broker)
    return prediction.Node(
        site=state.site,
        reports=not state.said_goodbye and now - (state.report_at or 0.0) <= brain.fleet.silent_after(state),
        reflex=presence.reflex,
        # Older agents do not advertise relaying, so also count the paths on which the node is seen relaying.
        relays=frozenset({offer.name for offer in presence.paths if offer.relay}.union(relaying)),
        broker_path=_primary(state) if is_tailscales(broker) else "",
        cluster_path=_primary(state) if listed and unprotected(brain.fleet, state.name, listed) else "",
        runs_api_server=listed is not None and listed.control_plane,
        pod_risks=frozenset(risk for network in report.pods for risk in network.risks),
        unprotected=report.unprotected,
    )


def _pod_links(state: NodeState) -> dict[str, list[PodLink]] | None:
    """Return a node's pod links by peer, or None if it has no pod network of a kind that the agent recognises."""
    if state.report is None or all(network.backend == "unknown" for network in state.report.pods):
        return None
    found: dict[str, list[PodLink]] = {}
    for network in state.report.pods:
        for link in network.links:
            found.setdefault(link.peer, []).append(link)
    return found


def _pod_state(ends: list[list[PodLink]]) -> prediction.PodState:
    states = {link.state for end in ends for link in end}
    if states & {"down", "no-route"}:
        return "down"
    return "up" if states == {"up"} and all(ends) else "unknown"


def _connection(
    brain: Brain, pair: Pair, pods: dict[str, dict[str, list[PodLink]] | None], held: set[str], now: float
) -> prediction.Connection:
    fleet = brain.fleet
    candidates = brain.failover.candidates(fleet, pair, now).values()
    relays = {each.link.path: frozenset(each.link.connection.relays) & fleet.nodes.keys() for each in candidates}
    links = []
    for each in candidates:
        # If Tailscale's packets travel through the backup, that link also depends on the backup's relay.
        through = relays.values() if each.link.condition is Condition.RIDING_BACKUP else [relays[each.link.path]]
        link = prediction.Link(
            path=each.link.path, proven=each.proven, unusable=each.link.unusable, relays=frozenset().union(*through)
        )
        links.append(link)
    ends = [known.get(peer, []) for name, peer in (pair, pair[::-1]) if (known := pods[name]) is not None]
    return prediction.Connection(
        links=tuple(links),
        in_use=brain.failover.intent(fleet, pair).path,
        held=not held.isdisjoint(pair),
        pods=_pod_state(ends) if len(ends) == 2 else None,
    )


def _members(brain: Brain, now: float) -> Iterator[prediction.Member]:
    """Yield etcd's voting members. If no agent monitors etcd, derive them from the labels of the k3s Nodes."""
    fleet, voters = brain.fleet, brain.quorum.findings.voters
    for voter in voters:
        works = {"reads": True, "electing": True, "failing": False, "unheard": None}[voter.standing]
        yield prediction.Member(name=voter.name, works=works, path=_only_path(brain, voter.name) if voter.node else "")
    for name, node in brain.cluster.nodes.items() if not voters else ():
        if node.etcd:
            state, verdict = fleet.nodes.get(name), brain.liveness.verdicts.get(name)
            down = verdict is not None and verdict.state == State.DOWN
            works = False if down else True if node.ready and state and fleet.is_fresh(state, now) else None
            path = _primary(state) if state is not None and unprotected(fleet, name, node) else ""
            yield prediction.Member(name=name, works=works, path=path)


def _only_path(brain: Brain, name: str) -> str:
    """Return the only path that carries the peer address of the node's etcd member, or "" if it is not tied to one."""
    fleet, voters = brain.fleet, brain.quorum.findings.voters
    views = {voter.name: voter.etcd for voter in voters if voter.etcd is not None}
    if name not in views or len(voters) < 2:
        return ""
    moved = _service_addresses(fleet, name)
    for member in (each for view in views.values() for each in view.members if each.id == views[name].member_id):
        used = set(hosts(member)) - moved
        if used and member.path:
            return member.path
        if any(map(is_tailscales, used)):
            return _primary(fleet.nodes[name])
    return ""


def _service_addresses(fleet: Fleet, name: str) -> set[str]:
    presence = fleet.nodes[name].presence
    return set(presence.addresses if presence is not None else ())


def _broker_node(fleet: Fleet) -> str:
    """Return the node that hosts the broker, or "" if none is found.

    Prefer the node whose agent connects over loopback, then the one that agents name as the broker's peer, then the one
    whose address they connect to.
    """
    used = {name: _host(state.report.broker) for name, state in fleet.nodes.items() if state.report is not None}
    found = [name for name, host in used.items() if _is_loopback(host)]
    found += [state.presence.broker_peer for state in fleet.nodes.values() if state.presence is not None]
    found += [name for name in fleet.nodes if not _service_addresses(fleet, name).isdisjoint(used.values())]
    return next((name for name in found if name in fleet.nodes), "")


def _host(broker: str) -> str:
    return broker.rpartition(":")[0]


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"

"""Finds what vagus only monitors. Such nodes have no backup by choice, so that its absence is not a fault."""

from __future__ import annotations

from vagus_controller.core.fleet.fleet import Fleet, Pair


def covers_node(fleet: Fleet, name: str) -> bool:
    only_monitors = fleet.nodes[name].only_monitors if name in fleet.nodes else None
    return fleet.was_monitored(name) if only_monitors is None else only_monitors


def covers_pair(fleet: Fleet, pair: Pair) -> bool:
    """Return whether either node of the pair only monitors."""
    return covers_node(fleet, pair[0]) or covers_node(fleet, pair[1])


def is_peripheral(fleet: Fleet, name: str) -> bool:
    """Return whether the node is outside the *cluster*, which consists of the nodes that fail over or run etcd."""
    return covers_node(fleet, name) and not (name in fleet.nodes and fleet.nodes[name].runs_etcd)


def is_witness_pair(fleet: Fleet, pair: Pair) -> bool:
    return is_peripheral(fleet, pair[0]) or is_peripheral(fleet, pair[1])


def has_traffic(fleet: Fleet, pair: Pair) -> bool | None:
    """Return whether a monitored pair carries more than probes, or None if neither agent has said."""
    ends = (fleet.link(*end, path) for end in (pair, pair[::-1]) for path in fleet.paths_of(pair))
    answers = [end.link.has_traffic for end in ends if end is not None and end.link.has_traffic is not None]
    return any(answers) if answers else None


def covers_every_pair(fleet: Fleet) -> bool:
    """Return whether no pair can fail over, because all nodes, or all but one, only monitor."""
    presences = (state.presence for state in fleet.nodes.values())
    monitored = [presence.monitor_only for presence in presences if presence is not None and presence.paths]
    return any(monitored) and monitored.count(False) < 2


def covers_fleet(fleet: Fleet) -> bool:
    """Return whether the whole fleet only monitors."""
    presences = (state.presence for state in fleet.nodes.values())
    return {presence.monitor_only for presence in presences if presence is not None and presence.paths} == {True}

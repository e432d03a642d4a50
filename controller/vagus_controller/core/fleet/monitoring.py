"""Finds what vagus only monitors. Such nodes have no backup by choice, so that its absence is not a fault."""

from __future__ import annotations

from vagus_controller.core.fleet.fleet import Fleet, Pair


def covers_node(fleet: Fleet, name: str) -> bool:
    presence = fleet.nodes[name].presence if name in fleet.nodes else None
    if presence is None or not (presence.online or presence.paths):
        # The node was already gone when this controller started, and its last will has no settings.
        return fleet.was_monitored(name)
    return presence.monitor_only


def covers_pair(fleet: Fleet, pair: Pair) -> bool:
    """Return whether either node of the pair only monitors."""
    return covers_node(fleet, pair[0]) or covers_node(fleet, pair[1])


def covers_every_pair(fleet: Fleet) -> bool:
    """Return whether no pair can fail over, because all nodes, or all but one, only monitor."""
    presences = (state.presence for state in fleet.nodes.values())
    monitored = [presence.monitor_only for presence in presences if presence is not None and presence.paths]
    return any(monitored) and monitored.count(False) < 2


def covers_fleet(fleet: Fleet) -> bool:
    """Return whether the whole fleet only monitors."""
    presences = (state.presence for state in fleet.nodes.values())
    return {presence.monitor_only for presence in presences if presence is not None and presence.paths} == {True}

"""Finds what vagus only monitors. Such nodes have no backup by choice, so that its absence is not a fault."""

from __future__ import annotations

from vagus_controller.core.fleet.fleet import Fleet, Pair


def covers_pair(fleet: Fleet, pair: Pair) -> bool:
    """Return whether either node of the pair only monitors."""
    presences = (fleet.nodes[name].presence for name in pair if name in fleet.nodes)
    return any(presence is not None and presence.monitor_only for presence in presences)


def covers_fleet(fleet: Fleet) -> bool:
    """Return whether the whole fleet only monitors."""
    presences = (state.presence for state in fleet.nodes.values())
    return {presence.monitor_only for presence in presences if presence is not None and presence.paths} == {True}

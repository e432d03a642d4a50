"""Text about absent nodes and sites. The page and the incidents share it, so that they name the same cause."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.models.labels import node_labels, site_label
from vagus_controller.models.phrases import count, join_and, join_limited

_NOT_REPORTING: Final = ("is not reporting", "are not reporting")
# Maps a liveness state to (phrase for one node, phrase for several nodes).
_PHRASES: Final[dict[str, tuple[str, str]]] = {
    LivenessState.DOWN: ("is unreachable", "are unreachable"),
    LivenessState.OFFLINE: ("has a stopped agent", "have stopped agents"),
    LivenessState.REBOOTED: ("rebooted unexpectedly", "rebooted unexpectedly"),
    LivenessState.CLONED: ("is a clone of another machine", "share a machine ID"),
    LivenessState.DUPLICATE: ("is reported by two agents", "are each reported by two agents"),
}


def absence(state: str, number: int) -> str:
    """Return the phrase that follows the names of `number` nodes or sites, such as "is unreachable"."""
    return _PHRASES.get(state, _NOT_REPORTING)[number != 1]


def node_list(nodes: Iterable[str]) -> str:
    labels = node_labels(sorted(nodes))
    return join_and(labels) if len(labels) < 4 else join_limited(labels)


def absent_site(site: str, state: str, absent: int, size: int) -> str:
    """Describe a site at which `absent` of the `size` nodes are in `state`."""
    if absent < size:
        return f"{absent} of {size} nodes at {site_label(site)} {absence(state, absent)}"
    phrase = "has stopped agents" if state == LivenessState.OFFLINE else absence(state, 1)
    return f"{site_label(site)} {phrase} ({count(absent, 'node')})"

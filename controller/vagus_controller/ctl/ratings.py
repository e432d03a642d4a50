"""Words the states of nodes and pairs. The controller assigns their severities, in `views/severity.py`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from vagus_controller.models.phrases import count
from vagus_controller.models.views import NodeView
from vagus_protocol.messages import System
from vagus_protocol.path_names import TAILSCALE

# The states whose names in the API would puzzle a reader.
_STATE_LABELS: Final = {
    "fresh": "online",
    "cut off": "no reports",
    "node down": "unreachable",
    "direct-but-dead": "down",
}


def state_label(state: str) -> str:
    return _STATE_LABELS.get(state, state)


def node_label(node: NodeView) -> str:
    """Return the node's condition in a word or two, starting in lower case."""
    return node.label if node.label.startswith(TAILSCALE) else node.label[:1].lower() + node.label[1:]


def current_system(node: NodeView) -> System | None:
    """Return the node's system metrics, or None if it has reported none or they are out of date."""
    return None if node.report is None or node.stale else node.report.system


def health_caveat(nodes: Sequence[NodeView]) -> str:
    """Return the clause that must follow a claim that these nodes are healthy, or "" if none is needed."""
    ignored = sum(len(node.ignored_faults) for node in nodes)
    recurring = len({fault.incident for node in nodes for fault in node.dormant_faults})
    parts = [
        count(number, f"{kind} fault") for kind, number in (("recurring", recurring), ("ignored", ignored)) if number
    ]
    return f", apart from {' and '.join(parts)}" if parts else ""

"""The title of a fault that several nodes share."""

from __future__ import annotations

from collections.abc import Sequence

from vagus_controller.core.assessment.places_text import absence
from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.incidents.incident_text import link_problem
from vagus_controller.core.incidents.shared import BLOCKED, SharedFault
from vagus_controller.models.labels import node_label
from vagus_controller.models.phrases import count, path_name


def describe_shared(fault: SharedFault, nodes: Sequence[str]) -> str:
    place = node_label(nodes[0]) if len(nodes) == 1 else count(len(nodes), "node")
    match fault.kind:
        case "liveness":
            return f"{place} {absence(fault.state, len(nodes))}"
        case "load":
            return f"{'hanging tasks' if fault.subject == BLOCKED else 'load spike'} on {place}"
        case "link":
            path = path_name(fault.subject) if fault.subject else "every path"
            return f"{path} {link_problem(fault.state)} on {place}"
    return fault_text.shared_title(fault.title, fault.state, nodes, fault.subject)

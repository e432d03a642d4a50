"""Recognises incidents that concern only monitored nodes. In a large fleet, these nodes get longer to return."""

from __future__ import annotations

from vagus_controller.core.assessment.problem import nodes_of
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.incidents.report import IncidentReport


def is_peripheral(report: IncidentReport, fleet: Fleet) -> bool:
    """Return whether the cause lies with monitored nodes that run no etcd, and has no effect beyond their links."""

    def is_monitored(node: str) -> bool:
        return monitoring.is_peripheral(fleet, node)

    ongoing = [fault.key for fault in report.faults.values()]
    ends = [nodes_of(key) for key in ongoing or report.listed_keys()]
    # One monitored end is enough for a link, because the witness at the other end can be any node.
    if not all(any(map(is_monitored, nodes)) for nodes in ends):
        return False
    involved = {node for nodes in ends for node in nodes}
    match report.cause.scope:
        case "pair":
            return True
        case "fleet":
            return report.cause.is_lossy_pairs
        case "node":
            return is_monitored(report.cause.target)
        case "site":
            return all(is_monitored(node) for node in involved if fleet.homes.of(node) == report.cause.target)
        case "sites":
            return all(map(is_monitored, involved))
    return False


def monitored_nodes(report: IncidentReport, fleet: Fleet) -> frozenset[str]:
    nodes = {node for fault in report.faults.values() for node in nodes_of(fault.key)}
    return frozenset(node for node in nodes if monitoring.covers_node(fleet, node))

"""Adds the result of a restart of tailscaled to the incident about the outage."""

from __future__ import annotations

from collections.abc import Iterable

from vagus_controller.core.assessment.problem import parse_link
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.report import RestartNote
from vagus_controller.models.records import RestartView, Severity
from vagus_protocol.machine.specs.tailscale import BROKEN_TAILSCALE
from vagus_protocol.messages import RestartState


def find_incident(fleet: Fleet, incidents: Iterable[Incident], node: str) -> Incident | None:
    """Return the incident about the node's broken Tailscale, or else the one with most of its failed links."""
    report = fleet.nodes[node].report if node in fleet.nodes else None
    path = report.tailscale.path if report is not None and report.tailscale is not None else ""

    def relevance(incident: Incident) -> tuple[bool, int]:
        links = (parse_link(subject) for kind, subject in incident.troubles if kind == "link")
        is_broken = any((each.subject, each.state) == (node, BROKEN_TAILSCALE) for each in incident.troubles.values())
        return is_broken, sum(node in pair and each == path for pair, each in links)

    return max((each for each in incidents if any(relevance(each))), key=relevance, default=None)


def add_result(incident: Incident, restart: RestartView, at: float, *, will_retry: bool) -> None:
    has_helped = restart.state == RestartState.HELPED
    incident.add_step("action", "restart", restart.node, restart.text, Severity.OK if has_helped else Severity.INFO, at)
    if restart.state != RestartState.WITHDRAWN:
        note = RestartNote(restart.node, restart.state, restart.text, restart.advice, is_final=not will_retry)
        incident.record.restarts = (*(each for each in incident.record.restarts if each.node != note.node), note)

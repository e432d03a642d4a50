"""Decides when a recurring incident ends between two occurrences."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from vagus_controller.core.assessment.problem import nodes_of
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_controller.core.detect.machine.fault import parse_fault
from vagus_controller.core.detect.thresholds import Limits
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.incidents import endings
from vagus_controller.core.incidents.correlation import Correlation
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.recurrence import is_planned
from vagus_controller.core.incidents.report import Ending
from vagus_controller.core.incidents.scopes import Trouble


class Dormancy:
    """`limits` returns a problem's present thresholds. `in_maintenance(node)` tells whether faults go uncounted."""

    def __init__(
        self,
        fleet: Fleet,
        correlation: Correlation,
        limits: Callable[[Trouble], Limits],
        machines: MachineDetector,
        in_maintenance: Callable[[str], bool],
    ) -> None:
        self._fleet = fleet
        self._correlation = correlation
        self._limits = limits
        self._machines = machines
        self._in_maintenance = in_maintenance

    def ending(self, incident: Incident, *, knows_all_nodes: bool) -> Ending | None:
        """Return why the incident's fault is not watched any more, or None if it still is."""
        causes = _causes(incident)
        faults = (each for each in causes if each.key[0] == "machine")
        if any(self._machines.ignores(each.subject, parse_fault(each.key[1])[2], each.variant) for each in faults):
            return Ending.IGNORED
        if not knows_all_nodes:
            return None
        if causes and not any(self._fleet.nodes.keys() >= set(nodes_of(each.key)) for each in causes):
            return Ending.UNCONFIGURED
        is_relaxed = any(endings.is_relaxed(each.key[0], each.limits, self._limits(each)) for each in causes)
        return Ending.THRESHOLD_CHANGED if is_relaxed else None

    def is_seen_to_be_absent(self, incident: Incident) -> bool:
        """Return whether the incident's fault can be checked now, and is not active in another incident."""
        active = self._correlation.active_trouble
        for cause in _causes(incident):
            silences = filter(None, (active(("liveness", node)) for node in nodes_of(cause.key)))
            same = active(cause.key)
            # All problems of etcd share one key, so only their states tell them apart. Without a
            # quorum, no other problem can show.
            is_back = same is not None and (cause.key[0] != "quorum" or same.state in (cause.state, "unknown", "lost"))
            name = parse_fault(cause.key[1])[2]
            is_hidden = cause.key[0] == "machine" and self._machines.is_hidden(cause.subject, cause.state, name)
            if is_back or is_hidden or any(each.can_be_blip for each in silences):
                return False
        return not is_planned(incident.cause, _causes(incident), self._in_maintenance)


def has_open_cause(incident: Incident, others: Iterable[Incident]) -> bool:
    """Return whether one of the open incidents is about the under-voltage or the disk behind this incident's fault."""
    faults = {(each.state, each.subject) for other in others for each in _causes(other)}
    if incident.record.called == "churning":
        return any(state == "slow-etcd-disk" for state, _ in faults)
    return incident.series.keeps_rebooting and ("undervoltage", incident.cause.target) in faults


def _causes(incident: Incident) -> list[Trouble]:
    return list(filter(incident.is_cause, incident.troubles.values()))

"""Remembers what blocks each link, so that the alert about an outage can offer every known fix.

An agent often finds that a firewall blocks the backup long before the primary path fails. The outage is then another
incident, and it may silence the agent that knew the fix.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from vagus_controller.core.assessment.problem import PairTraffic, nodes_of
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport


class KnownObstacles:
    """`remedies` maps the key of a link's fault to the last diagnosis of that link, which includes the fix."""

    def __init__(self) -> None:
        self.remedies: dict[str, str] = {}

    def update(self, changed: Iterable[IncidentReport], active: Mapping[str, int]) -> None:
        """Learn from the `changed` incidents, and forget the faults whose keys are not `active`."""
        for view in changed:
            for key, fault in view.faults.items():
                if fault.kind == "link" and fault.facts.remedy:
                    self.remedies[key] = fault.facts.remedy
                elif fault.measured and fault.traffic is PairTraffic.FLOWS and not fault.is_obvious:
                    # The agents can still report, so they have withdrawn the diagnosis.
                    self.remedies.pop(key, None)
        self.remedies = {key: remedy for key, remedy in self.remedies.items() if key in active}

    def fixes_for(self, view: IncidentReport, incidents: Iterable[IncidentReport]) -> list[str]:
        """Return the diagnoses of the links that could restore the traffic or the quorum that `view` has lost."""
        if not self.remedies:
            return []
        faults = view.faults.values()
        pairs = {fault.link.pair for fault in faults if _lacks_traffic(fault)}
        nodes = {fault.subject for fault in faults if fault.kind == "liveness"}
        # etcd's members can be any of the nodes, so every pair that lacks traffic may be a cause.
        is_about_etcd = any(fault.kind == "quorum" and fault.state != "healthy" for fault in faults)
        own, others = [], []
        for incident in incidents:
            for key in sorted(self.remedies.keys() & incident.faults.keys()):
                link = incident.faults[key]
                pair = nodes_of(link.key)
                is_needed = link.in_use or link.traffic is not PairTraffic.FLOWS
                if pair in pairs or (is_needed and nodes.intersection(pair)):
                    own.append(self.remedies[key])
                elif is_needed and is_about_etcd:
                    others.append(self.remedies[key])
        return list(dict.fromkeys(own + others))


def _lacks_traffic(fault: IncidentFault) -> bool:
    return bool(fault.isolated) or fault.traffic in (PairTraffic.LOST, PairTraffic.PARTLY_LOST, PairTraffic.UNKNOWN)

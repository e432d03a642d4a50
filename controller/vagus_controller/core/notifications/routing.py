"""Applies a channel's filters for severities, kinds and sites."""

from __future__ import annotations

from collections.abc import Callable

from vagus_controller.config import Channel
from vagus_controller.core.assessment.problem import NODE_CONDITIONS, nodes_of
from vagus_controller.core.detect.verdict import expired_keys
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.core.incidents.scopes import EXPIRED_KEYS, own_cause
from vagus_controller.core.notifications.losses import etcd_losses
from vagus_controller.models.names import same_name
from vagus_controller.models.records import Severity


class ChannelFilter:
    def __init__(self, site_of: Callable[[str], str]) -> None:
        self._site_of = site_of

    def wants(self, channel: Channel, view: IncidentReport) -> bool:
        return view.severity in channel.severities and self.is_routed_to(channel, view)

    def is_routed_to(self, channel: Channel, view: IncidentReport) -> bool:
        if channel.kinds and view.cause.kind not in channel.kinds:
            if (view.quorum_lost or etcd_losses(view)) and "quorum" in channel.kinds:
                return True
            if all(
                own_cause((each.kind, each.subject)).kind not in channel.kinds for each in critical_consequences(view)
            ):
                return False
        if view.quorum_lost:
            # Ignore the channel's site filter, because a lost quorum affects every site.
            return True
        sites = self._sites(view)
        return not channel.sites or not sites or any(same_name(a, b) for a in sites for b in channel.sites)

    def _sites(self, view: IncidentReport) -> set[str]:
        """Return the sites that the incident concerns. An empty set means the whole fleet."""
        cause = view.cause
        sites = {cause.target} if cause.scope == "site" else set(map(self._site_of, affected_nodes(view)))
        cut_off = (
            node
            for fault in critical_consequences(view)
            if fault.kind == "link"
            for node in nodes_of((fault.kind, fault.subject))
        )
        return sites.union(map(self._site_of, cut_off)) if sites else sites


def critical_consequences(incident: IncidentReport) -> list[IncidentFault]:
    return [fault for fault in incident.faults.values() if fault.severity is Severity.CRITICAL and not fault.is_cause]


def affected_nodes(incident: IncidentReport) -> list[str]:
    """Return the nodes that the incident's root cause involves, or [] if the cause is a whole site or the fleet."""
    scope, target = incident.cause.scope, incident.cause.target
    causes = [(trouble.kind, trouble.subject) for trouble in incident.troubles if trouble.is_cause]
    if scope == "fleet" and target == EXPIRED_KEYS:
        ends = {node for key in causes for node in nodes_of(key)}
        return expired_keys(fault.facts for fault in incident.faults.values()) or sorted(ends)
    if scope in ("sites", "apart") and incident.cause.kind == "link":
        # Unlike `troubles`, `faults` leaves out the links of mere witnesses.
        causes = [(fault.kind, fault.subject) for fault in incident.faults.values() if fault.is_cause] or causes
    if scope in ("sites", "apart") or any(kind in NODE_CONDITIONS for kind, _ in causes):
        return sorted({node for key in causes for node in nodes_of(key)})
    return target.split("--") if scope == "pair" else [target] if scope == "node" else []

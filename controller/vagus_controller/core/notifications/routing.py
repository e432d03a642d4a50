"""Applies a channel's filters for severities, kinds and sites."""

from __future__ import annotations

from collections.abc import Callable

from vagus_controller.config import Channel
from vagus_controller.core.assessment.kinds import NODE_CONDITIONS
from vagus_controller.core.assessment.problem import nodes_of
from vagus_controller.core.detect.verdict import expired_keys
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.core.incidents.scopes import EXPIRED_KEYS, own_cause
from vagus_controller.core.notifications.losses import etcd_losses
from vagus_controller.models.names import same_name
from vagus_controller.models.records import Severity


def wants(channel: Channel, view: IncidentReport, site_of: Callable[[str], str]) -> bool:
    return view.severity in channel.severities and is_routed_to(channel, view, site_of)


def is_routed_to(channel: Channel, view: IncidentReport, site_of: Callable[[str], str]) -> bool:
    harms = [each.key for each in critical_consequences(view)]
    if channel.kinds and view.cause.kind not in channel.kinds:
        if (view.quorum_lost or etcd_losses(view)) and "quorum" in channel.kinds:
            return True
        if all(own_cause(key).kind not in channel.kinds for key in harms):
            return False
    # A lost quorum affects every site, and so does a cause without a place.
    if view.quorum_lost or not channel.sites:
        return True
    sites = {view.cause.target} if view.cause.scope == "site" else set(map(site_of, affected_nodes(view)))
    cut_off = {site_of(node) for key in harms if key[0] == "link" for node in nodes_of(key)}
    return not sites or any(same_name(a, b) for a in sites | cut_off for b in channel.sites)


def critical_consequences(incident: IncidentReport) -> list[IncidentFault]:
    return [fault for fault in incident.faults.values() if fault.severity is Severity.CRITICAL and not fault.is_cause]


def affected_nodes(incident: IncidentReport) -> list[str]:
    """Return the nodes that the incident's root cause involves, or [] if the cause is a whole site or the fleet."""
    scope, target = incident.cause.scope, incident.cause.target
    causes = incident.listed_keys(causes_only=True)
    if scope == "fleet" and target == EXPIRED_KEYS:
        ends = {node for key in causes for node in nodes_of(key)}
        return expired_keys(fault.facts for fault in incident.faults.values()) or sorted(ends)
    if scope in ("sites", "apart") and incident.cause.kind == "link":
        # Unlike `troubles`, `faults` leaves out the links of mere witnesses.
        causes = [fault.key for fault in incident.faults.values() if fault.is_cause] or causes
    if (
        scope in ("sites", "apart")
        or incident.cause.is_lossy_pairs
        or any(kind in NODE_CONDITIONS for kind, _ in causes)
    ):
        return sorted({node for key in causes for node in nodes_of(key)})
    return target.split("--") if scope == "pair" else [target] if scope == "node" and target else []

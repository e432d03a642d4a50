"""Finds the links of monitored nodes that are in the wrong incident.

Such a link is evidence about one of its ends, and which end that is can change while the link stays dead. Witnesses
come and go, so a link that stayed in its first incident would report a known fault again, or keep a repaired one open.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from vagus_controller.core.assessment.problem import Key, nodes_of, parse_link
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.scopes import IncidentCause, Scopes, Trouble, own_cause

# The nodes of a site or a fleet recover one by one. After this many seconds, the rest have a fault of their own.
_RECOVERS_WITHIN_S: Final = 30.0


def find_misplaced(
    incident: Incident,
    scopes: Scopes,
    by_cause: Mapping[IncidentCause, Incident],
    incident_for: Callable[[Key], Incident | None],
    now: float,
) -> Iterator[tuple[Trouble, IncidentCause]]:
    """Yield each link that should leave the incident, with the cause that explains it."""
    links = [each for each in incident.active_troubles() if each.rated.isolated or each.rated.is_evidence]
    if not links:
        return
    cause = incident.cause
    is_place = cause.kind == "link" and cause.scope != "pair"
    has_recovered = is_place and any(
        each.ended_at is not None and each.ending is None and incident.is_cause(each)
        for each in incident.troubles.values()
    )
    is_cluster_back = has_recovered and _has_ended_for_cluster(incident, scopes, now)
    is_left_over = is_cluster_back or (has_recovered and _has_one_node_left(incident, links, now))
    for link in links:
        rated, better = link.rated, None
        if rated.isolated and not rated.implied:
            if is_left_over:
                better = _isolated_node(link, scopes)
            elif not (is_place and cause.scope != "apart" and scopes.admits(cause, link)):
                better = _known_place(link, scopes, by_cause, incident) or _isolated_node(link, scopes)
        elif has_recovered and rated.cause is not None:
            outage = incident_for(rated.cause)
            if outage is not None and not scopes.contains(cause, rated.cause[1]):
                better = outage.cause
        elif has_recovered and not scopes.has_failed(cause):
            better = _known_place(link, scopes, by_cause, incident)
        if better is None and is_cluster_back:
            better = own_cause(link.key)
        if better is not None and better != cause:
            yield link, better


def _has_ended_for_cluster(incident: Incident, scopes: Scopes, now: float) -> bool:
    ends = [each.ended_at for each in incident.troubles.values() if scopes.concerns_cluster(each)]
    return bool(ends) and all(at is not None and now - at >= _RECOVERS_WITHIN_S for at in ends)


def _has_one_node_left(incident: Incident, links: list[Trouble], now: float) -> bool:
    if incident.cause.scope == "node" or now - incident.recovered_at() < _RECOVERS_WITHIN_S:
        return False
    return len({node for link in links for node in link.rated.isolated}) == 1


def _isolated_node(link: Trouble, scopes: Scopes) -> IncidentCause | None:
    causes = (IncidentCause("link", "node", node, parse_link(link.subject)[1]) for node in link.rated.isolated)
    return next(filter(scopes.has_failed, causes), None)


def _known_place(
    link: Trouble, scopes: Scopes, by_cause: Mapping[IncidentCause, Incident], current: Incident
) -> IncidentCause | None:
    """Return the smallest place around the link whose incident already explains the link."""
    for scope in sorted(link.scopes, key=lambda each: (each.scope != "node", each.scope == "fleet")):
        known = by_cause.get(scope)
        if known is None or known is current or scope.scope == "pair" or not scopes.admits(scope, link):
            continue
        nodes = {node for each in known.active_troubles() for node in each.rated.isolated}
        if scopes.has_failed(scope) or not nodes.isdisjoint(nodes_of(link.key)):
            return scope
    return None


def stays(link: Trouble, incident: Incident, cause: IncidentCause) -> bool:
    """Return whether the link is known evidence about one node, and must not backdate a new fault of its other end."""
    is_other_end = incident.cause.scope == cause.scope == "node" and incident.cause.target != cause.target
    return link.rated.is_evidence and incident.is_open and is_other_end


def are_unrelated(source: Incident, target: Incident, scopes: Scopes) -> bool:
    """Return whether `source` needs a recovery of its own, although its last links have moved to `target`."""
    if not (source.is_open and source.troubles and source.cause.kind == "link" and source.cause.scope != "pair"):
        return False
    in_cluster = [any(map(scopes.concerns_cluster, each.troubles.values())) for each in (source, target)]
    if any(in_cluster):
        return not all(in_cluster) and target.cause.scope != "fleet"
    if source.cause.scope == "node":
        return target.cause.scope in ("node", "site") and not scopes.contains(target.cause, source.cause.target)
    return (
        source.cause.scope == "site"
        and target.cause.scope == "node"
        and not scopes.contains(source.cause, target.cause.target)
    )

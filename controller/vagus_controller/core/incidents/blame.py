"""Checks whether an incident's links are still evidence against the place that it blames, such as a node.

The evidence changes without any recovery. A link may turn out to have failed because its other end died. Or a node that
was off may return, and show that the blamed node can be reached after all.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from vagus_controller.core.assessment.places import has_failed
from vagus_controller.core.assessment.problem import classify_verdict, parse_link
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.scopes import IncidentCause, Scopes, Trouble


def blames_a_place(cause: IncidentCause) -> bool:
    return cause.kind == "link" and cause.scope not in ("pair", "apart")


def rests_on_one_pair(incident: Incident, moved_out: Iterable[Trouble], fleet: Fleet) -> bool:
    """Return whether the fault could as well be at the other end of the incident's only pair.

    A link that has moved to the incident of a silent node remains evidence, if it failed while both ends reported.
    """
    earlier = (each for each in moved_out if each.because == "silent node" and _was_seen_by_both_ends(each, fleet))
    causes = list(filter(incident.is_cause, (*incident.troubles.values(), *earlier)))
    return len(_pairs(causes)) < 2 and not any(each.is_diagnosed_on(incident.cause.target) for each in causes)


def _was_seen_by_both_ends(link: Trouble, fleet: Fleet) -> bool:
    ends = map(fleet.nodes.get, parse_link(link.key[1])[0])
    return all(end is not None and end.report_at is not None and end.report_at > link.detected_at for end in ends)


def is_contradicted(incident: Incident, scopes: Scopes, verdicts: Mapping[tuple[Pair, str], Verdict]) -> bool:
    """Return whether too many links of the blamed place work, not counting those that have recovered from its fault."""
    cause, causes = incident.cause, filter(incident.is_cause, incident.troubles.values())
    own = [each for each in causes if each.ended_at is None or each.because != "silent node"]
    failed = sum(cause in each.counted or each.ended_at is not None for each in own)
    if scopes.is_covered_by(cause, failed) or any(each.is_diagnosed_on(cause.target) for each in own):
        return False
    keys = {each.key for each in own}
    others = (each for each in map(verdicts.get, scopes.links(cause)) if each and each.key not in keys)
    working = sum(classify_verdict(each) == "good" for each in others)
    return working > 0 and not has_failed(failed, failed + working)


def cause_for_pairs(links: list[Trouble]) -> IncidentCause | None:
    """Return a cause that names exactly the pairs of `links`, or None if they have no node in common."""
    pairs, path = _pairs(links), only_path(links)
    if len(pairs) == 1:
        return IncidentCause("link", "pair", "--".join(pairs[0]), path)
    if not (common := set(pairs[0]).intersection(*pairs)):
        return None
    peers = sorted({node for pair in pairs for node in pair} - common)
    return IncidentCause("link", "apart", f"{common.pop()}--{','.join(peers)}", path)


def only_path(links: Iterable[Trouble]) -> str:
    """Return the path that all `links` are on, or ""."""
    paths = {parse_link(each.key[1])[1] for each in links}
    return paths.pop() if len(paths) == 1 else ""


def _pairs(links: Iterable[Trouble]) -> list[Pair]:
    return sorted({parse_link(each.key[1])[0] for each in links})

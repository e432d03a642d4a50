"""Finds the pairs that lose packets, but have no place in common that could be blamed.

Loss is measured only while a pair has traffic. One bad line therefore shows on its pairs one by one, perhaps hours
apart, and never on enough of them at once. Such pairs share one incident, whose title names only what was measured.

Once loss does single out a place, that place takes in all of its lossy links, however old and on whichever path.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from vagus_controller.core.assessment.problem import Key, nodes_of
from vagus_controller.core.detect.link.status import LOSSY
from vagus_controller.core.incidents.scopes import LOSSY_PAIRS, IncidentCause, Trouble
from vagus_controller.core.incidents.situation import FaultSituation


def find(situation: FaultSituation, roots: Iterable[tuple[Trouble, IncidentCause]]) -> dict[Key, IncidentCause]:
    """Return a shared cause for each lossy link that has one. `roots` pairs each root with its cause so far."""
    by_pair: dict[str, list[Trouble]] = defaultdict(list)
    by_place: dict[IncidentCause, list[Trouble]] = defaultdict(list)
    for root, cause in roots:
        if cause.kind == "link" and cause.scope in ("pair", "apart"):
            by_pair[cause.target] += [root] if not root.rated.is_evidence else []
        elif cause.kind == "link":
            by_place[cause].append(root)
    lossy = [link for links in by_pair.values() if all(each.state in LOSSY for each in links) for link in links]
    found = _gather(situation, lossy, by_place)
    lossy = [link for link in lossy if link.key not in found]
    standing = situation.blames.get(LOSSY_PAIRS)
    is_open = standing is not None and standing.is_announced and not standing.is_resolved
    if is_open or len({nodes_of(each.key) for each in lossy}) > 1:
        found |= {each.key: LOSSY_PAIRS for each in lossy}
    return found


def _gather(
    situation: FaultSituation, lossy: list[Trouble], by_place: dict[IncidentCause, list[Trouble]]
) -> dict[Key, IncidentCause]:
    """Give each place that is blamed for loss one cause, which includes those of the `lossy` links that lie in it."""
    places: dict[IncidentCause, list[Trouble]] = defaultdict(list)
    for cause, links in by_place.items():
        if _is_loss(links):
            places[cause._replace(path="")] += links
    # A link stays in the incident of its node or site until it recovers, even if the other links recover first.
    standing = (each for each in situation.blames.values() if each.is_announced and each.cause.kind == "link")
    kept = {each.cause for each in standing if each.cause.scope != "pair" and _is_loss(each.roots + each.recovered)}
    found = {}
    for link in lossy:
        blame = situation.blame_of.get(link.key)
        if place := next((each for each in link.scopes if each in places), None):
            places[place].append(link)
        elif blame is not None and blame.cause in kept and blame.cause in link.scopes:
            found[link.key] = blame.cause
    for place, links in places.items():
        path, *others = {each.link.path for each in links}
        cause = place if others or place in kept or place in by_place else place._replace(path=path)
        found |= {each.key: cause for each in links}
    return found


def _is_loss(links: Sequence[Trouble]) -> bool:
    """Return whether most of the links lose packets. Under heavy loss, some are down now and then."""
    return 2 * sum(each.state in LOSSY for each in links) > len(links)

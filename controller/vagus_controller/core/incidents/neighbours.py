"""Finds the nodes that failed together while the rest of their home kept working.

Such nodes probably share a charger, a power strip, a switch or an access point. They keep their common cause until the
last of them is back.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

from vagus_controller.core.assessment.problem import Key
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.fleet.mesh import SMALL_FLEET_NODES
from vagus_controller.core.incidents.scopes import IncidentCause, Trouble
from vagus_controller.core.incidents.situation import FaultSituation

# Nodes have failed together if their last signs of life are within this many seconds.
_TOGETHER_S: Final = 30.0
# A site with a working node is blamed only for more nodes than this, which a title cannot name.
_MAX_NAMED: Final = 4
_GONE: Final = (LivenessState.DOWN, LivenessState.REBOOTED)


def find(
    situation: FaultSituation, roots: Iterable[Trouble], places: Mapping[Key, IncidentCause]
) -> dict[Key, IncidentCause]:
    """Return the cause of each node that failed with its neighbours. `places` holds the sites that are blamed."""
    found: dict[Key, IncidentCause] = {}
    by_home: dict[str, list[Trouble]] = defaultdict(list)
    # In a large fleet, monitored nodes share their notifications instead, because many fail by chance.
    is_small = len(situation.fleet.nodes) <= SMALL_FLEET_NODES
    for node in sorted((each for each in roots if each.key[0] == "liveness"), key=lambda each: each.started_at):
        if node.key in places and _is_site_failure(situation, places[node.key]):
            continue
        blame = situation.blame_of.get(node.key)
        if blame is not None and node.subject in blame.cause.neighbours and situation.is_root(node):
            found[node.key] = blame.cause
            if blame.recovered:
                continue
        if node.state in _GONE and (is_small or situation.scopes.concerns_cluster(node)):
            by_home[situation.fleet.homes.of(node.subject)].append(node)
    by_home.pop("", None)
    for nodes in by_home.values():
        while nodes:
            group = [each for each in nodes if each.started_at - nodes[0].started_at <= _TOGETHER_S]
            nodes = nodes[len(group) :]
            known = {found[each.key] for each in group if each.key in found}
            names = {each.subject for each in group}.union(*(each.neighbours for each in known))
            if len(names) > 1:
                cause = IncidentCause("liveness", "apart", ",".join(sorted(names)))
                found |= {key: cause for key, old in found.items() if old in known}
                found |= {each.key: cause for each in group}
    return found


def _is_site_failure(situation: FaultSituation, site: IncidentCause) -> bool:
    size = situation.scopes.size(site)
    if size > _MAX_NAMED + 1 or (site in situation.blames and situation.blames[site].is_announced):
        return True
    return sum(site in each.counted for each in situation.troubles.values()) >= size

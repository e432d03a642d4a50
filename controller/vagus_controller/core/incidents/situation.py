"""The input of `find_causes`: the present troubles, what the controller knows about the fleet, and standing blames."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from vagus_controller.core.assessment.kinds import MACHINE_KINDS
from vagus_controller.core.assessment.problem import Key
from vagus_controller.core.detect.subject import LinkId
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents.scopes import IncidentCause, Scopes, Trouble


class Blame(NamedTuple):
    """A cause that was found earlier. `roots` holds the troubles that make it up, and `recovered` those that did."""

    cause: IncidentCause
    roots: list[Trouble]
    recovered: list[Trouble]
    # When the first trouble was detected, and when a root last ended.
    since: float
    recovered_at: float
    is_announced: bool
    # Whether an operator has resolved the incident, and whether an operator has acknowledged or resolved it.
    is_resolved: bool
    is_answered: bool


@dataclass
class FaultSituation:
    """All that the causes depend on.

    `troubles` is in a fixed order, with causes before their consequences. `blames` holds the standing blames, and
    `blame_of` the one that each trouble, active or recently ended, was last under. `members` holds the nodes that run a
    voting etcd member, and `missing` those whose member is outside the quorum.
    """

    now: float
    troubles: Mapping[Key, Trouble]
    blames: Mapping[IncidentCause, Blame]
    blame_of: Mapping[Key, Blame]
    fleet: Fleet
    failover: FailoverPolicy
    scopes: Scopes
    members: frozenset[str]
    missing: frozenset[str]
    has_contact: bool
    restored_at: float
    # The earliest time at which the causes may differ although no trouble has changed.
    valid_until: float = math.inf

    def is_before(self, deadline: float) -> bool:
        """Return whether `deadline` is still ahead. If so, the causes are valid only until then."""
        if self.now < deadline:
            self.valid_until = min(self.valid_until, deadline)
        return self.now < deadline

    def is_root(self, trouble: Trouble) -> bool:
        """Return whether the trouble was part of a cause until now, as opposed to being new or a consequence."""
        return trouble.key in self._roots

    def of_nodes(self, kind: str, nodes: Iterable[str]) -> list[Trouble]:
        return [self.troubles[kind, node] for node in nodes if (kind, node) in self.troubles]

    def of_machine(self, node: str) -> list[Trouble]:
        """Return the node's faults, and the trouble of its Kubernetes Node."""
        return self._by_machine.get(node, [])

    def links_of(self, pairs: Iterable[Pair], path: str = "") -> Iterator[Trouble]:
        """Yield the troubles of the pairs' links over `path`, or over any path."""
        for a, b in pairs:
            for each in [path] if path else self.fleet.paths_of((a, b)):
                if (link := self.troubles.get(("link", LinkId((a, b), each)))) is not None:
                    yield link

    @cached_property
    def relapsed(self) -> set[IncidentCause]:
        """The places of the troubles that have recovered, and come back as a consequence of something else."""
        back = (each for each in self.troubles.values() if each.began > each.detected_at and not self.is_root(each))
        return {place for each in back for place in each.counted}

    @cached_property
    def _roots(self) -> set[Key]:
        return {each.key for blame in self.blames.values() for each in blame.roots}

    @cached_property
    def _by_machine(self) -> dict[str, list[Trouble]]:
        by_machine = defaultdict(list)
        for trouble in self.troubles.values():
            if trouble.key[0] in MACHINE_KINDS:
                by_machine[trouble.subject].append(trouble)
        return by_machine

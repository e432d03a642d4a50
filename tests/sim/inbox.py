"""Compares what a reader of all controllers' notifications would believe with the real state of the fleet."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import combinations
from typing import TYPE_CHECKING, NamedTuple

from vagus_controller.core.incidents.scopes import Cause, Key, link_of

if TYPE_CHECKING:
    from sim.chief import Chief
    from sim.world import World
    from vagus_controller.core.incidents.notifications import Notice


class Belief(NamedTuple):
    grade: str
    notice: Notice


class Inbox:
    """Tracks the faults that a reader of all notifications believes to be ongoing.

    `wrong(chief, key, state)` returns whether a trouble corresponds to a real fault.
    """

    def __init__(self, world: World, wrong: Callable[[Chief, Key, str], bool]) -> None:
        self._world, self._wrong = world, wrong
        self._beliefs: dict[str, Belief] = {}

    def read(self, notice: Notice) -> None:
        if notice.what == "summary":
            self._beliefs = {fault: each for fault, each in self._beliefs.items() if fault in notice.faults}
        for fault in notice.recovered:
            self._beliefs.pop(fault, None)
        self._beliefs |= {fault: Belief(grade, notice) for fault, grade in notice.faults.items()}

    def undetected(self) -> str:
        """Return a dead link that the leader has not detected yet, or "". The fleet is not stable until then."""
        for chief in self._world.chiefs.values():
            if chief.speaks and chief.incident_service is not None:
                for link in self._dead():
                    if chief.incident_service.incidents._correlation.lasting(("link", link)) is None:
                        return link
        return ""

    def untruths(self) -> Iterator[str]:
        """Yield every outdated notification and every dead link without one. Call this once the fleet is stable."""
        leader = next((chief for chief in self._world.chiefs.values() if chief.speaks), None)
        if leader is None:
            return
        for fault, belief in self._beliefs.items():
            if not self._is_true(leader, fault, belief.grade):
                yield f"{fault} is not {belief.grade}, and the last notification was: {belief.notice.title}"
        for link in self._dead():
            own = self._beliefs.get(f"link:{link}")
            if not (own.grade != "impaired" if own else any(_covers(each, link) for each in self._beliefs.values())):
                yield f"{link} is dead, and no notification says so"

    def _dead(self) -> list[str]:
        world = self._world
        links = ((a, b, path) for a, b in combinations(world.schedule.nodes, 2) for path in world.offered(a, b))
        return [f"{a}--{b}/{path}" for a, b, path in links if not world.network.both_ways(a, b, path)]

    def _is_true(self, chief: Chief, fault: str, grade: str) -> bool:
        kind, _, subject = fault.partition(":")
        return self._wrong(chief, (kind, subject), "degraded" if grade == "impaired" else grade)


def _covers(belief: Belief, link: str) -> bool:
    """Return whether a broad notification, such as "overlay is dead everywhere", includes the link."""
    cause, (pair, path) = belief.notice.cause, link_of(link)
    if cause is None or cause.kind != "link" or belief.grade == "impaired" or cause.path not in ("", path):
        return False
    apart = Cause(cause.kind, cause.scope, cause.target, cause.path).parts(("link", link))
    return apart or cause.scope == "fleet" or cause.target in (*pair, "--".join(pair))

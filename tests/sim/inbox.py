"""Checks that a person who reads every notification ends up with a true picture of the fleet."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import combinations
from typing import TYPE_CHECKING, NamedTuple

from vagus_controller.core.assessment.problem import Key
from vagus_controller.core.detect.subject import LinkId, parse_key_name
from vagus_controller.core.incidents.scopes import IncidentCause

if TYPE_CHECKING:
    from sim.controller import SimController
    from sim.world import World
    from vagus_controller.core.notifications.notification import Notification


class Belief(NamedTuple):
    grade: str
    notification: Notification


class NotificationInbox:
    """Tracks the faults that a reader of all notifications believes to be ongoing.

    `is_real_fault(controller, key, state)` returns whether a reported problem corresponds to a real fault.
    """

    def __init__(self, world: World, is_real_fault: Callable[[SimController, Key, str], bool]) -> None:
        self._world, self._is_real_fault = world, is_real_fault
        self._beliefs: dict[str, Belief] = {}

    def read(self, notification: Notification) -> None:
        if notification.what == "summary":
            self._beliefs = {fault: belief for fault, belief in self._beliefs.items() if fault in notification.faults}
        for fault in notification.recovered:
            self._beliefs.pop(fault, None)
        self._beliefs |= {fault: Belief(grade, notification) for fault, grade in notification.faults.items()}

    def undetected(self) -> str:
        """Return the name of a dead link that the leading controller has not noticed yet, or "" if there is none."""
        for controller in self._world.controllers.values():
            if controller.is_active_leader and controller.engine is not None:
                for link in self._dead_links():
                    trouble = controller.engine.incidents.tracker._correlation.active_trouble(("link", link))
                    if trouble is None or trouble.grade == "impaired":
                        return str(link)
        return ""

    def violations(self) -> Iterator[str]:
        """Yield every outdated notification, and every dead link that nobody was notified of.

        Call this once the fleet is stable.
        """
        leader = next(
            (controller for controller in self._world.controllers.values() if controller.is_active_leader), None
        )
        if leader is None:
            return
        for fault, belief in self._beliefs.items():
            if not self._is_true(leader, fault, belief.grade):
                yield f"{fault} is not {belief.grade}, but the last notification was: {belief.notification.title}"
        for link in self._dead_links():
            link_belief = self._beliefs.get(f"link:{link}")
            if not (
                link_belief.grade != "impaired"
                if link_belief
                else any(_covers(other, link) for other in self._beliefs.values())
            ):
                yield f"{link} is dead, but no notification reported it"

    def _dead_links(self) -> list[LinkId]:
        world = self._world
        links = ((a, b, path) for a, b in combinations(world.schedule.nodes, 2) for path in world.offered(a, b))
        return [LinkId((a, b), path) for a, b, path in links if not world.network.both_ways(a, b, path)]

    def _is_true(self, controller: SimController, fault: str, grade: str) -> bool:
        return self._is_real_fault(controller, parse_key_name(fault), "degraded" if grade == "impaired" else grade)


def _covers(belief: Belief, link: LinkId) -> bool:
    """Return whether a broad notification, such as "overlay is dead everywhere", includes the link."""
    cause, (pair, path) = belief.notification.cause, link
    if cause is None or cause.kind != "link" or belief.grade == "impaired" or cause.path not in ("", path):
        return False
    apart = IncidentCause(cause.kind, cause.scope, cause.target, cause.path).separates(("link", link))
    return apart or cause.scope == "fleet" or cause.target in (*pair, "--".join(pair))

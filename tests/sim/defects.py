"""Simulates paths that pass probes but not all traffic, and checks that traffic avoids paths shown as unusable."""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations
from typing import TYPE_CHECKING

from vagus_controller.models.records import Severity
from vagus_controller.models.views import PairView
from vagus_controller.views.snapshot import Snapshot
from vagus_protocol.usability import ALIVE

if TYPE_CHECKING:
    from sim.chief import Chief
    from sim.world import World
    from vagus_protocol.messages import Desired

# Seconds allowed for leaving an unusable path. The controller's limit covers a link that only one end reports as down.
# The kernels' limit also covers a trial that gets no answer.
_DECIDED_S, _MOVED_S = 5.0, 18.0


def detect(world: World) -> None:
    """Let each agent detect the start or end of a path defect after a random delay. Runs twice a second."""
    for (node, peer, path), wire in world.network.wires.items():
        member = world.members[node]
        if wire.defect is None or not member.process.awake or world.rng.random() < 0.6:
            continue
        for link in member._links[peer]:
            if link.path == path and link.state in ALIVE:
                link.blocked_ports = (2380,) if wire.defect == "blocked" else ()
                if not link.black_hole:
                    link.wide_since = member.process.now
                link.black_hole = wire.defect == "black-hole"
                link.wide_lost = 5 * link.black_hole


class Shown:
    """Checks that traffic avoids paths that the web page shows as unusable.

    It calls `fail(invariant, text)` on a violation.
    """

    def __init__(self, world: World, fail: Callable[[str, str], None]) -> None:
        self._world, self._fail = world, fail
        # Maps (controller, pair, node or "the assignment", path) to the time since which that unusable path is in use.
        self._since: dict[tuple[str, str, str, str], float] = {}

    def said(self, chief: Chief, desired: Desired) -> None:
        for peer, word in desired.assignments.items():
            pair = (min(desired.node, peer), max(desired.node, peer))
            run = chief.brain.plans.executor._by_pair.get(pair) if word.trial else None
            trial = run.trials.get(pair) if run is not None else None
            if trial is None or trial.began != chief.process.now or run.plan.force or run.plan.resumed:
                continue
            # An adoption only records an agent's move, so it sends no traffic to the unusable path.
            if trial.step.kind != "adopt" and _is_wrong(_view(chief, pair), word.path):
                self._fail("follows-the-page", f"{chief.name} moves {pair} to {word.path}: {word.reason}")

    def look(self) -> None:
        """Fail if a pair stays too long on an unusable path. Runs twice a second."""
        world, now = self._world, self._world.engine.now
        before, self._since = self._since, {}
        leading = [chief for chief in world.chiefs.values() if chief.leads and chief.speaks]
        if len(leading) != 1 or world.schedule.mode != "auto" or leading[0].brain.observer.state != "connected":
            return
        (chief,) = leading
        bad = {pair for (pair, _), each in chief.brain.links.verdicts.items() if each.severity is Severity.CRITICAL}
        for pair in combinations(world.schedule.nodes, 2):
            # Also count pauses inherited from another controller. They are extended by the time in which no controller
            # ran.
            paused = any(chief.paused(node) or chief.brain.pauses.on(chief.brain.fleet, node) for node in pair)
            if pair not in bad or paused or any(chief.in_window(n) or n == world.schedule.opted_out for n in pair):
                continue
            view = _view(chief, pair)
            on = [] if view.status == "moving" else [("the assignment", view.assigned, _DECIDED_S)]
            for node, peer in (pair, pair[::-1]):
                member = world.members[node]
                if member.able and member.connected and member.steering_s < 0.5:
                    on.append((node, member.paths()[peer], _MOVED_S))
            for who, path, most_s in on:
                if _is_wrong(view, path):
                    key = (chief.name, view.name, who, path)
                    self._since[key] = before.get(key, now)
                    if now - self._since[key] > most_s:
                        self._fail("follows-the-page", f"{view.name}: {who} stays on {path} ({view.reason})")

    @property
    def pending(self) -> bool:
        return bool(self._since)


def _view(chief: Chief, pair: tuple[str, str]) -> PairView:
    return Snapshot(chief.brain, chief.process.now).pair(pair)


def _is_wrong(view: PairView, path: str) -> bool:
    shown = next((each for each in view.paths if each.path == path), None)
    if shown is None or (view.origin == "operator" and shown.verdict.state == "blocked"):
        return False
    return shown.unusable and any(each.proven for each in view.paths if each is not shown)

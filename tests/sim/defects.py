"""Simulates paths that answer probes but drop some real traffic, and checks that vagus does not use such paths."""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations
from typing import TYPE_CHECKING

from vagus_controller.models.records import Severity
from vagus_controller.models.views import PairView
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_protocol.usability import ALIVE

if TYPE_CHECKING:
    from sim.controller import SimController
    from sim.world import World
    from vagus_protocol.messages import Desired

# Seconds allowed for leaving an unusable path. The controller must decide to move within `_DECIDED_S`, which is enough
# even if only one end reports the problem. The kernels' routes must have changed within `_MOVED_S`, which is enough
# even if one attempt to move times out.
_DECIDED_S, _MOVED_S = 5.0, 18.0


def detect(world: World) -> None:
    """Let each agent notice, after a random delay, that a path has become defective or has been repaired.

    A defective path answers probes, but drops large packets or blocks a port. This function runs twice a second.
    """
    for (node, peer, path), wire in world.network.wires.items():
        agent = world.agents[node]
        if wire.defect is None or not agent.process.awake or world.rng.random() < 0.6:
            continue
        for link in agent._links[peer]:
            if link.path == path and link.state in ALIVE:
                link.blocked_ports = (2380,) if wire.defect == "blocked" else ()
                if not link.wide.black_hole:
                    link.wide.lost_since = agent.process.now
                link.wide.black_hole = wire.defect == "black-hole"
                link.wide.lost = 5 * link.wide.black_hole


class UsabilityChecks:
    """Checks that traffic avoids paths that the web page shows as unusable.

    It calls `fail(invariant, text)` on a violation.
    """

    def __init__(self, world: World, fail: Callable[[str, str], None]) -> None:
        self._world, self._fail = world, fail
        # The time at which a pair began to use an unusable path. The key is (controller, pair, user, path). `user` is a
        # node's name if that node's kernel routes over the path. It is "the assignment" if the controller assigns the
        # path.
        self._since: dict[tuple[str, str, str, str], float] = {}

    def desired_published(self, controller: SimController, desired: Desired) -> None:
        for peer, assignment in desired.assignments.items():
            pair = (min(desired.node, peer), max(desired.node, peer))
            run = controller.engine.plans.executor._by_pair.get(pair) if assignment.trial else None
            trial = run.trials.get(pair) if run is not None else None
            if trial is None or trial.started_at != controller.process.now or run.plan.force or run.plan.resumed:
                continue
            # An "adopt" step only records a move that an agent has already made, so it moves no traffic.
            if trial.step.kind != "adopt" and _should_avoid(_view(controller, pair), assignment.path):
                self._fail(
                    "no-unusable-path", f"{controller.name} moves {pair} to {assignment.path}: {assignment.reason}"
                )

    def check(self) -> None:
        """Fail if a pair stays too long on an unusable path. Runs twice a second."""
        world, now = self._world, self._world.scheduler.now
        before, self._since = self._since, {}
        leading = [
            controller for controller in world.controllers.values() if controller.leads and controller.is_active_leader
        ]
        if len(leading) != 1 or world.schedule.mode != "auto" or leading[0].engine.observer.state != "connected":
            return
        (controller,) = leading
        bad = {
            pair
            for (pair, _), verdict in controller.engine.links.verdicts.items()
            if verdict.severity is Severity.CRITICAL
        }
        for pair in combinations(world.schedule.nodes, 2):
            # Also count pauses inherited from another controller. These can end later than the operator asked, because
            # they do not count down while no controller runs.
            paused = any(
                controller.paused(node) or controller.engine.pauses.covering(controller.engine.fleet, node)
                for node in pair
            )
            if pair not in bad or paused or any(controller.in_window(n) or n == world.schedule.opted_out for n in pair):
                continue
            view = _view(controller, pair)
            in_use = [] if view.status == "moving" else [("the assignment", view.assigned, _DECIDED_S)]
            for node, peer in (pair, pair[::-1]):
                agent = world.agents[node]
                if agent.able and agent.connected and agent.steering_s < 0.5:
                    in_use.append((node, agent.paths()[peer], _MOVED_S))
            for user, path, max_s in in_use:
                if _should_avoid(view, path):
                    key = (controller.name, view.name, user, path)
                    self._since[key] = before.get(key, now)
                    if now - self._since[key] > max_s:
                        self._fail("no-unusable-path", f"{view.name}: {user} stays on {path} ({view.reason})")

    @property
    def pending(self) -> bool:
        return bool(self._since)


def _view(controller: SimController, pair: tuple[str, str]) -> PairView:
    return EngineSnapshot(controller.engine, controller.process.now).pair(pair)


def _should_avoid(view: PairView, path: str) -> bool:
    shown = next((other for other in view.paths if other.path == path), None)
    if shown is None or (view.origin == "operator" and shown.verdict.state == "blocked"):
        return False
    return shown.unusable and any(other.proven for other in view.paths if other is not shown)

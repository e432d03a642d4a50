"""Checks that every move and drill that a controller publishes is allowed."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from sim import settings
from vagus_protocol.messages import Assignment, Desired

if TYPE_CHECKING:
    from sim.controller import SimController
    from sim.world import World

Pair = tuple[str, str]

# A fault justifies a move for this many seconds after the fault has ended.
_CAUSE_S: Final = 12.0
# Seconds within which a controller that receives the etcd members' reports must know that quorum is lost.
_QUORUM_KNOWN_S: Final = 8.0
# Seconds that a controller may take to stop a drill, or to withdraw its permission for agents to fail over by
# themselves. This is two rounds of the controller's main loop, plus slack.
_INTERRUPTED_S: Final = 1.2
# Simulated events that stop or resume an agent. The agent's peers then see their links to it fail or recover. The event
# "rest" repairs all nodes at the end of a run.
_AGENT_FAULTS: Final = ("agent_freezes", "agent_thaws", "rest")


class MoveChecks:
    """Checks the assignments that controllers publish. It calls `fail(invariant, text)` on a violation.

    `confirmed(node)` maps each peer to the path that the node's agent has accepted as confirmed.
    """

    def __init__(
        self, world: World, fail: Callable[[str, str], None], confirmed: Callable[[str], Mapping[str, str]]
    ) -> None:
        self._world, self._fail, self._confirmed = world, fail, confirmed
        # Until this time, a published move may come from an operator's command.
        self.manual_until = -1.0
        # Maps (controller, its start count, node) to the paths that the controller last assigned to that node.
        self._published: dict[tuple[str, int, str], Mapping[str, Assignment]] = {}
        # When each link last broke or was repaired, and when each node's agent last started, stopped, froze or resumed.
        self._wires_at: dict[tuple[Pair, str], float] = {}
        self._agents_at: dict[str, float] = {}
        # Maps each controller to the time at which it got a reason to stop its running drill: a pause, or another pair
        # leaving its primary path.
        self._disturbed_since: dict[str, float] = {}
        # Maps each controller to the time at which it should have withdrawn its permission for agents to fail over.
        self._overdue_since: dict[str, float] = {}
        world.network.watchers.append(self._wire_changed)

    def fault(self, kind: str, args: tuple[object, ...]) -> None:
        if kind in _AGENT_FAULTS:
            for node in args:
                self.agent_changed(str(node))

    def agent_changed(self, node: str) -> None:
        self._agents_at[node] = self._now

    def _wire_changed(self, a: str, b: str, path: str) -> None:
        self._wires_at[_pair(a, b), path] = self._now

    def desired_published(self, controller: SimController, desired: Desired) -> None:
        key = (controller.name, controller.runs, desired.node)
        before, self._published[key] = self._published.get(key), desired.assignments
        for peer, assignment in desired.assignments.items():
            old = before.get(peer) if before is not None else None
            if old is not None and (assignment.path != old.path or (assignment.drill and not old.drill)):
                self._check_move(controller, desired.node, peer, old, assignment)

    def _check_move(
        self, controller: SimController, node: str, peer: str, old: Assignment, assignment: Assignment
    ) -> None:
        """Check that the controller may move the node's traffic to `peer` onto the new path."""
        world, path = self._world, assignment.path
        confirmed = self._confirmed(node).get(peer, settings.PATHS[0])
        if old.trial and (not assignment.trial or path == confirmed):
            return  # The controller only undoes an unconfirmed move here.
        description = f"{controller.name} moves {node} → {peer} from {old.path} to {path} ({assignment.reason})"
        pair = _pair(node, peer)
        if assignment.drill:
            self._check_drill_start(controller, pair, description)
        elif self._now <= self.manual_until:
            return
        ends = (world.agents[node].paths()[peer], world.agents[peer].paths()[node])
        if path == ends[0] or (assignment.drill and controller.drilled_by == "operator"):
            return
        hold = self._hold_reason(controller, pair, old, assignment)
        if hold:
            self._fail("no-move-while-held", f"{description}, despite {hold}")
        if (
            not assignment.drill
            and old.path == settings.PATHS[0]
            and path not in ends
            and not self.has_cause(node, peer, old.path)
        ):
            self._fail("only-with-cause", f"{description}, although nothing was wrong")

    def _hold_reason(self, controller: SimController, pair: Pair, old: Assignment, assignment: Assignment) -> str:
        """Return why the controller must not move the pair automatically, or "" if it may."""
        schedule = self._world.schedule
        if any(map(controller.paused, pair)):
            return "a pause"
        if any(map(controller.in_window, pair)):
            return "a maintenance window"
        # A node can opt out of automatic moves. If an agent moved by itself (a "reflex"), the controller may still
        # record that move and later move the pair back.
        if (
            schedule.opted_out in pair
            and "reflex" not in (old.origin, assignment.origin)
            and not self._is_on_reflex_path(pair)
        ):
            return f"{schedule.opted_out}'s opt-out"
        if schedule.mode == "recommend" and not assignment.drill and assignment.origin != "reflex":
            return "the need for an operator's approval"
        return ""

    def _is_on_reflex_path(self, pair: Pair) -> bool:
        """Return whether either end of the pair is on a path that its agent chose without the controller."""
        agents = self._world.agents
        selectors = ((agents[node].selector, peer) for node, peer in (pair, pair[::-1]))
        return any(selector is not None and peer in selector.observed.reflex for selector, peer in selectors)

    def has_cause(self, node: str, peer: str, path: str) -> bool:
        """Return whether the path or one of the two agents has, or recently had, a fault."""
        pair = _pair(node, peer)
        since = self._now - _CAUSE_S
        return (
            self._world.network.impaired(*pair, path)
            or self._wires_at.get((pair, path), 0.0) > since
            or any(self._agents_at.get(node, 0.0) > since for node in pair)
        )

    def _check_drill_start(self, controller: SimController, pair: Pair, description: str) -> None:
        """Check that a drill of `pair` is allowed to begin now."""
        if controller.has_pause:
            self._fail("drill-only-when-healthy", f"{description}, during a pause")
        for node in self._world.schedule.nodes:
            for peer, assignment in self._published.get((controller.name, controller.runs, node), {}).items():
                if assignment.path != settings.PATHS[0] and _pair(node, peer) != pair:
                    self._fail(
                        "drill-only-when-healthy", f"{description}, while {node} → {peer} uses {assignment.path}"
                    )
        lost_since = self._world.etcd.lost_since
        if lost_since is not None and self._now - lost_since > _QUORUM_KNOWN_S:
            self._fail("drill-only-when-healthy", f"{description}, without quorum for {self._now - lost_since:.1f} s")

    def check_permits(self, controller: SimController) -> None:
        """Fail if the controller is late in withdrawing its permissions for agents to fail over and to copy packets.

        It must withdraw the permissions during a pause or maintenance window, and unless the failover mode is "auto".
        """
        schedule = self._world.schedule
        held = {node for node in schedule.nodes if controller.paused(node) or controller.in_window(node)}
        overdue = [
            f"{node} → {peer}"
            for node in (schedule.nodes if controller.is_active_leader and (held or schedule.mode != "auto") else ())
            for peer, assignment in self._published.get((controller.name, controller.runs, node), {}).items()
            if (assignment.permit or assignment.copy) and (schedule.mode != "auto" or held & {node, peer})
        ]
        if not overdue:
            self._overdue_since.pop(controller.name, None)
        elif self._now - self._overdue_since.setdefault(controller.name, self._now) > _INTERRUPTED_S:
            self._fail("permit-needed", f"{controller.name} has not withdrawn the permit for {overdue[0]}")

    def check_running_drill(self, controller: SimController) -> None:
        """Fail if the controller continues a drill during a pause or while another pair is off its primary path."""
        drilled, off_primary = [], []
        for node in self._world.schedule.nodes:
            for peer, assignment in self._published.get((controller.name, controller.runs, node), {}).items():
                if assignment.path != settings.PATHS[0]:
                    (drilled if assignment.drill else off_primary).append(f"{node} → {peer}")
        paused = controller.has_pause and controller.leads
        if not (drilled and ((off_primary and controller.is_active_leader) or paused)):
            self._disturbed_since.pop(controller.name, None)
        elif self._now - self._disturbed_since.setdefault(controller.name, self._now) > _INTERRUPTED_S:
            reason = "during a pause" if paused else f"while {off_primary[0]} is off its primary path"
            self._fail("drill-only-when-healthy", f"{controller.name} continues to drill {drilled[0]} {reason}")

    @property
    def _now(self) -> float:
        return self._world.scheduler.now


def _pair(a: str, b: str) -> Pair:
    return (a, b) if a < b else (b, a)

"""Answers the questions that a running plan asks about the fleet (`transaction.Checks`)."""

from __future__ import annotations

from collections.abc import Callable

from vagus_controller.core.detect.link.status import DEAD
from vagus_controller.core.failover import guards_text, policy_text
from vagus_controller.core.failover.guards import sessions_at_risk
from vagus_controller.core.failover.policy import Decision, FailoverPolicy, Situation
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.sight import Sight
from vagus_controller.core.moves.transaction import MovePlan
from vagus_protocol.usability import ALIVE


class MoveChecks:
    def __init__(self, fleet: Fleet, failover: FailoverPolicy, situation: Callable[[float], Situation]) -> None:
        self._fleet, self._failover, self._situation = fleet, failover, situation

    def preflight(self, plan: MovePlan, step: Decision, now: float) -> str:
        """Return why one move of a plan (a batch of moves) must not start now, or "" if the move may start.

        Pauses, maintenance windows and similar checks block only automatic moves. The target path is checked for every
        move, including an operator's move.
        """
        if self._failover.is_trying(step.pair, step.path):
            # This move was already started before the controller restarted.
            return ""
        if step.automatic:
            guard = self._failover.blocking_guard(self._fleet, self._situation(now), step.pair, now)
            if guard:
                return guards_text.describe(guard)
            if sessions := sessions_at_risk(self._fleet, step):
                return guards_text.would_reset(sessions)
        target = self._failover.limitation(self._fleet, step.pair, step.path, now)
        return policy_text.limitation(target) if target else ""

    def dead(self, plan: MovePlan, step: Decision, now: float) -> bool:
        """Return whether the move's old path is so broken that the move must not be rolled back.

        For an urgent move, the old path counts as dead until one of the two nodes reports that the path works.
        """
        if step.was == step.path:
            return False
        old_link = self._failover.links.status(self._fleet, step.pair, step.was, now)
        new_link = self._failover.links.status(self._fleet, step.pair, step.path, now)
        if plan.drill and old_link.condition in DEAD and new_link.proven:
            return True
        if old_link.defect is not None:
            return not new_link.unusable or new_link.usability > old_link.usability
        return old_link.dead or (
            plan.urgent and not any(end is not None and end.link.state in ALIVE for end in old_link.ends)
        )

    def silent(self, node: str, now: float) -> bool:
        return is_silent(self._fleet, node, now)


def is_silent(fleet: Fleet, node: str, now: float) -> bool:
    """Return whether a node is unknown, offline or late with its reports."""
    state = fleet.nodes.get(node)
    return state is None or state.lost_connection or fleet.sight(state, now) not in (Sight.FRESH, Sight.UNHEARD)

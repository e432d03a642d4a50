"""Follows one monitored node through its upgrade or rollback, and judges it by its own health."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, NamedTuple

from vagus_controller.upgrade import health_gate, scope
from vagus_controller.upgrade.health_gate import ApiSnapshot
from vagus_protocol.upgrades import Action, Order, State

# One minute after a node's last poll, the controller removes the node from its list of upgradable nodes. If the node
# then stays off the list for this many seconds, its upgrade counts as stalled.
STALL_TIMEOUT_S: Final = 30.0
ORDER_TIMEOUT_S: Final = 3600.0
# Within this many seconds, a machine that has shut down is back, or has left the list of upgradable nodes.
_LOST_AGENT_S: Final = 150.0


class TrialResult(Enum):
    HEALTHY = auto()
    # The node was not healthy afterwards. An upgrade has been rolled back.
    UNHEALTHY = auto()
    # The node could not carry out an order, for example because its disk is full.
    FAILED = auto()
    # The node stopped polling. It may be off, or the release may have cut it off. It rolls back by itself.
    VANISHED = auto()


class TrialLimits(NamedTuple):
    steady_s: float
    timeout_s: float


class NodeTrial:
    """The caller keeps sending `order` to the node, and calls `step` until there is a `result`.

    `version` is the release that the node must run after the first order.
    """

    def __init__(
        self, name: str, version: str, order: Order, limits: TrialLimits, snapshot: ApiSnapshot, now: float
    ) -> None:
        self.name, self.order = name, order
        self.result: TrialResult | None = None
        self.problems: list[str] = []
        self.ordered_at = self._seen_at = now
        self._version, self._limits = version, limits
        self._baseline = health_gate.make_baseline(scope.only_node(snapshot, name))
        self._peers = scope.reached_peers(snapshot, name)
        self._watch: health_gate.HealthWatch | None = None
        self._stopped_at: float | None = None
        self.was_absent = name in scope.absent_nodes(snapshot)
        self.was_faulty = name in scope.faulty_nodes(snapshot)
        self.reporting_before = scope.reporting_nodes(snapshot)

    def restart_clocks(self, now: float) -> None:
        """Start the health check again, because the controller was away and has seen nothing."""
        self._seen_at, self._watch, self._stopped_at = now, None, None

    def recheck(self, now: float, *, has_lost_agent: bool) -> None:
        """Take back a healthy result, and order a rollback, if the machine keeps running without its agent."""
        if not has_lost_agent:
            self._stopped_at = None
        elif self._stopped_at is None:
            self._stopped_at = now
        elif now - self._stopped_at >= _LOST_AGENT_S:
            self.result, self.problems, self._seen_at = None, ["its agent has stopped since the upgrade"], now
            self._order_next("rollback", now)

    def step(self, state: State | None, snapshot: ApiSnapshot, now: float) -> None:
        """`state` is what the node last told the controller, or None if it does not poll."""
        if state is None:
            if now - self._seen_at >= STALL_TIMEOUT_S:
                self.result = TrialResult.VANISHED
            return
        self._seen_at = now
        if state.done == self.order.id:
            self._after_order(state, snapshot, now)
        elif now - self.ordered_at >= ORDER_TIMEOUT_S:
            self._fail(f"it has not finished after {ORDER_TIMEOUT_S / 60:.0f} minutes")

    def _after_order(self, state: State, snapshot: ApiSnapshot, now: float) -> None:
        if state.error and state.on_trial and self.order.action == "upgrade":
            self.problems = [state.error]
            self._order_next("rollback", now)
        elif state.error:
            self._fail(f"it could not roll back: {state.error}" if self.order.action == "rollback" else state.error)
        elif self.problems:
            self.result = TrialResult.UNHEALTHY
        elif state.active != self._version:
            self._fail(f"it has {state.active}")
        elif self.order.action == "keep":
            self.result = TrialResult.HEALTHY
        else:
            self._judge(snapshot, now, on_trial=state.on_trial)

    def _judge(self, snapshot: ApiSnapshot, now: float, *, on_trial: bool) -> None:
        if self._watch is None:
            self._watch = health_gate.HealthWatch(self._baseline, {self.name: self._version}, "", *self._limits, now)
        reporting = scope.reporting_nodes(snapshot)
        if self.name in reporting and self._peers & reporting and not scope.reached_peers(snapshot, self.name):
            verdict = self._watch.evaluate(None, f"{self.name} reaches none of its peers", now)
        else:
            verdict = self._watch.evaluate(scope.only_node(snapshot, self.name), "", now)
        if verdict == "wait":
            return
        self.problems = self._watch.failure_reasons() if verdict == "failed" else []
        if on_trial:
            self._order_next("rollback" if self.problems else "keep", now)
        else:
            self.result = TrialResult.UNHEALTHY if self.problems else TrialResult.HEALTHY

    def _order_next(self, action: Action, now: float) -> None:
        self.order, self.ordered_at = Order(id=f"{self.order.id}.{action}", action=action), now

    def _fail(self, problem: str) -> None:
        self.result = TrialResult.UNHEALTHY if self.problems else TrialResult.FAILED
        self.problems.append(problem)

"""Connects the API to the controller's real decision logic (`Engine`) in tests, without a daemon or a broker."""

from __future__ import annotations

from contract.api_harness import MemoryOperator
from sim.engine.engine_harness import ControllerHarness
from vagus_controller.core.commands import Commands
from vagus_controller.core.engine import Engine
from vagus_controller.models.records import (
    DrillRequest,
    DrillView,
    LedgerEntry,
    PauseView,
    PlanRequest,
    PlanView,
    RestartView,
)
from vagus_controller.models.views import CheckView, FleetView
from vagus_controller.views.explain import explain_pair
from vagus_controller.views.snapshot import EngineSnapshot


class EngineOperator(MemoryOperator):
    """Passes commands to a real `Engine`; incidents and notifications remain sample data.

    `harness` holds the `Engine`. A test may assign it later, once the store exists.
    """

    harness: ControllerHarness

    @property
    def engine(self) -> Engine:
        return self.harness.engine

    @property
    def commands(self) -> Commands:
        return self.harness.commands

    def fleet(self) -> FleetView:
        return EngineSnapshot(self.engine, self.harness.now, at=1e9, broker="127.0.0.1").full_view()

    def explain(self, pair: str) -> tuple[CheckView, ...]:
        return explain_pair(self.engine, pair, self.harness.now)

    def switchover(self, pair: str, path: str, *, who: str, reason: str, force: bool = False) -> LedgerEntry:
        return self.commands.switchover(pair, path, self.harness.now, who=who, reason=reason, force=force)

    def failback(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self.commands.failback(pair, self.harness.now, who=who, reason=reason)

    def approve(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self.commands.approve(pair, self.harness.now, who=who, reason=reason)

    def plan(self, ask: PlanRequest, *, who: str) -> PlanView:
        return self.commands.plan(ask, self.harness.now, who=who)

    def plans(self) -> tuple[PlanView, ...]:
        return self.engine.plans.views(self.harness.now)

    def drill(self, ask: DrillRequest, *, who: str) -> DrillView:
        return self.commands.drill(ask, self.harness.now, who=who)

    def drills(self) -> tuple[DrillView, ...]:
        return self.engine.drills.views(self.harness.now)

    def restart_tailscaled(self, node: str, *, who: str, reason: str) -> RestartView:
        return self.commands.restart_tailscaled(node, self.harness.now, who=who, reason=reason)

    def restarts(self) -> tuple[RestartView, ...]:
        return self.engine.restarts.views(self.harness.now)

    def pause(self, scope: str, target: str, *, who: str, reason: str, for_s: float) -> PauseView:
        return self.commands.pause(scope, target, self.harness.now, who=who, reason=reason, for_s=for_s)

    def choose_peers(self, *, every_pair: bool, who: str) -> LedgerEntry:
        return self.commands.choose_peers(self.harness.now, every_pair=every_pair, who=who)

    def resume(self, pause_id: int, *, who: str) -> None:
        self.commands.resume(pause_id, self.harness.now, who=who)

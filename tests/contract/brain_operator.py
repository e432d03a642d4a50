"""An `Operator` for API tests that gets its commands and views from a real controller core."""

from __future__ import annotations

from contract.fleet_samples import MemoryOperator
from unit.brain_world import Floor
from vagus_controller.core.commands import Commands
from vagus_controller.core.engine import Brain
from vagus_controller.models.records import DrillAsk, DrillView, LedgerEntry, PauseView, PlanAsk, PlanView
from vagus_controller.models.views import CheckView, FleetView
from vagus_controller.views.explain import explain_pair
from vagus_controller.views.snapshot import Snapshot


class BrainOperator(MemoryOperator):
    """Passes commands to a real `Brain`; incidents and notifications remain sample data.

    `floor` holds the `Brain`. A test may assign it later, once the store exists.
    """

    floor: Floor

    @property
    def brain(self) -> Brain:
        return self.floor.brain

    @property
    def commands(self) -> Commands:
        return self.floor.commands

    def fleet(self) -> FleetView:
        return Snapshot(self.brain, self.floor.now, at=1e9, broker="127.0.0.1").whole()

    def explain(self, pair: str) -> tuple[CheckView, ...]:
        return explain_pair(self.brain, pair, self.floor.now)

    def switchover(self, pair: str, path: str, *, who: str, reason: str, force: bool = False) -> LedgerEntry:
        return self.commands.switchover(pair, path, self.floor.now, who=who, reason=reason, force=force)

    def failback(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self.commands.failback(pair, self.floor.now, who=who, reason=reason)

    def approve(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self.commands.approve(pair, self.floor.now, who=who, reason=reason)

    def plan(self, ask: PlanAsk, *, who: str) -> PlanView:
        return self.commands.plan(ask, self.floor.now, who=who)

    def plans(self) -> tuple[PlanView, ...]:
        return self.brain.plans.views(self.floor.now)

    def drill(self, ask: DrillAsk, *, who: str) -> DrillView:
        return self.commands.drill(ask, self.floor.now, who=who)

    def drills(self) -> tuple[DrillView, ...]:
        return self.brain.drills.views(self.floor.now)

    def pause(self, scope: str, target: str, *, who: str, reason: str, for_s: float) -> PauseView:
        return self.commands.pause(scope, target, self.floor.now, who=who, reason=reason, for_s=for_s)

    def resume(self, pause_id: int, *, who: str) -> None:
        self.commands.resume(pause_id, self.floor.now, who=who)

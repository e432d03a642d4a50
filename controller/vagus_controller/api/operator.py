"""Connects the API to the engine: answers queries and runs the operators' commands.

The engine never reads a clock itself, so this module gives it the current time with each call.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from math import inf
from time import monotonic
from typing import TypeVar

from vagus_controller.api.slices import in_slices
from vagus_controller.core.commands import Commands
from vagus_controller.core.failover.policy import Pair, Paths
from vagus_controller.core.state import TICK_S, ControllerState
from vagus_controller.core.survival.forecast import Forecast
from vagus_controller.core.survival.reboot_gate import RebootGate
from vagus_controller.models.records import (
    DrillRequest,
    DrillView,
    IncidentView,
    LedgerEntry,
    PauseView,
    PlanRequest,
    PlanView,
    RestartView,
)
from vagus_controller.models.survival import CONFIRM_REBOOT_S, KubernetesView, RebootView, SurvivalView
from vagus_controller.models.views import AgentView, ChannelView, CheckView, FaultView, FleetView, NotificationTest
from vagus_controller.mqtt.client import BrokerSession
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_controller.notify.service import NotificationService
from vagus_controller.views.delivery import delivery_faults
from vagus_controller.views.explain import explain_pair
from vagus_controller.views.guide import Guide
from vagus_controller.views.kubernetes import kubernetes_view
from vagus_controller.views.snapshot import EngineSnapshot, agent_view
from vagus_controller.views.usage import current_usage, with_figures
from vagus_protocol.messages import Usage
from vagus_runtime import memory

_T = TypeVar("_T")


class LiveOperator:
    """The `Operator` of a running controller. `clock` returns the time of day."""

    def __init__(
        self,
        state: ControllerState,
        commands: Commands,
        notifications: NotificationService,
        broker: BrokerSession,
        clock: Callable[[], float],
        guide: Guide | None = None,
        heartbeat: HeartbeatSender | None = None,
        has_lost_channels: Callable[[], bool] = bool,
    ) -> None:
        self._state = state
        self._commands = commands
        self._notifications = notifications
        self._broker = broker
        self._clock = clock
        self._guide = guide or Guide()
        self._heartbeat = heartbeat or HeartbeatSender(clock)
        self._has_lost_channels = has_lost_channels

    # --- Views -------------------------------------------------------------------------------------------------------

    def fleet(self) -> FleetView:
        """Build the whole view in one step. That would hold up the event loop, so routes use `slices.read_fleet`."""
        return self.snapshot().full_view()

    def snapshot(self) -> EngineSnapshot:
        now = monotonic()
        incidents = self._state.incidents.tracker.briefs(now)
        return EngineSnapshot(
            self._state,
            now,
            at=self._clock(),
            broker=self._broker.broker,
            incidents=incidents,
            delivery_faults=self.delivery_faults(),
        )

    def delivery_faults(self) -> tuple[FaultView, ...]:
        return delivery_faults(
            self._notifications.channels(), self._heartbeat.view, has_lost_channels=self._has_lost_channels()
        )

    def agent(self, node: str) -> AgentView:
        machines = self._state.machines
        workloads = with_figures(machines.workloads(node), self.usage(node))
        return agent_view(self._state.fleet, node, machines.active_services(node), workloads, machines.timers(node))

    def usage(self, node: str) -> Usage | None:
        return current_usage(self._state, node, monotonic())

    def explain(self, pair: str) -> tuple[CheckView, ...]:
        return explain_pair(self._state, pair, monotonic())

    async def survival(self) -> SurvivalView:
        self._guide.on_survival_read()
        with memory.short_lived_objects():
            forecast = await self._with_paths(partial(Forecast, self._state, broker=self._broker.broker))
            # Use a thread: the forecast simulates every possible failure for every pair, which would block the event
            # loop in a large fleet.
            return await asyncio.to_thread(forecast.view)

    async def may_reboot(self, node: str, *, confirm: bool = True) -> RebootView:
        asked_at = monotonic() if confirm else -inf
        gate = RebootGate(self._state, node, asked_at, self._broker.broker)
        is_confirmed = not confirm
        while True:
            with memory.short_lived_objects():
                answer = await self._with_paths(gate.answer)
            if answer.answer == "yes" and not is_confirmed:
                # The confirming reports may have arrived after their pairs were evaluated, so ask once more.
                is_confirmed = True
            elif gate.is_waiting and monotonic() < asked_at + CONFIRM_REBOOT_S:
                await asyncio.sleep(TICK_S)
            else:
                return answer

    async def _with_paths(self, read: Callable[..., _T]) -> _T:
        """Evaluate the paths of all pairs in slices, and pass them to `read` with the current time."""
        fleet, failover = self._state.fleet, self._state.failover
        evaluated: dict[Pair, Paths] = {}
        async for pairs in in_slices(fleet.pairs()):
            now = monotonic()
            evaluated |= {pair: failover.candidates(fleet, pair, now) for pair in pairs if fleet.has(pair)}
        return read(monotonic(), evaluated=evaluated)

    def kubernetes(self) -> KubernetesView:
        return kubernetes_view(self._state)

    # --- Moves, drills and pauses ------------------------------------------------------------------------------------

    def switchover(self, pair: str, path: str, *, who: str, reason: str, force: bool = False) -> LedgerEntry:
        return self._commands.switchover(pair, path, monotonic(), who=who, reason=reason, force=force)

    def failback(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self._commands.failback(pair, monotonic(), who=who, reason=reason)

    def approve(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self._commands.approve(pair, monotonic(), who=who, reason=reason)

    def plan(self, ask: PlanRequest, *, who: str) -> PlanView:
        return self._commands.plan(ask, monotonic(), who=who)

    def plans(self) -> tuple[PlanView, ...]:
        return self._state.plans.views(monotonic())

    def drill(self, ask: DrillRequest, *, who: str) -> DrillView:
        return self._commands.drill(ask, monotonic(), who=who)

    def drills(self) -> tuple[DrillView, ...]:
        return self._state.drills.views(monotonic())

    def pause(self, scope: str, target: str, *, who: str, reason: str, for_s: float) -> PauseView:
        return self._commands.pause(scope, target, monotonic(), who=who, reason=reason, for_s=for_s)

    def choose_peers(self, *, every_pair: bool, who: str) -> LedgerEntry:
        return self._commands.choose_peers(monotonic(), every_pair=every_pair, who=who)

    def resume(self, pause_id: int, *, who: str) -> None:
        self._commands.resume(pause_id, monotonic(), who=who)

    # --- Restarts of tailscaled --------------------------------------------------------------------------------------

    def restart_tailscaled(self, node: str, *, who: str, reason: str) -> RestartView:
        return self._commands.restart_tailscaled(node, monotonic(), who=who, reason=reason)

    def restarts(self) -> tuple[RestartView, ...]:
        return self._state.restarts.views(monotonic())

    # --- Incidents and notifications ---------------------------------------------------------------------------------

    def incidents(self) -> tuple[IncidentView, ...]:
        return self._state.incidents.tracker.open(monotonic())

    def incident(self, incident_id: int) -> IncidentView:
        return self._state.incidents.tracker.find(incident_id, monotonic())

    def acknowledge(self, incident_id: int, *, who: str) -> IncidentView:
        return self._state.incidents.acknowledge(incident_id, monotonic(), self._clock(), who=who)

    def note(self, incident_id: int, text: str, *, who: str) -> IncidentView:
        return self._state.incidents.note(incident_id, text, monotonic(), self._clock(), who=who)

    def note_archived(self, incident: IncidentView, text: str, *, who: str) -> IncidentView:
        return self._state.incidents.note_archived(incident, text, monotonic(), self._clock(), who=who)

    def resolve(self, incident_id: int, note: str, *, who: str) -> IncidentView:
        return self._state.incidents.resolve(incident_id, note, monotonic(), self._clock(), who=who)

    def channels(self) -> tuple[ChannelView, ...]:
        return self._notifications.channels()

    async def test_channel(self, name: str, *, who: str) -> NotificationTest:
        return await self._notifications.test(name, who)

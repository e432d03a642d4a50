"""Runs the real API server and store, with a fake controller behind them that serves `browser.samples`."""

from __future__ import annotations

import asyncio
import threading
import time
from functools import cached_property
from pathlib import Path
from typing import Any, Literal, Self

import msgspec

from browser import incident_samples, samples
from sim.engine.survival.survival_harness import SurvivalHarness, troubled_fleet
from support.accounts_under_test import make_access
from support.partial_app import create_app
from support.settings_under_test import make_settings_store
from support.static_snapshot import StaticSnapshot
from vagus_controller.api.app import serve
from vagus_controller.api.stream import ChangeFeed
from vagus_controller.config import HistoryConfig
from vagus_controller.history.archive import Archive
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.records import (
    DrillRequest,
    DrillView,
    IncidentView,
    LedgerEntry,
    PauseView,
    PlanRequest,
    PlanView,
    Refused,
    RestartView,
    Severity,
)
from vagus_controller.models.shared_lines import SharedEnrolment
from vagus_controller.models.survival import KubernetesView, RebootView, SurvivalView
from vagus_controller.models.views import (
    AgentView,
    ChannelView,
    CheckView,
    Enrolment,
    EventEntry,
    FleetView,
    HistoryUpdate,
    NotificationTest,
    Operator,
    Snapshot,
)
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_lab.ports import free_port, is_listening

PAIR = samples.healthy().pairs[0].name
TOKEN = "a-token-for-the-contract-tests"


class MemoryOperator:
    """A fake of `views.Operator`, the interface through which the API reads the fleet and sends commands.

    `calls` records the commands received. If `refusal` is set, every command is refused with that text.
    """

    def __init__(self, view: FleetView | None = None) -> None:
        self.view = view or samples.healthy()
        self.calls: list[tuple[Any, ...]] = []
        self.refusal = ""
        self.open_incidents = {12: incident_samples.osaka_overlay_incident()}

    def fleet(self) -> FleetView:
        return self.view

    def snapshot(self) -> Snapshot:
        return StaticSnapshot(self.fleet())

    def agent(self, node: str) -> AgentView:
        return samples.agent(self.view, node)

    @cached_property
    def homes(self) -> SurvivalHarness:
        return troubled_fleet()

    async def survival(self) -> SurvivalView:
        return self.homes.survival()

    async def may_reboot(self, node: str, *, confirm: bool = True) -> RebootView:
        return self.homes.may_reboot(node)

    def usage(self, node: str) -> None:
        return None

    def kubernetes(self) -> KubernetesView:
        return self.homes.kubernetes()

    def explain(self, pair: str) -> tuple[CheckView, ...]:
        return samples.checks(pair)

    def _record_call(self, *call: Any) -> None:
        if self.refusal:
            raise Refused(self.refusal)
        self.calls.append(call)

    def switchover(self, pair: str, path: str, *, who: str, reason: str, force: bool = False) -> LedgerEntry:
        self._record_call("switchover", pair, path, who, reason, force)
        return samples.ledger_entry(len(self.calls), "switchover", pair, reason, "started", who=who)

    def failback(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        self._record_call("failback", pair, who, reason)
        return samples.ledger_entry(len(self.calls), "failback", pair, reason, "started", who=who)

    def approve(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        self._record_call("approve", pair, who, reason)
        return samples.ledger_entry(len(self.calls), "failover", pair, reason, "on trial at both ends", who=who)

    def choose_peers(self, *, every_pair: bool, who: str) -> LedgerEntry:
        self._record_call("choose_peers", every_pair, who)
        return samples.ledger_entry(len(self.calls), "settings", "fleet", "peers chosen", "done", who=who)

    def plan(self, ask: PlanRequest, *, who: str) -> PlanView:
        self._record_call("plan", ask, who)
        plan = samples.plan(ask.path, self.view.pairs[0].name, self.view.pairs[1].name)
        return msgspec.structs.replace(plan, state="dry run", id=0) if ask.dry_run else plan

    def plans(self) -> tuple[PlanView, ...]:
        return (samples.plan("backup", self.view.pairs[0].name, self.view.pairs[1].name),)

    def drill(self, ask: DrillRequest, *, who: str) -> DrillView:
        self._record_call("drill", ask, who)
        return samples.drill(ask.target or self.view.pairs[0].name)

    def drills(self) -> tuple[DrillView, ...]:
        return (samples.drill(self.view.pairs[0].name),)

    def restart_tailscaled(self, node: str, *, who: str, reason: str) -> RestartView:
        self._record_call("restart", node, reason)
        return RestartView(id="1", node=node, who=who, state="ordered", finished=False, text="", advice="", age_s=0.0)

    def restarts(self) -> tuple[RestartView, ...]:
        return ()

    def pause(self, scope: str, target: str, *, who: str, reason: str, for_s: float) -> PauseView:
        self._record_call("pause", scope, target, who, reason, for_s)
        pause = PauseView(
            id=len(self.calls) + 10,
            scope=scope,  # type: ignore[arg-type]
            target=target,
            reason=reason,
            who=who,
            expires_s=for_s,
        )
        self.view = msgspec.structs.replace(self.view, pauses=(*self.view.pauses, pause))
        return pause

    def resume(self, pause_id: int, *, who: str) -> None:
        remaining = tuple(pause for pause in self.view.pauses if pause.id != pause_id)
        if remaining == self.view.pauses:
            raise KeyError(str(pause_id))
        self._record_call("resume", pause_id, who)
        self.view = msgspec.structs.replace(self.view, pauses=remaining)

    def incidents(self) -> tuple[IncidentView, ...]:
        return tuple(self.open_incidents.values())

    def incident(self, incident_id: int) -> IncidentView:
        return self.open_incidents[incident_id]

    def acknowledge(self, incident_id: int, *, who: str) -> IncidentView:
        self._record_call("acknowledge", self.open_incidents[incident_id].id, who)
        return self._update_incident(incident_id, acknowledged_by=who)

    def note(self, incident_id: int, text: str, *, who: str) -> IncidentView:
        self._record_call("note", self.open_incidents[incident_id].id, text, who)
        return self.open_incidents[incident_id]

    def note_archived(self, incident: IncidentView, text: str, *, who: str) -> IncidentView:
        self._record_call("note_archived", incident.id, text, who)
        return incident

    def resolve(self, incident_id: int, note: str, *, who: str) -> IncidentView:
        self._record_call("resolve", self.open_incidents[incident_id].id, note, who)
        return self._update_incident(incident_id, state="resolved", resolved_by=who, resolution=note)

    def channels(self) -> tuple[ChannelView, ...]:
        return incident_samples.channels()

    async def test_channel(self, name: str, *, who: str) -> NotificationTest:
        if name not in ("ops", "team"):
            raise KeyError(name)
        self._record_call("test", name, who)
        return NotificationTest(
            channel=name, delivered=name == "ops", detail="delivered in 0.2 s" if name == "ops" else "refused"
        )

    def _update_incident(self, incident_id: int, **changes: Any) -> IncidentView:
        self.open_incidents[incident_id] = msgspec.structs.replace(self.open_incidents[incident_id], **changes)
        return self.open_incidents[incident_id]


class ApiServer:
    """Runs the API server on a free port in its own thread. Use it as a context manager."""

    def __init__(
        self,
        database: Path,
        operator: Operator | None = None,
        enrolment: Enrolment | None = None,
        shared_lines: SharedEnrolment | None = None,
        **http: Any,
    ) -> None:
        """Set up the server. If `operator` is given, it is used instead of a new `MemoryOperator`."""
        self.operator = MemoryOperator()
        self.store = HistoryStore(f"sqlite:///{database}", 90.0, 10_000)
        self.changes = ChangeFeed()
        self.problems: list[str] = []
        self.notes: list[str] = []
        self.archive = Archive(f"sqlite:///{database}", HistoryConfig())
        self.audit_log: list[tuple[Any, ...]] = []
        self.clock_offset_s = 0.0
        self.access, http = make_access(
            database.parent, TOKEN, self._audit, lambda: time.time() + self.clock_offset_s, **http
        )
        self.settings = make_settings_store(database.parent, self._audit)
        self._app = create_app(
            operator or self.operator,
            self.store,
            self.changes,
            self.access,
            lambda: self.problems,
            self.archive,
            http,
            lambda: self.notes,
            settings=self.settings,
            enrolment=enrolment,
            shared_lines=shared_lines,
        )
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self._sequence = 0
        self._http = msgspec.structs.replace(http, host="127.0.0.1", port=self.port)

    def _audit(self, *entry: Any, outcome: str = "done") -> None:
        self.audit_log.append((*entry, outcome))

    def __enter__(self) -> Self:
        self.store.start()
        self.archive.start()
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        self.archive.stop()
        self.store.stop()

    def start(self) -> None:
        """Start the server. After `stop`, this restarts it on the same port."""
        self._ready = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()), daemon=True)
        self._thread.start()
        assert self._ready.wait(DEFAULT_TIMEOUT_S), "the server did not start"
        until(lambda: self._serving.done() or is_listening(self.port), "the server answers")
        assert not self._serving.done(), f"the server ended: {self._serving.exception()!r}"

    def stop(self) -> None:
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._serving.cancel)
            self._thread.join(DEFAULT_TIMEOUT_S)
        assert not self._thread.is_alive(), "the server did not stop"

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._serving = asyncio.ensure_future(serve(self._app, self._http))
        self._ready.set()
        await asyncio.gather(self._serving, return_exceptions=True)

    def record_event(self, subject: str, text: str) -> EventEntry:
        return self.store.record_event(
            at=time.time(), source="pi-1", kind="link", subject=subject, text=text, severity=Severity.INFO
        )

    def record_decision(self, subject: str) -> LedgerEntry:
        return self.store.record_ledger(
            at=time.time(),
            who="vagus",
            action="failover",
            subject=subject,
            reason="the overlay is down",
            evidence=("6 probes in a row without an answer",),
            outcome="done",
        )

    def publish(
        self,
        topic: Literal["fleet", "event", "ledger", "incident"],
        data: FleetView | EventEntry | LedgerEntry | IncidentView,
    ) -> None:
        """Publish a change from the server's event loop, as the daemon does.

        A `FleetView` also becomes the fleet that the API returns.
        """
        if isinstance(data, FleetView):
            self.operator.view = data
            self._loop.call_soon_threadsafe(self.changes.schedule_poll, lambda: StaticSnapshot(data))
        elif topic != "fleet":
            self._sequence += 1
            self._loop.call_soon_threadsafe(self.changes.publish, HistoryUpdate(self._sequence, topic, data))

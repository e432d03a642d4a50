"""An in-memory controller for browser tests: the real web application on a fake `Operator` and `HistoryReader`."""

from __future__ import annotations

import asyncio
import threading
import time
from functools import cached_property
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from msgspec.structs import replace
from playwright.sync_api import BrowserContext, Page

from browser import incident_samples, samples
from browser.fake_charts import FakeCharts
from sim.engine.survival.survival_harness import SurvivalHarness, troubled_fleet
from support.accounts_under_test import PASSWORD, make_access
from support.partial_app import create_app
from support.settings_under_test import make_settings_store
from support.static_snapshot import StaticSnapshot
from vagus_controller.api.app import serve
from vagus_controller.api.stream import ChangeFeed
from vagus_controller.checks.listing import CheckListing
from vagus_controller.config import Config
from vagus_controller.history.availability import Availability
from vagus_controller.models.records import (
    DrillRequest,
    DrillView,
    IncidentView,
    LedgerEntry,
    NoteView,
    PauseView,
    PlanRequest,
    PlanView,
    Refused,
    RestartView,
)
from vagus_controller.models.service_checks import ServiceCheckView
from vagus_controller.models.shared_lines import SharedEnrolment
from vagus_controller.models.survival import KubernetesView, RebootView, SurvivalView
from vagus_controller.models.views import (
    AgentView,
    ChannelView,
    CheckView,
    Enrolment,
    EventEntry,
    FleetView,
    HistoryQuery,
    HistoryUpdate,
    NotificationTest,
    Snapshot,
)
from vagus_controller.notify.dispatcher import Dispatcher
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_controller.upgrade.checklist import Checklist
from vagus_controller.upgrade.orders import Upgrades
from vagus_controller.views.guide import Guide
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_lab.ports import free_port, is_listening
from vagus_protocol.messages import Usage

if TYPE_CHECKING:
    from browser.reference_fleet import SimulatedFleet

TOKEN = "a-token-for-the-browser-tests"

# JavaScript that makes the page believe it is in a background tab. Playwright's pages are always visible.
SET_TAB_HIDDEN = """hidden => {
  Object.defineProperty(document, 'hidden', { configurable: true, get: () => hidden });
  document.dispatchEvent(new Event('visibilitychange'));
}"""


class FakeOperator:
    """A fake `views.Operator` whose fleet the test sets.

    `calls` records the commands that it received. If `refusal` is set, every command is refused with that text.
    Notification channels that a test adds are real, and are listed after the sample channels.
    """

    def __init__(self) -> None:
        self.dispatcher = Dispatcher((), lambda: None, lambda _notification: None, timeout_s=5.0)
        self.dispatcher.start()
        self.channel_views = incident_samples.channels()
        self.view = samples.healthy()
        self.event_entries = samples.events()
        self.ledger_entries = samples.ledger()
        self.plan_views: tuple[PlanView, ...] = ()
        self.drill_views: tuple[DrillView, ...] = ()
        # The sample incidents, newest first.
        self.incident_views = [incident_samples.osaka_overlay_incident(), incident_samples.past_spike_incident()]
        self.calls: list[tuple[Any, ...]] = []
        self.refusal = ""
        self.reboot: RebootView | None = None
        self.usages: dict[str, Usage] = {}

    @property
    def view(self) -> FleetView:
        """The fleet that the API returns. Assigning one fills in its severities, as a real controller would."""
        return self._view

    @view.setter
    def view(self, fleet: FleetView) -> None:
        self._view = samples.rated(fleet)

    def fleet(self) -> FleetView:
        return self.view

    def snapshot(self) -> Snapshot:
        return StaticSnapshot(self.view)

    def _record_call(self, *call: Any) -> LedgerEntry:
        if self.refusal:
            raise Refused(self.refusal)
        self.calls.append(call)
        return samples.ledger_entry(
            50 + len(self.calls), str(call[0]), str(call[1]), "asked for", "started", who="a person"
        )

    def switchover(self, pair: str, path: str, *, who: str, reason: str, force: bool = False) -> LedgerEntry:
        return self._record_call("switchover", pair, path, reason, force)

    def failback(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self._record_call("failback", pair, reason)

    def approve(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self._record_call("approve", pair, reason)

    def agent(self, node: str) -> AgentView:
        return samples.agent(self.view, node)

    @cached_property
    def homes(self) -> SurvivalHarness:
        return troubled_fleet()

    async def survival(self) -> SurvivalView:
        return self.homes.survival()

    async def may_reboot(self, node: str, *, confirm: bool = True) -> RebootView:
        assert not confirm, "the page must not wait for new reports"
        return self.reboot or RebootView(node=node, answer="yes", reasons=(), notes=(), not_ready="")

    def usage(self, node: str) -> Usage | None:
        return self.usages.get(node)

    def kubernetes(self) -> KubernetesView:
        return self.homes.kubernetes()

    def explain(self, pair: str) -> tuple[CheckView, ...]:
        return samples.checks(pair)

    def apply_config(self, config: Config) -> None:
        self.dispatcher.reconfigure(config.notify.channel)

    def channels(self) -> tuple[ChannelView, ...]:
        return (*self.channel_views, *self.dispatcher.views(lambda _name: ""))

    async def test_channel(self, name: str, *, who: str) -> NotificationTest:
        return await asyncio.wrap_future(self.dispatcher.test(name))

    def plan(self, ask: PlanRequest, *, who: str) -> PlanView:
        self._record_call("plan", ask)
        fleet = {pair.name for pair in self.view.pairs}
        canary, *others = sorted(ask.pairs or fleet)
        plan = samples.plan(ask.path, canary, (others or [canary])[0])
        return plan if ask.dry_run else replace(plan, id=8, state="under way")

    def plans(self) -> tuple[PlanView, ...]:
        return self.plan_views

    def drill(self, ask: DrillRequest, *, who: str) -> DrillView:
        self._record_call("drill", ask.scope, ask.target, ask.reason)
        return samples.drill(ask.target)

    def drills(self) -> tuple[DrillView, ...]:
        return self.drill_views

    def restart_tailscaled(self, node: str, *, who: str, reason: str) -> RestartView:
        self._record_call("restart", node, reason)
        return RestartView(id="1", node=node, who=who, state="ordered", finished=False, text="", advice="", age_s=0.0)

    def restarts(self) -> tuple[RestartView, ...]:
        return ()

    def pause(self, scope: str, target: str, *, who: str, reason: str, for_s: float) -> PauseView:
        self._record_call("pause", scope, target, reason, for_s)
        kind: dict[str, Literal["fleet", "site", "node"]] = {"fleet": "fleet", "site": "site", "node": "node"}
        return PauseView(id=9, scope=kind[scope], target=target, reason=reason, who=who, expires_s=for_s)

    def resume(self, pause_id: int, *, who: str) -> None:
        self._record_call("resume", pause_id)

    def incidents(self) -> tuple[IncidentView, ...]:
        return tuple(view for view in self.incident_views if view.state == "open")

    def incident(self, incident_id: int) -> IncidentView:
        by_id = {view.id: view for view in self.incident_views}
        return by_id[incident_id]

    def _update_incident(self, incident_id: int, **changes: Any) -> IncidentView:
        updated = replace(self.incident(incident_id), **changes)
        self.incident_views = [updated if view.id == incident_id else view for view in self.incident_views]
        return updated

    def acknowledge(self, incident_id: int, *, who: str) -> IncidentView:
        self._record_call("acknowledge", incident_id)
        return self._update_incident(incident_id, acknowledged_by=who, acknowledged_at=samples.AT)

    def note(self, incident_id: int, text: str, *, who: str) -> IncidentView:
        self._record_call("note", incident_id, text)
        notes = (*self.incident(incident_id).notes, NoteView(at=samples.AT, who=who, text=text))
        return self._update_incident(incident_id, notes=notes)

    def resolve(self, incident_id: int, note: str, *, who: str) -> IncidentView:
        self._record_call("resolve", incident_id, note)
        return self._update_incident(
            incident_id, state="resolved", resolved_by=who, resolution=note, ended_at=samples.AT
        )


class FakeHistory:
    """A fake `views.HistoryReader` that reads from a `FakeOperator`."""

    def __init__(self, operator: FakeOperator) -> None:
        self._operator = operator

    def events(self, wanted: HistoryQuery) -> list[EventEntry]:
        return list(filter(wanted.matches, self._operator.event_entries))[: wanted.limit]

    def ledger(self, wanted: HistoryQuery) -> list[LedgerEntry]:
        return list(filter(wanted.matches, self._operator.ledger_entries))[: wanted.limit]

    def incidents(self, wanted: HistoryQuery) -> list[IncidentView]:
        return list(filter(wanted.matches, self._operator.incident_views))[: wanted.limit]

    def incident(self, incident_id: int) -> IncidentView | None:
        return next((view for view in self._operator.incident_views if view.id == incident_id), None)


class LoadedChecks:
    """Stands in for the `CheckListing` of whichever simulated fleet has been loaded last."""

    listing: CheckListing | None = None
    has_public = False
    inbox = None

    def current(self) -> list[ServiceCheckView]:
        return self.listing.current() if self.listing else []

    def find(self, typed: str) -> ServiceCheckView | None:
        return self.listing and self.listing.find(typed)

    def with_history(self, *arguments: Any, **options: Any) -> list[ServiceCheckView]:
        return self.listing.with_history(*arguments, **options) if self.listing else []

    def public(self, days: int) -> list[Any]:
        return []


class SiteHarness:
    """Runs the real web application in a thread. It can be stopped and restarted on the same port."""

    def __init__(self, operator: FakeOperator, directory: Path, port: int = 0) -> None:
        self._directory = directory
        self.enrolment: Enrolment | None = None
        self.shared_lines: SharedEnrolment | None = None
        self.upgrades: Upgrades | None = None
        self.guide = Guide()
        self._checks = LoadedChecks()
        self.checklist: Checklist | None = None
        # Extra `[http]` settings, applied at the next start.
        self.http: dict[str, Any] = {}
        # Seconds by which the accounts' clock is ahead.
        self.clock_ahead_s = 0.0
        self.operator = operator
        self.port = port or free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self._ids = count(1)
        self._published_at = time.monotonic()
        self.availability = Availability()
        self.charts = FakeCharts(lambda: operator.view)

    def start(self) -> None:
        """Start the application, and wait until its port accepts connections."""
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), daemon=True)
        self._thread.start()
        deadline = time.monotonic() + DEFAULT_TIMEOUT_S
        while not is_listening(self.port):
            assert self._thread.is_alive(), "the application exited during startup"
            assert time.monotonic() < deadline, "the application did not start"
            time.sleep(0.01)

    async def _run(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._stopped = asyncio.Event()
        self._feed = ChangeFeed()
        access, http = make_access(
            self._directory,
            TOKEN,
            clock=lambda: time.time() + self.clock_ahead_s,
            host="127.0.0.1",
            port=self.port,
            **self.http,
        )
        self._heartbeat = HeartbeatSender(time.time)
        self.settings = make_settings_store(self._directory, apply=self._apply_config)
        app = create_app(
            self.operator,
            FakeHistory(self.operator),
            self._feed,
            access,
            list,
            self.charts,
            http,
            settings=self.settings,
            enrolment=self.enrolment,
            shared_lines=self.shared_lines,
            heartbeat=self._heartbeat,
            availability=self.availability,
            upgrades=self.upgrades,
            guide=self.guide,
            checklist=self.checklist,
            checks=self._checks,
        )
        tasks = [
            asyncio.create_task(serve(app, http)),
            asyncio.create_task(self._tick()),
            asyncio.create_task(self._stopped.wait()),
        ]
        result, others = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in others:
            task.cancel()
        await asyncio.wait(others)
        for task in result:
            task.result()

    def _apply_config(self, config: Config) -> None:
        self.operator.apply_config(config)
        self._heartbeat.reconfigure(config.heartbeat)

    async def _tick(self) -> None:
        """Publish the fleet view periodically, whether or not it has changed, as the daemon does."""
        while True:
            self._publish_fleet()
            self._heartbeat.tick(time.monotonic(), working=True)
            await asyncio.sleep(0.5)

    @property
    def streams(self) -> int:
        """The number of open SSE streams."""
        return self._feed.subscribers

    def stop(self) -> None:
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stopped.set)
        self._thread.join(DEFAULT_TIMEOUT_S)
        assert not self._thread.is_alive(), "the application did not stop"

    def _publish_fleet(self) -> None:
        view, at = self.operator.view, self._published_at
        self._feed.schedule_poll(lambda: StaticSnapshot(samples.aged(view, time.monotonic() - at)))

    def publish(
        self,
        topic: Literal["fleet", "event", "ledger", "incident"],
        data: FleetView | EventEntry | LedgerEntry | IncidentView,
    ) -> None:
        """Publish a change, as the daemon does. A `FleetView` also becomes the fleet that the API returns."""
        if isinstance(data, FleetView):
            self.operator.view, self._published_at = data, time.monotonic()
            self._loop.call_soon_threadsafe(self._publish_fleet)
        elif topic != "fleet":
            self._loop.call_soon_threadsafe(self._feed.publish, HistoryUpdate(next(self._ids), topic, data))

    def load_fleet(self, fleet: SimulatedFleet) -> None:
        """Replace the sample data with the state of a simulated fleet's controller."""
        operator = self.operator
        operator.ledger_entries = sorted(fleet.ledger.values(), key=lambda entry: -entry.id)
        operator.incident_views = sorted(fleet.incidents(), key=lambda incident: -incident.id)
        operator.event_entries, operator.channel_views = [], ()
        self._checks.listing = fleet.checks and fleet.checks.listing
        self.availability.fleet = fleet.availability.fleet
        self.publish("fleet", replace(fleet.view(), fleet="homelab", version=operator.view.version))

    def authenticate(self, context: BrowserContext) -> None:
        """Sign the browser context in as the operator by posting the login form, without loading the page."""
        form = {"user": "operator", "password": PASSWORD}
        response = context.request.post(self.url + "/login", form=form, max_redirects=0)
        assert response.status == 303, response.text()

    def sign_in(self, page: Page, user: str = "operator", password: str = PASSWORD) -> None:
        page.goto(self.url + "/login")
        page.get_by_label("User").fill(user)
        page.get_by_label("Password").fill(password)
        page.get_by_role("button", name="Sign in").click()
        page.wait_for_selector("#content:not([hidden])")

    def open(self, page: Page, path: str) -> None:
        """Open `path` in a signed-in page, and wait for its content to appear."""
        page.goto(self.url + path)
        page.wait_for_selector("#content:not([hidden])")

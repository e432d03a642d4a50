"""An in-memory controller for browser tests: a fake `Operator` and `History` behind the real web application."""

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
from browser.waves import Waves
from door import PASSWORD, door
from settings_under_test import keeper
from unit.survival_world import Homes, troubled
from vagus_controller.api.app import create_app, serve
from vagus_controller.api.stream import ChangeFeed
from vagus_controller.config import Config
from vagus_controller.history.availability import Availability
from vagus_controller.models.records import (
    DrillAsk,
    DrillView,
    IncidentView,
    LedgerEntry,
    NoteView,
    PauseView,
    PlanAsk,
    PlanView,
    Refused,
)
from vagus_controller.models.survival import KubernetesView, SurvivalView
from vagus_controller.models.views import (
    AgentView,
    Change,
    ChannelView,
    CheckView,
    EventEntry,
    FleetView,
    Gate,
    NotificationTest,
    Snapshot,
    Wanted,
)
from vagus_controller.notify.dispatcher import Messenger
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_controller.upgrade.orders import Upgrades
from vagus_lab.polling import PATIENCE_S
from vagus_lab.ports import answers, free_port
from whole import Whole

if TYPE_CHECKING:
    from browser.reference_fleet import SimulatedFleet

TOKEN = "a-token-for-the-browser-tests"

# JavaScript that makes the page believe it is in a background tab. Playwright's pages are always visible.
HIDE = """hidden => {
  Object.defineProperty(document, 'hidden', { configurable: true, get: () => hidden });
  document.dispatchEvent(new Event('visibilitychange'));
}"""


class Board:
    """A fake `views.Operator` whose fleet the test sets.

    `asked` records the commands that it received. If `refusal` is set, every command is refused with that text.
    Notification channels that a test adds are real, and are listed after the sample channels.
    """

    def __init__(self) -> None:
        self.messenger = Messenger((), lambda: None, lambda _notice: None, timeout_s=5.0)
        self.messenger.start()
        self.channel_views = incident_samples.channels()
        self.view = samples.calm()
        self.event_entries = samples.events()
        self.ledger_entries = samples.ledger()
        self.plan_views: tuple[PlanView, ...] = ()
        self.drill_views: tuple[DrillView, ...] = ()
        # The sample incidents, newest first.
        self.incident_views = [incident_samples.overlay_of_osaka(), incident_samples.spike_of_last_week()]
        self.asked: list[tuple[Any, ...]] = []
        self.refusal = ""

    def fleet(self) -> FleetView:
        return self.view

    def snapshot(self) -> Snapshot:
        return Whole(self.view)

    def _ask(self, *what: Any) -> LedgerEntry:
        if self.refusal:
            raise Refused(self.refusal)
        self.asked.append(what)
        return samples.entry(50 + len(self.asked), str(what[0]), str(what[1]), "asked for", "started", who="a person")

    def switchover(self, pair: str, path: str, *, who: str, reason: str, force: bool = False) -> LedgerEntry:
        return self._ask("switchover", pair, path, reason, force)

    def failback(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self._ask("failback", pair, reason)

    def approve(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self._ask("approve", pair, reason)

    def agent(self, node: str) -> AgentView:
        return samples.agent(self.view, node)

    @cached_property
    def homes(self) -> Homes:
        return troubled()

    async def survival(self) -> SurvivalView:
        return self.homes.survival()

    def kubernetes(self) -> KubernetesView:
        return self.homes.kubernetes()

    def explain(self, pair: str) -> tuple[CheckView, ...]:
        return samples.checks(pair)

    def run_by(self, config: Config) -> None:
        self.messenger.reconfigure(config.notify.channel)

    def channels(self) -> tuple[ChannelView, ...]:
        return (*self.channel_views, *self.messenger.views(lambda _name: ""))

    async def test_channel(self, name: str, *, who: str) -> NotificationTest:
        return await asyncio.wrap_future(self.messenger.test(name))

    def plan(self, ask: PlanAsk, *, who: str) -> PlanView:
        self._ask("plan", ask)
        fleet = {pair.name for pair in self.view.pairs}
        canary, *others = sorted(ask.pairs or fleet)
        plan = samples.plan(ask.path, canary, (others or [canary])[0])
        return plan if ask.dry_run else replace(plan, id=8, state="under way")

    def plans(self) -> tuple[PlanView, ...]:
        return self.plan_views

    def drill(self, ask: DrillAsk, *, who: str) -> DrillView:
        self._ask("drill", ask.scope, ask.target, ask.reason)
        return samples.drill(ask.target)

    def drills(self) -> tuple[DrillView, ...]:
        return self.drill_views

    def pause(self, scope: str, target: str, *, who: str, reason: str, for_s: float) -> PauseView:
        self._ask("pause", scope, target, reason, for_s)
        kind: dict[str, Literal["fleet", "site", "node"]] = {"fleet": "fleet", "site": "site", "node": "node"}
        return PauseView(id=9, scope=kind[scope], target=target, reason=reason, who=who, expires_s=for_s)

    def resume(self, pause_id: int, *, who: str) -> None:
        self._ask("resume", pause_id)

    def incidents(self) -> tuple[IncidentView, ...]:
        return tuple(each for each in self.incident_views if each.state == "open")

    def incident(self, incident_id: int) -> IncidentView:
        found = {each.id: each for each in self.incident_views}
        return found[incident_id]

    def _change(self, incident_id: int, **changes: Any) -> IncidentView:
        found = replace(self.incident(incident_id), **changes)
        self.incident_views = [found if each.id == incident_id else each for each in self.incident_views]
        return found

    def acknowledge(self, incident_id: int, *, who: str) -> IncidentView:
        self._ask("acknowledge", incident_id)
        return self._change(incident_id, acknowledged_by=who, acknowledged_at=samples.AT)

    def note(self, incident_id: int, text: str, *, who: str) -> IncidentView:
        self._ask("note", incident_id, text)
        notes = (*self.incident(incident_id).notes, NoteView(at=samples.AT, who=who, text=text))
        return self._change(incident_id, notes=notes)

    def resolve(self, incident_id: int, note: str, *, who: str) -> IncidentView:
        self._ask("resolve", incident_id, note)
        return self._change(incident_id, state="resolved", resolved_by=who, resolution=note, ended_at=samples.AT)


class Past:
    """A fake `views.History` that reads from a `Board`."""

    def __init__(self, board: Board) -> None:
        self._board = board

    def events(self, wanted: Wanted) -> list[EventEntry]:
        return list(filter(wanted.takes, self._board.event_entries))[: wanted.limit]

    def ledger(self, wanted: Wanted) -> list[LedgerEntry]:
        return list(filter(wanted.takes, self._board.ledger_entries))[: wanted.limit]

    def incidents(self, wanted: Wanted) -> list[IncidentView]:
        return list(filter(wanted.takes, self._board.incident_views))[: wanted.limit]

    def incident(self, incident_id: int) -> IncidentView | None:
        return next((each for each in self._board.incident_views if each.id == incident_id), None)


class Site:
    """Runs the real web application in a thread. It can be stopped and restarted on the same port."""

    def __init__(self, board: Board, directory: Path, port: int = 0) -> None:
        self._directory = directory
        self.gate: Gate | None = None
        self.upgrades: Upgrades | None = None
        # Extra `[http]` settings, applied at the next start.
        self.http: dict[str, Any] = {}
        self.board = board
        self.port = port or free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self._ids = count(1)
        self._told_at = time.monotonic()
        self.availability = Availability()
        self.waves = Waves(lambda: board.view)

    def start(self) -> None:
        """Start the application, and wait until its port accepts connections."""
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), daemon=True)
        self._thread.start()
        deadline = time.monotonic() + PATIENCE_S
        while not answers(self.port):
            assert self._thread.is_alive(), "the application ended as it started"
            assert time.monotonic() < deadline, "the application did not start"
            time.sleep(0.01)

    async def _run(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._stopped = asyncio.Event()
        self._feed = ChangeFeed()
        access, http = door(self._directory, TOKEN, host="127.0.0.1", port=self.port, **self.http)
        self._heartbeat = HeartbeatSender(time.time)
        self.settings = keeper(self._directory, apply=self._run_by)
        app = create_app(
            self.board,
            Past(self.board),
            self._feed,
            access,
            list,
            self.waves,
            http,
            settings=self.settings,
            gate=self.gate,
            heartbeat=self._heartbeat,
            availability=self.availability,
            upgrades=self.upgrades,
        )
        tasks = [
            asyncio.create_task(serve(app, http)),
            asyncio.create_task(self._tick()),
            asyncio.create_task(self._stopped.wait()),
        ]
        done, others = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in others:
            task.cancel()
        await asyncio.wait(others)
        for task in done:
            task.result()

    def _run_by(self, config: Config) -> None:
        self.board.run_by(config)
        self._heartbeat.reconfigure(config.heartbeat)

    async def _tick(self) -> None:
        """Publish the fleet view periodically, whether or not it has changed, as the daemon does."""
        while True:
            self._show()
            self._heartbeat.tick(time.monotonic(), working=True)
            await asyncio.sleep(0.5)

    @property
    def streams(self) -> int:
        """The number of open SSE streams."""
        return self._feed.subscribers

    def stop(self) -> None:
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stopped.set)
        self._thread.join(PATIENCE_S)
        assert not self._thread.is_alive(), "the application did not stop"

    def _show(self) -> None:
        view, at = self.board.view, self._told_at
        self._feed.show(lambda: Whole(samples.aged(view, time.monotonic() - at)))

    def tell(
        self,
        topic: Literal["fleet", "event", "ledger", "incident"],
        data: FleetView | EventEntry | LedgerEntry | IncidentView,
    ) -> None:
        """Publish a change, as the daemon does. A `FleetView` also becomes the fleet that the API returns."""
        if isinstance(data, FleetView):
            self.board.view, self._told_at = data, time.monotonic()
            self._loop.call_soon_threadsafe(self._show)
        elif topic != "fleet":
            self._loop.call_soon_threadsafe(self._feed.publish, Change(next(self._ids), topic, data))

    def play(self, fleet: SimulatedFleet) -> None:
        """Replace the sample data with the state of a simulated fleet's controller."""
        board = self.board
        board.ledger_entries = sorted(fleet.ledger.values(), key=lambda entry: -entry.id)
        board.incident_views = sorted(fleet.incidents(), key=lambda incident: -incident.id)
        board.event_entries, board.channel_views = [], ()
        self.availability.restore(fleet.availability.saved())
        self.tell("fleet", replace(fleet.view(), fleet="homelab"))

    def let_in(self, context: BrowserContext) -> None:
        """Sign the browser context in as the operator by posting the login form, without loading the page."""
        form = {"user": "operator", "password": PASSWORD}
        answer = context.request.post(self.url + "/login", form=form, max_redirects=0)
        assert answer.status == 303, answer.text()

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

"""What a script can do with a simulated fleet, and the transcript that results."""

from __future__ import annotations

import io
import math
import re
import textwrap
from abc import ABC, abstractmethod
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final, NamedTuple

from rich.console import Console

from sim.layouts import Layout
from sim.titles import title_faults
from vagus_controller.core.assessment.problem import ALERTING
from vagus_controller.core.engine import Engine
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.ctl.incident_tables import print_incident
from vagus_controller.models.records import IncidentView
from vagus_controller.models.views import FleetView
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.soak.schedule import TimedFault

MINUTE, HOUR, DAY = 60, 3600, 86_400
# Every story begins at this Unix time, a Tuesday at 03:00 UTC.
START: Final = datetime(2030, 3, 19, 3, tzinfo=UTC).timestamp()
# Marks a line of the transcript that fails the story's test.
WRONG: Final = "WRONG!"
_WIDTH: Final = 120
_MARGIN: Final = " " * 19
_DURATION: Final = re.compile(r"( [\d.]+ (s|min|h|d)\b)+")


class Moment(NamedTuple):
    """One step of the simulation. `has_incident` is true while an open incident has an ongoing problem."""

    at_s: float
    is_running: bool
    has_incident: bool


class Story(ABC):
    """A fleet that has been healthy until now. A subclass connects it to one of the simulations."""

    def __init__(self, layout: Layout) -> None:
        self.layout = layout
        # The last recorded state of each incident, as the controller's database would have it.
        self.incidents: dict[int, IncidentView] = {}
        self.messages: list[tuple[float, Notification]] = []
        self.moments: list[Moment] = []
        # The start and the end of each of the script's waits.
        self.waits: list[tuple[float, float]] = []
        self._settings: list[Callable[[Engine], object]] = []
        # Reading the page takes a tenth of the CPU time, and only the transcript needs it.
        self._reads_page = True
        self._lines: list[str] = []
        self._headline = ""
        self._day = 0

    # --- for scripts -------------------------------------------------------------------------------------------------

    def tell(self, text: str) -> None:
        """Write what really happens into the transcript."""
        self._write("EVENT", text)

    def begin(self, text: str, kind: str, *nodes: str) -> TimedFault:
        """Start a fault that lasts until `end`. An empty `text` leaves it out of the transcript."""
        if text:
            self.tell(text)
        fault = TimedFault(kind, nodes, round(self.elapsed_s), 0)
        self._begin(fault)
        return fault

    def end(self, text: str, *faults: TimedFault) -> None:
        if text:
            self.tell(text)
        for fault in faults:
            self._end(fault)

    def happen(self, text: str, kind: str, *nodes: str, seconds: int) -> None:
        """Play a fault from its start to its end."""
        fault = self.begin(text, kind, *nodes)
        self.wait(seconds)
        self.end("", fault)

    def wait(self, seconds: float) -> None:
        self.waits.append((self.elapsed_s, self.elapsed_s + seconds))
        self._run(seconds)

    def configure(self, apply: Callable[[Engine], object]) -> None:
        """Apply one of the owner's settings now, and whenever the controller starts, as the daemon does."""
        assert self.engine is not None
        self._settings.append(apply)
        apply(self.engine)

    def plan_restart(self, at_s: float, gap_s: int) -> None:
        """Let the controller stop cleanly at `at_s`, and start `gap_s` seconds later. The transcript omits the page."""
        stop = TimedFault("controller-stop", (), round(at_s), gap_s)
        self._at(at_s, lambda: self._begin(stop))
        self._at(at_s + gap_s, lambda: self._end(stop))
        self._reads_page = False

    @property
    @abstractmethod
    def elapsed_s(self) -> float:
        """The true time since `START`, whatever the controller's clock says."""

    @property
    @abstractmethod
    def engine(self) -> Engine | None:
        """The controller's core, or None while the controller does not run."""

    @property
    @abstractmethod
    def clocks(self) -> tuple[float, float]:
        """The controller's monotonic time and its wall-clock time."""

    # --- for the simulations -----------------------------------------------------------------------------------------

    @abstractmethod
    def _run(self, seconds: float) -> None: ...

    @abstractmethod
    def _at(self, elapsed_s: float, call: Callable[[], None]) -> None: ...

    @abstractmethod
    def _begin(self, fault: TimedFault) -> None: ...

    @abstractmethod
    def _end(self, fault: TimedFault) -> None: ...

    @abstractmethod
    def _wait_for_next_day(self, until_s: float) -> None: ...

    def _on_start(self, engine: Engine) -> None:
        for apply in self._settings:
            apply(engine)

    def _on_step(self) -> None:
        tracker = self.engine and self.engine.incidents.tracker
        live = () if tracker is None else tracker._correlation.live.values()
        has_incident = any(each.is_open and each.active_troubles() for each in live)
        self.moments.append(Moment(self.elapsed_s, tracker is not None, has_incident))
        if self._reads_page:
            self._read_page()

    def _read_message(self, message: Notification) -> None:
        self.messages.append((self.elapsed_s, message))
        self._write("MESSAGE", message.title, *message.text.splitlines())

    def _read_record(self, view: IncidentView) -> None:
        self.incidents[view.id] = view
        for fault in title_faults(view):
            self._write(WRONG, fault)

    def _read_page(self) -> None:
        """Write the page's headline, if more than a duration in it has changed."""
        engine, (now, wall) = self.engine, self.clocks
        if engine is None:
            headline = "(does not load)"
        else:
            head = EngineSnapshot(engine, now, at=wall, incidents=engine.incidents.tracker.briefs(now)).head
            _check_titles(head, is_large_fleet=engine.incidents.tracker.is_large_fleet)
            headline = f"{head.severity.value}: {head.summary}"
        if _DURATION.sub("", headline) != _DURATION.sub("", self._headline):
            self._headline = headline
            self._write("page", headline)

    # --- the transcript ----------------------------------------------------------------------------------------------

    def finish(self, summary: str, until_s: float = math.inf) -> str:
        """Wait for the next day, and return the transcript. A slow simulation may stop at `until_s` instead."""
        self.waits.append((self.elapsed_s, self.elapsed_s + MINUTE))
        self._wait_for_next_day(until_s)
        parts = (
            summary.strip(),
            textwrap.fill(_describe(self.layout), _WIDTH),
            "\n".join(self._lines),
            f"=== The next day. Messages: {len(self.messages)}. Incidents: {len(self.incidents)}. ===",
            *map(_print, self.final_incidents()),
        )
        return "\n\n".join(parts) + "\n"

    def final_incidents(self) -> list[IncidentView]:
        return [self._find_incident(number) for number in sorted(self.incidents)]

    def _find_incident(self, number: int) -> IncidentView:
        """Like the API, prefer the controller's memory to its database."""
        assert self.engine is not None, "The controller must run at the end of a story."
        try:
            return self.engine.incidents.tracker.find(number, self.clocks[0])
        except KeyError:
            return self.incidents[number]

    def _write(self, label: str, first: str, *more: str) -> None:
        moment = datetime.fromtimestamp(START + self.elapsed_s, UTC)
        if (day := (moment.date() - datetime.fromtimestamp(START, UTC).date()).days) != self._day:
            self._day = day
            self._lines.append(f"--- day {day + 1} ---")
        for indent, line in ((f"{moment:%H:%M:%S}  {label:<9}", first), *((_MARGIN, line) for line in more if line)):
            self._lines += textwrap.wrap(
                line, _WIDTH, initial_indent=indent, subsequent_indent=_MARGIN + "  ", break_on_hyphens=False
            )


def _check_titles(page: FleetView, *, is_large_fleet: bool) -> None:
    """Check that each alerting line of the page has its incident's title, unless it stands for several incidents."""
    titles = {each.id: each.title.lower().removesuffix(".") for each in page.incidents}
    for line in page.faults:
        is_shared = is_large_fleet and len(line.advice_by_node) > 2
        if line.incident is not None and line.severity in ALERTING and not is_shared:
            assert line.title.lower() == titles[line.incident], (line.title, titles[line.incident])


def _print(view: IncidentView) -> str:
    """Return what `vagusctl incident` prints."""
    out = io.StringIO()
    print_incident(Console(file=out, width=_WIDTH, color_system=None, _environ={}), view, verbose=True)
    return "\n".join(line.rstrip() for line in out.getvalue().strip().splitlines())


def _describe(layout: Layout) -> str:
    sites = "; ".join(f"{site}: {', '.join(layout.nodes_at(site))}" for site in dict.fromkeys(layout.sites.values()))
    names = "" if layout.is_named else " The owner has named no site."
    return f"Nodes: {sites}. Controller: {layout.host}. etcd: {', '.join(layout.etcd) or 'none'}.{names}"

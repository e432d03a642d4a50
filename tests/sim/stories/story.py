"""What a script can do with a simulated fleet, and the transcript that results."""

from __future__ import annotations

import io
import re
import textwrap
from abc import ABC, abstractmethod
from datetime import UTC, datetime
from typing import Final

from rich.console import Console

from sim.layouts import Layout
from vagus_controller.core.engine import Engine
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.ctl.incident_tables import print_incident
from vagus_controller.models.records import IncidentView
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.soak.schedule import TimedFault

MINUTE, HOUR, DAY = 60, 3600, 86_400
# Every story begins at this Unix time, a Tuesday at 03:00 UTC.
START: Final = datetime(2030, 3, 19, 3, tzinfo=UTC).timestamp()
_WIDTH: Final = 120
_MARGIN: Final = " " * 19
_DURATION: Final = re.compile(r"( [\d.]+ (s|min|h|d)\b)+")


class Story(ABC):
    """A fleet that has been healthy until now. A subclass connects it to one of the simulations."""

    def __init__(self, layout: Layout) -> None:
        self.layout = layout
        # The last recorded state of each incident, as the controller's database would have it.
        self.incidents: dict[int, IncidentView] = {}
        self._lines: list[str] = []
        self._headline = ""
        self._day = 0
        self._messages = 0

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

    @abstractmethod
    def wait(self, seconds: float) -> None: ...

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
    def _begin(self, fault: TimedFault) -> None: ...

    @abstractmethod
    def _end(self, fault: TimedFault) -> None: ...

    @abstractmethod
    def _wait_for_next_day(self) -> None: ...

    def _read_message(self, message: Notification) -> None:
        self._messages += 1
        self._write("MESSAGE", message.title, *message.text.splitlines())

    def _read_page(self) -> None:
        """Write the page's headline, if more than a duration in it has changed."""
        engine, (now, wall) = self.engine, self.clocks
        if engine is None:
            headline = "(does not load)"
        else:
            head = EngineSnapshot(engine, now, at=wall, incidents=engine.incidents.tracker.briefs(now)).head
            headline = f"{head.severity.value}: {head.summary}"
        if _DURATION.sub("", headline) != _DURATION.sub("", self._headline):
            self._headline = headline
            self._write("page", headline)

    # --- the transcript ----------------------------------------------------------------------------------------------

    def finish(self, summary: str) -> str:
        """Wait for the next day, and return the transcript."""
        self._wait_for_next_day()
        parts = (
            summary.strip(),
            textwrap.fill(_describe(self.layout), _WIDTH),
            "\n".join(self._lines),
            f"=== The next day. Messages: {self._messages}. Incidents: {len(self.incidents)}. ===",
            *map(self._read_incident, sorted(self.incidents)),
        )
        return "\n\n".join(parts) + "\n"

    def _read_incident(self, number: int) -> str:
        """Return what `vagusctl incident` prints. Like the API, prefer the controller's memory to its database."""
        assert self.engine is not None, "The controller must run at the end of a story."
        try:
            view = self.engine.incidents.tracker.find(number, self.clocks[0])
        except KeyError:
            view = self.incidents[number]
        out = io.StringIO()
        print_incident(Console(file=out, width=_WIDTH, color_system=None, _environ={}), view, verbose=True)
        return "\n".join(line.rstrip() for line in out.getvalue().strip().splitlines())

    def _write(self, label: str, first: str, *more: str) -> None:
        moment = datetime.fromtimestamp(START + self.elapsed_s, UTC)
        if (day := (moment.date() - datetime.fromtimestamp(START, UTC).date()).days) != self._day:
            self._day = day
            self._lines.append(f"--- day {day + 1} ---")
        for indent, line in ((f"{moment:%H:%M:%S}  {label:<9}", first), *((_MARGIN, line) for line in more if line)):
            self._lines += textwrap.wrap(
                line, _WIDTH, initial_indent=indent, subsequent_indent=_MARGIN + "  ", break_on_hyphens=False
            )


def _describe(layout: Layout) -> str:
    sites = "; ".join(f"{site}: {', '.join(layout.nodes_at(site))}" for site in dict.fromkeys(layout.sites.values()))
    names = "" if layout.is_named else " The owner has named no site."
    return f"Nodes: {sites}. Controller: {layout.host}. etcd: {', '.join(layout.etcd) or 'none'}.{names}"

"""Plays stories of hours or days on the fleet of `vagus_lab.offline.days`, whose machines can have faults."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from msgspec.structs import replace

from sim.layouts import Layout
from sim.stories.story import DAY, HOUR, START, Story
from vagus_agent.config import Config
from vagus_agent.uplink.batching import ReportTiming
from vagus_controller.core.engine import Engine
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import IncidentView
from vagus_lab.offline import modelled_fleet
from vagus_lab.offline.days import schedule
from vagus_lab.offline.days.fleet import _ScheduledFleet
from vagus_lab.offline.days.node import ScheduledNode
from vagus_lab.offline.modelled_agent import ModelledAgent
from vagus_lab.soak.schedule import TimedFault
from vagus_protocol.messages import Link, Report, System, Transport

# The controller has this long to learn the usual load of the nodes.
_WARM_UP_S = 2 * HOUR
_LAST_REPORT_S = 1
_KINDS = {*schedule.FAULTS, *schedule.PLANNED, *schedule.CONTROLLER_DOWN}


class LongStory(Story):
    """The kinds of fault are those of `vagus_lab.offline.days.schedule`.

    Time passes in long steps while nothing happens, so a message that is due long after an event can be five minutes
    late. The controller's own machine stays up and online, and the agents move no traffic by themselves.
    """

    def __init__(self, layout: Layout, folder: Path) -> None:
        super().__init__(layout)
        self.fleet = _StoryFleet(folder, self)
        self.fleet.run(_WARM_UP_S)
        self._read_page()

    @classmethod
    @contextmanager
    def started(cls, layout: Layout) -> Iterator[LongStory]:
        with (
            TemporaryDirectory() as folder,
            patch.object(modelled_fleet, "HUB", layout.host),
        ):
            yield cls(layout, Path(folder))

    def plan_restart(self, at_s: float, gap_s: int) -> None:
        # Real agents report every few seconds, so the controller has heard of the time before its stop.
        self._at(at_s - _LAST_REPORT_S, lambda: self.change(""))
        super().plan_restart(at_s, gap_s)

    def change(self, text: str) -> None:
        """Call this before a change that is no kind of fault, so that time passes in short steps again."""
        if text:
            self.tell(text)
        self.fleet._wake(TimedFault("", self.layout.nodes, 0, 0))

    def acknowledge(self) -> None:
        self.tell("The owner acknowledges the open incidents.")
        self.fleet._begin(TimedFault(schedule.ACKNOWLEDGE, (), 0, 0))

    @property
    def elapsed_s(self) -> float:
        return self.fleet.now - _WARM_UP_S

    @property
    def engine(self) -> Engine | None:
        return self.fleet.engine if self.fleet._is_running else None

    @property
    def clocks(self) -> tuple[float, float]:
        return self.fleet.now, self.fleet.wall

    def _run(self, seconds: float) -> None:
        self.fleet.run(seconds)

    def _at(self, elapsed_s: float, call: Callable[[], None]) -> None:
        self.fleet.after(elapsed_s - self.elapsed_s, call)

    def _begin(self, fault: TimedFault) -> None:
        assert fault.kind in _KINDS, f"The kinds of fault are {sorted(_KINDS)}."
        self.fleet._wake(fault)
        self.fleet._active.append(fault)
        self.fleet._apply(fault)

    def _end(self, fault: TimedFault) -> None:
        self.fleet._end(fault)

    def _wait_for_next_day(self, until_s: float) -> None:
        self._run(min(DAY, max(until_s - self.elapsed_s, HOUR)))


class _StoryFleet(_ScheduledFleet):
    def __init__(self, folder: Path, story: LongStory) -> None:
        self._story = story
        self.layout = layout = story.layout
        others = {"": [node for node in layout.nodes if node != layout.host]}
        super().__init__(folder, schedule.Scenario(others, (), 0, fails_over=True, etcd=layout.etcd))

    @property
    def wall(self) -> float:
        return START - _WARM_UP_S + self.now

    def join(self, name: str, site: str, *, monitor_only: bool = True) -> ModelledAgent:
        return super().join(name, self.layout.sites[name] * self.layout.is_named, monitor_only=monitor_only)

    def _new_agent(self, config: Config, key: bytes) -> ScheduledNode:
        return _StoryNode(self, config, key)

    def _run_controller(self, period_s: float) -> None:
        super()._run_controller(period_s)
        if self.now > _WARM_UP_S:
            self._story._on_step()

    def _restore(self, saved: bytes) -> None:
        self._story._on_start(self.engine)
        super()._restore(saved)
        self._state.restore_evidence(self._boot)

    @property
    def _boot(self) -> str:
        host = self.agents.get(self.layout.host)
        return host.boot_id if host is not None and host.has_power else ""

    def _stop_controller(self, *, is_clean: bool) -> None:
        if is_clean:
            self._state.save_evidence(self._boot)
        super()._stop_controller(is_clean=is_clean)

    def notify(self, notifications: Sequence[Notification]) -> list[Notification]:
        for each in notifications:
            self._story._read_message(each)
        return super().notify(notifications)

    def incident(self, incident: IncidentView) -> None:
        self._story._read_record(incident)
        super().incident(incident)


class _StoryNode(ScheduledNode):
    """A node that reaches its neighbours over their LAN."""

    _world: _StoryFleet
    complete_report: Callable[[Report], Report] = staticmethod(lambda report: report)

    def _next_report(self, system: System, timing: ReportTiming) -> Report:
        return self.complete_report(super()._next_report(system, timing))

    def _describe(self, peer: str, path: str) -> Link:
        link, sites = super()._describe(peer, path), self._world.layout.sites
        if link.rtt_s is None or sites[peer] != sites[self.name]:
            return link
        return replace(link, transport=Transport.LAN, rtt_s=link.rtt_s / 50)

"""Plays stories of minutes on the fleet of `sim.storms`, whose agents probe and move traffic with their real code."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from msgspec.structs import replace

from sim import settings
from sim.controller import SimController
from sim.layouts import Layout
from sim.stories.story import DAY, MINUTE, START, Story
from sim.storms import StormFleet
from vagus_controller.config import Channel, Config
from vagus_controller.core.engine import Engine
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.maintenance.fleet_settings import FleetOptions, new_settings
from vagus_controller.models.records import IncidentView
from vagus_controller.settings.loader import load
from vagus_lab.offline import messages as build
from vagus_lab.soak.schedule import LINE_DOWN, POWERED_OFF, TimedFault, nodes_with
from vagus_protocol.messages import Report

# A clean stop of the controller. The other kinds are those of the storms.
CONTROLLER_STOP: Final = "controller-stop"
# A server fails while the line works: the name server of the given nodes, Tailscale's coordination server, or the
# server of the owner's channel.
DNS_DOWN, COORDINATION_DOWN, CHANNEL_DOWN = "dns-down", "coordination-down", "channel-down"
_KINDS: Final = {CONTROLLER_STOP, LINE_DOWN, DNS_DOWN, COORDINATION_DOWN, CHANNEL_DOWN}
# Seconds until a node's next lookup works again, and until its tailscaled has reconnected.
_DNS_BACK_S, _COORDINATION_BACK_S = 10.0, 30.0
# A machine's uptime when its agent starts.
_BOOT_S: Final = 15.0
# The fleet runs on until all is well, but only for so long. The rest of the day is skipped.
_AFTERMATH_S: Final = (MINUTE, 15 * MINUTE)
SKIP_S: Final = 5 * MINUTE


class NetworkStory(Story):
    """`fleet` has the methods of `sim.faults.Faults`. A story costs about a second of CPU time for five minutes.

    The kinds of fault are the constants above and those of `Layout.fault_choices`.
    """

    def __init__(self, layout: Layout) -> None:
        super().__init__(layout)
        self.fleet = fleet = _StoryFleet(layout, self)
        self._kinds = _KINDS | {choice.kind for choice in layout.fault_choices()}
        self._skipped_s = 0.0
        fleet.controller._config = _config_from_setup(layout.host)
        fleet.controller.on_start = self._on_start
        fleet.controller.set_clock(START - fleet.warm_up_s - fleet.controller.clocks[1])
        fleet._apply_faults()
        fleet.scheduler.run(fleet.warm_up_s)
        self._read_page()

    @classmethod
    @contextmanager
    def started(cls, layout: Layout) -> Iterator[NetworkStory]:
        yield cls(layout)

    def _run(self, seconds: float) -> None:
        scheduler = self.fleet.scheduler
        until = scheduler.now + seconds
        while scheduler.now < until:
            scheduler.run(min(scheduler.now + 1, until))
            self._on_step()

    def _at(self, elapsed_s: float, call: Callable[[], None]) -> None:
        self.fleet.scheduler.at(self.fleet.warm_up_s + elapsed_s, call)

    def acknowledge(self, incident: int) -> None:
        assert self.engine is not None
        self.tell(f"The owner acknowledges incident {incident}.")
        self.engine.incidents.acknowledge(incident, *self.clocks, who="owner")

    def set_clock(self, text: str) -> None:
        """Correct the clocks of all machines that stood still without power."""
        if text:
            self.tell(text)
        self.fleet.controller.correct_clock(self.fleet.clock_behind_s[self.layout.host])
        self.fleet.clock_behind_s.clear()

    def read_events(self, subject: str) -> None:
        """Write the subject's events since the story began into the transcript, except those about its verdicts."""
        events = [each for each in self.fleet.controller.events if each.subject == subject and each.at >= START]
        self._write("EVENTS", f"{subject} has {len(events)}:", *(f"{each.kind}: {each.text}" for each in events))

    @property
    def elapsed_s(self) -> float:
        return self.fleet._now + self._skipped_s

    @property
    def engine(self) -> Engine | None:
        return self.fleet.controller.engine

    @property
    def clocks(self) -> tuple[float, float]:
        now, wall = self.fleet.controller.clocks
        return now + self._skipped_s, wall + self._skipped_s

    def _begin(self, fault: TimedFault) -> None:
        assert fault.kind in self._kinds, f"The kinds of fault are {sorted(self._kinds)}."
        if fault.kind == CONTROLLER_STOP:
            self.fleet.controller.prepare_to_stop()
        self.fleet._inject(_as_in_storms(fault))

    def _end(self, fault: TimedFault) -> None:
        self.fleet._repair(_as_in_storms(fault))

    def _wait_for_next_day(self, until_s: float) -> None:
        shortest_s, longest_s = _AFTERMATH_S
        until = self.elapsed_s + longest_s
        self._run(shortest_s)
        self._read_page()
        while self.elapsed_s < until and not self._headline.startswith("ok:"):
            self._run(10)
            self._read_page()
        self._run(MINUTE)
        while self._skipped_s < DAY:
            self._skipped_s += SKIP_S
            self.fleet.controller.advance_incidents(self._skipped_s)


class _StoryFleet(StormFleet):
    def __init__(self, layout: Layout, story: Story) -> None:
        self._story = story
        self._booted_at = dict.fromkeys(layout.nodes, -9.0 * DAY)
        self.clock_behind_s: Counter[str] = Counter()
        self.overloaded: set[str] = set()
        self._dns_back_at: dict[str, float] = {}
        self._coordination_back_at: dict[str, float] = {}
        super().__init__(0, layout, rng=_SteadyRandom())
        for agent in self.agents.values():
            agent.complete_report = partial(self._with_machine, agent.complete_report)

    def _with_machine(self, complete: Callable[[Report], Report], report: Report) -> Report:
        system = build.system(uptime_s=self._now - self._booted_at[report.node])
        if report.node in self.overloaded:
            report = replace(report, lag_s=2.0)
        return replace(
            complete(report), system=system, clock=round(START + self._now) - self.clock_behind_s[report.node]
        )

    def _with_internet(self, no_dns_s: float, report: Report) -> Report:
        """Add the failures of single servers, and the time that a node needs to recover."""
        report, node, now = super()._with_internet(no_dns_s, report), report.node, self._now
        assert report.tailscale is not None
        if not report.dns or node in nodes_with(self._active, DNS_DOWN):
            self._dns_back_at[node] = now + _DNS_BACK_S
        if report.tailscale.offline or self._has(COORDINATION_DOWN):
            self._coordination_back_at[node] = now + _COORDINATION_BACK_S
        tailscale = replace(report.tailscale, offline=now < self._coordination_back_at.get(node, now))
        return replace(report, dns=now >= self._dns_back_at.get(node, now), tailscale=tailscale)

    def _connect_channel(self, *, is_online: bool) -> None:
        self.controller.set_online(is_online and not self._has(CHANNEL_DOWN), resolves=is_online)

    def _has(self, kind: str) -> bool:
        return any(fault.kind == kind for fault in self._active)

    def _repair(self, fault: TimedFault) -> None:
        self._booted_at |= dict.fromkeys(nodes_with([fault], POWERED_OFF), self._now - _BOOT_S)
        super()._repair(fault)

    def _record_incident(self, _: SimController, view: IncidentView) -> None:
        self._story._read_record(view)

    def _record_notification(self, _: SimController, sent: Notification, *, is_delivered: bool = True) -> None:
        if is_delivered:
            self._story._read_message(sent)


class _SteadyRandom(random.Random):
    """Keeps the times in a transcript as they are when a change to the product adds or removes an MQTT message.

    With one stream of numbers, that would shift every later delay. Here, short delays have their mean, and each range
    of longer delays has its own stream.
    """

    def __init__(self) -> None:
        super().__init__(0)
        self._streams: dict[tuple[float, float], random.Random] = {}

    def random(self) -> float:
        return 0.5

    def uniform(self, a: float, b: float) -> float:
        if b - a < 1:
            return (a + b) / 2
        return self._streams.setdefault((a, b), random.Random(f"{a} {b}")).uniform(a, b)


def _as_in_storms(fault: TimedFault) -> TimedFault:
    return fault._replace(kind="controller-kill") if fault.kind == CONTROLLER_STOP else fault


def _config_from_setup(host: str) -> Config:
    """Return the settings that `vagus-controller setup` writes, with one channel."""
    with TemporaryDirectory() as folder:
        file = Path(folder, "controller.toml")
        file.write_text(new_settings(FleetOptions(settings.FLEET, "203.0.113.7", keep_addresses=True), [], set(), host))
        config = load(file)
    return replace(config, notify=replace(config.notify, channel=(Channel(name="owner"),)))

"""Test helpers for incidents and their notifications, in virtual time."""

from __future__ import annotations

from typing import Any

import msgspec

from vagus_controller.config import Channel, Notify, Window
from vagus_controller.core.detect.verdict import Facts, Verdict
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.incidents.notifications import Notice, Notices, Saved
from vagus_controller.models.records import Severity
from vagus_lab.offline.incidents import TICK_S, IncidentWorld, coded

FOUR = {"austin": ("austin-1",), "tokyo": ("tokyo-1", "tokyo-2"), "berlin": ("berlin-1",)}
# A Sunday, 12:00 UTC.
NOON = 1_899_979_200.0


def channel(name: str = "ops", **changes: Any) -> Channel:
    return Channel(name=name, url="json://127.0.0.1", **changes)


class Desk:
    """Turns an `IncidentWorld`'s incidents into notifications. `wall` is the wall-clock time at the start."""

    def __init__(
        self,
        *channels: Channel,
        windows: tuple[Window, ...] = (),
        wall: float = NOON,
        world: IncidentWorld | None = None,
    ) -> None:
        self.world = world or IncidentWorld(FOUR)
        self.channels = channels or (channel(),)
        self.windows = windows
        self.ahead = wall - self.world.now
        self.leads = True
        self.epoch = 1
        self.told: list[Notice] = []
        # A wording-independent summary of each notice in `told`: its type and its `coded` incident.
        self.found: list[str] = []
        self.notices = self.life()

    def life(self) -> Notices:
        settings = Notify(channel=self.channels)
        where = self.world.site_of
        return Notices(
            settings, Windows(self.windows), lambda node: where.get(node, ""), "harbour", "https://v.example"
        )

    def run(self, seconds: float) -> list[Notice]:
        before = len(self.told)
        for _ in range(round(seconds / TICK_S)):
            changed = self.world.tick()
            now = self.world.now
            notices = self.notices.tick(changed, now, now + self.ahead, leads=self.leads)
            self.told += notices
            self.found += [f"{each.what}: {coded(self.world.incidents.find(each.incident, now))}" for each in notices]
        return self.told[before:]

    def skip(self, seconds: float) -> list[Notice]:
        """Let time pass in long steps, while every verdict stays as it is."""
        before = len(self.told)
        for _ in range(round(seconds / 10.0)):
            self.world.world.pass_time(10.0)
            now, wall = self.world.now, self.world.now + self.ahead
            self.told += self.notices.tick(
                self.world.incidents.tick(now, wall), now, wall, leads=self.leads, epoch=self.epoch
            )
        return self.told[before:]

    def hear(self, seconds: float) -> list[str]:
        """Run for `seconds` and return the summaries of the new notices, leaving out resolutions."""
        before = len(self.found)
        self.run(seconds)
        return [each for each in self.found[before:] if not each.startswith("over: ")]

    def restart(self) -> None:
        saved = msgspec.json.decode(msgspec.json.encode(self.notices.saved(self.world.now)), type=Saved)
        self.world.restart()
        self.notices = self.life()
        self.notices.restore(saved, self.world.incidents.every(self.world.now), self.world.now)


class Feed(Desk):
    """A `Desk` that takes verdicts from the test instead of the detectors, so that days pass quickly."""

    run = Desk.skip

    def say(
        self, kind: Any, subject: str, state: str, severity: Severity = Severity.WARNING, facts: Facts | None = None
    ) -> None:
        self.world.incidents.verdicts(
            [Verdict(kind, subject, state, severity, "", (), self.world.now, facts or Facts())]
        )

    def restart(self) -> None:
        super().restart()
        self.epoch += 1
        self.say("controller", self.world.config.name, "connected", Severity.OK)


def whats(notices: list[Notice]) -> list[str]:
    return [notice.what for notice in notices]

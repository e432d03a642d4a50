"""Runs the controller's real incident and notification logic as the daemon does, but without threads."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Protocol

import msgspec

from sim.engine import Process
from vagus_controller.config import Config
from vagus_controller.core.engine import Brain
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.core.incidents.notifications import Notice, Notices, Saved
from vagus_controller.models.records import IncidentView


class Reader(Protocol):
    """Receives a simulated controller's incidents and notifications."""

    def incident(self, view: IncidentView) -> None:
        """Handle a new or changed incident."""

    def notice(self, notice: Notice) -> None: ...


class Disk(msgspec.Struct):
    incidents: msgspec.Raw = msgspec.Raw(b"[]")
    notices: Saved = msgspec.field(default_factory=Saved)
    unsent: list[Notice] = []
    # The last incident number. It may lag behind, because the real store writes its rows later.
    number: int = 0


class IncidentService:
    """The incident service for one run of a controller. `keep` is called with the bytes to save to disk."""

    def __init__(
        self,
        process: Process,
        config: Config,
        brain: Brain,
        disk: bytes,
        keep: Callable[[bytes], None],
        reader: Reader,
        rng: random.Random,
    ) -> None:
        self.incidents = Incidents(
            brain.fleet, brain.failover, brain.members, self._take_number, brain.drills.unfit, brain.quorum.missing
        )
        self._process, self._brain, self._keep, self._reader, self._rng = process, brain, keep, reader, rng
        self._notices = Notices(config.notify, brain.failover.windows, lambda _: "", config.fleet, "")
        self._unsent: list[Notice] = []
        self._number = self._number_on_disk = 0
        if disk:
            now = process.now
            kept = msgspec.json.decode(disk, type=Disk)
            damage = self.incidents.restore(bytes(kept.incidents), now)
            assert not damage, damage
            self._notices.restore(kept.notices, self.incidents.every(now), now)
            self._number = self._number_on_disk = kept.number
            self._unsent = kept.unsent
            self._send(kept.unsent)

    def tick(self, now: float, wall: float) -> None:
        changed = self.incidents.tick(now, wall)
        for view in changed:
            self._reader.incident(view)
        leadership, epoch = self._brain.leadership, self._notices.epoch
        notices = self._notices.tick(changed, now, wall, leads=leadership.leads, epoch=leadership.epoch)
        self._unsent += notices
        if changed or notices or epoch != self._notices.epoch:
            self._save(now)
        self._send(notices)

    def flush(self) -> None:
        while self._unsent:
            self._sent()

    def _send(self, notices: list[Notice]) -> None:
        """Send saved notices after a network delay. If the controller crashes first, its next run sends them."""
        for _ in notices:
            self._process.after(self._rng.uniform(0.01, 0.5), self._sent)

    def _sent(self) -> None:
        """Deliver the oldest unsent notice, because a channel sends in order."""
        if self._unsent:
            self._reader.notice(self._unsent.pop(0))
            self._save(self._process.now)

    def _save(self, now: float) -> None:
        saved = Disk(
            incidents=msgspec.Raw(self.incidents.saved(now)),
            notices=self._notices.saved(now, final=False),
            unsent=self._unsent,
            number=self._number_on_disk,
        )
        self._number_on_disk = self._number
        self._keep(msgspec.json.encode(saved))

    def _take_number(self, above: int) -> int:
        self._number = max(self._number, above) + 1
        return self._number

"""Runs the controller's real incident and notification logic as the daemon does, but without threads."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Protocol

import msgspec

from sim.scheduler import SimProcess
from vagus_controller.config import Config
from vagus_controller.core.engine import Engine
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.core.incidents.notifications import Notification, NotificationPolicy, NotificationState
from vagus_controller.models.records import IncidentView


class IncidentObserver(Protocol):
    """Receives a simulated controller's incidents and notifications."""

    def incident(self, view: IncidentView) -> None:
        """Handle a new or changed incident."""

    def notification(self, notification: Notification) -> None: ...


class IncidentDisk(msgspec.Struct):
    incidents: msgspec.Raw = msgspec.Raw(b"[]")
    notices: NotificationState = msgspec.field(default_factory=NotificationState)
    unsent: list[Notification] = []
    # The last incident number. It may lag behind, because the real store writes its rows later.
    number: int = 0


class SimIncidentService:
    """The incident service for one run of a controller. `write_disk` is called with the bytes to save to disk."""

    def __init__(
        self,
        process: SimProcess,
        config: Config,
        engine: Engine,
        disk: bytes,
        write_disk: Callable[[bytes], None],
        observer: IncidentObserver,
        rng: random.Random,
    ) -> None:
        self.incidents = Incidents(
            engine.fleet, engine.failover, engine.members, self._next_number, engine.drills.unfit, engine.quorum.missing
        )
        self._process, self._engine, self._write_disk, self._observer, self._rng = (
            process,
            engine,
            write_disk,
            observer,
            rng,
        )
        self._notifier = NotificationPolicy(config.notify, engine.failover.windows, lambda _: "", config.fleet, "")
        self._unsent: list[Notification] = []
        self._number = self._number_on_disk = 0
        if disk:
            now = process.now
            stored = msgspec.json.decode(disk, type=IncidentDisk)
            damage = self.incidents.restore(bytes(stored.incidents), now)
            assert not damage, damage
            self._notifier.restore(stored.notices, self.incidents.reports(now), now)
            self._number = self._number_on_disk = stored.number
            self._unsent = stored.unsent
            self._send(stored.unsent)

    def tick(self, now: float, wall: float) -> None:
        changed = self.incidents.tick(now, wall)
        for view in changed:
            self._observer.incident(view)
        leadership, epoch = self._engine.leadership, self._notifier.epoch
        notifications = self._notifier.tick(changed, now, wall, leads=leadership.leads, epoch=leadership.epoch)
        self._unsent += notifications
        if changed or notifications or epoch != self._notifier.epoch:
            self._save(now)
        self._send(notifications)

    def flush(self) -> None:
        while self._unsent:
            self._deliver_next()

    def _send(self, notifications: list[Notification]) -> None:
        """Send saved notices after a network delay. If the controller crashes first, its next run sends them."""
        for _ in notifications:
            self._process.after(self._rng.uniform(0.01, 0.5), self._deliver_next)

    def _deliver_next(self) -> None:
        """Deliver the oldest unsent notice, because a channel sends in order."""
        if self._unsent:
            self._observer.notification(self._unsent.pop(0))
            self._save(self._process.now)

    def _save(self, now: float) -> None:
        saved = IncidentDisk(
            incidents=msgspec.Raw(self.incidents.dump_state(now)),
            notices=self._notifier.snapshot(now, final=False),
            unsent=self._unsent,
            number=self._number_on_disk,
        )
        self._number_on_disk = self._number
        self._write_disk(msgspec.json.encode(saved))

    def _next_number(self, above: int) -> int:
        self._number = max(self._number, above) + 1
        return self._number

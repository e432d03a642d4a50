"""Saves and restores the engine's state, the availability history and the guide, each under its own key."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from pickle import PicklingError
from time import monotonic
from typing import Final

import msgspec

from vagus_controller.core.checks.pushes import SavedPushes
from vagus_controller.core.engine import Engine
from vagus_controller.core.moves.plans import OPEN
from vagus_controller.history import evidence, incident_parts
from vagus_controller.history.availability import Availability
from vagus_controller.history.open_faults import OpenFaults
from vagus_controller.history.saved_uptime import SavedUptime
from vagus_controller.history.store import HistoryStore
from vagus_controller.history.uptime import Uptime
from vagus_controller.views.guide import Guide
from vagus_protocol.tolerance import from_later_json

log = logging.getLogger("vagus")

_BASELINE_SAVE_INTERVAL_S: Final = 600.0
# While many nodes join, the known machines are saved at most once in this many seconds.
_JOIN_SAVE_INTERVAL_S: Final = 10.0
# News about the jobs of push checks is saved at most once in this many seconds.
_PUSH_SAVE_INTERVAL_S: Final = 5.0


class StatePersistence:
    def __init__(
        self, store: HistoryStore, engine: Engine, availability: Availability, clock: Callable[[], float] = monotonic
    ) -> None:
        self._clock = clock
        self._store = store
        self._engine = engine
        self.check_uptime = Uptime()
        self._uptime = SavedUptime(store, availability, self.check_uptime)
        self._faults = OpenFaults(engine.machines, engine.certificates)
        self.guide = Guide(partial(store.save_state, "guide"))
        self._baselines_due = self._clock() + _BASELINE_SAVE_INTERVAL_S
        self._joined_saved, self._joined_due = 0, 0.0
        self._pushes_saved, self._pushes_due = 0, 0.0

    def restore(self, ran_at: float | None = None) -> None:
        """Restore the state that the controller saved before it stopped. Log and skip any part that is corrupt.

        `ran_at` is the last Unix time at which the controller is known to have been running.
        """
        load, engine = self._store.load_state, self._engine
        self.guide.restore(load("guide"), first_start=load("controller") is None)
        if (saved := self._load_incidents()) is not None and (error := engine.incidents.restore(saved, self._clock())):
            self._skip("the saved incidents are corrupt (%s): ongoing ones will be reopened", error)
        if (saved := load("controller")) is not None and (error := engine.restore(saved, self._clock(), ran_at)):
            self._skip("the saved state is corrupt (%s): starting from the broker's retained messages", error)
        engine.interrupted.add(self._store.open_entries(OPEN))
        if (saved := load("load")) is not None and (error := engine.load.restore(saved, self._clock())):
            self._skip("load baselines are corrupt (%s): relearning them", error)
        if (saved := load("health")) is not None and (error := engine.machines.restore(saved, self._clock())):
            self._skip("the history of disks and CPU jobs is corrupt (%s): relearning it", error)
        if (saved := load("faults")) is not None and (error := self._faults.restore(saved, self._clock())):
            self._skip("the saved faults of machines and certificates are corrupt (%s): finding them again", error)
        self._uptime.restore(self._skip)
        try:
            engine.checks.pushes.restore(from_later_json(load("pushes") or b"{}", SavedPushes))
        except msgspec.MsgspecError as damage:
            self._skip("the saved runs of push checks are corrupt (%s): waiting for their next pushes", damage)

    def restore_evidence(self, boot: str) -> None:
        """Call this after `restore`, to let the detectors continue after a quick restart. `boot` is the boot ID."""
        if saved := self._store.load_state("evidence"):
            self._store.save_state("evidence", b"")
            if evidence.restore(self._engine, saved, boot, self._clock()):
                log.info("continuing with the evidence from before the restart")

    def save_evidence(self, boot: str) -> None:
        """Call this only when the controller stops."""
        try:
            self._store.save_state("evidence", evidence.dump(self._engine, boot, self._clock()))
        except (PicklingError, AttributeError, TypeError):
            log.exception("the detectors' evidence cannot be saved: they will start afresh")

    def _skip(self, message: str, detail: object) -> None:
        log.error(message, detail)
        self._store.report_damage(message)

    def _load_incidents(self) -> bytes | None:
        if (head := self._store.load_state("incidents")) is None:
            return None
        state, missing = incident_parts.join(head, self._store.load_parts("incidents"))
        if missing:
            self._skip("%d parts of the saved incidents are corrupt: ongoing incidents will be reopened", missing)
        return state

    def save_engine(self) -> None:
        self._store.save_state("controller", self._engine.dump_state(self._clock()))

    def save_incidents(self, state: bytes) -> None:
        # Save the open faults now too. Otherwise a power cut could keep an incident but lose its fault, and the next
        # start would announce a recovery.
        if self._faults.has_changed():
            self._store.save_state("faults", self._faults.dump_state(self._clock()))
        if self._engine.checks.pushes.news != self._pushes_saved:
            self._save_pushes(self._clock())
        if self._engine.load.has_unsaved_news:
            self._store.save_state("load", self._engine.load.dump_state(self._clock()))
        self._store.save_state("incidents", state, incident_parts.split)

    def wait_for_incidents(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` for the incident state to reach the disk. Return True if the state is on disk."""
        return self._store.wait_for_state("incidents", timeout_s)

    def save_baselines(self, now: float) -> None:
        """Save each node's usual load and disk usage, and the availability totals.

        They change constantly, so they are saved apart from the other state, and less often.
        """
        self._baselines_due = now + _BASELINE_SAVE_INTERVAL_S
        self._store.save_state("load", self._engine.load.dump_state(now))
        self._store.save_state("health", self._engine.machines.dump_state(now))
        self._store.save_state("faults", self._faults.dump_state(now))
        self._uptime.save_all(now)
        self._save_pushes(now)

    def _save_pushes(self, now: float) -> None:
        """A crash can lose the later pushes, but the time since this save then counts as unseen."""
        pushes = self._engine.checks.pushes
        self._pushes_saved, self._pushes_due = pushes.news, now + _PUSH_SAVE_INTERVAL_S
        if (snapshot := pushes.snapshot()).jobs:
            self._store.save_state("pushes", msgspec.json.encode(snapshot))

    def tick(self, now: float) -> None:
        if now >= self._baselines_due:
            self.save_baselines(now)
        self._uptime.tick(now)
        if self._engine.checks.pushes.news != self._pushes_saved and now >= self._pushes_due:
            self._save_pushes(now)
        machines = self._engine.machines
        if machines.joined != self._joined_saved and now >= self._joined_due:
            # After a crash, an unsaved node would count as joining again, and its faults would wait for each other.
            self._joined_saved, self._joined_due = machines.joined, now + _JOIN_SAVE_INTERVAL_S
            self._store.save_state("health", machines.dump_state(now))

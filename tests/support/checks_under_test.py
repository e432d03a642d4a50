"""The parts of a controller that store and list checks, around an engine that runs in virtual time."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from support.settings_under_test import make_settings_store
from vagus_controller.checks.editor import CheckEditor
from vagus_controller.checks.listing import CheckListing
from vagus_controller.checks.store import CheckStore
from vagus_controller.core.engine import Engine
from vagus_controller.history.uptime import Uptime


class CheckParts:
    def __init__(self, folder: Path, engine: Engine, now: Callable[[], float], clock: Callable[[], float]) -> None:
        self.store = CheckStore(folder, engine.checks.set, clock)
        self.store.read()
        self.store.secret.read()
        self.store.send_orders()
        self.uptime = Uptime()
        self.listing = CheckListing(engine, self.store, self.uptime, now, clock)
        self.settings = make_settings_store(folder)
        self.editor = CheckEditor(engine, self.store, self.settings, self.uptime, now)

"""Reloads the settings file while the controller runs."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

from vagus_controller.models.records import Severity
from vagus_controller.settings import reload
from vagus_controller.settings.loader import ConfigError, load
from vagus_controller.settings.store import SettingsStore

log = logging.getLogger("vagus")


async def reload_settings(file: Path, settings: SettingsStore, record_event: Callable[[str, Severity], None]) -> None:
    """Apply every setting in `file` that needs no restart. If the file has an error, apply nothing."""
    try:
        loaded = await asyncio.to_thread(load, file, files=True)
    except ConfigError as error:
        for problem in error.errors:
            log.error("%s", problem)
        record_event(f"reload failed, keeping the old configuration: {error.brief}", Severity.WARNING)
        return
    plan = reload.plan(settings.file_config, loaded)
    settings.reload(plan.config)
    if plan.needs_restart:
        record_event(f"restart required to apply: {', '.join(plan.needs_restart)}", Severity.WARNING)
    changes = ", ".join(plan.changed) or "nothing that can be applied without a restart"
    record_event(f"configuration reloaded; changed: {changes}", Severity.INFO)

"""Builds a `SettingsKeeper` (the settings made on the web page or with vagusctl) for an application under test."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

from door import no_audit
from vagus_controller.config import Config, Mqtt
from vagus_controller.settings.store import SettingsKeeper

FILED = Config(fleet="harbour", name="brain-1", mqtt=Mqtt(brokers=()), fleet_key_file="/k")


def keeper(
    directory: Path,
    audit: Callable[..., object] = no_audit,
    filed: Config = FILED,
    apply: Callable[[Config], None] = no_audit,
    standing: Callable[[], str] = str,
) -> SettingsKeeper:
    found = SettingsKeeper(directory, filed, apply, audit, time.time, standing)
    found.read()
    return found

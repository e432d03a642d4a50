"""Builds a `SettingsStore` (the settings made on the web page or with vagusctl) for an application under test."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

from support.accounts_under_test import no_audit
from vagus_controller.config import Config, MqttConfig
from vagus_controller.settings.store import SettingsStore

FILE_CONFIG = Config(fleet="harbour", name="brain-1", mqtt=MqttConfig(brokers=()), fleet_key_file="/k")


def make_settings_store(
    directory: Path,
    audit: Callable[..., object] = no_audit,
    file_config: Config = FILE_CONFIG,
    apply: Callable[[Config], None] = no_audit,
    standby_reason: Callable[[], str] = str,
    clock: Callable[[], float] = time.time,
) -> SettingsStore:
    store = SettingsStore(directory, file_config, apply, lambda *entry, **_: audit(*entry), clock, standby_reason)
    store.read()
    return store

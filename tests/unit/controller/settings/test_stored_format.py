"""Tests that settings.json keeps working if a newer release wrote it, or if one of its entries is invalid."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from support.settings_under_test import make_settings_store
from vagus_controller.config import Channel, HealthRule, HeartbeatConfig, Threshold, Window
from vagus_controller.settings.store import SETTINGS_FILE, URLS_DIRECTORY, SettingsStore

ALL = {"channels": 2, "health": 2, "thresholds": 2, "windows": 2, "mutes": 2, "heartbeat": 1}
CURRENT = ("kept", -1, "additions")


async def fill(store: SettingsStore) -> None:
    for name in "ab":
        await store.add_channel(Channel(name=name, url="json://127.0.0.1:9/x", wait_s=5), who="ines")
        await store.set_health_rule(HealthRule(name=f"{name}.service"), who="ines")
        await store.set_threshold(Threshold(scope="node", target=name, disk_used=0.5), who="ines")
        await store.add_window(Window(at="sun 02:00-04:00", reason=name), who="ines")
        await store.mute("node", name, 3600, who="ines")
    await store.set_heartbeat(HeartbeatConfig(url="http://127.0.0.1:9/x"), who="ines")


def edited_store(folder: Path, path: tuple[Any, ...], value: Any) -> SettingsStore:
    """Return a store whose file has two entries of each kind, and `value` at `path`."""
    asyncio.run(fill(make_settings_store(folder)))
    document = parent = json.loads((folder / SETTINGS_FILE).read_text())
    for key in path[:-1]:
        parent = parent[key]
    parent[path[-1]] = value
    (folder / SETTINGS_FILE).write_text(json.dumps(document))
    return make_settings_store(folder)


def counts(store: SettingsStore) -> dict[str, int]:
    config = store.config
    heartbeats = [config.heartbeat] if config.heartbeat else []
    entries = (config.notify.channel, config.health, config.thresholds, store.windows(), store.mutes, heartbeats)
    return dict(zip(ALL, map(len, entries), strict=True))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "value", "lost"),
    [
        ((*CURRENT, "groups"), [], ""),
        ((*CURRENT, "channels", 0, "loud"), True, ""),
        ((*CURRENT, "channels", 0, "kinds"), ["link", "weather"], ""),
        ((*CURRENT, "channels", 0, "quiet"), ["at full moon"], ""),
        ((*CURRENT, "channels", 0, "name"), None, "channels"),
        ((*CURRENT, "channels", 0), 7, "channels"),
        ((*CURRENT, "heartbeat", "interval_s"), "often", ""),
        ((*CURRENT, "thresholds", 0, "humidity"), 0.5, ""),
        ((*CURRENT, "thresholds", 0, "scope"), "group", "thresholds"),
        ((*CURRENT, "health", 0, "action"), "restart", "health"),
        ((*CURRENT, "windows", "4", "at"), "at full moon", "windows"),
        ((*CURRENT, "windows", "next"), {}, ""),
        (("mutes", 0, "scope"), "group", "mutes"),
        (("kept", -1), "nonsense", "heartbeat"),
    ],
    ids=str,
)
def test_unknown_or_invalid_part_is_reported_and_costs_at_most_one_entry(
    tmp_path: Path, path: tuple[Any, ...], value: Any, lost: str
) -> None:
    store = edited_store(tmp_path, path, value)
    assert counts(store) == {kind: count - (kind == lost) for kind, count in ALL.items()}
    assert (len(store.notes), store.problems) == (1, [])
    assert {channel.wait_s for channel in store.config.notify.channel} == {5}
    assert len(list((tmp_path / URLS_DIRECTORY).iterdir())) == 3


def test_invalid_older_version_does_not_affect_the_current_settings(tmp_path: Path) -> None:
    store = edited_store(tmp_path, ("kept", 0, "additions", "channels"), "none")
    assert (counts(store), store.notes) == (ALL, [])


def test_change_keeps_the_newer_releases_version_whole(tmp_path: Path) -> None:
    store = edited_store(tmp_path, (*CURRENT, "health", 0, "action"), "restart")
    before = json.loads((tmp_path / SETTINGS_FILE).read_text())["kept"]
    asyncio.run(store.set_health_rule(HealthRule(name="c.service"), who="ines"))
    assert json.loads((tmp_path / SETTINGS_FILE).read_text())["kept"][:-1] == before
    assert store.notes == make_settings_store(tmp_path).notes == []

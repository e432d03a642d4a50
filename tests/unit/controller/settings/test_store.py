"""Tests settings that operators change at run time.

Covers how they are versioned and stored, and that the settings file takes precedence over them.
"""

from __future__ import annotations

import asyncio
import json
import stat
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from support import wording
from support.settings_under_test import FILE_CONFIG, make_settings_store
from vagus_controller.config import Channel, Config, FailoverConfig, NotifyConfig, Threshold, Window
from vagus_controller.core.detect.thresholds import Thresholds
from vagus_controller.models.records import Refused
from vagus_controller.settings.files import settings_file
from vagus_controller.settings.store import SETTINGS_FILE, URLS_DIRECTORY, SettingsStore
from vagus_controller.settings.targets import unmatched_warnings
from vagus_controller.storage.state_file import SaveError

SUNDAY = Window(at="sun 02:00-04:00", reason="router firmware")
TOKYO = Window(at="* 03:00-03:30", reason="backup", scope="site", target="tokyo")


def add_window(store: SettingsStore, window: Window) -> int:
    added = asyncio.run(store.add_window(window, who="ines"))
    assert added.id is not None
    return added.id


def test_added_maintenance_window_applies_at_once_and_survives_a_restart(tmp_path: Path) -> None:
    applied: list[Config] = []
    ledger: list[Any] = []
    store = make_settings_store(tmp_path, lambda *line: ledger.append(line), apply=applied.append)
    assert store.config is not None
    add_window(store, SUNDAY)
    assert applied[-1].failover.windows == store.config.failover.windows == (SUNDAY,)
    message = "maintenance window sun 02:00-04:00 UTC for the fleet added: router firmware"
    assert ledger == [("ines", "settings", "fleet", message)]
    assert make_settings_store(tmp_path).config == store.config
    assert stat.S_IMODE((tmp_path / SETTINGS_FILE).stat().st_mode) == 0o600


def test_maintenance_window_in_the_settings_file_overrides_the_same_one_added_later(tmp_path: Path) -> None:
    file_config = replace(FILE_CONFIG, failover=FailoverConfig(windows=(SUNDAY,)))
    store = make_settings_store(tmp_path, file_config=file_config)
    with pytest.raises(Refused, match="a window sun 02:00-04:00"):
        add_window(store, SUNDAY)
    window_id = add_window(store, TOKYO)
    assert [(window.at, window.id) for window in store.windows()] == [(SUNDAY.at, None), (TOKYO.at, window_id)]
    # While the settings file lists the same window, the window has no ID and so cannot be edited at run time. It gets
    # its ID back once the file no longer lists it.
    store.reload(replace(FILE_CONFIG, failover=FailoverConfig(windows=(TOKYO,))))
    assert [(window.at, window.id) for window in store.windows()] == [(TOKYO.at, None)]
    store.reload(FILE_CONFIG)
    assert [(window.at, window.id) for window in store.windows()] == [(TOKYO.at, window_id)]


def test_any_earlier_version_of_the_settings_can_be_restored(tmp_path: Path) -> None:
    store = make_settings_store(tmp_path)
    first, second = add_window(store, SUNDAY), add_window(store, TOKYO)
    assert (first, second) == (1, 2)
    asyncio.run(store.remove_window(first, who="ben"))
    assert store.config.failover.windows == (TOKYO,)
    asyncio.run(store.restore(2, who="ines"))
    assert [entry.id for entry in store.windows()] == [first, second]
    asyncio.run(store.restore(3, who="ines"))
    assert store.config.failover.windows == (TOKYO,)
    asyncio.run(store.restore(0, who="ines"))
    assert store.config == FILE_CONFIG
    assert add_window(store, SUNDAY) == 7, "window ids must never be reused"
    assert [(entry.number, entry.who) for entry in store.versions][:3] == [(1, "ines"), (2, "ines"), (3, "ben")]
    with pytest.raises(Refused, match="version 7 is already the current version"):
        asyncio.run(store.restore(7, who="ines"))
    with pytest.raises(KeyError):
        asyncio.run(store.restore(99, who="ines"))


def test_concurrent_settings_changes_are_both_applied(tmp_path: Path) -> None:
    store = make_settings_store(tmp_path)

    async def add_both() -> None:
        await asyncio.gather(store.add_window(SUNDAY, who="ines"), store.add_window(TOKYO, who="ben"))

    asyncio.run(add_both())
    assert set(store.config.failover.windows) == {SUNDAY, TOKYO}


def test_only_the_last_50_settings_versions_are_kept(tmp_path: Path) -> None:
    store = make_settings_store(tmp_path)
    for hour in range(60):
        add_window(store, replace(SUNDAY, at=f"sun 00:{hour:02}-04:00"))
    assert [version.number for version in store.versions] == list(range(11, 61))
    assert len(store.config.failover.windows) == 60


def test_damaged_stored_settings_are_reported_and_not_overwritten(tmp_path: Path) -> None:
    add_window(make_settings_store(tmp_path), SUNDAY)
    (tmp_path / SETTINGS_FILE).write_text("[")
    store = make_settings_store(tmp_path)
    assert store.config == FILE_CONFIG
    (problem,) = store.problems
    assert "damaged" in problem
    with pytest.raises(SaveError, match="damaged"):
        add_window(store, TOKYO)
    assert (tmp_path / SETTINGS_FILE).read_text() == "["


@pytest.mark.parametrize(
    ("damage", "channels"),
    [
        (lambda data: bytes(40) + data[40:], ["new"]),
        (lambda data: data[: data.rindex(b',{"number"')], []),
        (lambda data: data.replace(b'"kept"', b'"kepu"'), ["new"]),
        (lambda data: data.replace(b'"channels"', b'"channelr"'), []),
        (lambda data: data.replace(b'"v":1', b'"v":3'), []),
    ],
)
def test_without_a_copy_the_newest_channels_survive_or_are_reported_as_lost(tmp_path: Path, damage, channels) -> None:
    store, file = make_settings_store(tmp_path), settings_file(tmp_path)
    for name in ("old", "new"):
        asyncio.run(store.add_channel(Channel(name=name, url="json://127.0.0.1:9/x"), who="ines"))
    asyncio.run(store.remove_channel("old", who="ines"))
    file.copies.remove()
    file.path.write_bytes(damage(file.path.read_bytes()))
    store = make_settings_store(tmp_path)
    assert [channel.name for channel in store.config.notify.channel] == channels
    assert store.has_lost_channels(()) == (not channels)


def test_channels_of_a_deleted_file_count_as_lost_until_one_is_added(tmp_path: Path) -> None:
    channel = Channel(name="ops", url="json://127.0.0.1:9/x")
    asyncio.run(make_settings_store(tmp_path).add_channel(channel, who="ines"))
    (tmp_path / SETTINGS_FILE).unlink()
    store = make_settings_store(tmp_path)
    assert store.has_lost_channels(())
    asyncio.run(store.add_channel(channel, who="ines"))
    assert not store.has_lost_channels(())


def test_settings_change_that_cannot_be_saved_is_not_applied(tmp_path: Path) -> None:
    store = make_settings_store(tmp_path / "gone")
    with pytest.raises(SaveError, match="nothing was changed"):
        add_window(store, SUNDAY)
    assert store.config == FILE_CONFIG
    assert store.versions == ()


def test_settings_stored_by_newer_release_are_preserved_after_rollback(tmp_path: Path) -> None:
    newer = json.dumps({"v": 2, "kept": "in another way"})
    (tmp_path / SETTINGS_FILE).write_text(newer)
    (tmp_path / SETTINGS_FILE).chmod(0o600)
    store = make_settings_store(tmp_path)
    (note,) = store.notes
    assert wording.NEWER_FORMAT in note
    add_window(store, SUNDAY)
    assert (tmp_path / SETTINGS_FILE).read_text() == newer
    assert make_settings_store(tmp_path).config.failover.windows == (SUNDAY,)


@pytest.mark.slow
def test_file_with_a_notification_url_is_kept_while_any_settings_version_uses_it(tmp_path: Path) -> None:
    store = make_settings_store(tmp_path)
    asyncio.run(store.add_channel(Channel(name="ops", url="json://127.0.0.1:9/x"), who="ines"))
    (file,) = (tmp_path / URLS_DIRECTORY).iterdir()
    asyncio.run(store.remove_channel("ops", who="ines"))
    store = make_settings_store(tmp_path)
    asyncio.run(store.restore(1, who="ines"))
    (channel,) = store.config.notify.channel
    assert Path(channel.url_file).read_text() == "json://127.0.0.1:9/x\n"
    asyncio.run(store.remove_channel("ops", who="ines"))
    for hour in range(50):
        add_window(store, replace(SUNDAY, at=f"sun 00:{hour:02}-04:00"))
    versions = (tmp_path / SETTINGS_FILE).read_text()
    (tmp_path / SETTINGS_FILE).write_text("[")
    make_settings_store(tmp_path)
    assert file.exists(), "a restored copy of the settings would need this file"
    (tmp_path / SETTINGS_FILE).write_text(versions)
    make_settings_store(tmp_path, file_config=replace(FILE_CONFIG, notify=NotifyConfig(channel=(channel,))))
    assert file.exists(), "the settings file still refers to this file"
    make_settings_store(tmp_path)
    assert not file.exists()


def test_standby_copies_the_leaders_maintenance_windows_and_refuses_to_edit_them(tmp_path: Path) -> None:
    leader_dir, standby_dir = tmp_path / "a", tmp_path / "b"
    for directory in (leader_dir, standby_dir):
        directory.mkdir()
    leader, standby = (
        make_settings_store(leader_dir),
        make_settings_store(standby_dir, standby_reason=lambda: "brain-1 leads"),
    )
    add_window(leader, SUNDAY)
    add_window(leader, TOKYO)
    asyncio.run(leader.remove_window(1, who="ines"))
    for change in (lambda: add_window(standby, SUNDAY), lambda: asyncio.run(standby.remove_window(2, who="ines"))):
        with pytest.raises(Refused, match=rf"{wording.NOT_LEADER} \(brain-1 leads\): {wording.ASK_THE_LEADER}"):
            change()
    asyncio.run(standby.adopt("brain-1", asyncio.run(leader.export())))
    assert [(entry.id, entry.reason) for entry in standby.windows()] == [(2, "backup")]
    assert make_settings_store(standby_dir).config.failover.windows == (TOKYO,)
    # The former standby is now the leader.
    assert add_window(make_settings_store(standby_dir), SUNDAY) == 3


def test_site_names_in_thresholds_are_case_insensitive() -> None:
    both = tuple(
        Threshold(scope="site", target=name, disk_used=used) for name, used in (("tokyo", 0.8), ("TOKYO ", 0.9))
    )
    assert Thresholds(both, lambda _node: "Tokyo").for_node("a") == {"disk_used": 0.9}
    (warning,) = unmatched_warnings(replace(FILE_CONFIG, thresholds=both), {"a": "Tokyo"})
    assert '"tokyo" is listed twice' in warning

"""Tests settings that operators change at run time: their versions, their storage, and the precedence of the settings
file.
"""

from __future__ import annotations

import asyncio
import json
import stat
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

import wording
from settings_under_test import FILED, keeper
from vagus_controller.config import Channel, Config, Failover, Notify, Threshold, Window
from vagus_controller.core.detect.thresholds import Thresholds
from vagus_controller.models.records import Refused
from vagus_controller.settings.store import FILE, URLS, SettingsKeeper
from vagus_controller.settings.targets import unmatched
from vagus_protocol.messages import WindowOrder
from vagus_runtime.versioned_file import Unsaved

SUNDAY = Window(at="sun 02:00-04:00", reason="router firmware")
TOKYO = Window(at="* 03:00-03:30", reason="backup", scope="site", target="tokyo")


def add(kept: SettingsKeeper, window: Window) -> int:
    made = asyncio.run(kept.add_window(window, who="ines"))
    assert made.id is not None
    return made.id


def test_added_window_applies_immediately_and_survives_a_restart(tmp_path: Path) -> None:
    applied: list[Config] = []
    ledger: list[Any] = []
    kept = keeper(tmp_path, lambda *line: ledger.append(line), apply=applied.append)
    assert kept.config is not None
    add(kept, SUNDAY)
    assert applied[-1].failover.windows == kept.config.failover.windows == (SUNDAY,)
    words = "maintenance window sun 02:00-04:00 UTC for the fleet added: router firmware"
    assert ledger == [("ines", "settings", "fleet", words)]
    assert keeper(tmp_path).config == kept.config
    assert stat.S_IMODE((tmp_path / FILE).stat().st_mode) == 0o600


def test_window_in_settings_file_takes_precedence_over_added_one(tmp_path: Path) -> None:
    filed = replace(FILED, failover=Failover(windows=(SUNDAY,)))
    kept = keeper(tmp_path, filed=filed)
    with pytest.raises(Refused, match="a window sun 02:00-04:00"):
        add(kept, SUNDAY)
    number = add(kept, TOKYO)
    assert [(each.at, each.id) for each in kept.windows()] == [(SUNDAY.at, None), (TOKYO.at, number)]
    # The window belongs to the settings file while the file lists it, and is editable again afterwards.
    kept.reread(replace(FILED, failover=Failover(windows=(TOKYO,))))
    assert [(each.at, each.id) for each in kept.windows()] == [(TOKYO.at, None)]
    kept.reread(FILED)
    assert [(each.at, each.id) for each in kept.windows()] == [(TOKYO.at, number)]


def test_any_settings_version_can_be_restored_including_after_undo(tmp_path: Path) -> None:
    kept = keeper(tmp_path)
    first, second = add(kept, SUNDAY), add(kept, TOKYO)
    assert (first, second) == (1, 2)
    asyncio.run(kept.remove_window(first, who="ben"))
    assert kept.config.failover.windows == (TOKYO,)
    asyncio.run(kept.restore(2, who="ines"))
    assert [each.id for each in kept.windows()] == [first, second]
    asyncio.run(kept.restore(3, who="ines"))
    assert kept.config.failover.windows == (TOKYO,)
    asyncio.run(kept.restore(0, who="ines"))
    assert kept.config == FILED
    assert add(kept, SUNDAY) == 7, "no other window ever had its number"
    assert [(each.number, each.who) for each in kept.versions][:3] == [(1, "ines"), (2, "ines"), (3, "ben")]
    with pytest.raises(Refused, match="version 7 is already the current version"):
        asyncio.run(kept.restore(7, who="ines"))
    with pytest.raises(KeyError):
        asyncio.run(kept.restore(99, who="ines"))


def test_concurrent_settings_changes_are_both_applied(tmp_path: Path) -> None:
    kept = keeper(tmp_path)

    async def both() -> None:
        await asyncio.gather(kept.add_window(SUNDAY, who="ines"), kept.add_window(TOKYO, who="ben"))

    asyncio.run(both())
    assert set(kept.config.failover.windows) == {SUNDAY, TOKYO}


def test_only_the_last_50_settings_versions_are_kept(tmp_path: Path) -> None:
    kept = keeper(tmp_path)
    for hour in range(60):
        add(kept, replace(SUNDAY, at=f"sun 00:{hour:02}-04:00"))
    assert [each.number for each in kept.versions] == list(range(11, 61))
    assert len(kept.config.failover.windows) == 60


def test_damaged_stored_settings_are_reported_and_not_overwritten(tmp_path: Path) -> None:
    add(keeper(tmp_path), SUNDAY)
    (tmp_path / FILE).write_text("{")
    kept = keeper(tmp_path)
    assert kept.config == FILED
    (problem,) = kept.problems
    assert "damaged" in problem
    with pytest.raises(Unsaved, match="damaged"):
        add(kept, TOKYO)
    assert (tmp_path / FILE).read_text() == "{"


def test_settings_change_that_cannot_be_saved_is_not_applied(tmp_path: Path) -> None:
    kept = keeper(tmp_path / "gone")
    with pytest.raises(Unsaved, match="nothing was changed"):
        add(kept, SUNDAY)
    assert kept.config == FILED
    assert kept.versions == ()


def test_settings_stored_by_newer_release_are_preserved_after_rollback(tmp_path: Path) -> None:
    newer = json.dumps({"v": 2, "kept": "in another way"})
    (tmp_path / FILE).write_text(newer)
    (tmp_path / FILE).chmod(0o600)
    kept = keeper(tmp_path)
    (note,) = kept.notes
    assert wording.NEWER_FORMAT in note
    add(kept, SUNDAY)
    assert (tmp_path / FILE).read_text() == newer
    assert keeper(tmp_path).config.failover.windows == (SUNDAY,)


def test_channel_url_file_is_kept_while_any_version_needs_it(tmp_path: Path) -> None:
    kept = keeper(tmp_path)
    asyncio.run(kept.add_channel(Channel(name="ops", url="json://127.0.0.1:9/x"), who="ines"))
    (file,) = (tmp_path / URLS).iterdir()
    asyncio.run(kept.remove_channel("ops", who="ines"))
    kept = keeper(tmp_path)
    asyncio.run(kept.restore(1, who="ines"))
    (channel,) = kept.config.notify.channel
    assert Path(channel.url_file).read_text() == "json://127.0.0.1:9/x\n"
    asyncio.run(kept.remove_channel("ops", who="ines"))
    for hour in range(50):
        add(kept, replace(SUNDAY, at=f"sun 00:{hour:02}-04:00"))
    versions = (tmp_path / FILE).read_text()
    (tmp_path / FILE).write_text("{")
    keeper(tmp_path)
    assert file.exists(), "who brings a copy back needs it"
    (tmp_path / FILE).write_text(versions)
    keeper(tmp_path, filed=replace(FILED, notify=Notify(channel=(channel,))))
    assert file.exists(), "the settings file names it"
    keeper(tmp_path)
    assert not file.exists()


def test_standby_follows_leader_windows_and_refuses_own_changes(tmp_path: Path) -> None:
    leading, second = tmp_path / "a", tmp_path / "b"
    for directory in (leading, second):
        directory.mkdir()
    leader, standby = keeper(leading), keeper(second, standing=lambda: "brain-1 leads")
    add(leader, SUNDAY)
    add(leader, TOKYO)
    asyncio.run(leader.remove_window(1, who="ines"))
    for change in (lambda: add(standby, SUNDAY), lambda: asyncio.run(standby.remove_window(2, who="ines"))):
        with pytest.raises(Refused, match=rf"{wording.NOT_LEADER} \(brain-1 leads\): {wording.ASK_THE_LEADER}"):
            change()
    newer = WindowOrder(id=9, at="every full moon", reason="of a newer release")
    asyncio.run(standby.follow("brain-1", (*leader.window_orders, newer)))
    assert [(each.id, each.reason) for each in standby.windows()] == [(2, "backup")]
    assert keeper(second).config.failover.windows == (TOKYO,)
    asyncio.run(standby.follow("brain-1", leader.window_orders))
    assert [each.what for each in standby.versions] == [f"{wording.WINDOWS_OF} brain-1"]
    # The former standby is now the leader.
    assert add(keeper(second), SUNDAY) == 3


def test_own_retained_windows_are_used_only_if_disk_is_empty(tmp_path: Path) -> None:
    kept = keeper(tmp_path)
    orders = (WindowOrder(id=1, at=SUNDAY.at, reason=SUNDAY.reason),)
    asyncio.run(kept.follow(FILED.name, orders))
    assert kept.config.failover.windows == (SUNDAY,), "its disk was lost"
    asyncio.run(kept.remove_window(1, who="ines"))
    asyncio.run(kept.follow(FILED.name, orders))
    assert kept.config.failover.windows == ()


def test_threshold_site_names_ignore_case_and_duplicates_warn() -> None:
    both = tuple(
        Threshold(scope="site", target=name, disk_used=used) for name, used in (("tokyo", 0.8), ("TOKYO ", 0.9))
    )
    assert Thresholds(both, lambda _node: "Tokyo").of("a") == {"disk_used": 0.9}
    (warning,) = unmatched(replace(FILED, thresholds=both), {"a": "Tokyo"})
    assert '"tokyo" is listed twice' in warning

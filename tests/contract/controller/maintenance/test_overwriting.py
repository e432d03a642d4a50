"""Tests what backup and restore refuse to overwrite. These tests need no running controller."""

from __future__ import annotations

import errno
import os
import shutil
import sqlite3
import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import NoReturn

import pytest

from vagus_controller.checks.store import CheckStore
from vagus_controller.maintenance import backup_file, machine, restore
from vagus_controller.maintenance.backup import back_up
from vagus_controller.models.records import Refused
from vagus_install.system import LocalSystem
from vagus_protocol import __version__
from vagus_runtime.settings import ConfigError

SETTINGS = """
fleet = "lab"
name = "austin"
fleet_key_file = "{folder}/fleet.key"
http.token_file = "{folder}/token"
store.url = "sqlite:///{folder}/vagus.db"
[[mqtt.brokers]]
host = "127.0.0.1"
"""


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    (tmp_path / "controller.toml").write_text(SETTINGS.format(folder=tmp_path))
    (tmp_path / "fleet.key").touch(0o600)
    (tmp_path / "fleet.key").write_text("ab" * 32 + "\n")
    back_up(tmp_path / "controller.toml", tmp_path / "vagus.tar.gz", print)
    return tmp_path / "vagus.tar.gz"


def test_second_maintenance_command_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "MAINTENANCE_LOCK", str(tmp_path / "lock"))
    with machine.maintenance_lock(), pytest.raises(Refused, match="is running"), machine.maintenance_lock():
        pass


@pytest.mark.parametrize(
    ("name", "old", "new", "expected"),
    [("controller.toml", '"lab"', '"shop"', "controller of fleet shop"), ("fleet.key", "ab", "cd", "other keys")],
)
def test_restoring_over_a_different_controller_requires_force(
    tmp_path: Path, backup: Path, name: str, old: str, new: str, expected: str
) -> None:
    with backup.open("rb") as stream:
        plan = restore.plan_restore(stream, backup, "")
    assert not restore.check_existing_controller(plan, force=False)
    file = tmp_path / name
    text = file.read_text()
    file.write_text(text.replace(old, new))
    try:
        with pytest.raises(Refused, match=f"{expected}.*--force"):
            restore.check_existing_controller(plan, force=False)
        assert restore.check_existing_controller(plan, force=True)
    finally:
        file.write_text(text)


def test_failed_backup_preserves_the_previous_backup(tmp_path: Path, backup: Path) -> None:
    settings, key, before = tmp_path / "controller.toml", tmp_path / "fleet.key", backup.read_bytes()
    with pytest.raises(Refused, match="exists and is not a backup"):
        back_up(settings, key, print)
    with pytest.raises(Refused, match="cannot be written: No such file"):
        back_up(settings, backup.parent / "missing/vagus.tar.gz", print)
    key.write_text("")
    try:
        with pytest.raises(ConfigError, match="64 hex digits"):
            back_up(settings, backup, print)
    finally:
        key.write_text("ab" * 32 + "\n")
    assert backup.read_bytes() == before
    with backup.open("rb") as stream:
        assert backup_file.verify(stream, backup)[0].release == __version__


NEW_ROW = b"a row since the backup"
NEW_FILE = b'{"since": "the backup"}'


class Host:
    """A controller's files that have changed since its backup. Only systemd is simulated."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder, self.backups = folder, folder / "backups"
        self.commands: list[tuple[str, ...]] = []
        monkeypatch.setattr(restore, "_BACKUPS", self.backups)
        monkeypatch.setattr(LocalSystem, "call", self._call)
        for step in ("_check_machine", "_start_services", "_await_nodes", "live.wait_until_started"):
            monkeypatch.setattr(f"{restore.__name__}.{step}", lambda *_: True)
        self._insert(b"an old row")
        back_up(folder / "controller.toml", folder / "vagus.tar.gz", print)
        self._insert(NEW_ROW)
        (folder / "later.json").write_bytes(NEW_FILE)

    def restore(self) -> None:
        restore.restore(self.folder / "vagus.tar.gz", "", self.folder, print, force=True)

    def saved(self) -> bytes:
        """Return the content of all that the restore has saved."""
        contents = [file.read_bytes() for file in self.backups.glob("*/**/*") if file.is_file()]
        for archive in self.backups.glob("*.tar.gz"):
            with archive.open("rb") as stream:
                contents += [member.read() for _, member in backup_file.files(stream)]
        return b"".join(contents)

    def _insert(self, row: bytes) -> None:
        with closing(sqlite3.connect(self.folder / "vagus.db")) as database, database:
            database.execute("create table if not exists rows (content)")
            database.execute("insert into rows values (?)", (row,))

    def _call(self, *command: str) -> subprocess.CompletedProcess[str]:
        self.commands.append(command)
        return subprocess.CompletedProcess(command, 0, "", "")


@pytest.fixture
def host(backup: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    return Host(backup.parent, monkeypatch)


def no_space(*_arguments: object, **_options: object) -> NoReturn:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def zero_the_start(file: Path) -> None:
    file.touch(0o600)
    with file.open("r+b") as stream:
        stream.write(bytes(16))


@pytest.mark.parametrize(
    ("name", "damage"),
    [
        *((name, zero_the_start) for name in ("controller.toml", "fleet.key", "nodes.json", "vagus.db")),
        *((name, Path.unlink) for name in ("controller.toml", "fleet.key")),
    ],
)
def test_restore_saves_the_present_data_whatever_is_damaged(
    host: Host, name: str, damage: Callable[[Path], None]
) -> None:
    damage(host.folder / name)
    host.restore()
    assert NEW_ROW not in (host.folder / "vagus.db").read_bytes()
    assert NEW_ROW in host.saved()
    assert NEW_FILE in host.saved()
    assert {path.stat().st_mode & 0o077 for path in host.backups.iterdir()} == {0}


def test_restore_saves_an_intact_controller_in_one_file_each_time(host: Host) -> None:
    host.restore()
    host.restore()
    assert [path.suffix for path in host.backups.iterdir()] == [".gz", ".gz"]
    assert NEW_ROW in host.saved()


def test_restore_saves_the_second_copy_of_a_deleted_file(host: Host) -> None:
    file = CheckStore.FILE.state_file(host.folder)
    file.write(b"only in the second copy")
    file.path.unlink()
    host.restore()
    assert b"only in the second copy" in host.saved()


def test_restore_saves_the_present_data_without_room_for_a_copy(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup_file, "write", no_space)
    monkeypatch.setattr(shutil, "copy2", no_space)
    host.restore()
    assert NEW_ROW in host.saved()


def test_restore_that_cannot_save_anything_changes_nothing_even_with_force(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    for owner, name in ((backup_file, "write"), (shutil, "copy2"), (os, "link")):
        monkeypatch.setattr(owner, name, no_space)
    with pytest.raises(Refused, match=r"nothing was changed: .*No space left"):
        host.restore()
    assert NEW_ROW in (host.folder / "vagus.db").read_bytes()
    assert host.commands[-1][:2] == ("systemctl", "start")
    assert "vagus-controller" in host.commands[-1]

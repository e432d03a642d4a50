"""Tests what backup and restore refuse to overwrite. These tests need no running controller."""

from __future__ import annotations

from pathlib import Path

import pytest

from vagus_controller.maintenance import backup_file, machine, restore
from vagus_controller.maintenance.backup import back_up
from vagus_controller.models.records import Refused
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

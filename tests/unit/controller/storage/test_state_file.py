"""Tests that a second copy repairs damage, and never undoes a deliberate change."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

import pytest

from support.file_damage import DAMAGE, damage, flip
from vagus_controller.api.auth import load_token
from vagus_controller.storage.state_file import DamagedFile, FileCondition, StateFile
from vagus_runtime import durable

OLD, NEW = b'{"user": "ann", "password": "old"}', b'{"user": "ann", "password": "new"}'


@pytest.fixture
def file(tmp_path: Path) -> StateFile:
    file = StateFile(tmp_path, "state.json", json.loads)
    file.write(OLD)
    return file


def test_every_changed_bit_is_found(file: StateFile) -> None:
    for bit in range(8 * len(OLD)):
        damage(file.path, lambda _, bit=bit: flip(OLD, bit))
        assert file.read() == OLD


@pytest.mark.parametrize("write", [durable.write, Path.write_bytes])
@pytest.mark.parametrize(("name", "is_one_bit"), [(b"ana", False), (b"ano", True)])
def test_valid_edit_of_one_character_is_kept(file: StateFile, write, name: bytes, is_one_bit: bool) -> None:
    write(file.path, edited := OLD.replace(b"ann", name))
    assert (file.read(), file.repair(), file.read()) == (edited, FileCondition.INTACT, edited)
    assert [path.read_bytes() for path in file.folder.glob("state.json.*")] == [OLD] * is_one_bit


@pytest.mark.parametrize("change", [(b"revoked", b"revokad"), (b": 1", b": 3"), (b"abc", b"acc"), (b"xYz", b"yYz")])
def test_changed_field_name_version_or_hash_is_damage_despite_a_new_time(file: StateFile, change) -> None:
    file.write(intact := json.dumps({"v": 1, "revoked": True, "hashes": ["abc0" * 8, "xYz0" * 8]}).encode())
    file.path.write_bytes(intact.replace(*change, 1))
    assert file.read() == intact


@pytest.mark.parametrize("kind", DAMAGE)
@pytest.mark.parametrize("writes", [1, 2])
def test_copy_is_not_used_after_an_earlier_release_wrote_the_file(file: StateFile, kind: str, writes: int) -> None:
    # On ext4, the second write would get the original inode number again.
    for _ in range(writes):
        durable.write(file.path, NEW)
    damaged = damage(file.path, DAMAGE[kind])
    file.repair()
    assert file.path.read_bytes() == damaged


@pytest.mark.parametrize("write", [durable.write, Path.write_bytes])
def test_change_by_another_program_is_kept_and_then_protected(file: StateFile, write) -> None:
    write(file.path, NEW)
    assert (file.repair(), file.damaged_path.exists()) == (FileCondition.INTACT, False)
    damage(file.path, DAMAGE["zeroed"])
    assert file.read() == NEW


def test_edit_with_a_syntax_error_is_not_undone(file: StateFile) -> None:
    file.path.write_bytes(b'{"user": "ann",}')
    assert file.repair() is FileCondition.LOST


def test_deleted_file_stays_deleted(file: StateFile) -> None:
    file.path.unlink()
    file.repair()
    assert (file.read(), list(file.folder.iterdir())) == (None, [])


def test_changed_bit_is_found_even_if_the_copy_is_damaged_too(file: StateFile) -> None:
    for path in (file.path, *file.folder.glob(".*.copy")):
        damage(path, lambda data: data.replace(b"ann", b"ano"))
    with pytest.raises(DamagedFile):
        file.read()


def test_write_preserves_damage_and_leaves_no_old_secret(file: StateFile) -> None:
    damaged = damage(file.path, DAMAGE["zeroed"])
    file.write(NEW)
    assert {path.read_bytes() for path in file.folder.iterdir()} == {NEW, damaged}


@pytest.mark.parametrize("steps", range(14))
def test_crash_during_a_write_leaves_a_matching_copy(file: StateFile, steps: int) -> None:
    calls = []

    def until_crash(function):
        def call(*args, **kwargs):
            calls.append(function)
            if len(calls) > steps:
                raise SystemExit
            return function(*args, **kwargs)

        return call

    with pytest.MonkeyPatch.context() as patch, suppress(SystemExit):
        for name in ("link", "unlink", "replace", "utime"):
            patch.setattr(os, name, until_crash(getattr(os, name)))
        file.write(NEW)
    current = file.path.read_bytes()
    assert steps < 13 or len(calls) <= steps, "the last case must cover the whole write"
    damage(file.path, DAMAGE["zeroed"])
    assert file.read() == current


@pytest.mark.parametrize("withdraw", [Path.unlink, lambda path: path.write_bytes(b"")], ids=["deleted", "emptied"])
def test_withdrawn_token_does_not_return(tmp_path: Path, withdraw) -> None:
    old = load_token(str(tmp_path / "token"))
    withdraw(tmp_path / "token")
    assert load_token(str(tmp_path / "token")) != old


@pytest.mark.parametrize("has_outdated_copy", [False, True])
def test_token_that_is_cut_short_without_a_usable_copy_is_replaced(tmp_path: Path, has_outdated_copy: bool) -> None:
    path = tmp_path / "token"
    old = load_token(str(path)) if has_outdated_copy else ""
    durable.write(path, b"Zk3-x")
    assert load_token(str(path)) == load_token(str(path)) != old
    assert (tmp_path / "token.damaged").read_bytes() == b"Zk3-x"

"""Tests that files built to exhaust memory or the stack are refused as clearly as any other damaged file."""

from __future__ import annotations

import hashlib
import io
import zlib
from pathlib import Path

import pytest

from vagus_agent.links.assigned.state_file import SelectorState, StateFile
from vagus_controller.accounts.files import ACCOUNTS_FILE, AccountsFile
from vagus_controller.accounts.model import Accounts
from vagus_controller.ctl import client
from vagus_controller.history import chart_tables
from vagus_controller.joining import registry_file
from vagus_controller.maintenance import backup_file
from vagus_controller.maintenance.backup_file import Manifest, ManifestItem
from vagus_runtime.json_file import JsonFile
from vagus_runtime.settings import ConfigError

# Deep enough to cause a RecursionError even on Python 3.14, which allows more recursion than earlier versions.
DEEP = b'{"unknown":' + b"[" * 500_000
NAME = Path("backup.tar.gz")


def make_backup(contents: dict[str, bytes]) -> bytes:
    items = tuple(
        ManifestItem(
            path=path, mode=0o600, user="root", group="root", size=len(data), sha256=hashlib.sha256(data).hexdigest()
        )
        for path, data in contents.items()
    )
    stream = io.BytesIO()
    backup_file.write(stream, Manifest(v=1, release="0.3.0", made_at="", settings=items[0].path, items=items), contents)
    return stream.getvalue()


def test_backup_keeps_long_and_non_ascii_paths_and_empty_files() -> None:
    contents = {"/etc/" + "long/" * 100 + "name": b"a" * 513, "/etc/Zürich = 1\n": b"b" * 512, "/etc/empty": b""}
    stream = io.BytesIO(make_backup(contents))
    assert backup_file.verify(stream, NAME)[1] == contents
    assert {path: file.read() for path, file in backup_file.files(stream)} == contents
    assert [path for path, _ in backup_file.files(stream)] == list(contents)


def test_controller_error_names_the_deeply_nested_file(tmp_path: Path) -> None:
    for file, read in (
        (tmp_path / registry_file.FILE_NAME, lambda: registry_file.read(tmp_path)),
        (tmp_path / ACCOUNTS_FILE, lambda: AccountsFile(tmp_path).read()),
    ):
        file.touch(0o600)
        file.write_bytes(DEEP)
        with pytest.raises(ConfigError, match=f"{file}: .*nested too deeply"):
            read()


def test_agent_ignores_state_files_that_are_nested_too_deeply(tmp_path: Path) -> None:
    for name in ("state.json", "cache.json"):
        (tmp_path / name).write_bytes(DEEP)
    state, error = StateFile(str(tmp_path)).load()
    assert state == SelectorState()
    assert "nested too deeply" in error
    assert JsonFile(str(tmp_path), "cache.json", dict[str, object]).load() == {}


def test_vagusctl_refuses_a_deeply_nested_response() -> None:
    with pytest.raises(client.CtlError, match="nested too deeply"):
        client.decode(DEEP, Accounts)


def test_compressed_history_row_is_refused_if_it_expands_too_much() -> None:
    with pytest.raises(ValueError, match="expands to more than"):
        chart_tables.decompress(zlib.compress(bytes(17 << 20), 1))

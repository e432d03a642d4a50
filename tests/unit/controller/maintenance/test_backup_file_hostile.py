"""Tests that files built to exhaust memory or the stack are refused as clearly as any other damaged file."""

from __future__ import annotations

import gzip
import hashlib
import io
import tarfile
import tracemalloc
import zlib
from pathlib import Path

import pytest

from vagus_agent.failover.state_file import SelectorState, StateFile
from vagus_controller.accounts.files import ACCOUNTS_FILE, AccountsFile
from vagus_controller.accounts.model import Accounts
from vagus_controller.ctl import client
from vagus_controller.history import archive
from vagus_controller.joining import registry_file
from vagus_controller.maintenance import backup_file
from vagus_controller.maintenance.backup_file import Manifest, ManifestItem
from vagus_controller.models.records import Refused
from vagus_runtime.json_file import JsonFile
from vagus_runtime.settings import ConfigError

# Deep enough to cause a RecursionError even on Python 3.14, which allows more recursion than earlier versions.
DEEP = b'{"unknown":' + b"[" * 500_000
NAME = Path("backup.tar.gz")


def tar_entry(kind: bytes, content: bytes = b"", size: int | None = None, name: str = "vagus-backup.json") -> bytes:
    """Return a tar header followed by the padded content. Pass `size` to make the header state a false size."""
    header = tarfile.TarInfo(name)
    header.type, header.size = kind, len(content) if size is None else size
    return header.tobuf(tarfile.GNU_FORMAT) + content + bytes(-len(content) % 512)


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


HOSTILE = {
    "huge pax header": (tar_entry(tarfile.XHDTYPE, size=1 << 40), "the limit is 8192"),
    "huge global header": (tar_entry(tarfile.XGLTYPE, size=1 << 40), "not a regular file"),
    "huge long name": (tar_entry(tarfile.GNUTYPE_LONGNAME, size=1 << 40), "the limit is 8192"),
    "huge long link": (tar_entry(tarfile.GNUTYPE_LONGLINK, size=1 << 40), "not a regular file"),
    "negative size": (tar_entry(tarfile.REGTYPE, size=-512), "not a regular file"),
    "chain of pax headers": (tar_entry(tarfile.XHDTYPE, b"9 path=a\n") * 2000, "not a regular file"),
    "chain of long names": (tar_entry(tarfile.GNUTYPE_LONGNAME, b"a") * 2000, "not a regular file"),
    "empty pax record": (tar_entry(tarfile.XHDTYPE, b"0 path=a\n"), "malformed"),
    "sparse file": (tar_entry(tarfile.GNUTYPE_SPARSE), "not a regular file"),
    "huge manifest": (tar_entry(tarfile.REGTYPE, size=1 << 40), "not a vagus backup"),
    "deep manifest": (tar_entry(tarfile.REGTYPE, DEEP), "nested too deeply"),
}


@pytest.mark.parametrize("after_manifest", [False, True])
@pytest.mark.parametrize("case", HOSTILE)
def test_malicious_backup_is_refused_without_using_much_memory(case: str, after_manifest: bool) -> None:
    tar, reason = HOSTILE[case]
    if after_manifest:
        valid = gzip.decompress(make_backup({"/etc/a": b"a"}))
        tar = valid[: valid.index(b"etc/a\0")] + tar
        reason = "does not match the manifest" if "manifest" in case else reason
    # Append 64 MiB of zeros, so that data really follows a huge header, as in a compression bomb.
    stream = io.BytesIO(gzip.compress(tar, 1) + gzip.compress(bytes(1 << 20), 1) * 64)
    tracemalloc.start()
    try:
        with pytest.raises(Refused, match=reason):
            backup_file.verify(stream, NAME)
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()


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
        archive._decompress(zlib.compress(bytes(17 << 20), 1))

"""Reads and writes backup files.

A backup is a gzipped tar archive. The first member is a manifest (a table of contents). The backed-up files follow,
under their original paths.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import os
import re
import tarfile
import zlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import IO, Annotated, Final

import msgspec
from msgspec import Meta, Struct

from vagus_controller.models.records import Refused
from vagus_protocol import __version__
from vagus_protocol.json_text import from_json

VERSION: Final = 1
_MANIFEST: Final = "vagus-backup.json"
_MAX_MANIFEST: Final = 4 << 20
# A restore holds all files except the databases in memory. This is the maximum total size of these files.
MAX_BYTES: Final = 128 << 20
_BLOCK_BYTES: Final = 1 << 20

_AbsolutePath = Annotated[str, Meta(max_length=4096, pattern=r"^(/(?!\.\.?(/|$))[^/\x00]+)+$")]


class ManifestItem(Struct, frozen=True, kw_only=True):
    """A file in the backup, or a folder if `sha256` is empty.

    Owners are stored by name, because user and group IDs differ between machines.
    """

    path: _AbsolutePath
    mode: Annotated[int, Meta(ge=0, le=0o777)]
    user: str
    group: str
    size: Annotated[int, Meta(ge=0)] = 0
    sha256: str = ""
    database: bool = False


class _ManifestHeader(Struct, frozen=True, kw_only=True):
    v: int
    release: Annotated[str, Meta(max_length=64)]


class Manifest(_ManifestHeader, frozen=True, kw_only=True):
    """The table of contents of a backup.

    `settings` is the path of controller.toml. `standby` is true if the backup was made for a standby controller, and
    therefore has no history.

    Two fields are copied from the machine's install record. `written` holds the digests of the files that the installer
    wrote. `ansible` names the services that Ansible manages.
    """

    made_at: str
    settings: _AbsolutePath
    standby: bool = False
    written: dict[str, list[str]] = {}
    ansible: tuple[str, ...] = ()
    items: tuple[ManifestItem, ...]


def write(stream: IO[bytes], manifest: Manifest, contents: Mapping[str, bytes | Path]) -> None:
    """Write a backup archive. `contents` maps each file's path to its bytes, or to the path of a copy."""
    members = {_MANIFEST: msgspec.json.format(msgspec.json.encode(manifest)), **contents}
    with tarfile.open(fileobj=stream, mode="w:gz", compresslevel=3) as tar:
        for path, content in members.items():
            member = tarfile.TarInfo(path.lstrip("/"))
            member.mode = 0o600
            with io.BytesIO(content) if isinstance(content, bytes) else content.open("rb") as source:
                member.size = source.seek(0, os.SEEK_END)
                source.seek(0)
                tar.addfile(member, source)


def verify(stream: IO[bytes], name: Path) -> tuple[Manifest, dict[str, bytes]]:
    """Check a whole backup, and return its manifest and the content of every file except the databases.

    Raises `Refused` if the file is damaged, too new or not a backup.
    """
    manifest, contents = None, {}
    stream.seek(0)
    if not stream.read(1):
        raise _not_a_backup_error(name)
    try:
        stream.seek(0)
        with gzip.GzipFile(fileobj=stream, mode="rb") as plain:
            members = _members(plain)
            manifest = _read_manifest(next(members, None), name)
            missing = {item.path: item for item in manifest.items if item.sha256}
            for member, source in members:
                path = f"/{member.name}"
                item = missing.pop(path, None)
                if item is None or item.size != member.size:
                    raise ValueError(f"{path!r} does not match the manifest")
                digest = hashlib.sha256()
                while block := source.read(_BLOCK_BYTES if item.database else MAX_BYTES):
                    digest.update(block)
                    if not item.database:
                        contents[path] = block
                if digest.hexdigest() != item.sha256:
                    raise ValueError(f"{path} has the wrong checksum")
                if not item.database:
                    contents.setdefault(path, b"")
            if missing or manifest.settings not in contents:
                raise ValueError(f"{next(iter(missing), manifest.settings)} is missing")
            # gzip verifies its checksum only at the end of the file, so read tar's remaining padding too. This checksum
            # also protects the manifest.
            if len(plain.read(_BLOCK_BYTES)) == _BLOCK_BYTES:
                raise ValueError("data follows the last file")
    except (ValueError, EOFError, zlib.error, gzip.BadGzipFile, tarfile.TarError) as error:
        if manifest is None and isinstance(error, gzip.BadGzipFile | tarfile.TarError):
            raise _not_a_backup_error(name) from None
        raise Refused(
            f"{name} is damaged or incomplete ({str(error)[:300]}): copy it again, or use an older backup"
        ) from None
    return manifest, contents


def files(stream: IO[bytes]) -> Iterator[tuple[str, IO[bytes]]]:
    """Yield the path and content of each file in a backup that has passed `verify`."""
    stream.seek(0)
    with gzip.GzipFile(fileobj=stream, mode="rb") as plain:
        members = _members(plain)
        next(members)
        yield from ((f"/{member.name}", source) for member, source in members)


def _members(plain: gzip.GzipFile) -> Iterator[tuple[tarfile.TarInfo, IO[bytes]]]:
    with tarfile.open(fileobj=plain, mode="r|") as tar:
        for member in tar:
            if not member.isfile() or (source := tar.extractfile(member)) is None:
                raise ValueError(f"{member.name[:100]!r} is not a regular file")
            yield member, source


def _read_manifest(first: tuple[tarfile.TarInfo, IO[bytes]] | None, name: Path) -> Manifest:
    if first is None or first[0].name != _MANIFEST or first[0].size > _MAX_MANIFEST:
        raise _not_a_backup_error(name)
    data = first[1].read()
    header = from_json(data, _ManifestHeader)
    if header.v > VERSION or _minor_version(header.release) > _minor_version(__version__):
        raise Refused(
            f"{name} was made by vagus {header.release}, and this is {__version__}: install that release first"
        )
    manifest = from_json(data, Manifest)
    if sum(item.size for item in manifest.items if not item.database) > MAX_BYTES:
        raise ValueError(f"its settings and keys exceed {MAX_BYTES >> 20} MB")
    return manifest


def _minor_version(release: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", release)[:2]]


def _not_a_backup_error(name: Path) -> Refused:
    return Refused(f"{name} is not a vagus backup: name a file that `vagus-controller backup` made")

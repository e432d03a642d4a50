"""Reads a tar stream of regular files, using a limited amount of memory.

Python's `tarfile` module is not safe for a damaged or untrusted archive. It reads extended headers of any size, and
recurses once for each extended header without a limit.
"""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterator
from typing import Final

# Size limit of an extended tar header, in bytes. The header holds a path of up to 4096 bytes and a few numbers.
_MAX_EXTENDED: Final = 8192
_SKIP_BYTES: Final = 1 << 20


class TarMember:
    """A file in a tar archive. Its content can be read only until `members` yields the next file."""

    def __init__(self, stream: io.BufferedIOBase, name: str, size: int) -> None:
        self.name, self.size = name, size
        self._stream, self._remaining = stream, size

    def read(self, limit: int = -1, /) -> bytes:
        count = self._remaining if limit < 0 else min(limit, self._remaining)
        self._remaining -= count
        return _read_exactly(self._stream, count)


def members(stream: io.BufferedIOBase) -> Iterator[TarMember]:
    """Yield the files of the archive. Raises ValueError, EOFError and tarfile.HeaderError."""
    while (header := _read_header(stream)) is not None:
        extended: dict[str, str] = {}
        if header.type in (tarfile.XHDTYPE, tarfile.GNUTYPE_LONGNAME):
            extended = _read_extended(stream, header)
            if (header := _read_header(stream)) is None:
                raise ValueError("an extended tar header has no file")
        name, size = extended.get("path", header.name), int(extended.get("size", header.size))
        if header.type not in (tarfile.REGTYPE, tarfile.AREGTYPE) or size < 0:
            raise ValueError(f"{name[:100]!r} is not a regular file")
        member = TarMember(stream, name, size)
        yield member
        while member.read(_SKIP_BYTES):
            pass
        _read_exactly(stream, -size % tarfile.BLOCKSIZE)


def _read_header(stream: io.BufferedIOBase) -> tarfile.TarInfo | None:
    """Return the next header, or None at the end of the archive."""
    block = _read_exactly(stream, tarfile.BLOCKSIZE)
    return tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape") if any(block) else None


def _read_extended(stream: io.BufferedIOBase, header: tarfile.TarInfo) -> dict[str, str]:
    """Return the values of a pax header, or the path of a GNU long-name header."""
    if not 0 <= header.size <= _MAX_EXTENDED:
        raise ValueError(f"a tar header has {header.size} bytes, and the limit is {_MAX_EXTENDED}")
    data = _read_exactly(stream, header.size + -header.size % tarfile.BLOCKSIZE)[: header.size]
    if header.type == tarfile.GNUTYPE_LONGNAME:
        return {"path": data.rstrip(b"\0").decode(errors="surrogateescape")}
    values = {}
    while data:
        # Each record is "LENGTH KEY=VALUE\n", where LENGTH counts the whole record.
        digits = data.partition(b" ")[0]
        if not digits.isdigit() or not len(digits) < int(digits) <= len(data):
            raise ValueError("an extended tar header is malformed")
        record, data = data[len(digits) + 1 : int(digits) - 1], data[int(digits) :]
        key, _, value = record.decode(errors="surrogateescape").partition("=")
        values[key] = value
    return values


def _read_exactly(stream: io.BufferedIOBase, count: int) -> bytes:
    data = stream.read(count)
    if len(data) < count:
        raise EOFError("the archive ends too early")
    return data

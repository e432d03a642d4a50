"""Reads the hosts file, and changes vagus' lines in place. All calls block, and may raise OSError.

The user's bytes are never rewritten or moved, so a power cut cannot damage them. The file also keeps its inode, which
a script may have open and a container may have mounted. There are only three kinds of change:

1. Append spare lines, which are comments that hold nothing but vagus' mark.
2. Overwrite one of vagus' lines with another of the same length. A torn write leaves a line that still has the mark.
3. Cut spare lines off the end.

Each change is made under a lease, which makes other programs wait in open(2), and only if the file is still as read.
"""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import time
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from vagus_agent.names.hosts import MARK, HostsContent, defined_names, short_name

_MARK: Final = MARK.encode()
_SPARE: Final = "#"
# The file is read in blocks of this many bytes, because a block list can make it larger than the unit's memory limit.
_BLOCK_BYTES: Final = 1 << 16
# How often to try while other programs use the file, and the seconds between attempts. One update takes three steps.
_ATTEMPTS: Final = 40
_RETRY_S: Final = 0.05
# Seconds that vagus-names gets to list a new name: one poll of wait.sh and its second run, with a margin.
_CATCH_UP_S: Final = 25.0

Version = tuple[int, int, int]


class FileBusyError(OSError):
    def __init__(self, file: Path) -> None:
        super().__init__(errno.EBUSY, "another program is changing it", str(file))


class _Slot(NamedTuple):
    """One of vagus' lines: its position and length in bytes, and its text without the mark."""

    offset: int
    length: int
    text: str


class _Scan(NamedTuple):
    slots: list[_Slot]
    taken: frozenset[str]
    size: int
    ends_in_newline: bool


class _Change(NamedTuple):
    """The bytes to write at each offset, and then the size to cut the file to."""

    writes: dict[int, bytes]
    size: int


class CachedReader:
    """Reads the file again only when it, or the names of interest, have changed."""

    def __init__(self, file: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._file = file
        self._clock = clock
        self._names_changed_at = clock()
        self._key: tuple[Version, frozenset[str]] | None = None
        self._content = HostsContent()

    def read(self, names: Collection[str]) -> HostsContent:
        """Return what the file says about these full names and their short forms. An unreadable file is empty."""
        if self._key is None or self._key[1] != frozenset(names):
            self._names_changed_at = self._clock()
        try:
            if (key := (version(self._file), frozenset(names))) != self._key:
                with self._file.open("rb") as stream:
                    scan = _scan(stream, names)
                self._key, self._content = key, HostsContent(tuple(slot.text for slot in scan.slots), scan.taken)
        except OSError:
            return HostsContent()
        is_new = self._clock() - self._names_changed_at < _CATCH_UP_S
        return self._content._replace(is_catching_up=is_new and any(map(defined_names, self._content.own)))


def version(file: Path | int) -> Version:
    """Return a value that changes whenever the file, given by path or descriptor, is changed or replaced."""
    info = os.stat(file)
    return info.st_ino, info.st_size, info.st_ctime_ns


def update(file: Path, names: Collection[str], lines: Callable[[frozenset[str]], Iterable[str]]) -> Version:
    """Make `lines(taken)` vagus' lines, where `taken` holds those of the `names` that the user has listed.

    Return the version of the file that is up to date.
    """
    for _ in range(_ATTEMPTS):
        with file.open("rb") as stream:
            before = version(stream.fileno())
            scan = _scan(stream, names)
            change = _next_change(scan, lines(scan.taken))
            if change is None:
                return before
            is_free = not _is_open_for_writing(stream.fileno())
        if not (is_free and _apply(file, before, change)):
            time.sleep(_RETRY_S)
    raise FileBusyError(file)


def clear(file: Path) -> None:
    update(file, (), lambda _: ())


def _scan(stream: BinaryIO, names: Collection[str]) -> _Scan:
    wanted = {*names, *map(short_name, names)}
    words = {f"{name}{dot}".encode() for name in wanted for dot in ("", ".")}
    slots, size, ends_in_newline = [], 0, True
    taken: set[str] = set()
    while block := stream.read(_BLOCK_BYTES) + stream.readline():
        # Most blocks of a large file are of no interest, and need not be split into lines.
        if _MARK in block or (words and not words.isdisjoint(block.lower().replace(b"#", b" ").split())):
            offset = size
            for line in block.split(b"\n"):
                if (text := line.rstrip()).endswith(_MARK):
                    length = min(len(line) + 1, size + len(block) - offset)
                    slots.append(_Slot(offset, length, text.removesuffix(_MARK).rstrip().decode("latin-1")))
                else:
                    taken |= wanted & defined_names(line.decode("latin-1"))
                offset += len(line) + 1
        size, ends_in_newline = size + len(block), block.endswith(b"\n")
    return _Scan(slots, frozenset(taken), size, ends_in_newline)


def _next_change(scan: _Scan, lines: Iterable[str]) -> _Change | None:
    """Return the next step towards a file in which vagus has these `lines`, or None if it has them."""
    missing, free = list(lines), []
    for slot in scan.slots:
        if slot.text in missing:
            missing.remove(slot.text)
        else:
            free.append(slot)
    writes, spares, size = {}, b"", scan.size
    for text in missing:
        length = len(_line(text))
        if place := next((slot for slot in free if slot.length >= length), None):
            free.remove(place)
            writes[place.offset] = _line(text, place.length)
        else:
            spares += _line(_SPARE, length)
    if spares:
        spares = spares if scan.ends_in_newline else b"\n" + spares
        writes[size] = spares
        size += len(spares)
    while free and free[-1].offset + free[-1].length == size:
        size = free.pop().offset
    for slot in free:
        if slot.text not in (_SPARE, ""):
            writes[slot.offset] = _line(_SPARE, slot.length)[-slot.length :]
    return _Change(writes, size) if writes or size != scan.size else None


def _line(text: str, length: int = 0) -> bytes:
    ending = b" " + _MARK + b"\n"
    return text.encode().ljust(length - len(ending)) + ending


def _apply(file: Path, expected: Version, change: _Change) -> bool:
    """Make the change and sync it. Return False if another program has changed the file or is about to."""
    descriptor = os.open(file, os.O_WRONLY)
    try:
        # A program that keeps the file open for reading rules out the lease, but must not hold up the names for ever.
        is_leased = any(_lease(descriptor, fcntl.F_WRLCK, wait_s) for wait_s in (0.0, _RETRY_S, _RETRY_S))
        if version(descriptor) != expected:
            return False
        old_size = expected[1]
        for offset, data in change.writes.items():
            if offset == old_size:
                # O_APPEND cannot overwrite another program's new line, even without the lease.
                fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_APPEND)
            written = os.pwrite(descriptor, data, offset)
            fcntl.fcntl(descriptor, fcntl.F_SETFL, 0)
            if written < len(data):
                os.ftruncate(descriptor, old_size)
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(file))
        if change.size < old_size:
            os.ftruncate(descriptor, change.size)
        # Release the lease first, because lookups wait for it too, and a sync can take seconds on an SD card.
        if is_leased:
            _lease(descriptor, fcntl.F_UNLCK)
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
    return True


def _is_open_for_writing(descriptor: int) -> bool:
    if not _lease(descriptor, fcntl.F_RDLCK):
        return True
    _lease(descriptor, fcntl.F_UNLCK)
    return False


def _lease(descriptor: int, kind: int, wait_s: float = 0.0) -> bool:
    """Take or release a lease after `wait_s`. Return False if another program's use of the file prevents that."""
    if wait_s:
        time.sleep(wait_s)
    try:
        # The kernel signals the holder when another program waits. SIGURG is ignored, whereas the default would kill.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, kind)
    except OSError as error:
        # Any other error means that the file system has no leases. The comparison of versions must then suffice.
        return error.errno != errno.EAGAIN
    return True

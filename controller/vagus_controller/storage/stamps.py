"""Records when each entry of a table was added, changed and removed, and merges two copies of a table. Does no I/O.

Every table merges by these rules, whether the other copy comes from another controller or from a backup. An entry has
a stable key and one or more parts, such as a user's role and password.

- A removal beats every change to the removed entry, whatever the clocks say. Only adding the entry again undoes it.
- Of two changes to the same part, the later one wins. Changes to different parts both stay.
- A new stamp is later than every stamp in the table, so a change beats all that its controller had seen.

The order of merges does not matter, and merging an old copy again changes nothing.

The stamps of accounts and settings from release 0.9 are inferred. If another controller has such an entry and this
one does not, this one may have removed it. The entry is then held back: it is neither copied nor removed.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import asdict, replace

from vagus_protocol.schemas import prepared

T = TypeVar("T")

# The number of removals that a table remembers. They then take about a tenth of the largest MQTT message.
_MAX_REMOVALS: Final = 2000


class Part(Struct, frozen=True, array_like=True):
    """A JSON value, and a hash that changes whenever the value changes in a way that matters.

    The mark is "" for a value that nobody has chosen. A new entry with such a part does not override another copy's.
    """

    mark: str
    value: Any


Entry = dict[str, Part]
Entries = dict[str, Entry]


class Stamp(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The times of one key, in Unix milliseconds. `parts` has each part's time and mark; a removal has none."""

    added_ms: int = 0
    removed_ms: int = 0
    parts: dict[str, tuple[int, str]] = {}
    is_inferred: bool = False

    @property
    def latest_ms(self) -> int:
        return max(self.added_ms, self.removed_ms, *(at for at, _ in self.parts.values()))


class Stamps(Struct, frozen=True, kw_only=True, omit_defaults=True):
    keys: dict[str, Stamp] = {}
    # When a release that keeps no stamps last wrote the table, or 0. Earlier removals may have no stamp.
    unrecorded_ms: int = 0
    # The time of the latest removal that was dropped to save space.
    forgotten_ms: int = 0


class TableCopy(Struct, frozen=True, kw_only=True):
    v: int = 1
    stamps: Stamps = Stamps()
    entries: Entries = {}

    def without(self, keys: set[str]) -> TableCopy:
        """Return a copy that says nothing about `keys`."""
        stamps = replace(self.stamps, keys={key: stamp for key, stamp in self.stamps.keys.items() if key not in keys})
        return TableCopy(stamps=stamps, entries={key: entry for key, entry in self.entries.items() if key not in keys})


class Merged(NamedTuple):
    copy: TableCopy
    held_back: list[str]


def part(value: object, identity: object = None) -> Part:
    """Return a part that changes when `identity` does. The default is the whole value."""
    marked = msgspec.json.encode(value if identity is None else identity, order="sorted")
    return Part(hashlib.sha256(marked).hexdigest()[:12], msgspec.to_builtins(value))


def by_field(value: Struct) -> Entry:
    """Return an entry with one part for each field of `value`, apart from its own time."""
    return {name: part(each) for name, each in asdict(value).items() if name != "changed_ms"}


def from_fields(copy: TableCopy, key: str, kind: type[T]) -> T:
    fields = {name: each.value for name, each in copy.entries[key].items()}
    return msgspec.convert(fields | {"changed_ms": copy.stamps.keys[key].latest_ms}, prepared(kind))


def values(entries: Entries, name: str, kind: type[T]) -> tuple[T, ...]:
    """Return the part `name` of each entry that has it."""
    return tuple(msgspec.convert(entry[name].value, prepared(kind)) for entry in entries.values() if name in entry)


def marks(entries: Entries) -> dict[str, dict[str, str]]:
    return {key: {name: each.mark for name, each in entry.items()} for key, entry in entries.items()}


def restamp(stamps: Stamps, entries: Entries, now_ms: int) -> Stamps:
    """Return `stamps` with a new time for each entry that differs from what they record."""
    at = max([now_ms, 1, *(stamp.latest_ms + 1 for stamp in stamps.keys.values())])
    keys = dict(stamps.keys)
    keys |= {key: Stamp(removed_ms=at) for key, stamp in keys.items() if stamp.parts and key not in entries}
    for key, entry in marks(entries).items():
        old = keys.get(key, Stamp())
        same = {name: each for name, each in old.parts.items() if entry.get(name) == each[1]}
        if len(same) < len(entry):
            parts = {name: same.get(name, (at if mark or old.parts else 0, mark)) for name, mark in entry.items()}
            keys[key] = Stamp(added_ms=old.added_ms if old.parts else at, removed_ms=old.removed_ms, parts=parts)
    return _with_keys(stamps, keys)


def dated(stamps: Stamps, entries: Entries, times: Mapping[str, int]) -> TableCopy:
    """Return a copy without any new time, so that a difference from `stamps`, such as an expiry, overrides nothing.

    `times` has the time of the last change or removal for the keys that `stamps` lack.
    """
    keys = {key: Stamp(removed_ms=at) for key, at in times.items()}
    keys |= {key: Stamp(removed_ms=stamp.removed_ms) for key, stamp in stamps.keys.items() if stamp.removed_ms}
    for key, entry in marks(entries).items():
        at = times.get(key, 0)
        old = stamp if (stamp := stamps.keys.get(key)) and stamp.parts else Stamp(added_ms=at)
        parts = {name: (old.parts.get(name, (at, ""))[0], mark) for name, mark in entry.items()}
        keys[key] = replace(old, parts=parts)
    return TableCopy(stamps=replace(stamps, keys=keys), entries=entries)


def with_entries(copy: TableCopy, entries: Entries, now_ms: int) -> TableCopy:
    return TableCopy(stamps=restamp(copy.stamps, entries, now_ms), entries=entries)


def merge(local: TableCopy, remote: TableCopy) -> Merged:
    keys, entries, held_back = dict(local.stamps.keys), dict(local.entries), []
    for key, theirs in remote.stamps.keys.items():
        if key not in keys and theirs.parts and _may_have_removed(local.stamps, theirs):
            held_back.append(key)
            continue
        removed_ms = max(theirs.removed_ms, keys.get(key, theirs).removed_ms)
        alive = list(_alive(key, removed_ms, local, remote))
        if not alive:
            keys[key] = Stamp(removed_ms=removed_ms)
            entries.pop(key, None)
            continue
        latest = {name: _latest(key, name, alive) for copy in alive for name in copy.entries[key]}
        own = alive[0].entries[key]
        keys[key] = Stamp(
            added_ms=max(copy.stamps.keys[key].added_ms for copy in alive),
            removed_ms=removed_ms,
            parts={name: (at, each.mark) for name, (at, each) in latest.items()},
            is_inferred=all(copy.stamps.keys[key].is_inferred for copy in alive),
        )
        entries[key] = {
            name: own[name] if name in own and own[name].mark == each.mark else each
            for name, (_, each) in latest.items()
        }
    return Merged(TableCopy(stamps=_with_keys(local.stamps, keys), entries=entries), held_back)


def _may_have_removed(local: Stamps, remote: Stamp) -> bool:
    until_ms = max(local.forgotten_ms, local.unrecorded_ms if remote.is_inferred else 0)
    return until_ms > 0 and remote.added_ms <= until_ms


def _alive(key: str, removed_ms: int, *copies: TableCopy) -> Iterator[TableCopy]:
    """Yield the copies in which the entry was added after its last removal."""
    for copy in copies:
        stamp = copy.stamps.keys.get(key)
        if stamp and key in copy.entries and (not removed_ms or stamp.added_ms > removed_ms):
            yield copy


def _latest(key: str, name: str, copies: list[TableCopy]) -> tuple[int, Part]:
    """Return a part's latest change. If the inferred times are equal, prefer the file that was written last."""
    at, _, _, newest = max(
        (stamped[0], copy.stamps.unrecorded_ms, stamped[1], number)
        for number, copy in enumerate(copies)
        if name in copy.entries[key] and (stamped := copy.stamps.keys[key].parts.get(name, (0, "")))
    )
    return at, copies[newest].entries[key][name]


def _with_keys(stamps: Stamps, keys: Mapping[str, Stamp]) -> Stamps:
    dropped = sorted((stamp.removed_ms, key) for key, stamp in keys.items() if not stamp.parts)[:-_MAX_REMOVALS]
    forgotten = {key for _, key in dropped}
    return replace(
        stamps,
        keys={key: stamp for key, stamp in keys.items() if key not in forgotten},
        forgotten_ms=max([stamps.forgotten_ms, *(at for at, _ in dropped)]),
    )

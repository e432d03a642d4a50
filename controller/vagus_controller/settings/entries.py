"""Converts the stored settings to and from the entries that controllers share (`storage/stamps.py`). Does no I/O.

The heartbeat is no entry, because each controller has its own.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.config import Channel, HealthRule, Threshold, Window
from vagus_controller.models.hours import parse
from vagus_controller.models.names import name_key
from vagus_controller.settings.additions import Additions, SettingsHistory
from vagus_controller.storage.stamps import Entries, Entry, Part, Stamps, TableCopy, part, restamp, values
from vagus_protocol.messages import Mute
from vagus_protocol.schemas import prepared

_URL_FILE: Final = re.compile(r"[^./\0][^/\0]*")
_PARTS: Final = ({"channel", "url"}, {"threshold"}, {"rule"}, {"window"}, {"mute"})


def as_entries(additions: Additions, mutes: Iterable[Mute] = (), urls: Mapping[str, str] | None = None) -> Entries:
    """`urls` has the channels' URLs by their `url_file`. A new URL gets a new file, whose name stands for it."""
    entries: Entries = {}
    for channel in additions.channels:
        name, url = Path(channel.url_file).name, channel.url or (urls or {}).get(channel.url_file, "")
        options = replace(channel, url="", url_file="")
        entries[f"channel {channel.name}"] = {"channel": _whole(options), "url": part((name, url), name)}
    for threshold in additions.thresholds:
        entries[f"thresholds for {_place(threshold)}"] = {"threshold": _whole(threshold)}
    for rule in additions.health:
        entries[f"rule about {rule.name} for {_place(rule)}"] = {"rule": _whole(rule)}
    for number, window in additions.windows.items():
        key = f"maintenance window {window.at} for {_place(window)} ({window.reason})"
        entries[key] = {"window": part((number, window), window)}
    for mute in mutes:
        entries[f"mute of {_place(mute)} (#{mute.until})"] = {"mute": part(mute)}
    return entries


def stamps_of(history: SettingsHistory) -> Stamps:
    """Return the stamps of the current settings. If release 0.9 wrote them, replay their versions."""
    stamps = history.stamps
    if stamps is None:
        stamps = Stamps()
        for version in history.kept:
            is_oldest = version is history.kept[0] and version.number > 1
            stamps = restamp(stamps, as_entries(version.additions), int(version.at * 1000))
            if is_oldest:
                # These entries were added before the oldest version, so that any known removal is later.
                keys = {key: replace(stamp, added_ms=1) for key, stamp in stamps.keys.items()}
                stamps = Stamps(keys=keys, unrecorded_ms=int(version.at * 1000))
        keys = {key: replace(stamp, is_inferred=bool(stamp.parts)) for key, stamp in stamps.keys.items()}
        stamps = replace(stamps, keys=keys)
    return restamp(stamps, as_entries(history.current, history.mutes), 0)


def with_stamps(history: SettingsHistory, earlier: Stamps, now_ms: int) -> SettingsHistory:
    return replace(history, stamps=restamp(earlier, as_entries(history.current, history.mutes), now_ms))


def as_copy(history: SettingsHistory, urls: Mapping[str, str]) -> TableCopy:
    return TableCopy(stamps=stamps_of(history), entries=as_entries(history.current, history.mutes, urls))


def usable(copy: TableCopy) -> TableCopy:
    """Leave out the entries that this release does not understand, and the channels whose URL is lost."""
    return copy.without({key for key, entry in copy.entries.items() if not _is_usable(entry)})


def from_entries(entries: Entries, own: Additions, urls_folder: Path) -> tuple[Additions, tuple[Mute, ...]]:
    """Return `own` with these entries, and the mutes."""
    windows: dict[int, Window] = {}
    numbers = {window: number for number, window in own.windows.items()}
    listed = values(entries, "window", tuple[int, Window])
    for number, window in sorted(listed, key=lambda each: each[1] not in numbers):
        number = numbers.get(window, number)
        windows[max(windows) + 1 if number in windows else number] = window
    channels = zip(values(entries, "channel", Channel), values(entries, "url", tuple[str, str]), strict=True)
    additions = replace(
        own,
        windows=windows,
        channels=tuple(
            replace(channel, url_file=str(urls_folder / name)) if name else replace(channel, url=url, url_file="")
            for channel, (name, url) in channels
        ),
        thresholds=values(entries, "threshold", Threshold),
        health=values(entries, "rule", HealthRule),
    )
    return additions, values(entries, "mute", Mute)


def urls_of(entries: Entries) -> dict[str, str]:
    """Return the known URLs by the names of their files."""
    return {name: url for name, url in values(entries, "url", tuple[str, str]) if name and url}


def _is_usable(entry: Entry) -> bool:
    if set(entry) not in _PARTS:
        return False
    try:
        additions, _ = from_entries({"": entry}, Additions(), Path())
        for hours in (
            *(each.at for each in additions.windows.values()),
            *(q for c in additions.channels for q in c.quiet),
        ):
            parse(hours)
    except (msgspec.ValidationError, ValueError):
        return False
    urls = values({"": entry}, "url", tuple[str, str])
    return all(url and (not name or _URL_FILE.fullmatch(name)) for name, url in urls)


def _whole(value: Channel | Threshold | HealthRule) -> Part:
    # Decode the value as a restart would, so that 5 and 5.0 get the same mark.
    return part(msgspec.convert(msgspec.to_builtins(value), prepared(type(value))))


def _place(entry: Threshold | HealthRule | Window | Mute) -> str:
    if entry.scope == "check":
        return entry.target
    return f"{entry.scope} {name_key(entry.target)}" if entry.target else "the fleet"

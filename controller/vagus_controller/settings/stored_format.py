"""Decodes settings.json entry by entry, so that one entry from a newer release cannot silence every alert.

An unknown field is ignored. A channel or the heartbeat gets the default for an invalid value, because it should keep
delivering. Any other entry with an invalid value is skipped, because a guess could hide faults or block failover.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.config import Channel, HealthRule, HeartbeatConfig, Threshold, Window
from vagus_controller.models.hours import parse
from vagus_controller.models.row_facts import SettingsFacts
from vagus_controller.settings.additions import Additions, SettingsHistory, SettingsVersion
from vagus_controller.settings.entries import as_entries
from vagus_controller.storage.stamps import Stamp, Stamps
from vagus_protocol.messages import Mute
from vagus_protocol.schemas import prepared

S = TypeVar("S", bound=Struct)

# The number of characters that a warning quotes from a name in the file.
_MAX_NAME_LENGTH: Final = 60


class SettingsDocument(Struct, frozen=True, kw_only=True):
    """The content of settings.json, with its entries not yet decoded."""

    v: int = 1
    # This field comes first, because `intact_settings` needs the end of the file.
    stamps: Any = None
    kept: tuple[Any, ...] = ()
    mutes: Any = ()
    facts: Any = None
    # The windows of checks by version, and their stamps. Release 0.10 ignores these two fields. If it met such a window
    # in `kept`, it would stop sharing its settings, and it would take a stamp without a window for a removal.
    check_windows: Any = None
    check_stamps: Any = None


class DecodedSettings(Struct, frozen=True, kw_only=True):
    """`omissions` describes what the current settings lack.

    `originals` maps the number of each version that was not fully understood to its content in the file.
    """

    history: SettingsHistory = SettingsHistory()
    omissions: tuple[str, ...] = ()
    originals: dict[int, Any] = {}

    def encode(self, history: SettingsHistory) -> bytes:
        """Encode a changed history. Its older versions stay whole, so that a newer release can restore them."""
        of_checks = {version.number: own for version in history.kept if (own := _windows_of(version, checks=True))}
        others = (_with_windows(version, _windows_of(version, checks=False)) for version in history.kept)
        stamps, apart = history.stamps, as_entries(Additions(windows=of_checks.get(history.number, {})))
        keys = stamps.keys if stamps else {}
        document = SettingsDocument(
            v=history.v,
            stamps=stamps and replace(stamps, keys={key: each for key, each in keys.items() if key not in apart}),
            kept=tuple(self.originals.get(version.number, version) for version in others),
            mutes=history.mutes,
            facts=history.facts,
            check_windows=of_checks,
            check_stamps={key: each for key, each in keys.items() if key in apart},
        )
        return msgspec.json.encode(document)


def _windows_of(version: SettingsVersion, *, checks: bool) -> dict[int, Window]:
    return {number: each for number, each in version.additions.windows.items() if (each.scope == "check") is checks}


def _with_windows(version: SettingsVersion, windows: dict[int, Window]) -> SettingsVersion:
    return replace(version, additions=replace(version.additions, windows=windows))


def decode(document: SettingsDocument) -> DecodedSettings:
    versions: list[SettingsVersion] = []
    originals: dict[int, Any] = {}
    omissions: list[str] = []
    check_windows = document.check_windows if isinstance(document.check_windows, dict) else {}
    for original in document.kept:
        reader = _EntryReader()
        version = reader.version(original)
        omissions = reader.omissions
        if version is not None:
            of_checks = reader.windows(check_windows.get(str(version.number), {}))
            versions.append(_with_windows(version, version.additions.windows | of_checks))
            if omissions:
                originals[version.number] = original
    reader = _EntryReader()
    history = SettingsHistory(v=document.v, kept=tuple(versions), mutes=reader.entries("mute", document.mutes, Mute))
    # A version without facts is described from its text.
    with suppress(msgspec.ValidationError):
        facts = msgspec.convert(document.facts, prepared(dict[int, SettingsFacts]), str_keys=True)
        history = replace(history, facts=facts)
    with suppress(msgspec.ValidationError):
        stamps = msgspec.convert(document.stamps, prepared(Stamps))
        apart = msgspec.convert(document.check_stamps or {}, prepared(dict[str, Stamp]))
        history = replace(history, stamps=replace(stamps, keys=stamps.keys | apart))
    return DecodedSettings(history=history, omissions=(*omissions, *reader.omissions), originals=originals)


class _EntryReader:
    def __init__(self) -> None:
        self.omissions: list[str] = []

    def version(self, raw: Any) -> SettingsVersion | None:
        if isinstance(raw, dict) and isinstance(raw.get("additions"), dict):
            raw = raw | {"additions": self._additions(raw["additions"])}
        return self._entry("the newest version", raw, SettingsVersion)

    def entries(self, label: str, raw: Any, kind: type[S]) -> tuple[S, ...]:
        listed = raw if isinstance(raw, list | tuple) else [raw]
        decoded = (self._entry(f"{label} {_name(each, number)}", each, kind) for number, each in enumerate(listed, 1))
        return tuple(entry for entry in decoded if entry is not None)

    def _additions(self, raw: dict[str, Any]) -> Additions:
        raw = self._known_fields("the settings", raw, Additions)
        heartbeat = raw.get("heartbeat")
        return Additions(
            windows=self.windows(raw.get("windows", {})),
            channels=self.entries("notification channel", raw.get("channels", ()), Channel),
            thresholds=self.entries("threshold", raw.get("thresholds", ()), Threshold),
            heartbeat=None if heartbeat is None else self._entry("the heartbeat", heartbeat, HeartbeatConfig),
            health=self.entries("health rule", raw.get("health", ()), HealthRule),
        )

    def windows(self, raw: Any) -> dict[int, Window]:
        windows = {}
        for key, each in raw.items() if isinstance(raw, dict) else [("", raw)]:
            label = f"maintenance window {key[:_MAX_NAME_LENGTH]!r}"
            try:
                number = msgspec.convert(key, int, strict=False)
            except msgspec.ValidationError:
                self.omissions.append(f"{label} is skipped: its ID is not a number")
                continue
            if (window := self._entry(label, each, Window)) is not None:
                windows[number] = window
        return windows

    def _entry(self, label: str, raw: Any, kind: type[S]) -> S | None:
        if isinstance(raw, dict):
            raw = self._known_fields(label, raw, kind)
            if kind in (Channel, HeartbeatConfig):
                raw = self._valid_options(label, raw, kind)
        try:
            return _convert(raw, kind)
        except ValueError as error:
            self.omissions.append(f"{label} is skipped: {error}")
            return None

    def _known_fields(self, label: str, raw: dict[str, Any], kind: type[Struct]) -> dict[str, Any]:
        unknown = [name for name in raw if name not in kind.__struct_fields__]
        self.omissions += [f"{label}: the unknown field {name[:_MAX_NAME_LENGTH]!r} is ignored" for name in unknown]
        return {name: value for name, value in raw.items() if name not in unknown}

    def _valid_options(self, label: str, raw: dict[str, Any], kind: type[Struct]) -> dict[str, Any]:
        """Return the fields of a channel or the heartbeat, without the options that have an invalid value."""
        valid: dict[str, Any] = {name: raw[name] for name in ("name", "url", "url_file") if name in raw}
        if not _is_valid(valid, kind):
            return raw
        for name in sorted(raw.keys() - valid.keys()):
            if _is_valid(valid | {name: raw[name]}, kind):
                valid[name] = raw[name]
            else:
                self.omissions.append(f"{label}: {name} has an invalid value, so its default applies")
        return valid


def _convert(raw: Any, kind: type[S]) -> S:
    """Decode an entry. Raises ValueError if it is invalid, or if it has days and hours that cannot be parsed."""
    try:
        entry = msgspec.convert(raw, prepared(kind))
    except msgspec.ValidationError as error:
        raise ValueError(str(error)) from None
    hours: Iterable[str] = [entry.at] if isinstance(entry, Window) else getattr(entry, "quiet", ())
    for text in hours:
        parse(text)
    return entry


def _is_valid(raw: Any, kind: type[Struct]) -> bool:
    try:
        _convert(raw, kind)
    except ValueError:
        return False
    return True


def _name(raw: Any, number: int) -> str:
    name = raw.get("name") or raw.get("target") if isinstance(raw, dict) else None
    return repr(name[:_MAX_NAME_LENGTH]) if isinstance(name, str) and name else f"number {number}"

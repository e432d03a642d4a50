"""Stores the settings that operators make on the web page or with vagusctl.

These "stored settings" are kept in `settings.json`, in the same directory as the user accounts. They are combined with
the "settings file", which is the controller's TOML file. Each change is written to disk as a new version.

The URLs of notification channels and of the heartbeat are secrets. Each URL is therefore kept in its own file in the
`channels` directory. At startup, the URL files that are no longer used are deleted.
"""

from __future__ import annotations

import asyncio
import logging
import math
import secrets
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal, Protocol, TypeVar

from msgspec.structs import replace

from vagus_controller.config import Channel, CheckConfig, Config, HealthRule, HeartbeatConfig, Threshold, Window
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.failover.windows_text import covered
from vagus_controller.models.hours import parse, with_zone
from vagus_controller.models.labels import scope_label
from vagus_controller.models.names import name_key
from vagus_controller.models.records import Refused
from vagus_controller.models.row_facts import SettingsFacts
from vagus_controller.models.views import WindowView
from vagus_controller.settings import entries
from vagus_controller.settings.additions import (
    Additions,
    SettingsChange,
    SettingsHistory,
    SettingsVersion,
    add_channel,
    add_window,
    by_name,
    change_channel,
    change_limits,
    is_for_node,
    merge,
    remove_channel,
    remove_health_rule,
    remove_node,
    remove_threshold,
    remove_window,
    rule_key,
    scope_key,
    set_health_rule,
    set_threshold,
    transfer_node,
)
from vagus_controller.settings.files import (
    SETTINGS_FILE,
    URLS_DIRECTORY,
    VERSION,
    intact_settings,
    read_urls,
    settings_file,
    url_file,
    url_files,
)
from vagus_controller.settings.stored_format import DecodedSettings, SettingsDocument, decode
from vagus_controller.settings.toml_export import as_toml
from vagus_controller.storage import formats, stamps
from vagus_controller.storage.stamps import Stamps, TableCopy
from vagus_controller.storage.state_file import DamagedFile, FileCondition, SaveError, StateFile
from vagus_controller.storage.tables import UNSAVED
from vagus_protocol.durations import seconds
from vagus_protocol.messages import Mute
from vagus_runtime.settings import ConfigError

log = logging.getLogger("vagus")

_NO_FACTS: Final = SettingsFacts()
_MAX_MUTES: Final = 200
_MAKE_ROOM: Final = "Free some space, or check the disk"
_OMISSION_REMEDY: Final = "If a newer release wrote it, upgrade again. Otherwise set it again"

Scope = Literal["fleet", "site", "node"]
WithUrl = TypeVar("WithUrl", Channel, HeartbeatConfig)


class SettingsAudit(Protocol):
    """A callback that records a settings change in the ledger (the audit log)."""

    def __call__(self, who: str, action: str, subject: str, reason: str, *, facts: SettingsFacts = ...) -> object: ...


class SettingsStore:
    """Applies the settings made on the web page or with vagusctl, and stores each change as a new version.

    `file_config` is the content of the settings file. The store calls `apply` with the complete configuration after
    each change. `standby_reason` returns why this controller is not the leader, or "" on the leader. Call `read` before
    any other method.
    """

    def __init__(
        self,
        directory: Path,
        file_config: Config,
        apply: Callable[[Config], None],
        audit: SettingsAudit,
        clock: Callable[[], float],
        standby_reason: Callable[[], str] = str,
    ) -> None:
        self.file_config = file_config
        self._file = settings_file(directory.absolute())
        self._urls_directory = self._file.path.with_name(URLS_DIRECTORY)
        self._apply = apply
        self._audit = audit
        self._clock = clock
        self._standby_reason = standby_reason
        self._change_lock = asyncio.Lock()
        self._versions = SettingsHistory()
        self._loaded = DecodedSettings()
        # Whether `channels` has URLs whose channels may be in a part of settings.json that could not be loaded.
        self._has_orphaned_urls = False
        # Why a change that has taken effect is not on disk, and the URLs of other controllers that it needs.
        self.save_error = ""
        self._unsaved_urls: dict[str, str] = {}
        self._load_error = (
            f"{self._file.path}: the disk is not responding. Until it recovers, only the settings file applies"
        )

    def read(self) -> None:
        """Load the stored settings from disk. This call blocks."""
        file, loaded, problem = formats.compatible_file(self._file, VERSION), DecodedSettings(), ""
        is_deleted = file.repair() is FileCondition.DELETED
        try:
            loaded = decode(formats.read_document(file, SettingsDocument, VERSION) or SettingsDocument())
        except DamagedFile as error:
            loaded = decode(intact_settings(error.remains))
            effect = "no setting can be changed" if loaded.history.kept else "only the settings file applies"
            problem = f"{error}, or move it away, and then restart. Until then {effect}"
        except ConfigError as error:
            problem = f"{error}. Until then only the settings file applies"
        if problem:
            log.error("%s", problem)
        urls = url_files(file.folder)
        for url in urls:
            url.repair()
        self._file, self._loaded, self._versions, self._load_error = file, loaded, loaded.history, problem
        if problem or is_deleted or loaded.omissions or file.name != SETTINGS_FILE:
            paths = {str(url.path) for url in urls if url.path.name.rpartition("-")[0] != "heartbeat"}
            self._has_orphaned_urls = bool(paths - {channel.url_file for channel in self.file_config.notify.channel})
        # An entry that was skipped in an older version may name a URL file too.
        elif not loaded.originals:
            self._delete_unused_urls()

    def has_lost_channels(self, unreadable: Collection[str]) -> bool:
        """Return whether the stored channels are lost. `unreadable` names the state files that cannot be read."""
        if not (channels := self._versions.current.channels):
            return self._has_orphaned_urls
        paths = {str(self._file.folder / name) for name in unreadable}
        return all(channel.url_file in paths for channel in channels)

    @property
    def problems(self) -> list[str]:
        return [self._load_error] if self._load_error else []

    @property
    def notes(self) -> list[str]:
        """Warnings about stored settings that this release cannot use. The list is normally empty.

        If `settings.json` has a newer format, this release uses a separate file, and a warning names that file.
        """
        notes = [f"{self._file.path}: {omission}. {_OMISSION_REMEDY}" for omission in self._loaded.omissions]
        if self._file.path.name != SETTINGS_FILE:
            notes.append(
                f"{self._file.path.with_name(SETTINGS_FILE)}: written by a newer release. Until you upgrade again, "
                f"settings from the page are stored in {self._file.path}"
            )
        return notes

    @property
    def config(self) -> Config:
        """The effective configuration: the settings file combined with the stored settings."""
        current, urls = self._versions.current, self._unsaved_urls
        channels = (replace(each, url=urls.get(Path(each.url_file).name, each.url)) for each in current.channels)
        return merge(self.file_config, replace(current, channels=tuple(channels)))

    def reload(self, file_config: Config) -> None:
        """Apply the content of a reloaded settings file."""
        self.file_config = file_config
        self._apply(self.config)

    # --- versions ------------------------------------------------------------------------------------------------

    def toml(self, checks: Collection[CheckConfig] = ()) -> str:
        """Return the stored settings and `checks` as TOML, ready to be pasted into the settings file."""
        return as_toml(self._versions.current, checks)

    @property
    def versions(self) -> tuple[SettingsVersion, ...]:
        """The stored settings versions, oldest first."""
        return self._versions.kept

    def facts_of(self, version: SettingsVersion) -> SettingsFacts | None:
        """Return the facts of `version.what`, or None if a release before 0.8 has saved the version."""
        return self._versions.facts.get(version.number)

    async def restore(
        self, number: int, *, who: str, authorize: Callable[[], object] = lambda: None, newest: int | None = None
    ) -> None:
        """Restore an earlier version of the settings. Raises KeyError if that version is not stored.

        If this would change the notification channels or the heartbeat, `authorize` is called first. `authorize` must
        raise an exception if the user `who` is not allowed to make such changes. `newest` is the newest version that
        the user has seen, so that no later change is undone unawares.
        """
        restored = self._versions.find(number)

        def change(current: Additions, _number: int) -> Additions:
            if newest is not None and newest < self._versions.number:
                last = self.versions[-1]
                raise Refused(
                    f"{last.who} has changed the settings meanwhile, so nothing was restored. "
                    "Check the list of changes, and try again"
                )
            if restored == current:
                raise Refused(f"version {number} is already the current version")
            if (restored.channels, restored.heartbeat) != (current.channels, current.heartbeat):
                authorize()
            if restored.windows != current.windows:
                self._require_leader()
            return restored

        await self._commit(change, f"settings of version {number} restored", "fleet", who)

    async def _commit(
        self, change: SettingsChange, description: str, subject: str, who: str, facts: SettingsFacts = _NO_FACTS
    ) -> None:
        """Save a change as a new version, apply it and record it in the ledger.

        Raises KeyError, `Refused` and `SaveError`.
        """
        async with self._change_lock:
            self._require_loaded()
            before = self._versions
            additions = change(before.current, before.number + 1)
            await self._save(before.with_version(additions, at=self._clock(), who=who, what=description, facts=facts))
        self._audit(who, "settings", subject, description, facts=facts)

    def _require_loaded(self) -> None:
        if self._load_error:
            raise SaveError(self._load_error)

    async def _save(self, versions: SettingsHistory, adopted: Stamps | None = None) -> None:
        """Raises `SaveError` only if the owner's own change adds an entry. Any other change takes effect anyway."""
        before = entries.as_copy(self._versions, {})
        versions = entries.with_stamps(versions, adopted or before.stamps, int(self._clock() * 1000))
        has_additions = not entries.as_entries(versions.current, versions.mutes).keys() <= before.entries.keys()
        if (has_additions and not adopted) or (versions.current.heartbeat and not self._versions.current.heartbeat):
            await self._write(self._file, self._loaded.encode(versions))
        else:
            await self._try_to_write(versions)
            UNSAVED.set(self.save_error)
        if versions.number != self._versions.number:
            self._loaded = replace(self._loaded, omissions=())
        if versions.current.channels:
            self._has_orphaned_urls = False
        self._versions = versions
        self._apply(self.config)

    async def flush(self) -> None:
        async with self._change_lock:
            if self.save_error:
                await self._try_to_write(self._versions)
                if not self.save_error:
                    self._apply(self.config)

    async def _try_to_write(self, versions: SettingsHistory) -> None:
        for name, url in [*self._unsaved_urls.items()]:
            with suppress(SaveError):
                await self._write_url(name, url)
                del self._unsaved_urls[name]
        # If the disk is full, the earlier versions make room. They stay in memory until the next write.
        for each in (versions, replace(versions, kept=versions.kept[-1:], facts={})):
            try:
                await asyncio.to_thread(self._file.write, self._loaded.encode(each), is_urgent=True)
            except OSError as error:
                self.save_error = f"{self._file.path} cannot be written: {error.strerror}. {_MAKE_ROOM}"
            else:
                self.save_error = (
                    f"{self._urls_directory} cannot be written. {_MAKE_ROOM}" if self._unsaved_urls else ""
                )
                break

    async def _write(self, file: StateFile, data: bytes) -> None:
        try:
            await asyncio.to_thread(file.write, data)
        except OSError as error:
            raise SaveError(f"{file.path}: nothing was changed: {error.strerror}") from None

    # --- other controllers ---------------------------------------------------------------------------------------

    @property
    def shared_history(self) -> SettingsHistory | None:
        """The stored settings, or None if some could not be read. Those would look as if they had been removed."""
        return None if self._load_error or self._loaded.omissions else self._versions

    async def export(self) -> TableCopy:
        history = self._versions
        urls = await asyncio.to_thread(read_urls, self._file.folder, history.current)
        return entries.usable(entries.as_copy(history, urls))

    async def adopt(self, controller: str, remote: TableCopy) -> list[str]:
        """Merge another controller's settings, and return the keys that were held back."""
        async with self._change_lock:
            before, what = self._versions, f"settings adopted from {controller}"
            local = entries.as_copy(before, {})
            merged, held_back = stamps.merge(local, entries.usable(remote))
            additions, mutes = entries.from_entries(merged.entries, before.current, self._urls_directory)
            self._unsaved_urls |= entries.urls_of(merged.entries)
            after = replace(before, mutes=mutes)
            if is_changed := entries.as_entries(additions) != entries.as_entries(before.current):
                after = after.with_version(additions, at=self._clock(), who=controller, what=what, facts=_NO_FACTS)
            if merged.stamps != local.stamps or self._unsaved_urls:
                await self._save(after, merged.stamps)
        if is_changed:
            self._audit(controller, "settings", "fleet", what, facts=_NO_FACTS)
        return held_back

    # --- notification channels and the heartbeat -----------------------------------------------------------------

    def channel(self, name: str) -> Channel:
        """Return a channel that was created on the web page or with vagusctl.

        Raises KeyError for an unknown name, and `Refused` for a channel from the settings file.
        """
        if self.has_file_channel(name):
            raise Refused(f"channel {name} is in the settings file: change it there")
        return self._versions.current.channel(name)

    def url_set_at(self) -> dict[str, float]:
        """Return the Unix time at which each channel got its present URL, or 0 if that is unknown."""
        first_use = {
            each.url_file: version.at for version in self.versions[::-1] for each in version.additions.channels
        }
        if self.versions and self.versions[0].number > 1:
            first_use |= {each.url_file: 0.0 for each in self.versions[0].additions.channels}
        return {channel.name: first_use.get(channel.url_file, 0.0) for channel in self.config.notify.channel}

    def has_file_channel(self, channel: str) -> bool:
        return any(entry.name == channel for entry in self.file_config.notify.channel)

    async def add_channel(self, channel: Channel, *, who: str) -> None:
        """Add a notification channel, storing its URL in a separate file."""
        if self.has_file_channel(channel.name):
            raise Refused(f"channel {channel.name} already exists in the settings file: choose another name")
        stored = await self._store_url(channel.name, channel)
        await self._commit(add_channel(stored), f"notification channel {channel.name} added", channel.name, who)

    async def change_channel(self, channel: Channel, *, who: str) -> None:
        """Replace the notification channel that has the same name. Raises KeyError if there is no such channel.

        Get the channel from `self.channel()` and pass an edited copy. Leave `url` empty to keep the current URL.
        """
        before = self.channel(channel.name)
        stored = await self._store_url(channel.name, channel) if channel.url else channel
        changed = [field for field in Channel.__struct_fields__ if getattr(stored, field) != getattr(before, field)]
        if not changed:
            return
        fields = tuple("url" if field == "url_file" else field for field in changed)
        description = f"notification channel {channel.name} changed: {', '.join(fields)}"
        facts = SettingsFacts(table="channel", change="changed", name=channel.name, fields=fields)
        await self._commit(change_channel(stored), description, channel.name, who, facts)

    async def remove_channel(self, name: str, *, who: str) -> None:
        """Remove a notification channel. Raises KeyError if there is none with this name."""
        self.channel(name)
        await self._commit(remove_channel(name), f"notification channel {name} removed", name, who)

    async def set_heartbeat(self, heartbeat: HeartbeatConfig | None, *, who: str) -> None:
        """Set the heartbeat, or remove it if `heartbeat` is None."""
        if self.file_config.heartbeat is not None:
            raise Refused("the heartbeat is in the settings file: change it there")
        stored = await self._store_url("heartbeat", heartbeat) if heartbeat and heartbeat.url else heartbeat
        if stored != self._versions.current.heartbeat:
            description = f"heartbeat set: every {stored.interval_s:g} s" if stored else "heartbeat removed"
            await self._commit(
                lambda before, _number: replace(before, heartbeat=stored), description, self.file_config.name, who
            )

    async def _store_url(self, name: str, table: WithUrl) -> WithUrl:
        # Do not change the format of this file name. notify/sender.py recognizes from the name that a URL was set
        # through the API. Such a URL is not allowed to open local files.
        path = await self._write_url(f"{name}-{secrets.token_hex(4)}", table.url)
        return replace(table, url="", url_file=str(path))

    async def _write_url(self, name: str, url: str) -> Path:
        file = url_file(self._file.folder, name)
        try:
            self._urls_directory.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise SaveError(f"{self._urls_directory}: nothing was changed: {error.strerror}") from None
        await self._write(file, url.encode() + b"\n")
        return file.path

    def _delete_unused_urls(self) -> None:
        """Delete unused URL files. A file is in use if the settings file or any stored version names it."""
        referenced = {section.url_file for version in self._versions.kept for section in version.additions.channels}
        referenced |= {section.url_file for section in self.file_config.notify.channel}
        heartbeats = (self.file_config.heartbeat, *(version.additions.heartbeat for version in self._versions.kept))
        referenced |= {section.url_file for section in heartbeats if section is not None}
        try:
            for file in self._urls_directory.iterdir() if self._urls_directory.is_dir() else ():
                if str(file) not in referenced:
                    url_file(self._file.folder, file.name).delete()
        except OSError as error:
            log.warning("%s: cannot delete old channel URLs: %s", self._urls_directory, error.strerror)

    # --- thresholds ----------------------------------------------------------------------------------------------

    def has_file_threshold(self, scope: str, target: str) -> bool:
        return (scope, name_key(target)) in map(scope_key, self.file_config.thresholds)

    async def set_threshold(self, threshold: Threshold, *, who: str) -> None:
        self._require_editable(threshold.scope, threshold.target)
        if threshold in self._versions.current.thresholds:
            return
        limits = threshold.limits
        values = ", ".join(f"{key} {value:g}" for key, value in limits.items())
        description = f"thresholds for {covered(threshold)} set: {values}"
        facts = SettingsFacts(table="thresholds", change="set", place=covered(threshold), limits=dict(limits))
        await self._commit(set_threshold(threshold), description, threshold.target or "fleet", who, facts)

    async def change_limits(self, scope: Scope, target: str, values: dict[str, float | None], *, who: str) -> None:
        """Set some thresholds of a target and keep its others. A value of None removes that threshold."""
        self._require_editable(scope, target)
        entry = Threshold(scope=scope, target=target)
        changes = ", ".join(f"{key} removed" if value is None else f"{key} {value:g}" for key, value in values.items())
        description = f"thresholds for {covered(entry)} changed: {changes}"
        facts = SettingsFacts(table="thresholds", change="changed", place=covered(entry), limits=values)
        await self._commit(change_limits(entry, values), description, target or "fleet", who, facts)

    async def remove_threshold(self, scope: str, target: str, *, who: str) -> None:
        self._require_editable(scope, target)
        description = f"thresholds for {scope_label(scope, target)} removed"
        await self._commit(remove_threshold(scope, target), description, target or "fleet", who)

    def _require_editable(self, scope: str, target: str) -> None:
        if self.has_file_threshold(scope, target):
            label = f"{scope} {target}" if target else "the fleet"
            raise Refused(f"the thresholds for {label} are in the settings file: change them there")

    # --- health rules --------------------------------------------------------------------------------------------

    async def set_health_rule(self, rule: HealthRule, *, who: str) -> None:
        self._require_editable_rule(rule)
        if rule not in self._versions.current.health:
            change = "ignored" if rule.action == "ignore" else "required"
            description = f"{rule.name} {change} for {covered(rule)}"
            facts = SettingsFacts(table="health", change=change, place=covered(rule), name=rule.name)
            await self._commit(set_health_rule(rule), description, rule.target or "fleet", who, facts)

    async def remove_health_rule(self, rule: HealthRule, *, who: str) -> None:
        """Remove the rule that has the same scope, target and name as `rule`."""
        self._require_editable_rule(rule)
        description = f"rule about {rule.name} removed for {covered(rule)}"
        facts = SettingsFacts(table="health", change="removed", place=covered(rule), name=rule.name)
        await self._commit(remove_health_rule(rule), description, rule.target or "fleet", who, facts)

    def _require_editable_rule(self, rule: HealthRule) -> None:
        if rule_key(rule) in map(rule_key, self.file_config.health):
            raise Refused(f"the rule for {rule.name} is in the settings file: change it there")

    # --- removed nodes -------------------------------------------------------------------------------------------

    @property
    def named_nodes(self) -> set[str]:
        """The nodes for which the stored settings have a rule, a threshold, a maintenance window or a mute."""
        current = self._versions.current
        listed: list[HealthRule | Threshold | Window | Mute] = [*current.health, *current.thresholds, *self.mutes]
        listed += current.windows.values()
        return {entry.target for entry in listed if entry.scope == "node"}

    async def forget_node(self, node: str) -> None:
        """Remove all stored settings for `node`. Raises `SaveError`."""
        async with self._change_lock:
            if mutes := [mute for mute in self.mutes if is_for_node(mute, node)]:
                await self._save_mutes(tuple(mute for mute in self.mutes if mute not in mutes))
        if node in self.named_nodes:
            await self._commit(remove_node(node), f"settings for the removed node {node} removed", node, "vagus")

    async def transfer_node(self, old: str, new: str, *, who: str) -> None:
        """Move all settings for the node `old` to the node `new`. Raises `Refused` and `SaveError`."""
        self._require_leader()
        self._require_loaded()
        change, current = transfer_node(old, new, self.file_config), self._versions.current
        if change(current, self._versions.number + 1) != current:
            await self._commit(change, f"settings for node {old} moved to {new}", new, who)
        async with self._change_lock:
            mute, others = self._find_mute("node", old)
            if mute is not None:
                last = max([mute, *(each for each in others if is_for_node(each, new))], key=lambda each: each.until)
                rest = (each for each in others if not is_for_node(each, new))
                await self._save_mutes((*rest, replace(last, target=new)))

    # --- mutes ---------------------------------------------------------------------------------------------------

    @property
    def mutes(self) -> tuple[Mute, ...]:
        """The stored mutes. Those that have ended stay until the next change."""
        return self._versions.mutes

    async def mute(self, scope: Scope, target: str, for_s: float, *, who: str) -> Mute:
        """Mute the target from now on. This replaces the target's earlier mute."""
        self._require_leader()
        now = self._clock()
        if not Windows.is_clock_set(now):
            raise Refused("the controller's clock is not set, so a mute could not end on time: check `timedatectl`")
        mute = Mute(scope=scope, target=target, who=who, since=int(now), until=int(now) + math.ceil(for_s))
        async with self._change_lock:
            _, others = self._find_mute(scope, target)
            if len(others) >= _MAX_MUTES:
                raise Refused(f"limit of {_MAX_MUTES} mutes reached: end some, and mute a site or the fleet instead")
            await self._save_mutes((*others, mute))
        self._audit(who, "settings", target or "fleet", f"{covered(mute)} muted for {seconds(for_s)}")
        return mute

    async def unmute(self, scope: Scope, target: str, *, who: str) -> None:
        self._require_leader()
        async with self._change_lock:
            mute, others = self._find_mute(scope, target)
            if mute is None:
                muted = ", ".join(map(covered, others)) or "nothing"
                raise Refused(f"{scope_label(scope, target)} has no mute; muted now: {muted}")
            await self._save_mutes(others)
        self._audit(who, "settings", mute.target or "fleet", f"{covered(mute)} unmuted")

    def _find_mute(self, scope: Scope, target: str) -> tuple[Mute | None, tuple[Mute, ...]]:
        """Return the target's mute and all other mutes, without those that have ended."""
        mutes = {(mute.scope, name_key(mute.target)): mute for mute in self.mutes if mute.until > self._clock()}
        return mutes.pop((scope, name_key(target)), None), tuple(mutes.values())

    async def _save_mutes(self, mutes: tuple[Mute, ...]) -> None:
        self._require_loaded()
        await self._save(replace(self._versions, mutes=mutes))

    # --- maintenance windows -------------------------------------------------------------------------------------

    def _require_leader(self) -> None:
        if reason := self._standby_reason():
            raise Refused(f"this controller is not the leader ({reason}): use the leading controller")

    def windows(self) -> tuple[WindowView, ...]:
        """Return all maintenance windows, starting with those from the settings file."""
        file_windows = self.file_config.failover.windows
        ids = {
            window: number for number, window in self._versions.current.windows.items() if window not in file_windows
        }
        wall = self._clock()
        return tuple(_window_view(entry, ids.get(entry), wall) for entry in self.config.failover.windows)

    async def add_window(self, window: Window, *, who: str) -> WindowView:
        self._require_leader()
        if parse(window.at).has_ended(int(self._clock() // 60)):
            raise Refused(f"the hours {with_zone(window.at)} have already passed: choose a later date or time")
        description = f"maintenance window {with_zone(window.at)} for {covered(window)} added: {window.reason}"
        await self._commit(add_window(window, self.file_config), description, window.target or "fleet", who)
        ids = {entry: number for number, entry in self._versions.current.windows.items()}
        return _window_view(window, ids[window], self._clock())

    async def remove_window(self, window_id: int, *, who: str) -> None:
        """Remove a maintenance window. Raises KeyError unless it was created on the web page or with vagusctl."""
        self._require_leader()
        await self._remove_window(window_id, who)

    async def forget_check(self, name: str, *, who: str) -> None:
        """Remove the windows of the removed check that last had this name."""
        for number, window in self._versions.current.windows.items():
            if window.scope == "check" and by_name(window).target == name:
                await self._remove_window(number, who)

    async def _remove_window(self, window_id: int, who: str) -> None:
        window = self._versions.current.windows[window_id]
        description = f"maintenance window {with_zone(window.at)} for {covered(window)} removed"
        await self._commit(remove_window(window_id), description, window.target or "fleet", who)


def _window_view(window: Window, window_id: int | None, wall: float) -> WindowView:
    times = parse(window.at)
    return WindowView(
        scope=window.scope,
        target=by_name(window).target,
        at=window.at,
        reason=window.reason,
        open=Windows.is_clock_set(wall) and times.contains(int(wall // 60)),
        id=window_id,
        weekly=times.weekly,
        spans=times.spans,
        zone=times.zone,
    )

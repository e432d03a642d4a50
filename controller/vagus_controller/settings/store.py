"""Stores the settings made on the web page or with vagusctl in `settings.json`, next to the accounts.

A change is written to disk before it takes effect. Channel and heartbeat URLs are secrets, so each is stored in its own
file in the `channels` directory. At startup, URL files that no version refers to are deleted.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable
from pathlib import Path
from typing import Final, Protocol, TypeVar

import msgspec
from msgspec.structs import replace

from vagus_controller.config import Channel, Config, Heartbeat, Threshold, Window
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.failover.windows_text import covered
from vagus_controller.models.hours import parse, with_zone
from vagus_controller.models.names import name_key
from vagus_controller.models.records import Refused
from vagus_controller.models.views import WindowView
from vagus_controller.settings.additions import (
    Additions,
    Change,
    Version,
    Versions,
    add_channel,
    add_window,
    as_orders,
    change_channel,
    merged,
    of_another,
    remove_channel,
    remove_threshold,
    remove_window,
    scope_of,
    set_threshold,
)
from vagus_controller.settings.toml_export import as_toml
from vagus_protocol.messages import WindowOrder
from vagus_runtime.durable import write
from vagus_runtime.settings import ConfigError
from vagus_runtime.versioned_file import Unsaved, own, read

log = logging.getLogger("vagus")

FILE: Final = "settings.json"
URLS: Final = "channels"
# Format version of settings.json. Increase it when a `config.py` table that is stored there gains a field, because
# older releases would not know that field.
VERSION: Final = 1

WithUrl = TypeVar("WithUrl", Channel, Heartbeat)


class Audit(Protocol):
    """A callback that records an action in the ledger."""

    def __call__(self, who: str, action: str, subject: str, reason: str) -> object: ...


class SettingsKeeper:
    """Applies, versions and stores the settings made on the web page or with vagusctl.

    `filed` is the content of the settings file. `apply` is called with each new effective configuration. `standing`
    returns why this controller is not the leader, or "" if it is. Call `read` before use.
    """

    def __init__(
        self,
        directory: Path,
        filed: Config,
        apply: Callable[[Config], None],
        audit: Audit,
        clock: Callable[[], float],
        standing: Callable[[], str] = str,
    ) -> None:
        self.filed = filed
        self._path = directory.absolute() / FILE
        self._urls = self._path.with_name(URLS)
        self._apply = apply
        self._audit = audit
        self._clock = clock
        self._standing = standing
        self._changing = asyncio.Lock()
        self._versions = Versions()
        self._trouble = f"{self._path}: the disk is not responding. Until it recovers, only the settings file applies"

    def read(self) -> None:
        """Load the stored settings from disk. This call blocks."""
        path, versions, trouble = own(self._path, VERSION), Versions(), ""
        try:
            if path.exists():
                versions = read(path, Versions, VERSION)
        except ConfigError as error:
            trouble = f"{error}. Until then only the settings file applies"
            log.error("%s", trouble)
        self._path, self._versions, self._trouble = path, versions, trouble
        if not trouble and path.name == FILE:
            self._forget_urls()

    @property
    def problems(self) -> list[str]:
        return [self._trouble] if self._trouble else []

    @property
    def notes(self) -> list[str]:
        """A notice of where settings are stored after a rollback to an older release; otherwise empty."""
        if self._path.name == FILE:
            return []
        newer = self._path.with_name(FILE)
        return [
            f"{newer}: written by a newer release. Until you upgrade again, settings from the page are stored in "
            f"{self._path}"
        ]

    @property
    def config(self) -> Config:
        """The effective configuration: the settings file combined with the stored settings."""
        return merged(self.filed, self._versions.now)

    def reread(self, filed: Config) -> None:
        """Apply the content of a reloaded settings file."""
        self.filed = filed
        self._apply(self.config)

    # --- versions ------------------------------------------------------------------------------------------------

    @property
    def toml(self) -> str:
        """The stored settings as TOML, ready to be pasted into the settings file."""
        return as_toml(self._versions.now)

    @property
    def versions(self) -> tuple[Version, ...]:
        """The stored settings versions, oldest first."""
        return self._versions.kept

    async def restore(self, number: int, *, who: str, authorize: Callable[[], object] = lambda: None) -> None:
        """Restore an earlier settings version. Raises KeyError if that version is not stored.

        If channels or the heartbeat would change, `authorize` is called first, and must raise unless `who` may change
        them.
        """
        found = self._versions.find(number)

        def change(before: Additions, _number: int) -> Additions:
            if found == before:
                raise Refused(f"version {number} is already the current version")
            if (found.channels, found.heartbeat) != (before.channels, before.heartbeat):
                authorize()
            if found.windows != before.windows:
                self._must_lead()
            return found

        await self._change(change, f"settings of version {number} restored", "fleet", who)

    async def _change(self, change: Change, what: str, subject: str, who: str) -> None:
        """Save a change as a new version, apply it and record it in the ledger.

        Raises KeyError, `Refused` and `Unsaved`.
        """
        async with self._changing:
            if self._trouble:
                raise Unsaved(self._trouble)
            before = self._versions
            additions = change(before.now, before.number + 1)
            versions = before.next(additions, at=self._clock(), who=who, what=what)
            await self._write(self._path, msgspec.json.encode(versions))
            self._versions = versions
            self._apply(self.config)
        self._audit(who, "settings", subject, what)

    async def _write(self, path: Path, data: bytes) -> None:
        try:
            await asyncio.to_thread(write, path, data)
        except OSError as error:
            raise Unsaved(f"{path}: nothing was changed: {error.strerror}") from None

    # --- notification channels and the heartbeat -----------------------------------------------------------------

    def channel(self, name: str) -> Channel:
        """Return a channel that was created on the web page or with vagusctl.

        Raises KeyError for an unknown name, and `Refused` for a channel from the settings file.
        """
        if self.is_filed(name):
            raise Refused(f"channel {name} is in the settings file: change it there")
        return self._versions.now.channel(name)

    def is_filed(self, channel: str) -> bool:
        return any(each.name == channel for each in self.filed.notify.channel)

    async def add_channel(self, channel: Channel, *, who: str) -> None:
        """Add a notification channel, storing its URL in a separate file."""
        if self.is_filed(channel.name):
            raise Refused(f"channel {channel.name} already exists in the settings file: choose another name")
        kept = await self._hide_url(channel.name, channel)
        await self._change(add_channel(kept), f"notification channel {channel.name} added", channel.name, who)

    async def change_channel(self, channel: Channel, *, who: str) -> None:
        """Replace the notification channel of the same name. Raises KeyError if there is none.

        Pass an edited copy of the result of `self.channel()`. Set its `url` only to change the URL.
        """
        before = self.channel(channel.name)
        kept = await self._hide_url(channel.name, channel) if channel.url else channel
        changed = [each for each in Channel.__struct_fields__ if getattr(kept, each) != getattr(before, each)]
        if not changed:
            return
        words = ", ".join("url" if each == "url_file" else each for each in changed)
        what = f"notification channel {channel.name} changed: {words}"
        await self._change(change_channel(kept), what, channel.name, who)

    async def remove_channel(self, name: str, *, who: str) -> None:
        """Remove a notification channel. Raises KeyError if there is none with this name."""
        self.channel(name)
        await self._change(remove_channel(name), f"notification channel {name} removed", name, who)

    async def set_heartbeat(self, heartbeat: Heartbeat | None, *, who: str) -> None:
        """Set the heartbeat, or remove it if `heartbeat` is None."""
        if self.filed.heartbeat is not None:
            raise Refused("the heartbeat is in the settings file: change it there")
        kept = await self._hide_url("heartbeat", heartbeat) if heartbeat and heartbeat.url else heartbeat
        if kept != self._versions.now.heartbeat:
            what = f"heartbeat set: every {kept.interval_s:g} s" if kept else "heartbeat removed"
            await self._change(lambda before, _number: replace(before, heartbeat=kept), what, self.filed.name, who)

    async def _hide_url(self, name: str, table: WithUrl) -> WithUrl:
        # notify/sender.py recognizes these URL files by their names, and forbids the URLs in them to open local files.
        file = self._urls / f"{name}-{secrets.token_hex(4)}"
        try:
            self._urls.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise Unsaved(f"{self._urls}: nothing was changed: {error.strerror}") from None
        await self._write(file, table.url.encode() + b"\n")
        return replace(table, url="", url_file=str(file))

    def _forget_urls(self) -> None:
        """Delete the URL files that neither a stored version nor the settings file refers to."""
        kept = {each.url_file for version in self._versions.kept for each in version.additions.channels}
        kept |= {each.url_file for each in self.filed.notify.channel}
        heartbeats = (self.filed.heartbeat, *(version.additions.heartbeat for version in self._versions.kept))
        kept |= {each.url_file for each in heartbeats if each is not None}
        try:
            for file in self._urls.iterdir() if self._urls.is_dir() else ():
                if str(file) not in kept:
                    file.unlink()
        except OSError as error:
            log.warning("%s: cannot delete old channel URLs: %s", self._urls, error.strerror)

    # --- thresholds ----------------------------------------------------------------------------------------------

    def is_filed_for(self, scope: str, target: str) -> bool:
        return (scope, name_key(target)) in map(scope_of, self.filed.thresholds)

    async def set_threshold(self, threshold: Threshold, *, who: str) -> None:
        self._must_be_ours(threshold.scope, threshold.target)
        if threshold in self._versions.now.thresholds:
            return
        given = threshold.limits
        words = ", ".join(f"{key} {value:g}" for key, value in given.items())
        what = f"thresholds for {covered(threshold)} set: {words}"
        await self._change(set_threshold(threshold), what, threshold.target or "fleet", who)

    async def remove_threshold(self, scope: str, target: str, *, who: str) -> None:
        self._must_be_ours(scope, target)
        what = f"thresholds for {f'{scope} {target}' if target else 'the fleet'} removed"
        await self._change(remove_threshold(scope, target), what, target or "fleet", who)

    def _must_be_ours(self, scope: str, target: str) -> None:
        if self.is_filed_for(scope, target):
            of = f"{scope} {target}" if target else "the fleet"
            raise Refused(f"the thresholds for {of} are in the settings file: change them there")

    # --- maintenance windows: all controllers copy the leader's, so that they survive its failure --------------------

    @property
    def window_orders(self) -> tuple[WindowOrder, ...]:
        return as_orders(self._versions.now.windows)

    async def follow(self, controller: str, orders: tuple[WindowOrder, ...]) -> None:
        """Adopt the maintenance windows of `controller`, the current or most recent leader."""
        # Ignore the orders from our own previous run: they may be older than the settings that it saved to disk.
        if orders == self.window_orders or (controller == self.filed.name and self._versions.kept):
            return
        try:
            await self._change(
                of_another(orders), f"maintenance windows adopted from {controller}", "fleet", controller
            )
        except Unsaved as error:
            log.error("%s", error)

    def _must_lead(self) -> None:
        if why := self._standing():
            raise Refused(f"this controller is not the leader ({why}): use the leading controller")

    def windows(self) -> tuple[WindowView, ...]:
        """Return all maintenance windows, starting with those from the settings file."""
        of_file = self.filed.failover.windows
        ids = {window: number for number, window in self._versions.now.windows.items() if window not in of_file}
        wall = self._clock()
        return tuple(_shown(each, ids.get(each), wall) for each in self.config.failover.windows)

    async def add_window(self, window: Window, *, who: str) -> WindowView:
        self._must_lead()
        words = f"maintenance window {with_zone(window.at)} for {covered(window)} added: {window.reason}"
        await self._change(add_window(window, self.filed), words, window.target or "fleet", who)
        made = {each: number for number, each in self._versions.now.windows.items()}
        return _shown(window, made[window], self._clock())

    async def remove_window(self, window_id: int, *, who: str) -> None:
        """Remove a maintenance window. Raises KeyError unless it was created on the web page or with vagusctl."""
        self._must_lead()
        window = self._versions.now.windows[window_id]
        words = f"maintenance window {with_zone(window.at)} for {covered(window)} removed"
        await self._change(remove_window(window_id), words, window.target or "fleet", who)


def _shown(window: Window, window_id: int | None, wall: float) -> WindowView:
    times = parse(window.at)
    return WindowView(
        scope=window.scope,
        target=window.target,
        at=window.at,
        reason=window.reason,
        open=Windows.knows(wall) and times.has(int(wall // 60)),
        id=window_id,
        weekly=times.weekly,
        spans=times.spans,
        zone=times.zone,
    )

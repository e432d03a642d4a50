"""The settings that operators change on the web page or with vagusctl.

These settings are called additions, because they apply in addition to the settings file. If the file and the additions
define the same item, the file wins.

Each change creates a new version of all additions. Restoring an earlier version also creates a new version, so a
restore can be undone.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.config import Channel, Config, HealthRule, HeartbeatConfig, NotifyConfig, Threshold, Window
from vagus_controller.core.failover.windows_text import covered
from vagus_controller.models.labels import scope_label, target_name
from vagus_controller.models.names import name_key
from vagus_controller.models.records import Refused
from vagus_controller.models.row_facts import SettingsFacts
from vagus_controller.storage.stamps import Stamps
from vagus_protocol.messages import Mute

_MAX_VERSIONS: Final = 50
_MAX_WINDOWS: Final = 200
_MAX_CHANNELS: Final = 50
_MAX_HEALTH_RULES: Final = 500


class Additions(Struct, frozen=True, kw_only=True):
    """The settings made on the web page or with vagusctl.

    `windows` maps IDs to maintenance windows. The URLs of `channels` and `heartbeat` are stored in separate files.
    """

    windows: dict[int, Window] = {}
    channels: tuple[Channel, ...] = ()
    thresholds: tuple[Threshold, ...] = ()
    heartbeat: HeartbeatConfig | None = None
    health: tuple[HealthRule, ...] = ()

    def channel(self, name: str) -> Channel:
        """Return the notification channel with this name. Raises KeyError if there is none."""
        return {entry.name: entry for entry in self.channels}[name]


class SettingsVersion(Struct, frozen=True, kw_only=True):
    """One version of the settings made on the web page or with vagusctl.

    `at` is when it was created, as a Unix timestamp. `what` describes the change from the previous version.
    """

    number: int
    at: float
    who: str
    what: str
    additions: Additions


class SettingsHistory(Struct, frozen=True, kw_only=True):
    """The most recent settings versions, oldest first. `v` is the format version of the file that stores them."""

    v: int = 1
    kept: tuple[SettingsVersion, ...] = ()
    # Mutes belong to no version, so that restoring a version neither ends nor revives one.
    mutes: tuple[Mute, ...] = ()
    # The facts of each version's `what`, by number. Release 0.7 would warn about a new field within a version.
    facts: dict[int, SettingsFacts] = {}
    # When each setting last changed, or None in a file from release 0.9.
    stamps: Stamps | None = None

    @property
    def current(self) -> Additions:
        return self.kept[-1].additions if self.kept else Additions()

    @property
    def number(self) -> int:
        """The number of the newest version, or 0 if nothing was ever set."""
        return self.kept[-1].number if self.kept else 0

    def find(self, number: int) -> Additions:
        """Return the settings of a version. Version 0 is always empty; any other unknown number raises KeyError."""
        if number == 0:
            return Additions()
        return {version.number: version.additions for version in self.kept}[number]

    def with_version(
        self, additions: Additions, *, at: float, who: str, what: str, facts: SettingsFacts
    ) -> SettingsHistory:
        new = SettingsVersion(number=self.number + 1, at=at, who=who, what=what, additions=additions)
        kept = (*self.kept, new)[-_MAX_VERSIONS:]
        earlier = {number: each for number, each in self.facts.items() if number >= kept[0].number}
        return replace(self, kept=kept, facts=earlier | {new.number: facts})


# A function that takes the current settings and the new version's number, and returns the changed settings. It may
# raise `Refused` or KeyError.
SettingsChange = Callable[[Additions, int], Additions]


def merge(file_config: Config, additions: Additions) -> Config:
    """Return the effective configuration: the settings file (`file_config`) combined with `additions`."""
    file_windows = file_config.failover.windows
    windows = (*file_windows, *(item for item in additions.windows.values() if by_name(item) not in file_windows))
    names = {item.name for item in file_config.notify.channel}
    channels = (*file_config.notify.channel, *(item for item in additions.channels if item.name not in names))
    scopes = {scope_key(item) for item in file_config.thresholds}
    thresholds = (*file_config.thresholds, *(item for item in additions.thresholds if scope_key(item) not in scopes))
    ruled = set(map(rule_key, file_config.health))
    return replace(
        file_config,
        failover=replace(file_config.failover, windows=windows),
        notify=NotifyConfig(channel=channels),
        thresholds=thresholds,
        health=(*file_config.health, *(rule for rule in additions.health if rule_key(rule) not in ruled)),
        heartbeat=file_config.heartbeat or additions.heartbeat,
    )


def by_name(window: Window) -> Window:
    """Return the window as the settings file would have it: with a check's name instead of its ID."""
    return replace(window, target=target_name(window.scope, window.target))


def scope_key(threshold: Threshold) -> tuple[str, str]:
    return threshold.scope, name_key(threshold.target)


def rule_key(rule: HealthRule) -> tuple[str, str, str]:
    return rule.scope, name_key(rule.target), rule.name


def add_window(window: Window, file_config: Config) -> SettingsChange:
    def change(current: Additions, number: int) -> Additions:
        if by_name(window) in file_config.failover.windows or window in current.windows.values():
            raise Refused(f"a window {window.at} for {covered(window)} with this reason already exists")
        if len(current.windows) >= _MAX_WINDOWS:
            raise Refused(
                f"limit of {_MAX_WINDOWS} windows reached: remove some, or use one window for a site or the fleet"
            )
        # A new window's ID is normally the number of the new settings version. Windows that were copied from another
        # controller keep their IDs, which may be higher. The new ID must be higher than all existing IDs.
        window_id = max(number, max(current.windows, default=0) + 1)
        return replace(current, windows=current.windows | {window_id: window})

    return change


def remove_window(window_id: int) -> SettingsChange:
    def change(current: Additions, _number: int) -> Additions:
        if window_id not in current.windows:
            raise KeyError(window_id)
        return replace(current, windows={key: window for key, window in current.windows.items() if key != window_id})

    return change


def add_channel(channel: Channel) -> SettingsChange:
    def change(current: Additions, _number: int) -> Additions:
        if any(existing.name == channel.name for existing in current.channels):
            raise Refused(f"channel {channel.name} already exists: change it, or choose another name")
        if len(current.channels) >= _MAX_CHANNELS:
            raise Refused(f"limit of {_MAX_CHANNELS} channels reached: remove some")
        return replace(current, channels=(*current.channels, channel))

    return change


def change_channel(channel: Channel) -> SettingsChange:
    def change(current: Additions, _number: int) -> Additions:
        current.channel(channel.name)
        channels = (channel if existing.name == channel.name else existing for existing in current.channels)
        return replace(current, channels=tuple(channels))

    return change


def remove_channel(name: str) -> SettingsChange:
    def change(current: Additions, _number: int) -> Additions:
        current.channel(name)
        return replace(current, channels=tuple(channel for channel in current.channels if channel.name != name))

    return change


def set_threshold(threshold: Threshold) -> SettingsChange:
    """Return a change that sets a threshold, replacing any earlier one for the same scope and target."""

    def change(current: Additions, _number: int) -> Additions:
        others = tuple(existing for existing in current.thresholds if scope_key(existing) != scope_key(threshold))
        return replace(current, thresholds=(*others, threshold))

    return change


def change_limits(target: Threshold, values: dict[str, float | None]) -> SettingsChange:
    """Return a change that sets `values` for the scope of `target`, and keeps its other limits. None removes one."""

    def change(current: Additions, _number: int) -> Additions:
        entries = {scope_key(entry): entry for entry in current.thresholds}
        entries[scope_key(target)] = replace(entries.get(scope_key(target), target), **values)
        return replace(current, thresholds=tuple(entry for entry in entries.values() if entry.limits))

    return change


def remove_threshold(scope: str, target: str) -> SettingsChange:
    def change(current: Additions, _number: int) -> Additions:
        others = tuple(
            threshold for threshold in current.thresholds if scope_key(threshold) != (scope, name_key(target))
        )
        if others == current.thresholds:
            raise Refused(f"{scope_label(scope, target)} has no thresholds to remove: specify a value to set one")
        return replace(current, thresholds=others)

    return change


def set_health_rule(rule: HealthRule) -> SettingsChange:
    def change(current: Additions, _number: int) -> Additions:
        others = tuple(existing for existing in current.health if rule_key(existing) != rule_key(rule))
        if len(others) >= _MAX_HEALTH_RULES:
            raise Refused(f"limit of {_MAX_HEALTH_RULES} rules reached: use one rule for a site or the fleet")
        return replace(current, health=(*others, rule))

    return change


def remove_health_rule(rule: HealthRule) -> SettingsChange:
    def change(current: Additions, _number: int) -> Additions:
        others = tuple(existing for existing in current.health if rule_key(existing) != rule_key(rule))
        if others == current.health:
            raise Refused(
                f"{covered(rule)} has no rule of its own for {rule.name}: `sudo vagusctl health` lists all rules"
            )
        return replace(current, health=others)

    return change


def is_for_node(entry: HealthRule | Threshold | Window | Mute, node: str) -> bool:
    return entry.scope == "node" and entry.target == node


def remove_node(node: str) -> SettingsChange:
    return lambda current, _number: replace(
        current,
        windows={key: window for key, window in current.windows.items() if not is_for_node(window, node)},
        thresholds=tuple(threshold for threshold in current.thresholds if not is_for_node(threshold, node)),
        health=tuple(rule for rule in current.health if not is_for_node(rule, node)),
    )


def transfer_node(old: str, new: str, file_config: Config) -> SettingsChange:
    """Return a change that gives `new` the rules, thresholds and windows of `old`, even those in the settings file."""

    def change(current: Additions, number: int) -> Additions:
        effective, result = merge(file_config, current), remove_node(old)(current, number)
        for rule in effective.health:
            if is_for_node(rule, old):
                result = set_health_rule(replace(rule, target=new))(result, number)
        for threshold in effective.thresholds:
            if is_for_node(threshold, old):
                result = change_limits(Threshold(scope="node", target=new), dict(threshold.limits))(result, number)
        for window in effective.failover.windows:
            if is_for_node(window, old) and (moved := replace(window, target=new)) not in effective.failover.windows:
                result = add_window(moved, file_config)(result, number)
        return result

    return change

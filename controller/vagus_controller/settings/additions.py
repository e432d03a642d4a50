"""Settings that operators make on the web page or with vagusctl.

They add to the settings file. Where both define the same item, the file wins.

Each change creates a new version of all these settings. Restoring an earlier version also creates a new one, so nothing
is lost.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.config import Channel, Config, Heartbeat, Notify, Threshold, Window
from vagus_controller.core.failover.windows_text import covered
from vagus_controller.models.hours import parse
from vagus_controller.models.names import name_key
from vagus_controller.models.records import Refused
from vagus_protocol.messages import WindowOrder

_MOST_VERSIONS: Final = 50
_MOST_WINDOWS: Final = 200
_MOST_CHANNELS: Final = 50


class Additions(Struct, frozen=True, kw_only=True):
    """The settings made on the web page or with vagusctl.

    `windows` maps IDs to maintenance windows. The URLs of `channels` and `heartbeat` are stored in separate files.
    """

    windows: dict[int, Window] = {}
    channels: tuple[Channel, ...] = ()
    thresholds: tuple[Threshold, ...] = ()
    heartbeat: Heartbeat | None = None

    def channel(self, name: str) -> Channel:
        """Return the notification channel with this name. Raises KeyError if there is none."""
        return {each.name: each for each in self.channels}[name]


class Version(Struct, frozen=True, kw_only=True):
    """One version of the settings made on the web page or with vagusctl.

    `at` is when it was created, as a Unix timestamp. `what` describes the change from the previous version.
    """

    number: int
    at: float
    who: str
    what: str
    additions: Additions


class Versions(Struct, frozen=True, kw_only=True):
    """The most recent settings versions, oldest first. `v` is the format version of the file that stores them."""

    v: int = 1
    kept: tuple[Version, ...] = ()

    @property
    def now(self) -> Additions:
        return self.kept[-1].additions if self.kept else Additions()

    @property
    def number(self) -> int:
        """The number of the newest version, or 0 if nothing was ever set."""
        return self.kept[-1].number if self.kept else 0

    def find(self, number: int) -> Additions:
        """Return the settings of a version. Version 0 is always empty; any other unknown number raises KeyError."""
        if number == 0:
            return Additions()
        return {each.number: each.additions for each in self.kept}[number]

    def next(self, additions: Additions, *, at: float, who: str, what: str) -> Versions:
        new = Version(number=self.number + 1, at=at, who=who, what=what, additions=additions)
        return replace(self, kept=(*self.kept, new)[-_MOST_VERSIONS:])


# A function that takes the current settings and the new version's number, and returns the changed settings. It may
# raise `Refused` or KeyError.
Change = Callable[[Additions, int], Additions]


def merged(filed: Config, additions: Additions) -> Config:
    """Return the effective configuration: the settings file (`filed`) combined with `additions`."""
    of_file = filed.failover.windows
    windows = (*of_file, *(each for each in additions.windows.values() if each not in of_file))
    names = {each.name for each in filed.notify.channel}
    channels = (*filed.notify.channel, *(each for each in additions.channels if each.name not in names))
    scopes = {scope_of(each) for each in filed.thresholds}
    thresholds = (*filed.thresholds, *(each for each in additions.thresholds if scope_of(each) not in scopes))
    return replace(
        filed,
        failover=replace(filed.failover, windows=windows),
        notify=Notify(channel=channels),
        thresholds=thresholds,
        heartbeat=filed.heartbeat or additions.heartbeat,
    )


def scope_of(threshold: Threshold) -> tuple[str, str]:
    return threshold.scope, name_key(threshold.target)


def add_window(window: Window, filed: Config) -> Change:
    def change(before: Additions, number: int) -> Additions:
        if window in (*filed.failover.windows, *before.windows.values()):
            raise Refused(f"a window {window.at} for {covered(window)} with this reason already exists")
        if len(before.windows) >= _MOST_WINDOWS:
            raise Refused(
                f"limit of {_MOST_WINDOWS} windows reached: remove some, or use one window for a site or the fleet"
            )
        # Windows adopted from another leader keep that leader's IDs, which may exceed our version number.
        window_id = max(number, max(before.windows, default=0) + 1)
        return replace(before, windows=before.windows | {window_id: window})

    return change


def as_orders(windows: dict[int, Window]) -> tuple[WindowOrder, ...]:
    """Convert maintenance windows to the form in which they are handed over to the next leader."""
    return tuple(
        WindowOrder(id=key, at=each.at, reason=each.reason, scope=each.scope, target=each.target)
        for key, each in windows.items()
    )


def of_another(orders: tuple[WindowOrder, ...]) -> Change:
    """Return a change that replaces our maintenance windows with another leader's.

    Windows whose schedule this release cannot parse are skipped.
    """
    windows = {}
    for each in orders:
        with suppress(ValueError):
            parse(each.at)
            windows[each.id] = Window(at=each.at, reason=each.reason, scope=each.scope, target=each.target)
    return lambda before, _number: replace(before, windows=windows)


def remove_window(window_id: int) -> Change:
    def change(before: Additions, _number: int) -> Additions:
        if window_id not in before.windows:
            raise KeyError(window_id)
        return replace(before, windows={key: each for key, each in before.windows.items() if key != window_id})

    return change


def add_channel(channel: Channel) -> Change:
    def change(before: Additions, _number: int) -> Additions:
        if any(each.name == channel.name for each in before.channels):
            raise Refused(f"channel {channel.name} already exists: change it, or choose another name")
        if len(before.channels) >= _MOST_CHANNELS:
            raise Refused(f"limit of {_MOST_CHANNELS} channels reached: remove some")
        return replace(before, channels=(*before.channels, channel))

    return change


def change_channel(channel: Channel) -> Change:
    def change(before: Additions, _number: int) -> Additions:
        before.channel(channel.name)
        channels = (channel if each.name == channel.name else each for each in before.channels)
        return replace(before, channels=tuple(channels))

    return change


def remove_channel(name: str) -> Change:
    def change(before: Additions, _number: int) -> Additions:
        before.channel(name)
        return replace(before, channels=tuple(each for each in before.channels if each.name != name))

    return change


def set_threshold(threshold: Threshold) -> Change:
    """Return a change that sets a threshold, replacing any earlier one for the same scope and target."""

    def change(before: Additions, _number: int) -> Additions:
        others = tuple(each for each in before.thresholds if scope_of(each) != scope_of(threshold))
        return replace(before, thresholds=(*others, threshold))

    return change


def remove_threshold(scope: str, target: str) -> Change:
    def change(before: Additions, _number: int) -> Additions:
        others = tuple(each for each in before.thresholds if scope_of(each) != (scope, name_key(target)))
        if others == before.thresholds:
            raise Refused(
                f"{f'{scope} {target}' if target else 'the fleet'} has no thresholds to remove: specify a value to "
                "set one"
            )
        return replace(before, thresholds=others)

    return change

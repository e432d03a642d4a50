"""Splits a reloaded configuration into changes that apply at once and changes that need a restart."""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import fields, replace

from vagus_controller.config import Config

# Settings that a reload applies at once. All others were used to open sessions, sockets and databases.
# `failover.quality` also needs a restart, because measurements that were collected over minutes depend on it.
_LIVE: Final = frozenset(
    {"liveness", "load", "thresholds", "failover", "drill", "report", "notify", "heartbeat", "log_level"}
)


class Reload(NamedTuple):
    """The result of reloading the settings file.

    `config` is the new effective configuration. `changed` names the settings that took effect, and `waiting` the
    changed settings that need a restart.
    """

    config: Config
    changed: tuple[str, ...]
    waiting: tuple[str, ...]


def plan(running: Config, read: Config) -> Reload:
    """Compare the `running` configuration with `read`, the validated new file, and decide what applies now."""
    quality = running.failover.quality
    live = {key: getattr(read, key) for key in _LIVE} | {"failover": replace(read.failover, quality=quality)}
    now = replace(running, **live)
    return Reload(now, tuple(_names(running, now, "")), tuple(_names(now, read, "")))


def _names(running: object, read: object, key: str) -> list[str]:
    """Return the dotted names of the settings that differ, descending into tables of the same type."""
    if running == read:
        return []
    if not isinstance(running, Struct) or type(running) is not type(read):
        return [key]
    names = (field.name for field in fields(running))
    prefix = f"{key}." if key else ""
    return [each for name in names for each in _names(getattr(running, name), getattr(read, name), prefix + name)]

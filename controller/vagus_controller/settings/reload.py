"""Splits a reloaded configuration into changes that apply at once and changes that need a restart."""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import fields, replace

from vagus_controller.config import Config

# Settings that a reload applies at once. All others were used to open sessions, sockets and databases.
# `failover.quality` also needs a restart, because measurements that were collected over minutes depend on it.
_RELOADABLE: Final = frozenset(
    {"liveness", "load", "thresholds", "failover", "drill", "report", "notify", "heartbeat", "log_level"}
)


class ReloadPlan(NamedTuple):
    """The result of reloading the settings file.

    `config` is the new effective configuration. `changed` names the settings that took effect, and `needs_restart` the
    changed settings that need a restart.
    """

    config: Config
    changed: tuple[str, ...]
    needs_restart: tuple[str, ...]


def plan(running: Config, loaded: Config) -> ReloadPlan:
    """Compare the `running` configuration with `loaded`, the validated new file, and decide what applies now."""
    quality = running.failover.quality
    live = {key: getattr(loaded, key) for key in _RELOADABLE} | {"failover": replace(loaded.failover, quality=quality)}
    effective = replace(running, **live)
    return ReloadPlan(
        effective, tuple(_changed_keys(running, effective, "")), tuple(_changed_keys(effective, loaded, ""))
    )


def _changed_keys(running: object, loaded: object, key: str) -> list[str]:
    """Return the dotted names of the settings that differ, descending into tables of the same type."""
    if running == loaded:
        return []
    if not isinstance(running, Struct) or type(running) is not type(loaded):
        return [key]
    names = (field.name for field in fields(running))
    prefix = f"{key}." if key else ""
    return [
        changed_key
        for name in names
        for changed_key in _changed_keys(getattr(running, name), getattr(loaded, name), prefix + name)
    ]

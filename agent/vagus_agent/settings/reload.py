"""Splits a reloaded configuration into changes that apply at once and changes that need a restart."""

from __future__ import annotations

from typing import Final, NamedTuple, TypeVar

from msgspec import Struct
from msgspec.structs import fields, replace

from vagus_agent.config import Config

S = TypeVar("S", bound=Struct)

# The settings that can change at run time. All others were used to open sockets, tables or sessions.
_LIVE: Final = frozenset(
    {"site", "peers", "reflex", "orphaned_after_s", "automatic", "on_stop", "report", "checks", "log_level"}
    | {"cluster"}
)
_LIVE_OF_PROBE: Final = frozenset(
    {
        *("timeout_floor_s", "timeout_cap_s", "burst", "burst_interval_s", "confirm_floor_s", "up_after"),
        *("quiet_interval_s", "degraded_enter_loss", "degraded_exit_loss"),
    }
)
_LIVE_OF_STEERING: Final = frozenset({"recheck_s"})
_LIVE_OF_PATH: Final = frozenset({"idle_interval_s", "metered"})


class Reload(NamedTuple):
    """The result of a reload.

    `config` is the configuration to run with. `changed` names the settings that were applied, and `waiting` names the
    changed settings that need a restart.
    """

    config: Config
    changed: tuple[str, ...]
    waiting: tuple[str, ...]


def plan(running: Config, read: Config) -> Reload:
    """Compare the `running` configuration with the valid one just `read`, and return what can be applied."""
    changed = _changed(running, read)
    live = [key for key in changed if key in _LIVE]
    waiting = [key for key in changed if key not in _LIVE]
    now: dict[str, object] = {key: getattr(read, key) for key in live}
    for table, settings in (("probe", _LIVE_OF_PROBE), ("steering", _LIVE_OF_STEERING)):
        if table in waiting:
            waiting.remove(table)
            now[table], at_once, later = _part(getattr(running, table), getattr(read, table), settings, f"{table}.")
            live += at_once
            waiting += later
    if "paths" in waiting and [path.name for path in running.paths] == [path.name for path in read.paths]:
        waiting.remove("paths")
        parts = [
            _part(old, new, _LIVE_OF_PATH, f"path {old.name}: ")
            for old, new in zip(running.paths, read.paths, strict=True)
        ]
        now["paths"] = tuple(path for path, _, _ in parts)
        live += [key for _, at_once, _ in parts for key in at_once]
        waiting += [key for _, _, later in parts for key in later]
    elif "paths" in waiting and "peers" in now:
        # Defer the new peers too, because they may use paths that do not exist until the restart.
        now["peers"] = running.peers
        live.remove("peers")
        waiting.append("peers")
    return Reload(replace(running, **now), tuple(live), tuple(waiting))


def _part(running: S, read: S, settings: frozenset[str], prefix: str) -> tuple[S, list[str], list[str]]:
    """Apply the changes in `read` to the keys of `running` that are listed in `settings`.

    Return the updated table, the names of the applied keys, and the names of the other changed keys.
    """
    changed = _changed(running, read)
    live = [key for key in changed if key in settings]
    part = replace(running, **{key: getattr(read, key) for key in live})
    return part, [prefix + key for key in live], [prefix + key for key in changed if key not in settings]


def _changed(running: Struct, read: Struct) -> list[str]:
    names = [field.name for field in fields(running)]
    return [name for name in names if getattr(running, name) != getattr(read, name)]

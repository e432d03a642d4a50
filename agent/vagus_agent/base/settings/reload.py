"""Splits a reloaded configuration into changes that apply at once and changes that need a restart."""

from __future__ import annotations

from typing import Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from vagus_agent.config import Config
from vagus_runtime.reload import ReloadPlan, changed_keys

S = TypeVar("S", bound=Struct)

# The settings that can change while the agent runs. All other settings need a restart, because the agent used them to
# set up sockets, routing tables or broker sessions.
_LIVE_KEYS: Final = frozenset(
    {"site", "peers", "reflex", "orphaned_after_s", "automatic", "on_stop", "report", "checks", "log_level"}
    | {"cluster", "copies", "accept_checks"}
)
_LIVE_PROBE_KEYS: Final = frozenset(
    {
        *("timeout_floor_s", "timeout_cap_s", "burst", "burst_interval_s", "confirm_floor_s", "up_after"),
        *("quiet_interval_s", "degraded_enter_loss", "degraded_exit_loss"),
    }
)
_LIVE_STEERING_KEYS: Final = frozenset({"recheck_s"})
_LIVE_TAILSCALE_KEYS: Final = frozenset({"enforce_access", "repair"})
_LIVE_PATH_KEYS: Final = frozenset({"idle_interval_s", "metered"})


def plan(running: Config, loaded: Config) -> ReloadPlan[Config]:
    """Compare the `running` configuration with the newly `loaded` one, which must be valid.

    Return which changes can be applied now, and which changes need a restart.
    """
    changed = changed_keys(running, loaded)
    live = [key for key in changed if key in _LIVE_KEYS]
    needs_restart = [key for key in changed if key not in _LIVE_KEYS]
    updates: dict[str, object] = {key: getattr(loaded, key) for key in live}
    tables = {"probe": _LIVE_PROBE_KEYS, "steering": _LIVE_STEERING_KEYS, "tailscale": _LIVE_TAILSCALE_KEYS}
    for table, settings in tables.items():
        if table in needs_restart and None not in (getattr(running, table), getattr(loaded, table)):
            needs_restart.remove(table)
            updates[table], applied, deferred = _merge_section(
                getattr(running, table), getattr(loaded, table), settings, f"{table}."
            )
            live += applied
            needs_restart += deferred
    if "paths" in needs_restart and [path.name for path in running.paths] == [path.name for path in loaded.paths]:
        needs_restart.remove("paths")
        parts = [
            _merge_section(old, new, _LIVE_PATH_KEYS, f"path {old.name}: ")
            for old, new in zip(running.paths, loaded.paths, strict=True)
        ]
        updates["paths"] = tuple(path for path, _, _ in parts)
        live += [key for _, applied, _ in parts for key in applied]
        needs_restart += [key for _, _, deferred in parts for key in deferred]
    elif "paths" in needs_restart and "peers" in updates:
        # The list of paths has changed, which needs a restart. Changes to the peers must wait too, because the new
        # peers may use paths that exist only after the restart.
        updates["peers"] = running.peers
        live.remove("peers")
        needs_restart.append("peers")
    return ReloadPlan(replace(running, **updates), tuple(live), tuple(needs_restart))


def _merge_section(running: S, loaded: S, settings: frozenset[str], prefix: str) -> tuple[S, list[str], list[str]]:
    """Copy the keys named in `settings` from the `loaded` table into the `running` one.

    Return the updated table, the names of the applied keys, and the names of the other changed keys.
    """
    changed = changed_keys(running, loaded)
    live = [key for key in changed if key in settings]
    part = replace(running, **{key: getattr(loaded, key) for key in live})
    return part, [prefix + key for key in live], [prefix + key for key in changed if key not in settings]

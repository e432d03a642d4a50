"""Splits a reloaded configuration into changes that apply at once and changes that need a restart."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from vagus_controller.config import Config
from vagus_runtime.reload import ReloadPlan, changed_keys

# The settings that a reload applies at once. All other settings need a restart, because they were used to open
# sessions, sockets and databases. `failover.quality` also needs a restart, although the rest of `failover` does not:
# the recent measurements of path quality were collected with the old settings.
_RELOADABLE: Final = frozenset(
    {
        "liveness",
        "load",
        "thresholds",
        "health",
        "checks",
        "failover",
        "drill",
        "report",
        "notify",
        "heartbeat",
        "log_level",
    }
)


def plan(running: Config, loaded: Config) -> ReloadPlan[Config]:
    """Decide which changes apply now and which need a restart. `loaded` is the validated content of the new file."""
    quality = running.failover.quality
    live = {key: getattr(loaded, key) for key in _RELOADABLE} | {"failover": replace(loaded.failover, quality=quality)}
    effective = replace(running, **live)
    applied = changed_keys(running, effective, nested=True)
    deferred = changed_keys(effective, loaded, nested=True)
    return ReloadPlan(effective, tuple(applied), tuple(deferred))

"""Splits a reloaded configuration into changes that apply at once and changes that need a restart."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from vagus_controller.config import Config
from vagus_runtime.reload import ReloadPlan, changed_keys

# Settings that a reload applies at once. All others need a restart, because sessions, sockets and databases were opened
# with them. `failover.quality` is an exception within `failover`: it needs a restart too, because the measurements of
# the last minutes were collected under its old values.
_RELOADABLE: Final = frozenset(
    {"liveness", "load", "thresholds", "failover", "drill", "report", "notify", "heartbeat", "log_level"}
)


def plan(running: Config, loaded: Config) -> ReloadPlan[Config]:
    """Compare the `running` configuration with `loaded`, the validated new file, and decide what applies now."""
    quality = running.failover.quality
    live = {key: getattr(loaded, key) for key in _RELOADABLE} | {"failover": replace(loaded.failover, quality=quality)}
    effective = replace(running, **live)
    applied = changed_keys(running, effective, nested=True)
    deferred = changed_keys(effective, loaded, nested=True)
    return ReloadPlan(effective, tuple(applied), tuple(deferred))

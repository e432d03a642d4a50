"""Describes a node that only monitors, and how its settings change when failover is turned on or off. Does no I/O.

In a fleet that only monitors, a node receives its failover settings when it joins, and stores them in `FAILOVER_TOML`.
When the controller's signed roster says that failover is on, the agent creates a file in its state directory. A systemd
unit waits for that file, and applies the stored settings as root. The controller thus chooses the moment, but not what
root does. A single node changes in either direction with a new join line.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Collection
from typing import Any, Final

from vagus_install import settings, toml_text
from vagus_install.machine import AGENT, CURRENT, ETC, UNITS, InstallError, InstallPlan, PlannedFile

FAILOVER_TOML: Final = f"{ETC}/agent/failover.toml"
UNIT: Final = "vagus-enable-failover"
ENABLE_COMMAND: Final = "sudo vagus-controller setup --enable-failover"

_PATH_UNIT: Final = """\
[Unit]
Description=vagus: wait until the fleet turns failover on

[Path]
PathExists=/var/lib/vagus-agent/failover-wanted

[Install]
WantedBy=multi-user.target
"""
_SERVICE_UNIT: Final = f"""\
[Unit]
Description=vagus: turn failover on

[Service]
Type=exec
ExecStart={CURRENT}/bin/{AGENT} setup --enable-failover
Restart=on-failure
RestartSec=10min
"""
_STEERING_OFF: Final = re.compile(r"\n\[steering\]\nenabled = false\n(?=\n*(\[|\Z))")
# Matches in front of each table's header, except that of a path's tunnel.
_TABLE_START: Final = re.compile(r"^(?=[ \t]*\[(?!\s*paths\s*\.)\[?\s*[\w.]+\s*\]\]?[ \t]*(?:#.*)?$)", re.MULTILINE)


def is_monitor_only(config: settings.Table) -> bool:
    """Return whether the node has neither routes nor a tunnel of vagus."""
    return config.get("steering", {}).get("enabled") is False and not settings.tunnels(config)


def without_failover(tables: settings.Table) -> dict[str, Any]:
    """Return the result of `settings.agent_tables` without anything that changes the machine's network."""
    result = {key: value for key, value in tables.items() if key != "cluster"}
    brokers = [broker for broker in tables["mqtt"]["brokers"] if broker.get("path") != settings.BACKUP]
    result |= {"paths": tables["paths"][:1], "mqtt": {**tables["mqtt"], "brokers": brokers}}
    if "tailscale" in tables:
        result["tailscale"] = {"path": settings.OVERLAY}
    return result | {"steering": {"enabled": False}}


def with_failover(current: str, offered: str) -> str:
    """Add the failover settings of `offered` to the agent.toml `current`, and keep all edits. Raises InstallError."""
    try:
        old, new = tomllib.loads(current), tomllib.loads(offered)
        if settings.tunnels(old):
            return current
        text = toml_text.set_values(_STEERING_OFF.sub("", current), "steering", {"enabled": None})
        text += toml_text.dumps({"paths": settings.tunnels(new)})
        # The broker's address on the backup comes first, because it keeps working when the overlay fails.
        if brokers := [broker for broker in new["mqtt"]["brokers"] if broker.get("path") == settings.BACKUP]:
            header = "\n[[mqtt.brokers]]"
            text = text.replace(header, toml_text.dumps({"brokers": brokers}, prefix="mqtt.") + header, 1)
        for table in ("tailscale", "cluster"):
            missing = {key: value for key, value in new.get(table, {}).items() if key not in old.get(table, {})}
            text = toml_text.set_values(text, table, missing)
    except (tomllib.TOMLDecodeError, KeyError) as error:
        raise InstallError(
            f"cannot add the failover settings to agent.toml ({error}): delete that file, and join again with "
            "`sudo vagusctl nodes add NAME --again`"
        ) from None
    return text


def remove_failover(current: str) -> str:
    """Remove the backup from the agent.toml `current`, turn steering off, and keep all other edits.

    `[cluster]` stays, because it has no effect without steering. Raises InstallError.
    """
    try:
        backups = {path["name"] for path in settings.tunnels(tomllib.loads(current))}
        text = "".join(table for table in _TABLE_START.split(current) if not _is_for_paths(table, backups))
        text = toml_text.set_values(text, "tailscale", {settings.ENFORCE_ACCESS: None})
        text = toml_text.set_values(text, "steering", {"enabled": False, "flush_conntrack": None})
        if is_monitor_only(tomllib.loads(text)):
            return text
    except (tomllib.TOMLDecodeError, KeyError):
        pass
    raise InstallError(
        "cannot remove the backup from agent.toml: delete the [[paths]] entry that has a tunnel, set `enabled = false` "
        "in [steering], and run the same line again"
    )


def _is_for_paths(table: str, names: Collection[str]) -> bool:
    """Return whether the text of a table defines one of the named paths, or a broker that is reached through one."""
    if not table.lstrip().startswith("[["):
        return False
    parsed = tomllib.loads(table)
    used = [path.get("name") for path in parsed.get("paths", ())]
    used += [broker.get("path") for broker in parsed.get("mqtt", {}).get("brokers", ())]
    return any(name in names for name in used)


def waiting_plan(failover_settings: str) -> InstallPlan:
    """Return the files and the unit that later turn failover on."""
    files = [
        PlannedFile(FAILOVER_TOML, failover_settings, 0o600),
        PlannedFile(f"{UNITS}/{UNIT}.service", _SERVICE_UNIT),
        PlannedFile(f"{UNITS}/{UNIT}.path", _PATH_UNIT),
    ]
    return InstallPlan(files, units=[f"{UNIT}.path"])

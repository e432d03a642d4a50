"""Builds the commands that the doctor suggests for fixing a path's interface.

The right command depends on who creates the interface: vagus-tunnel, wg-quick or the user.
"""

from __future__ import annotations

from typing import Final

from vagus_agent.config import PathConfig
from vagus_agent.diagnostics.model import (
    HostFacts,
)

# This command reapplies the tunnel's mark, MTU and rules, and keeps its peers.
RELOAD_TUNNEL: Final = "systemctl reload-or-restart vagus-tunnel"


def start_command(path: PathConfig, facts: HostFacts) -> str:
    if path.tunnel is not None:
        return "systemctl restart vagus-tunnel"
    if path.interface in facts.wg_quick:
        return f"systemctl restart wg-quick@{path.interface}"
    return "systemctl restart tailscaled" if path.interface.startswith("tailscale") else "start its tunnel"


def with_persistence_hint(command: str, setting: str, path: PathConfig, facts: HostFacts) -> str:
    """Return `command` with a hint on making it permanent. `setting` is wg-quick's name for the option."""
    if path.interface in facts.wg_quick:
        return f"{command} (and as {setting} in /etc/wireguard/{path.interface}.conf)"
    return f"{command} (and in its tunnel's configuration)"


def interface_remedy(command: str, setting: str, path: PathConfig, facts: HostFacts) -> str:
    return RELOAD_TUNNEL if path.tunnel is not None else with_persistence_hint(command, setting, path, facts)

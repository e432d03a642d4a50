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
RELOAD_TUNNEL: Final = "run `sudo systemctl reload-or-restart vagus-tunnel`"
CHECK_COORDINATION: Final = (
    "check the coordination server (status.tailscale.com, or your headscale), and run `tailscale netcheck`. Leave "
    "tailscaled running, because it cannot start without that server"
)
RESTART_TAILSCALED: Final = "run `sudo systemctl restart tailscaled`"
# If Tailscale has any non-default setting, a bare `tailscale up` only prints the full command.
TAILSCALE_LOGIN: Final = "run `sudo tailscale up`, then open the link or run the command that it prints"
AGENT_LOG: Final = "`sudo journalctl -u vagus-agent -n 50`"
# A restarted agent reads its settings again, and repairs its rules and routes.
RESTART_AGENT: Final = f"run `sudo systemctl restart vagus-agent`. If that does not help, read {AGENT_LOG}"


def start_command(path: PathConfig, facts: HostFacts) -> str:
    if path.tunnel is not None:
        return "run `sudo systemctl restart vagus-tunnel`"
    if path.interface in facts.wg_quick:
        return f"run `sudo systemctl restart wg-quick@{path.interface}`"
    if path.interface.startswith("tailscale"):
        return RESTART_TAILSCALED
    return f"start the program that creates {path.interface}"


def with_persistence_hint(command: str, setting: str, path: PathConfig, facts: HostFacts) -> str:
    """Return a remedy that runs `command` and makes it permanent. `setting` is wg-quick's name for the option."""
    if path.interface in facts.wg_quick:
        return f"run `{command}`, and make it permanent with {setting} in /etc/wireguard/{path.interface}.conf"
    return f"run `{command}`, and make it permanent in the configuration of {path.interface}"


def interface_remedy(command: str, setting: str, path: PathConfig, facts: HostFacts) -> str:
    return RELOAD_TUNNEL if path.tunnel is not None else with_persistence_hint(command, setting, path, facts)

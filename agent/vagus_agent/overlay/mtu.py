"""Limits the packet size on the paths that serve as a backup for Tailscale."""

from __future__ import annotations

from typing import Final

from vagus_agent.config import Config

# The MTU of tailscale0 in bytes, which is also the smallest that IPv6 allows.
TAILSCALE_MTU: Final = 1280


def route_mtus(config: Config) -> dict[str, int]:
    """Return the MTU to set on each path's routes, for the paths that need a limit.

    A backup for Tailscale never needs to carry larger packets than Tailscale does. Limiting it to that size leaves room
    for the tunnel's headers on PPPoE, DS-Lite and LTE lines, without relying on path MTU discovery.
    """
    tailscale = config.tailscale.path if config.tailscale is not None else ""
    for index, path in enumerate(config.paths if config.steering.enabled else ()):
        if path.name == tailscale or path.interface.startswith("tailscale"):
            return {standby.name: TAILSCALE_MTU for standby in config.paths[index + 1 :]}
    return {}

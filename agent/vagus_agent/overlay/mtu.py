"""Limits the packet size on the paths that serve as a backup for Tailscale."""

from __future__ import annotations

from typing import Final

from vagus_agent.config import Config

# The MTU of tailscale0 in bytes, which is also the smallest that IPv6 allows.
TAILSCALE_MTU: Final = 1280


def route_mtus(config: Config) -> dict[str, int]:
    """Return the MTU to set on each path's routes. Paths that need no limit are left out.

    A backup for Tailscale never needs to carry larger packets than Tailscale does, so it gets Tailscale's MTU. Packets
    of that size still fit on PPPoE, DS-Lite and LTE lines after the tunnel adds its headers. The backup then does not
    depend on path MTU discovery.
    """
    tailscale = config.tailscale.path if config.tailscale is not None else ""
    for index, path in enumerate(config.paths if config.steering.enabled else ()):
        if path.name == tailscale or path.interface.startswith("tailscale"):
            return {standby.name: TAILSCALE_MTU for standby in config.paths[index + 1 :]}
    return {}

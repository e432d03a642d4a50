"""The address ranges from which Tailscale assigns node addresses."""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Final

# Tailscale's IPv4 and IPv6 ranges as text, for settings files and messages.
TAILSCALE_NETWORKS: Final = ("100.64.0.0/10", "fd7a:115c:a1e0::/48")
# The same networks, parsed for membership tests.
TAILSCALE_RANGES: Final = tuple(map(ip_network, TAILSCALE_NETWORKS))


def is_tailscale_address(host: str) -> bool:
    """Return whether `host` is a Tailscale IP address. A host name gives False, because this code does no DNS."""
    try:
        return any(ip_address(host) in network for network in TAILSCALE_RANGES)
    except ValueError:
        return False


def needs_tailscale(host: str) -> bool:
    return is_tailscale_address(host) or host.rstrip(".").endswith(".ts.net")

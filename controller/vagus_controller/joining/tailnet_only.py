"""Keeps the controller's ports closed to other networks while all nodes connect over Tailscale."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_network
from typing import Final

from vagus_controller.config import Config, JoinConfig
from vagus_protocol.tailscale import TAILSCALE_RANGES, needs_tailscale

CLIENTS: Final = (*TAILSCALE_RANGES, ip_network("127.0.0.0/8"), ip_network("::1/128"))


def applies(join: JoinConfig) -> bool:
    return join.monitor_only and needs_tailscale(join.address)


def broker_hosts(config: Config, tailscale_addresses: Sequence[str]) -> tuple[str, ...]:
    """Return the addresses on which the broker listens, or () for all. The second argument has this machine's.

    Home Assistant and listed nodes may use any address. The broker could not start on an address that is missing, so
    it gets only loopback while Tailscale is down.
    """
    join = config.join
    if join is None or not applies(join) or config.home_assistant.enabled or config.nodes:
        return ()
    return "127.0.0.1", *sorted(tailscale_addresses, key=lambda each: (each != join.address, ":" in each))[:1]

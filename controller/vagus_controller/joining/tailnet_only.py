"""Keeps the controller's ports closed to other networks while all nodes connect over Tailscale.

The ports filter their clients instead of binding to the Tailscale address. The broker could not start without that
address, just when it must carry the report that Tailscale is down.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Final

from vagus_controller.config import Config, JoinConfig
from vagus_install import names
from vagus_install.machine import BROKER, UNITS, InstallPlan, PlannedFile
from vagus_protocol.tailscale import TAILSCALE_RANGES

CLIENTS: Final = (*TAILSCALE_RANGES, ip_network("127.0.0.0/8"), ip_network("::1/128"))
_DROP_IN: Final = PlannedFile(
    f"{UNITS}/{BROKER}.service.d/tailnet-only.conf",
    "# All nodes connect over Tailscale. `sudo vagus-controller setup` removes this file when that changes.\n"
    f"[Service]\nIPAddressDeny=any\nIPAddressAllow={' '.join(map(str, CLIENTS))}\n",
    restart=BROKER,
)


def needs_tailscale(host: str) -> bool:
    if names.is_address(host):
        return any(ip_address(host) in network for network in TAILSCALE_RANGES)
    return host.rstrip(".").endswith(".ts.net")


def applies(join: JoinConfig) -> bool:
    return join.monitor_only and needs_tailscale(join.address)


def with_broker_filter(plan: InstallPlan, config: Config) -> InstallPlan:
    """Add the filter to the broker's `plan`, or its removal. Home Assistant and listed nodes may use any address."""
    if config.join is not None and applies(config.join) and not (config.home_assistant.enabled or config.nodes):
        return plan._replace(files=[*plan.files, _DROP_IN])
    return plan._replace(obsolete=[*plan.obsolete, _DROP_IN])

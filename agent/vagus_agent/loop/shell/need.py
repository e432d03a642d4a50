"""Decides whether the agent loads `failover/`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from typing import Final

from vagus_agent.base.kernel import interfaces, nftables
from vagus_agent.base.kernel.host import is_address_unit_running
from vagus_agent.base.kernel.routes import Netlink, SteeringError
from vagus_agent.base.settings.paths import only_monitors
from vagus_agent.config import Config
from vagus_agent.links.pods import flannel
from vagus_agent.links.routes.rules import keep_out_protocol
from vagus_agent.overlay.chains import FORWARD, INPUT, TABLE, is_own_rule
from vagus_agent.overlay.ranges import in_tailscale_range
from vagus_runtime import threads

# Seconds to wait for the kernel's answers. Without them, the agent loads everything. A booting Pi Zero needs several.
_TIMEOUT_S: Final = 30.0


async def needs_failover_parts(config: Config) -> bool:
    """Return False for a node that is only monitored, unless the host has changes that vagus must remove or keep."""
    if not only_monitors(config):
        return True
    with suppress(TimeoutError):
        async with asyncio.timeout(_TIMEOUT_S):
            return await _has_routes(config) or await threads.run("cluster", partial(_has_other_changes, config))
    return True


async def _has_routes(config: Config) -> bool:
    kernel = Netlink(config.steering)
    try:
        await kernel.open()
        has_rules = any(rule.protocol == config.steering.protocol for rule in await kernel.rules())
        return has_rules or bool((await kernel.routes()).own or await kernel.strays())
    except SteeringError:
        return False
    finally:
        await kernel.close()


def _has_other_changes(config: Config) -> bool:
    own_addresses = (address for address in config.addresses if not in_tailscale_range(ip_network(address)))
    searches: tuple[Callable[[], object], ...] = (
        nftables.own_tables,
        _has_firewall_rules,
        flannel.rebound_devices,
        partial(interfaces.keep_outs, keep_out_protocol(config)),
        lambda: any(map(is_address_unit_running, own_addresses)),
    )
    for search in searches:
        # What the agent cannot read, for lack of a privilege or of a kernel feature, it cannot remove either.
        with suppress(OSError):
            if search():
                return True
    return False


def _has_firewall_rules() -> bool:
    rules = (rule for chain in (INPUT, FORWARD) for rule in nftables.rules(nftables.IPV4, TABLE, chain))
    return any(is_own_rule(rule.comment, rule.expressions) for rule in rules)

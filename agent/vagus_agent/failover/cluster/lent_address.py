"""Lends the node's usual addresses to Tailscale's interface while Tailscale has none.

flannel takes its address from that interface, so k3s could otherwise not start without the coordination server. When
Tailscale returns with the same addresses, it takes them over. After a login with other addresses, they are removed.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from functools import partial
from ipaddress import ip_interface, ip_network

from vagus_agent.base.component import Component
from vagus_agent.base.kernel import interfaces
from vagus_agent.base.schedule import periods
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.config import Address, Config
from vagus_agent.failover.cluster.plan import effective_settings
from vagus_agent.overlay import localapi
from vagus_agent.overlay.checks import TailscaleSelf
from vagus_agent.overlay.ranges import in_tailscale_range
from vagus_runtime import threads

log = logging.getLogger("vagus")


def plan(
    own: Collection[Address], present: Collection[Address], status: TailscaleSelf, *, lend: bool
) -> tuple[list[Address], list[Address]]:
    """Return which of the node's `own` addresses to add to the interface, and which to remove from it."""
    usual = [address for address in own if in_tailscale_range(ip_network(address))]
    # An address that Tailscale lists is left alone in any state in which Tailscale may have added it.
    assigned = () if status.state in ("Stopped", "NeedsLogin") else status.allowed
    has_other = any(in_tailscale_range(ip_network(address)) and address not in own for address in present)
    if lend and status.state != "Running" and not has_other:
        return [address for address in usual if address not in present], []
    if status.state == "Running" and not assigned:
        return [], []
    return [], [address for address in usual if address in present and ip_network(address) not in assigned]


async def withdraw(config: Config) -> list[str]:
    """Remove the lent addresses, and return their descriptions. Raises OSError."""
    status = await localapi.read_self(config.tailscale) if config.tailscale is not None else None
    return _apply(config, status, lend=False) if status is not None else []


def _apply(config: Config, status: TailscaleSelf, *, lend: bool) -> list[str]:
    assert config.tailscale is not None
    name = next(path.interface for path in config.paths if path.name == config.tailscale.path)
    if (link := interfaces.read_link(name)) is None:
        return []
    add, remove = plan(config.addresses, [each.ip for each in interfaces.addresses(link.ifindex)], status, lend=lend)
    for address in add:
        interfaces.add_address(link.ifindex, ip_interface(address))
        log.info("added %s to %s, because Tailscale has no address", address, name)
    for address in remove:
        interfaces.remove_address(link.ifindex, ip_interface(address))
    return [f"{address} on {name}" for address in remove]


class AddressLender(Component):
    """Applies `plan` while the agent runs. Hurry `timer` when Tailscale's state or the network changes."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self.timer = JobTimer()

    def reconfigure(self, config: Config) -> None:
        self._config = config

    async def run(self) -> None:
        previous_state, last_error = "", ""
        while True:
            config, status = self._config, None
            if config.tailscale is not None and effective_settings(config).rebind_vxlan:
                status = await localapi.read_self(config.tailscale)
            # Wait until a state has lasted, so that a Tailscale that starts normally is not disturbed.
            if status is not None and status.state in ("Running", previous_state):
                try:
                    await threads.run("cluster", partial(_apply, config, status, lend=True))
                except OSError as error:
                    if str(error) != last_error:
                        log.warning("cannot change the addresses of Tailscale's interface: %s", error)
                    last_error = str(error)
            previous_state = status.state if status is not None else ""
            await self.timer.wait(periods.LENT_ADDRESS, active=previous_state not in ("", "Running"))

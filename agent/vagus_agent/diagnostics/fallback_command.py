"""`vagus-agent fall-back`, which systemd starts whenever the agent stops; see `routing/fallback.py`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection
from contextlib import closing, suppress
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path
from time import monotonic
from typing import Final

from vagus_agent.base.kernel.entries import Route
from vagus_agent.base.kernel.ping import Pinger
from vagus_agent.base.kernel.routes import Netlink
from vagus_agent.base.settings.loader import ConfigError, load
from vagus_agent.config import Address, SteeringConfig, TailscaleConfig
from vagus_agent.diagnostics import status
from vagus_agent.failover.routing.fallback import INTERVAL_S, Fallback, TailscaleTest, run_unit
from vagus_agent.links.routes.lookup import address_in
from vagus_agent.overlay import localapi
from vagus_agent.overlay.ranges import is_covered
from vagus_runtime.sdnotify import Notifier

_PING_TIMEOUT_S: Final = 1.0


def run(file: Path, echo: Callable[[str], None]) -> None:
    """Wait until all traffic is back on Tailscale, or an agent is running. Raises SteeringError."""
    steering, tailscale, interface = SteeringConfig(), TailscaleConfig(), "tailscale0"
    try:
        config = load(file, files=False)
    except ConfigError:
        # Invalid settings are a common reason why no agent is running.
        echo(f"{file} is invalid; assuming the default routing table and Tailscale socket")
    else:
        steering, tailscale = config.steering, config.tailscale or tailscale
        if not config.paths or config.paths[0].name != tailscale.path:
            echo("nothing to do, because Tailscale is not the first path")
            return
        interface = config.paths[0].interface
    asyncio.run(_fall_back(Netlink(steering), partial(_carried_by_tailscale, tailscale, interface), echo))


class _SystemdHost:
    _round_at = 0.0

    async def next_round(self) -> None:
        await asyncio.sleep(self._round_at - monotonic())
        self._round_at = monotonic() + INTERVAL_S

    def is_agent_running(self) -> bool:
        return status.is_served()

    def announce_stop(self) -> None:
        Notifier(os.environ).stopping()


async def _fall_back(kernel: Netlink, test: TailscaleTest, echo: Callable[[str], None]) -> None:
    await kernel.open()
    try:
        await run_unit(Fallback(kernel, test), _SystemdHost(), echo)
    finally:
        await kernel.close()


async def _carried_by_tailscale(tailscale: TailscaleConfig, interface: str, routes: Collection[Route]) -> list[Route]:
    if (own := await localapi.read_self(tailscale)) is None:
        return []
    # A new login can change this node's Tailscale address. Tailscale drops packets from the old address, so routes with
    # that source must stay on the backup.
    usable = [route for route in routes if not route.source or is_covered(ip_network(route.source), own.allowed)]
    connected, needed = await asyncio.gather(
        asyncio.gather(*(localapi.answers_ping(tailscale, _target(route)) for route in usable)),
        asyncio.gather(*(_answers_only_over(route, interface) for route in usable)),
    )
    # A LAN behind a peer may not answer pings. Group the routes by gateway, so that the LAN's route stays on the backup
    # for as long as the peer's does.
    staying = {route.gateway or route.destination for route, stays in zip(usable, needed, strict=True) if stays}
    reached = (route for route, answered in zip(usable, connected, strict=True) if answered)
    return [route for route in reached if (route.gateway or route.destination) not in staying]


def _target(route: Route) -> Address:
    return address_in(ip_network(route.destination))


async def _answers_only_over(route: Route, tailscale_interface: str) -> bool:
    """Return whether the destination answers a ping over `route`, but not over Tailscale's interface.

    Tailscale's own ping never passes that interface, so it can succeed while ordinary traffic is lost.
    """
    if not route.source or not route.device or route.device == tailscale_interface:
        return False
    ping = partial(_answers, ip_address(route.source), _target(route))
    # If a ping cannot be sent, rely on Tailscale's own ping alone.
    with suppress(OSError):
        return not await ping(tailscale_interface) and await ping(route.device)
    return False


async def _answers(source: Address, target: Address, interface: str) -> bool:
    """Return whether `target` answers a ping sent through `interface`. Raises OSError if it cannot be sent."""
    answered = asyncio.Event()
    with closing(Pinger(source, lambda _: answered.set())) as pinger:
        pinger.send_through(interface, target)
        with suppress(TimeoutError):
            await asyncio.wait_for(answered.wait(), _PING_TIMEOUT_S)
    return answered.is_set()

"""Returns this node's traffic to Tailscale while no agent is running.

A stopped agent leaves its routes in place, so that a restart during an outage loses nothing. But once Tailscale works,
those routes would keep the node dependent on the backup, which nobody watches. That is true even if no traffic is on
the backup yet: a restart of tailscaled deletes the routes over its interface, and only the others would remain.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import Final, Protocol

from vagus_agent.base.kernel.entries import Route
from vagus_agent.base.kernel.routes import Kernel, SteeringError
from vagus_agent.failover.routing.layout import PRIMARY_METRIC

INTERVAL_S: Final = 3.0
# Routes are removed only after Tailscale has passed this many checks in a row. The delay gives an agent time to restart
# with its routes intact.
ROUNDS: Final = 4

# Takes the current route to each destination, and returns the routes whose traffic Tailscale could carry now.
TailscaleTest = Callable[[Collection[Route]], Awaitable[Collection[Route]]]


class Fallback:
    """Call `run_round` every `INTERVAL_S` while no agent runs, until `is_done`."""

    def __init__(self, kernel: Kernel, test: TailscaleTest) -> None:
        self.is_done = False
        self._kernel = kernel
        self._test = test
        self._good_rounds: dict[str, int] = {}

    async def run_round(self) -> list[str]:
        """Remove the non-primary routes to destinations that Tailscale reaches, and return those destinations.

        Raises SteeringError.
        """
        # The kernel uses the route with the lowest metric. Remove that one last, so that traffic moves only once.
        routes = sorted((await self._kernel.routes()).own, key=lambda route: -route.metric)
        in_use = {route.destination: route for route in routes}
        others = [route for route in routes if route.metric != PRIMARY_METRIC]
        waiting = {route.destination for route in others}
        carried = await self._test([in_use[destination] for destination in waiting]) if waiting else ()
        self._good_rounds = {route.destination: self._good_rounds.get(route.destination, 0) + 1 for route in carried}
        returned = {destination for destination, rounds in self._good_rounds.items() if rounds >= ROUNDS}
        for route in others:
            if route.destination in returned:
                await self._kernel.remove(route)
        self.is_done = returned == waiting
        return sorted(returned)


class FallbackHost(Protocol):
    async def next_round(self) -> None:
        """Wait `INTERVAL_S` until the next check of Tailscale. The first call does not wait."""

    def is_agent_running(self) -> bool: ...

    def announce_stop(self) -> None:
        """Tell systemd that the unit is stopping."""


async def run_unit(fallback: Fallback, host: FallbackHost, echo: Callable[[str], None]) -> None:
    """Run until all traffic is back on Tailscale, or an agent is running. Raises SteeringError."""
    # Exit only after the agent has run for several rounds. An agent that keeps crashing also runs briefly.
    rounds_with_agent = 0
    while rounds_with_agent < ROUNDS and not fallback.is_done:
        await host.next_round()
        rounds_with_agent = rounds_with_agent + 1 if host.is_agent_running() else 0
        if not rounds_with_agent:
            for destination in await fallback.run_round():
                echo(f"{destination} is left to Tailscale, because it works and no agent is running")
    # systemd ignores a start of an active unit, but queues that of a stopping one. An agent that stops after this
    # notification therefore starts the unit again. If it stopped just before, fail, so that systemd restarts it.
    host.announce_stop()
    if rounds_with_agent and not host.is_agent_running():
        raise SteeringError("the agent has just stopped: run this command again")

"""Returns this node's traffic to Tailscale while no agent is running.

A stopped agent leaves its routes in place, so that a restart during an outage loses nothing. But once Tailscale works,
those routes would keep the node dependent on the backup, which nobody watches. That is true even if no traffic is on
the backup yet: a restart of tailscaled deletes the routes over its interface, and only the others would remain.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import Final

from vagus_agent.kernel.entries import Route
from vagus_agent.kernel.routes import Kernel
from vagus_agent.routing.layout import PRIMARY_METRIC

INTERVAL_S: Final = 3.0
# The number of rounds in a row in which Tailscale must work. An agent that is only restarting is back before then.
ROUNDS: Final = 4

# Gets the route in use to each destination. Returns those whose traffic Tailscale could carry now.
TailscaleTest = Callable[[Collection[Route]], Awaitable[Collection[Route]]]


class Fallback:
    """Call `run_round` every `INTERVAL_S` while no agent runs, until `is_done`."""

    def __init__(self, kernel: Kernel, test: TailscaleTest) -> None:
        self.is_done = False
        self._kernel = kernel
        self._test = test
        self._good_rounds: dict[str, int] = {}

    async def run_round(self) -> list[str]:
        """Leave each destination that Tailscale reaches to Tailscale alone, and return those. Raises SteeringError."""
        # With falling metrics, the route in use comes last, so traffic moves only once.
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

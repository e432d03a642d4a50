"""Checks that vagus does not disconnect a pair that Tailscale alone would connect, not even in part."""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sim.agent import SimAgent
    from sim.world import World

# Seconds after the latest fault for which such a pair may be disconnected. Two cases need most of this time:
# - An agent hangs. Its watchdog takes 20 s, its restart 2 s, and its first probes and pings up to 8 s.
# - A peer's agent has stopped. An idle pair notices that within 19 s, and pings confirm a path within 10 s.
BOUND_S: Final = 30.0


class HarmChecks:
    def __init__(self, world: World, fail: Callable[[str, str], None]) -> None:
        self._world, self._fail = world, fail
        # When each pair was last connected, or could not be expected to be.
        self._fine_at: dict[tuple[str, str], float] = {}

    def check(self) -> None:
        """Runs twice a second."""
        world, network, now = self._world, self._world.network, self._world.scheduler.now
        for a, b in combinations(world.schedule.nodes, 2):
            if not self._is_harmed(a, b) or self._is_held(a, b):
                self._fine_at[a, b] = now
            elif now - max(self._fine_at.get((a, b), 0.0), world.last_fault_at) > BOUND_S:
                self._fail("no-harm", f"{a} uses {network.routes[a](b)!r}, and {b} uses {network.routes[b](a)!r}")
        for (node, peer), machine in network.endpoints.items():
            if machine != peer and network.routes[node](peer) == "backup" and network.tailscale_connects(node, peer):
                self._fail("no-harm", f"{node} sends its traffic for {peer} to {machine}")

    def routes_adopted(self, agent: SimAgent, returned: list[str]) -> None:
        """Fail if a starting agent has disconnected a peer whose traffic had been left to Tailscale."""
        for peer in returned:
            if self._is_harmed(agent.name, peer) and not self._world.network.delivers(agent.name, peer):
                self._fail("no-harm", f"{agent.name} starts, and moves {peer} to {agent.paths()[peer]}, which is dead")

    def _is_harmed(self, a: str, b: str) -> bool:
        network, agents = self._world.network, self._world.agents
        tailscale_works = agents[a].is_booted and agents[b].is_booted and not network.impaired(a, b, "overlay")
        bound = self._world.schedule.bound
        misses_server = bound in (a, b) and network.routes[b if a == bound else a](bound) != "overlay"
        return tailscale_works and (misses_server or not (network.delivers(a, b) and network.delivers(b, a)))

    def _is_held(self, *pair: str) -> bool:
        """Return whether the owner has forbidden automatic moves of the pair."""
        schedule = self._world.schedule
        leaders = [controller for controller in self._world.controllers.values() if controller.leads]
        is_paused = any(leader.paused(node) or leader.in_window(node) for leader in leaders for node in pair)
        return is_paused or schedule.opted_out in pair or schedule.mode != "auto" or schedule.reflex == "off"

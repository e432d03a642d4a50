"""Checks continuously that no pair stays on a dead path for long, and that both ends use the same path."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sim.agent import SimAgent
    from sim.world import World

Pair = tuple[str, str]

# Seconds that a pair may stay on a dead path. This allows 10 s to detect the failure on an idle link, 5 s for a new
# leading controller to learn the fleet's state, and 5 s for one failed move.
_MAX_DEAD_S: Final = 20.0
# Above this round-trip loss, a path may fail the agents' tests, so it does not count as an alternative.
_MAX_USABLE_LOSS: Final = 0.3
# A node that needs more than this many seconds to write a route may miss deadlines, so its pairs are not checked.
_SLOW_S: Final = 0.5
# Seconds after an agent's restart during which the ends of a pair may use different paths. The restart resets the
# agent's timeout for an unconfirmed move, so its peer may roll that move back first.
_TRIAL_S: Final = 10.0
# Seconds for which the ends of a pair may use different paths. This allows one probe interval (0.25 s), plus 0.15 s for
# an agent to connect to the broker and receive a message.
_MAX_DISAGREE_S: Final = 0.25 + 0.15


class PathChecks:
    """Checks the paths that the kernels use. It calls `fail(invariant, text)` on a violation."""

    def __init__(self, world: World, fail: Callable[[str, str], None]) -> None:
        self._world, self._fail = world, fail
        # Maps each pair to the time since which its ends have used different paths.
        self._disagree_since: dict[Pair, float] = {}
        # For each pair on a dead path: when the path died, and which other paths have worked ever since.
        self._dead: dict[Pair, tuple[float, frozenset[str]]] = {}

    # --- ends on different paths -------------------------------------------------------------------------------------

    def steered(self, agent: SimAgent) -> float:
        """Record a possible route change on `agent`, and return the time at which `check` must next run."""
        if not self._world.schedule.fencing:
            return float("inf")
        for peer in agent.paths():
            pair = (agent.name, peer) if agent.name < peer else (peer, agent.name)
            out, back = self._current_paths(pair)
            running = all(self._world.agents[node].process.running for node in pair)
            # Ignore an end without a route: a machine that has just booted sends nothing yet.
            if running and out and back and out != back:
                restarted_at = max(self._world.agents[node].process.restarted_at for node in pair)
                self._disagree_since.setdefault(pair, max(self._world.scheduler.now, restarted_at + _TRIAL_S))
            else:
                self._disagree_since.pop(pair, None)
        return self._due

    def agent_ended(self, agent: SimAgent) -> None:
        self._disagree_since = {pair: since for pair, since in self._disagree_since.items() if agent.name not in pair}

    def check(self) -> float:
        """Fail if a pair's ends have used different paths for too long. Return the time of the next check."""
        for pair, since in self._disagree_since.items():
            lasted = self._world.scheduler.now - since
            if lasted > _MAX_DISAGREE_S:
                out, back = self._current_paths(pair)
                self._fail("ends-agree", f"{pair[0]} used {out} and {pair[1]} used {back} for {lasted:.2f} s")
        return self._due

    @property
    def _due(self) -> float:
        return min(self._disagree_since.values(), default=float("inf")) + _MAX_DISAGREE_S

    # --- pairs on a dead path ----------------------------------------------------------------------------------------

    def check_dead_paths(self) -> None:
        """Fail if a pair has stayed on a dead path for too long. Runs twice a second."""
        now, nodes = self._world.scheduler.now, self._world.schedule.nodes
        for pair in ((a, b) for a in nodes for b in nodes if a < b):
            working = self._alternatives(pair)
            since, before = self._dead.get(pair, (now, working))
            if not working:
                self._dead.pop(pair, None)
            elif before & working:
                self._dead[pair] = (since, before & working)
            else:
                self._dead[pair] = (now, working)
            if working and now - self._dead[pair][0] > _MAX_DEAD_S:
                out, back = self._current_paths(pair)
                others = ", ".join(sorted(self._dead[pair][1]))
                text = f"{pair[0]} uses {out} and {pair[1]} uses {back}, which has been dead since {since:.1f} s"
                self._fail("no-dead-path", f"{text}, while {others} has worked throughout")

    def _alternatives(self, pair: Pair) -> frozenset[str]:
        """Return the working paths of a pair whose current path is dead.

        Return an empty set if the current path works, or if no controller is able and allowed to move the pair.
        """
        world, (a, b) = self._world, pair
        network, schedule = world.network, world.schedule
        out, back = self._current_paths(pair)
        if not (out and back) or (network.carries(a, b, out) and network.carries(b, a, back)):
            return frozenset()
        leading = [controller for controller in world.controllers.values() if controller.leads]
        if (
            len(leading) != 1
            or not leading[0].is_active_leader
            or schedule.mode != "auto"
            or schedule.opted_out in pair
        ):
            return frozenset()
        leader = leading[0]
        if any(leader.paused(node) or leader.in_window(node) for node in pair):
            return frozenset()
        ends = [world.agents[node] for node in pair]
        if not all(end.able and end.connected and end.steering_s <= _SLOW_S for end in ends):
            return frozenset()
        if any(world.broker.delay.get(name) for name in (a, b, leader.name)):
            return frozenset()
        return frozenset(
            path
            for path in world.offered(a, b)
            if network.both_ways(a, b, path) and network.loss(a, b, path) < _MAX_USABLE_LOSS
        )

    def _current_paths(self, pair: Pair) -> Pair:
        """Return the path that each end's kernel uses for the other end."""
        (a, b), agents = pair, self._world.agents
        return agents[a].paths()[b], agents[b].paths()[a]

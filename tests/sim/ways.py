"""Checks continuously that no pair stays on a dead path for long, and that both ends use the same path."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sim.member import Member
    from sim.world import World

Pair = tuple[str, str]

# Seconds that a pair may stay on a dead path: ten to detect it on an idle link, five for a new leader to learn the
# fleet's state, and five for a failed trial.
_DEAD_S: Final = 20.0
# Above this round-trip loss, a path is not reliably proven and does not count as an alternative.
_DOUBTFUL: Final = 0.3
# A node whose kernel writes take more seconds than this may miss deadlines, so its pairs are not checked.
_SLOW_S: Final = 0.5
# Grace period in seconds after an agent restarts. It restarts the timeout of a saved trial, so the other end's trial
# may expire first.
_TRIAL_S: Final = 10.0
# Seconds for which the ends of a pair may use different paths: one probe interval, plus the delivery of a message to an
# agent that may still have to connect.
_APART_S: Final = 0.25 + 0.15


class Ways:
    """Checks the paths that the kernels use. It calls `fail(invariant, text)` on a violation."""

    def __init__(self, world: World, fail: Callable[[str, str], None]) -> None:
        self._world, self._fail = world, fail
        # Maps each pair to the time since which its ends have used different paths.
        self._apart_since: dict[Pair, float] = {}
        # Maps each pair on a dead path to when that began, and to the paths that have worked ever since.
        self._dead: dict[Pair, tuple[float, frozenset[str]]] = {}

    # --- ends on different paths -------------------------------------------------------------------------------------

    def steered(self, member: Member) -> float:
        """Record a possible route change on `member`, and return the time at which `check` must next run."""
        if not self._world.schedule.fencing:
            return float("inf")
        for peer in member.paths():
            pair = (member.name, peer) if member.name < peer else (peer, member.name)
            there, back = self._ways(pair)
            running = all(self._world.members[node].process.running for node in pair)
            # Ignore an end without a route: a machine that has just booted sends nothing yet.
            if running and there and back and there != back:
                again = max(self._world.members[node].process.began_again for node in pair)
                self._apart_since.setdefault(pair, max(self._world.engine.now, again + _TRIAL_S))
            else:
                self._apart_since.pop(pair, None)
        return self._due

    def agent_ended(self, member: Member) -> None:
        self._apart_since = {pair: since for pair, since in self._apart_since.items() if member.name not in pair}

    def check(self) -> float:
        """Fail if a pair's ends have used different paths for too long. Return the time of the next check."""
        for pair, since in self._apart_since.items():
            lasted = self._world.engine.now - since
            if lasted > _APART_S:
                there, back = self._ways(pair)
                self._fail("ends-agree", f"{pair[0]} goes by {there} and {pair[1]} by {back} for {lasted:.2f} s")
        return self._due

    @property
    def _due(self) -> float:
        return min(self._apart_since.values(), default=float("inf")) + _APART_S

    # --- pairs on a dead path ----------------------------------------------------------------------------------------

    def look(self) -> None:
        """Fail if a pair has stayed on a dead path for too long. Runs twice a second."""
        now, nodes = self._world.engine.now, self._world.schedule.nodes
        for pair in ((a, b) for a in nodes for b in nodes if a < b):
            carries = self._way_out(pair)
            since, before = self._dead.get(pair, (now, carries))
            if not carries:
                self._dead.pop(pair, None)
            elif before & carries:
                self._dead[pair] = (since, before & carries)
            else:
                self._dead[pair] = (now, carries)
            if carries and now - self._dead[pair][0] > _DEAD_S:
                there, back = self._ways(pair)
                others = ", ".join(sorted(self._dead[pair][1]))
                text = f"{pair[0]} goes by {there} and {pair[1]} by {back} since {since:.1f} s, which is dead"
                self._fail("no-dead-path", f"{text}, and {others} is alive all the while")

    def _way_out(self, pair: Pair) -> frozenset[str]:
        """Return the working paths of a pair whose current path is dead.

        Return an empty set if the current path works, or if no controller is able and allowed to move the pair.
        """
        world, (a, b) = self._world, pair
        network, schedule = world.network, world.schedule
        there, back = self._ways(pair)
        if not (there and back) or (network.carries(a, b, there) and network.carries(b, a, back)):
            return frozenset()
        leading = [chief for chief in world.chiefs.values() if chief.leads]
        if len(leading) != 1 or not leading[0].speaks or schedule.mode != "auto" or schedule.opted_out in pair:
            return frozenset()
        leader = leading[0]
        if any(leader.paused(node) or leader.in_window(node) for node in pair):
            return frozenset()
        ends = [world.members[node] for node in pair]
        if not all(end.able and end.connected and end.steering_s <= _SLOW_S for end in ends):
            return frozenset()
        if any(world.broker.delay.get(name) for name in (a, b, leader.name)):
            return frozenset()
        return frozenset(
            path
            for path in world.offered(a, b)
            if network.both_ways(a, b, path) and network.loss(a, b, path) < _DOUBTFUL
        )

    def _ways(self, pair: Pair) -> Pair:
        """Return the path that each end's kernel uses for the other end."""
        (a, b), members = pair, self._world.members
        return members[a].paths()[b], members[b].paths()[a]

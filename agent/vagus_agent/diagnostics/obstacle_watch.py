"""Diagnoses what keeps the running agent's links from carrying traffic, without delaying the probes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf
from time import monotonic
from typing import Final

from vagus_agent.config import Config, Path, Peer
from vagus_agent.diagnostics import facts, obstacles
from vagus_agent.diagnostics.obstacles import Obstacle, Status
from vagus_agent.kernel.routes import Netlink, SteeringError
from vagus_agent.links.link import Link
from vagus_agent.links.route_check import RouteChecks
from vagus_protocol import messages
from vagus_protocol.messages import LinkState

log = logging.getLogger("vagus")

_LOOK_EVERY_S: Final = 2.0
# After a change to this node's network, wait until it has been quiet for 1 s, so that vagus's own repairs have
# finished. Wait 10 s at most.
_SETTLED_S, _UNSETTLED_S = 1.0, 10.0
# Network changes trigger a check of links without a known obstacle at most once in this many seconds, because pods come
# and go all day.
_ALL_EVERY_S: Final = 15.0
_DEAD: Final = (LinkState.UNKNOWN, LinkState.DOWN)


@dataclass(slots=True)
class _Found:
    obstacles: list[Obstacle]
    at: float
    was_dead: bool


class ObstacleWatch:
    def __init__(
        self,
        config: Config,
        links: Sequence[Link],
        describe: Callable[[Link, float], messages.Link],
        faults: Callable[[], Mapping[str, Mapping[str, str]]],
        routes: RouteChecks,
        probe: Callable[[str, str], None],
    ) -> None:
        self._routes = routes
        self._probe = probe
        # The times of the first and the last network change that have not been examined yet.
        self._changed: tuple[float, float] | None = None
        self._all_due, self._all_at = False, -inf
        self._config = config
        self._links = links
        self._describe = describe
        self._faults = faults
        self._silent: frozenset[str] = frozenset()
        self._rounds = obstacles.Rounds()
        self._ends = _ends(config)
        self._found: dict[tuple[str, str], _Found] = {}
        self._hearing = obstacles.Hearing()

    def reconfigure(self, config: Config) -> None:
        self._config = config
        self._ends = _ends(config)
        self._found = {key: found for key, found in self._found.items() if key in self._ends}
        self.look_again()

    def look_again(self, *, urgent: bool = False) -> None:
        """Schedule a check of all links, because something on this node has changed."""
        now = monotonic()
        self._changed = self._changed[0] if self._changed else now, now
        if urgent:
            self._all_at = -inf

    def of(self, link: Link) -> Sequence[Obstacle]:
        """Return the known obstacles that keep `link` from carrying traffic, the most likely first."""
        found = self._found.get((link.peer, link.path))
        if found is None:
            return ()
        found.was_dead |= link.state is LinkState.DOWN
        replied = link.last_reply is not None and link.last_reply > found.at
        holding = obstacles.current(found.obstacles, link.state, replied=replied, was_dead=found.was_dead)
        lost = link.state not in _DEAD and link.peer in self._routes.lost
        return [each for each in holding if lost or not each.diverted_to]

    def status(self) -> Status:
        links = tuple(self._describe(link, monotonic()) for link in self._links)
        return Status(links=links, faults=self._faults(), silent=self._silent, lost=self._routes.lost)

    def answer_doctor(self) -> Status:
        """Return the status for the doctor. Also schedule a check, so that the controller soon shows the same."""
        self.look_again()
        return self.status()

    async def run(self) -> None:
        known: object = None
        while True:
            failing = {(path, part) for path, parts in self._faults().items() for part in parts}, self._routes.lost
            if failing != known:
                known = failing
                self._rounds.forget(self._ends)
            if due := self._due(monotonic()):
                try:
                    await self._examine(due)
                except (SteeringError, OSError, ValueError) as error:
                    # These checks are only diagnostic, so a failure to read the host must not stop the agent.
                    log.warning("cannot check for obstacles to traffic: %s", error)
                    self._note(due, obstacles.Facts(agent=self.status()), (), monotonic())
            await asyncio.sleep(_LOOK_EVERY_S)

    def _due(self, now: float) -> list[tuple[str, str]]:
        if self._changed is not None:
            first, last = self._changed
            if now - last < _SETTLED_S and now - first < _UNSETTLED_S:
                return []
            self._changed, self._all_due = None, True
            self._rounds.forget(self._found)
        if self._all_due and now - self._all_at >= _ALL_EVERY_S:
            self._all_due, self._all_at = False, now
            self._rounds.forget(self._ends)
        for link in self._links:
            found = self._found.get((link.peer, link.path))
            if found is not None and found.was_dead and link.state not in _DEAD:
                self._rounds.forget([(link.peer, link.path)])
        return [key for key in self._rounds.due(self._links, self._found, now) if key in self._ends]

    async def _examine(self, keys: Sequence[tuple[str, str]]) -> None:
        # Open a temporary netlink socket. It is needed only every few minutes, and the routing code's socket must stay
        # free to move traffic.
        config, ends = self._config, [self._ends[key] for key in keys]
        unanswered = {(link.peer, link.path) for link in self._links if link.state in _DEAD}
        began = monotonic()
        kernel = Netlink(config.steering)
        try:
            await kernel.open()
            found = await facts.read(config, kernel, ends)
        finally:
            await kernel.close()
        status = replace(self.status(), silent=frozenset())
        found = replace(found, answering=status.answering, agent=status)
        dead = [self._ends.get((link.peer, link.path)) for link in self._links if link.state is LinkState.DOWN]
        found = self._hearing.judge(found, filter(None, dead), monotonic())
        self._silent = frozenset(end.key for tunnel in found.tunnels.values() for end in tunnel.peers if end.silent)
        self._note(keys, found, unanswered, began)
        for peer, _ in ends:
            astray = obstacles.astray(peer, found)
            self._routes.request(peer.name, astray.version if astray else 0)

    def _note(
        self, keys: Sequence[tuple[str, str]], found: obstacles.Facts, dead: Container[tuple[str, str]], at: float
    ) -> None:
        changed = []
        for link in self._links:
            if (key := (link.peer, link.path)) not in keys:
                continue
            before = self._found.pop(key, None)
            if known := obstacles.of_link(self._config, *self._ends[key], found):
                self._found[key] = _Found(known, at, key in dead)
            if known != (before.obstacles if before else []):
                changed.append(link)
                if known:
                    log.warning("%s to %s has an obstacle: %s", link.path, link.peer, obstacles.told(known))
        # Probe the changed links now. An idle link's state may be a minute old and contradict the new findings.
        for link in changed:
            self._probe(link.peer, link.path)


def _ends(config: Config) -> dict[tuple[str, str], tuple[Peer, Path]]:
    return {(peer.name, path.name): (peer, path) for peer in config.peers for path in config.paths_to(peer)}

"""Asks, while the agent runs, what keeps its links from carrying traffic: beside the probes, never in their way."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from time import monotonic
from typing import Final

from vagus_agent.config import Config, Path, Peer
from vagus_agent.core import obstacles
from vagus_agent.core.link import Link
from vagus_agent.core.obstacles import Obstacle, Status
from vagus_agent.net import facts
from vagus_agent.net.netlink import Netlink, SteeringError
from vagus_protocol import messages
from vagus_protocol.messages import LinkState

log = logging.getLogger("vagus")

_LOOK_EVERY_S: Final = 2.0


class ObstacleWatch:
    def __init__(
        self,
        config: Config,
        links: Sequence[Link],
        describe: Callable[[Link, float], messages.Link],
        faults: Callable[[], Mapping[str, Mapping[str, str]]],
    ) -> None:
        self._config = config
        self._links = links
        self._describe = describe
        self._faults = faults
        self._silent: frozenset[str] = frozenset()
        self._rounds = obstacles.Rounds()
        self._ends = _ends(config)
        self._found: dict[tuple[str, str], list[Obstacle]] = {}
        # Links last examined before their first reply, when their WireGuard peer may not have existed yet.
        self._premature: set[tuple[str, str]] = set()
        self._hearing = obstacles.Hearing()

    def reconfigure(self, config: Config) -> None:
        self._config = config
        self._ends = _ends(config)
        self._found = {key: found for key, found in self._found.items() if key in self._ends}

    def look_again(self) -> None:
        """At all links, soon: something on this node changed."""
        self._rounds = obstacles.Rounds()

    def of(self, link: Link) -> Sequence[Obstacle]:
        """What is known to keep the link from carrying traffic, the most likely first."""
        if link.last_reply is not None and (link.peer, link.path) in self._premature:
            return ()
        return obstacles.current(self._found.get((link.peer, link.path), ()), link.state)

    def status(self) -> Status:
        links = tuple(self._describe(link, monotonic()) for link in self._links)
        return Status(links=links, faults=self._faults(), silent=self._silent)

    async def run(self) -> None:
        known: set[tuple[str, str]] = set()
        while True:
            if (failing := {(path, part) for path, parts in self._faults().items() for part in parts}) != known:
                known = failing
                self.look_again()
            due = self._rounds.due(self._links, self._found, monotonic())
            if due:
                try:
                    await self._examine([key for key in due if key in self._ends])
                except (SteeringError, OSError, ValueError) as error:
                    # It only explains: what it cannot read must not end the agent.
                    log.warning("cannot look for what is in the way of traffic: %s", error)
            await asyncio.sleep(_LOOK_EVERY_S)

    async def _examine(self, keys: Sequence[tuple[str, str]]) -> None:
        # Opened for the moment: it is needed every few minutes, and the steering's own has traffic to move.
        config, ends = self._config, [self._ends[key] for key in keys]
        unanswered = {(link.peer, link.path) for link in self._links if link.last_reply is None}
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
        self._premature = self._premature.difference(keys) | unanswered
        for key, end in zip(keys, ends, strict=True):
            if key not in self._ends:
                continue  # it went meanwhile
            known = obstacles.of_link(config, *end, found)
            if known and known != self._found.get(key):
                log.warning("%s to %s has an obstacle: %s", key[1], key[0], obstacles.told(known))
            if known:
                self._found[key] = known
            else:
                self._found.pop(key, None)


def _ends(config: Config) -> dict[tuple[str, str], tuple[Peer, Path]]:
    return {(peer.name, path.name): (peer, path) for peer in config.peers for path in config.paths_to(peer)}

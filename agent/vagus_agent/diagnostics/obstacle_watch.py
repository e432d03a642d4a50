"""Finds out why a link cannot carry traffic. The checks run inside the agent, and must not delay the probes."""

from __future__ import annotations

import logging
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf
from time import monotonic
from typing import Final

from vagus_agent.base.component import Component
from vagus_agent.base.kernel.routes import Netlink, SteeringError
from vagus_agent.base.schedule import periods
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.config import Config, PathConfig, Peer
from vagus_agent.diagnostics import facts
from vagus_agent.diagnostics.checks.routes import first_misrouted_address
from vagus_agent.diagnostics.checks.table import find_for_link
from vagus_agent.diagnostics.model import AgentStatus, HostFacts
from vagus_agent.diagnostics.schedule import CheckSchedule, still_applicable
from vagus_agent.diagnostics.silence import SilenceDetector
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.obstacle import Obstacle, format_obstacles
from vagus_agent.links.route_check import RouteChecks
from vagus_protocol import messages
from vagus_protocol.messages import LinkState
from vagus_protocol.path_names import path_label

log = logging.getLogger("vagus")

# After this node's network changes, the checks wait until no further change has occurred for `_SETTLED_S` seconds. By
# then, vagus has finished its own repairs. The checks wait at most `_MAX_SETTLE_WAIT_S` seconds.
_SETTLED_S, _MAX_SETTLE_WAIT_S = 1.0, 10.0
# A network change triggers a check of all links, but at most once in this number of seconds. The limit is needed
# because every pod that starts or stops changes the network. The limit does not apply to links with a known obstacle.
_FULL_CHECK_INTERVAL_S: Final = 15.0
# After a configuration change, the checks wait up to this many seconds for the agent to add new peers to WireGuard.
# That can take seconds on a busy machine, and an earlier check would report those peers as missing.
_MAX_APPLY_WAIT_S: Final = 30.0
_DEAD: Final = (LinkState.UNKNOWN, LinkState.DOWN)


@dataclass(slots=True)
class _Diagnosis:
    obstacles: list[Obstacle]
    checked_at: float
    was_dead: bool


class ObstacleWatch(Component):
    def __init__(
        self,
        config: Config,
        links: Sequence[LinkMonitor],
        describe: Callable[[LinkMonitor, float], messages.Link],
        faults: Callable[[], Mapping[str, Mapping[str, str]]],
        is_applying: Callable[[], bool],
        routes: RouteChecks,
        probe: Callable[[str, str], None],
        on_examined: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_examined` is called after route checks were requested."""
        self._on_examined = on_examined
        self._routes = routes
        self._probe = probe
        # The times of the first and the last network change since the previous check, or None if nothing has changed.
        self._changed: tuple[float, float] | None = None
        self._full_check_due, self._full_check_at = False, -inf
        self._config = config
        self._links = links
        self._describe = describe
        self._faults = faults
        self._is_applying = is_applying
        self._configured_at = monotonic()
        self._silent: frozenset[str] = frozenset()
        self._schedule = CheckSchedule()
        self._peer_paths = _peer_paths(config)
        self._diagnoses: dict[tuple[str, str], _Diagnosis] = {}
        self._silence = SilenceDetector()
        self.timer = JobTimer()

    def reconfigure(self, config: Config) -> None:
        self._config, self._configured_at = config, monotonic()
        self._peer_paths = _peer_paths(config)
        self._diagnoses = {key: diagnosis for key, diagnosis in self._diagnoses.items() if key in self._peer_paths}
        self.schedule_check()

    def schedule_check(self, *, urgent: bool = False) -> None:
        """Schedule a check of all links, because something on this node has changed."""
        now = monotonic()
        self._changed = self._changed[0] if self._changed else now, now
        self.timer.hurry()
        if urgent:
            self._full_check_at = -inf

    def for_link(self, link: LinkMonitor) -> Sequence[Obstacle]:
        """Return the known obstacles that keep `link` from carrying traffic, the most likely first."""
        diagnosis = self._diagnoses.get((link.peer, link.path))
        if diagnosis is None:
            return ()
        diagnosis.was_dead |= link.state is LinkState.DOWN
        replied = link.last_reply is not None and link.last_reply > diagnosis.checked_at
        applicable = still_applicable(diagnosis.obstacles, link.state, replied=replied, was_dead=diagnosis.was_dead)
        lost = link.state not in _DEAD and link.peer in self._routes.lost
        return [obstacle for obstacle in applicable if lost or not obstacle.diverted_to]

    def status(self) -> AgentStatus:
        links = tuple(self._describe(link, monotonic()) for link in self._links)
        return AgentStatus(links=links, faults=self._faults(), silent=self._silent, lost=self._routes.lost)

    def doctor_status(self) -> AgentStatus:
        """Return the status for `vagus-agent doctor`.

        Also schedule a check of all links, so that the controller soon shows the same obstacles as the doctor.
        """
        self.schedule_check()
        return self.status()

    async def run(self) -> None:
        last_failing: object = None
        while True:
            failing = {(path, part) for path, parts in self._faults().items() for part in parts}, self._routes.lost
            if failing != last_failing:
                last_failing = failing
                self._schedule.reset(self._peer_paths)
            if due := self._due_links(monotonic()):
                try:
                    await self._examine(due)
                    self._on_examined()
                except (SteeringError, OSError, ValueError) as error:
                    # These checks are only diagnostic, so a failure to read the host must not stop the agent.
                    log.warning("cannot check for obstacles to traffic: %s", error)
                    self._record(due, HostFacts(agent=self.status()), (), monotonic())
            troubled = bool(due or self._diagnoses) or any(failing) or any(link.state in _DEAD for link in self._links)
            await self.timer.wait(periods.OBSTACLES, active=troubled)

    def _due_links(self, now: float) -> list[tuple[str, str]]:
        if self._is_applying() and now - self._configured_at < _MAX_APPLY_WAIT_S:
            return []
        if self._changed is not None:
            first, last = self._changed
            if now - last < _SETTLED_S and now - first < _MAX_SETTLE_WAIT_S:
                return []
            self._changed, self._full_check_due = None, True
            self._schedule.reset(self._diagnoses)
        if self._full_check_due and now - self._full_check_at >= _FULL_CHECK_INTERVAL_S:
            self._full_check_due, self._full_check_at = False, now
            self._schedule.reset(self._peer_paths)
        for link in self._links:
            diagnosis = self._diagnoses.get((link.peer, link.path))
            if diagnosis is not None and diagnosis.was_dead and link.state not in _DEAD:
                self._schedule.reset([(link.peer, link.path)])
        return [key for key in self._schedule.pop_due(self._links, self._diagnoses, now) if key in self._peer_paths]

    async def _examine(self, keys: Sequence[tuple[str, str]]) -> None:
        # Open a temporary netlink socket. It is needed only every few minutes, and the routing code's socket must stay
        # free to move traffic.
        config, links = self._config, [self._peer_paths[key] for key in keys]
        unanswered = {(link.peer, link.path) for link in self._links if link.state in _DEAD}
        started = monotonic()
        kernel = Netlink(config.steering)
        try:
            await kernel.open()
            host_facts = await facts.read(config, kernel, links)
        finally:
            await kernel.close()
        if config is not self._config:
            # The configuration changed while the host was being read. Discard the result, and check again.
            self._schedule.reset(keys)
            return
        status = replace(self.status(), silent=frozenset())
        host_facts = replace(host_facts, answering=status.answering, agent=status)
        dead = [self._peer_paths.get((link.peer, link.path)) for link in self._links if link.state is LinkState.DOWN]
        host_facts = self._silence.mark_silent(host_facts, filter(None, dead), monotonic())
        self._silent = frozenset(
            tunnel_peer.key
            for tunnel in host_facts.tunnels.values()
            for tunnel_peer in tunnel.peers
            if tunnel_peer.silent
        )
        self._record(keys, host_facts, unanswered, started)
        for peer, _ in links:
            misrouted = first_misrouted_address(peer, host_facts)
            self._routes.request(peer.name, misrouted.version if misrouted else 0)

    def _record(
        self,
        keys: Sequence[tuple[str, str]],
        host_facts: HostFacts,
        dead: Container[tuple[str, str]],
        checked_at: float,
    ) -> None:
        changed = []
        for link in self._links:
            if (key := (link.peer, link.path)) not in keys:
                continue
            before = self._diagnoses.pop(key, None)
            if current := find_for_link(self._config, *self._peer_paths[key], host_facts):
                self._diagnoses[key] = _Diagnosis(current, checked_at, key in dead)
            if current != (before.obstacles if before else []):
                changed.append(link)
                if current:
                    log.warning(
                        "%s to %s has an obstacle: %s", path_label(link.path), link.peer, format_obstacles(current)
                    )
        # Probe the links whose obstacles have changed. An idle link is probed rarely, so its state may be a minute old
        # and contradict the new obstacles.
        for link in changed:
            self._probe(link.peer, link.path)


def _peer_paths(config: Config) -> dict[tuple[str, str], tuple[Peer, PathConfig]]:
    return {(peer.name, path.name): (peer, path) for peer in config.peers for path in config.paths_to(peer)}

"""The machine around a simulated agent: its systemd units, and the routes that its ordinary traffic takes."""

from __future__ import annotations

import random
import types
from collections.abc import Collection, Coroutine, Generator
from ipaddress import ip_network
from typing import Final, Literal
from unittest.mock import AsyncMock, patch

from msgspec.structs import replace

from sim import settings
from sim.agent import SimAgent
from sim.kernel import run
from sim.network import SimNetwork
from sim.scheduler import SimProcess
from vagus_agent.base.kernel.entries import Route
from vagus_agent.base.kernel.routes import SteeringError
from vagus_agent.config import Config, TailscaleConfig
from vagus_agent.failover.routing import fallback, steering
from vagus_agent.overlay.checks import TailscaleSelf
from vagus_agent.uplink import clone_guard

# WatchdogSec and RestartSec of vagus-agent.service, and RestartSec of vagus-fallback.service.
WATCHDOG_S, RESTART_S, _FALLBACK_RESTART_S = 20.0, 2.0, 10.0
# The range of seconds that a Python program takes to start or to exit on a small machine.
_PYTHON_S: Final = (0.3, 1.0)


class SimHost:
    """Runs the real code of vagus-fallback.service whenever the agent stops, and restarts an agent that hangs.

    As in systemd, a start of the unit has no effect while it is active, and is queued while it is stopping.
    """

    def __init__(self, agent: SimAgent, network: SimNetwork, rng: random.Random) -> None:
        self._agent, self._network, self._rng = agent, network, rng
        self._unit = SimProcess(agent.process.scheduler, agent.name)
        self._state: Literal["inactive", "active", "stopping", "queued"] = "inactive"
        self._rounds = self._freezes = 0
        agent.on_exit, agent.on_freeze = self._on_agent_exit, self._start_watchdog
        network.routes[agent.name] = self._route

    def _route(self, peer: str) -> str:
        """Return the path of ordinary traffic, or "" if there is none. Without vagus's routes, Tailscale's apply."""
        if not self._agent.is_booted:
            return ""
        return self._agent.paths()[peer] or ("" if self._agent.kernel.rejects(peer) else "overlay")

    def uninstall(self) -> None:
        self._agent.stop()
        self._end_unit()
        run(steering.clear(self._agent.kernel, self._agent.config, overrides_only=False))
        self._agent.kernel_event()

    def _start_watchdog(self) -> None:
        self._freezes += 1
        self._unit.scheduler.after(WATCHDOG_S, self._check_watchdog, self._freezes)

    def _check_watchdog(self, freeze: int) -> None:
        if self._agent.process.frozen and freeze == self._freezes:
            self._agent.crash()
            self._unit.scheduler.after(RESTART_S, self._agent.start)

    # --- vagus-fallback.service --------------------------------------------------------------------------------------

    def _on_agent_exit(self) -> None:
        if not self._agent.is_booted:
            self._end_unit()
        elif self._state == "inactive":
            self._start_unit()
        elif self._state == "stopping":
            self._state = "queued"

    def _start_unit(self) -> None:
        self._state, self._rounds = "active", 0
        self._unit.start()
        self._unit.after(self._rng.uniform(*_PYTHON_S), self._run_program)

    def _end_unit(self) -> None:
        self._state = "inactive"
        self._unit.stop()

    def _run_program(self) -> None:
        self._resume(fallback.run_unit(fallback.Fallback(self._agent.kernel, self._carried), self, self._agent.trace))

    def _resume(self, program: Coroutine[float, None, None]) -> None:
        try:
            self._unit.after(program.send(None), self._resume, program)
        except (StopIteration, SteeringError) as end:
            self._unit.after(self._rng.uniform(*_PYTHON_S), self._on_unit_exit, isinstance(end, SteeringError))
        if not self._agent.process.running:
            self._agent.kernel_event()

    def _on_unit_exit(self, has_failed: bool) -> None:
        if self._state == "queued":
            self._start_unit()
        elif has_failed:
            self._unit.after(_FALLBACK_RESTART_S, self._start_unit)
        else:
            self._end_unit()

    async def _carried(self, routes: Collection[Route]) -> list[Route]:
        peers = [peer for peer in self._agent.paths() if self._network.tailscale_connects(self._agent.name, peer)]
        reached = {prefix for peer in peers for prefix in (f"{settings.address(peer)}/32", settings.lan(peer))}
        return [route for route in routes if route.destination in reached]

    @types.coroutine
    def next_round(self) -> Generator[float, None, None]:
        self._rounds += 1
        yield fallback.INTERVAL_S if self._rounds > 1 else 0.0

    def is_agent_running(self) -> bool:
        return self._agent.process.running

    def announce_stop(self) -> None:
        self._state = "stopping"


def config_of_clone(config: Config) -> Config:
    """Return the settings with which the agent runs on a copy of a node's disk that has its own Tailscale login."""
    guard = clone_guard.CloneGuard(replace(config, tailscale=TailscaleConfig()), "copy", lambda: None)
    guard._owner = "original"
    status = TailscaleSelf("Running", allowed=(ip_network("100.64.0.99"),))
    with (
        patch.object(clone_guard.localapi, "read_self", AsyncMock(return_value=status)),
        patch.object(clone_guard, "log"),
    ):
        run(guard._check())
    return guard.without_peers_if_clone(config)

"""Tests the order in which the agent changes routes, verifies them and reports them after choosing new paths."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from time import monotonic
from unittest.mock import AsyncMock, Mock

from msgspec.structs import replace

from unit.agent.failover.selection.selector_harness import AGENT_CONFIG
from vagus_agent.failover.routing.steering import Steering, SteeringOutcome
from vagus_agent.failover.selection.selector import PathSelector
from vagus_agent.links.assigned.state import SelectorState
from vagus_agent.links.prober import Prober
from vagus_agent.loop.core.engine import AgentCore
from vagus_agent.loop.shell.driver import CoreDriver
from vagus_agent.loop.shell.routes import KernelRoutes
from vagus_protocol.messages import Assignment, Desired, LinkState
from vagus_protocol.signing import seal

KEY = bytes(32)


class DriverHarness:
    """Runs the real driver, which carries out path changes, and records each of its actions in `steps`.

    The actions are route writes, verifications, status messages and saves. The harness itself stands in for `Steering`,
    `StateSaver` and `Uplink`.
    """

    def __init__(self) -> None:
        self.steps: list[str] = []
        self.overrides: dict[str, str] = {}
        self.observed = asyncio.Event()
        prober = Prober(AGENT_CONFIG, bytes(32), 1, monotonic(), 0.0)
        for link in prober.links:
            link.state, link.peer_state, link.last_reply = LinkState.UP, LinkState.UP, monotonic()
        prober.measure = lambda peer, *_: self.steps.append(f"measure {peer}")
        prober.verify = lambda peer, *_: self.steps.append(f"verify {peer}")
        self.core = AgentCore(
            AGENT_CONFIG, prober, PathSelector, key=KEY, session="s", protected=set, origin=0.0, now=monotonic()
        )
        self.routes = KernelRoutes(self.core, Mock(), Mock(), Steering)
        self.routes.steering = self.routes.saver = self
        network = Mock(core=self.core, routes=self.routes, session=Mock(uplink=self), jobs={}, timed_jobs={})
        self.driver = CoreDriver(Mock(), network, Mock(), None)

    open = AsyncMock()
    override_all = Steering.override_all

    def publish_retained(self, leaf: str, payload: bytes) -> None:
        self.steps.append("observed")
        self.observed.set()

    async def load(self) -> tuple[SelectorState, str]:
        return SelectorState(), ""

    def save(self) -> None:
        self.steps.append("save")

    async def installed_overrides(self) -> None:
        return None

    async def reconcile(self, overrides: dict[str, str], reason: str) -> SteeringOutcome:
        self.overrides = dict(overrides)
        return SteeringOutcome(paths=dict(overrides))

    async def override(self, peer: str, path: str, reason: str) -> SteeringOutcome:
        await asyncio.sleep(0)
        self.steps.append(f"route {peer}")
        return await self.reconcile(self.overrides | {peer: path}, reason)

    async def assign(self, generation: int, *, drill: bool = False, **paths: str) -> bool:
        """Deliver a controller's decision and wait for the agent's next status. Return False if it was outdated."""
        assignments = {peer: Assignment(path=path, trial=drill, drill=drill) for peer, path in paths.items()}
        desired = Desired(
            v=1,
            fleet="t",
            node="a",
            controller="x",
            epoch=1,
            generation=generation,
            assignments=assignments,
            confirm_within_s=60.0,
        )
        on_current = self.driver.agent.settings.set_fleet_report = Mock()
        self.observed.clear()
        self.core.on_desired(seal(desired, KEY), monotonic())
        await asyncio.wait_for(self.observed.wait(), 30)
        return on_current.called


@asynccontextmanager
async def running_driver() -> AsyncIterator[DriverHarness]:
    agent = DriverHarness()
    await agent.routes.start()
    task = asyncio.create_task(agent.driver.run_route_writes())
    try:
        yield agent
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def test_all_peers_move_before_any_move_is_verified_or_reported() -> None:
    async def scenario() -> list[str]:
        async with running_driver() as agent:
            await agent.assign(1, drill=True, b="backup", c="backup")
            return [step for step in agent.steps if step != "save"]

    expected = ["measure b", "measure c", "route b", "route c", "verify b", "verify c", "observed"]
    assert asyncio.run(scenario()) == expected


def test_replayed_decision_is_recognized_as_outdated() -> None:
    async def scenario() -> None:
        async with running_driver() as agent:
            assert await agent.assign(2, b="backup")
            assert not await agent.assign(1, b="lte")
            assert agent.overrides["b"] == "backup"

    asyncio.run(scenario())


def test_new_configuration_undoes_moves_to_paths_that_it_removed() -> None:
    async def scenario() -> None:
        async with running_driver() as agent:
            await agent.assign(1, b="backup", c="lte")
            paths = agent.core.paths_for(replace(AGENT_CONFIG, paths=AGENT_CONFIG.paths[:2]))
            assert paths == {"b": "backup"}

    asyncio.run(scenario())

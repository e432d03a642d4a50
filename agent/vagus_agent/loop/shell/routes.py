"""Connects the core's choice of paths to the kernel and to the state file, at the start and after each reload."""

from __future__ import annotations

import logging
import random
from functools import partial
from time import monotonic

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.kernel.routes import Netlink
from vagus_agent.base.settings.manager import ConfigManager
from vagus_agent.config import Config
from vagus_agent.links.assigned.saver import StateSaver
from vagus_agent.links.assigned.state_file import StateFile
from vagus_agent.links.routes.lookup import SteeringOutcome
from vagus_agent.links.routes.watch import RouteWatch
from vagus_agent.loop.core.engine import AgentCore
from vagus_agent.uplink.events import EventPublisher
from vagus_protocol.messages import EventKind, Report

log = logging.getLogger("vagus")


class KernelRoutes(Component):
    """`reloaded` is the outcome of the last `prepare`. The driver passes it on, once all components have switched."""

    def __init__(
        self, core: AgentCore, settings: ConfigManager, events: EventPublisher, routes_type: type[RouteWatch]
    ) -> None:
        config, self._core, self._events = core.config, core, events
        self.saver = StateSaver(StateFile(config.state_dir), lambda: core.selector.state)
        self.steering = routes_type(
            Netlink(config.steering), config, log, partial(settings.is_set, "steering", "recheck_s")
        )
        self.reloaded = SteeringOutcome()

    async def start(self) -> None:
        """Take over the routes that the previous run has left."""
        core, steering = self._core, self.steering
        await steering.open()
        state, load_error = await self.saver.load()
        if load_error:
            self._events.publish(EventKind.AGENT, load_error, logging.ERROR)
        core.adopt_routes(None if load_error else state, await steering.installed_overrides(), monotonic())
        outcome = await steering.reconcile(core.selector.overrides, "start")
        core.selector.on_kernel(steering.overrides, outcome.paths, outcome.failed, outcome.drift)

    async def run(self) -> None:
        await self.saver.run()

    async def stop(self) -> None:
        await self.steering.close()

    async def prepare(self, config: Config) -> None:
        self.reloaded = await self.steering.reconfigure(config, self._core.paths_for(config))

    def reconfigure(self, config: Config) -> None:
        self._core.reconfigure(config, monotonic(), random.random())

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, unwritten=self.saver.write_problem(now))

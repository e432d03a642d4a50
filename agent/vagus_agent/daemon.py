"""Creates the agent's list of components, and starts, runs, reconfigures and stops them.

A component is given only what was created before it. News for a later component travels through `loop/shell/news.py`.
"""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import signal
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from vagus_agent.base.component import Component, run_all
from vagus_agent.base.kernel.addresses import wait_for_addresses
from vagus_agent.base.kernel.routes import SteeringError
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.base.settings.loader import AgentKeys, load
from vagus_agent.base.settings.manager import ConfigManager
from vagus_agent.config import Config
from vagus_agent.diagnostics import systemd
from vagus_agent.links.pods.pod_watch import PodWatch
from vagus_agent.loop.shell.collectors import Collectors
from vagus_agent.loop.shell.context import AgentContext
from vagus_agent.loop.shell.doctor_socket import DoctorSocket
from vagus_agent.loop.shell.driver import CoreDriver
from vagus_agent.loop.shell.monitored import NoFailover
from vagus_agent.loop.shell.need import needs_failover_parts
from vagus_agent.loop.shell.network import NetworkParts
from vagus_agent.loop.shell.news import News
from vagus_agent.loop.shell.peers import PeerSources
from vagus_agent.loop.shell.reporter import Reporter
from vagus_agent.uplink.clone_guard import CloneGuard
from vagus_agent.uplink.events import EventPublisher, HealthEvents
from vagus_protocol.messages import EventKind
from vagus_runtime import logs, memory, threads
from vagus_runtime.sdnotify import Notifier

if TYPE_CHECKING:
    from vagus_agent.failover.routing.restorer import Restorer

log = logging.getLogger("vagus")


def run(file: Path, config: Config, keys: AgentKeys, load_s: float) -> int:
    """Run the agent until SIGTERM or SIGINT, and return the exit code.

    `config` was loaded from `file`. On SIGHUP, the agent reads `file` again. Loading the settings and the code took
    `load_s` seconds.
    """
    memory.use_single_heap()
    try:
        with threads.reusing():
            return asyncio.run(Agent(file, config, keys, load_s).run())
    except (OSError, SteeringError) as error:
        log.error("%s", error.strerror if isinstance(error, OSError) and error.strerror else error)
        return 1


class Agent:
    def __init__(self, file: Path, config: Config, keys: AgentKeys, load_s: float) -> None:
        self._file, self._config, self._keys, self._load_s = file, config, keys, load_s
        self._notifier = Notifier(os.environ)
        self._news = News()
        self._stop, self._reload_due = asyncio.Event(), asyncio.Event()
        self._components: list[Component] = []
        self._started = AsyncExitStack()

    async def run(self) -> int:
        loop = asyncio.get_running_loop()
        for signum in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(signum, self._stop.set)
        loop.add_signal_handler(signal.SIGHUP, self._reload_due.set)
        systemd.fit_limits(self._notifier, self._load_s)
        restorer, restored = None, []
        if fails_over := await needs_failover_parts(self._config):
            from vagus_agent.failover.routing.restorer import Restorer

            restorer = Restorer(self._config, partial(load, self._file, files=False), self._news.restored)
            restored = await threads.run("restorer", restorer.restore)
        agent = self._create_context(fails_over=fails_over)
        if not await self._wait_for_addresses(agent.peers.clones):
            return 0
        async with self._started:
            # The other components are created with the full list of peers, so its sources start first.
            await self._start([agent.peers, agent.peers.pods])
            agent.peers.pods.reconfigure(agent.settings.add_known_peers())
            components = self._create_components(agent, restorer)
            agent.health.on_restored(restored)
            await self._start(components)
            return await self._serve(agent.settings.config)

    def _create_context(self, *, fails_over: bool) -> AgentContext:
        config, news, session = self._config, self._news, secrets.token_hex(8)
        events = EventPublisher(config, session, news.event)
        pod_watch = PodWatch
        if fails_over:
            from vagus_agent.failover.cluster.service import ClusterService

            pod_watch = ClusterService
        pods = pod_watch(config, news.peers_changed, partial(events.warn_rate_limited, "cluster", EventKind.STEERING))
        peers = PeerSources(config, self._keys.node, self._file.with_name("frugal"), pods, news, events)
        settings = ConfigManager(
            self._file,
            config,
            self._keys,
            notifier=self._notifier,
            reload_due=self._reload_due,
            add_dynamic_peers=peers.add_peers,
            apply=self._reconfigure,
            apply_report=news.report_settings_changed,
            publish=partial(events.publish, EventKind.AGENT),
        )
        health = HealthEvents(events)
        news.peers_changed.connect(settings.update_peers_soon)
        news.restored.connect(health.on_restored)
        news.frugality_changed.connect(self._set_frugal)
        return AgentContext(
            session=session,
            keys=self._keys,
            settings_dir=self._file.parent,
            settings=settings,
            peers=peers,
            news=news,
            events=events,
            health=health,
        )

    def _create_components(self, agent: AgentContext, restorer: Restorer | None) -> list[Component]:
        """Return the components in the order in which they start, and switch to new settings.

        `restorer` is None on a node that does not load `failover/`.
        """
        collectors = Collectors(agent)
        if restorer is None:
            network, failover = NetworkParts(agent, collectors), None
            changers: list[Component] = [NoFailover(network.sockets)]
        else:
            from vagus_agent.loop.shell.failover import FailoverNetwork, FailoverParts

            network = FailoverNetwork(agent, collectors)
            network.jobs["restorer"] = restorer.wake
            failover = FailoverParts(agent, collectors, network)
            changers = [*failover.components, restorer]
        reporter = Reporter(agent, collectors, network, self._components, self._notifier)
        return [
            # The access rules must hold before a route leads traffic into a tunnel.
            network.access,
            network.routes,
            *changers,
            *collectors.components,
            *network.watchers,
            agent.settings,
            DoctorSocket(agent.peers.membership, collectors, network, failover, reporter),
            _Housekeeping(self._notifier),
            network.poller,
            reporter,
            # The sockets send probes at once, and sending a probe can call any component above.
            network.sockets,
            network.session,
            # The driver acts on the core's decisions, so it starts last and stops first.
            CoreDriver(agent, network, collectors.checks, failover),
        ]

    async def _wait_for_addresses(self, clones: CloneGuard) -> bool:
        """Wait until this node's service addresses exist, or it is a clone. Return False if the agent was stopped."""
        on_missing = partial(systemd.report_missing_addresses, self._notifier)
        waiting = asyncio.ensure_future(wait_for_addresses(self._config.addresses, on_missing))
        stopping = asyncio.ensure_future(self._stop.wait())
        tasks = [waiting, stopping, asyncio.ensure_future(systemd.run_watchdog(self._notifier))]
        if not self._config.steering.enabled:
            tasks.append(asyncio.ensure_future(clones.wait_until_clone()))
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if waiting.done():
                waiting.result()
            return not self._stop.is_set()
        finally:
            await _cancel(tasks)

    async def _start(self, components: Sequence[Component]) -> None:
        self._components += components
        for component in components:
            self._started.push_async_callback(component.stop)
            await component.start()

    async def _serve(self, config: Config) -> int:
        """Run all components until the agent is stopped or one of them ends, and return the exit code."""
        tasks = [asyncio.ensure_future(component.run()) for component in self._components]
        stopping = asyncio.ensure_future(self._stop.wait())
        self._notifier.ready()
        paths = ", ".join(path.name for path in config.paths)
        log.info("%s is running: %d peers, paths %s", config.node, len(config.peers), paths)
        try:
            await asyncio.wait([stopping, *tasks], return_when=asyncio.FIRST_COMPLETED)
            failed = next((task for task in tasks if task.done()), None)
            if failed is not None and failed.exception() is not None:
                log.critical(
                    "an agent task failed; exiting so that systemd restarts the agent", exc_info=failed.exception()
                )
            return 1 if failed is not None else 0
        finally:
            self._notifier.stopping()
            await _cancel([stopping, *tasks])

    async def _reconfigure(self, config: Config) -> None:
        for component in self._components:
            await component.prepare(config)
        logs.set_level(config.log_level)
        for component in self._components:
            component.reconfigure(config)

    def _set_frugal(self, frugal: bool) -> None:
        for component in self._components:
            component.set_frugal(frugal=frugal)


class _Housekeeping(Component):
    """Keeps the process small, and tells systemd that it is alive."""

    def __init__(self, notifier: Notifier) -> None:
        self._notifier = notifier

    async def start(self) -> None:
        # This call excludes all existing objects from garbage collection, and blocks for 0.1 s on a small machine.
        # It runs before probing starts, so that it cannot delay a probe.
        memory.freeze_objects()

    async def run(self) -> None:
        await run_all(systemd.run_watchdog(self._notifier), _release_memory())


async def _release_memory() -> None:
    while True:
        await ticks.sleep(periods.RELEASE_MEMORY_S)
        memory.release_free_memory()


async def _cancel(tasks: Sequence[asyncio.Future[Any]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)

"""Creates the components with which every node watches its links, whether or not it fails over."""

from __future__ import annotations

import logging
import random
import secrets
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import ClassVar

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import ticks
from vagus_agent.diagnostics.obstacle_watch import ObstacleWatch
from vagus_agent.links.assigned.follower import PathFollower
from vagus_agent.links.prober import Prober
from vagus_agent.links.routes.watch import RouteWatch
from vagus_agent.links.traffic_watch import TrafficWatch
from vagus_agent.links.tunnels import Tunnels
from vagus_agent.links.udp import ProbeSockets
from vagus_agent.loop.core import wakeups
from vagus_agent.loop.core.engine import AgentCore
from vagus_agent.loop.shell.collectors import Collectors
from vagus_agent.loop.shell.context import AgentContext
from vagus_agent.loop.shell.link_reporter import LinkReporter
from vagus_agent.loop.shell.routes import KernelRoutes
from vagus_agent.loop.shell.session import UplinkSession
from vagus_agent.loop.shell.traffic_poller import TrafficPoller
from vagus_agent.names.probe import MagicDnsWatch
from vagus_agent.overlay.access_watch import AccessWatch
from vagus_agent.overlay.watch import TailscaleWatch
from vagus_agent.repair.service import RepairService
from vagus_protocol.messages import EventKind


class NetworkParts:
    """The parts of a node that is only monitored. `FailoverNetwork` replaces those that can change the host."""

    selector_type: ClassVar[type[PathFollower]] = PathFollower
    routes_type: ClassVar[type[RouteWatch]] = RouteWatch

    def __init__(self, agent: AgentContext, collectors: Collectors) -> None:
        config, news, events, pods = agent.settings.config, agent.news, agent.events, agent.peers.pods
        prober = Prober(config, agent.keys.probe, secrets.randbits(64), monotonic(), random.random())
        self.core = core = AgentCore(
            config,
            prober,
            self.selector_type,
            key=agent.keys.node,
            session=agent.session,
            protected=lambda: news.protected,
            origin=ticks.ORIGIN,
            now=monotonic(),
        )
        pods.links = links = core.links
        self.routes = KernelRoutes(core, agent.settings, events, self.routes_type)
        self.sockets = ProbeSockets(config, prober, core.on_probe_results, monotonic, collectors.system.sample_if_due)
        self.session = UplinkSession(agent, core, on_session_change=collectors.certificates.monitor.check_soon)
        self.sockets.on_redirect = self.session.on_redirect
        self.access = self._create_access(agent, partial(events.warn_rate_limited, "access", EventKind.STEERING))
        self.tailscale = TailscaleWatch(
            config,
            blocked=lambda: pods.kept_out,
            sleeping=lambda: links.without_status(monotonic()),
            on_peers=news.tailscale_polled,
            on_listings=self.sockets.set_listings,
            on_devices=agent.peers.claims.set_devices,
            on_confirmed_devices=self.access.set_devices,
            warn=lambda text, state: events.publish(EventKind.TAILSCALE, text, logging.WARNING, details=state),
            on_change=partial(self.wake, wakeups.TAILSCALE_CHANGED),
            fixed_period=agent.settings.is_set("tailscale", "interval_s"),
        )
        warn = partial(events.publish, EventKind.TAILSCALE, level=logging.WARNING)
        self.repair = RepairService(config, self.tailscale, links.by_peer, collectors.units, warn)
        self.wireguard = self._create_tunnels(agent)
        self.link_reporter = LinkReporter(
            core=core,
            tailscale=self.tailscale,
            wireguard=self.wireguard,
            access=self.access,
            events=events,
            # Without vagus's routes, probes fail on a backup that works, so they say nothing about the broker.
            on_down=self.session.uplink.path_down if config.steering.enabled else lambda _peer, _path: None,
        )
        self.obstacles = ObstacleWatch(
            config,
            prober.links,
            self.link_reporter.describe,
            lambda: self.wireguard.faults,
            lambda: self.wireguard.is_applying,
            prober.routes,
            self.sockets.probe_soon,
            lambda: core.check_routes_soon(monotonic()),
        )
        self.link_reporter.obstacle_sources.append(self.obstacles.for_link)
        self.traffic = TrafficWatch(config, links.by_peer)
        self.poller = TrafficPoller(
            core, self.traffic, self.wireguard, self.tailscale, pods, self.link_reporter.transport
        )
        news.tailscale_polled.connect(self.poller.on_tailscale_peers)
        news.restored.connect(lambda _: self.wake(wakeups.INTERFACES_RESTORED))

        # The components whose place in the daemon's list does not matter.
        self.watchers: list[Component] = [self.link_reporter, self.obstacles]
        if config.tailscale is not None:
            self.watchers += [self.tailscale, self.repair, MagicDnsWatch(config.tailscale, self.tailscale)]
        self.jobs: dict[wakeups.Job, Callable[[], None]] = {
            "obstacles": self.obstacles.schedule_check,
            "urgent_obstacles": partial(self.obstacles.schedule_check, urgent=True),
            "access": self.access.read_soon,
            "dns": collectors.dns.timer.wake,
            "clone": agent.peers.clones.timer.wake,
            "mtus": self.sockets.read_mtus,
            "interfaces": self.sockets.interfaces_changed,
            "cluster": pods.wake,
            "membership": agent.peers.membership.on_network_event,
        }
        self.timed_jobs: dict[wakeups.TimedJob, Callable[[float], None]] = {
            "tailscale": self.tailscale.timer.hurry,
            "routes": self.routes.steering.timer.hurry,
            "obstacles": self.obstacles.timer.hurry,
            "pod_pings": pods.ping_timer.hurry,
            "dns": collectors.dns.timer.hurry,
        }

    def wake(self, jobs: wakeups.Wakeups) -> None:
        self.core.wake(jobs, monotonic())

    def _create_access(self, agent: AgentContext, warn: Callable[[str], object]) -> AccessWatch:
        return AccessWatch(agent.settings.config, warn, agent.peers.membership.logins)

    def _create_tunnels(self, agent: AgentContext) -> Tunnels:
        return Tunnels()

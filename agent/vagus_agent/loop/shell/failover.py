"""Creates the components that only a node with failover needs. A node that is only monitored never imports this."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from time import monotonic
from typing import cast

from vagus_agent.base.component import Component
from vagus_agent.diagnostics.model import AgentStatus
from vagus_agent.failover.access.lockout_watch import PeerAccess
from vagus_agent.failover.access.service import AccessService
from vagus_agent.failover.cluster.lent_address import AddressLender
from vagus_agent.failover.cluster.service import ClusterService
from vagus_agent.failover.copies.service import CopyService
from vagus_agent.failover.netfilter.watcher import watch_firewall
from vagus_agent.failover.ports.service import PortService
from vagus_agent.failover.resend.service import ResendService
from vagus_agent.failover.routing.conntrack_flush import ConntrackFlush
from vagus_agent.failover.routing.steering import Steering
from vagus_agent.failover.selection.selector import PathSelector
from vagus_agent.failover.unprotected import dropping
from vagus_agent.failover.unprotected.service import UnprotectedTraffic
from vagus_agent.failover.wireguard.service import WireGuardService
from vagus_agent.loop.core import wakeups
from vagus_agent.loop.shell.collectors import Collectors
from vagus_agent.loop.shell.context import AgentContext
from vagus_agent.loop.shell.network import NetworkParts
from vagus_agent.loop.shell.tunnels import TunnelPeers
from vagus_agent.overlay.checks import TailscaleServices
from vagus_protocol.drops import NodeFindings
from vagus_protocol.messages import EventKind, Unprotected


class FailoverNetwork(NetworkParts):
    selector_type, routes_type = PathSelector, Steering
    access: AccessService
    wireguard: WireGuardService
    selector: PathSelector

    def __init__(self, agent: AgentContext, collectors: Collectors) -> None:
        super().__init__(agent, collectors)
        self.selector = cast("PathSelector", self.core.selector)
        tunnels = TunnelPeers(self.wireguard, self.access, agent.settings)
        agent.news.access_failure_changed.connect(tunnels.update)
        self.watchers.insert(0, tunnels)
        self.jobs["tunnels"], self.timed_jobs["tunnels"] = self.wireguard.survey_now, self.wireguard.hurry

    def _create_access(self, agent: AgentContext, warn: Callable[[str], object]) -> AccessService:
        core = self.core
        return AccessService(
            agent.settings.config,
            on_failure_change=agent.news.access_failure_changed,
            warn=warn,
            peers=PeerAccess(
                agent.peers.membership.logins,
                core.prober.tailnet_answers,
                core.prober.reached_over_tailscale,
                lambda: core.selector.state.author.partition(" ")[0],
                self.sockets.enclose,
            ),
            on_lockout_change=agent.news.report_wanted,
        )

    def _create_tunnels(self, agent: AgentContext) -> WireGuardService:
        return WireGuardService(
            agent.settings.config,
            agent.keys.probe,
            self.core.prober.budget,
            agent.health.on_restored,
            self.tailscale.public_address,
            partial(self.wake, wakeups.TUNNEL_IDENTITY_CHANGED),
        )


class FailoverParts(Component):
    """Watches the host's firewall for all of `components`, and adds their jobs to those of `network`."""

    def __init__(self, agent: AgentContext, collectors: Collectors, network: FailoverNetwork) -> None:
        config, core, sockets, links = agent.settings.config, network.core, network.sockets, network.core.links
        cluster = agent.peers.pods
        assert isinstance(cluster, ClusterService)
        self._agent, self._network, self._cluster = agent, network, cluster

        def warn(subject: str) -> Callable[[str], object]:
            return partial(agent.events.warn_rate_limited, subject, EventKind.STEERING)

        self._resender = ResendService(config, links, sockets)
        self._copies = CopyService(
            config,
            prober=core.prober,
            links=links,
            protected=agent.news.protected,
            may_copy=lambda: network.selector.may_copy,
            etcd=collectors.etcd.latest,
            on_doubt=sockets.on_doubt,
            on_first_packet=sockets.on_first_packet,
            on_unanswered=self._resender.on_unanswered,
            ping_ipv6=sockets.ping_ipv6,
            warn=warn("copies"),
        )
        self._ports = PortService(
            config, links.by_peer, links.carriers, sockets, network.access, collectors.etcd.latest
        )
        self._unprotected = UnprotectedTraffic(
            config,
            pod_networks=cluster.pod_networks,
            open_connections=lambda: self._ports.open_connections,
            reachable=links.reachable_peers,
            send=lambda peer, message: sockets.enclose(peer, links.message_path(peer), message),
            on_error=warn("unprotected"),
            devices=lambda: agent.peers.claims.devices,
            refused_peers=lambda: network.access.refused_peers,
            on_services=self._on_tailscale_services,
            wanted_subnets=agent.peers.subnets.wanted_from,
            find_dropping=self._find_dropping,
            on_dropping=lambda peers: core.on_dropping(peers, monotonic()),
            moved=lambda: core.selector.moved,
            on_masquerading=core.on_masquerading,
        )
        self._ports.on_traffic_message = self._unprotected.on_message
        network.link_reporter.obstacle_sources.insert(0, self._ports.obstacles)
        self._flush = ConntrackFlush(config, partial(agent.events.publish, EventKind.STEERING), warn("conntrack"))
        lender = AddressLender(config)

        self.components: list[Component] = [
            self._resender,
            self._copies,
            self._ports,
            self._unprotected,
            self._flush,
            self,
        ]
        if config.tailscale is not None:
            self.components.append(lender)
        jobs: dict[wakeups.Job, Callable[[], None]] = {
            "lent_address": lender.timer.wake,
            "moves": self._resender.follow_moves,
            "copies": self._copies.wake,
            "copy_conditions": self._copies.check_conditions,
            "copy_interfaces": self._copies.on_network_event,
        }
        timed_jobs: dict[wakeups.TimedJob, Callable[[float], None]] = {
            "lent_address": lender.timer.hurry,
            "copies": self._copies.timer.hurry,
            "ports": self._ports.scan_timer.hurry,
            "unprotected": self._unprotected.timer.hurry,
        }
        network.jobs |= jobs
        network.timed_jobs |= timed_jobs

    async def run(self) -> None:
        await watch_firewall(
            {
                **self._network.access.firewall_callbacks,
                **self._copies.firewall_callbacks,
                **self._cluster.firewall_callbacks,
                **self._unprotected.firewall_callbacks,
            }
        )

    def retest_ports(self, peer: str, path: str) -> tuple[int, ...]:
        """Test the peer's ports on its new path, and return those that the tailnet's access rules close."""
        self._ports.retest(peer, path)
        return self._ports.refused(peer)

    def flush_moved_connections(self) -> None:
        network = self._network
        if network.core.config.steering.flush_conntrack:
            self._flush.on_paths(network.selector.paths, network.selector.on_trial)

    async def check_now(self) -> None:
        await self._unprotected.check_now()

    def add_to_status(self, status: AgentStatus) -> AgentStatus:
        return replace(status, blocked=self._ports.blocked(), port_notes=self._ports.notes())

    async def _on_tailscale_services(self, services: TailscaleServices) -> None:
        # A logout resets Tailscale's preferences, which must not end the failover of a subnet.
        if (state := self._network.tailscale.status) is not None and state.backend_state == "Running":
            await self._agent.peers.subnets.update(
                self._agent.settings.config,
                services,
                self._agent.peers.claims.devices,
                self._cluster.pod_networks(),
                self._unprotected.forwards,
            )

    def _find_dropping(self, unprotected: Sequence[Unprotected]) -> set[str]:
        network = self._network
        findings = NodeFindings(unprotected, self._cluster.report(monotonic()), network.access.report)
        return set(dropping.find_peers(findings, network.core.links.by_peer, network.obstacles.for_link))

"""Creates the components that watch the machine's health. To add a collector, add it to `Collectors.components`."""

from __future__ import annotations

from vagus_agent.base.component import Component
from vagus_agent.base.kernel import tcp_sockets
from vagus_agent.collectors.certificates import BrokerCertificates
from vagus_agent.collectors.checks.service import ServiceChecks
from vagus_agent.collectors.dns import DnsProbe
from vagus_agent.collectors.etcd_watch import EtcdWatch
from vagus_agent.collectors.kubernetes import KubernetesProbe
from vagus_agent.collectors.system import SystemProbe
from vagus_agent.collectors.systemd_bus import SystemdBus
from vagus_agent.collectors.timers import TimerWatch
from vagus_agent.collectors.units import UnitProbe
from vagus_agent.collectors.unwatched import UnwatchedCluster
from vagus_agent.diagnostics import facts
from vagus_agent.diagnostics.upgrade_steps import PendingSteps
from vagus_agent.loop.shell.context import AgentContext
from vagus_agent.upkeep.probe import UpkeepProbe
from vagus_agent.usage.probe import UsageProbe
from vagus_agent.workloads.probe import WorkloadProbe


class Collectors:
    """A collector has an attribute only if another component needs it."""

    def __init__(self, agent: AgentContext) -> None:
        config = agent.settings.config
        workloads = WorkloadProbe(state_dir=config.state_dir)
        self.kubernetes = KubernetesProbe(config.kubernetes)
        unwatched = UnwatchedCluster(
            agent.settings_dir,
            watches_etcd=config.etcd is not None,
            watches_kubernetes=self.kubernetes.is_configured,
            has_etcd_port=lambda: bool(tcp_sockets.listeners("127.0.0.1", 2379)),
        )
        # The reporter polls `system` itself, because the load decides when a report is due.
        self.system = SystemProbe(
            config.report,
            interfaces=[path.interface for path in config.paths],
            container_of=workloads.container_of,
            unwatched=unwatched.search,
        )
        agent.news.report_settings_changed.connect(self.system.reconfigure)
        self.checks = ServiceChecks(
            config, agent.session, agent.health.on_service_change, agent.news.report_wanted, agent.keys.node
        )
        bus = SystemdBus()
        self.units = UnitProbe(bus, timers=TimerWatch(bus, config.state_dir))
        self.dns = DnsProbe(config.state_dir)
        self.certificates = BrokerCertificates(config.mqtt)
        self.etcd = EtcdWatch(
            config, agent.health.on_etcd_change, lambda host: facts.only_path(agent.settings.config, host)
        )
        self.components: list[Component] = [
            self.checks,
            self.units,
            workloads,
            UsageProbe(workloads),
            UpkeepProbe(config.state_dir),
            self.kubernetes,
            self.kubernetes.certificates,
            self.certificates,
            self.etcd,
            PendingSteps(),
        ]
        if config.tailscale is not None:
            self.components.append(self.dns)

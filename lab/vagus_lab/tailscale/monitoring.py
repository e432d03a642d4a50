"""The reference fleet on Tailscale, with nodes that are only monitored."""

from __future__ import annotations

from msgspec.structs import replace

from vagus_controller.config import JoinConfig
from vagus_lab.harness import services
from vagus_lab.harness.hosts import LabHost
from vagus_lab.harness.namespaces import LabProcess
from vagus_lab.tailscale.cluster import ClusterLab
from vagus_lab.tailscale.reference import HOMES


class MonitoringLab(ClusterLab):
    """Every home has an ordinary router, and the nodes reach the broker over Tailscale."""

    def __init__(self, size: int) -> None:
        super().__init__(kinds=(), size=size, etcd=False, homes={**HOMES, "c": HOMES["b"]})

    def _join_settings(self) -> JoinConfig:
        return replace(super()._join_settings(), monitor_only=True, address=self["vps"].overlay)

    def _run_agent(self, host: LabHost) -> LabProcess:
        argv = [*services.command("vagus-agent"), "run", "--config", str(host.directory / "agent.toml")]
        return host.spawn(argv, name="agent", env=services.unit_environment("agent"))

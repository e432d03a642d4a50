"""The reference fleet on Tailscale, with nodes that are only monitored."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from vagus_controller.config import JoinConfig
from vagus_lab.harness import services
from vagus_lab.harness.hosts import LabHost
from vagus_lab.harness.namespaces import LabProcess
from vagus_lab.tailscale.cluster import ClusterLab
from vagus_lab.tailscale.reference import HOMES
from vagus_protocol import __version__


class MonitoringLab(ClusterLab):
    """Every home has an ordinary router, and the nodes reach the broker over Tailscale."""

    def __init__(self, size: int) -> None:
        super().__init__(kinds=(), size=size, etcd=False, homes={**HOMES, "c": HOMES["b"]})

    def _join_settings(self) -> JoinConfig:
        return replace(super()._join_settings(), monitor_only=True, address=self["vps"].overlay)

    def _run_agent(self, host: LabHost) -> LabProcess:
        argv = [*services.command("vagus-agent"), "run", "--config", str(host.directory / "agent.toml")]
        return host.spawn(argv, name="agent", env=services.unit_environment("agent"))


class UpgradableLab(MonitoringLab):
    """The controller also serves upgrade orders, with the broker's certificate."""

    def start_upgrading_controller(self) -> None:
        folder = self["vps"].directory / "broker"
        pem = "".join((folder / name).read_text() for name in ("broker.key", "broker.pem"))
        services.write_private(folder / "join.pem", pem)
        join = replace(self._join_settings(), certificate_file=str(folder / "join.pem"), release=str(folder))
        self.start_controller(settings={"join": msgspec.json.decode(msgspec.json.encode(join, enc_hook=str))})

    def start_upgrader(self, host: LabHost) -> LabProcess:
        """Run the command of vagus-upgrade.service, with an empty release in the host's private /opt."""
        layer = host.directory / "opt"
        (layer / "vagus/releases" / __version__).mkdir(parents=True)
        (layer / "vagus/current").symlink_to(f"releases/{__version__}")
        host.run(["mount", "-t", "overlay", "-o", f"lowerdir={layer}:/opt", "overlay", "/opt"])
        argv = [*services.command("vagus-agent"), "upgrade", "--follow", "--config", str(host.directory / "agent.toml")]
        return host.spawn(argv, name="upgrader")

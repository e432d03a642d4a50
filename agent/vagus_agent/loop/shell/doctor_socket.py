"""Answers `vagus-agent doctor` with what only the running agent knows. The socket is in `diagnostics/status.py`."""

from __future__ import annotations

from dataclasses import dataclass, replace
from time import monotonic
from typing import TYPE_CHECKING

from msgspec import structs

from vagus_agent.base.component import Component
from vagus_agent.diagnostics import status
from vagus_agent.diagnostics.model import AgentStatus
from vagus_agent.loop.shell.collectors import Collectors
from vagus_agent.loop.shell.network import NetworkParts
from vagus_agent.loop.shell.reporter import Reporter
from vagus_agent.uplink.membership import Membership
from vagus_protocol.messages import Kubernetes, Report

if TYPE_CHECKING:
    from vagus_agent.loop.shell.failover import FailoverParts


@dataclass
class DoctorSocket(Component):
    membership: Membership
    collectors: Collectors
    network: NetworkParts
    failover: FailoverParts | None
    reporter: Reporter

    async def run(self) -> None:
        await status.serve(self.network.core.config, self._collect)

    async def _collect(self) -> AgentStatus:
        """Repeat the agent's own checks, so that the doctor and the controller see a setting that has just changed."""
        if self.failover is not None:
            await self.failover.check_now()
        collectors, network, now = self.collectors, self.network, monotonic()
        # Use the collectors' latest results. A new reading could hang, and would distort the next report's rates.
        report = self.reporter.add_results(Report.empty(network.core.config.node), now)
        kubernetes = collectors.kubernetes.latest
        result = replace(
            network.obstacles.doctor_status(),
            pods=report.pods,
            unprotected=report.unprotected or (),
            copies=report.copies,
            access=report.access,
            repair=report.repair,
            only_relays=dict(network.tailscale.only_relays),
            etcd=collectors.etcd.latest(),
            etcd_peers=network.traffic.members,
            health=structs.replace(
                report, system=collectors.system.latest, kubernetes=kubernetes and Kubernetes(error=kubernetes.error)
            ),
            stalling_disks=collectors.system.disk_stalls.repeated(now),
            is_frugal=self.membership.is_frugal,
        )
        return result if self.failover is None else self.failover.add_to_status(result)

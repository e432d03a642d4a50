"""Builds the status that the running agent sends to `vagus-agent doctor`. The socket for this is in `status.py`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from time import monotonic

from msgspec import structs

from vagus_agent.access.service import AccessService
from vagus_agent.cluster.service import ClusterService
from vagus_agent.copies.service import CopyService
from vagus_agent.diagnostics.model import AgentStatus
from vagus_agent.diagnostics.obstacle_watch import ObstacleWatch
from vagus_agent.links.traffic_watch import TrafficWatch
from vagus_agent.ports.service import PortService
from vagus_agent.repair.service import RepairService
from vagus_agent.shell.reporter import ReportSources
from vagus_agent.unprotected.service import UnprotectedTraffic
from vagus_protocol.messages import Etcd, Kubernetes, Report


async def collect_status(
    node: str,
    obstacles: ObstacleWatch,
    ports: PortService,
    cluster: ClusterService,
    unprotected: UnprotectedTraffic,
    copies: CopyService,
    access: AccessService,
    repair: RepairService,
    traffic: TrafficWatch,
    etcd: Callable[[], Etcd | None],
    sources: ReportSources,
) -> AgentStatus:
    """Return the agent's status for `vagus-agent doctor`.

    The agent repeats its own checks, so that the doctor sees a setting that has just changed, and the controller soon
    shows the same problems.
    """
    await unprotected.check_now()
    return replace(
        obstacles.doctor_status(),
        blocked=ports.blocked(),
        port_notes=ports.notes(),
        pods=cluster.report(monotonic()),
        unprotected=unprotected.report() or (),
        copies=copies.report(),
        access=access.report,
        repair=repair.update(monotonic()),
        only_relays=dict(sources.tailscale.only_relays),
        etcd=etcd(),
        etcd_peers=traffic.members,
        health=_health(node, sources),
        stalling_disks=sources.system.disk_stalls.repeated(monotonic()),
        is_frugal=sources.membership.is_frugal,
    )


def _health(node: str, sources: ReportSources) -> Report:
    """Return the collectors' latest results. A new reading could hang, and would distort the next report's rates."""
    kubernetes = sources.kubernetes.latest
    report = sources.add_health(Report.empty(node), monotonic())
    return structs.replace(
        report, system=sources.system.latest, kubernetes=kubernetes and Kubernetes(error=kubernetes.error)
    )

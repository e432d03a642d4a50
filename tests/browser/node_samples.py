"""Sample fleet views for the tests of the node page."""

from __future__ import annotations

from msgspec.structs import replace

from browser import samples
from browser.samples import BERLIN, OSAKA
from vagus_controller.core.detect.machine import text
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_controller.models.views import FleetView, HealthFaultView
from vagus_controller.views.snapshot import verdict_view
from vagus_protocol.messages import DiskIo, Etcd, EtcdMember, Process, Service, Tailscale, Throttling, Unwritten


def detailed_report() -> FleetView:
    """Return `samples.troubled()` with a detailed report from Osaka: CPU, disks, processes, etcd and services."""
    fleet = samples.troubled()
    node = next(entry for entry in fleet.nodes if entry.name == OSAKA)
    assert node.report is not None
    assert node.report.system is not None
    system = replace(
        node.report.system,
        cpu_user=0.41,
        cpu_system=0.12,
        cpu_iowait=0.38,
        cpu_steal=0.0,
        cpu_idle=0.09,
        swap_bytes=1_000_000_000,
        swap_used_bytes=240_000_000,
        disk_io=(DiskIo(device="mmcblk0", busy=0.97, read_bps=1_200_000.0, write_bps=8_400_000.0),),
        processes=(
            Process(name="etcd", count=1, cpu=0.62, rss_bytes=180_000_000),
            Process(name="tailscaled", count=1, cpu=0.16, rss_bytes=48_000_000),
            Process(name="k3s-server", count=3, cpu=0.55, rss_bytes=820_000_000),
        ),
    )
    report = replace(
        node.report,
        system=system,
        lag_s=0.0042,
        etcd=Etcd(
            answering=True,
            version="3.5.16",
            member_id="8e9e05c52164694d",
            leader_id="91bc3c398fb3c146",
            term=7,
            raft_index=88_123,
            applied_index=88_121,
            db_bytes=21_300_000,
            read_s=0.112,
            members=(EtcdMember(id="8e9e05c52164694d", name=OSAKA),),
        ),
        tailscale=Tailscale(backend_state="Running", key_expires_s=12 * 86_400.0),
        services=(
            Service(name="k3s API", ok=True, peer=BERLIN, latency_s=0.244),
            Service(name="Longhorn", ok=False, peer=BERLIN, reason="connection refused at 10.70.0.1:9500"),
        ),
    )
    nodes = tuple(replace(entry, report=report) if entry.name == OSAKA else entry for entry in fleet.nodes)
    return replace(fleet, nodes=nodes)


def failing_hardware() -> FleetView:
    """Return the healthy fleet, except that Osaka's SD card is read-only and its power supply is too weak."""
    fleet, machines = samples.healthy(), MachineDetector()
    node = next(entry for entry in fleet.nodes if entry.name == OSAKA)
    assert node.report is not None
    assert node.report.system is not None
    report = replace(
        node.report,
        system=replace(node.report.system, throttling=Throttling(undervoltage=True, throttled=True)),
        unwritten=Unwritten(what="/var/lib/vagus-agent/state.json", cause="EROFS", since_s=90.0),
    )
    for now in (0.0, 20.0, 40.0):
        machines.on_report(OSAKA, report, now)
    verdicts = list(machines.verdicts(OSAKA))
    health = tuple(
        HealthFaultView(
            code=verdict.state,
            subject=verdict.facts.subject,
            severity=verdict.severity,
            text=verdict.reason,
            title=verdict.facts.brief,
            detail=text.detail(verdict.facts),
            advice=text.advice(verdict.facts),
        )
        for verdict in verdicts
    )
    node = replace(node, report=report, machine=verdict_view(verdicts[0], 60.0), health=health)
    return replace(fleet, nodes=tuple(node if entry.name == OSAKA else entry for entry in fleet.nodes))

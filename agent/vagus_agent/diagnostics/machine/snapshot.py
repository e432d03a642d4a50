"""Presents the doctor's readings to the table of faults, as the first report of a node without rules or thresholds."""

from __future__ import annotations

from msgspec.structs import replace

from vagus_agent.config import Config
from vagus_agent.diagnostics.model import SAMPLE_S, MachineFacts
from vagus_faults.check_results import CheckContext
from vagus_faults.fleet_findings import FleetFindings
from vagus_faults.observation import Observation, Surroundings
from vagus_faults.rules import NodeRules
from vagus_faults.trends import Trends
from vagus_protocol import health
from vagus_protocol.messages import DamagedMount, Report, System, Units


def merge(node: str, facts: MachineFacts) -> Report:
    """Prefer the doctor's own reading, which is newer and includes the disks that the agent may not enter.

    Only the agent has watched for long enough to know of a restart loop, or that a disk used to be writable.
    """
    agent = replace(facts.agent or Report.empty(node), dns=facts.dns_works)
    if facts.own is None:
        return agent
    system, units = facts.own.system, facts.own.units
    if system is not None and agent.system is not None:
        known = agent.system.disks + agent.system.damaged_mounts
        read_only = tuple(DamagedMount(mount=each.mount, read_only=True) for each in known if each.read_only)
        system = replace(system, damaged_mounts=system.damaged_mounts + read_only)
    if agent.units is not None:
        units = replace(units or Units(), restarting=agent.units.restarting + agent.units.more_restarting)
    return replace(agent, system=system, units=units)


def observe(config: Config, report: Report) -> Observation:
    # The agent needs minutes to find the certificates of a k3s that has just started, so their absence shows nothing.
    report = replace(report, cluster_certificates=report.cluster_certificates or ())
    node, system = report.node, report.system
    own = {"::1", *map(str, config.addresses)}
    hosts = {each.name: node for each in report.services if each.address in own or each.address.startswith("127.")}
    trends, findings = Trends(), FleetFindings(is_reporting=lambda name, _: name == node, holders=lambda *_: iter(()))
    trends.observe(report, 0.0)
    findings.checks.observe(report, CheckContext(hosts=hosts), 0.0, 0.0)
    return Observation(
        report=report,
        now=0.0,
        around=Surroundings(api_error=report.kubernetes.error if report.kubernetes else "", stalls=_stalls(system)),
        limits={},
        rules=NodeRules(),
        trends=trends,
        fleet=findings,
        refusals=(),
        # The doctor cannot wait to see whether a device keeps hanging, so that fault counts as open already.
        faults={("unresponsive-device", entry.what): entry for entry in (system.unread if system else ())},
    )


def _stalls(system: System | None) -> dict[str, float]:
    kinds = {"memory": health.is_thrashing, "io": health.is_waiting_for_disk, "steal": health.is_losing_cpu}
    return {kind: SAMPLE_S for kind, is_waiting in kinds.items() if system and is_waiting(system)}

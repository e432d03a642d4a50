"""Decides which problems a clean reboot explains.

A reboot lasts from the agent's goodbye until `STARTUP_S` after the boot, because etcd, Kubernetes and containers start
after the agent. It explains what stops with the node, even before the goodbye, but never a lost quorum.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from vagus_controller.core.assessment.kinds import row_of
from vagus_controller.core.assessment.problem import Key
from vagus_controller.core.detect.kubernetes.detector import KubernetesDetector
from vagus_controller.core.detect.liveness.detector import ARRIVAL_S
from vagus_controller.core.detect.liveness.evidence import OFFLINE_S, is_restarting
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.core.detect.verdict import QuorumFacts, Verdict
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.models.records import Severity
from vagus_faults.check_results import FailingCheck

# Seconds after a boot by which everything must run. On an SD card, k3s and its pods need two to four minutes.
STARTUP_S: Final = 300.0
# A drain or a slow shutdown stops things up to this many seconds before the agent.
SHUTDOWN_S: Final = 120.0
# No problem is excused for longer than one whole reboot, even if reboots follow each other.
_LONGEST_S: Final = SHUTDOWN_S + OFFLINE_S + STARTUP_S
# A link that fails later than this many seconds after the boot has worked in between.
_FIRST_PROBES_S: Final = 60.0
# The faults that a machine has while its services start, and those that it has while a neighbour's services are away.
_OWN_FAULTS: Final = (
    *("failed-service", "failed-workload", "unresponsive-runtime", "stopped-tailscale"),
    *("busy-cpu", "io-stall", "slow-etcd-disk"),
)
SHARED_FAULTS: Final = ("failing-check", "unready-service", "kubernetes-api-failure", "dns-failure")


class CleanReboots:
    def __init__(self, fleet: Fleet, quorum: QuorumDetector, cluster: KubernetesDetector) -> None:
        self._fleet = fleet
        self._quorum = quorum
        self._cluster = cluster
        # When each problem began. The quorum's verdict does not say, because a healthy quorum can lack a member.
        self._since: dict[Key, float] = {}

    def explained(self, bad: Sequence[Verdict], now: float) -> set[Key]:
        """Return the keys of those problems that a reboot under way explains. `bad` has all present problems."""
        self._since = {
            each.key: self._since.get(each.key, now if each.kind == "quorum" else each.since) for each in bad
        }
        return {each.key for each in bad if now - self._since[each.key] < _LONGEST_S and self._explains(each, now)}

    def _explains(self, verdict: Verdict, now: float) -> bool:
        if verdict.kind == "quorum":
            return self._explains_quorum(verdict, now)
        if verdict.kind == "link":
            boots = (self._booted_at(node, now) for node in verdict.link.pair)
            return any(at is not None and verdict.since < at + _FIRST_PROBES_S for at in boots)
        # The incident of a crash covers its links and its Kubernetes Node, but not the services that start after it.
        crashes = verdict.kind == "machine"
        return any(self._is_rebooting(node, now, crashes=crashes) for node in self._suspects(verdict))

    def _suspects(self, verdict: Verdict) -> list[str]:
        """Return the nodes whose reboot can cause the problem."""
        fleet, node, facts, kind = self._fleet, verdict.subject, verdict.facts, verdict.kind
        if row_of(kind).loses_traffic:
            return [node, *fleet.watchers(node)]
        if kind == "load" or row_of(kind).needs_network or (kind == "machine" and verdict.state in _OWN_FAULTS):
            return [node]
        if not (isinstance(facts, MachineFault) and verdict.state in SHARED_FAULTS and node in fleet.nodes):
            return []
        cluster = self._cluster.nodes
        if isinstance(check := facts.facts, FailingCheck) and check.host and check.host not in cluster:
            return [check.host, check.source]
        # A name or a cluster's address does not show which node serves it.
        return [
            name for name in fleet.nodes if name == node or name in cluster or not fleet.homes.are_apart(name, node)
        ]

    def _explains_quorum(self, verdict: Verdict, now: float) -> bool:
        facts, voters = verdict.facts, self._quorum.findings.voters
        if verdict.severity is Severity.CRITICAL or verdict.state == "churning" or facts.problems:
            return False
        if isinstance(facts, QuorumFacts) and facts.oom_killed:
            return False
        # The others elect a leader if theirs has left, and need a moment to reconnect if the controller has.
        away = [voter for voter in voters if voter.condition not in ("reads", "electing") and not voter.excused]
        if not away or (2 * len(away) >= len(voters) > 1):
            return False
        return all(self._is_rebooting(voter.node or "", now) for voter in away)

    def _is_rebooting(self, node: str, now: float, *, crashes: bool = False) -> bool:
        state = self._fleet.nodes.get(node)
        return state is not None and (is_restarting(state, now) or self._booted_at(node, now, crashes) is not None)

    def _booted_at(self, node: str, now: float, crashes: bool = False) -> float | None:
        """Return when the node booted, if within `STARTUP_S`. A boot without a shutdown counts only with `crashes`."""
        state = self._fleet.nodes.get(node)
        if state is None or (at := _boot_time(state, now)) is None or now - at >= STARTUP_S:
            return None
        if state.crashed_at >= at:
            return at if crashes else None
        if (state.first_seen or 0.0) >= at:
            # The node is new, or else the controller was stopped, as it is while its own machine reboots.
            return at if state.known is not None else None
        return at if state.started_at is not None and state.started_at >= at else None


def _boot_time(state: NodeState, now: float) -> float | None:
    report, presence = state.report, state.presence
    if report is not None and state.report_at is not None and report.boot_id == state.boot_id:
        return state.report_at - report.system.uptime_s if report.system and report.system.uptime_s else None
    # The agent may have announced itself, with its first report still to come.
    if presence is not None and presence.online and now - (state.presence_at or 0.0) < ARRIVAL_S:
        return state.first_seen if report is None else state.started_at
    return None

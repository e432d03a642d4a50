"""Checks that the traffic which Tailscale still carries for a node would survive a restart of its tailscaled."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.failover.decision import Situation
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet import access, monitoring
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.unprotected import HARMLESS, TAILSCALE_ONLY, findings_for_pair
from vagus_controller.core.repair.evidence import pair_answers
from vagus_protocol.messages import Report, UnprotectedCode

# These findings are about traffic that the fault has already cut, or about servers. An open session is another finding.
_NOT_AT_RISK: Final = (
    *HARMLESS,
    *TAILSCALE_ONLY,
    UnprotectedCode.TAILSCALE_SSH_ONLY,
    UnprotectedCode.TAILSCALE_SERVE,
    UnprotectedCode.TAILSCALE_SERVICE,
)


def has_proven_backup(fleet: Fleet, failover: FailoverPolicy, report: Report, now: float) -> bool:
    assert report.tailscale is not None
    path = report.tailscale.path
    # A restart also deletes a flannel device that is bound to Tailscale's interface.
    return not any(network.risks for network in report.pods) and all(
        _would_survive(fleet, failover, pair, path, now) for pair in _working_pairs(fleet, report, now)
    )


def may_fail_over(fleet: Fleet, failover: FailoverPolicy, situation: Situation, report: Report, now: float) -> bool:
    """Return whether the node's pairs would move to the backup by themselves."""
    is_automatic = failover.context(fleet, situation, now).settings.mode == "auto"
    pairs = _working_pairs(fleet, report, now)
    return all(is_automatic and failover.blocking_guard(fleet, situation, pair, now) is None for pair in pairs)


def _working_pairs(fleet: Fleet, report: Report, now: float) -> list[Pair]:
    assert report.tailscale is not None
    pairs = [pair for pair in fleet.pairs_of(report.node) if pair_answers(fleet, pair, report.tailscale.path, now)]
    of_cluster = any(not monitoring.is_witness_pair(fleet, pair) for pair in fleet.pairs_of(report.node))
    return [pair for pair in pairs if not (of_cluster and _carries_only_probes(fleet, pair))]


def _carries_only_probes(fleet: Fleet, pair: Pair) -> bool:
    return monitoring.is_witness_pair(fleet, pair) and not monitoring.has_traffic(fleet, pair)


def _would_survive(fleet: Fleet, failover: FailoverPolicy, pair: Pair, tailscale_path: str, now: float) -> bool:
    ends = [fleet.nodes[name] for name in pair if name in fleet.nodes]
    if any(end.report is None or end.report.unprotected is None for end in ends):
        return False
    if any(each.finding.code not in _NOT_AT_RISK for each in findings_for_pair(fleet, pair)):
        return False
    links = (failover.links.status(fleet, pair, path, now) for path in fleet.paths_of(pair) if path != tailscale_path)
    # One late reply makes a link suspect for a moment, and must not start the wait for the restart again.
    working = (link.path for link in links if link.proven or link.is_only_suspect)
    return any(not any(access.is_closed(end, path) for end in ends) for path in working)

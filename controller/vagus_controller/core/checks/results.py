"""Follows the nodes' results, and decides which of them say something about their service."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from typing import Final, TypeVar

from vagus_controller.core.checks.evidence import FailedRun, SeenCertificate, failing_together, sharing
from vagus_controller.core.checks.hosts import find_host
from vagus_controller.core.checks.reach import Neighbours, Reach, has_route, reach_of
from vagus_controller.core.checks.runners import RunningCheck
from vagus_controller.core.checks.status import CheckState
from vagus_controller.core.fleet.fleet import Fleet
from vagus_faults.check_results import NO_ANSWER, CheckNote, is_evidence, is_unreachable
from vagus_protocol import checks
from vagus_protocol.health import CERTIFICATE_NOTICE_S
from vagus_protocol.messages import CheckFailure, Report, Service

# Seconds after the end of an outage of DNS or the line until each check has run again.
_NEXT_RUN_S: Final = checks.INTERVAL_S + 2 * checks.TIMEOUT_S
_DNS_PORT: Final = 53
_T = TypeVar("_T")


class NodeResults:
    """The results of one node by the check's ID."""

    def __init__(self) -> None:
        self.failed: dict[str, FailedRun] = {}
        # When each check that has failed began to pass again.
        self.recovered_at: dict[str, float] = {}
        self.certificates: dict[str, SeenCertificate] = {}
        # The failures that say nothing about the service, each with the reason and when that last applied.
        self.blind: dict[str, tuple[CheckState, float]] = {}
        # The failures and certificates that were current a moment ago, and when. The checks of one device run at
        # different moments, and their common title must not shrink while they recover one by one.
        self.recent_failures: dict[str, tuple[FailedRun, float]] = {}
        self.recent_certificates: dict[str, tuple[SeenCertificate, float]] = {}


class FleetResults:
    def __init__(self, fleet: Fleet, is_in_cluster: Callable[[str], bool]) -> None:
        self._fleet = fleet
        self._is_in_cluster = is_in_cluster
        self.by_node: dict[str, NodeResults] = {}

    def observe(
        self, report: Report, results: Mapping[str, Service], running: Mapping[str, RunningCheck], now: float
    ) -> None:
        """`results` holds the node's results by ID, without those that it gives as a second node."""
        node, own, neighbours = report.node, NodeResults(), Neighbours(self._fleet)
        before = self.by_node.pop(node, own)
        for key, result in results.items():
            check = running.get(key) if result.order else None
            if result.certificate_expires_s is not None:
                lifetime_s, ends_at = result.certificate_lifetime_s, now + result.certificate_expires_s
                own.certificates[key] = SeenCertificate(result.name, lifetime_s, ends_at)
            if result.ok:
                if key in before.failed or key in before.recovered_at:
                    own.recovered_at[key] = before.recovered_at.get(key, now)
                continue
            target = checks.parse_target(check.order.target if check else result.target)
            name, port = ("", 0) if isinstance(target, checks.InvalidCheck) else (target.host, target.port)
            if reason := self._find_blindness(report, result, check, name, neighbours, now):
                own.blind[key] = reason, now
            elif key in before.blind and now - before.blind[key][1] < _NEXT_RUN_S:
                own.blind[key] = before.blind[key]
            else:
                host = result.peer or find_host(self._fleet, result.address, node) or find_host(self._fleet, name, node)
                since = before.failed[key].since if key in before.failed else now
                place = self._fleet.homes.of(node) or node
                own.failed[key] = FailedRun(result.name, node, place, host, port, result, since)
        expiring = {key: each for key, each in own.certificates.items() if _is_expiring(each, now)}
        own.recent_failures = _with_recent(own.failed, before.recent_failures, results, now)
        own.recent_certificates = _with_recent(expiring, before.recent_certificates, results, now)
        if results:
            self.by_node[node] = own

    def _find_blindness(
        self, report: Report, result: Service, check: RunningCheck | None, name: str, neighbours: Neighbours, now: float
    ) -> CheckState | None:
        node, is_lookup = report.node, result.failure == CheckFailure.NO_ADDRESS
        is_outside = not result.peer and reach_of(result.address or name) is Reach.INTERNET
        line, is_unanswered = self._fleet.line, is_lookup or result.failure in NO_ANSWER
        # Without the line, a name server in the LAN cannot look up outside names either.
        is_query = check is not None and check.order.target.lower().startswith("dns://")
        is_query_stuck = is_query and result.failure in (CheckFailure.NO_RECORD, CheckFailure.TIMEOUT)
        if (is_query_stuck or (is_outside and is_unanswered)) and (line.explains_failures(now) or line.is_in_doubt):
            return CheckState.NO_LINE
        if is_lookup and report.dns is False:
            return CheckState.NO_DNS
        if check is not None and node != check.usual and node not in check.passed_from:
            # From another home, even a public name may lead into the home that has just gone dark.
            is_near = node in neighbours.of(check.usual)
            if not is_near and (is_unanswered or reach_of(result.address or name) is Reach.LAN):
                return CheckState.OUT_OF_REACH
            if result.address and result.failure in NO_ANSWER and not has_route(self._fleet, node, result.address):
                return CheckState.OUT_OF_REACH
        return None

    def notes(
        self, report: Report, running: Mapping[str, RunningCheck], nodes: list[str], now: float
    ) -> dict[str, CheckNote]:
        """Describe the failures and certificates in a report. `nodes` are those whose results are current."""
        if (own := self.by_node.get(report.node)) is None:
            return {}
        current = [self.by_node[node] for node in nodes]
        runs = [run for each in current for run, _ in each.recent_failures.values()]
        certificates = [certificate for each in current for certificate, _ in each.recent_certificates.values()]
        notes = {
            key: CheckNote(same_certificate=sharing(certificate, certificates))
            for key, certificate in own.certificates.items()
            if _is_expiring(certificate, now)
        }
        for key, run in own.failed.items():
            check = running.get(key) if run.result.order else None
            second = self._second_result(check) if check else None
            # A failure from a second node holds until the next second node has a result.
            if check and (check.second_failed_at > -math.inf if second is None else not second.ok):
                check.second_failed_at = now
            # When a service recovers, the second node may notice it first.
            is_passing = check is not None and now - check.second_failed_at >= _NEXT_RUN_S
            notes[key] = notes.get(key, CheckNote())._replace(
                is_critical=check is not None and check.options.critical,
                second=check.second if check and second else "",
                passes_second=second is not None and is_passing,
                address=run.result.address,
                group=run.group,
                together=failing_together(run, runs),
                is_cut_off=is_unreachable(report, run.host),
                is_in_cluster=self._is_in_cluster(run.host),
                is_name_server=run.port == _DNS_PORT and reach_of(run.result.address) is not Reach.INTERNET,
            )
        return notes

    def _second_result(self, check: RunningCheck) -> Service | None:
        state = self._fleet.nodes.get(check.second)
        results = state.report.services if state is not None and state.report is not None else ()
        return next((each for each in results if each.order == check.revision and is_evidence(each)), None)


def _is_expiring(certificate: SeenCertificate, now: float) -> bool:
    """The margin covers a wrong clock on the node."""
    return certificate.ends_at - now < 2 * CERTIFICATE_NOTICE_S


def _with_recent(
    present: Mapping[str, _T], earlier: Mapping[str, tuple[_T, float]], existing: Collection[str], now: float
) -> dict[str, tuple[_T, float]]:
    recent = {key: each for key, each in earlier.items() if key in existing and now - each[1] < _NEXT_RUN_S}
    return recent | {key: (each, now) for key, each in present.items()}

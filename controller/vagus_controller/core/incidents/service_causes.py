"""The rules by which another trouble explains a fault of a service check. `find_causes` applies them.

- The target does not answer, because its node is silent or cut off from the node that runs the check.
- The target is on a node of the cluster, and began to fail when etcd lost its quorum.
- The check is named after a Kubernetes Service that lost its last ready pod at the same time.
- Checks that began to fail together at one device, one port or one name server follow the first of them.
- Checks that find the same certificate follow the first of them.
- Nobody runs a check, because its node is silent.
- DNS fails, because a checked name server is down.

Causes on the target's own machine, such as a failed container, are in the `explains` column of the table of faults.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from vagus_controller.core.assessment.rating import NOT_REPORTING
from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.incidents.scopes import Because, Trouble
from vagus_controller.core.incidents.situation import FaultSituation
from vagus_faults.check_names import check_name, is_checked_by
from vagus_faults.check_results import NO_ANSWER, TOGETHER_S, FailingCheck
from vagus_faults.specs.kubernetes_services import UNREADY_SERVICE
from vagus_faults.specs.network import DnsFailure
from vagus_faults.specs.service_checks import ExpiringHttpsCertificate, UnwatchedChecks
from vagus_protocol.messages import CheckFailure

# Seconds that a check gets to pass after its cause has ended: two minutes for the service to start, and the time until
# its fault ends.
RECOVERY_S: Final = 270.0
# Seconds that a check gets to pass after the first check of its group has ended.
COMPANION_S: Final = 90.0
# A check may fail this many seconds before a lost quorum is confirmed, or after it, and still be its consequence.
_BEFORE_QUORUM_S, _AFTER_QUORUM_S = 60.0, 600.0


def explanations(situation: FaultSituation, trouble: Trouble) -> Iterator[tuple[Trouble, Because]]:
    """Yield the failures beyond the target's machine that explain `trouble`."""
    facts = _facts(trouble)
    if isinstance(facts, UnwatchedChecks):
        yield from ((node, "silent node") for node in situation.of_nodes("liveness", [facts.node]))
    elif isinstance(facts, DnsFailure):
        servers = (each for each, check in _failing_checks(situation) if check.note.is_name_server)
        yield from ((each, "machine fault") for each in servers if _began_together(each, trouble))
    elif isinstance(facts, FailingCheck):
        if facts.failure in (*NO_ANSWER, CheckFailure.NO_ADDRESS):
            nodes = situation.of_nodes("liveness", [facts.host])
            yield from ((node, "silent node") for node in nodes if node.state in NOT_REPORTING)
            pair = min(facts.source, facts.host), max(facts.source, facts.host)
            links = situation.links_of([pair] if facts.note.is_cut_off else [])
            yield from ((link, "bad path") for link in links if link.state in UNUSABLE)
        services = (each for each in situation.troubles.values() if _is_service_of(each, facts))
        yield from ((each, "machine fault") for each in services if _began_together(each, trouble))
        for quorum in situation.of_nodes("quorum", [situation.fleet.config.fleet] if facts.note.is_in_cluster else []):
            later_s = trouble.started_at - quorum.rated.verdict.since
            if quorum.state == "lost" and -_BEFORE_QUORUM_S <= later_s <= _AFTER_QUORUM_S:
                yield quorum, ""


def companions(situation: FaultSituation, trouble: Trouble) -> Iterator[tuple[Trouble, Because]]:
    """Yield the earlier faults of other checks that have the same cause as `trouble`, the first one first."""
    facts = _facts(trouble)
    same: list[Trouble] = []
    if isinstance(facts, FailingCheck) and facts.note.group:
        group = (each for each, check in _failing_checks(situation) if _is_alike(check, facts))
        same = [each for each in group if _began_together(each, trouble)]
    elif isinstance(facts, ExpiringHttpsCertificate) and (names := set(facts.note.same_certificate)):
        same = [
            each
            for each in situation.troubles.values()
            if isinstance(other := _facts(each), ExpiringHttpsCertificate) and names & set(other.note.same_certificate)
        ]
    for each in sorted(same, key=lambda each: (not situation.is_root(each), each.started_at, each.key)):
        if each is trouble:
            return
        yield each, ""


def _is_service_of(trouble: Trouble, check: FailingCheck) -> bool:
    fault = trouble.fault if trouble.state == UNREADY_SERVICE else None
    return fault is not None and is_checked_by(fault.subject, check_name(check.name))


def _is_alike(a: FailingCheck, b: FailingCheck) -> bool:
    return (a.note.group, a.note.passes_second) == (b.note.group, b.note.passes_second)


def _began_together(a: Trouble, b: Trouble) -> bool:
    return abs(a.started_at - b.started_at) <= TOGETHER_S


def _failing_checks(situation: FaultSituation) -> Iterator[tuple[Trouble, FailingCheck]]:
    return ((each, facts) for each in situation.troubles.values() if isinstance(facts := _facts(each), FailingCheck))


def _facts(trouble: Trouble) -> object:
    return trouble.fault.facts if trouble.fault is not None else None

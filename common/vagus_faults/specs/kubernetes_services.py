"""Checks that each Kubernetes Service has a ready pod. One of the nodes that read the API server lists the fault."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from shlex import quote
from typing import Any, Final, NamedTuple

from vagus_faults.check_names import check_name, is_checked_by, named
from vagus_faults.observation import Observation
from vagus_faults.spec import LASTING, F, FaultSpec, Timing
from vagus_protocol.health import service_digest
from vagus_protocol.labels import node_labels
from vagus_protocol.messages import UnreadyService
from vagus_protocol.phrases import count, join_limited

UNREADY_SERVICE: Final = "unready-service"
SERVICE_PREFIX: Final = "k8s:"
_ALL_SERVICES: Final = "kubernetes-services"
# A Pi needs minutes to pull an image and start the pod, or to restart its API server.
_TIMING: Final = Timing(hold_s=300.0)


class UnwatchedServices(NamedTuple):
    error: str
    is_overflow: bool


def _held_here(seen: Observation, code: str, found: Mapping[str, F]) -> Iterator[tuple[str, F]]:
    faults = seen.fleet.cluster_faults
    held = {subject for subject in found if seen.is_open(code, subject)}
    # The page's Ignore names the node that had the fault, so that node takes it again.
    ignored = {subject for subject in found if seen.around.reads_kubernetes and seen.rules.ignores(subject, [code])}
    faults.record(code, seen.node, held | ignored, ignored)
    if found and seen.around.reads_kubernetes:
        held |= ignored | faults.claim(code, seen.node, found, seen.now)
    return ((subject, found[subject]) for subject in sorted(held))


def _unready(seen: Observation) -> Iterator[tuple[str, UnreadyService]]:
    found = {SERVICE_PREFIX + service.name: service for service in seen.around.unready_services or ()}
    return _held_here(seen, UNREADY_SERVICE, found)


def _unwatched(seen: Observation) -> Iterator[tuple[str, UnwatchedServices]]:
    error, is_overflow = seen.around.services_error, bool(seen.around.unready_services)
    return _held_here(seen, "blind-spot", {_ALL_SERVICES: UnwatchedServices(error, is_overflow)} if error else {})


def _is_incomplete(seen: Observation, _subject: str) -> bool:
    return seen.around.unready_services is None or bool(seen.around.services_error)


def _is_undecided(seen: Observation, subject: str) -> bool:
    digest = service_digest(subject.removeprefix(SERVICE_PREFIX))
    return _is_incomplete(seen, subject) or digest in seen.around.undecided_services


def _has_no_pods(seen: Observation, subject: str) -> bool:
    name, serving = subject.removeprefix(SERVICE_PREFIX), seen.around.serving_services
    if serving is None or service_digest(name) in serving or _is_undecided(seen, subject):
        return False
    return all(service.name != name for service in seen.around.unready_services or ())


def _hold_if_checked(seen: Observation, subject: str) -> float | None:
    """The owner would hear of the failing check by then anyway, and the Service is its cause."""
    checks = map(check_name, seen.fleet.checks.failing_names(seen.now))
    return LASTING.hold_s if any(is_checked_by(subject, check) for check in checks) else None


def hold_for_service(seen: Observation, check: str) -> float | None:
    """Return a longer hold time for a check whose Service is about to be reported, so that both share one alert."""
    subjects = (SERVICE_PREFIX + service.name for service in seen.around.unready_services or ())
    own = (subject for subject in subjects if is_checked_by(subject, named(check)))
    is_coming = any(not any(seen.fleet.holders(UNREADY_SERVICE, subject)) for subject in own)
    return 2 * LASTING.hold_s if is_coming else None


def _detail(service: UnreadyService) -> str:
    if not service.pods:
        return "its pods are Pending or were scaled to zero. The agent cannot list the pods to tell which"
    where = (
        f", only on Nodes that are not Ready: {join_limited(node_labels(service.lost_nodes))}"
        if service.lost_nodes
        else ""
    )
    return f"it has {count(service.pods, 'pod')}{where}"


SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        code=UNREADY_SERVICE,
        find=_unready,
        facts=UnreadyService,
        is_hidden=_is_undecided,
        is_removed=_has_no_pods,
        timing=_TIMING,
        shorter_hold=_hold_if_checked,
        title="{subject} has no ready pod",
        recovery="{subject} has a ready pod again",
        detail=_detail,
        impact="connections to it fail",
        remedy=lambda service: (
            f"run `sudo kubectl get pods -o wide -n {quote(service.name.partition('/')[0])}` on a server"
        ),
        is_remedy_local=False,
        can_be_harmless=True,
    ),
    FaultSpec(
        code="blind-spot",
        find=_unwatched,
        facts=UnwatchedServices,
        fixed_subject=_ALL_SERVICES,
        is_hidden=_is_incomplete,
        timing=_TIMING,
        title="vagus cannot watch all Kubernetes Services",
        recovery="vagus can watch the Kubernetes Services again",
        detail=lambda services: services.error,
        impact="a failed Service may go unnoticed",
        remedy=lambda services: (
            "fix or delete the Services that have no ready pod"
            if services.is_overflow
            else "check that the agent's kubeconfig may list EndpointSlices; see docs/reference/cluster.md"
        ),
        is_remedy_local=False,
        can_be_harmless=True,
        has_reminders=False,
    ),
)

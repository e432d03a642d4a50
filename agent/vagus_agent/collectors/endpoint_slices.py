"""Finds the Kubernetes Services that should have a ready pod, but have none.

A pod without an address is in no EndpointSlice, so a Service whose pod stays Pending looks like one that was scaled to
zero. Only the list of Pending pods tells them apart.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct

from vagus_protocol.health import service_digest
from vagus_protocol.messages import MAX_SERVICE_NODES, MAX_UNREADY_SERVICES, Kubernetes, UnreadyService

_SERVICE_LABEL: Final = "kubernetes.io/service-name"
_MANAGER_LABEL: Final = "endpointslice.kubernetes.io/managed-by"
# Writes the slices of the Services that have a selector.
_SELECTOR_MANAGER: Final = "endpointslice-controller.k8s.io"

# Maps each Service to its Pending pods, and each pod to its Node, or to "" if it is not scheduled.
PendingPods = Mapping[str, Mapping[str, str]]


class _NamespacedMeta(Struct, rename="camel"):
    name: str = ""
    namespace: str = ""
    labels: dict[str, str] = {}
    deletion_timestamp: str | None = None


class _EndpointConditions(Struct, frozen=True):
    ready: bool | None = None
    # Unlike `ready`, this is the pod's real state even if the Service has `publishNotReadyAddresses`.
    serving: bool | None = None
    terminating: bool | None = None


class _EndpointTarget(Struct, frozen=True):
    kind: str = ""
    name: str = ""


class _SliceEndpoint(Struct, rename="camel"):
    conditions: _EndpointConditions = _EndpointConditions()
    target_ref: _EndpointTarget = _EndpointTarget()
    node_name: str = ""


class EndpointSlice(Struct):
    metadata: _NamespacedMeta
    endpoints: list[_SliceEndpoint] | None = None


class _PodSpec(Struct, frozen=True, rename="camel"):
    node_name: str = ""


class ApiPod(Struct):
    metadata: _NamespacedMeta
    spec: _PodSpec = _PodSpec()


class _ServiceSpec(Struct, frozen=True):
    selector: dict[str, str] | None = None


class ApiService(Struct):
    metadata: _NamespacedMeta
    spec: _ServiceSpec


def match_pending(services: Iterable[ApiService], pods: Sequence[ApiPod]) -> PendingPods:
    return {
        _full_name(service.metadata.namespace, service.metadata.name): {
            pod.metadata.name: pod.spec.node_name
            for pod in pods
            if pod.metadata.namespace == service.metadata.namespace
            and not pod.metadata.deletion_timestamp
            and selector.items() <= pod.metadata.labels.items()
        }
        for service in services
        if (selector := service.spec.selector)
    }


def find_unready(
    slices: Iterable[EndpointSlice], lost_nodes: Collection[str], pending: PendingPods | None = None
) -> list[UnreadyService]:
    """`lost_nodes` names the Nodes that are not Ready.

    If the Pending pods are unknown, the result includes each Service without endpoints, with 0 pods.
    """
    found = []
    for name, endpoints in sorted(_by_service(slices).items()):
        # A terminating pod was stopped on purpose, unless Kubernetes has evicted it from a lost Node.
        pods = {
            each.target_ref.name: each.node_name
            for each in endpoints
            if each.target_ref.kind == "Pod" and (not each.conditions.terminating or each.node_name in lost_nodes)
        }
        pods |= (pending or {}).get(name, {})
        if not any(map(_serves, endpoints)) and (pods or (pending is None and not endpoints)):
            nodes = set(pods.values()) - {""}
            lost = sorted(nodes)[:MAX_SERVICE_NODES] if nodes.issubset(lost_nodes) else ()
            found.append(UnreadyService(name=name, pods=len(pods), lost_nodes=tuple(lost)))
    return found


def all_have_addresses(slices: Iterable[EndpointSlice]) -> bool:
    """Return whether every Service lists a pod that serves or is meant to, so that Pending pods do not matter."""
    return all(
        any(_serves(each) or not each.conditions.terminating for each in endpoints)
        for endpoints in _by_service(slices).values()
    )


class ServiceWatch:
    """Turns readings of the cluster into the fields of `Kubernetes` that describe its Services."""

    def __init__(self) -> None:
        # The Services that had pods in the last reading. While the Pending pods are unknown, a Service stays here.
        self._had_pods: set[str] = set()

    def update(
        self, slices: Sequence[EndpointSlice], lost_nodes: Collection[str], pending: PendingPods | None
    ) -> Kubernetes:
        services = _by_service(slices)
        # Many clusters have Services that never get a pod, so an empty one counts only if it has lost its pods.
        unready = [
            each for each in find_unready(slices, lost_nodes, pending) if each.pods or each.name in self._had_pods
        ]
        serving = {name for name, endpoints in services.items() if any(map(_serves, endpoints))}
        failing = {each.name for each in unready}
        has_pods = failing | {name for name, endpoints in services.items() if endpoints}
        # Pods that have just vanished may be replaced by the next reading.
        undecided = (has_pods | self._had_pods | (set(services) if pending is None else set())) - serving - failing
        self._had_pods = has_pods
        overflow = f"{len(unready)} Services have no ready pod, and a report has room for {MAX_UNREADY_SERVICES}"
        return Kubernetes(
            unready=tuple(unready[:MAX_UNREADY_SERVICES]),
            services_error=overflow if len(unready) > MAX_UNREADY_SERVICES else "",
            serving=tuple(sorted(map(service_digest, serving))),
            undecided=tuple(sorted(map(service_digest, undecided))),
        )


def _by_service(slices: Iterable[EndpointSlice]) -> dict[str, list[_SliceEndpoint]]:
    """A Service can have several slices that list the same pod. One without a selector may be empty on purpose."""
    services: defaultdict[str, list[_SliceEndpoint]] = defaultdict(list)
    for each in slices:
        labels = each.metadata.labels
        has_selector = labels.get(_MANAGER_LABEL, _SELECTOR_MANAGER) == _SELECTOR_MANAGER
        if (label := labels.get(_SERVICE_LABEL)) and (each.endpoints or has_selector):
            services[_full_name(each.metadata.namespace, label)] += each.endpoints or ()
    return services


def _serves(endpoint: _SliceEndpoint) -> bool:
    state = endpoint.conditions
    return (state.ready if state.serving is None else state.serving) is not False


def _full_name(namespace: str, name: str) -> str:
    return f"{namespace[:63]}/{name[:63]}"

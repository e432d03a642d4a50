"""Finds the Kubernetes Services that have pods, but no ready one, from their EndpointSlices."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final

from msgspec import Struct

from vagus_protocol.messages import MAX_SERVICE_NODES, UnreadyService

_SERVICE_LABEL: Final = "kubernetes.io/service-name"


class _SliceMeta(Struct):
    namespace: str = ""
    labels: dict[str, str] = {}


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
    metadata: _SliceMeta
    endpoints: list[_SliceEndpoint] | None = None


def find_unready(slices: Iterable[EndpointSlice], lost_nodes: Collection[str]) -> list[UnreadyService]:
    """`lost_nodes` names the Nodes that are not Ready. A Service can have several slices that list the same pod."""
    served: set[str] = set()
    # For each Service, the Node of each pod that is not ready.
    waiting: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for each in slices:
        if not (label := each.metadata.labels.get(_SERVICE_LABEL)):
            continue
        name = f"{each.metadata.namespace[:63]}/{label[:63]}"
        for endpoint in each.endpoints or ():
            state = endpoint.conditions
            if (state.ready if state.serving is None else state.serving) is not False:
                served.add(name)
            # A terminating pod was stopped on purpose, unless Kubernetes has evicted it from a lost Node.
            elif endpoint.target_ref.kind == "Pod" and (not state.terminating or endpoint.node_name in lost_nodes):
                waiting[name][endpoint.target_ref.name] = endpoint.node_name
    found = []
    for name in sorted(waiting.keys() - served):
        nodes = set(waiting[name].values())
        lost = sorted(nodes)[:MAX_SERVICE_NODES] if nodes.issubset(lost_nodes) else ()
        found.append(UnreadyService(name=name, pods=len(waiting[name]), lost_nodes=tuple(lost)))
    return found

"""Builds the view that compares the Kubernetes Nodes with what vagus knows about the same machines."""

from __future__ import annotations

from typing import Final, Literal

from vagus_controller.core.detect.kubernetes import text
from vagus_controller.core.state import ControllerState
from vagus_controller.models.records import SEVERITY_ORDER, Severity
from vagus_controller.models.survival import KubernetesNodeView, KubernetesView, RiskView

_STATUS: Final[dict[bool | None, Literal["Ready", "NotReady", "Unknown"]]] = {
    True: "Ready",
    False: "NotReady",
    None: "Unknown",
}


def kubernetes_view(engine: ControllerState) -> KubernetesView:
    cluster = engine.cluster
    nodes = tuple(_node(engine, name) for name in cluster.nodes)
    errors = tuple(f"{name}: {error}" for name, error in cluster.errors.items())
    if cluster.current:
        summary = text.summary(sum(each.status == "Ready" for each in nodes), len(nodes), cluster.differences)
        severity = max((each.severity for each in nodes), key=SEVERITY_ORDER.index, default=Severity.OK)
    elif nodes or errors:
        summary, severity = text.unreadable(len(nodes)), Severity.WARNING
    else:
        summary, severity = text.NOT_READ, Severity.INFO
    return KubernetesView(summary=summary, severity=severity, current=cluster.current, nodes=nodes, errors=errors)


def _node(engine: ControllerState, name: str) -> KubernetesNodeView:
    node, verdict = engine.cluster.nodes[name], engine.liveness.verdicts.get(name)
    liveness = verdict.state if verdict is not None else ""
    differences = tuple(
        RiskView(code=each.kind, severity=each.severity, text=f"{text.describe(each)}.", remedy=text.remedy(each))
        for each in engine.cluster.differences
        if each.node == name
    )
    plain = Severity.OK if node.ready else Severity.WARNING
    return KubernetesNodeView(
        name=node.name,
        status=_STATUS[node.ready],
        node=name if verdict is not None else "",
        liveness=liveness,
        seen=text.seen(liveness),
        addresses=node.addresses,
        pod_networks=node.pod_networks,
        severity=max((plain, *(each.severity for each in differences)), key=SEVERITY_ORDER.index),
        differences=differences,
    )

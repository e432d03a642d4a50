"""Text about disagreements between Kubernetes and vagus, and their remedies."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from vagus_controller.core.detect.kubernetes.facts import Difference, DifferenceKind
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import count, join_limited
from vagus_controller.models.records import Severity

NOT_READ: Final = (
    "vagus is not connected to Kubernetes, which is optional. To connect it, run `vagus-agent example k3s.conf` "
    "(or `kubeadm.conf`) on a Kubernetes server node. Save the output in /etc/systemd/system/vagus-agent.service.d/, "
    "then reload systemd and restart the agent."
)
# Maps each kind of disagreement with Kubernetes to text templates for its description and its remedy.
_TEMPLATES: Final = {
    DifferenceKind.UNREACHABLE: (
        "{node} is Ready in Kubernetes, but {subjects} cannot reach it",
        "Run `sudo vagusctl why {name}` to see which paths are down.",
    ),
    DifferenceKind.PODS_UNREACHABLE: (
        "Pods on {node} cannot reach those on {subjects}",
        "Run `sudo vagus-agent doctor` on {node}.",
    ),
    DifferenceKind.MISSING_ROUTE: (
        "{node} has lost its route to the pods on {subjects}",
        "Restart k3s or flannel on {node} to restore its routes.",
    ),
    DifferenceKind.NOT_READY: (
        "{node} is reachable, but not Ready in Kubernetes",
        "Check the kubelet on {node}: `sudo journalctl -u k3s -u k3s-agent -u kubelet`.",
    ),
    DifferenceKind.STALE_ROUTE: (
        "{node} still routes {subjects}, which belongs to no Node",
        "Restart k3s or flannel on {node} to remove the route.",
    ),
    DifferenceKind.UNPROTECTED: (
        "Kubernetes reaches {node} at {subjects}, which does not fail over",
        "Add that address to `addresses` in its agent.toml, then run `sudo vagus-agent setup` there.",
    ),
    DifferenceKind.NO_AGENT: (
        "Node {node} has no agent, so its traffic does not fail over",
        "On the controller, run `sudo vagusctl nodes add {name}`, or delete the Node if the machine is gone.",
    ),
}
_DOWN: Final = (
    "{node} is Ready in Kubernetes, but no node can reach it",
    "Check its power and internet connection. Kubernetes needs about a minute to notice, and keeps sending it traffic.",
)
# The short label that a node gets on the fleet page when Kubernetes and vagus disagree about it. `UNREACHABLE` is
# omitted, because the page already shows unreachable nodes.
LABEL: Final = {
    DifferenceKind.PODS_UNREACHABLE: "Pods cut off",
    DifferenceKind.MISSING_ROUTE: "Pods cut off",
    DifferenceKind.NOT_READY: "NotReady",
    DifferenceKind.STALE_ROUTE: "Stale route",
    DifferenceKind.UNPROTECTED: "Unprotected",
}
_SEEN: Final = {"": "no agent", "fresh": "reachable", "late": "reachable", "offline": "agent stopped"}


def _render(difference: Difference, index: int) -> str:
    down = difference.kind is DifferenceKind.UNREACHABLE and not difference.subjects
    template = (_DOWN if down else _TEMPLATES[difference.kind])[index]
    return template.format(
        name=difference.node, node=node_label(difference.node), subjects=join_limited(node_labels(difference.subjects))
    )


def describe(difference: Difference) -> str:
    return _render(difference, 0)


def remedy(difference: Difference) -> str:
    return _render(difference, 1)


def event(difference: Difference, *, began: bool) -> tuple[str, Severity]:
    if began:
        return describe(difference), difference.severity
    return f"No longer true: {describe(difference)}", Severity.INFO


def seen(liveness: str) -> str:
    return _SEEN.get(liveness, liveness)


def summary(ready: int, nodes: int, differences: Sequence[Difference]) -> str:
    differ = len({each.node for each in differences})
    verdict = f"vagus finds a problem with {differ}" if differ else "vagus agrees"
    return f"Kubernetes has {count(nodes, 'Node')}, {ready} Ready; {verdict}."


def unreadable(nodes: int) -> str:
    return "The cluster's Nodes cannot be read" + ("; this is the last known list." if nodes else ".")

"""The response types of GET /api/v1/survival, /api/v1/nodes/NAME/may-reboot and /api/v1/kubernetes."""

from __future__ import annotations

from typing import Final, Literal

from vagus_controller.models.records import Severity, View

NO_PODS: Final = (
    "This forecast does not cover pods, because vagus has found no supported pod network. It supports flannel with "
    "vxlan or WireGuard, and k3s with --vpn-auth."
)
NO_ETCD: Final = "Quorum is not counted: no agent monitors an etcd member."
# The page and vagusctl leave these notes out for a fleet that has neither etcd nor Kubernetes.
CLUSTER_NOTES: Final = (NO_PODS, NO_ETCD)
# The code of the one reason against a reboot that no wait can end.
TOO_FEW_MEMBERS: Final = "too-few-members"
# The longest wait for the reports that confirm a reboot, in seconds. It covers two reports of a calm node.
CONFIRM_REBOOT_S: Final = 25.0


class RiskView(View, frozen=True, kw_only=True):
    """A current problem or a predicted loss, with its remedy.

    `code` is a stable identifier for scripts. `pairs` lists the affected pairs.
    """

    code: str
    severity: Severity
    text: str
    remedy: str
    pairs: tuple[str, ...] = ()


class RemainingView(View, frozen=True, kw_only=True):
    """How much would keep working after a failure: `left` out of `total`. `text` is the same in readable form."""

    left: int
    total: int
    severity: Severity
    text: str


class ScenarioView(View, frozen=True, kw_only=True):
    """The predicted result of one failure.

    `kind` is what fails: a primary path in the whole fleet, one host, or a site with all its `nodes`.

    The counts cover the nodes that remain. `pairs` counts the pairs that stay connected. `pods` counts the pairs whose
    pods can still reach each other, and is None if vagus knows of no pod network. `quorum` counts etcd's voters, and is
    None if vagus knows of no etcd. `controlled` is true if a controller and the broker would still be running.
    """

    kind: Literal["path", "host", "site"]
    name: str
    title: str
    nodes: tuple[str, ...]
    answer: Literal["yes", "partly", "no", "unknown"]
    severity: Severity
    verdict: str
    pairs: RemainingView
    pods: RemainingView | None
    quorum: RemainingView | None
    quorum_kept: bool | None
    controlled: bool
    lost_pairs: tuple[str, ...]
    lost_pod_pairs: tuple[str, ...]
    risks: tuple[RiskView, ...]


class SurvivalView(View, frozen=True, kw_only=True):
    """The forecast of which single failures the fleet would survive.

    Each scenario predicts one failure. `answer` is whether the fleet would survive the worst of these failures. `notes`
    lists what the forecast leaves out or assumes.
    """

    answer: Literal["yes", "partly", "no", "unknown"]
    severity: Severity
    summary: str
    scenarios: tuple[ScenarioView, ...] = ()
    notes: tuple[str, ...] = ()


class RebootReason(View, frozen=True, kw_only=True):
    """Why a node may not go down. `code` is a stable identifier for scripts."""

    code: str
    text: str


class RebootView(View, frozen=True, kw_only=True):
    """Whether a node may go down now. Only "yes" allows that; "unknown" means that vagus cannot see enough.

    `notes` says what stops while the node is down. `not_ready` is "" if the node itself is fully up: its agent
    reports, its etcd member serves reads, and its Kubernetes Node is Ready. Otherwise it says what is missing.
    """

    node: str
    answer: Literal["yes", "no", "unknown"]
    reasons: tuple[RebootReason, ...]
    notes: tuple[str, ...]
    not_ready: str


class KubernetesNodeView(View, frozen=True, kw_only=True):
    """A Kubernetes Node as vagus sees it.

    `node` and `liveness` are the name and state of the vagus agent on that machine. Both are "" if there is no agent.
    """

    name: str
    status: Literal["Ready", "NotReady", "Unknown"]
    node: str
    liveness: str
    # The value of `liveness` in readable form.
    seen: str
    addresses: tuple[str, ...]
    pod_networks: tuple[str, ...]
    severity: Severity
    differences: tuple[RiskView, ...]


class KubernetesView(View, frozen=True, kw_only=True):
    """The cluster's Kubernetes Nodes, compared with what vagus knows about them.

    `current` is false while no agent can read the Nodes; `nodes` then holds the last known list, and `errors` gives the
    reasons.
    """

    summary: str
    severity: Severity
    current: bool
    nodes: tuple[KubernetesNodeView, ...] = ()
    errors: tuple[str, ...] = ()

"""What GET /api/v1/survival and /api/v1/kubernetes return."""

from __future__ import annotations

from typing import Literal

from vagus_controller.records import Severity, View


class RiskView(View, frozen=True, kw_only=True):
    """Something that would be lost or is wrong, and what to do. `code` is stable; `pairs`: those that it is about."""

    code: str
    severity: Severity
    text: str
    remedy: str
    pairs: tuple[str, ...] = ()


class RemainingView(View, frozen=True, kw_only=True):
    """`left` of `total` would remain. `text`: the same for people."""

    left: int
    total: int
    severity: Severity
    text: str


class ScenarioView(View, frozen=True, kw_only=True):
    """One failure: of a primary path everywhere, of a host, or of a site with all its `nodes`. `pairs` and `pods`
    count the pairs of the other nodes, `quorum` counts etcd's voters. None: the fleet has no such thing that vagus
    knows of. `controlled`: a controller and the broker would remain."""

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
    """`answer`: the worst of the scenarios'. `notes`: what the answer leaves out or assumes."""

    answer: Literal["yes", "partly", "no", "unknown"]
    severity: Severity
    summary: str
    scenarios: tuple[ScenarioView, ...] = ()
    notes: tuple[str, ...] = ()


class KubernetesNodeView(View, frozen=True, kw_only=True):
    """`node` and `liveness`: its agent's name and state; "" without an agent."""

    name: str
    status: Literal["Ready", "NotReady", "Unknown"]
    node: str
    liveness: str
    # `liveness` for people.
    seen: str
    addresses: tuple[str, ...]
    pod_networks: tuple[str, ...]
    severity: Severity
    differences: tuple[RiskView, ...]


class KubernetesView(View, frozen=True, kw_only=True):
    """`current`: false while no agent can read the Nodes; `nodes` are then the last known. `errors`: why agents cannot
    read them."""

    summary: str
    severity: Severity
    current: bool
    nodes: tuple[KubernetesNodeView, ...] = ()
    errors: tuple[str, ...] = ()

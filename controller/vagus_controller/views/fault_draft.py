"""A line of the page's list of faults while it is being assembled, and the nodes that it concerns."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from vagus_controller.core.assessment.problem import FleetProblem
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.engine import Engine
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.models.records import FaultScope, IncidentBrief, Severity, worst
from vagus_controller.models.views import FaultKind, FaultView
from vagus_controller.views import faults_text as text


class FaultDraft(NamedTuple):
    """A fault while it is being assembled.

    `started_at` is a monotonic time. `cut_pairs` lists the pairs whose traffic is lost. `etcd` is text about etcd's
    state, to be appended to the fault's description.
    """

    kind: FaultKind
    problems: Sequence[FleetProblem]
    wording: text.FaultText
    scope: FaultScope = "fleet"
    targets: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    started_at: float | None = None
    path: str = ""
    pairs: int = 0
    hit_traffic: bool = False
    cut_pairs: Sequence[Pair] = ()
    etcd: str = ""
    # Set if the line stands for a whole incident, which then gives it its severity.
    incident: IncidentBrief | None = None
    # Each node's own advice, if several nodes share the line.
    advice_by_node: Mapping[str, str] = {}
    health_ids: tuple[str, ...] = ()

    @property
    def severity(self) -> Severity:
        if self.incident is not None:
            return self.incident.severity
        return worst((Severity.INFO, *(problem.severity for problem in self.problems)))


def with_ids(faults: Iterable[FaultView]) -> Iterator[FaultView]:
    """Identify each fault by its kind and its first subject. Faults that share both are numbered."""
    seen: Counter[str] = Counter()
    for fault in faults:
        subject = next(iter((*fault.health_ids, *fault.targets)), "")
        name = ":".join((fault.kind, fault.scope, subject, fault.path))
        seen[name] += 1
        yield replace(fault, id=f"{name}:{seen[name]}")


def gone_nodes(engine: Engine) -> set[str]:
    """Return the nodes that are down or offline. Dead links to these nodes do not indicate a network problem."""
    return {
        name
        for name, verdict in engine.liveness.verdicts.items()
        if verdict.state in (LivenessState.DOWN, LivenessState.OFFLINE)
    }


def members(engine: Engine, scope: str, targets: tuple[str, ...]) -> tuple[str, ...]:
    """Return the nodes that `targets` covers: the named nodes, or all nodes at the named sites.

    The result is empty unless `scope` is "node" or "site".
    """
    if scope == "site":
        return tuple(sorted(node for node in engine.fleet.nodes if engine.fleet.homes.of(node) in targets))
    return targets if scope == "node" else ()

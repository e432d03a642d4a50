"""Turns an incident's report into its entry in the account."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, TypeVar

from msgspec.structs import replace

from vagus_controller.core.assessment.kinds import SPECIAL_KINDS
from vagus_controller.core.assessment.places import MIN_SCOPE_SHARE
from vagus_controller.core.assessment.problem import PairTraffic
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.verdict import expired_keys
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents import account_text as text
from vagus_controller.core.incidents.impact_text import etcd_facts
from vagus_controller.core.incidents.remedy_text import remedy
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.core.incidents.shared import SharedFault, member_of
from vagus_controller.models.records import CauseView, FaultScope
from vagus_controller.models.views import FaultKind, FaultView

F = TypeVar("F", bound=FaultView)
# The API's kind of fault for each kind of problem, and for the states of a pair. "incident" stands for any other.
_KINDS: Final[dict[str, FaultKind]] = {
    **{kind: kind for kind in ("controller", "quorum", "liveness", "link", "load", "machine")},
    **{kind: row.shown_as for kind, row in SPECIAL_KINDS.items()},
    "stuck": "link",
    "needs-approval": "approval",
    "forwarding-cut": "move",
}


class Entry(FaultView, frozen=True, kw_only=True):
    """One cause in the account. `began` is a monotonic time, and `affected` holds the pairs whose state it explains."""

    began: float | None = None
    affected: frozenset[Pair] = frozenset()
    # What the fault has in common with the same fault on other nodes, if it is only about its nodes.
    shared: SharedFault | None = None
    # Whether traffic has moved or is lost, which could make etcd elect a leader.
    hit_traffic: bool = False


def with_ids(faults: Iterable[F]) -> Iterator[F]:
    """Identify each fault by its kind and its first subject. Faults that share both are numbered."""
    seen: Counter[str] = Counter()
    for fault in faults:
        subject = next(iter((*fault.health_ids, *fault.targets)), "")
        name = ":".join((fault.kind, fault.scope, subject, fault.path))
        seen[name] += 1
        yield replace(fault, id=f"{name}:{seen[name]}")


def place_of(cause: CauseView) -> tuple[FaultScope, tuple[str, ...]]:
    if cause.scope == "apart":
        return ("node", tuple(cause.target.split(","))) if cause.kind == "liveness" else ("fleet", ())
    return cause.scope, () if cause.scope == "fleet" else (cause.target,)


def members(fleet: Fleet, scope: str, targets: tuple[str, ...]) -> tuple[str, ...]:
    """Return the named nodes, or all nodes at the named sites. Other scopes have no members."""
    if scope == "site":
        return tuple(sorted(node for node in fleet.nodes if fleet.homes.of(node) in targets))
    return targets if scope == "node" else ()


def entry_of(report: IncidentReport, began: float, fleet: Fleet, fixes: Sequence[str]) -> Entry:
    """Describe an incident that has ongoing problems. `fixes` are as for `remedy`."""
    faults = sorted(report.faults.values(), key=lambda each: (not each.is_cause, each.is_obvious))
    first = faults[0]
    causes = [each for each in faults if (each.is_cause, each.kind) == (first.is_cause, first.kind)]
    links = [each for each in faults if each.kind in ("link", "stuck")]
    pairs = {each.link.pair for each in links}
    scope, targets, nodes = _place(report, causes, fleet)
    kind = _KINDS.get(first.state if first.kind == "stuck" else first.kind, "incident")
    if kind in ("load", "machine") and report.id and not any(each.measured for each in causes):
        kind = "incident"
    relayed = {
        each.link.pair for each in links if kind == "liveness" and each.is_obvious and {*nodes}.isdisjoint(each.nodes)
    }
    etcd = etcd_facts(report)
    stopped = sorted(fleet.nodes.keys() & {*etcd.stopped, *etcd.stuck, *etcd.oom_killed}.difference(nodes))
    advice = remedy(report, fixes)
    if unreported := sorted({node for pair in pairs for node in pair if node not in fleet.nodes}):
        nodes, advice = nodes or tuple(unreported), text.install_agent(unreported)
    member = member_of(report)
    is_lost = any(each.traffic in (PairTraffic.LOST, PairTraffic.PARTLY_LOST) for each in links)
    return Entry(
        kind=kind,
        severity=report.severity,
        title=text.heading(report.title, fleet.nodes),
        text=text.describe(report, unreported, len(relayed), fleet.nodes),
        advice=advice,
        label=text.label(report, causes),
        scope=scope,
        targets=targets,
        nodes=(*nodes, *stopped),
        label_by_node=dict.fromkeys(stopped, text.ETCD_DOWN),
        path=report.cause.path if first.kind == "link" else "",
        pairs=len(relayed if kind == "liveness" else pairs),
        incident=report.id if report.id and report.state == "open" else None,
        advice_by_node=_advice_by_node(report, causes) if nodes[1:] and first.kind != "link" else {},
        health_ids=tuple(each.subject for each in faults if each.kind == "machine"),
        began=began,
        affected=frozenset(pairs).union(*(fleet.pairs_of(node) for node in nodes if kind == "liveness")),
        shared=member.fault if member else None,
        hit_traffic=is_lost or (kind == "link" and bool(report.did)) or first.state == "node down",
    )


def _place(
    report: IncidentReport, causes: Sequence[IncidentFault], fleet: Fleet
) -> tuple[FaultScope, tuple[str, ...], tuple[str, ...]]:
    """Return the scope, the targets and the responsible nodes. What has recovered is left out."""
    first, (scope, targets) = causes[0], place_of(report.cause)
    if first.kind in ("link", "stuck"):
        if keys := tuple(expired_keys(each.facts for each in causes)):
            return "node", keys, keys
        is_scattered = report.cause.scope == "apart" or report.cause.is_lossy_pairs or not first.is_cause
        if is_scattered or len(causes) < MIN_SCOPE_SHARE * (report.causes_total or 0):
            scope, targets = "pair", tuple(sorted({"--".join(each.link.pair) for each in causes}))
        return scope, targets, members(fleet, scope, targets)
    is_elsewhere = isinstance(first.facts, MachineFault) and first.facts.is_elsewhere
    nodes = () if is_elsewhere else tuple(sorted({node for each in causes for node in each.nodes}))
    if scope == "site" and first.kind == "liveness":
        return scope, targets, nodes
    return "node" if nodes else "fleet", nodes, nodes


def _advice_by_node(report: IncidentReport, causes: Iterable[IncidentFault]) -> dict[str, str]:
    by_node: dict[str, dict[str, IncidentFault]] = defaultdict(dict)
    for fault in causes:
        for node in fault.nodes:
            by_node[node][fault.kind] = fault
    return {node: remedy(replace(report, faults=faults)) for node, faults in sorted(by_node.items())}

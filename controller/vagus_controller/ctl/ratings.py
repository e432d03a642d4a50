"""Reads the severities and status labels that the controller assigns to nodes, pairs and etcd's quorum.

A controller of release 0.3 or earlier does not send these fields. For such a controller, each function estimates the
value from the other data in the response. Do not add new severity rules here. They belong in `views/severity.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from vagus_controller.models.phrases import count, path_label, path_name
from vagus_controller.models.records import Severity, worst
from vagus_controller.models.views import MemberView, NodeView, PairView, PathView, QuorumView, SummaryView
from vagus_protocol.messages import System
from vagus_protocol.path_names import TAILSCALE

# The states whose names in the API would puzzle a reader.
_STATE_LABELS: Final = {
    "fresh": "online",
    "cut off": "no reports",
    "node down": "unreachable",
    "direct-but-dead": "down",
}


def state_label(state: str) -> str:
    return _STATE_LABELS.get(state, state)


def path_severity(pair: PairView, path: PathView) -> Severity:
    if path.severity is not None:
        return path.severity
    return Severity.WARNING if path.unusable and path.path not in pair.observed else path.verdict.severity


def status_severity(pair: PairView) -> Severity:
    return pair.status_severity or Severity.INFO


def pair_severity(pair: PairView) -> Severity:
    return pair.severity or worst(path_severity(pair, path) for path in pair.paths)


def pair_summary(pair: PairView) -> SummaryView:
    if pair.summary is not None:
        return pair.summary
    where = f"Traffic between {pair.nodes[0]} and {pair.nodes[1]} is on {path_name(pair.assigned)}."
    problems = [
        f"The state of {path_name(path.path)} is '{state_label(path.verdict.state)}'."
        if path.verdict.severity is not Severity.OK
        else f"Tests have not proven {path_name(path.path)}."
        for path in pair.paths
        if path.verdict.severity is not Severity.OK or not path.proven
    ]
    if pair.status in ("waiting", "recommended"):
        problems.append(f"A move is waiting: {pair.reason}.")
    is_ok = not problems and (pair.status, pair.origin) == ("settled", "default")
    return SummaryView(
        state="ok" if is_ok else "unknown",
        text=" ".join((where, *problems)),
        brief=" ".join((path_label(pair.assigned), *problems)),
    )


def node_severity(node: NodeView) -> Severity:
    return node.severity or worst(verdict.severity for verdict in node.verdicts)


def node_label(node: NodeView) -> str:
    """Return the node's condition in a word or two, starting in lower case."""
    if node.label:
        return node.label if node.label.startswith(TAILSCALE) else node.label[:1].lower() + node.label[1:]
    severity = node_severity(node)
    return next(state_label(verdict.state) for verdict in node.verdicts if verdict.severity is severity)


def quorum_severity(quorum: QuorumView) -> Severity:
    return quorum.severity or quorum.verdict.severity


def member_severity(member: MemberView) -> Severity:
    if member.severity is not None:
        return member.severity
    etcd = member.etcd
    if etcd is None or etcd.absence in ("unasked", "never"):
        return Severity.UNKNOWN
    if not etcd.answering:
        return Severity.CRITICAL
    return Severity.WARNING if etcd.alarms or etcd.read_error else Severity.OK


def is_stale(node: NodeView) -> bool:
    if node.severity is not None:
        return node.stale
    return node.report is not None and node.liveness.state in ("offline", "node down", "cut off", "unknown")


def current_system(node: NodeView) -> System | None:
    """Return the node's system metrics, or None if it has reported none or they are out of date."""
    return None if node.report is None or is_stale(node) else node.report.system


def health_caveat(nodes: Sequence[NodeView]) -> str:
    """Return the clause that must follow a claim that these nodes are healthy, or "" if none is needed."""
    ignored = sum(len(node.ignored_faults) for node in nodes)
    recurring = len({fault.incident for node in nodes for fault in node.dormant_faults})
    parts = [
        count(number, f"{kind} fault") for kind, number in (("recurring", recurring), ("ignored", ignored)) if number
    ]
    return f", apart from {' and '.join(parts)}" if parts else ""

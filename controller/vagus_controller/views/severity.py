"""Assigns severities to nodes and pairs.

The API includes these severities, so that the web page and vagusctl always show the same ones.

The link detector looks at one link at a time, and rates every dead link as critical. For an operator, however, critical
means that traffic is lost. This module therefore lowers a dead path to a warning if the pair's traffic uses another
path.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.models.records import Severity, rank, worst
from vagus_controller.models.views import FaultView, LinkEnd, NodeView, PairView, PathView
from vagus_protocol.messages import LinkState

_GONE: Final = (LivenessState.DOWN, LivenessState.OFFLINE)
_HOT: Final = ("high-temperature", "thermal-throttling")
# The kinds of problem that are detected from a node's system metrics. When the node stops reporting, these problems are
# out of date and do not count toward its severity.
_BASED_ON_FIGURES: Final = ("load", "machine")
_END_SEVERITY: Final = {
    LinkState.UP: Severity.OK,
    LinkState.DEGRADED: Severity.WARNING,
    LinkState.SUSPECT: Severity.WARNING,
}
_STATUS_SEVERITY: Final = {
    "moving": Severity.INFO,
    "held": Severity.INFO,
    "waiting": Severity.WARNING,
    "recommended": Severity.WARNING,
}


# --- pairs -----------------------------------------------------------------------------------------------------------


def rate_pair(pair: PairView) -> PairView:
    """Return a copy of the pair's view with all severities filled in, and `cut_off` set if its traffic is lost."""
    dead = [path.path for path in pair.paths if path.unusable]
    cut_off = any(path in pair.observed for path in dead) or 0 < len(dead) == len(pair.paths)
    primary = pair.paths[0].path if pair.paths else ""
    if cut_off:
        status = Severity.CRITICAL
    elif pair.status != "settled":
        status = _STATUS_SEVERITY.get(pair.status, Severity.UNKNOWN)
    elif pair.assigned == primary:
        status = Severity.OK
    else:
        status = Severity.WARNING if dead else Severity.INFO
    on_primary = pair.observed == (primary, primary)
    severities = [_path_severity(path, cut_off=cut_off) for path in pair.paths]
    return replace(
        pair,
        paths=tuple(
            replace(path, severity=severity, ends=tuple(_rate_end(end, cut_off=cut_off) for end in path.ends))
            for path, severity in zip(pair.paths, severities, strict=True)
        ),
        severity=worst((*severities, status, Severity.OK if on_primary else Severity.INFO)),
        status_severity=status,
        cut_off=cut_off,
    )


def _path_severity(path: PathView, *, cut_off: bool) -> Severity:
    return Severity.WARNING if path.unusable and not cut_off else path.verdict.severity


def _rate_end(end: LinkEnd, *, cut_off: bool) -> LinkEnd:
    if end.link is None:
        return replace(end, severity=Severity.UNKNOWN)
    if end.link.state is LinkState.DOWN:
        return replace(end, severity=Severity.CRITICAL if cut_off else Severity.WARNING)
    return replace(end, severity=_END_SEVERITY.get(end.link.state, Severity.UNKNOWN))


# --- nodes -----------------------------------------------------------------------------------------------------------


def faults_by_node(faults: Iterable[FaultView]) -> dict[str, list[FaultView]]:
    """Map each node's name to the faults that name the node. The faults keep their order."""
    by_node: dict[str, list[FaultView]] = {}
    for fault in faults:
        for name in fault.nodes:
            by_node.setdefault(name, []).append(fault)
    return by_node


def rate_node(
    node: NodeView, faults: Sequence[FaultView], problems: Collection[str], *, silent: bool, blind: bool
) -> NodeView:
    """Return a copy of `node` with `severity`, `label`, `stale`, `hot`, `low_memory` and `full_disk` filled in.

    `faults` are the faults that name this node. `problems` lists all of the machine's problems, such as a full disk.
    The list is needed because `node.machine.state` names only the first problem. `silent` is True if the node has
    stopped reporting. `blind` is True if the controller has lost contact with the fleet.
    """
    stale = node.report is not None and (silent or node.liveness.state in _GONE)
    current = () if stale or node.machine is None else (node.machine.state, *problems)
    if blind:
        severity, label = Severity.UNKNOWN, "Unknown"
    else:
        candidates = _node_problems(node, faults, stale=stale)
        severity, label = max(candidates, key=lambda each: rank(each[0]), default=(Severity.OK, "Up"))
    return replace(
        node,
        severity=severity,
        label=label,
        stale=stale,
        hot=any(problem in _HOT for problem in current),
        low_memory="low-memory" in current,
        full_disk="full-disk" in current,
    )


def _node_problems(node: NodeView, faults: Sequence[FaultView], *, stale: bool) -> Iterator[tuple[Severity, str]]:
    """Yield the severity and label of each problem of a node. Among equally severe problems, the first is shown."""
    outdated = _BASED_ON_FIGURES if stale else ()
    faults = [fault for fault in faults if fault.kind not in outdated]
    for fault in faults:
        yield fault.severity, fault.label or "Incident"
    # Also include the node's problems that are too minor or too recent to be listed among the fleet's faults.
    for verdict in node.verdicts:
        explained = bool(faults) and verdict.severity is Severity.UNKNOWN
        if verdict.severity is not Severity.OK and not explained and verdict.kind not in outdated:
            state = verdict.state.replace("-", " ")
            yield verdict.severity, f"Load {state}" if verdict is node.load else state[:1].upper() + state[1:]
    if node.drift and not stale:
        yield Severity.WARNING, "Drift"

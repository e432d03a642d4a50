"""Assigns severities to nodes, pairs, etcd's quorum, automatic failover and past outages.

The API includes these severities, so that the web page and vagusctl always show the same ones.

The link detector looks at one link at a time, and rates every dead link as critical. For an operator, however, critical
means that traffic is lost. A dead path is therefore only a warning, unless the assessment has found its pair cut off.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.machine.label_text import fault_label
from vagus_controller.models.records import Severity, rank, worst
from vagus_controller.models.views import (
    AvailabilitySlot,
    AvailabilityView,
    FaultView,
    FleetView,
    LinkEnd,
    MemberView,
    NodeView,
    PairView,
    PathView,
    QuorumView,
    VerdictView,
)
from vagus_faults.specs.hardware import HEAT
from vagus_protocol.messages import LinkState

_GONE: Final = (LivenessState.DOWN, LivenessState.OFFLINE)
# The kinds of problem that are detected from a node's system metrics. When the node stops reporting, these problems are
# out of date and do not count toward its severity.
_BASED_ON_FIGURES: Final = ("load", "machine")
LIVENESS_LABELS: Final[dict[str, str]] = {
    LivenessState.FRESH: "Up",
    LivenessState.LATE: "Late",
    LivenessState.OFFLINE: "Offline",
    LivenessState.CUT_OFF: "Cut off",
    LivenessState.DOWN: "Node down",
    LivenessState.UNKNOWN: "Unknown",
    LivenessState.REBOOTED: "Rebooted",
    LivenessState.CLONED: "Cloned",
    LivenessState.DUPLICATE: "Duplicate",
}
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
# An etcd read is slow if it takes as long as etcd's default heartbeat interval. Such delays cause leader elections.
_SLOW_READ_S: Final = 0.1
# A disk that is busy for this fraction of the time makes etcd wait.
_BUSY_DISK_SHARE: Final = 0.9
# Traffic that was down for less than this many seconds counts as a failover. A longer gap counts as an outage.
_OUTAGE_S: Final = 5.0


# --- pairs -----------------------------------------------------------------------------------------------------------


def rate_pair(pair: PairView) -> PairView:
    """Return a copy of the pair's view with all severities filled in."""
    dead = [path.path for path in pair.paths if path.unusable]
    cut_off = pair.cut_off
    primary = pair.paths[0].path if pair.paths else ""
    if cut_off:
        status = Severity.CRITICAL
    elif pair.status != "settled":
        status = _STATUS_SEVERITY.get(pair.status, Severity.UNKNOWN)
    elif pair.paths and all(path.verdict.state == Condition.UNKNOWN for path in pair.paths):
        status = Severity.UNKNOWN
    elif pair.assigned == primary and primary not in dead:
        status = Severity.OK
    else:
        status = Severity.WARNING if dead else Severity.INFO
    on_primary = pair.observed == (primary, primary)
    severities = [_path_severity(path, cut_off=cut_off) for path in pair.paths]
    overall = worst((*severities, status, Severity.OK if on_primary else Severity.INFO))
    return replace(
        pair,
        paths=tuple(
            replace(path, severity=severity, ends=tuple(_rate_end(end, cut_off=cut_off) for end in path.ends))
            for path, severity in zip(pair.paths, severities, strict=True)
        ),
        severity=overall,
        status_severity=status,
        network_severity=Severity.CRITICAL if cut_off else _network_severity(pair, overall),
    )


def _network_severity(pair: PairView, overall: Severity) -> Severity:
    """Return `PairView.network_severity` for a pair that is not cut off. `overall` is the pair's own severity."""
    if rank(overall) > rank(Severity.INFO):
        return Severity.WARNING
    if len(pair.paths) == 1 and pair.summary is not None and pair.summary.state == "ok":
        return Severity.OK  # The pair is only monitored, and needs no backup.
    if len(pair.paths) < 2 or {pair.assigned, *pair.observed} != {pair.paths[0].path}:
        return Severity.INFO
    return Severity.OK if any(path.proven for path in pair.paths[1:]) else Severity.WARNING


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
    node: NodeView, faults: Sequence[FaultView], codes: Collection[str], *, silent: bool, blind: bool
) -> NodeView:
    """Return a copy of `node` with `severity`, `label`, `stale`, `hot`, `low_memory` and `full_disk` filled in.

    `faults` are the faults that name this node. `codes` has the codes of the machine's faults. `silent` is True if the
    node has stopped reporting. `blind` is True if the controller has lost contact with the fleet.
    """
    stale = node.report is not None and (silent or node.liveness.state in _GONE)
    current = () if stale else (*codes, *(fault.code for fault in node.ignored_faults))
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
        health=() if stale else node.health,
        hot=any(code in HEAT for code in current),
        low_memory="low-memory" in current,
        full_disk="full-disk" in current or "low-disk-space" in current,
    )


def _node_problems(node: NodeView, faults: Sequence[FaultView], *, stale: bool) -> Iterator[tuple[Severity, str]]:
    """Yield the severity and label of each problem of a node. Among equally severe problems, the first is shown."""
    outdated = _BASED_ON_FIGURES if stale else ()
    faults = [fault for fault in faults if fault.kind not in outdated]
    for fault in faults:
        yield fault.severity, fault.label_by_node.get(node.name, fault.label) or "Incident"
    # Also include the node's problems that are too minor or too recent to be listed among the fleet's faults.
    for verdict in node.verdicts:
        explained = bool(faults) and verdict.severity is Severity.UNKNOWN
        if verdict.severity is not Severity.OK and not explained and verdict.kind not in outdated:
            yield verdict.severity, _verdict_label(node, verdict)
    if node.drift and not stale:
        yield Severity.WARNING, "Drift"


def _verdict_label(node: NodeView, verdict: VerdictView) -> str:
    if verdict is node.load:
        return "Load spike" if verdict.state == "spike" else "Load unknown"
    return LIVENESS_LABELS.get(verdict.state, "Unknown") if verdict is node.liveness else fault_label(verdict.state)


# --- etcd ------------------------------------------------------------------------------------------------------------


def rate_quorum(quorum: QuorumView, nodes: Mapping[str, NodeView]) -> QuorumView:
    """Return a copy of `quorum` with its severities filled in, and with slow members marked.

    `nodes` maps the members' node names to the results of `rate_node`.
    """
    if quorum.margin is None:
        margin = Severity.UNKNOWN
    elif quorum.margin < 0 or quorum.verdict.state == "lost":
        margin = Severity.CRITICAL
    else:
        # A cluster with a single member can never survive a failure. Do not warn about it, because the warning would be
        # permanent.
        margin = Severity.WARNING if quorum.margin == 0 and quorum.voters > 1 else Severity.OK
    fragile = quorum.verdict.severity is Severity.OK and margin is Severity.WARNING
    return replace(
        quorum,
        severity=Severity.WARNING if fragile else quorum.verdict.severity,
        margin_severity=margin,
        members=tuple(_rate_member(member, nodes.get(member.node)) for member in quorum.members),
    )


def _rate_member(member: MemberView, node: NodeView | None) -> MemberView:
    report = node.report if node is not None and not node.stale else None
    disks = report.system.disk_io if report is not None and report.system is not None else ()
    busy = next((disk for disk in disks if (disk.busy or 0) >= _BUSY_DISK_SHARE), None)
    return replace(
        member,
        severity=_member_severity(member, node),
        busy_disk=busy.device if busy is not None else "",
        busy_share=busy.busy if busy is not None else None,
        slow_read=report is not None and member.etcd is not None and (member.etcd.read_s or 0) >= _SLOW_READ_S,
    )


def _member_severity(member: MemberView, node: NodeView | None) -> Severity:
    if node is not None and node.liveness.state in _GONE:
        # An offline node has only stopped its agent, so etcd may still be running there.
        return Severity.UNKNOWN if node.liveness.state == LivenessState.OFFLINE else Severity.CRITICAL
    etcd = member.etcd
    if etcd is None or (node is not None and node.stale):
        return Severity.UNKNOWN
    if not etcd.answering:
        return Severity.UNKNOWN if etcd.absence in ("unasked", "never") else Severity.CRITICAL
    return Severity.WARNING if etcd.alarms or etcd.read_error else Severity.OK


# --- the whole fleet -------------------------------------------------------------------------------------------------


def rate_failover(fleet: FleetView) -> FleetView:
    """Return a copy of `fleet` with `failover_severity` filled in."""
    if not fleet.leads:
        return replace(fleet, failover_severity=Severity.INFO)
    return replace(fleet, failover_severity=Severity.WARNING if fleet.pauses or fleet.windows else Severity.OK)


def rate_availability(view: AvailabilityView) -> AvailabilityView:
    """Return a copy of `view` with the severities of its time slots and of its total filled in."""
    return replace(view, total=_rate_slot(view.total), slots=tuple(map(_rate_slot, view.slots)))


def _rate_slot(slot: AvailabilitySlot) -> AvailabilitySlot:
    def rate(down_s: float, if_down: Severity) -> Severity:
        if down_s:
            return if_down
        return Severity.OK if slot.observed_s else Severity.UNKNOWN

    traffic = Severity.WARNING if slot.traffic_down_s < _OUTAGE_S else Severity.CRITICAL
    return replace(
        slot,
        overlay_severity=rate(slot.overlay_down_s, Severity.WARNING),
        traffic_severity=rate(slot.traffic_down_s, traffic),
        nodes_severity=rate(slot.nodes_down_s, Severity.CRITICAL),
    )

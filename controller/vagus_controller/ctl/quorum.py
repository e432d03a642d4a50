"""Renders `vagusctl quorum`."""

from __future__ import annotations

from typing import Final

from rich.console import Console

from vagus_controller.ctl.fault_lines import FaultLines, describe_fault, describe_health, print_faults
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.prose import NO_ACTION, explain, heading, hint
from vagus_controller.ctl.tables import ABSENT, duration, print_verdicts, table
from vagus_controller.models.phrases import count, sentence
from vagus_controller.models.records import Severity
from vagus_controller.models.views import FaultView, FleetView, MemberView, QuorumView
from vagus_protocol.messages import Etcd

# The faults of a member's machine that can slow down or stop etcd.
_THREATS: Final = (
    "slow-etcd-disk",
    "io-stall",
    "full-disk",
    "read-only-disk",
    "expiring-certificate",
    "expired-certificate",
)


def print_quorum(console: Console, fleet: FleetView, *, verbose: bool = False) -> None:
    quorum, threats = fleet.quorum, _threats(fleet)
    if faults := _faults(fleet):
        print_faults(console, [describe_fault(fleet, fault) for fault in faults])
    elif quorum.verdict.state == "healthy":
        advice = (
            NO_ACTION * (not threats)
            if quorum.severity is Severity.OK
            else "etcd needs three members to survive a failure."
        )
        explain(console, _describe_healthy(quorum), quorum.severity, advice)
    else:
        reason = sentence(quorum.verdict.reason, {node.name for node in fleet.nodes})
        explain(console, reason, quorum.severity)
    if threats:
        console.print()
        print_faults(console, threats)
    if not quorum.members:
        return
    console.print()
    columns = (
        *(TableColumn("member"), TableColumn("answers"), TableColumn("read time"), TableColumn("raft term", 2)),
        *(TableColumn("raft index", 3), TableColumn("last report", 1), TableColumn("note", wraps=True)),
    )
    silent = {node.name for node in fleet.nodes if node.stale}
    table(console, columns, [_row(member, quorum, is_silent=member.node in silent) for member in quorum.members], "")
    if changes := quorum.leader_changes_1h:
        hint(console, f"The leader changed {'once' if changes == 1 else f'{changes} times'} in the last hour.")
    if verbose:
        heading(console, "Findings")
        print_verdicts(console, [quorum.verdict])


def _faults(fleet: FleetView) -> list[FaultView]:
    """Return the faults of etcd itself, or else the faults that have taken a member's node away."""
    failing = {member.node for member in fleet.quorum.members if member.severity is not Severity.OK}
    return [fault for fault in fleet.faults if fault.kind == "quorum"] or [
        fault for fault in fleet.faults if fault.kind in ("liveness", "link") and not failing.isdisjoint(fault.nodes)
    ]


def _threats(fleet: FleetView) -> list[FaultLines]:
    """Return what endangers etcd even while it has a quorum: its recurring faults, and those of its machines."""
    members = {member.node for member in fleet.quorum.members}
    incidents = {
        each.id for each in fleet.incidents if each.cause.kind == "quorum" or each.cause.state == "slow-etcd-disk"
    }
    return [describe_fault(fleet, fault) for fault in fleet.faults if fault.dormant and fault.incident in incidents] + [
        describe_health(fleet, node, fault)
        for node in fleet.nodes
        for fault in node.health
        if node.name in members and fault.code in _THREATS and fault.title
    ]


def _describe_healthy(quorum: QuorumView) -> str:
    answering = f"etcd has quorum with {quorum.answering} of {count(quorum.voters, 'member')}"
    if quorum.margin is None:
        return f"{answering}."
    if quorum.margin == 0:
        return f"{answering}, but would lose it if one failed."
    return f"{answering}, and would keep it if {quorum.margin} failed."


def _answers(etcd: Etcd) -> str:
    if etcd.answering:
        return "reads fail" if etcd.read_error else "yes"
    return "unknown" if etcd.absence == "unasked" else "no"


def _row(member: MemberView, quorum: QuorumView, *, is_silent: bool) -> tuple[str, ...]:
    etcd = member.etcd
    if etcd is None or is_silent:
        note = "its node is not reporting" if is_silent else "no report yet"
        return (member.node, "unknown", ABSENT, ABSENT, ABSENT, duration(member.age_s), note)
    notes = (
        "leader" if member.node == quorum.leader else "",
        "learner" if etcd.learner else "",
        etcd.reason,
        etcd.read_error and f"the last read failed: {etcd.read_error}",
        *(f"alarm {alarm}" for alarm in etcd.alarms),
    )
    return (
        member.node,
        _answers(etcd),
        duration(etcd.read_s),
        *(ABSENT if value is None else str(value) for value in (etcd.term, etcd.applied_index)),
        duration(member.age_s),
        ", ".join(filter(None, notes)),
    )

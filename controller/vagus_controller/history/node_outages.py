"""Divides each node's time into spans in which it was up, and outages. The rest of the time is unseen.

A node is up while it reports, or while its peers get replies from its agent. A silence is judged once its meaning is
known, and then counts from the node's last sign of life. It is an outage if the node is found down, or returns from a
reboot. Time in which the controller could not have heard the node is never judged.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from vagus_controller.core.detect.liveness.evidence import last_sign, links_to
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.state import ControllerState
from vagus_controller.history.uptime import Uptime

_REPORTING: Final = (LivenessState.FRESH, LivenessState.REBOOTED, LivenessState.CLONED, LivenessState.DUPLICATE)
# A machine that has answered pings for this many seconds runs without its agent. Before that, it may be booting.
_RUNNING_S: Final = 60.0
# A clean shutdown that no peer confirms counts as a reboot for this many seconds. Later, it may be a stopped agent.
_REBOOT_S: Final = 600.0


@dataclass(slots=True)
class _NodeRecord:
    # The time up to which the node has been judged.
    until: float
    # The boot ID in the latest report.
    boot_id: str = ""
    # Whether the node was up at the latest look. None means that vagus could not tell.
    was_up: bool | None = None


class NodeOutages:
    """Records each node's spans in `nodes`, and those in which any node was down in `fleet`."""

    def __init__(self, nodes: Uptime, fleet: Uptime) -> None:
        self._nodes, self._fleet = nodes, fleet
        self._records: dict[str, _NodeRecord] = {}
        # The spans in which at least one node was down, in order, as far as a later outage can overlap them.
        self._counted: list[tuple[float, float]] = []

    def judge(self, engine: ControllerState, now: float, offset_s: float) -> None:
        """Record the time whose meaning has become known. `offset_s` turns monotonic times into Unix times."""
        fleet, verdicts = engine.fleet, engine.liveness.verdicts
        if not fleet.connected or fleet.session_at is None:
            return
        if len(self._records) > len(verdicts):
            self._records = {name: record for name, record in self._records.items() if name in verdicts}
        for name, verdict in verdicts.items():
            if (node := fleet.nodes.get(name)) is None:
                continue
            record = self._records.get(name) or self._records.setdefault(name, _NodeRecord(now))
            if record.until < fleet.session_at:
                # Anything may have happened while the controller was not listening.
                record = self._records[name] = _NodeRecord(fleet.session_at)
            if verdict.state in _REPORTING:
                end, is_up = _judge_report(record, node, verdict.state)
            else:
                end, is_up = _judge_silence(record, fleet, node, verdict.state, now)
            if end > record.until:
                if is_up is not None:
                    self._nodes.record(name, record.until + offset_s, end + offset_s, is_up=is_up)
                for first, last in self._uncounted(record.until, end) if is_up is False else ():
                    self._fleet.record("nodes_down_s", first + offset_s, last + offset_s, is_up=False)
                record.until = end

    def _uncounted(self, began: float, ended: float) -> list[tuple[float, float]]:
        """Return the parts of an outage that no outage in an earlier call has covered."""
        parts, start = [], began
        first, last, apart = began, ended, []
        for other_start, other_end in self._counted:
            if other_end < began or other_start > ended:
                apart.append((other_start, other_end))
                continue
            parts.append((start, other_start))
            start, first, last = max(start, other_end), min(first, other_start), max(last, other_end)
        if len(apart) == len(self._counted):
            oldest = min(record.until for record in self._records.values())
            apart = [span for span in apart if span[1] >= oldest]
        self._counted = sorted([*apart, (first, last)])
        return [(start, end) for start, end in (*parts, (start, ended)) if end > start]


def _judge_report(record: _NodeRecord, node: NodeState, state: str) -> tuple[float, bool | None]:
    """Return the time of the node's latest report, and whether the node was up until then."""
    boot_id = node.report.boot_id if node.report is not None else ""
    has_rebooted = record.boot_id not in ("", boot_id) and state != LivenessState.DUPLICATE
    was_up = False if has_rebooted else record.was_up
    record.boot_id, record.was_up = boot_id, True
    return node.report_at or 0.0, was_up


def _judge_silence(
    record: _NodeRecord, fleet: Fleet, node: NodeState, state: str, now: float
) -> tuple[float, bool | None]:
    """Return up to when a silent node can be judged, and whether it was up."""
    if state == LivenessState.LATE:
        return record.until, None
    was_up, record.was_up = record.was_up, None
    if fleet.offline_at > record.until:
        # The controller's own line was down.
        record.until, record.boot_id = fleet.offline_at, ""
    if state == LivenessState.CUT_OFF:
        record.was_up = True
        return last_sign(fleet, node), was_up
    if was_up and (alive_at := last_sign(fleet, node)) > record.until:
        return alive_at, True
    if state == LivenessState.DOWN:
        record.was_up = False
        return now, False
    is_running = any((link.pinged_s or 0.0) >= _RUNNING_S for _, link in links_to(fleet, node))
    is_unexplained = node.stopped_cleanly and now - (node.presence_at or 0.0) > _REBOOT_S
    return now if is_running or is_unexplained else record.until, None

"""Works out what happened in a gap, by comparing the nodes' reports with what the controller knew before it."""

from __future__ import annotations

from statistics import median_low
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.core.absence.facts import Absence, AbsenceKind, Gap
from vagus_controller.core.clock import SAVE_INTERVAL_S, SET_S
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import NodeState

# Machines that boot within this many seconds of each other have got their power back together.
TOGETHER_S: Final = 180.0
# A clock that stands still without power shows a gap of at most this many seconds: one save interval, and one boot.
STALE_GAP_S: Final = SAVE_INTERVAL_S + 180.0


class StartClock(NamedTuple):
    """The controller's monotonic time at its start, and its Unix time minus its monotonic time, then and now."""

    started: float
    first_offset: float
    offset: float


def explain(gap: Gap, fleet: Fleet, clock: StartClock) -> Absence:
    host_booted = booted_at(fleet.nodes.get(gap.host))
    back = clock.started if host_booted is None else min(host_booted, clock.started)
    stayed = [name for name, state in fleet.nodes.items() if has_kept_running(gap, state)]
    later_s: dict[str, float] = {}
    missing = []
    for name in gap.boots.keys() & fleet.nodes.keys() - {gap.host, *stayed}:
        if not may_share_power(fleet, gap.host, name):
            continue
        if (state := fleet.nodes[name]).report is not None:
            later_s[name] = 0.0 if (booted := booted_at(state)) is None else booted - back
        elif name not in gap.silent and not (state.reports_rarely and state.presence and state.presence.online):
            missing.append(name)
    together = sorted({gap.host, *(name for name, by_s in later_s.items() if abs(by_s) <= TOGETHER_S)})
    began_at, ended_at, is_timed = _times(gap, back, clock, [fleet.nodes[name] for name in stayed])
    # A clock that was restored from an older save shows no gap, but the machine needed time to boot.
    down_s = max(clock.started + clock.offset - began_at, 0.0) or clock.started - back
    return Absence(
        kind=AbsenceKind.POWER_CUT if len(together) > 1 else AbsenceKind.CRASH,
        host=gap.host,
        home=fleet.homes.of(gap.host),
        began_at=began_at,
        ended_at=ended_at,
        is_timed=is_timed,
        times=gap.times,
        together=tuple(together),
        others={name: later_s[name] for name in sorted(later_s) if name not in together},
        kept_running=tuple(stayed),
        missing=tuple(sorted(missing)),
        min_length_s=min(down_s, STALE_GAP_S) if not is_timed and ended_at - began_at < SET_S else 0.0,
    )


def retimed(absence: Absence, gap: Gap, before: StartClock, clock: StartClock) -> Absence:
    """Return the absence with the times of a clock that has been set since `before`."""
    began_at, ended_at, is_timed = _times(gap, absence.ended_at - before.offset, clock, [])
    return replace(absence, began_at=began_at, ended_at=ended_at, is_timed=is_timed, min_length_s=0.0)


def has_kept_running(gap: Gap, state: NodeState) -> bool:
    return state.report is not None and state.report.boot_id == gap.boots.get(state.name)


def booted_at(state: NodeState | None) -> float | None:
    """Return the controller's monotonic time at which the node's machine booted, or None if that is unknown."""
    if state is None or state.report is None or state.report_at is None or state.report.system is None:
        return None
    return state.report_at - state.report.system.uptime_s if state.report.system.uptime_s else None


def may_share_power(fleet: Fleet, host: str, node: str) -> bool:
    if home := fleet.homes.of(host):
        return fleet.homes.of(node) == home
    if host not in fleet.nodes or fleet.nodes[host].on_lan.get(node):
        return True
    # The previous run has saved each node's neighbours.
    was_far_peer = fleet.nodes[node].known is not None and host in fleet.watchers(node)
    return not (was_far_peer or fleet.homes.of(node) or fleet.homes.are_apart(host, node))


def _times(gap: Gap, back: float, clock: StartClock, stayed: list[NodeState]) -> tuple[float, float, bool]:
    """Return the gap's start and end, and whether a clock has measured it. The host booted at the monotonic `back`."""
    # A machine without a clock battery boots with the last time that it saved, which may be later than our last save.
    at_boot = back + clock.first_offset
    began_at = at_boot if 0 < at_boot - gap.began_at <= SAVE_INTERVAL_S else gap.began_at
    if abs(clock.offset - clock.first_offset) > SET_S and back + clock.offset > gap.began_at:
        return began_at if clock.offset > clock.first_offset else gap.began_at, back + clock.offset, True
    # The clock of a node that kept running has not stood still.
    offsets = [
        state.report.clock - state.report_at
        for state in stayed
        if state.report is not None and state.report.clock and state.report_at is not None
    ]
    if offsets and back + (offset := median_low(offsets)) > gap.began_at:
        return began_at if offset - clock.first_offset > SET_S else gap.began_at, back + offset, True
    return gap.began_at, back + clock.offset, at_boot - gap.last_ran_at > STALE_GAP_S

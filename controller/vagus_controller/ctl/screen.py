"""Draws the screen of `vagusctl watch`, which shows the same content as the web page's fleet view.

This module does no I/O. Its inputs are the `WatchState`, the terminal size, the monotonic time and the Unix time. Its
output is the lines of the screen, with the most urgent information first. The sections for links, nodes and events
share the space below the summary. Each section shows how many of its items did not fit.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from textwrap import wrap
from typing import Final

from rich.text import Text

from vagus_controller.ctl.link_lines import render_links
from vagus_controller.ctl.node_lines import render_nodes
from vagus_controller.ctl.styles import text
from vagus_controller.ctl.symbols import GAP, Symbols, header_row
from vagus_controller.ctl.tables import duration, format_time, percent
from vagus_controller.ctl.timeline import entry_text
from vagus_controller.ctl.watch_state import WatchState
from vagus_controller.models.hours import with_zone
from vagus_controller.models.phrases import count
from vagus_controller.models.records import Severity
from vagus_controller.models.views import FleetView, MemberView, QuorumView, TimelineEntry

# The screen warns that its data is outdated after this many seconds without a message. A working controller sends a
# message at least every 3 seconds.
STALE_AFTER_S: Final = 6.0
# What to show for an etcd member instead of its outdated report, by the liveness state of its node.
_GONE_MEMBER: Final = {"node down": "its node is down", "offline": "its agent is stopped"}
_SUMMARY_LINES: Final = 2
# A taller terminal shows more: one incident for every `_LINES_PER_INCIDENT` lines of height, and one pause for every
# `_LINES_PER_PAUSE` lines.
_LINES_PER_INCIDENT: Final = 8
_LINES_PER_PAUSE: Final = 12
# A terminal with at least this many lines also shows healthy items, such as etcd members without a problem.
_TALL_HEIGHT: Final = 32
# Free screen lines are handed out in rounds. In each round, the sections for links, nodes and events get this many
# lines.
_LINKS_STEP, _NODES_STEP, _ENTRIES_STEP = 2, 1, 1


def draw(state: WatchState, width: int, height: int, now: float, at: float, symbols: Symbols) -> Text:
    """Draw the whole screen. `now` is a monotonic time like those in `state`, and `at` is the Unix time to display."""
    lines = [_title_line(state, width, now, at, symbols)]
    if state.connection_error:
        lines += [text(line, Severity.CRITICAL) for line in _wrap_lines(state.connection_error, width, _SUMMARY_LINES)]
    if state.fleet is not None:
        body = _summary_lines(state, state.fleet, width, height, now, symbols)
        body += _section_lines(state, state.fleet, width, height - len(lines) - len(body), now, at, symbols)
        if state.connection_error or now - state.last_message_at > STALE_AFTER_S:
            for line in body:
                line.stylize("dim")
        lines += body
    elif not state.connection_error:
        lines.append(text("waiting for the controller's first data"))
    for line in lines:
        line.truncate(max(width, 1), overflow="ellipsis")
    return Text("\n", no_wrap=True, end="").join(lines[: max(height, 1)])


def _title_line(state: WatchState, width: int, now: float, at: float, symbols: Symbols) -> Text:
    """Draw the line with the fleet's name and the connection status. If space is short, the name is truncated."""
    silent_s = now - state.last_message_at
    if state.connection_error:
        age = f"; data is {duration(silent_s)} old" if state.fleet is not None else ""
        status = text(f"{symbols.severity[Severity.CRITICAL]} not connected, trying again{age}", Severity.CRITICAL)
    elif state.fleet is not None and silent_s > STALE_AFTER_S:
        label = f"{symbols.severity[Severity.WARNING]} no data from the controller for {duration(silent_s)}"
        status = text(label, Severity.WARNING)
    else:
        status = text("connecting" if state.fleet is None else f"{symbols.severity[Severity.OK]} live")
    status.append(f"  {time.strftime('%H:%M:%S', time.gmtime(at))} UTC")
    fleet = state.fleet
    left = text("vagus" if fleet is None else f"{fleet.fleet}  controller {fleet.controller}, {_role_label(fleet)}")
    left.stylize("bold")
    left.truncate(max(width - status.cell_len - 2, 0), overflow="ellipsis", pad=True)
    return left.append("  ").append_text(status) if left.plain.strip() else status


def _role_label(fleet: FleetView) -> str:
    mode = "monitoring only" if fleet.monitor_only else f"mode {fleet.mode}"
    return mode if fleet.leads else f"on standby: {fleet.standing}"


# --- summary at the top ----------------------------------------------------------------------------------------------


def _summary_lines(
    state: WatchState, fleet: FleetView, width: int, height: int, now: float, symbols: Symbols
) -> list[Text]:
    age = now - state.head_at
    symbol = symbols.severity[fleet.severity]
    label = f"{symbol} {fleet.severity.value.upper()}  {fleet.summary}"
    lines = [text(line, fleet.severity) for line in _wrap_lines(label, width, _SUMMARY_LINES)]
    for line in lines:
        line.stylize("bold")
    lines += _pause_lines(fleet, age, height, symbols)
    lines += _incident_lines(fleet, age, max(height // _LINES_PER_INCIDENT, 1), symbols)
    if not fleet.incidents and height >= _TALL_HEIGHT:
        lines.append(text(f"{symbols.severity[Severity.OK]} no open incident"))
    return lines + _quorum_lines(fleet, width, height, symbols)


def _pause_lines(fleet: FleetView, age: float, height: int, symbols: Symbols) -> list[Text]:
    limit = max(height // _LINES_PER_PAUSE, 1)
    lines = []
    for pause in fleet.pauses[:limit]:
        remaining = duration(max(pause.expires_s - age, 0.0))
        scope = " ".join(filter(None, (pause.scope, pause.target)))
        label = f"{symbols.severity[Severity.WARNING]} PAUSED  {scope}, {remaining} left ({pause.who}: {pause.reason})"
        lines.append(text(label, Severity.WARNING))
    if hidden := len(fleet.pauses) - len(lines):
        lines.append(text(f"and {count(hidden, 'more pause')}: sudo vagusctl status"))
    if fleet.mutes:
        targets = ", ".join(f"{mute.scope} {mute.target}".strip() for mute in fleet.mutes)
        lines.append(text(f"{symbols.severity[Severity.INFO]} MUTED  {targets}", Severity.INFO))
    for window in fleet.windows[:limit]:
        scope = " ".join(filter(None, (window.scope, window.target)))
        label = f"{symbols.severity[Severity.WARNING]} MAINTENANCE  {scope}, {with_zone(window.at)} ({window.reason})"
        lines.append(text(label, Severity.WARNING))
    return lines


def _incident_lines(fleet: FleetView, age: float, limit: int, symbols: Symbols) -> list[Text]:
    lines = []
    for incident in fleet.incidents[:limit]:
        acknowledged = f"; {incident.acknowledged_by} is on it" if incident.acknowledged_by else ""
        action = f"; {incident.did}" if incident.did else ""
        symbol, open_for = symbols.severity[incident.severity], duration(incident.age_s + age)
        label = f"{symbol} #{incident.id} {incident.title}, {open_for}{action}{acknowledged}"
        lines.append(text(label, incident.severity))
    if hidden := len(fleet.incidents) - len(lines):
        lines.append(text(f"and {count(hidden, 'more incident')}: sudo vagusctl incidents"))
    return lines


def _quorum_lines(fleet: FleetView, width: int, height: int, symbols: Symbols) -> list[Text]:
    quorum = fleet.quorum
    severity = quorum.severity
    if not quorum.members and not quorum.voters:
        return [text(f"QUORUM  {quorum.verdict.reason}")]
    leader = f"{quorum.leader} leads" if quorum.leader else "no leader"
    parts = [
        f"QUORUM {symbols.severity[severity]} {quorum.verdict.state.replace('-', ' ')}",
        f"{quorum.answering}/{quorum.voters} answer, {_describe_margin(quorum)}",
        f"{leader}, term {'-' if quorum.term is None else quorum.term}",
        f"{count(quorum.leader_changes_1h, 'change')}/h",
    ]
    lines = _wrap_lines("; ".join(parts), width, 2)
    if quorum.verdict.severity is not Severity.OK:
        lines += _wrap_lines(quorum.verdict.reason, width, 2)
    details = [
        f"{symbols.severity[member.severity]} {member.node}: {_describe_member(fleet, member)}"
        for member in quorum.members
        if member.severity is not Severity.OK or height >= _TALL_HEIGHT
    ]
    details += _slow_disk_warnings(quorum)
    if details:
        lines += _wrap_lines("  ".join(details), width, 2 if height < _TALL_HEIGHT else 4)
    has_problem = severity is not Severity.OK
    return [text(line, severity if has_problem else None) for line in lines]


def _describe_margin(quorum: QuorumView) -> str:
    if quorum.margin is None:
        return "margin unknown"
    if quorum.margin < 0 or quorum.verdict.state == "lost":
        return "no majority"
    return "one more failure loses quorum" if quorum.margin == 0 else f"{quorum.margin} may fail"


def _describe_member(fleet: FleetView, member: MemberView) -> str:
    liveness = next((node.liveness.state for node in fleet.nodes if node.name == member.node), "")
    if liveness in _GONE_MEMBER:
        return _GONE_MEMBER[liveness]
    etcd = member.etcd
    if etcd is None:
        return "no report"
    if not etcd.answering:
        return etcd.reason or "no answer"
    role = ("leader",) if member.node == fleet.quorum.leader else ()
    failure = (f"read failed: {etcd.read_error}",) if etcd.read_error else ()
    return ", ".join((*role, f"read {duration(etcd.read_s)}", *etcd.alarms, *failure))


def _slow_disk_warnings(quorum: QuorumView) -> list[str]:
    """Return warnings for the etcd members that the controller has marked as slow."""
    warnings = []
    for member in quorum.members:
        if member.busy_disk:
            warnings.append(f"slow disk? {member.node}: {member.busy_disk} is {percent(member.busy_share)} busy")
        elif member.slow_read and member.etcd is not None:
            warnings.append(f"slow disk or link? a read through {member.node} takes {duration(member.etcd.read_s)}")
    return warnings


# --- links, nodes and events -----------------------------------------------------------------------------------------


def _section_lines(
    state: WatchState, fleet: FleetView, width: int, room: int, now: float, at: float, symbols: Symbols
) -> list[Text]:
    entries = state.timeline
    wants = [max(len(fleet.pairs), 1), max(len(fleet.nodes), 1), max(len(entries), 1)]
    # Each section needs four lines: a heading and three rows. Leave out the sections that do not fit.
    sections = max(min(len(wants), room // 4), 0)
    allocated = allocate_lines(room - sections, wants[:sections], (_LINKS_STEP, _NODES_STEP, _ENTRIES_STEP))
    lines: list[Text] = []
    if sections > 0:
        lines += render_links(fleet, _ages(state.pairs_at, now), allocated[0] + 1, width, symbols)
    if sections > 1:
        lines += render_nodes(fleet, _ages(state.nodes_at, now), allocated[1] + 1, width, symbols)
    if sections > 2:
        lines += _entry_lines(entries, allocated[2] + 1, width, at, symbols)
    return lines


def allocate_lines(room: int, wants: Sequence[int], steps: Sequence[int]) -> list[int]:
    """Divide `room` lines among the sections, and return the number of lines for each section.

    The sections take turns. Section i gets `steps[i]` lines per turn, until it has `wants[i]` lines.
    """
    allocated = [0] * len(wants)
    while room > 0 and allocated != list(wants):
        for index, (want, step) in enumerate(zip(wants, steps, strict=False)):
            granted = min(step, want - allocated[index], room)
            allocated[index] += granted
            room -= granted
    return allocated


def _ages(since: Mapping[str, float], now: float) -> dict[str, float]:
    return {name: now - then for name, then in since.items()}


def _entry_lines(entries: Sequence[TimelineEntry], room: int, width: int, at: float, symbols: Symbols) -> list[Text]:
    legend = (
        f"{symbols.traffic} traffic  {symbols.one_way} from one end  {symbols.proven} proven  {symbols.unproven} not"
    )
    title = header_row(("EVENTS AND DECISIONS", legend), (max(width - len(legend) - GAP, min(width, 20)), len(legend)))
    if not entries:
        return [title, text("no events yet")][:room]
    return [title, *(_entry_line(entry, at, symbols) for entry in entries[: room - 1])][:room]


def _entry_line(entry: TimelineEntry, at: float, symbols: Symbols) -> Text:
    # Omit the date for entries from the last 12 hours.
    when = format_time(entry.at)
    when = when.partition(" ")[2] or when if abs(at - entry.at) < 12 * 3600 else when
    return text(f"{when} {symbols.severity[entry.severity]} ").append_text(entry_text(entry))


def _wrap_lines(content: str, width: int, max_lines: int) -> list[str]:
    """Wrap text into at most `max_lines` lines.

    The last line holds all the remaining text, so the caller must truncate that line.
    """
    lines = wrap(content, max(width, 8)) or [""]
    return [*lines[: max_lines - 1], " ".join(lines[max_lines - 1 :])] if len(lines) > max_lines else lines

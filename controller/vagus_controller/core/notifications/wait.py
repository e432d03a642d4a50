"""Keeps brief outages (blips) from causing notifications.

A fault of a node or a line is reported to a channel only after it has lasted for the channel's `wait_s`. The wait
starts again when the fault turns into an outage, or stops being one. It does not end while a clean reboot
explains the fault.
"""

from __future__ import annotations

from typing import Final

from msgspec import UNSET

from vagus_controller.config import Channel
from vagus_controller.core.detect.liveness.evidence import OFFLINE_S
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.models.records import Severity, rank

# The waits in seconds of a channel that sets none. Among many monitored nodes, some always drop out for a few minutes
# and return by themselves. A reboot or weak Wi-Fi explains only a single silent node, so sites and links get less.
DEFAULT_WAIT_S: Final = 60.0
_MONITORED_NODE_WAIT_S: Final = 300.0
_MONITORED_LINE_WAIT_S: Final = 180.0
# When a line is back, its tunnels and agents need up to this many seconds to reconnect. They are added to the wait.
_RECONNECT_S: Final = 15.0


def wait_s(channel: Channel, report: IncidentReport) -> float:
    """Return the channel's effective wait for the incident."""
    if channel.wait_s is not UNSET:
        return channel.wait_s
    if not report.is_peripheral:
        return DEFAULT_WAIT_S
    is_line = report.cause.kind == "link" or report.cause.scope == "site"
    return _MONITORED_LINE_WAIT_S if is_line else _MONITORED_NODE_WAIT_S


def full_wait_s(wait_s: float) -> float:
    return wait_s + min(wait_s, _RECONNECT_S)


def has_lasted(fault: IncidentFault, wait_s: float, now: float) -> bool:
    if not (wait_s and fault.can_be_blip):
        return True
    return fault.measured and not fault.is_planned and now - fault.rated_at >= full_wait_s(wait_s)


def has_minutes_left(channel: Channel, report: IncidentReport, now: float) -> bool:
    """Return whether the longer wait of monitored nodes is far from over, so no other message should wait for them."""
    if channel.wait_s is not UNSET or not report.is_peripheral:
        return False
    return is_waiting(report, wait_s(channel, report), now + full_wait_s(DEFAULT_WAIT_S))


def is_waiting(report: IncidentReport, wait_s: float, now: float) -> bool:
    """Return whether all the faults that give the incident its severity may still turn out to be blips."""
    if not report.faults:
        return bool(wait_s) and report.can_be_blip
    if (
        report.severity is not Severity.CRITICAL
        and report.critical_at
        and now - report.critical_at < min(wait_s, _RECONNECT_S)
    ):
        # An outage has just ended, so give the remaining problems time to end too.
        return True
    if (
        wait_s
        and report.severity is not Severity.CRITICAL
        and any(each.state == "node down" for each in report.faults.values())
    ):
        # The node answers pings again. Within a minute, it is either back or has a stopped agent.
        return True
    stopped = (each for each in report.faults.values() if each.state == "offline")
    if (
        wait_s
        and report.severity is Severity.INFO
        and any(now - each.rated_at < OFFLINE_S + wait_s for each in stopped)
    ):
        # A stopped agent soon either returns or becomes a warning, which would cause a second notification.
        return True
    if wait_s and report.cause.kind == "link" and all(each.is_obvious for each in report.faults.values()):
        # These links may have recovered, but cannot be probed until the agent at one end is back.
        return True
    worst = [fault for fault in report.faults.values() if rank(fault.severity) >= rank(report.severity)]
    return not any(has_lasted(fault, wait_s, now) for fault in [each for each in worst if not each.is_obvious] or worst)

"""Suggests a maintenance window for a checked or required service that stops at the same time each day."""

from __future__ import annotations

import math
import shlex
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.models.records import IncidentView
from vagus_faults.check_names import CHECK_PREFIX, check_name
from vagus_faults.check_results import FAILING_CHECK
from vagus_faults.specs.services import StoppedUnit
from vagus_faults.specs.workloads import StoppedWorkload

_DAY_S: Final = 86_400
_DAYS: Final = 3
_STOPS: Final = (StoppedWorkload, StoppedUnit)
# The stops begin within this many seconds of the same time. systemd's timers often have a random delay.
_SAME_TIME_S: Final = 1800.0
# The window begins this many seconds before the earliest stop, and its times are multiples of that.
_MARGIN_S: Final = 300
# A longer window would hide too much.
_MAX_WINDOW_S: Final = 4 * 3600


def suggest_window(faults: Sequence[MachineFault], view: IncidentView) -> str:
    """Return the suggestion, or "" unless an incident's `faults` are stops that come daily."""
    latest = sorted(view.occurrences, key=lambda each: each.at)[-_DAYS:]
    checks = _checks(view)
    if len(latest) < _DAYS or not (checks or (faults and all(isinstance(each.facts, _STOPS) for each in faults))):
        return ""
    if any(abs(later.at - earlier.at - _DAY_S) > _SAME_TIME_S for earlier, later in pairwise(latest)):
        return ""
    # A stop that outlasts the earlier ones may be a failure.
    usual_s = max(each.lasted_s for each in (latest[:-1] if faults else latest))
    if faults and view.troubles[0].since_s > usual_s:
        return ""
    starts = [each.at - day * _DAY_S for day, each in enumerate(latest)]
    start = math.floor(min(starts) / _MARGIN_S - 1) * _MARGIN_S
    end = math.ceil((max(starts) + 1.5 * usual_s) / _MARGIN_S + 1) * _MARGIN_S
    if end - start > _MAX_WINDOW_S:
        return ""
    times = f"* {_clock(start)}-{_clock(end)}"
    command = (
        f"sudo vagusctl windows add '{times}' --check {checks} --reason 'daily stop'"
        if checks
        else f"sudo vagusctl windows add '{times}' --node {faults[0].node} --reason 'daily stop'"
    )
    return f"This happens at the same time each day. If it is planned, add a maintenance window (in UTC): `{command}`."


def _checks(view: IncidentView) -> str:
    """Return the checks that fail, or last did, as the values of `--check`. Return "" if anything else is wrong."""
    troubles = [each for each in view.troubles if not each.over] or view.troubles
    names = sorted({check_name(each.name.removeprefix(CHECK_PREFIX)) for each in troubles})
    return " --check ".join(map(shlex.quote, names)) if all(each.state == FAILING_CHECK for each in troubles) else ""


def _clock(at: int) -> str:
    return f"{at % _DAY_S // 3600:02}:{at % 3600 // 60:02}"

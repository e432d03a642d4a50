"""Describes the schedule of a push check, and what has become of its job."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.checks.push_runs import JobRuns, RunState
from vagus_controller.models.push_schedule import local_time
from vagus_controller.models.service_checks import PushSchedule
from vagus_protocol.durations import seconds

NO_PUSH: Final = "No push has arrived yet"


def describe_schedule(push: PushSchedule) -> str:
    if push.interval_s is not None:
        return f"a push every {seconds(push.interval_s)}"
    return f'a push at "{push.schedule}" ({push.timezone})'


def describe_runs(runs: JobRuns) -> str:
    """Return why the check is down or unseen, or "" if it is up."""

    def time(at: float) -> str:
        return local_time(runs.schedule, at)

    grace, last = seconds(runs.schedule.effective_grace_s), f"The last push arrived at {time(runs.pushed_at)}"
    match runs.state:
        case RunState.OK:
            return ""
        case RunState.FAILED:
            result = f"exited with status {runs.exit_status}" if runs.exit_status else "reported a failure"
            return f"The job {result} at {time(runs.ended_at)}" + (f': "{runs.message}"' if runs.message else "")
        case RunState.MISSED:
            return f"The job was due at {time(runs.due_at)}, and did not report within {grace}. {last}"
        case RunState.UNFINISHED:
            return f"A run started, but did not finish in time. {last}"
    return f"Only the next push can show whether the job is on schedule. {last}" if runs.pushed_at else NO_PUSH

"""The words for a timer's state and a run's result. The page and `vagusctl` share them."""

from __future__ import annotations

from typing import Final

from vagus_protocol.messages import RunResult, TimerState

# What stands in place of the next run.
TIMER_STATES: Final[dict[str, str]] = {
    TimerState.RUNNING: "running now",
    TimerState.STUCK: "overdue: still running",
    TimerState.OFF: "switched off",
    TimerState.UNSCHEDULED: "none planned",
    TimerState.DONE: "after the next boot",
}
RUN_RESULTS: Final[dict[str, str]] = {
    RunResult.SUCCEEDED: "succeeded",
    RunResult.FAILED: "failed",
    RunResult.SKIPPED: "did not start",
    RunResult.MISSED: "missed",
}

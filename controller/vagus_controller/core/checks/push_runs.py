"""Decides from a job's pushes whether it runs on its schedule. All times are Unix times.

A run is *missed* only if a push could have arrived at any time from just before it was due until the end of the grace
time. Otherwise it is *unseen*, and the next run decides.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from vagus_controller.models.push_schedule import EARLY_S, next_due
from vagus_controller.models.service_checks import PushSchedule

# An interval is only an upper limit, so the job may push at any time. A gap of more than this many seconds may thus
# hide a push long before one is due. A quick restart must not put off the alert for a daily job by a day.
_BRIEF_GAP_S: Final = 60.0
# The owner learns of a job that has been unseen for this many runs and seconds.
_UNKNOWN_RUNS, _UNKNOWN_S = 3, 86_400.0


class RunState(StrEnum):
    # No push has ever arrived.
    NEW = "new"
    OK = "ok"
    UNSEEN = "unseen"
    # The job has been new or unseen for too long.
    UNKNOWN = "unknown"
    FAILED = "failed"
    MISSED = "missed"
    UNFINISHED = "unfinished"


DOWN: Final = (RunState.FAILED, RunState.MISSED, RunState.UNFINISHED)
FAULTS: Final = (*DOWN, RunState.UNKNOWN)


class Push(NamedTuple):
    signal: Literal["start", "success", "failure"]
    message: str = ""
    exit_status: int | None = None
    # The length of the run, if the job has measured it.
    lasted_s: float | None = None


class JobRuns(Struct, kw_only=True, omit_defaults=True):
    """What is known about one job. It is saved, and shared with the other controllers."""

    # The schedule from which `due_at` was computed.
    schedule: PushSchedule
    due_at: float
    state: RunState = RunState.NEW
    # The latest push, the controller that received it, and the node that sent it, if any.
    pushed_at: float = 0.0
    controller: str = ""
    node: str = ""
    # Whether the push came from outside the controller's home, and not from a node.
    is_remote: bool = False
    # The start of the run that is under way.
    started_at: float = 0.0
    # The end of the latest run that has reported its result.
    ended_at: float = 0.0
    lasted_s: float | None = None
    message: str = ""
    exit_status: int | None = None
    # The latest time at which the awaited push may have been lost, or 0.
    blind_at: float = 0.0
    unseen_runs: int = 0
    unseen_since: float = 0.0

    @property
    def deadline(self) -> float:
        return min(self.due_at, self.started_at or self.due_at) + self.schedule.effective_grace_s

    def receive(self, push: Push, at: float) -> None:
        self.pushed_at, self.blind_at, self.unseen_runs = at, 0.0, 0
        if push.signal == "start":
            if self.state is not RunState.OK and self.state not in DOWN:
                self.state, self.due_at = RunState.OK, at
            self.started_at = at
            return
        self.state = RunState.OK if push.signal == "success" else RunState.FAILED
        self.lasted_s = at - self.started_at if 0 < self.started_at <= at else push.lasted_s
        self.started_at, self.ended_at, self.due_at = 0.0, at, next_due(self.schedule, at)
        self.message, self.exit_status = push.message, push.exit_status

    def note_gap(self, since: float, at: float) -> None:
        """Record that no push could arrive from `since` until `at`."""
        is_long = self.schedule.interval_s is not None and at - since > _BRIEF_GAP_S
        if is_long or self.started_at or at >= self.due_at - EARLY_S:
            self.blind_at = at

    def expire(self, at: float, *, is_explained: bool) -> None:
        """Call this once the deadline has passed. `is_explained` is true if another alert covers an unseen run."""
        if self.pushed_at and not self.blind_at:
            self.state = RunState.UNFINISHED if self.started_at else RunState.MISSED
            return
        self.due_at, self.started_at, self.blind_at = next_due(self.schedule, self.blind_at or at), 0.0, 0.0
        self.unseen_since = self.unseen_since if self.unseen_runs else at
        self.unseen_runs += not is_explained
        if self.unseen_runs >= _UNKNOWN_RUNS and at - self.unseen_since >= _UNKNOWN_S:
            self.state = RunState.UNKNOWN
        elif self.state is RunState.OK:
            self.state = RunState.UNSEEN

    def reschedule(self, schedule: PushSchedule, at: float) -> None:
        """A new schedule says nothing about the time before it applied."""
        self.schedule, self.due_at = schedule, next_due(schedule, self.ended_at or self.pushed_at or at)
        if self.deadline <= at or self.state in (RunState.UNSEEN, RunState.UNKNOWN):
            self.blind_at = at
        elif self.state in (RunState.MISSED, RunState.UNFINISHED):
            self.state = RunState.UNSEEN

    def set_clock_back(self, at: float) -> None:
        """Keep a time that was recorded by a wrong clock from putting off every alert."""
        if self.due_at > (due_at := next_due(self.schedule, at)):
            self.due_at, self.blind_at, self.started_at = due_at, due_at, 0.0

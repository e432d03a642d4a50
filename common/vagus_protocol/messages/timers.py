"""The part of a report that lists the node's systemd timers."""

from __future__ import annotations

from enum import StrEnum

from vagus_protocol.messages.base import Count, Message, Seconds, Text


class TimerState(StrEnum):
    """Sent as text, because later releases may add more values."""

    WAITING = "waiting"
    RUNNING = "running"
    # The run has lasted past the next scheduled one, and far longer than usual.
    STUCK = "stuck"
    OFF = "off"
    # The timer should repeat and is active, but systemd plans no further run.
    UNSCHEDULED = "unscheduled"
    # The timer fires once, for example after a boot, and has done so.
    DONE = "done"


class RunResult(StrEnum):
    """Sent as text, because later releases may add more values."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    # The timer fired, but a condition or a dependency kept the job from starting.
    SKIPPED = "skipped"
    # The run was due while the node was off, and systemd does not make up for it.
    MISSED = "missed"
    # The next run began before the agent could read the result.
    UNKNOWN = "unknown"


class JobRun(Message, frozen=True, kw_only=True):
    """A run that is over. `at` is when it began or was due, as a Unix timestamp. `result` is a `RunResult`."""

    at: Count
    result: Text
    length_s: Seconds | None = None


class Timer(Message, frozen=True, kw_only=True):
    """A timer and the `unit` that it starts. `state` is a `TimerState`. The times are Unix timestamps."""

    name: Text
    unit: Text
    state: Text = TimerState.WAITING.value
    last: JobRun | None = None
    running_since: Count | None = None
    next_at: Count | None = None
    is_packaged: bool = False
    # True if the timer starts a long-running service rather than a job.
    starts_daemon: bool = False

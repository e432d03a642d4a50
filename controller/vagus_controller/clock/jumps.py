"""Corrects stored timestamps after the system clock has jumped."""

from __future__ import annotations

import math
from collections.abc import Callable

from vagus_controller.clock.timekeeper import Timekeeper, describe_change
from vagus_controller.core.engine import Engine
from vagus_controller.history.archive import Archive
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.records import Severity


def handle_clock_jump(
    clock: Timekeeper,
    engine: Engine,
    store: HistoryStore,
    archive: Archive,
    on_jump: Callable[[float, float], None] | None,
) -> None:
    """Detect a jump of the system clock, correct the affected timestamps, and record an event.

    After a jump, this function calls `on_jump(by_s, since)`, so that the caller can correct its own timestamps. The
    callback should add `by_s` seconds to every timestamp that is `since` or later.
    """
    result = clock.check()
    if result is None:
        return
    change, correction = result
    if change.by_s and on_jump is not None:
        on_jump(change.by_s, math.inf if correction is None else correction.since)
    if correction is not None:
        archive.shift_times(correction.since, clock() - change.by_s, change.by_s)
        incident_ids = engine.shift_time(change.by_s, correction.since)
        store.shift_times(correction.rows, change.by_s, incident_ids)
    severity = Severity.WARNING if change.kind == "wrong" else Severity.INFO
    text = describe_change(change, clock(), correction)
    engine.outbox.event("controller", "clock", engine.config.name, text, severity)

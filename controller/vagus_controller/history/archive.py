"""Stores the nodes' metrics over time, for charts.

With SQLite, the metrics have their own file. With PostgreSQL, they have their own tables. The metrics are stored at
three resolutions:

  - Raw: one sample of a node's report every 10 seconds. A database row covers one minute.
  - Minute: one summary of the samples per minute. A row covers ten minutes.
  - Hour: one summary per hour. A row covers six hours.

This module must never delay a failover or crash the controller. `collect` runs in the event loop, so it only queues one
report per node every ten seconds. That is often enough, because a report's pressure (PSI) and packet loss values cover
ten seconds. A writer thread does all other work in small steps, and sleeps briefly after each step.

If the disk fails, `problem` describes the failure and the writer keeps trying. Meanwhile, the samples of the last 15
minutes wait in memory.

If the disk is short of space, the SQLite file keeps its size, and new rows take the place of the oldest. The size is
the limit, and not the free space, so another program that fills the disk erases no charts.

Each row carries the time of the controller's wall clock, because charts show that time. If the clock is set back, the
same period occurs twice. The samples from both occurrences are kept.
"""

from __future__ import annotations

import logging
import math
import shutil
import sqlite3
import threading
import time
import zlib
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain, groupby
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

import msgspec
import sqlalchemy as sa
from sqlalchemy.engine import URL, Connection, make_url
from sqlalchemy.exc import SQLAlchemyError

from vagus_controller.config import HistoryConfig
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.fleet.rare_parts import MAX_ARRIVALS, Measurement
from vagus_controller.history import chart_tables as tables
from vagus_controller.history import charts, late, rollup
from vagus_controller.history.chart_tables import row_id
from vagus_controller.history.database import Database
from vagus_controller.history.figures import response_values, scaled_values, unscale
from vagus_controller.history.rollup import HOUR, LEVELS, MINUTE, RAW, Chunk, Level, MetricSample, Sampler
from vagus_controller.history.usage_archive import UsageArchive
from vagus_controller.models.chart_views import NodeHistory, PairHistory, Sparklines
from vagus_controller.models.usage import NodeUsage, UsageHistory
from vagus_controller.views.usage import stretch_of
from vagus_protocol.codec import Rejected
from vagus_protocol.compression import expand_late
from vagus_protocol.messages import LateBatch, Observed, Report, Usage

log = logging.getLogger("vagus.history")

SCHEMA_VERSION: Final = 1
# The maximum number of chart points that `best_step` allows.
MAX_SLOTS: Final = 1500
# The response times of all checks share the rows of this name, which no node can have.
_CHECKS: Final = "(checks)"
_SAMPLE_GROUPS: Final = RAW.record_s
# At most `_MAX_QUEUED` reports wait for the writer thread. While the disk fails, at most `_MAX_WAITING` samples (15
# minutes) per node stay in memory.
_MAX_QUEUED: Final = 5_000
_MAX_WAITING: Final = 90
# The writer wakes up whenever the wall clock reaches a multiple of `_WRITE_INTERVAL_S`, which includes the end of each
# minute, and when `_WAKE_QUEUED` reports wait. While the disk fails, the writer tries again every `_RETRY_S`.
_WRITE_INTERVAL_S: Final = 5
_WAKE_QUEUED: Final = 50
_RETRY_S: Final = 1.0
# The writer sleeps this long after about half a millisecond of work, so that the event loop can run.
_YIELD_S: Final = 0.0005
_SAMPLES_PER_YIELD: Final = 10
_BATCH: Final = 50
_PRUNE_INTERVAL_S: Final = 600.0
# After the wall clock jumps by more than `_JUMP_S`, no old rows are deleted until the clock has been steady for
# `_TRUST_S`. A wrong clock could otherwise expire rows that should be kept.
_JUMP_S: Final = 60.0
_TRUST_S: Final = 590.0
_SHRINK_FACTOR: Final = 0.95
# A disk is short of space if less than a tenth is free, within these bounds in bytes. The lower bound leaves room for
# the write-ahead logs of both databases.
_MIN_RESERVE, _MAX_RESERVE = 10e6, 1e9
# The seconds of data that are kept however full the disk is. The next coarser resolution is computed from them.
_MIN_KEEP_S: Final = {RAW: 1800, MINUTE: 7 * 3600, HOUR: 86400}
# These two constants estimate the size of the data in PostgreSQL. `_ROW_BYTES` is the overhead of one row, including
# its index entry. `_PAGE_OVERHEAD` is a factor that allows for partly filled pages.
_ROW_BYTES: Final = 60
_PAGE_OVERHEAD: Final = 1.15


T = TypeVar("T")


class _QueuedReport(NamedTuple):
    node: str
    at: int
    report: Report
    observed: Observed | None


class _QueuedValues(NamedTuple):
    node: str
    at: int
    values: dict[str, int]


class _SampleShift(NamedTuple):
    """A clock correction: shift the samples taken from `since` to `until` by `by_s` seconds."""

    since: int
    until: int
    by_s: int


class Archive:
    """Writes chart data to the database and reads it back. Call `start` before use, and `stop` to flush."""

    def __init__(self, store_url: str, settings: HistoryConfig) -> None:
        self._database = Database(archive_url(store_url), tables.metadata, tables.schema, SCHEMA_VERSION)
        self._keep_s = {
            RAW: settings.raw_hours * 3600,
            MINUTE: settings.minute_days * 86400,
            HOUR: settings.hour_days * 86400,
        }
        self._max_bytes = settings.max_mb * 1_000_000
        # A second clock for deciding which rows have expired. A row is deleted only if it is too old by both this clock
        # and the wall clock. A wall clock that runs ahead therefore does not delete rows too early.
        self.expiry_clock: Callable[[], float] = lambda: math.inf
        # Used only by the event loop.
        self._groups: list[list[str]] = [[] for _ in range(_SAMPLE_GROUPS)]
        self._group_of: dict[str, int] = {}
        self._reported: dict[str, float] = {}
        self._second = self._check_slot = 0
        # How often the wall clock was set back.
        self._clock_setbacks = 0
        # The wall clock minus the monotonic clock, and the monotonic time at which the wall clock last jumped.
        self._clock_offset = 0.0
        self._steady_since = 0.0
        # Shared between the event loop and the writer thread.
        self._queue: deque[_QueuedReport | _QueuedValues | _SampleShift] = deque(maxlen=_MAX_QUEUED)
        self._clock = (0.0, 0.0)
        # Each arrival has its wall-clock time here.
        self._arrivals: deque[Measurement] = deque(maxlen=MAX_ARRIVALS)
        # What has happened on a node while the controller could not hear it. The event loop takes these.
        self.late_changes: deque[late.MissedChange] = deque(maxlen=MAX_ARRIVALS)
        self._usage = UsageArchive(self._database, self._stored_id, self._on_failure)
        self._stopping = threading.Event()
        self._wake = threading.Event()
        # The writer thread changes the following fields. Other threads must hold the lock to read them.
        self._lock = threading.Lock()
        self._waiting: dict[str, list[MetricSample]] = {}
        self._sparks: dict[str, charts.SparkBuffer] = {}
        self._node_ids: dict[str, int] = {}
        self._rolled_until = dict.fromkeys((MINUTE, HOUR), 0)
        # Used only by the writer thread.
        self._sampler = Sampler()
        self._shifts: list[_SampleShift] = []
        self._restored = False
        self._prune_at = 0.0
        # The fraction of the configured retention time for which rows are kept. It drops below 1 when the database
        # reaches its size limit.
        self._retention_share = 1.0
        # The share of the size limit that the data used when it was last pruned. It is 1 while rows are deleted early.
        self.used_share = 0.0
        # Whether the file must not grow, because its disk is short of space.
        self.lacks_space = False
        self._is_over_limit = False
        self._lost = 0
        self._problem = ""

    @property
    def problem(self) -> str:
        """Why chart data is not being saved and how to fix that; "" if saving works."""
        return self._problem or self._database.hang_problem("charts are")

    def pop_damaged(self) -> list[str]:
        return self._database.pop_damaged()

    @property
    def note(self) -> str:
        """After a downgrade, a notice that chart data goes to a separate database; otherwise ""."""
        return self._database.rollback_note("charts are")

    # --- starting and stopping ---------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the writer thread, which opens the database. Wait at most `START_TIMEOUT_S` for the database."""
        self._database.start_writer("vagus-history", self._open, self._run_writer, self._on_failure)

    def stop(self) -> None:
        """Flush pending samples and stop the writer; give up after 5 s."""
        self._stopping.set()
        self._wake.set()
        self._database.join_writer()
        self._database.close()

    def _open(self) -> None:
        with self._database.opened() as connection:
            numbers = {row.name: row.id for row in connection.execute(sa.select(tables.nodes))}
            until = {row.level: row.until for row in connection.execute(sa.select(tables.marks))}
            with self._lock:
                self._node_ids = numbers
                self._rolled_until = {level: until.get(level.name, 0) for level in self._rolled_until}

    # --- called from the event loop ----------------------------------------------------------------------------------

    def collect_checks(self, response_s: Mapping[str, float], wall: float) -> None:
        """Queue the checks' response times by their IDs. Only the first call for each sample counts."""
        if response_s and (slot := int(wall) // RAW.record_s) != self._check_slot:
            self._check_slot = slot
            self._queue.append(_QueuedValues(_CHECKS, max(int(wall), 0), response_values(response_s)))

    def collect_arrivals(self, arrivals: deque[Measurement], now: float, wall: float) -> None:
        """Take the workloads' usage and the late samples out of `arrivals`, and queue them for the writer."""
        while arrivals:
            arrival = arrivals.popleft()
            self._arrivals.append(arrival._replace(at=arrival.at + wall - now))

    def collect(self, nodes: Mapping[str, NodeState], now: float, wall: float) -> None:
        """Queue new reports for the writer. Call this at least once a second.

        Each second, a different tenth of the nodes is sampled, so every node is sampled once in ten seconds.
        """
        if abs(wall - now - self._clock_offset) > _JUMP_S:
            self._steady_since = now
        self._clock_offset = wall - now
        self._clock = (wall, now - self._steady_since)
        second = max(int(wall), 0)
        if second == self._second:
            return
        if second < self._second:
            self._clock_setbacks += 1
        first = self._second + 1 if 0 < second - self._second <= _SAMPLE_GROUPS else second
        is_due = second // _WRITE_INTERVAL_S != self._second // _WRITE_INTERVAL_S
        self._second = second
        if len(nodes) != len(self._group_of):
            for name in sorted(nodes.keys() - self._group_of.keys()):
                self._group_of[name] = len(self._group_of) % _SAMPLE_GROUPS
                self._groups[self._group_of[name]].append(name)
        for at in range(first, second + 1):
            for name in self._groups[at % _SAMPLE_GROUPS]:
                state = nodes.get(name)
                if state is None or state.report is None or state.report_at is None:
                    continue
                # A calm node reports once per sample. A report that is a moment late must not leave a gap in a chart.
                is_held = state.hold_s > 0 and now - state.report_at < state.interval_s + state.base_interval_s
                if state.report_at == self._reported.get(name) and not is_held:
                    continue
                self._reported[name] = state.report_at
                self._queue.append(_QueuedReport(name, at, state.report, state.observed))
        if is_due or len(self._queue) >= _WAKE_QUEUED:
            self._wake.set()

    def shift_times(self, since: float, until: float, by_s: float) -> None:
        """Correct the times of samples after the wall clock was corrected.

        Samples with a time from `since` to `until` move by `by_s` seconds. `by_s` is rounded to whole minutes, so that
        each row still covers one clock minute.
        """
        rounded_s = round(by_s / RAW.row_s) * RAW.row_s
        if rounded_s:
            self._queue.append(_SampleShift(math.floor(since), math.ceil(until), rounded_s))

    # --- writer thread -----------------------------------------------------------------------------------------------

    def _run_writer(self) -> None:
        while True:
            self._wake.wait(_RETRY_S if self._problem else None)
            self._wake.clear()
            stopping = self._stopping.is_set()
            self.write_pending(flush_all=stopping)
            if stopping:
                return

    def write_pending(self, *, flush_all: bool = False) -> None:
        """Run one round of the writer thread: turn the queued reports into samples, and write the completed minutes."""
        try:
            self._sample_queued()
            if self._problem or not self._database.is_open:
                self._open()
            self._apply_shifts()
            self._restore_sparks()
            self._write(flush_all=flush_all)
            self._write_arrivals(flush_all=flush_all)
            self._on_recovery()
        except (SQLAlchemyError, sqlite3.Error) as error:
            self._on_failure(error)
        except Exception as error:
            log.exception("history: internal error; keeping charts in memory")
            self._on_failure(error)

    def _sample_queued(self) -> None:
        for index in range(len(self._queue)):
            if index and index % _SAMPLES_PER_YIELD == 0:
                self._stopping.wait(_YIELD_S)
            item = self._queue.popleft()
            if isinstance(item, _SampleShift):
                self._shifts.append(item)
                self._usage.shift_waiting(item.since, item.by_s)
                with self._lock:
                    self._waiting = {
                        node: [
                            waiting_sample._replace(
                                at=waiting_sample.at + item.by_s * (waiting_sample.at >= item.since)
                            )
                            for waiting_sample in samples
                        ]
                        for node, samples in self._waiting.items()
                    }
                    self._sparks.clear()
                self._restored = False
                continue
            values = item.values if isinstance(item, _QueuedValues) else scaled_values(item.report, item.observed)
            sample = self._sampler.create_sample(item.node, item.at, values)
            with self._lock:
                waiting = self._waiting.setdefault(item.node, [])
                waiting.append(sample)
                if len(waiting) > _MAX_WAITING:
                    del waiting[0]
                    self._lost += 1
                if "load" in values:
                    self._sparks.setdefault(item.node, charts.SparkBuffer()).add(item.at, values["load"])

    def _apply_shifts(self) -> None:
        """Apply pending clock corrections to the stored samples.

        The minute and hour averages of the affected time are deleted, so that they are rebuilt.
        """
        while self._shifts:
            since, until, by_s = self._shifts[0]
            since = max(since, until - int(self._keep_s[RAW]))
            for level, mark in self._rolled_until.items():
                self._set_mark(level, min(mark, min(since, since + by_s) // level.row_s * level.row_s))
            for number in self._node_ids.values():
                with self._database.engine.begin() as connection:
                    rows = [
                        _shifted(chunk, by_s) for chunk in self._read_rows(connection, RAW, number, since, until + 1)
                    ]
                    for level, table in tables.rows.items():
                        range_start = since // level.row_s * level.row_s
                        ids = table.c.id
                        old = sa.and_(ids >= row_id(number, range_start), ids < row_id(number, until + 1))
                        connection.execute(sa.delete(table).where(old))
                    self._insert(connection, RAW, [_row(number, chunk, self._clock_setbacks) for chunk in rows])
                    self._usage.shift_stored(connection, number, since, until + 1, by_s)
                self._stopping.wait(_YIELD_S)
            del self._shifts[0]

    def _set_mark(self, level: Level, until: int) -> None:
        with self._database.engine.begin() as connection:
            connection.execute(sa.delete(tables.marks).where(tables.marks.c.level == level.name))
            connection.execute(sa.insert(tables.marks).values(level=level.name, until=until))
        with self._lock:
            self._rolled_until[level] = until

    def _write(self, *, flush_all: bool) -> None:
        """Write the completed minutes to disk. Then compute summaries and delete old rows, if either task is due."""
        wall, steady_s = self._clock
        minute = int(wall) // RAW.row_s * RAW.row_s
        ready = {
            node: [sample for sample in samples if flush_all or sample.at // RAW.row_s * RAW.row_s != minute]
            for node, samples in self._waiting.items()
        }
        ready = {node: samples for node, samples in ready.items() if samples}
        try:
            for nodes in _batches(sorted(ready)):
                self._flush({node: ready[node] for node in nodes})
            if ready and not flush_all:
                self._roll_up(MINUTE, RAW, minute)
                self._roll_up(HOUR, MINUTE, min(minute, self._rolled_until[MINUTE]))
        finally:
            # On a full disk, a write can succeed only after old rows have made room.
            if ready and not flush_all:
                with suppress(OSError, SQLAlchemyError):
                    self._check_space()
                if steady_s >= _TRUST_S and time.monotonic() >= self._prune_at:
                    self._prune(int(min(wall, self.expiry_clock())))
                    self._prune_at = time.monotonic() + _PRUNE_INTERVAL_S

    def _write_arrivals(self, *, flush_all: bool) -> None:
        """Handle arrivals for at most one write interval, so that late samples never hold up the live ones for long."""
        deadline = time.monotonic() + _WRITE_INTERVAL_S / 2
        while self._arrivals and time.monotonic() < deadline:
            node, at, data = self._arrivals.popleft()
            if isinstance(data, Usage):
                self._usage.add(node, stretch_of(data, at))
            else:
                self._fill_gaps(node, at, data)
            self._stopping.wait(_YIELD_S)
        for node in self._usage.due(math.inf if flush_all else self._clock[0]):
            with self._database.track_wait(), self._database.engine.begin() as connection:
                self._usage.write(connection, node, self._node_id(connection, node))
            self._usage.mark_written(node)
            self._stopping.wait(_YIELD_S)

    def _fill_gaps(self, node: str, arrived_at: float, batch: LateBatch) -> None:
        """Store late samples for the times that have none, and summarise those times again."""
        found = expand_late(batch.zlib)
        if isinstance(found, Rejected):
            log.warning("history: skipping late samples of %s: %s", node, found.reason)
            return
        ended_at = arrived_at - batch.age_s
        for usage in found.usage:
            if late.is_recent(batch.age_s + usage.age_s):
                self._usage.add(node, stretch_of(usage, ended_at))
        if not (slots := late.slots(found.samples, ended_at, arrived_at)):
            return
        start, end = min(slots), max(slots) + RAW.record_s
        with self._database.track_wait(), self._database.engine.begin() as connection:
            number = self._node_id(connection, node)
            raw, minutes = (list(self._read_rows(connection, level, number, start, end)) for level in (RAW, MINUTE))
            for at in late.taken(raw, minutes, self._waiting.get(node, ())):
                slots.pop(at, None)
            chunks = late.chunks(slots)
            # A row's ID has the second of its first sample, so a late row never replaces a live one.
            self._insert(connection, RAW, [_row(number, chunk) for chunk in chunks])
            # The finer rows of an old summary may be gone, so add to the summary instead of computing it again.
            for level in (MINUTE, HOUR):
                for row_start, new in groupby(chunks, lambda chunk: chunk.start - chunk.start % level.row_s):  # noqa: B023
                    if row_start < self._rolled_until[level]:
                        self._add_to_summary(connection, level, number, row_start, new)
        with self._lock:
            for at, sample in slots.items():
                if "load" in sample.values and at > arrived_at - charts.SPARK_S * (charts.SPARK_POINTS - 1):
                    self._sparks.setdefault(node, charts.SparkBuffer()).add(at, sample.values["load"])
        self.late_changes.extend(late.missed_changes(node, slots, ended_at))

    def _add_to_summary(
        self, connection: Connection, level: Level, number: int, start: int, new: Iterable[Chunk]
    ) -> None:
        rolled = rollup.roll_up(chain(self._read_rows(connection, level, number, start, start + 1), new), start, level)
        if rolled is not None:
            connection.execute(sa.delete(tables.rows[level]).where(tables.rows[level].c.id == row_id(number, start)))
            self._insert(connection, level, [_row(number, rolled)])

    def _flush(self, ready: dict[str, list[MetricSample]]) -> None:
        rows = []
        with self._database.track_wait(), self._database.engine.begin() as connection:
            for node, samples in ready.items():
                number = self._node_id(connection, node)
                for _, group in groupby(samples, lambda sample: sample.at // RAW.row_s):
                    rows.append(_row(number, rollup.build_chunk(list(group)), self._clock_setbacks))
                self._stopping.wait(_YIELD_S)
            self._insert(connection, RAW, rows)
        with self._lock:
            for node, samples in ready.items():
                written = set(map(id, samples))
                remaining = [sample for sample in self._waiting[node] if id(sample) not in written]
                if remaining:
                    self._waiting[node] = remaining
                else:
                    del self._waiting[node]

    def _stored_id(self, node: str) -> int | None:
        return self._node_ids.get(node)

    def _node_id(self, connection: Connection, node: str) -> int:
        number = self._node_ids.get(node)
        if number is None:
            number = max(self._node_ids.values(), default=0) + 1
            connection.execute(sa.insert(tables.nodes).values(id=number, name=node))
            self._node_ids[node] = number
        return number

    def _insert(self, connection: Connection, level: Level, rows: list[dict[str, object]]) -> None:
        if rows:
            connection.execute(self._database.insert(tables.rows[level]).on_conflict_do_nothing(), rows)

    def _roll_up(self, level: Level, finer: Level, until: int) -> None:
        """Summarise the rows of the resolution `finer` into rows of the resolution `level`, up to the time `until`.

        Running this twice is safe. After the clock was set back, a summary for the same time may already exist. The
        summary with more samples is then kept.
        """
        until -= until % level.row_s
        # If the clock was ahead and has been corrected, `_rolled_until` lies in the future. Move it back to `until`.
        range_start = self._rolled_until[level] = min(self._rolled_until[level], until)
        if range_start == until:
            return
        for nodes in _batches(sorted(self._node_ids)):
            rows = []
            with self._database.engine.begin() as connection:
                for node in nodes:
                    number = self._node_ids[node]
                    chunks = list(self._read_rows(connection, finer, number, range_start, until))
                    if not chunks:
                        continue
                    existing = {
                        stored.start: stored
                        for stored in self._read_rows(connection, level, number, range_start, until)
                    }
                    for start, group in groupby(chunks, lambda chunk: chunk.start - chunk.start % level.row_s):
                        rolled = rollup.roll_up(group, start, level)
                        if rolled is None:
                            continue
                        if start in existing and sum(existing[start].counts) < sum(rolled.counts):
                            connection.execute(
                                sa.delete(tables.rows[level]).where(tables.rows[level].c.id == row_id(number, start))
                            )
                        rows.append(_row(number, rolled))
                    self._stopping.wait(_YIELD_S)
                self._insert(connection, level, rows)
        self._set_mark(level, until)

    def _restore_sparks(self) -> None:
        """After a restart, refill each node's small load chart with the last hour from disk.

        Do nothing until `collect` has provided the current time.
        """
        wall = int(self._clock[0])
        if self._restored or not wall:
            return
        since = wall - charts.SPARK_S * charts.SPARK_POINTS
        for node, number in list(self._node_ids.items()):
            with self._database.engine.connect() as connection:
                chunks = list(self._read_rows(connection, MINUTE, number, since, wall))
            with self._lock:
                spark = self._sparks.setdefault(node, charts.SparkBuffer())
                for chunk in chunks:
                    for offset, figure in zip(chunk.offsets, chunk.mean.get("load", ()), strict=False):
                        if figure is not None:
                            spark.add(chunk.start + offset, figure)
            self._stopping.wait(_YIELD_S)
        self._restored = True

    # --- retention ---------------------------------------------------------------------------------------------------

    def _check_space(self) -> None:
        """Update `lacks_space`. The disk of a PostgreSQL server is out of sight."""
        if self._database.is_sqlite:
            disk = shutil.disk_usage(Path(self._database.name).resolve().parent)
            is_short = disk.free < min(max(disk.total / 10, _MIN_RESERVE), _MAX_RESERVE)
            self.lacks_space = is_short and self._page_bytes("page_count") * _SHRINK_FACTOR < self._max_bytes
            if is_short:
                # The write-ahead log then starts over, instead of growing.
                self._pragma("wal_checkpoint")

    def _prune(self, wall: int) -> None:
        """Delete expired rows. If the data is still too large, keep rows for a shorter time until the data fits.

        PostgreSQL does not return the freed space to the file system, but reuses the space after a vacuum.
        """
        # Part of a file that must not grow stays free for the rows that arrive until the next time.
        limit = self._page_bytes("page_count") * _SHRINK_FACTOR if self.lacks_space else self._max_bytes
        self._is_over_limit = (used := self._used_bytes()) > self._max_bytes
        if used < _SHRINK_FACTOR * limit:
            self._retention_share = min(self._retention_share / _SHRINK_FACTOR, 1.0)
        self._delete_old(wall)
        while self._used_bytes() > limit and self._retention_share > 0.001:
            self._retention_share *= _SHRINK_FACTOR
            self._delete_old(wall)
        share = self._used_bytes() / self._max_bytes
        # Far below the limit, only a lack of disk space can have shortened the retention.
        self.used_share = 1.0 if self._retention_share < 1.0 and share > 0.8 else share
        if not self._database.is_sqlite and self._retention_share < 1.0:
            with self._database.engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
                connection.execute(sa.text(f"vacuum {', '.join(table.name for _, table in tables.ALL_ROWS)}"))

    def _kept_s(self, level: Level) -> float:
        keep_s = self._keep_s[level]
        return max(keep_s * self._retention_share, 0 if self._is_over_limit else min(keep_s, _MIN_KEEP_S[level]))

    def _delete_old(self, wall: int) -> None:
        for level, table in tables.ALL_ROWS:
            oldest = max(int(wall - self._kept_s(level)), 0)
            ids = table.c.id
            for numbers in _batches(sorted(self._node_ids.values())):
                with self._database.engine.connect() as connection:
                    for number in numbers:
                        old = sa.and_(ids >= row_id(number, 0), ids < row_id(number, oldest))
                        connection.execute(sa.delete(table).where(old))
                        # A large transaction would need disk space for its write-ahead log.
                        connection.commit()
                self._stopping.wait(_YIELD_S)

    def _pragma(self, name: str) -> int:
        with self._database.engine.connect() as connection:
            return int(connection.exec_driver_sql(f"PRAGMA {name}").scalar_one())

    def _page_bytes(self, count: str) -> int:
        return self._pragma(count) * self._pragma("page_size")

    def _used_bytes(self) -> int:
        if self._database.is_sqlite:
            return self._page_bytes("page_count") - self._page_bytes("freelist_count")
        with self._database.engine.connect() as connection:
            names = [table.name for _, table in tables.ALL_ROWS]
            file_bytes = sum(
                int(connection.execute(sa.text("select pg_total_relation_size(:name)"), {"name": name}).scalar_one())
                for name in names
            )
            if file_bytes <= self._max_bytes:
                return file_bytes
            # PostgreSQL's file sizes include free space. Estimate the size of the data alone: add up the rows, then add
            # the overhead for the index and the pages.
            sizes = [
                connection.scalar(sa.select(sa.func.sum(sa.func.pg_column_size(table.c.data) + _ROW_BYTES)))
                for _, table in tables.ALL_ROWS
            ]
            return min(int(sum(int(size or 0) for size in sizes) * _PAGE_OVERHEAD), file_bytes)

    # --- the Charts protocol -----------------------------------------------------------------------------------------

    def has_node(self, node: str) -> bool:
        """Return whether the node is in the fleet or may have data on disk."""
        return node in self._group_of or node in self._node_ids

    def best_step(self, start: int, end: int) -> int:
        """Return the finest resolution, in seconds per point, for a chart from `start` to `end`.

        A resolution must meet two conditions. Its stored data must reach back to `start`, and the chart must have at
        most `MAX_SLOTS` points.
        """
        wall, _ = self._clock
        for level in LEVELS:
            fits = (end - start) / level.record_s <= MAX_SLOTS
            if fits and (start >= wall - self._kept_s(level) - level.row_s or level is HOUR):
                return level.record_s
        hours = -(-(end - start) // (HOUR.record_s * MAX_SLOTS))
        return HOUR.record_s * hours

    def node_history(
        self, node: str, start: int, end: int, step_s: int, *, links: bool = False, peers: Collection[str] = ()
    ) -> NodeHistory:
        chunks = self._load_chunks(node, start, end, step_s)
        return charts.node_history(chunks, node, start, end, step_s, links=links, peers=peers)

    def check_history(self, check_id: str, start: int, end: int, step_s: int) -> NodeHistory:
        return charts.check_history(self._load_chunks(_CHECKS, start, end, step_s), check_id, start, end, step_s)

    def pair_history(self, a: str, b: str, start: int, end: int, step_s: int) -> PairHistory:
        ends = [(node, self._load_chunks(node, start, end, step_s)) for node in (a, b)]
        return charts.pair_history(ends, start, end, step_s)

    def usage_now(self, node: str, usage: Usage | None, wall: float) -> NodeUsage:
        return self._usage.table_now(node, usage, wall)

    def usage_at(self, node: str, start: int, end: int) -> NodeUsage:
        return self._usage.table_at(node, self._usage_level(start, end), start, end)

    def usage_history(self, node: str, start: int, end: int, step_s: int) -> UsageHistory:
        return self._usage.history(node, self._usage_level(start, end), start, end, step_s)

    def _usage_level(self, start: int, end: int) -> Level:
        return MINUTE if self.best_step(start, end) < HOUR.record_s else HOUR

    def sparklines(self) -> Sparklines:
        slot = int(self._clock[0]) // charts.SPARK_S
        with self._lock:
            points = {node: spark.means(slot) for node, spark in sorted(self._sparks.items())}
        return Sparklines(
            step_s=charts.SPARK_S,
            end=(slot + 1) * charts.SPARK_S,
            nodes={
                node: [None if mean is None else unscale("load", mean) for mean in means]
                for node, means in points.items()
                if any(mean is not None for mean in means)
            },
        )

    def _load_chunks(self, node: str, start: int, end: int, step_s: int) -> Iterator[Chunk]:
        """Yield a node's data from `start` to `end`. Rows are decoded one at a time, to save memory.

        The older data comes from the coarsest rows that are still fine enough for `step_s`. Recent data has no summary
        yet, so it comes from finer rows. The newest samples come from memory.
        """
        # Read memory first and the disk second. The writer may move a sample to the disk between the two reads. In this
        # order, the sample is found twice. In the opposite order, it would be missed.
        with self._lock:
            waiting = list(self._waiting.get(node, ()))
            number, until = self._node_ids.get(node), dict(self._rolled_until)
        summaries: list[Iterator[Chunk]] = []
        raw: Iterable[Chunk] = ()
        if number is not None:
            try:
                with self._database.reading() as connection:
                    if connection is not None:
                        for level in (HOUR, MINUTE):
                            if step_s >= level.record_s and start < until[level]:
                                summaries += [self._read_rows(connection, level, number, start, min(end, until[level]))]
                                start = until[level]
                        raw = self._read_rows(connection, RAW, number, start, end)
            except SQLAlchemyError as error:
                self._on_failure(error)
        yield from chain.from_iterable(summaries)
        seen: set[int] = set()
        for chunk in raw:
            seen.update(chunk.start + offset for offset in chunk.offsets)
            yield chunk
        if remaining := [sample for sample in waiting if sample.at not in seen]:
            yield rollup.build_chunk(remaining)

    def _read_rows(self, connection: Connection, level: Level, number: int, start: int, end: int) -> Iterator[Chunk]:
        """Fetch the node's rows that overlap the time from `start` to before `end`, and decode them on demand."""
        ids = tables.rows[level].c.id
        start -= start % level.row_s
        query = (
            sa.select(tables.rows[level].c.data)
            .where(ids >= row_id(number, start), ids < row_id(number, end))
            .order_by(ids)
        )
        return self._decode_rows(connection.execute(query).scalars().all())

    def _decode_rows(self, rows: Iterable[bytes]) -> Iterator[Chunk]:
        for data in rows:
            try:
                yield rollup.decode(tables.decompress(data))
            except (zlib.error, msgspec.MsgspecError, ValueError, RecursionError) as error:
                self._database.report_damage(str(error))
                log.warning("history: skipping a corrupt row of %s: %s", self._database.name, error)

    # --- error handling ----------------------------------------------------------------------------------------------

    def _on_failure(self, error: Exception) -> None:
        problem = self._database.report_failure("charts are", error, log)
        with self._lock:
            self._problem = problem

    def _on_recovery(self) -> None:
        if self._problem:
            with self._lock:
                lost, self._lost, self._problem = self._lost, 0, ""
            log.warning("history: %s works again; the oldest %d samples were lost", self._database.name, lost)


def archive_url(store_url: str) -> URL:
    """Return the URL of the chart database, given the URL of the event store.

    With SQLite this is `vagus-history.db` next to `vagus.db`. With PostgreSQL it is the same database.
    """
    url = make_url(store_url)
    if url.get_backend_name() != "sqlite" or not url.database:
        return url
    file = Path(url.database)
    return url.set(database=str(file.with_name(f"{file.stem}-history{file.suffix}")))


def sqlite_files(store_url: str) -> list[Path]:
    """Return the SQLite files for events and charts, or an empty list with PostgreSQL."""
    urls = (make_url(store_url), archive_url(store_url))
    return [Path(url.database) for url in urls if url.get_backend_name() == "sqlite" and url.database]


def _batches(names: Sequence[T]) -> Iterable[Sequence[T]]:
    return (names[at : at + _BATCH] for at in range(0, len(names), _BATCH))


def _shifted(chunk: Chunk, by_s: int) -> Chunk:
    return msgspec.structs.replace(chunk, start=chunk.start + by_s)


def _row(number: int, chunk: Chunk, setbacks: int = 0) -> dict[str, object]:
    return {"id": row_id(number, chunk.start, setbacks), "data": zlib.compress(rollup.encode(chunk))}

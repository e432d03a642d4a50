"""Stores events, ledger entries (decisions), incidents and saved state in SQLite or PostgreSQL.

This module must never delay a failover or crash the controller. The `record_*` methods therefore only add rows to a
buffer in memory. A writer thread commits the rows in batches. Queries also return the rows that are not on disk yet.

If the disk is full, read-only, damaged or hung, `problem` describes the failure. The newest rows then stay in memory,
and the writer keeps trying until the disk works again.
"""

from __future__ import annotations

import logging
import sqlite3
import threading
import time
import zlib
from collections.abc import Callable, Collection
from contextlib import suppress
from json import JSONDecodeError
from typing import Any, Final, NamedTuple

import msgspec
import sqlalchemy as sa
from sqlalchemy.engine import Connection, make_url
from sqlalchemy.exc import SQLAlchemyError

from vagus_controller.core.incidents.incident import shift_timestamps
from vagus_controller.history import journals
from vagus_controller.history.database import Database
from vagus_controller.history.journals import E, Journal, from_row, to_row
from vagus_controller.models.records import IncidentView, LedgerEntry, Severity
from vagus_controller.models.row_facts import EventFacts, SettingsFacts
from vagus_controller.models.views import EventEntry, HistoryQuery

log = logging.getLogger("vagus.store")

SCHEMA_VERSION: Final = 1
MAX_LIMIT: Final = 1000
# Maximum rows per transaction. A value from `save_state` must wait for the current transaction, and this limit keeps
# that wait to a few tens of milliseconds.
_BATCH: Final = 1000
# Seconds to wait for more rows before a commit. Fewer commits reduce the wear on an SD card.
_COMMIT_DELAY_S: Final = 0.1
# The number of free database pages to release per vacuum step. 1000 pages are about 4 MB.
_VACUUM_PAGES: Final = 1000
_PRUNE_INTERVAL_S: Final = 600.0
_PRUNE_EVERY_ROWS: Final = 1000
_RETRY_S: Final = 2.0

# Splits a value into a head and named parts. Parts with the same name must have the same content.
Splitter = Callable[[bytes], tuple[bytes, dict[str, bytes]]]


class _UnsavedState(NamedTuple):
    value: bytes
    split: Splitter | None


class _RowShift(NamedTuple):
    """A clock correction for a range of rows.

    The range starts at the ID `first` and ends before the ID `end`. Both fields have one value per table. A row in the
    range moves by `by_s` seconds if its time is after `later_than`. The incidents in `skip_incidents` stay unchanged.
    """

    first: tuple[int, ...]
    end: tuple[int, ...]
    by_s: float
    skip_incidents: Collection[int]
    later_than: float = 0.0


class HistoryStore:
    """Writes the history and implements `HistoryReader` for reading it.

    Call `start` before use and `stop` to flush. All methods are thread-safe.
    """

    def __init__(self, url: str, keep_days: float, keep_rows: int) -> None:
        """`keep_rows` limits each table (events, ledger, incidents) separately."""
        # Returns the current Unix time, which decides when rows are old enough to delete.
        self.clock: Callable[[], float] = time.time
        self._database = Database(make_url(url), journals.metadata, journals.schema, SCHEMA_VERSION)
        self._keep_s = keep_days * 86400
        self._keep_rows = keep_rows
        self._events = Journal(journals.events, EventEntry)
        self._ledger = Journal(journals.ledger, LedgerEntry)
        self._incidents = Journal(journals.incidents, IncidentView)
        self._journals: tuple[Journal[Any], ...] = (self._events, self._ledger, self._incidents)
        self._unsaved: dict[str, _UnsavedState] = {}
        self._shifts: list[_RowShift] = []
        self._lock = threading.Lock()
        self._wake = threading.Condition(self._lock)
        self._saved = threading.Condition(self._lock)
        self._stopping = False
        # True if the database must be reopened before the next write, because its file may have been replaced.
        self._needs_reopen = True
        self._problem = ""
        self._prune_at = 0.0
        self._prune_rows = 0

    @property
    def problem(self) -> str:
        """Why history is not being saved and how to fix that; "" if saving works."""
        return self._problem or self._database.hang_problem("history is")

    def report_damage(self, cause: str) -> None:
        self._database.report_damage(cause)

    def pop_damaged(self) -> list[str]:
        return self._database.pop_damaged()

    @property
    def note(self) -> str:
        """After a downgrade, a notice that the history goes to a separate database; otherwise ""."""
        return self._database.rollback_note("events, decisions and incidents are")

    # --- starting and stopping ---------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the writer thread, which opens the database. Wait at most `START_TIMEOUT_S` for the database."""
        self._database.start_writer("vagus-store", self._open, self._run_writer, self._on_failure)

    def stop(self) -> None:
        """Flush pending rows and stop the writer; give up after 5 s."""
        with self._lock:
            self._stopping = True
            self._wake.notify()
        self._database.join_writer()
        with self._lock:
            unwritten = sum(len(journal.waiting) for journal in self._journals)
        if unwritten:
            log.error("store: %d rows were not written: %s", unwritten, self._problem or "the disk is too slow")
        self._database.close()

    def _open(self) -> None:
        with self._database.opened() as connection:
            last = [
                connection.scalar(sa.select(sa.func.max(source.table.c.id))) or self._database.newest_id(source.table)
                for source in self._journals
            ]
            self._events.add_facts_column(connection)
            self._ledger.add_facts_column(connection)
            # The IDs must be known before `is_open` becomes true.
            with self._lock:
                for journal, newest in zip(self._journals, last, strict=True):
                    journal.next_id = max(journal.next_id, newest + 1) if journal.used else newest + 1
                self._needs_reopen = False

    # --- writing -------------------------------------------------------------------------------------------------

    def record_event(
        self,
        *,
        at: float,
        source: str,
        kind: str,
        subject: str,
        text: str,
        severity: Severity,
        facts: EventFacts | None = None,
    ) -> EventEntry:
        with self._lock:
            entry = self._events.add(
                EventEntry(
                    id=self._events.allocate_id(),
                    at=at,
                    source=source,
                    kind=kind,
                    subject=subject,
                    text=text,
                    severity=severity,
                    facts=facts,
                )
            )
            self._wake.notify()
        return entry

    def record_ledger(
        self,
        *,
        at: float,
        who: str,
        action: str,
        subject: str,
        reason: str,
        evidence: tuple[str, ...],
        outcome: str,
        facts: SettingsFacts | None = None,
    ) -> LedgerEntry:
        with self._lock:
            entry = self._ledger.add(
                LedgerEntry(
                    id=self._ledger.allocate_id(),
                    at=at,
                    who=who,
                    action=action,
                    subject=subject,
                    reason=reason,
                    evidence=evidence,
                    outcome=outcome,
                    facts=facts,
                )
            )
            self._wake.notify()
        return entry

    def update_outcome(self, ledger_id: int, outcome: str) -> None:
        with self._lock:
            waiting = self._ledger.waiting.get(ledger_id)
            if waiting is not None:
                self._ledger.waiting[ledger_id] = msgspec.structs.replace(waiting, outcome=outcome)
            self._ledger.outcomes[ledger_id] = outcome
            while len(self._ledger.outcomes) > journals.MAX_WAITING:
                del self._ledger.outcomes[next(iter(self._ledger.outcomes))]
            self._wake.notify()

    def new_incident_id(self, above: int = 0) -> int:
        with self._lock:
            self._incidents.next_id = max(self._incidents.next_id, above + 1)
            return self._incidents.allocate_id()

    def record_incident(self, incident: IncidentView) -> None:
        """Record an incident, replacing any earlier version of it."""
        with self._lock:
            # A full buffer drops its oldest entry first. Remove the incident and add it again, so that it becomes the
            # newest entry.
            self._incidents.waiting.pop(incident.id, None)
            self._incidents.add(incident)
            self._wake.notify()

    def next_ids(self) -> tuple[int, ...]:
        """Return the next IDs for events, ledger entries and incidents. Later rows get these IDs or higher ones."""
        with self._lock:
            return tuple(journal.next_id for journal in self._journals)

    def shift_times(self, first: tuple[int, ...], by_s: float, skip_incidents: Collection[int]) -> None:
        """Move the times of rows by `by_s` seconds, after the wall clock was corrected.

        `first` holds the ID of the first affected row in each table. The incidents in `skip_incidents` are left
        unchanged, because the caller records them again.
        """
        end = self.next_ids()
        with self._lock:
            self._shifts.append(_RowShift(first, end, by_s, skip_incidents))
            self._wake.notify()

    def correct_later_than(self, at: float) -> None:
        """Repair rows whose time is after `at`.

        An earlier release may have written such rows while the clock was ahead. All these rows move back by the same
        amount, so that the first wrong row gets the time of the correct row before it.
        """
        for journal in self._journals:
            columns = journal.table.c
            rows = sa.select(columns.id, columns.at).limit(1)
            correct_rows = rows.where(columns.at <= at)
            for future_row in self._read(rows.where(columns.at > at).order_by(columns.id)):
                before = self._read(correct_rows.where(columns.id < future_row["id"]).order_by(columns.id.desc()))
                reference = before or self._read(correct_rows.order_by(columns.id)) or [{"at": at}]
                first = tuple(future_row["id"] if other is journal else 0 for other in self._journals)
                end = tuple(other.next_id if other is journal else 0 for other in self._journals)
                with self._lock:
                    self._shifts.append(_RowShift(first, end, reference[0]["at"] - future_row["at"], (), later_than=at))
                    self._wake.notify()

    @property
    def is_open(self) -> bool:
        """Whether the database is open and working, so that data from earlier runs can be read."""
        return self._database.is_open and not self._problem

    def newest_at(self, before: int) -> float:
        """Return the time of the newest event with an ID below `before`, or 0.0 if there is none."""
        newest = self.events(HistoryQuery(1, before=before))
        return newest[0].at if newest else 0.0

    def save_state(self, key: str, value: bytes, split: Splitter | None = None) -> None:
        """Store `value` under `key`. The value is in memory at once, and the writer thread syncs it to disk soon after.

        This method does not wait for the disk. A write to an SD card can take seconds, which would delay a failover.

        With `split`, only the value's head and its new parts are written. `load_state` and `load_parts` read them.
        """
        with self._lock:
            self._unsaved[key] = _UnsavedState(value, split)
            self._wake.notify()

    def open_entries(self, open_outcomes: Collection[str]) -> list[LedgerEntry]:
        """Return the recent ledger entries on disk whose outcome is one of `open_outcomes`, oldest first."""
        ledger = journals.ledger.c
        recent = sa.select(*self._ledger.columns).where(ledger.id >= self._ledger.next_id - journals.MAX_WAITING)
        rows = self._read(recent.where(ledger.outcome.in_(open_outcomes)).order_by(ledger.id))
        return self._decode(rows, LedgerEntry)

    def wait_for_state(self, key: str, within_s: float) -> bool:
        """Wait up to `within_s` for the latest value of `key` to reach the disk. Return True if the value is on disk.

        This call blocks, so do not use it in the event loop.
        """
        with self._lock:
            self._saved.wait_for(lambda: key not in self._unsaved or bool(self._problem), within_s)
            return key not in self._unsaved

    def load_state(self, key: str) -> bytes | None:
        with self._lock:
            if key in self._unsaved:
                return self._unsaved[key].value
        rows = self._read(sa.select(journals.state.c.value).where(journals.state.c.key == key))
        if rows and not isinstance(rows[0]["value"], bytes | memoryview):
            self.report_damage(key)
            return None
        return bytes(rows[0]["value"]) if rows else None

    def load_parts(self, key: str) -> dict[str, bytes]:
        """Return the parts on disk of the value under `key`, by name. Damaged parts are left out."""
        parts = {}
        for row in self._read(sa.select(journals.state).where(journals.state.c.key.startswith(f"{key}/"))):
            with suppress(zlib.error, TypeError):
                parts[row["key"].removeprefix(f"{key}/")] = zlib.decompress(row["value"])
        return parts

    # --- the HistoryReader protocol ----------------------------------------------------------------------------------

    def events(self, wanted: HistoryQuery) -> list[EventEntry]:
        return self._list(self._events, wanted)

    def ledger(self, wanted: HistoryQuery) -> list[LedgerEntry]:
        return self._list(self._ledger, wanted)

    def incidents(self, wanted: HistoryQuery) -> list[IncidentView]:
        return self._list(self._incidents, wanted)

    def incident(self, incident_id: int) -> IncidentView | None:
        views = self.incidents(HistoryQuery(1, before=incident_id + 1))
        return views[0] if views and views[0].id == incident_id else None

    def _list(self, journal: Journal[E], wanted: HistoryQuery) -> list[E]:
        wanted = wanted._replace(limit=max(1, min(wanted.limit, MAX_LIMIT)))
        # Read memory first and the disk second. The writer may move a row to the disk between the two reads. In this
        # order, the row is found twice. In the opposite order, it would be missed.
        with self._lock:
            waiting = journal.select_waiting(wanted)
            outcomes = dict(journal.outcomes)
        by_id = {entry.id: entry for entry in self._decode(self._read(journal.query(wanted)), journal.kind)}
        for entry_id in outcomes.keys() & by_id.keys():
            by_id[entry_id] = msgspec.structs.replace(by_id[entry_id], outcome=outcomes[entry_id])
        by_id |= {entry.id: entry for entry in waiting}
        return [by_id[entry_id] for entry_id in sorted(by_id, reverse=True)[: wanted.limit]]

    def _decode(self, rows: list[dict[str, Any]], kind: type[E]) -> list[E]:
        """Return the entries of the rows that are intact. SQLite does not notice a changed bit in a value."""
        entries = []
        for row in rows:
            try:
                entries.append(from_row(row, kind))
            except (msgspec.ValidationError, TypeError) as error:
                self.report_damage(str(error))
        return entries

    def _read(self, query: sa.Select[Any]) -> list[dict[str, Any]]:
        try:
            with self._database.reading() as connection:
                if connection is None:
                    return []
                # SQLAlchemy's column names are a subclass of str, which msgspec does not accept as keys.
                return [{str(name): row[name] for name in row} for row in connection.execute(query).mappings()]
        except (SQLAlchemyError, TypeError, ValueError) as error:
            if isinstance(error, JSONDecodeError):
                self.report_damage(str(error))
            self._on_failure(error)
            return []

    # --- writer thread -----------------------------------------------------------------------------------------------

    def _has_work(self) -> bool:
        waiting = any(journal.waiting or journal.outcomes for journal in self._journals)
        return bool(waiting or self._unsaved or self._shifts or self._problem)

    def _run_writer(self) -> None:
        while True:
            with self._lock:
                self._wake.wait_for(lambda: self._stopping or self._has_work(), _PRUNE_INTERVAL_S)
                self._wake.wait_for(lambda: self._stopping or bool(self._unsaved), _COMMIT_DELAY_S)
                stopping = self._stopping
            try:
                with self._database.track_wait():
                    self._write()
            except (SQLAlchemyError, sqlite3.Error) as error:
                # Also catch `sqlite3.Error`, because SQLAlchemy does not wrap errors from a raw cursor.
                self._on_failure(error)
            except Exception as error:
                log.exception("store: internal error; keeping history in memory")
                self._on_failure(error)
            if stopping:
                return
            if self._problem:
                with self._lock:
                    self._wake.wait_for(lambda: self._stopping, _RETRY_S)

    def _write(self) -> None:
        if self._needs_reopen:
            self._open()
        self._write_state()
        while self._write_batch():
            self._write_state()
        self._apply_shifts()
        self._prune_if_due()
        self._on_recovery()

    def _write_state(self) -> None:
        """Write the values that `save_state` has queued.

        Slow operations call this method between their steps, so that the values do not have to wait.
        """
        with self._database.track_wait():
            self._write_unsaved()

    def _write_unsaved(self) -> None:
        with self._lock:
            unsaved = dict(self._unsaved)
        if not unsaved:
            return
        with self._database.engine.connect() as connection:
            if self._database.is_sqlite:
                connection.exec_driver_sql("PRAGMA synchronous=FULL")
                connection.commit()
            try:
                for key, value in unsaved.items():
                    self._write_value(connection, key, value)
                connection.commit()
            finally:
                connection.rollback()
                if self._database.is_sqlite:
                    connection.exec_driver_sql("PRAGMA synchronous=NORMAL")
        with self._lock:
            for key, value in unsaved.items():
                if self._unsaved.get(key) is value:
                    del self._unsaved[key]
            self._saved.notify_all()

    def _write_value(self, connection: Connection, key: str, unsaved: _UnsavedState) -> None:
        head, parts = unsaved.split(unsaved.value) if unsaved.split else (unsaved.value, {})
        table, wanted = journals.state, {f"{key}/{name}": part for name, part in parts.items()}
        stored = set(connection.scalars(sa.select(table.c.key).where(table.c.key.startswith(f"{key}/"))))
        for outdated in stored - wanted.keys():
            connection.execute(sa.delete(table).where(table.c.key == outdated))
        rows = [{"key": name, "value": zlib.compress(part)} for name, part in wanted.items() if name not in stored]
        insert = self._database.insert(table)
        upsert = insert.on_conflict_do_update(index_elements=["key"], set_={"value": insert.excluded.value})
        connection.execute(upsert, [{"key": key, "value": head}, *rows])

    def _write_batch(self) -> bool:
        """Write one batch of rows in a transaction, and return whether more rows are waiting."""
        with self._lock:
            batches: list[tuple[Journal[Any], list[Any]]] = [
                (journal, list(journal.waiting.values())[:_BATCH]) for journal in self._journals
            ]
            newest = {entry.id for _, entries in batches for entry in entries if isinstance(entry, LedgerEntry)}
            # An outcome is written by updating the decision's row. So that row must be on disk already, or be part of
            # this batch.
            outcomes = {
                entry_id: outcome
                for entry_id, outcome in self._ledger.outcomes.items()
                if entry_id in newest or entry_id not in self._ledger.waiting
            }
        if not outcomes and not any(entries for _, entries in batches):
            return False
        with self._database.engine.begin() as connection:
            for journal, entries in batches:
                if entries:
                    connection.execute(self._insert(journal.table), journal.rows(entries))
            for entry_id, outcome in outcomes.items():
                connection.execute(
                    sa.update(journals.ledger)
                    .where(journals.ledger.c.id == entry_id)
                    .values(outcome=journals.replace_nul(outcome))
                )
        with self._lock:
            for journal, entries in batches:
                journal.mark_written(entries)
            for entry_id, outcome in outcomes.items():
                if self._ledger.outcomes.get(entry_id) == outcome:
                    del self._ledger.outcomes[entry_id]
            self._prune_rows += sum(len(entries) for _, entries in batches)
            return any(journal.waiting for journal in self._journals)

    def _apply_shifts(self) -> None:
        """Apply the pending clock corrections. Call this only after the affected rows are on disk."""
        while self._shifts:
            shift = self._shifts[0]
            with self._database.engine.begin() as connection:
                for journal, first, end in zip(self._journals, shift.first, shift.end, strict=True):
                    table = journal.table
                    condition = sa.and_(table.c.id >= first, table.c.id < end, table.c.at > shift.later_than)
                    if table is not journals.incidents:
                        connection.execute(sa.update(table).where(condition).values(at=table.c.at + shift.by_s))
                        continue
                    for row in connection.execute(sa.select(table).where(condition)).mappings().all():
                        if row["id"] not in shift.skip_incidents:
                            view = from_row({str(name): row[name] for name in row}, IncidentView)
                            values = to_row(shift_timestamps(view, shift.by_s))
                            connection.execute(sa.update(table).where(table.c.id == row["id"]).values(values))
            del self._shifts[0]

    def _insert(self, table: sa.Table) -> sa.Insert:
        """Return an INSERT statement that is safe to repeat.

        A commit can succeed and still report an error. The writer then inserts the same rows again.
        """
        insert = self._database.insert(table)
        if table is not journals.incidents:
            return insert.on_conflict_do_nothing()
        return insert.on_conflict_do_update(index_elements=["id"], set_=dict(insert.excluded))

    def _prune_if_due(self) -> None:
        now = time.monotonic()
        if now < self._prune_at and self._prune_rows < _PRUNE_EVERY_ROWS:
            return
        for table in (journal.table for journal in self._journals):
            with self._database.engine.connect() as connection:
                newest_too_many = connection.scalar(
                    sa.select(table.c.id).order_by(table.c.id.desc()).offset(self._keep_rows).limit(1)
                )
            old = table.c.at < self.clock() - self._keep_s
            too_many = table.c.id <= (newest_too_many if newest_too_many is not None else -1)
            for condition in (old, too_many):
                self._delete(table, condition)
        if self._database.is_sqlite:
            self._vacuum()
        self._prune_at = now + _PRUNE_INTERVAL_S
        self._prune_rows = 0

    def _delete(self, table: sa.Table, condition: sa.ColumnElement[bool]) -> None:
        """Delete rows in small transactions, so that other writes need not wait for one large transaction."""
        count = _BATCH
        while count == _BATCH:
            batch = sa.select(table.c.id).where(condition).limit(_BATCH)
            with self._database.engine.begin() as connection:
                count = connection.execute(sa.delete(table).where(table.c.id.in_(batch))).rowcount
            self._write_state()

    def _vacuum(self) -> None:
        """Return free pages to the file system, and truncate the write-ahead log, which never shrinks by itself."""
        with self._database.engine.connect() as connection:
            cursor = connection.connection.cursor()
            before, free = None, cursor.execute("PRAGMA freelist_count").fetchone()[0]
            # Stop if nothing was freed: a database created by another program may not support incremental vacuum.
            while free and free != before:
                # Use `executescript`, because `execute` runs only one step, which frees a single page.
                cursor.executescript(f"PRAGMA incremental_vacuum({_VACUUM_PAGES})")
                self._write_state()
                before, free = free, cursor.execute("PRAGMA freelist_count").fetchone()[0]
            cursor.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()

    # --- error handling ----------------------------------------------------------------------------------------------

    def _on_failure(self, error: Exception) -> None:
        problem = self._database.report_failure("history is", error, log)
        with self._lock:
            self._problem = problem
            self._needs_reopen = True
            self._saved.notify_all()
            self._wake.notify()

    def _on_recovery(self) -> None:
        if not self._problem:
            return
        with self._lock:
            lost = sum(journal.lost for journal in self._journals)
            for journal in self._journals:
                journal.lost = 0
        log.warning("store: %s works again; the oldest %d rows were lost", self._database.name, lost)
        with self._lock:
            self._problem = ""

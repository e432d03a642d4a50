"""The tables for events, ledger entries and incidents, and the buffers for rows that are not on disk yet."""

from __future__ import annotations

import json
import time
from contextlib import nullcontext
from typing import Any, Final, Generic, TypeVar

import msgspec
import sqlalchemy as sa
from sqlalchemy.exc import DBAPIError

from vagus_controller.core.clock import MIN_VALID_TIME
from vagus_controller.models.records import IncidentView, LedgerEntry
from vagus_controller.models.views import ACCOUNT_ACTIONS, SEARCHED_FIELDS, EventEntry, HistoryQuery
from vagus_faults.check_names import CHECK_PREFIX
from vagus_protocol.schemas import prepared

# While the disk fails, at most this many rows per table (about 5 MB) stay in memory. The oldest rows are dropped first.
MAX_WAITING: Final = 10_000

metadata = sa.MetaData()
# SQLite uses a column as the rowid only if its type is spelled INTEGER.
_Id = sa.BigInteger().with_variant(sa.Integer(), "sqlite")
schema = sa.Table("schema", metadata, sa.Column("version", sa.Integer, nullable=False))
state = sa.Table(
    "state",
    metadata,
    sa.Column("key", sa.String, primary_key=True),
    sa.Column("value", sa.LargeBinary, nullable=False),
)
events = sa.Table(
    "events",
    metadata,
    sa.Column("id", _Id, primary_key=True, autoincrement=False),
    sa.Column("at", sa.Double, nullable=False, index=True),
    sa.Column("source", sa.String, nullable=False),
    sa.Column("kind", sa.String, nullable=False),
    sa.Column("subject", sa.String, nullable=False),
    sa.Column("text", sa.String, nullable=False),
    sa.Column("severity", sa.String, nullable=False),
    # Releases before 0.8 ignore this column, and leave it NULL.
    sa.Column("facts", sa.JSON(none_as_null=True)),
)
ledger = sa.Table(
    "ledger",
    metadata,
    sa.Column("id", _Id, primary_key=True, autoincrement=False),
    sa.Column("at", sa.Double, nullable=False, index=True),
    sa.Column("who", sa.String, nullable=False),
    sa.Column("action", sa.String, nullable=False),
    sa.Column("subject", sa.String, nullable=False),
    sa.Column("reason", sa.String, nullable=False),
    sa.Column("evidence", sa.JSON, nullable=False),
    sa.Column("outcome", sa.String, nullable=False),
    sa.Column("facts", sa.JSON(none_as_null=True)),
)

# One row per incident, rewritten whenever the incident changes. The columns match fields of `IncidentView`.
incidents = sa.Table(
    "incidents",
    metadata,
    sa.Column("id", _Id, primary_key=True, autoincrement=False),
    sa.Column("at", sa.Double, nullable=False, index=True),
    sa.Column("subject", sa.String, nullable=False),
    sa.Column("title", sa.String, nullable=False),
    sa.Column("severity", sa.String, nullable=False),
    sa.Column("state", sa.String, nullable=False),
    # The remaining fields of `IncidentView`, as JSON.
    sa.Column("body", sa.JSON, nullable=False),
)

E = TypeVar("E", bound=EventEntry | LedgerEntry | IncidentView)


def _concerns(subject: sa.ColumnElement[str], name: str) -> sa.ColumnElement[bool]:
    """Return an SQL condition that is true if `subject` is `name`, or is a pair or link that includes `name`.

    This is the SQL version of `views.concerns`.
    """
    return sa.or_(
        subject == name,
        subject.startswith(f"{name}/", autoescape=True),
        subject.startswith(f"{name}--", autoescape=True),
        subject.endswith(f"--{name}", autoescape=True),
        subject.contains(f"--{name}/", autoescape=True),
    )


def _is_about(table: sa.Table, name: str, *, fleet_wide: bool) -> sa.ColumnElement[bool]:
    """Return an SQL condition that matches the rows about the node or pair `name`, like `views.is_about`."""
    condition = _concerns(table.c.subject, name)
    if table is not incidents:
        return condition
    # An incident also matches if one of its problems is about `name`. The problems are stored as JSON, so search the
    # JSON text. Node names contain no characters that JSON would escape.
    key = '"subject": "'
    parts = (f'{key}{name}"', f"{key}{name}/", f"{key}{name}--", f'--{name}"', f"--{name}/")
    body = sa.cast(table.c.body, sa.String)
    if name.startswith(CHECK_PREFIX):
        return body.contains(f'"name": {json.dumps(name)}', autoescape=True)
    if fleet_wide:
        condition |= table.c.subject == ""
    return sa.or_(condition, *(body.contains(part, autoescape=True) for part in parts))


def _lasted_until(moment: float) -> sa.ColumnElement[bool]:
    """Return an SQL condition that matches the incidents that had not ended before the Unix time `moment`."""
    # PostgreSQL refuses to look into JSON that contains a NUL character, as a note may. SQLite reads JSON from text.
    text = sa.func.replace(sa.cast(incidents.c.body, sa.Text), r"\u0000", r"\ufffd")
    body = sa.type_coerce(sa.cast(text, sa.Text().with_variant(sa.JSON(), "postgresql")), sa.JSON)
    return sa.or_(incidents.c.at >= moment, incidents.c.state == "open", body["ended_at"].as_float() >= moment)


def to_row(entry: EventEntry | LedgerEntry | IncidentView) -> dict[str, Any]:
    row: dict[str, Any] = msgspec.to_builtins(entry)
    # PostgreSQL cannot store NUL characters in text.
    row = {name: replace_nul(value) if isinstance(value, str) else value for name, value in row.items()}
    if not isinstance(entry, IncidentView):
        return row
    body = {name: row.pop(name) for name in list(row) if name not in incidents.c}
    return {**row, "body": body}


def replace_nul(text: str) -> str:
    """Return the text as it is stored, with NUL characters replaced."""
    return text.replace("\0", "\N{REPLACEMENT CHARACTER}")


def from_row(row: dict[str, Any], kind: type[E]) -> E:
    return msgspec.convert({**row, **row.pop("body", {})}, prepared(kind))


class Journal(Generic[E]):
    """One database table, and the rows that still have to be written to it. The rows are kept in arrival order."""

    def __init__(self, table: sa.Table, kind: type[E]) -> None:
        self.table = table
        self.kind = kind
        # The columns that the database has.
        self.columns = list(table.c)
        # The highest stored ID is unknown until the database is open. Until then, start from the current time in
        # milliseconds. That number is higher than any stored ID, so IDs never decrease.
        self.next_id = int(max(time.time(), MIN_VALID_TIME) * 1000)
        self.used = False
        self.waiting: dict[int, E] = {}
        self.outcomes: dict[int, str] = {}
        self.lost = 0

    def add_facts_column(self, connection: sa.Connection) -> None:
        """Add the column `facts` to a table that a release before 0.8 has created.

        That fails on a read-only disk, or if another database user owns the table. The table is then used as it is.
        """
        columns = list(self.table.c)
        if all(column["name"] != "facts" for column in sa.inspect(connection).get_columns(self.table.name)):
            try:
                # In PostgreSQL, an error would abort the whole transaction.
                with nullcontext() if connection.dialect.name == "sqlite" else connection.begin_nested():
                    connection.exec_driver_sql(f"ALTER TABLE {self.table.name} ADD COLUMN facts JSON")
            except DBAPIError:
                columns = [column for column in columns if column.name != "facts"]
        self.columns = columns

    def rows(self, entries: list[E]) -> list[dict[str, Any]]:
        return [{column.key: row[column.key] for column in self.columns} for row in map(to_row, entries)]

    def allocate_id(self) -> int:
        self.used = True
        self.next_id += 1
        return self.next_id - 1

    def add(self, entry: E) -> E:
        self.waiting[entry.id] = entry
        while len(self.waiting) > MAX_WAITING:
            del self.waiting[next(iter(self.waiting))]
            self.lost += 1
        return entry

    def mark_written(self, entries: list[E]) -> None:
        """Remove the written entries from the buffer. Keep any entry that changed while it was being written."""
        for entry in entries:
            entry_id = entry.id
            if self.waiting.get(entry_id) is entry:
                del self.waiting[entry_id]

    def select_waiting(self, wanted: HistoryQuery) -> list[E]:
        """Return the buffered rows that match `wanted`, newest first."""
        matching = filter(wanted.matches, self.waiting.values())
        return sorted(matching, key=lambda entry: -entry.id)[: wanted.limit]

    def query(self, wanted: HistoryQuery) -> sa.Select[Any]:
        columns = self.table.c
        query = sa.select(*self.columns).order_by(columns.id.desc()).limit(wanted.limit)
        if wanted.before is not None:
            query = query.where(columns.id < wanted.before)
        if wanted.subject is not None:
            query = query.where(_is_about(self.table, wanted.subject, fleet_wide=wanted.fleet_wide))
        if wanted.text:
            fields = [each for each in columns if each.key in SEARCHED_FIELDS]
            terms = set(map(replace_nul, wanted.terms))
            found = [each.icontains(term, autoescape=True) for term in terms for each in fields]
            if self.table is incidents:
                body = sa.cast(columns.body, sa.String)
                found += (body.contains(f'{{"kind": {json.dumps(term)}, "subject"', autoescape=True) for term in terms)
            query = query.where(sa.or_(*found))
        if not wanted.accounts and "action" in columns:
            query = query.where(columns.action.not_in(ACCOUNT_ACTIONS))
        if wanted.action is not None:
            query = query.where(columns.action == wanted.action)
        if wanted.since is not None and wanted.overlapping and self.table is incidents:
            query = query.where(_lasted_until(wanted.since))
        elif wanted.since is not None:
            query = query.where(columns.at >= wanted.since)
        if wanted.until is not None:
            query = query.where(columns.at < wanted.until)
        return query

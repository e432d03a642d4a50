"""A database that may fail, SQLite or PostgreSQL by URL: how it is opened, its schema, and what is said of trouble.

A database of a newer release, after a rollback, stays as it is. This one keeps its own beside it: another file, or a
namespace of the same PostgreSQL database.
"""

from __future__ import annotations

import logging
import secrets
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

import sqlalchemy as sa
from sqlalchemy.dialects import sqlite
from sqlalchemy.engine import URL, Connection, Engine
from sqlalchemy.exc import DBAPIError, SQLAlchemyError

if TYPE_CHECKING:
    from sqlalchemy.dialects import postgresql

_COMPLAIN_S: Final = 300.0
_BUSY_S: Final = 2.0
# A disk that is worn, or wakes up, takes seconds; one that takes longer hangs.
_HANGS_S: Final = 20.0
# The controller's start does not wait longer for one.
START_S: Final = 5.0
# Threads that may read at once.
READERS: Final = 8
# Of libpq: a server that is away, or whose machine is, is noticed; and it notices us, so that what is left of us there
# keeps no next life of ours away. What the URL says instead stands.
_POSTGRESQL: Final = {
    "connect_timeout": "2",
    "keepalives_idle": "10",
    "keepalives_interval": "5",
    "keepalives_count": "3",
    "tcp_user_timeout": "10000",
    "options": "-c tcp_keepalives_idle=10 -c tcp_keepalives_interval=5 -c tcp_keepalives_count=3",
}


class Unfit(SQLAlchemyError):
    """A database that answers, and cannot be ours."""


class Database:
    def __init__(self, url: URL, tables: sa.MetaData, version_of: sa.Table, version: int) -> None:
        """`version_of`: the table among `tables` that holds the schema's version; `version`: the one we know."""
        self.is_sqlite = url.get_backend_name() == "sqlite"
        # SQLAlchemy's own choice is the driver of another age.
        self._url = url if self.is_sqlite else url.set(drivername="postgresql+psycopg")
        self._given_name = url.database or "" if self.is_sqlite else _without_secrets(url)
        # As PostgreSQL shows its clients: all that keep such tables, and which of them we are.
        self._kind = f"vagus {version_of.name} "
        self._client = self._kind + secrets.token_hex(4)
        self._tables = tables
        self._version_of = version_of
        self._version = version
        # The schema's version where a newer release made it, else 0.
        self._newer = 0
        self._complained = ("", float("-inf"))
        # thread → since when it waits for the database
        self._asked: dict[int, float] = {}
        self._readers = threading.BoundedSemaphore(READERS)

    @property
    def name(self) -> str:
        """Where it is kept."""
        if not self._newer:
            return self._given_name
        return self._file_beside() if self.is_sqlite else f"{self._given_name}, schema {self._namespace}"

    def note(self, what: str) -> str:
        """What to know of a database that is kept beside a newer one; "" when it is not."""
        if not self._newer:
            return ""
        return (
            f"{self._given_name}: written by a newer release (schema {self._newer}, this release supports "
            f"{self._version}) and left unchanged. Until you upgrade again, {what} kept in {self.name}"
        )

    @contextmanager
    def opened(self) -> Iterator[tuple[Engine, Connection]]:
        """A new engine, and a transaction in which all tables are there; the engine stays open if both go well."""
        self._newer = self._look_for_newer()
        engine = self._engine(beside=self._newer > 0)
        try:
            with engine.begin() as connection:
                if not self.is_sqlite:
                    self._look_around(connection)
                self._make_tables(connection)
                yield engine, connection
        except BaseException:
            engine.dispose()
            raise

    def _engine(self, *, beside: bool) -> Engine:
        if self.is_sqlite:
            url = self._url.set(database=self._file_beside()) if beside else self._url
            engine = sa.create_engine(url, connect_args={"timeout": _BUSY_S})
            sa.event.listen(engine, "connect", _set_up_sqlite)
            return engine
        given = {name: value for name, value in _POSTGRESQL.items() if name not in self._url.query}
        engine = sa.create_engine(
            self._url, pool_pre_ping=True, connect_args={**given, "application_name": self._client}
        )
        if beside:
            # Before SQLAlchemy asks where tables are.
            sa.event.listen(engine, "connect", self._enter_namespace, insert=True)
        return engine

    def _look_for_newer(self) -> int:
        found = self._ask_given(sa.select(sa.func.max(self._version_of.c.version)))
        return found if found > self._version else 0

    def newest_id(self, table: sa.Table) -> int:
        """The greatest in the newer database: what is kept beside it goes on from there. 0 when there is none."""
        return self._ask_given(sa.select(sa.func.max(table.c.id))) if self._newer else 0

    def _ask_given(self, query: sa.Select[Any]) -> int:
        """A number from the database in the settings, which stays unchanged; 0 when it has none. What is wrong with it
        `opened` finds out."""
        if self.is_sqlite:
            # With our settings, opening and closing it would change it.
            engine = sa.create_engine("sqlite://", creator=self._connect_read_only)
        else:
            engine = self._engine(beside=False)
        try:
            with engine.connect() as connection:
                return connection.scalar(query) or 0
        except DBAPIError:
            return 0
        finally:
            engine.dispose()

    def _connect_read_only(self) -> sqlite3.Connection:
        return sqlite3.connect(f"file:{quote(self._url.database or '')}?mode=ro", timeout=_BUSY_S, uri=True)

    def _file_beside(self) -> str:
        file = Path(self._url.database or "")
        return str(file.with_name(f"{file.stem}.schema-{self._version}{file.suffix}"))

    @property
    def _namespace(self) -> str:
        return f"vagus_schema_{self._version}"

    def _enter_namespace(self, connection: Any, _record: Any) -> None:
        cursor = connection.cursor()
        cursor.execute(f"create schema if not exists {self._namespace}")
        cursor.execute(f"set search_path to {self._namespace}")
        cursor.close()
        connection.commit()

    def _make_tables(self, connection: Connection) -> None:
        self._version_of.create(connection, checkfirst=True)
        found = connection.scalar(sa.select(sa.func.max(self._version_of.c.version)))
        if found is not None and found > self._version:
            # It was locked a moment ago, or another program migrated it just now.
            raise Unfit(f"a newer release has just migrated it to schema {found}")
        self._tables.create_all(connection)
        if found is None:
            connection.execute(sa.insert(self._version_of).values(version=self._version))

    def _look_around(self, connection: Connection) -> None:
        """Raises Unfit for a PostgreSQL database that another controller keeps, or that cannot hold every text."""
        encoding = connection.scalar(sa.text("select current_setting('server_encoding')"))
        if encoding != "UTF8":
            raise Unfit(f"its encoding is {encoding}: create the database with ENCODING 'UTF8' TEMPLATE template0")
        found = connection.execute(
            sa.text(
                "select coalesce(host(client_addr), 'this machine') from pg_stat_activity"
                " where datname = current_database() and starts_with(application_name, :kind)"
                " and application_name <> :ours limit 1"
            ),
            {"kind": self._kind, "ours": self._client},
        ).scalar()
        if found is not None:
            raise Unfit(f"in use by another vagus-controller, from {found}: each controller needs its own database")

    def insert(self, table: sa.Table) -> sqlite.Insert | postgresql.Insert:
        if self.is_sqlite:
            return sqlite.insert(table)
        # The engine has loaded it; a controller on SQLite starts sooner without.
        from sqlalchemy.dialects import postgresql

        return postgresql.insert(table)

    @contextmanager
    def asked(self) -> Iterator[None]:
        """Around each step that waits for the database, and around many of them."""
        thread = threading.get_ident()
        among = thread in self._asked
        self._asked[thread] = time.monotonic()
        try:
            yield
        finally:
            if among:
                self._asked[thread] = time.monotonic()
            else:
                del self._asked[thread]

    def writer(self, name: str, first: Callable[[], None], then: Callable[[], None]) -> threading.Thread:
        """A thread that does one after the other. Returns when `first` is over, or hangs."""
        begun = threading.Event()

        def work() -> None:
            with self.asked():
                first()
            begun.set()
            then()

        thread = threading.Thread(target=work, name=name, daemon=True)
        thread.start()
        begun.wait(START_S)
        return thread

    @contextmanager
    def reading(self, engine: Engine | None) -> Iterator[Connection | None]:
        """None while there is no answer to be had. A disk that hangs holds a few threads, and no more."""
        if engine is None or self.hangs or not self._readers.acquire(timeout=_HANGS_S):
            yield None
            return
        try:
            with self.asked(), engine.connect() as connection:
                yield connection
        finally:
            self._readers.release()

    @property
    def hangs(self) -> bool:
        """Whoever asks now would wait too."""
        now = time.monotonic()
        return any(now - since > _HANGS_S for since in tuple(self._asked.values()))

    def hanging(self, what: str) -> str:
        """As `trouble`, of a disk that does not answer; "" while it does."""
        problem = "kept in memory only: the disk is not responding; check dmesg, saving resumes automatically"
        return f"{self.name}: {what} {problem}" if self.hangs else ""

    def trouble(self, what: str, error: Exception, log: logging.Logger) -> str:
        """What to say of the error of `what`; it is logged, once in a while as long as it stays the same."""
        words = " ".join((str(error.orig) if isinstance(error, DBAPIError) else str(error)).split())
        problem = f"{self.name}: {what} kept in memory only: {words}; {_remedy(words)}"
        text, at = self._complained
        now = time.monotonic()
        if text != problem or now - at >= _COMPLAIN_S:
            self._complained = (problem, now)
            log.error("%s: %s", log.name.rpartition(".")[2], problem)
        return problem


def _remedy(words: str) -> str:
    if "full" in words:
        return "free some disk space; saving resumes automatically"
    if "readonly" in words or "read-only" in words:
        return "give this user write access, or remount the disk read-write; saving resumes automatically"
    if "not a database" in words or "malformed" in words:
        return "the file is damaged: move it away with its -wal and -shm files, and vagus creates a new one"
    if "unable to open" in words:
        return "create its directory, and give this user write access"
    if "permission denied" in words or "no schema has been selected" in words:
        return "make this user the owner of the database; saving resumes automatically"
    return "retrying every few seconds"


def _set_up_sqlite(connection: Any, _record: Any) -> None:
    cursor = connection.cursor()
    # Only before the first table; later it changes nothing.
    cursor.execute("PRAGMA auto_vacuum=INCREMENTAL")
    cursor.execute("PRAGMA journal_mode=WAL")
    cursor.execute("PRAGMA synchronous=NORMAL")
    cursor.execute("PRAGMA journal_size_limit=4194304")
    # KiB of pages that each connection keeps. Its own 2 MB fill within hours, and the kernel has the file anyway.
    cursor.execute("PRAGMA cache_size=-128")
    # As PostgreSQL does, and names of nodes.
    cursor.execute("PRAGMA case_sensitive_like=ON")
    cursor.close()


def _without_secrets(url: URL) -> str:
    """Return a server's URL for messages. libpq also accepts passwords as query parameters."""
    query = {name: value for name, value in url.query.items() if name in ("host", "port")}
    return url.set(query=query).render_as_string(hide_password=True)

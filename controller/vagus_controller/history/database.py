"""Opens a SQLite or PostgreSQL database by URL, checks its schema version, and describes its failures.

After a downgrade of vagus, the database may have a newer schema than this release supports. This release then leaves
that database unchanged and uses a fallback database. With SQLite, the fallback is another file in the same directory.
With PostgreSQL, the fallback is another schema (namespace) in the same database.
"""

from __future__ import annotations

import logging
import secrets
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

import sqlalchemy as sa
from sqlalchemy.dialects import sqlite
from sqlalchemy.engine import URL, Connection, Engine
from sqlalchemy.exc import DBAPIError, SQLAlchemyError
from sqlalchemy.pool import ConnectionPoolEntry

from vagus_runtime.rate_limit import LogRateLimiter

if TYPE_CHECKING:
    from sqlalchemy.dialects import postgresql

_LOG_INTERVAL_S: Final = 300.0
_BUSY_TIMEOUT_S: Final = 2.0
# A database call that takes longer than this counts as hung. A worn or sleeping disk can take several seconds.
_HANG_TIMEOUT_S: Final = 20.0
# Maximum seconds that the controller waits for a database at startup.
START_TIMEOUT_S: Final = 5.0
_STOP_WAIT_S: Final = 5.0
# Maximum number of threads that read at the same time.
MAX_READERS: Final = 8
_SIGNS_OF_DAMAGE: Final = ("not a database", "malformed", "unsupported file format", "Could not decode to UTF-8")
# Default connection options for libpq, which the URL can override. With TCP keepalives, the controller notices a dead
# server. The server also closes the sessions of a dead controller. Otherwise the restarted controller would find those
# sessions and refuse to use the database.
_POSTGRESQL_DEFAULTS: Final = {
    "connect_timeout": "2",
    "keepalives_idle": "10",
    "keepalives_interval": "5",
    "keepalives_count": "3",
    "tcp_user_timeout": "10000",
    "options": "-c tcp_keepalives_idle=10 -c tcp_keepalives_interval=5 -c tcp_keepalives_count=3",
}


class UnusableDatabase(SQLAlchemyError):
    """The database responds, but this controller must not use it."""


class Database:
    def __init__(self, url: URL, tables: sa.MetaData, version_table: sa.Table, version: int) -> None:
        """`version_table` is the table that stores the schema version. `version` is this release's schema version."""
        self.is_sqlite = url.get_backend_name() == "sqlite"
        # Select psycopg 3 explicitly, because SQLAlchemy defaults to psycopg2.
        self._url = url if self.is_sqlite else url.set(drivername="postgresql+psycopg")
        self._configured_name = url.database or "" if self.is_sqlite else _without_secrets(url)
        # PostgreSQL lists each connection with an application name. All controllers use the same prefix for these
        # tables, and each adds a random suffix. A controller can thus detect another controller in its database.
        self._application_prefix = f"vagus {version_table.name} "
        self._application_name = self._application_prefix + secrets.token_hex(4)
        self._tables = tables
        self._version_table = version_table
        self._version = version
        # If a newer release wrote the database, this is the database's schema version. Otherwise it is 0.
        self._newer_version = 0
        self._known_damage: set[str] = set()
        self._reported_damage = 0
        # False after a failed attempt to open the database, which can leave an empty file behind.
        self._expects_content = True
        self._log_limiter = LogRateLimiter(_LOG_INTERVAL_S)
        # For each thread that is waiting for the database: the thread's ID, and the time when the wait began.
        self._waiting_since: dict[int, float] = {}
        self._readers = threading.BoundedSemaphore(MAX_READERS)
        self._engine: Engine | None = None
        self._writer: threading.Thread | None = None

    @property
    def is_open(self) -> bool:
        return self._engine is not None

    @property
    def engine(self) -> Engine:
        assert self._engine is not None
        return self._engine

    @property
    def name(self) -> str:
        """The file or URL where the data is actually stored, for messages."""
        if not self._newer_version:
            return self._configured_name
        return self._fallback_file() if self.is_sqlite else f"{self._configured_name}, schema {self._namespace}"

    def rollback_note(self, subject: str) -> str:
        """If a newer release wrote the configured database, return a notice of where data goes instead; else ""."""
        if not self._newer_version:
            return ""
        return (
            f"{self._configured_name}: written by a newer release (schema {self._newer_version}, this release supports "
            f"{self._version}) and left unchanged. Until you upgrade again, {subject} kept in {self.name}"
        )

    def report_damage(self, cause: str) -> None:
        """Note that data was lost. Each cause counts once, because a damaged row is read many times."""
        self._known_damage.add(cause)

    def pop_damaged(self) -> list[str]:
        """Return the database's name in a list if new damage was found since the last call."""
        before, self._reported_damage = self._reported_damage, len(self._known_damage)
        return [self.name] if self._reported_damage > before else []

    def _check_emptied(self) -> None:
        # SQLite treats a file of at most one byte as a new database.
        with suppress(OSError):
            if self.is_sqlite and self._expects_content and Path(self.name).stat().st_size <= 1:
                self.report_damage("emptied")
        self._expects_content = False

    @contextmanager
    def opened(self) -> Iterator[Connection]:
        """Open the database, create any missing tables, and yield a connection with an open transaction.

        If the block succeeds, the new engine replaces `engine`. Otherwise the new engine is closed.
        """
        self._check_emptied()
        self._newer_version = self._detect_newer_version()
        engine = self._create_engine(fallback=self._newer_version > 0)
        try:
            with engine.begin() as connection:
                if not self.is_sqlite:
                    self._check_postgresql(connection)
                self._create_tables(connection)
                yield connection
        except BaseException:
            engine.dispose()
            raise
        self._expects_content = True
        self._engine, previous = engine, self._engine
        if previous is not None:
            close_engine(previous)

    def _create_engine(self, *, fallback: bool) -> Engine:
        if self.is_sqlite:
            url = self._url.set(database=self._fallback_file()) if fallback else self._url
            engine = sa.create_engine(url, connect_args={"timeout": _BUSY_TIMEOUT_S})
            sa.event.listen(engine, "connect", _set_up_sqlite)
            return engine
        defaults = {name: value for name, value in _POSTGRESQL_DEFAULTS.items() if name not in self._url.query}
        engine = sa.create_engine(
            self._url, pool_pre_ping=True, connect_args={**defaults, "application_name": self._application_name}
        )
        if fallback:
            # Insert this listener first, so that it runs before SQLAlchemy looks up the default schema.
            sa.event.listen(engine, "connect", self._enter_namespace, insert=True)
        return engine

    def _detect_newer_version(self) -> int:
        version = self._query_configured(sa.select(sa.func.max(self._version_table.c.version)))
        return version if version > self._version else 0

    def newest_id(self, table: sa.Table) -> int:
        """After a downgrade, return the highest ID of `table` in the newer release's database.

        The fallback database continues after this ID, so that no ID is used twice. Return 0 if no fallback is in use.
        """
        return self._query_configured(sa.select(sa.func.max(table.c.id))) if self._newer_version else 0

    def _query_configured(self, query: sa.Select[Any]) -> int:
        """Run a query that returns one number on the configured database. Do not modify the database.

        Return 0 if the query has no result or fails. If the database is really broken, `opened` reports the error
        later.
        """
        if self.is_sqlite:
            # Open the file read-only, because the pragmas in `_set_up_sqlite` would modify the file.
            engine = sa.create_engine("sqlite://", creator=self._connect_read_only)
        else:
            engine = self._create_engine(fallback=False)
        try:
            with engine.connect() as connection:
                return connection.scalar(query) or 0
        except DBAPIError:
            return 0
        finally:
            engine.dispose()

    def _connect_read_only(self) -> sqlite3.Connection:
        return sqlite3.connect(f"file:{quote(self._url.database or '')}?mode=ro", timeout=_BUSY_TIMEOUT_S, uri=True)

    def _fallback_file(self) -> str:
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

    def _create_tables(self, connection: Connection) -> None:
        self._version_table.create(connection, checkfirst=True)
        version = connection.scalar(sa.select(sa.func.max(self._version_table.c.version)))
        if version is not None and version > self._version:
            # `_detect_newer_version` normally finds a newer schema first. That check fails if the database is locked. A
            # newer release may also have migrated the database after the check.
            raise UnusableDatabase(f"a newer release has just migrated it to schema {version}")
        self._tables.create_all(connection)
        if version is None:
            connection.execute(sa.insert(self._version_table).values(version=self._version))

    def _check_postgresql(self, connection: Connection) -> None:
        """Raise `UnusableDatabase` if the PostgreSQL database is not UTF-8 or another controller is using it."""
        encoding = connection.scalar(sa.text("select current_setting('server_encoding')"))
        if encoding != "UTF8":
            raise UnusableDatabase(
                f"its encoding is {encoding}: create the database with ENCODING 'UTF8' TEMPLATE template0"
            )
        other_client = connection.execute(
            sa.text(
                "select coalesce(host(client_addr), 'this machine') from pg_stat_activity"
                " where datname = current_database() and starts_with(application_name, :kind)"
                " and application_name <> :ours limit 1"
            ),
            {"kind": self._application_prefix, "ours": self._application_name},
        ).scalar()
        if other_client is not None:
            raise UnusableDatabase(
                f"in use by another vagus-controller, from {other_client}: each controller needs its own database"
            )

    def insert(self, table: sa.Table) -> sqlite.Insert | postgresql.Insert:
        if self.is_sqlite:
            return sqlite.insert(table)
        # Import the dialect late, so that a controller with SQLite starts faster. A controller with PostgreSQL has
        # already loaded the dialect.
        from sqlalchemy.dialects import postgresql

        return postgresql.insert(table)

    @contextmanager
    def track_wait(self) -> Iterator[None]:
        """Track how long this thread waits for the database, in order to detect a hung disk.

        `with` blocks of this context manager may be nested. The timer restarts when an inner block begins or ends.
        """
        thread = threading.get_ident()
        nested = thread in self._waiting_since
        self._waiting_since[thread] = time.monotonic()
        try:
            yield
        finally:
            if nested:
                self._waiting_since[thread] = time.monotonic()
            else:
                del self._waiting_since[thread]

    def start_writer(
        self, name: str, setup: Callable[[], None], loop: Callable[[], None], on_failure: Callable[[Exception], None]
    ) -> None:
        """Start a thread that runs `setup` and then `loop`. Return once `setup` is done, or after `START_TIMEOUT_S`."""
        ready = threading.Event()

        def work() -> None:
            try:
                with self.track_wait():
                    setup()
            except Exception as error:
                # No error may end the thread here. The loop opens the database again, and logs a traceback if the cause
                # is a bug.
                on_failure(error)
            ready.set()
            loop()

        self._writer = threading.Thread(target=work, name=name, daemon=True)
        self._writer.start()
        ready.wait(START_TIMEOUT_S)

    def join_writer(self) -> None:
        if self._writer is not None:
            self._writer.join(_STOP_WAIT_S)

    def close(self) -> None:
        if self._engine is not None:
            close_engine(self._engine)

    @contextmanager
    def reading(self) -> Iterator[Connection | None]:
        """Yield a connection for reading, or None if the database is not open or hangs.

        A hung disk blocks at most `MAX_READERS` threads.
        """
        if not self.is_open or self.is_hung or not self._readers.acquire(timeout=_HANG_TIMEOUT_S):
            yield None
            return
        try:
            with self.track_wait(), self.engine.connect() as connection:
                yield connection
        finally:
            self._readers.release()

    @property
    def is_hung(self) -> bool:
        """Whether a thread has been waiting for the database for longer than `_HANG_TIMEOUT_S`."""
        now = time.monotonic()
        return any(now - since > _HANG_TIMEOUT_S for since in tuple(self._waiting_since.values()))

    def hang_problem(self, subject: str) -> str:
        """Return the problem message for a hung disk, or "" if the database responds."""
        problem = "kept in memory only: the disk is not responding; check `sudo dmesg`, saving resumes automatically"
        return f"{self.name}: {subject} {problem}" if self.is_hung else ""

    def report_failure(self, subject: str, error: Exception, log: logging.Logger) -> str:
        """Return the problem message for `error`, and log it. A repeated message is logged only occasionally."""
        message = " ".join((str(error.orig) if isinstance(error, DBAPIError) else str(error)).split())
        problem = f"{self.name}: {subject} kept in memory only: {message}; {_remedy(message)}"
        # A damaged page may fail only a single read, after which saving works again.
        if _is_damage(message):
            self.report_damage(message)
        if self._log_limiter.due(time.monotonic(), "failure", problem):
            log.error("%s: %s", log.name.rpartition(".")[2], problem)
        return problem


def close_engine(engine: Engine) -> None:
    """Close the engine's idle connections now, and the others as soon as their threads have finished with them."""
    # `dispose` alone would leave a connection that is in use open until it is garbage-collected.
    sa.event.listen(engine, "checkin", _close_connection)
    engine.dispose()


def _close_connection(_connection: object, record: ConnectionPoolEntry) -> None:
    record.close()


def _is_damage(message: str) -> bool:
    return any(sign in message for sign in _SIGNS_OF_DAMAGE)


def _remedy(message: str) -> str:
    if "full" in message:
        return "free some disk space; saving resumes automatically"
    if "readonly" in message or "read-only" in message:
        return "give this user write access, or remount the disk read-write; saving resumes automatically"
    if _is_damage(message):
        return "the file is damaged: move it away with its -wal and -shm files, and vagus creates a new one"
    if "unable to open" in message:
        return "create its directory, and give this user write access"
    if "permission denied" in message or "no schema has been selected" in message:
        return "make this user the owner of the database; saving resumes automatically"
    return "retrying every few seconds"


def _set_up_sqlite(connection: Any, _record: Any) -> None:
    cursor = connection.cursor()
    # SQLite applies this setting only if it comes before the first table is created.
    cursor.execute("PRAGMA auto_vacuum=INCREMENTAL")
    cursor.execute("PRAGMA journal_mode=WAL")
    cursor.execute("PRAGMA synchronous=NORMAL")
    cursor.execute("PRAGMA journal_size_limit=4194304")
    # Limit each connection's page cache to 128 KiB to save memory. The default cache would grow to 2 MB within hours,
    # and the kernel caches the file anyway.
    cursor.execute("PRAGMA cache_size=-128")
    # Node names are case-sensitive, so LIKE must be case-sensitive too. PostgreSQL already behaves this way.
    cursor.execute("PRAGMA case_sensitive_like=ON")
    cursor.close()


def _without_secrets(url: URL) -> str:
    """Return a database server's URL without secrets, for use in messages.

    A query parameter can also contain a password, so only the parameters `host` and `port` are kept.
    """
    query = {name: value for name, value in url.query.items() if name in ("host", "port")}
    return url.set(query=query).render_as_string(hide_password=True)

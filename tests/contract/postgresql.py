"""A real PostgreSQL cluster in a temporary directory that listens only on a Unix socket."""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Final

import psycopg

from vagus_lab.server import ServerProcess

_PROGRAMS: Final = Path("/usr/lib/postgresql")
# PostgreSQL refuses to run as root. Its Debian package creates this user.
_USER: Final = "postgres"
_READY_S: Final = 30.0


class PostgreSQL(ServerProcess):
    """A PostgreSQL server that trusts every client. As a context manager, it stops and deletes its data on exit."""

    def __init__(self) -> None:
        versions = sorted(_PROGRAMS.glob("*/bin/postgres"), key=lambda program: int(program.parts[-3]))
        if not versions:
            raise RuntimeError(f"no PostgreSQL in {_PROGRAMS}; scripts/test contract installs it")
        self._programs = versions[-1].parent
        self.folder = Path(tempfile.mkdtemp(prefix="vagus-postgresql-"))
        super().__init__(self.folder / "log")
        self._run_as: dict[str, Any] = {}
        if os.geteuid() == 0:
            shutil.chown(self.folder, _USER, _USER)
            self._run_as = {"user": _USER, "group": _USER, "extra_groups": []}

    def __enter__(self) -> PostgreSQL:
        try:
            self._run("initdb", "--username=vagus", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync")
            self.start()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None) -> None:
        self.stop()
        shutil.rmtree(self.folder)

    def start(self) -> None:
        argv: list[str | Path] = [
            *(self._programs / "postgres", "-D", self.folder / "data", "-k", self.folder, "-h", ""),
            *("-F", "-c", "autovacuum=off"),
        ]
        self._launch(argv, self._is_ready, _READY_S, cwd=self.folder, **self._run_as)

    def _is_ready(self) -> bool:
        try:
            self.query("postgres", "select 1")
        except psycopg.OperationalError:
            return False
        return True

    def stop(self) -> None:
        """Stop the server immediately, without a clean shutdown of client connections."""
        self._terminate(signal.SIGQUIT)

    def url(self, database: str, user: str = "vagus") -> str:
        return f"postgresql://{user}@/{database}?host={self.folder}"

    def query(self, database: str, sql: str) -> list[tuple[Any, ...]]:
        """Run SQL directly through psycopg, bypassing SQLAlchemy, and return the rows."""
        params = {"host": str(self.folder), "user": "vagus", "dbname": database}
        with psycopg.connect(**params, autocommit=True, connect_timeout=5) as connection:
            cursor = connection.execute(sql.encode())
            return cursor.fetchall() if cursor.description else []

    def create_database(self, options: str = "") -> str:
        """Create a database and return its name."""
        name = f"vagus_{secrets.token_hex(4)}"
        self.query("postgres", f"create database {name} {options}")
        return name

    def _run(self, program: str, *arguments: str) -> None:
        argv: Sequence[str | Path] = (self._programs / program, "-D", self.folder / "data", *arguments)
        subprocess.run(argv, check=True, capture_output=True, timeout=60, cwd=self.folder, **self._run_as)


class PostgresDatabase:
    """A test's own PostgreSQL database, the counterpart of the file-based `DatabaseFile`."""

    def __init__(self, server: PostgreSQL, options: str = "") -> None:
        self.server = server
        self.name = server.create_database(options)
        self.url = server.url(self.name)

    def query(self, sql: str) -> list[tuple[Any, ...]]:
        return self.server.query(self.name, sql)

    def content(self) -> object:
        """Return the rows of every table in the `public` schema."""
        names = [name for (name,) in self.query("select tablename from pg_tables where schemaname = 'public'")]
        return {name: self.query(f"select * from public.{name} order by 1") for name in sorted(names)}

    def relation_size(self, table: str) -> int:
        """Return the table's size on disk in bytes, including its indexes."""
        return int(self.query(f"select pg_total_relation_size('{table}')")[0][0])

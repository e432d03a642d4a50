"""Shared fixtures: the web application on an in-memory fleet, an operator's client, and real servers.

Test files that need a different setup override these fixtures.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import httpx
import pytest

from contract.clients import Command, environment
from contract.fleet_samples import TOKEN, Running
from contract.hook import Hook
from contract.postgresql import PostgresPlace, PostgreSQL
from contract.vagusctl import vagusctl
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import PATIENCE_S

# httpx reloads the CA bundle for each client, which costs 30 ms of CPU: more than most of these tests take.
httpx._transports.default.create_ssl_context = cache(httpx.create_ssl_context)


@pytest.fixture(scope="module")
def standing() -> Iterator[dict[str, Running]]:
    """Hold the server of the most recent test function, keyed by the function's name."""
    found: dict[str, Running] = {}
    yield found
    for running in found.values():
        running.__exit__()


@pytest.fixture
def running(request: pytest.FixtureRequest, standing: dict[str, Running], tmp_path: Path) -> Running:
    """Return a running server with a freshly reset operator.

    All parametrized cases of a test share the server, because building the application takes longer than most cases.
    """
    test = request.node.originalname
    if test not in standing:
        while standing:
            standing.popitem()[1].__exit__()
        standing[test] = Running(tmp_path / "vagus.db").__enter__()
    standing[test].operator.__init__()  # type: ignore[misc]
    return standing[test]


@pytest.fixture
def client(running: Running) -> Iterator[httpx.Client]:
    with httpx.Client(base_url=running.url, headers={"Authorization": f"Bearer {TOKEN}"}, timeout=PATIENCE_S) as client:
        yield client


@pytest.fixture
def broker() -> Iterator[Mosquitto]:
    with Mosquitto() as broker:
        yield broker


@pytest.fixture(scope="session")
def postgresql() -> Iterator[PostgreSQL]:
    with PostgreSQL() as server:
        yield server


@pytest.fixture
def place(postgresql: PostgreSQL) -> PostgresPlace:
    """Create an empty PostgreSQL database for this test."""
    return PostgresPlace(postgresql)


@pytest.fixture
def hook() -> Iterator[Hook]:
    hook = Hook()
    yield hook
    hook.stop()


@pytest.fixture
def ctl(running: Running) -> Command:
    def run(*arguments: str, **more: str) -> subprocess.CompletedProcess[str]:
        result = vagusctl(*arguments, env=environment(running.url, **more))
        assert "Traceback" not in result.stdout + result.stderr
        return result

    return run

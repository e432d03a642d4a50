"""Shared fixtures: the web application on an in-memory fleet, an operator's client, and real servers.

Test files that need a different setup override these fixtures.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import httpx2
import pytest

from contract.api_harness import TOKEN, ApiServer
from contract.clients import CtlRunner, ctl_environment
from contract.postgresql import PostgresDatabase, PostgreSQL
from contract.vagusctl import vagusctl
from contract.webhook_receiver import WebhookReceiver
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import DEFAULT_TIMEOUT_S

# httpx2 reloads the CA bundle for each client, which costs 30 ms of CPU: more than most of these tests take.
httpx2._transports.default.create_ssl_context = cache(httpx2.create_ssl_context)


@pytest.fixture(scope="module")
def server_cache() -> Iterator[dict[str, ApiServer]]:
    """Hold the server of the most recent test function, keyed by the function's name."""
    servers: dict[str, ApiServer] = {}
    yield servers
    for server in servers.values():
        server.__exit__()


@pytest.fixture
def api_server(request: pytest.FixtureRequest, server_cache: dict[str, ApiServer], tmp_path: Path) -> ApiServer:
    """Return a running server with a freshly reset operator.

    All parametrized cases of a test share the server, because building the application takes longer than most cases.
    """
    test = request.node.originalname
    if test not in server_cache:
        while server_cache:
            server_cache.popitem()[1].__exit__()
        server_cache[test] = ApiServer(tmp_path / "vagus.db").__enter__()
    server_cache[test].operator.__init__()  # type: ignore[misc]
    return server_cache[test]


@pytest.fixture
def client(api_server: ApiServer) -> Iterator[httpx2.Client]:
    with httpx2.Client(
        base_url=api_server.url, headers={"Authorization": f"Bearer {TOKEN}"}, timeout=DEFAULT_TIMEOUT_S
    ) as client:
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
def database(postgresql: PostgreSQL) -> PostgresDatabase:
    """Create an empty PostgreSQL database for this test."""
    return PostgresDatabase(postgresql)


@pytest.fixture
def webhook() -> Iterator[WebhookReceiver]:
    receiver = WebhookReceiver()
    yield receiver
    receiver.stop()


@pytest.fixture
def ctl(api_server: ApiServer) -> CtlRunner:
    def run(*arguments: str, **extra_env: str) -> subprocess.CompletedProcess[str]:
        result = vagusctl(*arguments, env=ctl_environment(api_server.url, **extra_env))
        assert "Traceback" not in result.stdout + result.stderr
        return result

    return run

"""Helpers for API clients: sign in, read errors and event streams, and run `vagusctl`."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

import httpx2

from contract.api_harness import TOKEN, ApiServer
from support.accounts_under_test import PASSWORD
from vagus_lab.polling import DEFAULT_TIMEOUT_S


def anonymous_client(api_server: ApiServer) -> httpx2.Client:
    """Return a client without credentials. Its timeout is long, because httpx2's default expires on a busy machine."""
    return httpx2.Client(base_url=api_server.url, timeout=DEFAULT_TIMEOUT_S)


def assert_problem(response: httpx2.Response, status: int) -> str:
    """Assert that the response is a well-formed error with this status, and return its `detail`."""
    assert response.status_code == status, response.text
    assert response.headers["content-type"] == "application/problem+json"
    body = response.json()
    assert set(body) == {"status", "title", "detail"}
    assert body["status"] == status
    assert body["detail"]
    assert "Traceback" not in response.text
    return str(body["detail"])


def read_events(lines: Iterator[str], count: int) -> list[tuple[str, str, Any]]:
    """Read `count` server-sent events, skipping pings, and return them as (topic, id, data)."""
    events: list[tuple[str, str, Any]] = []
    topic = message_id = ""
    for line in lines:
        field, _, value = line.partition(": ")
        if field == "event":
            topic = value
        elif field == "id":
            message_id = value
        elif field == "data" and topic != "ping":
            events.append((topic, message_id, json.loads(value)))
            if len(events) == count:
                break
    return events


PAGE_HEADERS = {"X-Vagus-Request": "page"}


def sign_in(client: httpx2.Client, user: str = "operator", password: str = PASSWORD, **options: Any) -> httpx2.Response:
    return client.post("/login", data={"user": user, "password": password}, **options)


def signed_in(client: httpx2.Client, user: str = "operator", password: str = PASSWORD) -> httpx2.Client:
    response = sign_in(client, user, password)
    assert (response.status_code, response.headers.get("location")) == (303, "/"), response.text
    return client


CtlRunner = Callable[..., subprocess.CompletedProcess[str]]


def ctl_environment(url: str, **extra_env: str) -> dict[str, str]:
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("VAGUS_") and key != "COLUMNS"}
    return inherited | {"VAGUS_URL": url, "VAGUS_TOKEN": TOKEN} | extra_env


def assert_ctl_error(result: subprocess.CompletedProcess[str], code: int) -> str:
    """Assert that `vagusctl` exited with `code` and a one-line error, and return that line."""
    assert result.returncode == code, result.stderr
    assert result.stdout == ""
    assert result.stderr.startswith("vagusctl: ")
    assert result.stderr.count("\n") == 1
    return result.stderr

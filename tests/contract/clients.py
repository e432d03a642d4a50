"""Helpers for API clients: sign in, read errors and event streams, and run `vagusctl`."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

import httpx

from contract.fleet_samples import TOKEN
from door import PASSWORD


def problem(answer: httpx.Response, status: int) -> str:
    """Assert that the response is a well-formed error with this status, and return its `detail`."""
    assert answer.status_code == status, answer.text
    assert answer.headers["content-type"] == "application/problem+json"
    body = answer.json()
    assert set(body) == {"status", "title", "detail"}
    assert body["status"] == status
    assert body["detail"]
    assert "Traceback" not in answer.text
    return str(body["detail"])


def read(lines: Iterator[str], count: int) -> list[tuple[str, str, Any]]:
    """Read `count` server-sent events, skipping pings, and return them as (topic, id, data)."""
    found: list[tuple[str, str, Any]] = []
    topic = message_id = ""
    for line in lines:
        field, _, value = line.partition(": ")
        if field == "event":
            topic = value
        elif field == "id":
            message_id = value
        elif field == "data" and topic != "ping":
            found.append((topic, message_id, json.loads(value)))
            if len(found) == count:
                break
    return found


OURS = {"X-Vagus-Request": "page"}


def sign_in(client: httpx.Client, user: str = "operator", password: str = PASSWORD, **more: Any) -> httpx.Response:
    return client.post("/login", data={"user": user, "password": password}, **more)


def signed_in(client: httpx.Client, user: str = "operator", password: str = PASSWORD) -> httpx.Client:
    answer = sign_in(client, user, password)
    assert (answer.status_code, answer.headers.get("location")) == (303, "/"), answer.text
    return client


Command = Callable[..., subprocess.CompletedProcess[str]]


def environment(url: str, **more: str) -> dict[str, str]:
    kept = {key: value for key, value in os.environ.items() if not key.startswith("VAGUS_") and key != "COLUMNS"}
    return kept | {"VAGUS_URL": url, "VAGUS_TOKEN": TOKEN} | more


def failed(result: subprocess.CompletedProcess[str], code: int) -> str:
    """Assert that `vagusctl` exited with `code` and a one-line error, and return that line."""
    assert result.returncode == code, result.stderr
    assert result.stdout == ""
    assert result.stderr.startswith("vagusctl: ")
    assert result.stderr.count("\n") == 1
    return result.stderr

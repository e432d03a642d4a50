"""Calls a controller's REST API in a way that cannot hide the controller's bugs."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from http import HTTPStatus
from typing import Any


class ServerError(AssertionError):
    """The controller answered with status 500, which always means a bug.

    Unlike `HTTPError`, this is not an `OSError`. Code that waits for an unreachable controller does not retry it.
    """


def call_api(url: str, token: str, *, method: str = "GET", body: object = None, timeout_s: float = 30.0) -> Any:
    """Send a request and return the decoded JSON. Status 500 raises `ServerError`, and others `HTTPError`."""
    request = urllib.request.Request(
        url,
        method=method,
        data=None if body is None else json.dumps(body).encode(),
        headers={"Authorization": f"Bearer {token}", "Content-Type": "application/json"},
    )
    try:
        with urllib.request.urlopen(request, timeout=timeout_s) as response:
            return json.loads(response.read() or b"null")
    except urllib.error.HTTPError as error:
        if error.code != HTTPStatus.INTERNAL_SERVER_ERROR:
            raise
        with error:
            raise ServerError(f"{method} {url}: status 500: {error.read().decode(errors='replace')}") from None

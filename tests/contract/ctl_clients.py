"""Cleans up after `vagusctl` commands that run inside the test process."""

from __future__ import annotations

import contextlib
import importlib
from collections.abc import Iterator

import pytest

from vagus_controller.ctl.client import ApiClient


@contextlib.contextmanager
def closing_clients() -> Iterator[None]:
    """Close the HTTP clients that an in-process command opens, as the exit of a real process would."""
    clients: list[ApiClient] = []

    class TrackedClient(ApiClient):
        def __init__(self, url: str, token: str) -> None:
            super().__init__(url, token)
            clients.append(self)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(importlib.import_module("vagus_controller.ctl.main"), "ApiClient", TrackedClient)
        yield
    for client in clients:
        client._http.close()

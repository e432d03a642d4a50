"""Fixtures for tests on booted hosts.

These tests need root and some Debian packages, and fail rather than skip without them. A failing test shows the logs of
its hosts, as in tests/lab.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

import hosts as booted_hosts
from hosts import Hosts
from lab.conftest import pytest_runtest_makereport


@pytest.fixture(scope="module")
def booted() -> Iterator[Callable[..., Hosts]]:
    """Provide a function that boots hosts, as in `booted("vps", "tokyo")`. They run until the module's tests end."""
    with ExitStack() as stack:
        yield lambda *names, **options: stack.enter_context(booted_hosts.booted(*names, **options))


__all__ = ["booted", "pytest_runtest_makereport"]

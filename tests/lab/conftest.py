"""Shared fixtures for lab tests, which fail instead of skipping without root or the Debian packages.

A failing test prints the logs of its labs, because those are deleted with the lab.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Protocol, runtime_checkable

import pytest

from vagus_lab.fleet import THREE_HOSTS, healthy_fleet, running_fleet
from vagus_lab.harness import Lab
from vagus_lab.harness.services import IGNORED_SUBJECTS

# Give the lab's fleets more CPU weight than other test tiers. With an equal share, round trips take hundreds of
# milliseconds, which causes extra probes and moves and slows the tests down. The weight is set in the environment so
# that a demo started by a test inherits it.
os.environ.setdefault("VAGUS_LAB_WEIGHT", "12")
# The installations that run beside this tier can stall the machine's disk for seconds.
IGNORED_SUBJECTS.append("etcd-disk")

# Test files run in parallel and start in this order, longest first, so that no worker finishes long after the rest.
LONGEST_FIRST = (
    # This file may have to build Tailscale first.
    "access",
    "cgnat",
    "crash_matrix",
    "outages",
    "takeover",
    "restart",
    "alerts_without_dns",
    "bad_input",
    "incidents",
    "quorum",
    "narrow_lines",
    "copies",
    "fallback",
    "fencing",
    "lockouts",
    "other_programs",
    "demo",
    "brokers",
    "page",
    "black_hole",
    "guards",
    "roster",
    "failover",
    "reflex",
    "trials",
    "paths",
)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    ranks = {Path(__file__).with_name(f"test_{name}.py"): rank for rank, name in enumerate(LONGEST_FIRST)}
    items.sort(key=lambda item: ranks.get(item.path, len(ranks) if item.path.parent == Path(__file__).parent else -1))


@runtime_checkable
class HasLogs(Protocol):
    """A lab or a set of booted hosts. Its logs are available as long as its directory exists."""

    @property
    def dir(self) -> Path: ...

    def logs(self) -> str: ...


@pytest.fixture(scope="module")
def shared() -> Iterator[Lab]:
    """Run a VPS with broker and controller, and two Pis. Modules that need another fleet override this."""
    with running_fleet(THREE_HOSTS) as lab:
        yield lab


@pytest.fixture
def lab(shared: Lab) -> Iterator[Lab]:
    """Provide the module's shared fleet, and make sure that it is healthy before and after the test."""
    with healthy_fleet(shared) as lab:
        yield lab


@pytest.fixture(autouse=True)
def logs_of_closed_labs(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    close = Lab.close

    def close_with_logs(lab: Lab) -> None:
        if lab.dir.exists():
            print(f"logs of {lab.dir.name}:\n{lab.logs()}")
        close(lab)

    with monkeypatch.context() as patch:
        patch.setattr(Lab, "close", close_with_logs)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        rerun_command = f"scripts/test {item.nodeid.split('/')[1]} -- {shlex.quote(item.nodeid)}"
        report.sections.append(("to run this one again", rerun_command))
        for fixture in getattr(item, "funcargs", {}).values():
            if isinstance(fixture, HasLogs) and fixture.dir.exists():
                report.sections.append((f"logs of {fixture.dir.name}", fixture.logs()))
    return report

"""Tests that a real fleet opens one incident per cause and notifies a real webhook, even across a controller crash.

An incident is resolved half a minute after its last trouble ends, and one test waits for that.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from vagus_lab.fleet import FOUR, healed, holds, running, until
from vagus_lab.harness import Lab
from vagus_lab.harness.hosts import HERE

PORT = 8300
URL = "https://vagus.example"
# Notify only about critical incidents. On a busy machine, lab hosts report high load and degraded links now and then;
# those warnings are irrelevant to these tests.
CHANNEL = {"name": "ops", "url": f"json://127.0.0.1:{PORT}/hook", "severities": ["critical"]}


@pytest.fixture(scope="module")
def shared() -> Iterator[Lab]:
    with running(FOUR, controller={"http": {"url": URL}, "notify": {"channel": [CHANNEL]}}) as lab:
        host = lab.the("controller")
        host.python(HERE / "webhook.py", PORT, host.directory / "told", name="hook")
        until(lambda: host.listens(PORT), "the web hook listens")
        yield lab


@pytest.fixture
def lab(shared: Lab) -> Iterator[Lab]:
    with healed(shared) as lab:
        until(lambda: not critical(lab), lambda: f"no incident is left: {critical(lab)}")
        yield lab


def critical(lab: Lab) -> list[Any]:
    return [each for each in lab.api("/api/v1/incidents") if each["severity"] == "critical"]


def told(lab: Lab) -> list[str]:
    file = lab.the("controller").directory / "told"
    lines = file.read_text().splitlines() if file.exists() else []
    return [json.loads(line)["title"] for line in lines]


def the_one(lab: Lab) -> Any:
    return until(lambda: critical(lab), "an incident")[0]


def stays_alone(lab: Lab, number: int, seconds: float) -> None:
    """Assert that incident `number` stays open for `seconds` and that no other incident becomes critical."""

    def alone() -> bool:
        every = lab.api("/api/v1/incidents")
        assert number in {each["id"] for each in every}, every
        assert {each["id"] for each in every if each["severity"] == "critical"} <= {number}, every
        return True

    holds(alone, seconds, "")


def test_killed_node_stays_one_incident_across_controller_crash(lab: Lab) -> None:
    before = len(told(lab))
    lab.kill_host("pi3")
    found = the_one(lab)
    assert (found["cause"]["kind"], found["cause"]["target"]) == ("liveness", "pi3")
    until(
        lambda: (
            {"pi3", "pi1--pi3/overlay", "pi2--pi3/backup"} <= {each["subject"] for each in the_one(lab)["troubles"]}
        ),
        "its links are in it",
    )
    until(lambda: told(lab)[before:], "it is told")
    lab.kill_controller()
    lab.start_controller()
    until(lambda: critical(lab), "the controller knows it still")
    stays_alone(lab, found["id"], 15)
    # If the controller was killed before it recorded the delivery on disk, it sends the notification again.
    assert told(lab)[before:] in (["[lab] critical: pi3 is down"] * times for times in (1, 2))
    before = len(told(lab))
    lab.boot_host("pi3")
    until(lambda: told(lab)[before:], lambda: f"its return is told: {told(lab)} {critical(lab)}")
    assert told(lab)[-1].startswith("[lab] over after ")
    assert told(lab)[-1].endswith(": pi3 is down")


def test_fleet_wide_overlay_cut_is_one_warning_without_notification(lab: Lab) -> None:
    """The incident is only a warning, because traffic has moved to the backup."""
    before = len(told(lab))
    lab.cut("overlay")

    def cut() -> list[Any]:
        cause = {"kind": "link", "scope": "fleet", "target": "", "path": "overlay"}
        return [each for each in lab.api("/api/v1/incidents") if cause.items() <= each["cause"].items()]

    [found] = until(cut, "an incident")
    assert found["severity"] == "warning"
    holds(lambda: not critical(lab), 10, "nothing is critical")
    now = lab.api(f"/api/v1/incidents/{found['id']}")
    assert now["did"] == "moved 6 pairs to backup", now
    assert told(lab)[before:] == []

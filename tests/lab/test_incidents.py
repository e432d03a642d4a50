"""Tests that a real fleet opens one incident per cause and notifies a real webhook, even across a controller crash.

An incident is resolved half a minute after its last problem ends, and one test waits for that.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from vagus_lab.fleet import FOUR_HOSTS, assert_holds, healthy_fleet, running_fleet, until
from vagus_lab.harness import Lab
from vagus_lab.harness.hosts import HERE

PORT = 8300
URL = "https://vagus.example"
# Notify only about critical incidents. On a busy machine, lab hosts report high load and degraded links now and then;
# those warnings are irrelevant to these tests.
CHANNEL = {"name": "ops", "url": f"json://127.0.0.1:{PORT}/hook", "severities": ["critical"]}


@pytest.fixture(scope="module")
def shared() -> Iterator[Lab]:
    with running_fleet(FOUR_HOSTS, controller={"http": {"url": URL}, "notify": {"channel": [CHANNEL]}}) as lab:
        host = lab.host_with_role("controller")
        host.python(HERE / "webhook.py", PORT, host.directory / "notifications", name="hook")
        until(lambda: host.is_listening(PORT), "the webhook listens")
        yield lab


@pytest.fixture
def lab(shared: Lab) -> Iterator[Lab]:
    with healthy_fleet(shared) as lab:
        until(lambda: not critical(lab), lambda: f"no incident is left: {critical(lab)}")
        yield lab


def critical(lab: Lab) -> list[Any]:
    return [entry for entry in lab.api("/api/v1/incidents") if entry["severity"] == "critical"]


def notification_titles(lab: Lab) -> list[str]:
    file = lab.host_with_role("controller").directory / "notifications"
    lines = file.read_text().splitlines() if file.exists() else []
    return [json.loads(line)["title"] for line in lines]


def first_critical(lab: Lab) -> Any:
    return until(lambda: critical(lab), "an incident")[0]


def assert_only_critical(lab: Lab, number: int, seconds: float) -> None:
    """Assert that incident `number` stays open for `seconds` and that no other incident becomes critical."""

    def is_only_critical() -> bool:
        incidents = lab.api("/api/v1/incidents")
        assert number in {entry["id"] for entry in incidents}, incidents
        assert {entry["id"] for entry in incidents if entry["severity"] == "critical"} <= {number}, incidents
        return True

    assert_holds(is_only_critical, seconds, "")


def test_dead_node_causes_only_one_incident_even_if_the_controller_crashes(lab: Lab) -> None:
    before = len(notification_titles(lab))
    lab.kill_host("pi3")
    incident = first_critical(lab)
    assert (incident["cause"]["kind"], incident["cause"]["target"]) == ("liveness", "pi3")
    until(
        lambda: (
            {"pi3", "pi1--pi3/overlay", "pi2--pi3/backup"}
            <= {entry["subject"] for entry in first_critical(lab)["troubles"]}
        ),
        "the incident includes the node's links",
    )
    until(lambda: notification_titles(lab)[before:], "a notification is sent")
    lab.kill_controller()
    lab.start_controller()
    until(lambda: critical(lab), "the controller still has the incident")
    assert_only_critical(lab, incident["id"], 15)
    # If the controller was killed before it recorded the delivery on disk, it sends the notification again.
    assert notification_titles(lab)[before:] in (["[lab] critical: pi3 is unreachable"] * times for times in (1, 2))
    before = len(notification_titles(lab))
    lab.boot_host("pi3")
    until(
        lambda: notification_titles(lab)[before:],
        lambda: f"a recovery notification is sent: {notification_titles(lab)} {critical(lab)}",
    )
    assert notification_titles(lab)[-1].startswith("[lab] resolved after ")
    assert ": pi3 is back" in notification_titles(lab)[-1]


def test_overlay_outage_of_the_whole_fleet_opens_one_incident_that_is_only_a_warning(lab: Lab) -> None:
    """The incident is only a warning because traffic has moved to the backup, so no notification is sent."""
    before = len(notification_titles(lab))
    lab.cut("overlay")

    def overlay_incidents() -> list[Any]:
        cause = {"kind": "link", "scope": "fleet", "target": "", "path": "overlay"}
        return [entry for entry in lab.api("/api/v1/incidents") if cause.items() <= entry["cause"].items()]

    [incident] = until(overlay_incidents, "an incident")
    assert incident["severity"] == "warning"
    assert_holds(lambda: not critical(lab), 10, "a critical incident opened")
    latest = lab.api(f"/api/v1/incidents/{incident['id']}")
    assert latest["did"] == "6 pairs moved to the backup", latest
    assert notification_titles(lab)[before:] == []

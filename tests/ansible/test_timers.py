"""Real timers on a booted host with the default settings. The tests share the host and must run in order."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from typing import Any

import pytest

from hosts import Hosts
from monitored_host import MonitoredHost, build_release
from support.advice_table import JOBS, job
from vagus_lab.polling import until

# Longer than the time after a boot that does not count, and a fault's hold time.
QUIET_S = 330
NAMES = ("backup", "sync", "dump", "copy", "prune")


@pytest.fixture(scope="module")
def vps(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> MonitoredHost:
    vps = MonitoredHost(booted("austin", real_tailscale=True), "austin", build_release(tmp_path_factory.mktemp("dist")))
    vps.install()
    # The root disk belongs to the machine that runs the tests.
    vps.run("vagusctl health ignore /")
    vps.owner.create_user()
    vps.run(job("backup", "ExecStart=sleep 2", rule="backup.service"))
    vps.run(job("steady", "ExecStart=sleep 40", timer="OnActiveSec=1\nOnUnitInactiveSec=45\nRandomizedDelaySec=5"))
    vps.run(job("never", "ExecStart=true", timer="OnUnitActiveSec=1h") + "; vagusctl health reset never.timer")
    for fault in JOBS:
        vps.run(fault.cause)
    return vps


def timers(vps: MonitoredHost) -> dict[str, Any]:
    return {each["name"]: each for each in json.loads(vps.run("vagusctl why austin --json"))["timers"]}


def about(vps: MonitoredHost, name: str) -> list[str]:
    """A recovery also lists the faults that are still open, which is no news about them."""
    return [text for text in vps.owner.notifications() if f"{name}.service" in text.partition("Still open:")[0]]


def test_timers_are_listed_without_any_setup(vps: MonitoredHost) -> None:
    until(lambda: timers(vps).get("backup.timer", {}).get("last"), lambda: timers(vps), 180, every_s=5)
    listed = timers(vps)
    print(listed, vps.run("COLUMNS=100 vagusctl why austin --verbose"))  # noqa: T201
    assert listed["backup.timer"]["last"]["result"] == "succeeded"
    # systemd notes the start only after it has started the process.
    assert listed["backup.timer"]["last"]["length_s"] > 1
    assert listed["never.timer"]["state"] == "unscheduled"
    assert listed["systemd-tmpfiles-clean.timer"]["is_packaged"]
    screen = vps.run("vagusctl why austin")
    assert "backup.timer" in screen
    assert "systemd-tmpfiles-clean.timer" not in screen


def test_jobs_that_succeed_raise_no_alert(vps: MonitoredHost) -> None:
    time.sleep(QUIET_S)
    assert ".service" not in "".join(vps.owner.notifications())


def test_each_job_that_stops_is_one_alert(vps: MonitoredHost) -> None:
    vps.run("systemctl stop backup.timer; touch /run/jobs-break")
    vps.run("sed -i 's/^OnCalendar=.*/OnCalendar=yearly/' /etc/systemd/system/prune.timer")
    vps.run("systemctl disable --now sync.timer; systemctl start prune || true")
    until(
        lambda: timers(vps).get("prune.timer", {}).get("last", {}).get("result") == "failed",
        "a failed run",
        180,
        every_s=5,
    )
    vps.run("systemctl reset-failed prune")
    vps.owner.wait_for("backup.service is no longer scheduled")
    for fault in JOBS:
        vps.owner.wait_for(fault.title)
    assert [len(about(vps, name)) for name in NAMES] == [1] * len(NAMES)


def test_each_job_recovers_once(vps: MonitoredHost) -> None:
    for fault in JOBS:
        vps.owner.follow_advice(fault)
    vps.run("systemctl restart vagus-agent; rm /run/jobs-break; systemctl start backup.timer prune.service")
    until(lambda: all(len(about(vps, name)) > 1 for name in NAMES), vps.owner.notifications, 600, every_s=5)
    print("\n\n".join(vps.owner.notifications()))  # noqa: T201
    for name in NAMES:
        [_, recovery] = about(vps, name)
        assert "no longer failing" in recovery
    assert about(vps, "steady") == []

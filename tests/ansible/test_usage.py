"""What a leaking container and a busy service use, on a booted host with real Docker and the default settings.

The tests share the host and must run in order. The host is itself a container. Its containers have no cgroups of their
own, and its services no CPU or memory controller. `docker stats` and `systemd-cgtop` therefore have no true figures.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, NamedTuple

import pytest

from container_host import PLACEMENTS, SET_UP
from hosts import Hosts
from monitored_host import MonitoredHost, build_release
from support.advice_table import container
from vagus_agent.base.schedule import periods
from vagus_lab.polling import until

OUTAGE_S = 180
# Takes another 400 kB each second.
LEAKS = 'block=$(printf %400000s .); while sleep 1; do n=$((n + 1)); eval "v$n=\\$block"; done'
# Uses 0.3 cores and writes 100 kB a second, or less on a busy machine.
BUSY = """\
import time
log = open("/root/busy.log", "wb", buffering=0)
while log.write(bytes(10_000)):
    end = time.process_time() + 0.03
    while time.process_time() < end:
        pass
    time.sleep(0.07)
"""
# Prints the fields of `Counters` each second. Its arguments are the PIDs of the service and the container.
RECORDER = """\
import os, sys, time
while True:
    busy, leak = (open(f"/proc/{pid}/stat").read().split() for pid in sys.argv[1:])
    cpu_s = (int(busy[13]) + int(busy[14])) / os.sysconf("SC_CLK_TCK")
    written = open(f"/proc/{busy[0]}/io").read().split()[11]
    print(time.time(), cpu_s, written, int(leak[23]) * os.sysconf("SC_PAGE_SIZE"), flush=True)
    time.sleep(1)
"""


class Counters(NamedTuple):
    at: float
    busy_cpu_s: float
    busy_written: float
    leak_bytes: float


@pytest.fixture(scope="module")
def vps(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> MonitoredHost:
    release = build_release(tmp_path_factory.mktemp("dist"))
    vps = MonitoredHost(booted("austin", placements=PLACEMENTS, real_tailscale=True), "austin", release)
    vps.run(SET_UP)
    vps.host.write("/root/busy.py", BUSY)
    vps.host.write("/root/recorder.py", RECORDER)
    vps.run(f"systemd-run --unit busy python3 /root/busy.py; {container('docker', 'leak', '', LEAKS)}")
    pids = "$(systemctl show -P MainPID busy) $(docker inspect -f '{{.State.Pid}}' leak)"
    vps.run(f"systemd-run -p StandardOutput=file:/root/counters python3 /root/recorder.py {pids}")
    vps.install()
    # The root disk belongs to the machine that runs the tests.
    vps.run("vagusctl health ignore /")
    return vps


@pytest.fixture(scope="module")
def first(vps: MonitoredHost) -> Any:
    """Return the first measurement that covers a whole minute."""
    return next_minute(vps, 0.0)


def api(vps: MonitoredHost, path: str) -> Any:
    token = '"Authorization: Bearer $(cat /var/lib/vagus-controller/token)"'
    return json.loads(vps.run(f"curl -sSf -H {token} 'http://127.0.0.1:8118/api/v1{path}'"))


def next_minute(vps: MonitoredHost, after: float) -> Any:
    def measured() -> Any:
        table = api(vps, "/nodes/austin/usage")
        return table["total"] and table["until"] - max(table["since"], after) > periods.USAGE_S - 10 and table

    return until(measured, lambda: api(vps, "/nodes/austin/usage"), 5 * periods.USAGE_S, every_s=5)


def row(table: Any, kind: str, name: str) -> Any:
    [found] = [each for each in table["workloads"] if (each["kind"], each["name"]) == (kind, name)]
    return found


def assert_matches_counters(vps: MonitoredHost, table: Any, *, slack_bytes: float = 2e6) -> None:
    recorded = [Counters(*map(float, line.split())) for line in vps.run("cat /root/counters").splitlines()]
    start, end = (min(recorded, key=lambda each, key=key: abs(each.at - table[key])) for key in ("since", "until"))
    cores = (end.busy_cpu_s - start.busy_cpu_s) / (end.at - start.at)
    written_bps = (end.busy_written - start.busy_written) / (end.at - start.at)
    busy, leak = row(table, "service", "busy.service"), row(table, "container", "leak")
    print(f"{cores:.3f} cores, {written_bps:.0f} B/s and {end.leak_bytes:.0f} bytes:", busy, leak)  # noqa: T201
    assert cores > 0.05
    assert busy["cpu"] == pytest.approx(cores, rel=0.15)
    assert busy["written_bps"] == pytest.approx(written_bps, rel=0.15)
    assert leak["memory_bytes"] == pytest.approx(end.leak_bytes, abs=slack_bytes + end.leak_bytes / 100)
    assert leak["cpu"] < 0.05


def test_present_figures_match_the_counters_of_the_processes(vps: MonitoredHost, first: Any) -> None:
    assert_matches_counters(vps, first)
    assert_matches_counters(vps, json.loads(vps.run("vagusctl top austin --json")))


def test_top_lists_the_busy_service_and_the_container(vps: MonitoredHost, first: Any) -> None:
    for arguments in ("", "austin", "austin --sort memory"):
        screen = vps.run(f"COLUMNS=120 vagusctl top {arguments}")
        print(screen)  # noqa: T201
        assert re.search(r"^ *busy\.service +service +0\.\d{3} ", screen, re.MULTILINE)
        assert re.search(r"^ *leak +container +0\.0\d\d +[\d.]+ Mi?B ", screen, re.MULTILINE)


def test_updates_are_reported(vps: MonitoredHost) -> None:
    def updates() -> Any:
        return vps.node()["report"].get("upkeep", {}).get("updates")

    # The host's root file system has no package lists.
    assert until(updates, vps.node, every_s=3) == {"gap": "no-lists"}
    version = vps.run("dpkg-query -Wf '${Version}' sudo")
    package = f"Package: sudo\nVersion: {version}+1\nArchitecture: amd64\nFilename: sudo.deb\nSize: 1\n"
    vps.host.write("/srv/security/Packages", package)
    vps.host.write("/etc/apt/sources.list", "deb [trusted=yes] copy:/srv/security ./\n")
    release = "Label: Debian-Security\\nDate: %s\\nSHA256:\\n %s %s Packages\\n"
    values = '"$(date -Ru)" $(sha256sum <Packages | cut -c-64) $(stat -c %s Packages)'
    vps.run(f"cd /srv/security; printf '{release}' {values} >Release; apt-get update")
    until(lambda: "gap" not in updates(), updates, 5 * periods.UPKEEP_S, every_s=5)
    assert (updates()["pending"], updates()["security"]) == (1, 1)


def test_earlier_minute_keeps_its_figures(vps: MonitoredHost, first: Any) -> None:
    later = next_minute(vps, first["until"] + periods.USAGE_S)
    middle = (first["since"] + first["until"]) / 2
    top = f"vagusctl top austin --at '{datetime.fromtimestamp(middle, UTC):%F %T}'"
    for then in (json.loads(vps.run(f"{top} --json")), api(vps, f"/nodes/austin/usage?at={middle:.0f}")):
        assert then["since"] <= middle + 1 <= then["until"] + 2
        # The history keeps the minutes of the clock, in which the container has grown by 24 MB.
        assert_matches_counters(vps, then, slack_bytes=24e6)
        assert row(then, "container", "leak")["memory_bytes"] < row(later, "container", "leak")["memory_bytes"] - 10e6
    assert "busy.service" in vps.run(top)


def test_outage_of_the_controller_leaves_events_and_no_gap(vps: MonitoredHost, first: Any) -> None:
    vps.run("systemctl stop vagus-controller")
    stopped_at = time.time()
    time.sleep(OUTAGE_S / 6)
    vps.run("systemd-run --unit backup false")
    failed_at = time.time()
    time.sleep(OUTAGE_S / 2)
    vps.run("systemctl reset-failed backup")
    recovered_at = time.time()
    time.sleep(OUTAGE_S / 3)
    vps.run("systemctl start vagus-controller")
    started_at = time.time()
    vps.wait_for_report()

    def events() -> list[Any]:
        found = json.loads(vps.run("vagusctl events --limit 200 --json"))
        return sorted((each for each in found if "backup.service" in each["text"]), key=lambda each: each["at"])

    until(lambda: len(events()) >= 2, events, 2 * periods.USAGE_S, every_s=5)
    # Wait until the clock's minute of the restart is complete, and has reached the history.
    next_minute(vps, started_at + 10)
    time.sleep(20)
    period = f"since={stopped_at - 60:.0f}&until={started_at + 60:.0f}"
    charts, usage = (api(vps, f"/nodes/austin/{path}?{period}") for path in ("history", "usage/history"))

    failure, recovery = events()
    assert failure["text"].startswith("backup.service failed")
    assert recovery["text"].startswith("backup.service is no longer failed")
    # The agent asks systemd once in a period, and the next report has the answer.
    assert -2 < failure["at"] - failed_at < periods.UNITS_S + 15
    assert -2 < recovery["at"] - recovered_at < periods.UNITS_S + 15
    assert "backup.service" not in vps.run("vagusctl incidents --json") + "".join(vps.owner.notifications())

    [load] = [each for each in charts["columns"] if each["metric"] == "load"]
    [busy] = [each for each in usage["cpu"] if each["name"] == "busy.service"]
    [leak] = [each for each in usage["memory_bytes"] if each["name"] == "leak"]
    for history, series in ((charts, load), (usage, busy), (usage, leak)):
        assert history["at"][0] < stopped_at < started_at <= history["at"][-1] + history["step_s"]
        assert None not in series["mean"]
    assert min(busy["mean"]) > 0.05
    # A minute that lacks one of its two measurements would be off by up to 24 MB.
    for at in range(int(stopped_at) // 60 * 60, int(started_at) + 1, 60):
        assert_matches_counters(vps, api(vps, f"/nodes/austin/usage?at={at}"))

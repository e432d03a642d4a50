"""Runs nodes that are as slow as a Pi Zero, with the shipped timeouts and watchdog.

Such a node gets a fortieth of a core, an estimate of a Zero's speed in Python. That errs on the slow side: work costs
more in slices of a millisecond, the tunnels run in wireguard-go, and with cgroup v1 CPUWeight has no effect.

Each test runs two fleets at the same time. In one the slow node, tokyo, fails over, and in the other it is monitored.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from hosts import HostPlacement, booted
from joined_fleet import JoinedFleet
from playbook_fleet import build_release
from vagus_lab.polling import until

PLACEMENTS = {
    "austin": HostPlacement("100.64.0.1", "fd7a:115c:a1e0::1"),
    "tokyo": HostPlacement("100.64.0.2", "fd7a:115c:a1e0::2"),
}
# The fleets, by the options of tokyo's join line.
Fleets = dict[str, JoinedFleet]
UNITS = {"": "vagus-agent vagus-names vagus-tunnel", "--monitor": "vagus-agent"}
FACTOR = 40
RUNNING = "tokyo is running"


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_release(tmp_path_factory.mktemp("dist"))


@pytest.fixture
def fleets(release: Path) -> Iterator[Fleets]:
    def set_up(fleet: JoinedFleet, _: str) -> None:
        for name, packages in (("austin", "curl mosquitto openssl"), ("tokyo", "curl")):
            fleet.run_on(name, f"apt-get install -y -qq --no-install-recommends {packages} </dev/null >/dev/null")
        install(fleet, release, "austin", "etcd,controller")
        address = fleet.hosts["austin"].address
        fleet.run_on("austin", f"cd {release.name}; vagus-controller setup home {address} --keep-addresses")
        fleet.until(lambda: fleet.ctl_json("status"))
        fleet.join("austin")

    with booted(*PLACEMENTS, placements=PLACEMENTS) as first, booted(*PLACEMENTS, placements=PLACEMENTS) as second:
        fleets = dict(zip(UNITS, map(JoinedFleet, (first, second)), strict=True))
        in_both(fleets, set_up)
        yield fleets


def install(fleet: JoinedFleet, release: Path, name: str, parts: str) -> None:
    fleet.send(release.parent, release.name, to=name)
    fleet.run_on(name, f"cd {release.name}; ./install-release --release . --parts {parts} --activate")


def in_both(fleets: Fleets, action: Callable[[JoinedFleet, str], None]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(action, fleets.values(), fleets))


def journal(fleet: JoinedFleet) -> str:
    """Return what vagus' units on tokyo have logged in all boots. Reading it costs the node no CPU time."""
    tokyo = fleet.hosts["tokyo"]
    folder = tokyo.directory / "up/var/log/journal"
    return tokyo.run(["journalctl", "-D", str(folder), "-o", "short-iso", "-u", "vagus-*"]).stdout


def wait_for_log(fleet: JoinedFleet, text: str) -> None:
    """Wait until the agent that was started last has logged `text`."""
    until(lambda: text in journal(fleet).rpartition(RUNNING)[2], lambda: journal(fleet), 600, every_s=2)


def assert_nothing_timed_out(fleet: JoinedFleet, options: str, *, starts: int) -> None:
    wait_for_log(fleet, "connected to broker")
    fleet.until(lambda: [node["online"] for node in fleet.ctl_json("nodes")] == [True, True])
    states = fleet.run_on("tokyo", f"systemctl is-active {UNITS[options]}").split()
    log = journal(fleet)
    assert set(states) == {"active"}, log
    failures = set(re.findall(r"(\S+): Failed with result '(\S+)'", log))
    # A shutdown ends a discovery that is running.
    assert failures <= {("vagus-discover.service", "signal")}, log
    assert log.count(RUNNING) == starts, log


def test_join(fleets: Fleets, release: Path) -> None:
    def join(fleet: JoinedFleet, options: str) -> None:
        # The installation is the same for both nodes and takes minutes, so only the monitored one does it slowly.
        if not options:
            install(fleet, release, "tokyo", "etcd")
        fleet.hosts["tokyo"].slow_down(FACTOR)
        fleet.join("tokyo", options)
        assert_nothing_timed_out(fleet, options, starts=1)

    in_both(fleets, join)


def test_start_reload_and_reboot(fleets: Fleets) -> None:
    """The reboot stops the agent while all other units stop too, and then starts them together."""

    def operate(fleet: JoinedFleet, options: str) -> None:
        fleet.join("tokyo", options)
        fleet.run_on("tokyo", "systemctl stop vagus-agent")
        fleet.hosts["tokyo"].slow_down(FACTOR)
        fleet.run_on("tokyo", "systemctl start vagus-agent; systemctl reload vagus-agent")
        wait_for_log(fleet, "configuration reloaded")
        assert_nothing_timed_out(fleet, options, starts=2)
        fleet.hosts["tokyo"].reboot()
        assert_nothing_timed_out(fleet, options, starts=3)

    in_both(fleets, operate)

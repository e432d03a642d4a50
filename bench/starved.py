"""Check that an agent with a small CPU quota starts, reports, fails over and keeps notifying systemd's watchdog.

Every link is probed at the full rate, so the agent handles about as many probes as a server with 17 busy peers and no
packet copies. The command fails if the agent misses one of the time limits of its systemd unit.
"""

from __future__ import annotations

import argparse
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path

import psutil

import table
from vagus_lab.fleet import CONTROLLER, HistorySince, both_ends_use, describe_state, fleet, until, until_healthy
from vagus_lab.harness import HostSpec, Lab, services
from vagus_lab.harness.namespaces import cpu_cgroups

_STARVED = "pi1"
HOSTS = (
    HostSpec("vps", "cloud", frozenset({"broker", "controller"})),
    *(HostSpec(f"pi{number}", f"home{number}") for number in range(1, 5)),
)
# systemd's default TimeoutStartSec, and the unit's WatchdogSec.
_START_S, _WATCHDOG_S = 90, 20
_PERIOD_US = 100_000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--percent", type=int, default=5, help="the agent's share of one core")
    parser.add_argument("--seconds", type=float, default=60.0, help="how long the agent runs before the overlay fails")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if not 1 <= options.percent <= 100:
        parser.error("--percent must be between 1 and 100")
    root = cpu_cgroups()
    if root is None:
        raise SystemExit("cannot set a CPU quota: run this as root on a machine with the cpu cgroup controller")
    settings = {"probe": {"quiet_interval_s": 0.25}}
    with (
        Lab(HOSTS, agent=settings, controller=CONTROLLER) as lab,
        _quota(root / lab.dir.name / "quota", options.percent) as cgroup,
    ):
        figures = _measure(lab, cgroup, options.seconds)
    table.show(f"an agent with {options.percent} % of a core", list(figures), [list(figures.values())])
    table.write(options.json, figures)
    if figures["longest watchdog gap, s"] >= _WATCHDOG_S or figures["needless moves"]:
        raise SystemExit("the agent missed its watchdog, or caused a needless move")


def _measure(lab: Lab, cgroup: Path, seconds: float) -> dict[str, float]:
    peers = [name for name in lab.hosts if name != _STARVED]
    host = lab[_STARVED]
    lab.start_broker()
    lab.start_controller()
    lab.start_agents(*peers)
    with _notifications(host.directory / "notify") as notified:
        command = [*services.command("vagus-agent"), "run", "--config", str(lab.write_agent(host))]
        environment = {"NOTIFY_SOCKET": str(host.directory / "notify"), "WATCHDOG_USEC": str(_WATCHDOG_S * 10**6)}
        started_at = time.monotonic()
        agent = host.spawn(command, name="agent", env=environment)
        # The new process first moves itself into its host's cgroup.
        members = cgroup.with_name(_STARVED) / "cgroup.procs"
        until(lambda: str(agent.pid) in members.read_text().split(), agent.tail, every_s=0.002)
        (cgroup / "cgroup.procs").write_text(str(agent.pid))
        until(lambda: notified, agent.tail, _START_S)
        until(lambda: _reports(lab), agent.tail, _START_S)
        reported_at = time.monotonic()
        until_healthy(lab)
        history = HistorySince(lab)
        time.sleep(seconds)
        needless = len(history.moves())
        lab.cut("overlay", _STARVED)
        cut_at = time.monotonic()
        until(lambda: both_ends_use(lab, "backup", [(_STARVED, peer) for peer in peers]), lambda: describe_state(lab))
        moved_at = time.monotonic()
        time.sleep(_WATCHDOG_S)
        until(lambda: _reports(lab), agent.tail)
        cpu_s = sum(psutil.Process(agent.pid).cpu_times()[:2])
        return {
            "% of a core used": round(100 * cpu_s / (time.monotonic() - started_at), 1),
            "ready after, s": round(notified[0] - started_at, 1),
            "reporting after, s": round(reported_at - started_at, 1),
            "needless moves": needless,
            "failover, s": round(moved_at - cut_at, 1),
            "longest watchdog gap, s": round(max(b - a for a, b in pairwise([*notified, time.monotonic()])), 1),
        }


def _reports(lab: Lab) -> bool:
    return any(node["name"] == _STARVED and node["liveness"]["state"] == "fresh" for node in fleet(lab)["nodes"])


@contextmanager
def _quota(cgroup: Path, percent: int) -> Iterator[Path]:
    """Create a cgroup with a CPU quota. On leaving, return its processes to the cgroup of their host."""
    cgroup.mkdir()
    try:
        quota = cgroup / ("cpu.max" if (cgroup / "cpu.max").exists() else "cpu.cfs_quota_us")
        quota.write_text(str(_PERIOD_US * percent // 100))
        yield cgroup
    finally:
        for pid in (cgroup / "cgroup.procs").read_text().split():
            (cgroup.with_name(_STARVED) / "cgroup.procs").write_text(pid)
        cgroup.rmdir()


@contextmanager
def _notifications(path: Path) -> Iterator[list[float]]:
    """Play systemd. Yield a growing list with the times of the READY message and of each later WATCHDOG message."""
    times: list[float] = []
    done = threading.Event()

    def receive() -> None:
        while not done.is_set():
            with suppress(TimeoutError):
                if (b"WATCHDOG=1" if times else b"READY=1") in listener.recv(4096):
                    times.append(time.monotonic())

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(path))
        listener.settimeout(0.2)
        thread = threading.Thread(target=receive)
        thread.start()
        try:
            yield times
        finally:
            done.set()
            thread.join()


if __name__ == "__main__":
    main()

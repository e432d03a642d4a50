"""Measure what it costs to watch idle containers, on hosts that systemd has booted.

One host runs this checkout, and another the previous release. Both are measured at the same time, without containers
and then with them. CPU times come from the units' cgroups, and so include the helpers' short runs and the runtime's
work for its answers. The baseline is prometheus-node-exporter, scraped every 15 s on the same hosts. The traffic is
what the agent sends to the broker, with the headers of TLS, TCP and IP. Keep the machine otherwise idle.
"""

from __future__ import annotations

import argparse
import os
import re
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from statistics import mean
from typing import Final, NamedTuple

import table
from container_host import PLACEMENTS, SET_UP
from hosts import booted, cgroup_roots
from local_clients import EXPORTER_COMMAND
from monitored_host import MonitoredHost
from playbook_fleet import build_release, extract_source
from support import previous_release
from support.advice_table import container
from usage import DAY_S, read_usage
from vagus_agent.base.schedule import periods
from vagus_lab.harness.services import MQTT_TLS_PORT
from vagus_protocol.workloads import RuntimeCause

_PERIOD_S: Final = {"docker": periods.DOCKER_S, "podman": periods.PODMAN_S}
_SCRAPE: Final = "while sleep 15; do curl -so /dev/null --compressed http://127.0.0.1:9100/metrics; done"
_UNITS: Final = {
    "agent": "vagus-agent.service",
    "helpers": "system-vagus*.slice",
    "runtime": "runtime.slice",
    "systemd": "init.scope",
}
# The controller on the same host uses the broker too, so the rule selects the agent's user.
_COUNT_SENT: Final = f"""nft 'table inet sent {{ chain output {{
type filter hook output priority 0; meta skuid vagus-agent tcp dport {MQTT_TLS_PORT} counter; }}; }}'"""


def _cpu_s(vps: MonitoredHost, unit: str) -> float:
    """Return a unit's CPU time, or 0 if it has never run."""
    files = (file for root in cgroup_roots() for file in (root / vps.dir.name).rglob(f"{unit}/cpu.stat"))
    lines = (line for file in files for line in file.read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("usage_usec ")) / 1e6


def _sent_bytes(vps: MonitoredHost) -> int:
    [count] = re.findall(r" bytes (\d+)", vps.host.run(["nft", "list table inet sent"]).stdout)
    return int(count)


class Cost(NamedTuple):
    """`shares` has the percent of a core that each of `_UNITS` uses, and `exporter` that of node_exporter."""

    shares: dict[str, float]
    exporter: float
    resident_mb: float
    daily_mb: float


@contextmanager
def _started(release: Path, runtime: str) -> Iterator[tuple[MonitoredHost, int]]:
    """Boot a host with this release, and yield it with the PID of its node_exporter."""
    with booted("austin", placements=PLACEMENTS, real_tailscale=True) as hosts:
        vps = MonitoredHost(hosts, "austin", release.parent)
        # A slice keeps the CPU time of a service that ends, as Podman's does after each query.
        vps.host.write(f"/etc/systemd/system/{runtime}.service.d/slice.conf", "[Service]\nSlice=runtime.slice\n")
        vps.run(f"systemctl daemon-reload; systemctl restart {runtime}; {SET_UP}")
        vps.install()
        exporter = vps.host.spawn(EXPORTER_COMMAND, name="node-exporter").pid
        vps.run(f"systemctl stop vagus-discover.timer; systemd-run sh -c '{_SCRAPE}'")
        vps.run(_COUNT_SENT)
        yield vps, exporter


def measure(vps: MonitoredHost, exporter: int, seconds: float) -> Cost:
    def read() -> dict[str, float]:
        return {name: _cpu_s(vps, unit) for name, unit in _UNITS.items()}

    time.sleep(periods.UNITS_S + 15)
    sent_before, before, exporter_before = _sent_bytes(vps), read(), read_usage(exporter).cpu_s
    time.sleep(seconds)
    shares = {name: 100 * (cpu_s - before[name]) / seconds for name, cpu_s in read().items()}
    exporter_share = 100 * (read_usage(exporter).cpu_s - exporter_before) / seconds
    daily_mb = (_sent_bytes(vps) - sent_before) / 1e6 * DAY_S / seconds
    if not daily_mb:
        raise SystemExit(f"the agent has sent nothing to port {MQTT_TLS_PORT}:\n{vps.logs()}")
    resident_mb = int(vps.run("ps -o rss= $(systemctl show -P MainPID vagus-agent)")) / 1024
    return Cost(shares, exporter_share, resident_mb, daily_mb)


def _show(title: str, containers: int, without: list[Cost], watching: list[Cost]) -> None:
    """Each list has the cost of the previous release, and then that of this checkout."""
    costs = (without[0], watching[0], without[1], watching[1])
    rows = [[f"{name}, % of a core", *(f"{cost.shares[name]:.3f}" for cost in costs)] for name in _UNITS]
    rows.append(["node_exporter, % of a core", *(f"{cost.exporter:.3f}" for cost in costs)])
    rows.append(["agent, resident MB", *(f"{cost.resident_mb:.1f}" for cost in costs)])
    rows.append(["agent to broker, MB a day", *(f"{cost.daily_mb:.1f}" for cost in costs)])
    old = previous_release.VERSION
    table.show(title, ["containers", f"{old}: 0", f"{old}: {containers}", "now: 0", f"now: {containers}"], rows)
    exporter = mean(cost.exporter for cost in watching)

    def added(label: str, before: Cost, after: Cost) -> list[str]:
        cpu = (sum(after.shares.values()) - sum(before.shares.values())) / exporter
        memory, traffic = after.resident_mb - before.resident_mb, after.daily_mb - before.daily_mb
        return [label, f"{cpu:.2f}", f"{memory:.1f}", f"{traffic:.1f}"]

    rows = [
        added(f"the containers, in {old}", without[0], watching[0]),
        added("the containers, now", without[1], watching[1]),
        added(f"this checkout to {old}, with the containers", *watching),
    ]
    table.show("What is added", ["by", "CPU, × node_exporter", "MB", "MB a day"], rows)


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/footprint containers", description=__doc__)
    parser.add_argument("--runtime", choices=_PERIOD_S, default="docker", help="default: docker")
    parser.add_argument("--queries", type=int, default=2, help="how many query periods to measure (default 2)")
    parser.add_argument("--containers", type=int, default=30, metavar="N", help="how many to start (default 30)")
    options = parser.parse_args()
    if min(options.queries, options.containers) < 1:
        parser.error("--queries and --containers must be at least 1")
    runtime, seconds = options.runtime, options.queries * _PERIOD_S[options.runtime]

    def measure_with_containers(vps: MonitoredHost, exporter: int) -> Cost:
        cost = measure(vps, exporter, seconds)
        causes = {each["cause"] for each in vps.node()["report"]["workloads"].get("problems", ())}
        # A report has room for the states of about 140 workloads, but the agent queries and measures the others too.
        if not cost.shares["helpers"] or causes - {RuntimeCause.TOO_MANY}:
            raise SystemExit(f"the containers were not watched:\n{vps.logs()}")
        return cost

    with tempfile.TemporaryDirectory() as folder:
        source = extract_source(previous_release.COMMIT, Path(folder, "source"))
        releases = build_release(Path(folder, "old"), source, builder=source), build_release(Path(folder, "new"))
        with _started(releases[0], runtime) as old, _started(releases[1], runtime) as new, ThreadPoolExecutor() as pool:
            without = list(pool.map(lambda host: measure(*host, 2 * periods.USAGE_S), (old, new)))
            for number in range(options.containers):
                command = container(runtime, f"app-{number}", "--restart always")
                list(pool.map(lambda host, command=command: host[0].run(command), (old, new)))
            watching = list(pool.map(lambda host: measure_with_containers(*host), (old, new)))
    _show(f"{runtime}: {seconds:.0f} s, load average {os.getloadavg()[0]:.1f}", options.containers, without, watching)


if __name__ == "__main__":
    main()

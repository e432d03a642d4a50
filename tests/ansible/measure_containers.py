"""Measure what it costs to watch 30 idle containers, on a host that systemd has booted.

The same host is measured without containers and then with them. CPU times come from the units' cgroups, and so include
the helper's short runs and the runtime's work for its answers. The baseline is prometheus-node-exporter, scraped every
15 s in the same run. Keep the machine otherwise idle.
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from pathlib import Path
from typing import Final

import table
from advice_table import container
from container_host import PLACEMENTS, SET_UP
from hosts import booted, cgroup_roots
from local_clients import EXPORTER_COMMAND
from monitored_host import MonitoredHost, build_release
from usage import read_usage
from vagus_agent.schedule import periods

_CONTAINERS: Final = 30
_PERIOD_S: Final = {"docker": periods.DOCKER_S, "podman": periods.PODMAN_S}
_SCRAPE: Final = "while sleep 15; do curl -so /dev/null --compressed http://127.0.0.1:9100/metrics; done"
_EXPORTER: Final = "node_exporter"


def _cpu_s(vps: MonitoredHost, unit: str) -> float:
    """Return a unit's CPU time, or 0 if it has never run."""
    files = (file for root in cgroup_roots() for file in (root / vps.dir.name).rglob(f"{unit}/cpu.stat"))
    lines = (line for file in files for line in file.read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("usage_usec ")) / 1e6


def measure(vps: MonitoredHost, exporter: int, seconds: float) -> tuple[dict[str, float], float]:
    """Return the percent of a core that each part uses, and the agent's resident MB."""
    units = {
        "agent": "vagus-agent.service",
        "helper": "system-vagus*workloads.slice",
        "runtime": "runtime.slice",
        "systemd": "init.scope",
    }

    def read() -> dict[str, float]:
        return {name: _cpu_s(vps, unit) for name, unit in units.items()} | {_EXPORTER: read_usage(exporter).cpu_s}

    time.sleep(periods.UNITS_S + 15)
    before = read()
    time.sleep(seconds)
    shares = {name: 100 * (cpu_s - before[name]) / seconds for name, cpu_s in read().items()}
    return shares, int(vps.run("ps -o rss= $(systemctl show -P MainPID vagus-agent)")) / 1024


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/footprint containers", description=__doc__)
    parser.add_argument("--runtime", choices=_PERIOD_S, default="docker", help="default: docker")
    parser.add_argument("--queries", type=int, default=2, help="how many query periods to measure (default 2)")
    options = parser.parse_args()
    if options.queries < 1:
        parser.error("--queries must be at least 1")
    runtime, seconds = options.runtime, options.queries * _PERIOD_S[options.runtime]
    with tempfile.TemporaryDirectory() as folder, booted("austin", placements=PLACEMENTS, real_tailscale=True) as hosts:
        vps = MonitoredHost(hosts, "austin", build_release(Path(folder)))
        # A slice keeps the CPU time of a service that ends, as Podman's does after each query.
        vps.host.write(f"/etc/systemd/system/{runtime}.service.d/slice.conf", "[Service]\nSlice=runtime.slice\n")
        vps.run(f"systemctl daemon-reload; systemctl restart {runtime}; {SET_UP}")
        vps.install()
        exporter = vps.host.spawn(EXPORTER_COMMAND, name="node-exporter").pid
        vps.run(f"systemctl stop vagus-discover.timer; systemd-run sh -c '{_SCRAPE}'")
        without, mb_without = measure(vps, exporter, periods.CONTAINER_USAGE_S)
        for number in range(_CONTAINERS):
            vps.run(container(runtime, f"app-{number}", "--restart always"))
        shares, mb = measure(vps, exporter, seconds)
        if not shares["helper"] or vps.node()["report"]["workloads"].get("problems"):
            raise SystemExit(f"the containers were not watched:\n{vps.logs()}")
    added = sum(shares[name] - without[name] for name in shares if name != _EXPORTER)
    rows = [[f"{name}, % of a core", f"{without[name]:.3f}", f"{shares[name]:.3f}"] for name in shares]
    rows.append(["agent, resident MB", f"{mb_without:.1f}", f"{mb:.1f}"])
    rows.append([f"added CPU, × {_EXPORTER}", "", f"{added / shares[_EXPORTER]:.2f}"])
    title = f"{runtime}: {seconds:.0f} s, load average {os.getloadavg()[0]:.1f}"
    table.show(title, ["", "no containers", f"{_CONTAINERS} containers"], rows)


if __name__ == "__main__":
    main()

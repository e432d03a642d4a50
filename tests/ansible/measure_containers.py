"""Measure what it costs to watch idle containers, on a host that systemd has booted.

The same host is measured without containers and then with them. CPU times come from the units' cgroups, and so include
the helper's short runs and the runtime's work for its answers. The baseline is prometheus-node-exporter, scraped every
15 s in the same run. The traffic is what the agent sends to the broker, with the headers of TLS, TCP and IP. Keep the
machine otherwise idle.
"""

from __future__ import annotations

import argparse
import os
import re
import tempfile
import time
from pathlib import Path
from typing import Final

import table
from container_host import PLACEMENTS, SET_UP
from hosts import booted, cgroup_roots
from local_clients import EXPORTER_COMMAND
from monitored_host import MonitoredHost, build_release
from support.advice_table import container
from usage import DAY_S, read_usage
from vagus_agent.base.schedule import periods
from vagus_lab.harness.services import MQTT_TLS_PORT

_PERIOD_S: Final = {"docker": periods.DOCKER_S, "podman": periods.PODMAN_S}
_SCRAPE: Final = "while sleep 15; do curl -so /dev/null --compressed http://127.0.0.1:9100/metrics; done"
_EXPORTER: Final = "node_exporter"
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


def measure(vps: MonitoredHost, exporter: int, seconds: float) -> tuple[dict[str, float], float, float]:
    """Return the percent of a core that each part uses, the agent's resident MB, and the MB that it sends a day."""
    units = {
        "agent": "vagus-agent.service",
        "helper": "system-vagus*workloads.slice",
        "runtime": "runtime.slice",
        "systemd": "init.scope",
    }

    def read() -> dict[str, float]:
        return {name: _cpu_s(vps, unit) for name, unit in units.items()} | {_EXPORTER: read_usage(exporter).cpu_s}

    time.sleep(periods.UNITS_S + 15)
    before, sent_before = read(), _sent_bytes(vps)
    time.sleep(seconds)
    shares = {name: 100 * (cpu_s - before[name]) / seconds for name, cpu_s in read().items()}
    daily_mb = (_sent_bytes(vps) - sent_before) / 1e6 * DAY_S / seconds
    if not daily_mb:
        raise SystemExit(f"the agent has sent nothing to port {MQTT_TLS_PORT}:\n{vps.logs()}")
    return shares, int(vps.run("ps -o rss= $(systemctl show -P MainPID vagus-agent)")) / 1024, daily_mb


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/footprint containers", description=__doc__)
    parser.add_argument("--runtime", choices=_PERIOD_S, default="docker", help="default: docker")
    parser.add_argument("--queries", type=int, default=2, help="how many query periods to measure (default 2)")
    parser.add_argument("--containers", type=int, default=30, metavar="N", help="how many to start (default 30)")
    options = parser.parse_args()
    if min(options.queries, options.containers) < 1:
        parser.error("--queries and --containers must be at least 1")
    runtime, seconds = options.runtime, options.queries * _PERIOD_S[options.runtime]
    with tempfile.TemporaryDirectory() as folder, booted("austin", placements=PLACEMENTS, real_tailscale=True) as hosts:
        vps = MonitoredHost(hosts, "austin", build_release(Path(folder)))
        # A slice keeps the CPU time of a service that ends, as Podman's does after each query.
        vps.host.write(f"/etc/systemd/system/{runtime}.service.d/slice.conf", "[Service]\nSlice=runtime.slice\n")
        vps.run(f"systemctl daemon-reload; systemctl restart {runtime}; {SET_UP}")
        vps.install()
        exporter = vps.host.spawn(EXPORTER_COMMAND, name="node-exporter").pid
        vps.run(f"systemctl stop vagus-discover.timer; systemd-run sh -c '{_SCRAPE}'")
        vps.run(_COUNT_SENT)
        without, mb_without, sent_without = measure(vps, exporter, 2 * periods.USAGE_S)
        for number in range(options.containers):
            vps.run(container(runtime, f"app-{number}", "--restart always"))
        shares, mb, sent = measure(vps, exporter, seconds)
        if not shares["helper"] or vps.node()["report"]["workloads"].get("problems"):
            raise SystemExit(f"the containers were not watched:\n{vps.logs()}")
    added = sum(shares[name] - without[name] for name in shares if name != _EXPORTER)
    rows = [[f"{name}, % of a core", f"{without[name]:.3f}", f"{shares[name]:.3f}"] for name in shares]
    rows.append(["agent, resident MB", f"{mb_without:.1f}", f"{mb:.1f}"])
    rows.append(["agent to broker, MB a day", f"{sent_without:.1f}", f"{sent:.1f}"])
    rows.append([f"added CPU, × {_EXPORTER}", "", f"{added / shares[_EXPORTER]:.2f}"])
    title = f"{runtime}: {seconds:.0f} s, load average {os.getloadavg()[0]:.1f}"
    table.show(title, ["", "no containers", f"{options.containers} containers"], rows)


if __name__ == "__main__":
    main()

"""Measure what vagus costs in an idle fleet: CPU time, wake-ups, memory and traffic.

Every node runs a real agent with the settings of the join line, and reports to a real controller over TLS. Only load
alerts are turned off, because all hosts see the load of this machine. Keep the machine otherwise idle.

  large   18 nodes, so each agent has 17 peers. wireguard-go stands in for Tailscale. One node runs etcd.
  three   a VPS and two homes on Tailscale itself. Traffic is also counted before vagus starts, to show what it adds.

The baseline is prometheus-node-exporter, scraped every 15 s in the same run. Figures are medians over the nodes in
homes. A wake-up is a voluntary context switch. Traffic counts both directions, with tunnel and Ethernet headers.
wireguard-go runs only on nodes whose kernel has no WireGuard. The controller has a webhook channel, which has delivered
a notification. Its memory is read again after the web page has been used.

`bench/footprint containers` measures what it costs to watch 30 containers instead, and has its own options.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final

import table
from page_visit import visit_page
from usage import DAY_S, KINDS, WIRE, Usage, backup_daemon, count_traffic, read_traffic, read_usage
from vagus_lab.fleet import SHARED_KERNEL, fleet, until
from vagus_lab.harness import HostSpec
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.hosts import HERE, LabHost
from vagus_lab.harness.namespaces import LabProcess
from vagus_lab.tailscale.cluster import ClusterLab
from vagus_lab.tailscale.reference import HOMES, K3S_TIMERS

SCRAPE_S: Final = 15.0
EXPORTER_PORT: Final = 9100
_WEBHOOK_PORT: Final = 8300
_START_S: Final = 240.0
# Tailscale pings a peer for 45 s after the last packet, so a new tailnet is quiet only after that time.
_TAILSCALE_QUIET_S: Final = 50.0
_EXPORTER, _OWN, _ADDED = "node_exporter", "the agent's own traffic", "all that vagus adds"
_COLUMNS: Final = {
    "cpu_percent": ("% of a core", 2),
    "cpu_ratio": ("× node_exporter", 1),
    "wakeups_per_s": ("wake-ups a second", 1),
    "resident_mb": ("resident MB", 1),
    "private_mb": ("private MB", 1),
}

Figures = dict[str, Any]


class TrafficWindow:
    """Measures the hosts' traffic from its creation."""

    def __init__(self, hosts: Sequence[LabHost]) -> None:
        self._before = [(host, read_traffic(host), time.monotonic()) for host in hosts]

    def mb_per_day(self) -> dict[str, float]:
        rows = []
        for host, before, since in self._before:
            after, days = read_traffic(host), (time.monotonic() - since) / DAY_S
            row = {name: (after[name] - before[name]) / 1e6 / days for name in after}
            rows.append({_OWN: sum(row[name] for name in {kind.name for kind in KINDS if kind.own}), **row})
        return _medians(rows)


def measure_large(options: argparse.Namespace) -> Figures:
    sites = "abd"
    specs = [HostSpec("vps", "cloud", frozenset({"broker", "controller"})), HostSpec("a0", "a", frozenset({"etcd"}))]
    specs += [HostSpec(f"{sites[number % 3]}{number}", sites[number % 3]) for number in range(1, options.peers)]
    with HomesLab(specs, {site: HOMES[site] for site in sites}, controller=SHARED_KERNEL) as lab:
        lab.start_etcd(*K3S_TIMERS)
        return _measure_vagus(lab, _prepare(lab), options)


def measure_three(options: argparse.Namespace) -> Figures:
    with ClusterLab(kinds=(), size=3, etcd=False, homes={"a": HOMES["a"], "c": HOMES["b"]}) as lab:
        workers = _prepare(lab)
        _echo("counting the traffic without vagus")
        time.sleep(min(options.settle, _TAILSCALE_QUIET_S))
        window = TrafficWindow(workers)
        time.sleep(options.seconds / 2)
        without = window.mb_per_day()[WIRE]
        figures = _measure_vagus(lab, workers, options)
    figures["mb_per_day"][_ADDED] = figures["mb_per_day"][WIRE] - without
    return figures


def _prepare(lab: HomesLab) -> list[LabHost]:
    """Start counting the traffic of the hosts that have no special role, and return them."""
    for host in lab.hosts.values():
        # A Raspberry Pi has no pressure stall information, and a lab host would see that of the whole machine.
        host.run(["sh", "-c", "[ ! -d /proc/pressure ] || mount -t tmpfs none /proc/pressure"])
    workers = [host for host in lab.hosts.values() if not host.roles]
    for host in workers:
        count_traffic(host)
    return workers


def start_exporter(host: LabHost) -> LabProcess:
    argv = ["prometheus-node-exporter", f"--web.listen-address=127.0.0.1:{EXPORTER_PORT}", "--no-collector.systemd"]
    return host.spawn(argv, name="node-exporter")


def _measure_vagus(lab: HomesLab, workers: Sequence[LabHost], options: argparse.Namespace) -> Figures:
    exporter = start_exporter(workers[0])
    _echo(f"starting vagus on {len(lab.hosts)} nodes")
    lab.start_broker()
    lab.start_controller()
    lab.start_agents()
    until(lambda: _is_ready(lab), "both paths of every pair work", _START_S, every_s=3)
    _deliver_notification(lab)
    groups = {
        "agent": [lab.process(host.name, "agent").pid for host in workers],
        "agent with etcd": [lab.process(host.name, "agent").pid for host in lab.with_role("etcd")],
        "vagus-names": [host.processes["names"].pid for host in workers if "names" in host.processes],
        "wireguard-go": [backup_daemon(host).pid for host in workers],
        "broker": [lab.process(host.name, "mosquitto").pid for host in lab.with_role("broker")],
        "controller": [lab.process(host.name, "controller").pid for host in lab.with_role("controller")],
        _EXPORTER: [exporter.pid],
    }
    address = lab.publish(workers[0], EXPORTER_PORT).removeprefix("http://")
    with closing(HTTPConnection(address, timeout=30)) as connection:
        _echo(f"settling for {options.settle:.0f} s, then measuring for {options.seconds:.0f} s")
        scrape_for(options.settle, connection)
        window = TrafficWindow(workers)
        before = {pid: read_usage(pid) for pids in groups.values() for pid in pids}
        scrape_for(options.seconds, connection)
    costs = {pid: cost(usage, read_usage(pid)) for pid, usage in before.items()}
    processes = {name: _medians(costs[pid] for pid in pids) for name, pids in groups.items() if pids}
    for row in processes.values():
        row["cpu_ratio"] = row["cpu_percent"] / processes[_EXPORTER]["cpu_percent"]
    mb_per_day = window.mb_per_day()
    visit_page(lab.urls["controller"], lab.password, fleet(lab)["pairs"][0]["name"])
    return {
        "peers": len(lab.hosts) - 1,
        "seconds": options.seconds,
        "load": os.getloadavg()[0],
        "processes": processes,
        "mb_per_day": mb_per_day,
        "controller_mb_after_page": read_usage(groups["controller"][0]).resident_mb,
    }


def _deliver_notification(lab: HomesLab) -> None:
    """Add and test a channel, as every owner does. The controller loads its notification library only then."""
    [host] = lab.with_role("controller")
    host.python(HERE / "webhook.py", _WEBHOOK_PORT, lab.dir / "webhook.jsonl", name="webhook")
    lab.api("/api/v1/notifications", method="POST", body={"name": "phone", "url": f"json://127.0.0.1:{_WEBHOOK_PORT}"})
    until(
        lambda: lab.api("/api/v1/notifications/test", method="POST", body={"channel": "phone"})["delivered"],
        "a test notification is delivered",
        every_s=3,
    )


def _is_ready(lab: HomesLab) -> bool:
    ready = sum(all(path["proven"] for path in pair["paths"]) for pair in fleet(lab)["pairs"])
    return ready == len(lab.hosts) * (len(lab.hosts) - 1) // 2


def scrape_for(seconds: float, exporter: HTTPConnection) -> None:
    end = time.monotonic() + seconds
    while (now := time.monotonic()) < end:
        exporter.request("GET", "/metrics", headers={"Accept-Encoding": "gzip"})
        exporter.getresponse().read()
        time.sleep(max(0.0, min(now + SCRAPE_S, end) - time.monotonic()))


def cost(before: Usage, after: Usage) -> dict[str, float]:
    seconds = after.at - before.at
    wakeups = sum(count - before.wakeups.get(thread, 0) for thread, count in after.wakeups.items())
    return {
        "cpu_percent": 100 * (after.cpu_s - before.cpu_s) / seconds,
        "wakeups_per_s": wakeups / seconds,
        "resident_mb": after.resident_mb,
        "private_mb": after.private_mb,
    }


def _medians(rows: Iterable[Mapping[str, float]]) -> dict[str, float]:
    listed = list(rows)
    return {key: statistics.median(row[key] for row in listed) for key in listed[0]}


def _echo(text: str) -> None:
    print(f"  {text}", file=sys.stderr, flush=True)


def show(figures: Figures) -> None:
    rows = [
        [name, *(f"{row[key]:.{digits}f}" for key, (_, digits) in _COLUMNS.items())]
        for name, row in figures["processes"].items()
    ]
    title = f"Idle with {figures['peers']} peers: {figures['seconds']:.0f} s, load average {figures['load']:.1f}"
    table.show(title, ["", *(heading for heading, _ in _COLUMNS.values())], rows)
    after_page = [["controller", f"{figures['controller_mb_after_page']:.1f}"]]
    table.show("After the page has been used", ["", "resident MB"], after_page)
    volumes = [[name, f"{mb:.0f}"] for name, mb in figures["mb_per_day"].items() if mb]
    table.show("Traffic of a node without etcd", ["", "MB a day"], volumes)


def main() -> None:
    parts = {"large": measure_large, "three": measure_three}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts), help="default: both")
    parser.add_argument("--seconds", type=float, default=120.0, help="how long to measure (default 120)")
    parser.add_argument("--settle", type=float, default=120.0, help="seconds to wait before measuring (default 120)")
    parser.add_argument("--peers", type=int, default=17, help="of each agent in the large fleet (default 17)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if options.seconds <= 0 or options.seconds % SCRAPE_S:
        parser.error(f"--seconds must be a multiple of {SCRAPE_S:.0f}, the time between two scrapes")
    if options.peers < 2 or options.settle < 0:
        parser.error("--peers must be at least 2, and --settle at least 0")
    figures = {}
    for name in options.parts:
        figures[name] = parts[name](options)
        show(figures[name])
    table.write(options.json, figures)


if __name__ == "__main__":
    main()

"""Measure the traffic of a node that is only monitored, with real agents on Tailscale itself.

The node a1 has 2, 4 or 8 peers. A node knows only its own peers, so it costs the same in a fleet of 500 in which it has
that many witnesses. The figures count both directions with all headers, and include Tailscale's own traffic.

Each condition lasts for --settle plus --seconds:

  clean    nothing is lost
  slight   the node's line loses 1 % of the packets in each direction, to every peer
  heavy    the same with 10 %; the command also prints when the controller found the first lossy link
  dead     one peer is switched off

With --frugal, a1 is a frugal node that allows remote upgrades. The command then also compares the CPU time of its agent
and its upgrade service with that of prometheus-node-exporter, scraped every 15 s.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import local_clients
import table
from local_clients import EXPORTER_COMMAND, SCRAPE_S
from usage import WIRE, cost, count_traffic, daily_mb, read_traffic, read_usage
from vagus_lab.fleet import fleet, until, verdict
from vagus_lab.harness import LabHost
from vagus_lab.tailscale.monitoring import MonitoringLab, UpgradableLab

_NODE: Final = "a1"
_LOSS: Final = {"clean": 0.0, "slight": 0.01, "heavy": 0.1, "dead": 0.0}
_START_S: Final = 240.0

Figures = dict[str, Any]


def measure_traffic(host: LabHost, seconds: float) -> dict[str, float]:
    before, since = read_traffic(host), time.monotonic()
    time.sleep(seconds)
    return daily_mb(before, read_traffic(host), time.monotonic() - since)


def measure(peers: int, conditions: Sequence[str], settle_s: float, seconds: float) -> dict[str, dict[str, float]]:
    figures = {}
    with MonitoringLab(peers + 1) as lab:
        lab.hide_pressure()
        count_traffic(lab[_NODE])
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until(lambda: len(lab.proven("overlay")) == peers * (peers + 1) // 2, "every pair works", _START_S, every_s=3)
        for condition in sorted(conditions, key=list(_LOSS).index):
            for peer in lab.others(lab[_NODE]):
                lab.loss("overlay", _LOSS[condition], _NODE, peer.name)
            if condition == "heavy":
                began = time.monotonic()
                until(lambda: _is_lossy(lab), "a link is lossy", 900, every_s=2)
                print(f"With {peers} peers, the first lossy link was found after {time.monotonic() - began:.0f} s")
            if condition == "dead":
                lab.kill_host("c1")
            time.sleep(settle_s)
            figures[condition] = measure_traffic(lab[_NODE], seconds)
    return figures


def measure_frugal(settle_s: float, seconds: float) -> Figures:
    with UpgradableLab(3) as lab:
        host = lab[_NODE]
        lab.hide_pressure()
        count_traffic(host)
        lab.start_broker()
        lab.start_upgrading_controller()
        # The join line's --frugal creates this file.
        (host.directory / "frugal").touch()
        lab.start_agents()
        processes = {
            "agent": lab.process(_NODE, "agent"),
            "upgrade service": lab.start_upgrader(host),
            "node_exporter": host.spawn(EXPORTER_COMMAND, name="node-exporter"),
        }
        until(lambda: _is_frugal_and_upgradable(lab), "the node is frugal, and allows upgrades", _START_S, every_s=3)
        host.python(local_clients.__file__, "scrape", name="scraper")
        time.sleep(settle_s)
        before = {name: read_usage(process.pid) for name, process in processes.items()}
        mb_per_day = measure_traffic(host, seconds)
        costs = {name: cost(before[name], read_usage(process.pid)) for name, process in processes.items()}
        if not _is_frugal_and_upgradable(lab):
            raise SystemExit(f"{_NODE} has lost contact with the controller, so the figures would be too low")
    agent, upgrader, baseline = (row["cpu_percent"] for row in costs.values())
    totals = {"gb_per_month": mb_per_day[WIRE] * 30 / 1000, "cpu_ratio": (agent + upgrader) / baseline}
    return {"processes": costs, "mb_per_day": mb_per_day, **totals}


def _is_frugal_and_upgradable(lab: MonitoringLab) -> bool:
    frugal = (node for node in fleet(lab)["nodes"] if node.get("frugal") and node["liveness"]["state"] == "fresh")
    return any(frugal) and bool(lab.api("/api/v1/upgrades")["nodes"])


def show_frugal(figures: Figures) -> None:
    volumes = [[kind, f"{mb:.1f}"] for kind, mb in figures["mb_per_day"].items() if mb]
    table.show(f"A frugal node: {figures['gb_per_month']:.2f} GB in 30 days", ["", "MB a day"], volumes)
    rows = [
        [name, f"{row['cpu_percent']:.3f}", f"{row['resident_mb']:.0f}", f"{row['private_mb']:.0f}"]
        for name, row in figures["processes"].items()
    ]
    title = f"Its CPU time: {figures['cpu_ratio']:.2f} × node_exporter's"
    table.show(title, ["", "% of a core", "resident MB", "private MB"], rows)


def _is_lossy(lab: MonitoringLab) -> bool:
    states = (verdict(lab, _NODE, peer.name, "overlay")["state"] for peer in lab.others(lab[_NODE]))
    return any(state == "degraded" for state in states)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peers", type=int, nargs="+", choices=(2, 4, 8), default=[2, 4, 8], help="default: all")
    parser.add_argument("--conditions", nargs="+", choices=_LOSS, default=["clean", "slight"], help="default: two")
    parser.add_argument("--frugal", action="store_true", help="measure a frugal node, which has no peers")
    parser.add_argument("--seconds", type=float, default=180.0, help="how long to measure (default 180)")
    parser.add_argument("--settle", type=float, default=90.0, help="seconds to wait before measuring (default 90)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if options.seconds <= 0 or options.settle < 0:
        parser.error("--seconds must be above 0, and --settle at least 0")
    if options.frugal:
        if options.seconds % (2 * SCRAPE_S):
            parser.error(f"with --frugal, --seconds must be a multiple of {2 * SCRAPE_S:.0f}, the time between reports")
        show_frugal(frugal := measure_frugal(options.settle, options.seconds))
        table.write(options.json, frugal)
        return
    figures = {}
    for peers in options.peers:
        columns = figures[str(peers)] = measure(peers, options.conditions, options.settle, options.seconds)
        kinds = [kind for kind in next(iter(columns.values())) if any(each[kind] for each in columns.values())]
        rows = [[kind, *(f"{column[kind]:.0f}" for column in columns.values())] for kind in kinds]
        table.show(f"A monitored node with {peers} peers", ["MB a day", *columns], rows)
    table.write(options.json, figures)


if __name__ == "__main__":
    main()

"""Measure the traffic of a node that is only monitored, with real agents on Tailscale itself.

The node a1 has 2, 4 or 8 peers. A node knows only its own peers, so it costs the same in a fleet of 500 in which it has
that many witnesses. The figures count both directions with all headers, and include Tailscale's own traffic.

Each condition lasts for --settle plus --seconds:

  clean    nothing is lost
  slight   the node's line loses 1 % of the packets in each direction, to every peer
  heavy    the same with 10 %; the command also prints when the controller found the first lossy link
  dead     one peer is switched off
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import table
from footprint import TrafficWindow
from usage import count_traffic
from vagus_lab.fleet import until, verdict
from vagus_lab.tailscale.monitoring import MonitoringLab

_NODE: Final = "a1"
_LOSS: Final = {"clean": 0.0, "slight": 0.01, "heavy": 0.1, "dead": 0.0}
_START_S: Final = 240.0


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
            window = TrafficWindow([lab[_NODE]])
            time.sleep(seconds)
            figures[condition] = window.mb_per_day()
    return figures


def _is_lossy(lab: MonitoringLab) -> bool:
    states = (verdict(lab, _NODE, peer.name, "overlay")["state"] for peer in lab.others(lab[_NODE]))
    return any(state == "degraded" for state in states)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peers", type=int, nargs="+", choices=(2, 4, 8), default=[2, 4, 8], help="default: all")
    parser.add_argument("--conditions", nargs="+", choices=_LOSS, default=["clean", "slight"], help="default: two")
    parser.add_argument("--seconds", type=float, default=180.0, help="how long to measure (default 180)")
    parser.add_argument("--settle", type=float, default=90.0, help="seconds to wait before measuring (default 90)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if options.seconds <= 0 or options.settle < 0:
        parser.error("--seconds must be above 0, and --settle at least 0")
    figures = {}
    for peers in options.peers:
        columns = figures[str(peers)] = measure(peers, options.conditions, options.settle, options.seconds)
        kinds = [kind for kind in next(iter(columns.values())) if any(each[kind] for each in columns.values())]
        rows = [[kind, *(f"{column[kind]:.0f}" for column in columns.values())] for kind in kinds]
        table.show(f"A monitored node with {peers} peers", ["MB a day", *columns], rows)
    table.write(options.json, figures)


if __name__ == "__main__":
    main()

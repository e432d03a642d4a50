"""Measure what an idle node costs in all: every process of vagus, and every byte on its uplink.

Each fleet has a VPS and nodes in up to four homes. Its hosts boot systemd and run real Tailscale. The controller's
setup and the join lines install a release of this clone, with the default settings. Only the alerts about load and
disks are off, because all hosts share this machine. The fleets are installed in turn, and measured side by side. Keep
the machine otherwise idle.

  large   18 nodes, of which one runs etcd
  small   6 nodes; the difference between the two gives the cost of each further peer
  three   3 nodes; not measured by default

Figures are means over the nodes in homes. Traffic counts both directions, with Ethernet headers. One more host of each
tailnet runs no vagus, and shows what Tailscale costs alone. The baseline for CPU time is prometheus-node-exporter,
scraped every 15 s.

The checks of sleeping pairs are spread evenly over time, so the window counts them in proportion. The rare runs of
vagus-discover and vagus-names are timed separately, and spread over their periods. Every node gets a local TCP
connection every 2 s during one half of the window. The other half gives its idle CPU time.

`bench/footprint containers` measures what it costs to watch 30 containers instead, and has its own options.
"""

# This module holds the options, the arithmetic and the output. tests/ansible/measure_footprint.py runs the fleets.

from __future__ import annotations

import argparse
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean
from typing import Any, Final, Literal, NamedTuple

import table
from local_clients import SCRAPE_S
from usage import WIRE, Usage, cost, daily_mb

AGENT, CONTROLLER, BROKER = "vagus-agent", "vagus-controller", "vagus-broker"
EXPORTER: Final = "node_exporter"
# This unit runs wireguard-go, but only on a kernel without WireGuard. It is left out of a node's sum.
_TUNNEL: Final = "vagus-tunnel"
_ALL: Final = "all of vagus"
_MOST_PEERS: Final = 80
_COLUMNS: Final = {
    "cpu_percent": ("% of a core", 3),
    "cpu_ratio": ("× node_exporter", 1),
    "wakeups_per_s": ("wake-ups a second", 1),
    "resident_mb": ("resident MB", 1),
    "private_mb": ("private MB", 1),
}

Figures = dict[str, Any]
Costs = dict[str, dict[str, float]]


class Sample(NamedTuple):
    """A host's totals at one moment: the usage of each unit, and the bytes of each kind of traffic."""

    at: float
    units: dict[str, Usage]
    traffic: dict[str, int]


@dataclass
class HostRecord:
    """What was measured on one host. The role "bare" marks the host without vagus."""

    role: Literal["node", "etcd", "controller", "bare"]
    # The half of the window, 0 or 1, in which the host gets local connections.
    busy_half: int | None = None
    # Taken at the start, in the middle and at the end of the window.
    samples: list[Sample] = field(default_factory=list)
    # The percent of a core that each unit needs for its rare jobs, which do not run in the window.
    rare_percent: dict[str, float] = field(default_factory=dict)

    def costs(self, first: int, last: int) -> Costs:
        """Return each unit's costs between two samples, including its rare jobs."""
        before, after = self.samples[first], self.samples[last]
        unused = Usage(before.at, 0.0, {}, 0.0, 0.0)
        costs = {unit: cost(before.units.get(unit, unused), usage) for unit, usage in after.units.items()}
        for unit, percent in self.rare_percent.items():
            costs.setdefault(unit, cost(unused, unused._replace(at=after.at)))["cpu_percent"] += percent
        return costs

    def idle_costs(self) -> Costs:
        return self.costs(0, 2) if self.busy_half is None else self.costs(1 - self.busy_half, 2 - self.busy_half)

    def mb_per_day(self, first: int = 0, last: int = 2) -> dict[str, float]:
        before, after = self.samples[first], self.samples[last]
        return daily_mb(before.traffic, after.traffic, after.at - before.at)


def summarize(records: Sequence[HostRecord]) -> Figures:
    """Return the figures of one fleet."""
    nodes = [record for record in records if record.role == "node"]
    [vps] = (record for record in records if record.role == "controller")
    [bare] = (record for record in records if record.role == "bare")
    node = _mean_costs(record.idle_costs() for record in nodes)
    node.pop(EXPORTER, None)
    exporter = _means(costs[EXPORTER] for record in nodes if EXPORTER in (costs := record.costs(0, 2)))
    busy = _mean_costs(record.costs(record.busy_half, record.busy_half + 1) for record in nodes)
    processes = {_ALL: _node_total(node), **dict(sorted(node.items(), key=lambda item: not _is_counted(item[0])))}
    processes |= {f"{unit} without vagus": row for unit, row in bare.idle_costs().items()}
    processes |= {f"{_ALL}, beside etcd": _node_total(each.idle_costs()) for each in records if each.role == "etcd"}
    processes |= {unit: vps.idle_costs()[unit] for unit in (CONTROLLER, BROKER)} | {EXPORTER: exporter}
    for row in processes.values():
        row["cpu_ratio"] = row["cpu_percent"] / exporter["cpu_percent"]
    return {
        "peers": len(records) - 2,
        "processes": processes,
        "mb_per_day": _means(record.mb_per_day() for record in nodes),
        "highest_mb_per_day": max(record.mb_per_day()[WIRE] for record in nodes),
        "halves_mb_per_day": [fmean(record.mb_per_day(half, half + 1)[WIRE] for record in nodes) for half in (0, 1)],
        "vps_mb_per_day": vps.mb_per_day()[WIRE],
        "bare_mb_per_day": bare.mb_per_day()[WIRE],
        "connections_add_percent": 100 * (busy[AGENT]["cpu_percent"] / node[AGENT]["cpu_percent"] - 1),
    }


def _is_counted(unit: str) -> bool:
    return unit.startswith("vagus-") and unit != _TUNNEL


def _node_total(costs: Costs) -> dict[str, float]:
    return {key: sum(row[key] for unit, row in costs.items() if _is_counted(unit)) for key in costs[AGENT]}


def _means(rows: Iterable[Mapping[str, float]]) -> dict[str, float]:
    listed = list(rows)
    return {key: fmean(row[key] for row in listed) for key in listed[0]}


def _mean_costs(hosts: Iterable[Costs]) -> Costs:
    """Average each unit over all hosts. A unit that never ran on a host counts as zero there."""
    listed = list(hosts)
    unused = dict.fromkeys(listed[0][AGENT], 0.0)
    units = sorted({unit for costs in listed for unit in costs})
    return {unit: _means(costs.get(unit, unused) for costs in listed) for unit in units}


# --- Output ----------------------------------------------------------------------------------------------------------


def show(measured: Iterable[Figures]) -> None:
    fleets = sorted(measured, key=lambda figures: figures["peers"])
    columns = ["", *(f"{figures['peers'] + 1} nodes" for figures in fleets)]
    for figures in fleets:
        rows = [
            [name, *(f"{row[key]:.{digits}f}" for key, (_, digits) in _COLUMNS.items())]
            for name, row in figures["processes"].items()
            if row["cpu_percent"] or row["resident_mb"]
        ]
        title = f"Processes with {figures['peers'] + 1} nodes. The sum leaves out {_TUNNEL}, which is wireguard-go"
        table.show(title, ["", *(heading for heading, _ in _COLUMNS.values())], rows)
    kinds = [kind for kind in fleets[0]["mb_per_day"] if any(figures["mb_per_day"][kind] for figures in fleets)]
    rows = [[kind, *(f"{figures['mb_per_day'][kind]:.1f}" for figures in fleets)] for kind in kinds]
    table.show("A node's traffic in MB a day", columns, rows)
    _show_rows("Conditions", columns, [_conditions(figures) for figures in fleets])
    smaller = [None, *fleets[:-1]]
    _show_rows("An idle fleet", columns, [_headlines(*both) for both in zip(fleets, smaller, strict=True)])


def _show_rows(title: str, columns: Sequence[str], fleets: Sequence[Mapping[str, str]]) -> None:
    table.show(title, columns, [[name, *(cells[name] for cells in fleets)] for name in fleets[0]])


def _conditions(figures: Figures) -> dict[str, str]:
    def both(values: Iterable[float], digits: int = 0) -> str:
        return ", ".join(f"{value:.{digits}f}" for value in values)

    states = figures["states"]
    return {
        "seconds measured": f"{figures['seconds']:.0f}",
        "events in that time": str(figures["events"]),
        "load average at the end": f"{figures['load']:.1f}",
        "MB a day in each half": both(figures["halves_mb_per_day"]),
        "a node's active Tailscale peers: before, after": both((state["active_peers"] for state in states), 1),
        "sleeping pairs: before, after": both(state["asleep"] for state in states),
        "pairs without two proven paths: before, after": both(state["unproven"] for state in states),
        "open incidents: before, after": both(len(state["incidents"]) for state in states),
    }


def _headlines(figures: Figures, smaller: Figures | None) -> dict[str, str]:
    def cpu(name: str) -> str:
        row = figures["processes"][name]
        return f"{row['cpu_ratio']:.1f} × ({row['cpu_percent']:.2f} %)"

    def memory(name: str) -> str:
        return f"{figures['processes'][name]['resident_mb']:.1f} MB"

    wire, per_peer = figures["mb_per_day"][WIRE], "-"
    if smaller is not None and (more := figures["peers"] - smaller["peers"]):
        per_peer = f"{(wire - smaller['mb_per_day'][WIRE]) / more:.1f} MB"
    return {
        "a node's traffic a day, with Tailscale's pings": f"{wire:.0f} MB",
        "  of the node with the most": f"{figures['highest_mb_per_day']:.0f} MB",
        "  of the VPS, with the broker and the relay": f"{figures['vps_mb_per_day']:.0f} MB",
        "  of Tailscale without vagus": f"{figures['bare_mb_per_day']:.0f} MB",
        "  for each further idle peer": per_peer,
        "a node's CPU, against node_exporter": cpu(_ALL),
        "added to the agent by a local connection every 2 s": f"{figures['connections_add_percent']:+.0f} %",
        "the controller's CPU, against node_exporter": cpu(CONTROLLER),
        "memory of the agent": memory(AGENT),
        "memory of all of vagus on a node": memory(_ALL),
        "memory of the controller": memory(CONTROLLER),
    }


def parse_options(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    """Parse the command line. The result's `sizes` maps each chosen fleet to its number of nodes."""
    parser = argparse.ArgumentParser(
        prog="bench/footprint", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parts = ("large", "small", "three")
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts[:2], help="default: large small")
    parser.add_argument("--seconds", type=float, default=360.0, help="how long to measure (default 360)")
    parser.add_argument(
        "--settle",
        type=float,
        default=240.0,
        help="seconds to wait first (default 240); up to half as long again while pairs are falling asleep",
    )
    parser.add_argument("--peers", type=int, default=17, help="of each agent in the large fleet (default 17)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    if options.seconds <= 0 or options.seconds % SCRAPE_S:
        parser.error(f"--seconds must be a multiple of {SCRAPE_S:.0f}, the time between two scrapes")
    if not 2 <= options.peers <= _MOST_PEERS or options.settle < 0:
        parser.error(f"--peers must be from 2 to {_MOST_PEERS}, and --settle at least 0")
    sizes = {"large": options.peers + 1, "small": 6, "three": 3}
    options.sizes = {part: sizes[part] for part in options.parts}
    return options

"""Measures what a fleet costs its controller, in virtual time: at several sizes, or while Tailscale is down everywhere.

The fleet has the settings that setup and the join lines write. The controller's decision core and its chart archive are
real, and the agents are models (`vagus_lab/offline/modelled_agent.py`). The figures leave out the MQTT client, the web
server and the broker. Function calls are counted besides CPU time, because they do not depend on the machine's load.

Each size runs in a process of its own. Its memory includes the web server's code, and also the models of the agents.
"""

from __future__ import annotations

import argparse
import importlib
import math
import multiprocessing
import resource
import sqlite3
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from cProfile import Profile
from pathlib import Path
from pstats import Stats

import table
from vagus_controller.history.archive import Archive
from vagus_controller.history.availability import Availability
from vagus_controller.views.snapshot import summary
from vagus_lab.offline.modelled_fleet import ModelledFleet

# Seconds of virtual time. Nodes are calm after the first period, and the second fills whole rows of chart data.
SETTLE_S, MEASURE_S, COUNT_S = 120, 60, 20
# Seconds of virtual time in which the nodes become calm after the start or the cut, and of each measurement.
CALM_S, OUTAGE_S = 50, 20


def start_fleet(folder: Path, size: int, cluster: int) -> tuple[ModelledFleet, Archive]:
    """Return a new fleet with `cluster` nodes that fail over, and `size` monitored nodes."""
    fleet = ModelledFleet(folder, monitor_only=not cluster)
    archive, availability = Archive(f"sqlite:///{folder}/vagus.db", fleet.config.history), Availability()

    def rest_of_tick() -> None:
        """Do the daemon's other work that grows with the fleet."""
        fleet.engine.fleet.overlay_is_tailscale()
        archive.collect(fleet.engine.fleet.nodes, fleet.now, fleet.wall)
        availability.observe(fleet.engine, fleet.now, fleet.wall)
        if fleet.now % 1 == 0:
            archive.write_pending()
        if fleet.now % 2 == 0:
            summary(fleet.engine, fleet.now)

    fleet.on_tick, fleet.delivers_assignments = rest_of_tick, True
    fleet.grow(cluster, monitor_only=False)
    fleet.grow(cluster + size)
    return fleet, archive


def measure(size: int, cluster: int, show_profile: bool) -> dict[str, float]:
    importlib.import_module("vagus_controller.daemon")
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        fleet, archive = start_fleet(folder, size, cluster)
        fleet.run(SETTLE_S)
        charts, traffic = chart_bytes(folder), fleet.traffic.total()
        cpu = cpu_percent(fleet, MEASURE_S)
        figures = {
            "pairs": len(fleet.engine.fleet.pairs()),
            "most peers of one node": max(len(agent.peers) for agent in fleet.agents.values()),
            "CPU, % of a core": cpu,
            "memory, MB": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1000,
            "MQTT, MB a day": (fleet.traffic.total() - traffic) * 86_400 / MEASURE_S / 1e6,
            "retained messages, kB": sum(map(len, fleet.retained.values())) / 1000,
            "chart samples, kB a minute": (chart_bytes(folder) - charts) * 60 / MEASURE_S / 1000,
        }
        figures["function calls a second"] = count_calls(fleet, show_profile) / COUNT_S
        fleet.rosters_sent.clear()
        fleet.grow(cluster + size + 1)
        figures["one more node: calls a second"] = count_calls(fleet, show_profile) / COUNT_S
        figures["one more node: changed rosters"] = len(set(fleet.rosters_sent))
        if unwell := [node.name for node in fleet.view().nodes if node.liveness.state != "fresh"]:
            raise SystemExit(f"the measurement is not valid, because these nodes do not report: {', '.join(unwell)}")
        archive.stop()
        return figures


def measure_outage(cluster: int, show_profile: bool) -> dict[str, float]:
    with tempfile.TemporaryDirectory() as name:
        fleet, archive = start_fleet(Path(name), 0, cluster)
        fleet.run(CALM_S)
        figures = {"idle": cpu_percent(fleet, OUTAGE_S)}
        for agent in fleet.agents.values():
            agent.has_overlay = False
        figures[f"first {CALM_S} s without Tailscale"] = cpu_percent(fleet, CALM_S)
        figures["Tailscale stays down"] = cpu_percent(fleet, OUTAGE_S)
        if show_profile:
            count_calls(fleet, show_profile)
        if not (fleet.engine.assessment.traffic_flows and fleet.engine.links.dead() == fleet.engine.fleet.pairs()):
            raise SystemExit("the measurement is not valid, because some pairs have not failed over")
        archive.stop()
        return figures


def cpu_percent(fleet: ModelledFleet, seconds: float) -> float:
    cpu_s = fleet.cpu_s
    fleet.run(seconds)
    return 100 * (fleet.cpu_s - cpu_s) / seconds


def compare_outage(cluster: int, other: Path | None, show_profile: bool) -> dict[str, dict[str, float]]:
    """Measure the outage with this clone's product and with that of `other`, both at once and so at the same load."""
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(1, context) as own, ProcessPoolExecutor(1, context) as theirs:
        results = {"this clone": own.submit(measure_outage, cluster, show_profile)}
        if other is not None:
            # A new process inherits the search path, and imports the product again.
            # The lab's models always come from this clone.
            sys.path[:0] = {str(each.parent) for each in other.resolve().glob("*/vagus_*") if each.name != "vagus_lab"}
            results[str(other)] = theirs.submit(measure_outage, cluster, False)
        columns = {name: result.result() for name, result in results.items()}
    first, *others = columns.values()
    rows = [
        [
            name,
            *(_number(column[name]) for column in columns.values()),
            *(f"{first[name] / o[name]:.2f}" for o in others),
        ]
        for name in first
    ]
    table.show(
        f"The controller of {cluster} nodes that fail over, in % of a core",
        ["", *columns, *["ratio"] * len(others)],
        rows,
    )
    return columns


def _number(value: float) -> str:
    return f"{value:,.{1 if value < 100 else 0}f}"


def count_calls(fleet: ModelledFleet, show_profile: bool) -> int:
    profile = fleet.profile = Profile()
    fleet.run(COUNT_S)
    fleet.profile = None
    if show_profile:
        Stats(profile).sort_stats("cumulative").print_stats(45)
    return sum(entry.callcount for entry in profile.getstats())


def chart_bytes(folder: Path) -> int:
    with closing(sqlite3.connect(folder / "vagus-history.db")) as database:
        return int(database.execute("select coalesce(sum(length(data)), 0) from history_raw").fetchone()[0])


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/fleet-size", description=__doc__)
    parser.add_argument("sizes", type=int, nargs="*", default=[60, 180, 500], help="numbers of monitored nodes")
    parser.add_argument("--cluster", type=int, default=3, help="the number of nodes that fail over (default: 3)")
    parser.add_argument("--outage", action="store_true", help="measure only the cluster, and cut Tailscale everywhere")
    parser.add_argument("--against", type=Path, metavar="CLONE", help="with --outage, also measure another clone")
    parser.add_argument("--profile", action="store_true", help="also print where the controller spends its time")
    parser.add_argument("--json", type=Path, help="write the figures to this file")
    options = parser.parse_args()
    if options.against is not None and not (options.outage and (options.against / "controller").is_dir()):
        parser.error("--against needs --outage, and the folder of another clone of vagus")
    if options.outage:
        if options.cluster < 2:
            parser.error("--outage needs a --cluster of at least 2 nodes")
        table.write(options.json, compare_outage(options.cluster, options.against, options.profile))
        return
    sizes = sorted(set(options.sizes))
    with ProcessPoolExecutor(1, max_tasks_per_child=1) as pool:
        columns = {size: pool.submit(measure, size, options.cluster, options.profile).result() for size in sizes}
    first, last = columns[sizes[0]], columns[sizes[-1]]
    growth = math.log(max(sizes[-1] + options.cluster, 1) / max(sizes[0] + options.cluster, 1))
    rows = [
        [
            name,
            *(_number(column[name]) for column in columns.values()),
            f"{math.log(last[name] / first[name]) / growth:.2f}" if growth and first[name] and last[name] else "",
        ]
        for name in first
    ]
    title = f"{options.cluster} nodes that fail over, plus monitored nodes. Exponent 1 is linear, and 2 is quadratic."
    table.show(title, ["monitored nodes", *map(str, sizes), "exponent"], rows)
    table.write(options.json, {str(size): column for size, column in columns.items()})


if __name__ == "__main__":
    main()

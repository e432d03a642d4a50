"""Measure the disk space of the charts, and how fast a controller with a month of history serves them.

The fleets have the settings that setup and the join lines write, and the controller's core chooses their peers. The
agents are models. Their samples are synthetic: a daily wave, a slow random walk and noise. Six hours are generated for
a node, and summarised by the controller's own code. Older rows are copies of these.

For the disk space, a node with the median number of links stands for its fleet. For the speed, a real
controller (`vagus-controller run`) serves API requests, while every node reports through mosquitto. Each request asks
for a different node's chart, over a new connection.
"""

from __future__ import annotations

import argparse
import json
import math
import random
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import cycle, groupby
from pathlib import Path
from typing import Any, Final

import msgspec
import psutil
import sqlalchemy as sa

import table
import usage_history
from ingest import FLEET, ControllerProcess, Publisher, SyntheticNode
from mqtt_flood import encode_string, packet
from vagus_controller.config import BrokerConfig, Config, HistoryConfig, MqttConfig
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.history import archive, chart_tables, rollup
from vagus_controller.history.figures import scaled_values
from vagus_controller.history.rollup import HOUR, MINUTE, RAW, Chunk, Level, MetricSample, Sampler
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.offline.modelled_fleet import ModelledFleet
from vagus_lab.polling import until
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import Observed, ObservedState, Report
from vagus_protocol.metrics import METRICS

DAYS: Final = 30
_CONFIG: Final = Config(
    fleet="bench", name="brain", mqtt=MqttConfig(brokers=(BrokerConfig(host="127.0.0.1"),)), fleet_key_file="/none"
)
# The fleets whose disk space is measured, as (nodes that fail over, monitored nodes).
_FLEETS: Final = ((18, 0), (40, 0), (80, 0), (0, 500))
# Several nodes share the measured file, because their interleaved rows leave its pages partly empty.
_COPIES: Final = 2
# Only this share of each retention time is written, because the size grows in proportion.
_SHARE: Final = 0.1
_SETTLE_S: Final = 14
_CONSTANT_METRICS: Final = (
    "etcd_term",
    "etcd_leads",
    "throttled",
    "undervoltage",
    "disk_used",
    "direct",
    "relayed",
    "backup",
)


class RecordedNode(SyntheticNode):
    """Repeats the messages of a modelled agent."""

    def __init__(self, state: NodeState) -> None:
        assert state.presence is not None
        assert state.report is not None
        self.name, self.seq, self.latest = state.name, state.report.seq, state.report
        self.peers = sorted({link.peer for link in state.report.links})
        # The card is signed with another fleet's key.
        self._presence = msgspec.structs.replace(state.presence, card="")

    def presence_packet(self) -> bytes:
        return packet(0x31, encode_string(topics.node(FLEET, self.name, "presence")) + encode(self._presence))

    def report(self) -> bytes:
        self.seq += 1
        report = msgspec.structs.replace(self.latest, seq=self.seq)
        return packet(0x30, encode_string(topics.node(FLEET, self.name, "report")) + encode(report))


def record_fleet(cluster: int, monitored: int) -> list[RecordedNode]:
    with tempfile.TemporaryDirectory(prefix="vagus-history-") as folder:
        fleet = ModelledFleet(Path(folder), monitor_only=not cluster)
        fleet.grow(cluster, monitor_only=False)
        fleet.grow(cluster + monitored)
        fleet.run(_SETTLE_S)
        return [RecordedNode(state) for state in fleet.engine.fleet.nodes.values()]


class SampleGenerator:
    """Generates the samples of one node, at ten-second intervals."""

    def __init__(self, report: Report, seed: int) -> None:
        self._rng = random.Random(f"{seed} {report.node}")
        paths = {link.peer: "overlay" for link in report.links}
        state = Observed(
            v=1, node=report.node, session="", epoch=1, generation=1, state=ObservedState.APPLIED, paths=paths
        )
        self._baseline = scaled_values(report, state)
        self._drift = dict.fromkeys(self._baseline, 0.0)
        self._sampler = Sampler()

    def sample(self, at: int) -> MetricSample:
        day = math.sin(at / 86400 * 2 * math.pi)
        noise = self._rng.uniform
        values = {}
        for key, baseline in self._baseline.items():
            if key.partition(":")[0] in _CONSTANT_METRICS:
                values[key] = baseline
                continue
            drift = self._drift[key] = 0.999 * self._drift[key] + noise(-0.01, 0.01)
            values[key] = max(round(baseline * (1 + 0.3 * day + drift + noise(-0.1, 0.1))), 0)
        return self._sampler.create_sample("", at, values)


def generate_rows(report: Report, seed: int, now: int, days: float, share: float) -> list[tuple[Level, Chunk]]:
    """Return the rows that a controller would hold for one node after `days`, oldest first."""
    generator, settings = SampleGenerator(report, seed), HistoryConfig()
    raw = [
        rollup.build_chunk([generator.sample(minute + second) for second in range(0, RAW.row_s, RAW.record_s)])
        for minute in range(0, HOUR.row_s, RAW.row_s)
    ]
    minutes = _roll_up(raw, MINUTE)
    kept = (
        (HOUR, _roll_up(minutes, HOUR), days * 86400),
        (MINUTE, minutes, settings.minute_days * 86400),
        (RAW, raw, settings.raw_hours * 3600),
    )
    return [
        (level, msgspec.structs.replace(chunk, start=start))
        for level, chunks, keep_s in kept
        for start, chunk in zip(
            range(_last_row_end(level, now - int(keep_s * share)), _last_row_end(level, now), level.row_s),
            cycle(chunks),
        )
    ]


def _last_row_end(level: Level, now: int) -> int:
    """Return the time at which the newest complete database row ends. Each row covers `level.row_s` seconds."""
    return now // level.row_s * level.row_s


def _roll_up(finer: Sequence[Chunk], level: Level) -> list[Chunk]:
    groups = groupby(finer, lambda chunk: _last_row_end(level, chunk.start))
    return [row for start, group in groups if (row := rollup.roll_up(group, start, level)) is not None]


def fill(
    folder: Path, reports: Sequence[Report], seed: int, days: float, share: float = 1.0, containers: int | None = None
) -> int:
    """Write `days` of history for the nodes of `reports` into `folder`, and return the size of the file.

    With `containers`, the nodes also get a history of their workloads.
    """
    store = archive.Archive(f"sqlite:///{folder}/vagus.db", HistoryConfig())
    store._open()
    engine, now = store._database.engine, int(time.time())
    assert engine is not None
    with engine.begin() as connection:
        for first in range(0, len(reports), _COPIES):
            batch = dict(enumerate(reports[first : first + _COPIES], first + 1))
            connection.execute(
                sa.insert(chart_tables.nodes), [{"id": key, "name": each.node} for key, each in batch.items()]
            )
            for rows in zip(*(generate_rows(report, seed, now, days, share) for report in batch.values()), strict=True):
                stored = [archive._row(number, chunk) for number, (_, chunk) in zip(batch, rows, strict=True)]
                store._insert(connection, rows[0][0], stored)
        if containers is not None:
            usage_history.fill(connection, range(1, len(reports) + 1), containers, days)
        marks = [{"level": level.name, "until": _last_row_end(level, now)} for level in (MINUTE, HOUR)]
        connection.execute(sa.insert(chart_tables.marks), marks)
    engine.dispose()
    file = folder / "vagus-history.db"
    # Checkpoint the write-ahead log, so that the file size includes all data.
    with closing(sqlite3.connect(file)) as database:
        database.execute("pragma wal_checkpoint(truncate)")
    return file.stat().st_size


def measure_disk(cluster: int, monitored: int, seed: int) -> dict[str, float]:
    nodes = sorted(record_fleet(cluster, monitored), key=lambda node: len(node.latest.links))
    typical = nodes[len(nodes) // 2].latest
    copies = [msgspec.structs.replace(typical, node=f"copy-{number}") for number in range(_COPIES)]
    with tempfile.TemporaryDirectory(prefix="vagus-history-") as folder:
        node_mb = fill(Path(folder), copies, seed, HistoryConfig().hour_days, _SHARE) / _SHARE / _COPIES / 1e6
    return {"links": len(typical.links), "node_mb": node_mb, "fleet_mb": node_mb * len(nodes)}


def time_requests(controller: ControllerProcess, paths: Callable[[int], str], requests: int) -> dict[str, Any]:
    """Time repeated API requests. Return their latency and controller CPU time in ms, and the response size."""
    controller._get(paths(0))
    process = psutil.Process(controller.process.pid)
    cpu = process.cpu_times()
    latencies_ms, length = [], 0
    for number in range(1, requests + 1):
        started_at = time.perf_counter()
        body = controller._get(paths(number))
        latencies_ms.append((time.perf_counter() - started_at) * 1000)
        length = max(length, len(body))
        response = json.loads(body)
        if not (response.get("at") or response.get("nodes")):
            raise SystemExit(f"{paths(number)}: the answer is empty")
    after = process.cpu_times()
    used = after.user + after.system - cpu.user - cpu.system
    return {"ms": table.spread(latencies_ms), "cpu_ms": used / requests * 1000, "bytes": length}


def measure(nodes: int, requests: int, seed: int) -> dict[str, Any]:
    rng = random.Random(seed)
    with tempfile.TemporaryDirectory(prefix="vagus-history-") as name, Mosquitto() as broker:
        folder = Path(name)
        fleet = record_fleet(0, nodes)
        results: dict[str, Any] = {"file_bytes": fill(folder, [node.latest for node in fleet], seed, DAYS)}
        publisher = Publisher(broker.port, fleet, rng)
        publisher.announce()
        controller = ControllerProcess(broker.port, folder)
        try:
            with publisher.pace():
                until(lambda: _all_report(controller, nodes), "every node reports", every_s=2)
                order = rng.sample(fleet, len(fleet))

                def chart(span: str) -> Callable[[int], str]:
                    return lambda number: f"/api/v1/nodes/{order[number % nodes].name}/history?range={span}"

                def pair(number: int) -> str:
                    node = order[number % nodes]
                    first, second = sorted((node.name, node.peers[-1]))
                    return f"/api/v1/links/{first}--{second}/history?range=30d"

                queries = {
                    "node, 1 hour": chart("1h"),
                    "node, 24 hours": chart("24h"),
                    "node, 7 days": chart("7d"),
                    "node, 30 days": chart("30d"),
                    "node, 30 days, with links": lambda number: chart("30d")(number) + "&links=true",
                    "pair, 30 days": pair,
                    "sparklines of all": lambda _: "/api/v1/sparklines",
                }
                results["requests"] = {}
                for label, paths in queries.items():
                    results["requests"][label] = time_requests(controller, paths, requests)
                    _echo(f"{label}: {results['requests'][label]['ms']['median']:.0f} ms")
        finally:
            controller.stop()
            publisher.close()
    return results


def _all_report(controller: ControllerProcess, nodes: int) -> bool:
    return [node["liveness"]["state"] for node in json.loads(controller._get("/api/v1/nodes"))] == ["fresh"] * nodes


def measure_cost(folder: Path, nodes: int) -> dict[str, float]:
    """Measure the CPU microseconds per sample, over 20 simulated minutes with `nodes` reporting nodes.

    Work on the controller's event loop is measured separately from the database writer's, which includes all disk
    access.
    """
    store, fleet = archive.Archive(f"sqlite:///{folder}/cost.db", HistoryConfig()), Fleet(_CONFIG)
    store._open()
    reports = [node.latest for node in record_fleet(0, nodes)]
    started_at, samples, loop, writer = time.time() // 3600 * 3600, 0, 0.0, 0.0
    for second in range(1210):
        if second % 10 == 0:
            for report in reports:
                fresh = msgspec.structs.replace(report, seq=report.seq + second)
                fleet.on_report(fresh, float(second))
        cpu = time.thread_time()
        store.collect(fleet.nodes, float(second), started_at + second)
        loop += time.thread_time() - cpu
        samples += len(store._queue)
        cpu = time.thread_time()
        store.write_pending()
        writer += time.thread_time() - cpu
    store.stop()
    return {"samples": samples, "loop_us": loop / samples * 1e6, "writer_us": writer / samples * 1e6}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=100, help="monitored nodes for the speed (default 100)")
    parser.add_argument("--requests", type=int, default=50, help="requests per chart (default 50)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    parser.add_argument("--workloads", action="store_true", help="measure only the history of the workloads")
    options = parser.parse_args()
    if options.nodes < 2 or options.requests < 1:
        parser.error("--nodes must be at least 2, and --requests at least 1")
    show_workloads()
    if options.workloads:
        return
    seed = random.randrange(2**32)
    results: dict[str, Any] = {"nodes": options.nodes, "days": DAYS, "seed": seed, "figures": len(METRICS)}
    results["disk"] = {
        f"{cluster} that fail over" if cluster else f"{monitored} monitored": measure_disk(cluster, monitored, seed)
        for cluster, monitored in _FLEETS
    }
    with tempfile.TemporaryDirectory(prefix="vagus-history-") as folder:
        results["cost"] = measure_cost(Path(folder), 50)
    results |= measure(options.nodes, options.requests, seed)
    show(results)
    table.write(options.json, results)


def show_workloads() -> None:
    report = record_fleet(0, 3)[0].latest
    table.show(
        "What a node's workloads add: with full retention times, in a day, and for the samples of an hour's outage",
        ["containers", "MB on disk", "MB sent, calm", "MB sent, busy", "kB sent late", "controller's CPU, ms"],
        [
            [count, *(f"{value:.1f}" for value in usage_history.measure(report, count).values())]
            for count in usage_history.CONTAINERS
        ],
    )


def show(results: dict[str, Any]) -> None:
    table.show(
        "Disk space once the default retention times are full",
        ["nodes", "links of a node", "MB a node", "MB in all"],
        [
            [label, row["links"], f"{row['node_mb']:.1f}", f"{row['fleet_mb']:,.0f}"]
            for label, row in results["disk"].items()
        ],
    )
    table.show(
        f"A chart, from request to last byte: {results['nodes']} nodes, {results['file_bytes'] / 1e6:,.0f} MB on disk",
        ["", "median", "range", "CPU", "answer"],
        [
            [
                label,
                f"{stats['ms']['median']:.0f} ms",
                f"{stats['ms']['min']:.0f} to {stats['ms']['max']:.0f} ms",
                f"{stats['cpu_ms']:.0f} ms",
                f"{stats['bytes'] / 1000:,.0f} kB",
            ]
            for label, stats in results["requests"].items()
        ],
    )

    table.show(
        "CPU of a sample (a node has one in ten seconds)",
        ["", ""],
        [
            ["event loop", f"{results['cost']['loop_us']:.1f} µs"],
            ["writer: decoding, rows, minutes, hours", f"{results['cost']['writer_us']:.0f} µs"],
        ],
    )


def _echo(text: str) -> None:
    print(f"  {text}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()

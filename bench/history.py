"""Measure chart response times and disk usage for a controller with a month of history.

The controller's own code fills the database, from one sample every ten seconds. The database then holds two hours of
raw samples, seven days of per-minute rows and thirty days of per-hour rows.

The samples are synthetic: a daily wave, a slow random walk and noise, for a node with four peers over two paths. One
day is generated for ten nodes. All other days and nodes are copies, stored in their own rows.

A real controller (`vagus-controller run`) then serves API requests, while every node reports through mosquitto. Each
request asks for a different node's chart, over a new connection.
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
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from pathlib import Path
from typing import Any, Final

import msgspec
import psutil
import sqlalchemy as sa

import table
from ingest import ControllerProcess, Publisher, SyntheticNode
from vagus_controller.config import BrokerConfig, Config, HistoryConfig, MqttConfig
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.history import archive, rollup
from vagus_controller.history.figures import scaled_values
from vagus_controller.history.rollup import HOUR, LEVELS, MINUTE, RAW, Chunk, Level, MetricSample, Sampler
from vagus_lab.mosquitto import Mosquitto
from vagus_protocol.codec import decode, encode
from vagus_protocol.messages import Observed, ObservedState, Report
from vagus_protocol.metrics import METRICS

DAYS: Final = 30
_CONFIG: Final = Config(
    fleet="bench", name="brain", mqtt=MqttConfig(brokers=(BrokerConfig(host="127.0.0.1"),)), fleet_key_file="/none"
)
_GENERATED_NODES: Final = 10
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


class SampleGenerator:
    """Generates the samples of one synthetic node, at ten-second intervals."""

    def __init__(self, number: int, seed: int) -> None:
        self._rng = random.Random(seed + number)
        report = _build_report(number, self._rng)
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


def _build_report(number: int, rng: random.Random) -> Report:
    packet = SyntheticNode(number, 1000, rng).report()
    report = decode(packet[packet.index(b'{"v"') :], Report)
    assert isinstance(report, Report), report
    return report


def generate_rows(number: int, seed: int, now: int) -> Iterator[tuple[Level, Chunk]]:
    """Yield all history rows that a controller would have stored for one node at time `now`."""
    generator = SampleGenerator(number, seed)
    end = _last_row_end(HOUR, now)
    raw = [
        rollup.build_chunk([generator.sample(minute + second) for second in range(0, 60, 10)])
        for minute in range(end - 86400, _last_row_end(RAW, now), RAW.row_s)
    ]
    minutes = _roll_up(raw, MINUTE, _last_row_end(MINUTE, now))
    hours = _roll_up(minutes, HOUR, end)
    yield from ((RAW, chunk) for chunk in raw[-120:])
    yield from ((MINUTE, chunk) for chunk in minutes if chunk.start >= end)
    for day in range(DAYS):
        yield from ((HOUR, _days_before(chunk, day)) for chunk in hours)
        if day < 7:
            yield from ((MINUTE, _days_before(chunk, day)) for chunk in minutes if chunk.start < end)


def _last_row_end(level: Level, now: int) -> int:
    """Return the time at which the newest complete database row ends. Each row covers `level.row_s` seconds."""
    return now // level.row_s * level.row_s


def _days_before(chunk: Chunk, days: int) -> Chunk:
    return msgspec.structs.replace(chunk, start=chunk.start - days * 86400)


def _roll_up(finer: Sequence[Chunk], level: Level, end: int) -> list[Chunk]:
    rows = [
        rollup.roll_up(group, start, level)
        for start, group in groupby(finer, lambda chunk: _last_row_end(level, chunk.start))
    ]
    return [row for row in rows if row is not None and row.start < end]


def fill(folder: Path, nodes: int, seed: int) -> dict[str, Any]:
    """Write a month of history for `nodes` nodes into `folder`, and return the size of the data at each resolution."""
    store = archive.Archive(f"sqlite:///{folder}/vagus.db", HistoryConfig())
    store._open()
    engine = store._engine
    assert engine is not None
    now, size, count = int(time.time()), dict.fromkeys(LEVELS, 0), dict.fromkeys(LEVELS, 0)
    for template in range(min(_GENERATED_NODES, nodes)):
        chunks = list(generate_rows(template, seed, now))
        numbers = range(template, nodes, _GENERATED_NODES)
        with engine.begin() as connection:
            for number in numbers:
                connection.execute(sa.insert(archive._nodes).values(id=number + 1, name=f"node-{number:05}"))
            for level in LEVELS:
                for chunk_level, chunk in chunks:
                    if chunk_level is level:
                        template_row = archive._row(0, chunk)
                        size[level] += len(template_row["data"])  # type: ignore[arg-type]
                        count[level] += 1
                        store._insert(
                            connection,
                            level,
                            [{**archive._row(number + 1, chunk), "data": template_row["data"]} for number in numbers],
                        )
        _echo(f"{len(numbers) * (template + 1)} of {nodes} nodes filled")
    with engine.begin() as connection:
        until = [{"level": level.name, "until": _last_row_end(level, now)} for level in (MINUTE, HOUR)]
        connection.execute(sa.insert(archive._marks), until)
    engine.dispose()
    file = folder / "vagus-history.db"
    # Checkpoint the write-ahead log, so that the file size includes all data.
    with sqlite3.connect(file) as connection:
        connection.execute("pragma wal_checkpoint(truncate)")
    connection.close()
    return {
        "bytes_a_row": {level.name: size[level] / count[level] for level in LEVELS},
        "bytes_a_node_and_day": {level.name: size[level] / count[level] * 86400 / level.row_s for level in LEVELS},
        "file_bytes": file.stat().st_size,
    }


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
        results = fill(folder, nodes, seed)
        fleet = [SyntheticNode(number, nodes, rng) for number in range(nodes)]
        publisher = Publisher(broker.port, fleet, rng)
        publisher.announce()
        controller = ControllerProcess(broker.port, folder)
        try:
            with publisher.pace():
                controller.wait_until_healthy(nodes)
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


def measure_cost(folder: Path, nodes: int, seed: int) -> dict[str, float]:
    """Measure the CPU microseconds per sample, over 20 simulated minutes with `nodes` reporting nodes.

    Work on the controller's event loop is measured separately from the database writer's, which includes all disk
    access.
    """
    store, fleet = archive.Archive(f"sqlite:///{folder}/cost.db", HistoryConfig()), Fleet(_CONFIG)
    store._open()
    rng = random.Random(seed)
    reports = [_build_report(number, rng) for number in range(nodes)]
    started_at, samples, loop, writer = time.time() // 3600 * 3600, 0, 0.0, 0.0
    for second in range(1210):
        if second % 10 == 0:
            for report in reports:
                fresh = msgspec.structs.replace(report, seq=report.seq + second)
                fleet.on_report(fresh, float(second), encode(fresh))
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
    parser.add_argument("--nodes", type=int, default=300, help="number of nodes (default 300)")
    parser.add_argument("--requests", type=int, default=50, help="requests per chart (default 50)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    seed = random.randrange(2**32)
    results = {"nodes": options.nodes, "days": DAYS, "seed": seed, "figures": len(METRICS)}
    with tempfile.TemporaryDirectory(prefix="vagus-history-") as folder:
        results["cost"] = measure_cost(Path(folder), 50, seed)
    results |= measure(options.nodes, options.requests, seed)
    show(results)
    table.write(options.json, results)


def show(results: dict[str, Any]) -> None:
    table.show(
        f"{results['nodes']} nodes, {results['days']} days: {results['file_bytes'] / 1e6:,.0f} MB on disk",
        ["", "bytes per row", "kB per node and day"],
        [
            [level, f"{results['bytes_a_row'][level]:.0f}", f"{size / 1000:.1f}"]
            for level, size in results["bytes_a_node_and_day"].items()
        ],
    )
    table.show(
        "A chart, from request to last byte",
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

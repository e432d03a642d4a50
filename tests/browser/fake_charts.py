"""A fake `ChartSource` that draws each metric as its own deterministic sine wave."""

from __future__ import annotations

import math
import time
import zlib
from collections.abc import Callable, Collection
from contextlib import nullcontext
from unittest.mock import Mock

from vagus_controller.history import charts
from vagus_controller.history.figures import ROUTE_METRICS, response_values
from vagus_controller.history.rollup import HOUR, MINUTE, Chunk, Sampler, build_chunk
from vagus_controller.history.usage_archive import UsageArchive
from vagus_controller.models.chart_views import NodeHistory, PairHistory, Sparklines
from vagus_controller.models.usage import NodeUsage, UsageHistory
from vagus_controller.models.views import FleetView
from vagus_protocol.chart_values import LINK_METRICS
from vagus_protocol.messages import Usage
from vagus_protocol.metrics import METRICS, SENSORS

_INSTANCES = {
    "disk_used": ("/",),
    "disk_busy": ("mmcblk0",),
    "net_received": ("eth0", "tailscale0"),
    "net_sent": ("eth0", "tailscale0"),
    "process": ("tailscaled", "etcd"),
}
# The value around which each metric's sine wave oscillates. Metrics that range from 0 to 1 use a default instead.
_MIDPOINTS = {
    "load": 0.8,
    "runnable": 2.0,
    "temperature": 52.0,
    "nvme_temperature": 41.0,
    "fan_speed": 2900.0,
    "agent_lag": 0.004,
    "etcd_term": 7.0,
    "etcd_read": 0.004,
    "process": 0.2,
    "net_received": 2e6,
    "net_sent": 3e5,
    "rtt": 0.03,
    "jitter": 0.002,
    "loss": 0.01,
}


class FakeCharts:
    """Generates chart data for the fleet returned by `fleet`.

    Every time range has no data from 1/6 to 2/6 of its length, as if the controller had been off.
    """

    def __init__(self, fleet: Callable[[], FleetView]) -> None:
        self._fleet = fleet
        # Unix time at which the controller first ran. There is no data before this time.
        self.started_at = 0.0
        # The real store for the workloads, without a database. It is empty until a test adds to it.
        self.usage = UsageArchive(Mock(reading=nullcontext), lambda _: None, print)

    def has_node(self, node: str) -> bool:
        return node in {entry.name for entry in self._fleet().nodes}

    def best_step(self, start: int, end: int) -> int:
        return next((step for step in (10, 60, 3600) if (end - start) / step <= 1500), 86400)

    def node_history(
        self, node: str, start: int, end: int, step_s: int, *, links: bool = False, peers: Collection[str] = ()
    ) -> NodeHistory:
        chunks = [self._chunk(node, start, end, step_s)]
        return charts.node_history(chunks, node, start, end, step_s, links=links, peers=peers)

    def check_history(self, check_id: str, start: int, end: int, step_s: int) -> NodeHistory:
        values = response_values({check_id: 0.02})
        samples = [Sampler().create_sample("", at, values) for at in range(start, end, step_s)]
        return charts.check_history([build_chunk(samples)], check_id, start, end, step_s)

    def pair_history(self, a: str, b: str, start: int, end: int, step_s: int) -> PairHistory:
        ends = [(node, [self._chunk(node, start, end, step_s)]) for node in (a, b)]
        return charts.pair_history(ends, start, end, step_s)

    def usage_now(self, node: str, usage: Usage | None, wall: float) -> NodeUsage:
        return self.usage.table_now(node, usage, wall)

    def usage_at(self, node: str, start: int, end: int) -> NodeUsage:
        return self.usage.table_at(node, MINUTE, start, end)

    def usage_history(self, node: str, start: int, end: int, step_s: int) -> UsageHistory:
        return self.usage.history(node, MINUTE if end - start < 100_000 else HOUR, start, end, step_s)

    def sparklines(self) -> Sparklines:
        end = int(time.time()) // charts.SPARK_S * charts.SPARK_S
        times = [end - charts.SPARK_S * back for back in range(charts.SPARK_POINTS, 0, -1)]
        nodes = {
            node.name: [round(_wave(f"{node.name} load", at, 0.8), 2) for at in times] for node in self._fleet().nodes
        }
        return Sparklines(step_s=charts.SPARK_S, end=end, nodes=nodes)

    def _chunk(self, node: str, start: int, end: int, step_s: int) -> Chunk:
        sixth = (end - start) // 6
        offsets = [
            offset
            for offset in range(0, end - start, step_s)
            if not sixth <= offset < 2 * sixth and start + offset >= self.started_at
        ]
        chunk = Chunk(start, offsets, [step_s // 10] * len(offsets), {}, {}, {})
        for key in self._keys(node):
            name = key.partition(":")[0]
            scale, midpoint = METRICS[name].unit.scale, _MIDPOINTS.get(name, 0.3)
            # The metrics in `ROUTE_METRICS` give the share of time that traffic to a peer used each path. Derive them
            # all from the same sine wave, so that they agree with each other.
            wave = f"{node} way {key.partition(':')[2]}" if name in ROUTE_METRICS else f"{node} {key}"
            values = [_wave(wave, start + offset, midpoint) for offset in offsets]
            if name in ROUTE_METRICS:
                values = [float((value > 0.4) is (name == "backup") and name != "relayed") for value in values]
            chunk.mean[key] = [round(value * scale) for value in values]
            if step_s > 10 and name not in ROUTE_METRICS:
                chunk.below[key] = [round(value * scale / 5) for value in values]
                chunk.above[key] = [round(value * scale / 2) for value in values]
        return chunk

    def _keys(self, node: str) -> list[str]:
        keys = [name for name in METRICS if name not in _INSTANCES and name not in (*LINK_METRICS, *ROUTE_METRICS)]
        system = next(
            (entry.report.system for entry in self._fleet().nodes if entry.name == node and entry.report), None
        )
        if system is not None and system.temperature_c is None:
            keys = [key for key in keys if key not in ("temperature", "throttled", "undervoltage")]
        absent = {entry.name for entry in SENSORS} - set(system.sensors if system else ())
        keys = [key for key in keys if key not in absent]
        if system is not None and system.psi_cpu is None:
            keys = [key for key in keys if not key.startswith("psi_")]
        keys += [f"{name}:{instance}" for name, instances in _INSTANCES.items() for instance in instances]
        for pair in self._fleet().pairs:
            if node in pair.nodes:
                peer = pair.nodes[pair.nodes[0] == node]
                keys += [f"{name}:{peer}:{path.path}" for name in LINK_METRICS for path in pair.paths]
                keys += [f"{name}:{peer}" for name in ROUTE_METRICS]
        return keys


def _wave(seed: str, at: float, midpoint: float) -> float:
    phase = zlib.crc32(seed.encode()) % 628 / 100
    return midpoint * (1 + 0.4 * math.sin(at / 5000 + phase) + 0.2 * math.sin(at / 600 + 2 * phase))

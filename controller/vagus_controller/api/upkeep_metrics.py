"""Builds the Prometheus metrics of the nodes' workloads, drives and updates."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import astuple
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from vagus_controller.models.views import NodeView
from vagus_protocol.messages import Usage
from vagus_protocol.workloads import kind_and_name, largest

# The nodes share this many workloads equally, which bounds the number of series in a large fleet.
MAX_WORKLOADS: Final = 3000
# Each table maps the name of a metric to a field and its help text.
_WORKLOADS: Final = {
    "vagus_workload_cpu_cores": ("cpu", "CPU cores that a container, service or pod used in the last measurement"),
    "vagus_workload_memory_bytes": ("memory_bytes", "Memory of a container, service or pod"),
    "vagus_workload_written_bytes_per_second": ("written_bps", "Disk writes of a container, service or pod"),
}
_DRIVES: Final = {
    "vagus_disk_healthy": ("is_healthy", "1 while the disk passes its own health test"),
    "vagus_disk_temperature_celsius": ("temperature_c", "Temperature of the disk"),
    "vagus_disk_life_used_ratio": ("life_used", "Share of its rated life that the SSD has used"),
    "vagus_disk_written_bytes": ("written_bytes", "Data written in the disk's whole life"),
    "vagus_disk_bad_sectors": ("bad_sectors", "Reallocated and pending sectors of the disk"),
    "vagus_disk_media_errors": ("media_errors", "Errors that the disk could not correct"),
}
_UPDATES: Final = {
    "vagus_node_updates_pending": ("pending", "Packages that apt would upgrade"),
    "vagus_node_security_updates_pending": ("security", "Pending updates that come from a security archive"),
}


class UpkeepCollector(Collector):
    def __init__(self, nodes: Sequence[NodeView], usage: Mapping[str, Usage]) -> None:
        self._nodes = [node for node in nodes if not node.stale]
        self._usage = usage

    def collect(self) -> Iterator[Metric]:
        upkeep = [((each.name, each.site), each.report.upkeep) for each in self._nodes if each.report]
        drives = (((*node, d.device, d.model), d) for node, each in upkeep if each for d in each.drives)
        updates = [(node, each.updates) for node, each in upkeep if each and each.updates]
        yield from _families(_WORKLOADS, ("kind", "workload"), self._workloads())
        yield from _families(_DRIVES, ("device", "model"), drives)
        yield from _families(_UPDATES, (), updates)
        reboot = GaugeMetricFamily(
            "vagus_node_needs_reboot", "1 while an update needs a reboot", labels=("node", "site")
        )
        for node, each in updates:
            reboot.add_metric(node, each.reboot_s is not None)
        yield reboot

    def _workloads(self) -> Iterator[tuple[tuple[str, ...], object]]:
        for node in self._nodes:
            rows = {row.name: row for row in usage.workloads} if (usage := self._usage.get(node.name)) else {}
            figures = {name: astuple(row)[1:] for name, row in rows.items()}
            for name in largest(figures, MAX_WORKLOADS // max(len(self._usage), 1)):
                yield (node.name, node.site, *kind_and_name(name)), rows[name]


def _families(
    table: Mapping[str, tuple[str, str]], labels: tuple[str, ...], items: Iterable[tuple[tuple[str, ...], object]]
) -> Iterator[Metric]:
    # Prometheus rejects a repeated series.
    unique = dict(items)
    for name, (field, help_text) in table.items():
        family = GaugeMetricFamily(name, help_text, labels=("node", "site", *labels))
        for values, item in unique.items():
            if (value := getattr(item, field)) is not None:
                family.add_metric(values, value)
        yield family

"""The tables of Prometheus metrics, chart metrics and hardware sensors."""

from __future__ import annotations

from browser import samples
from reference_tables.table import code_list, table
from vagus_controller.api.metrics import _CheckCollector, _FleetCollector
from vagus_controller.api.upkeep_metrics import UpkeepCollector
from vagus_protocol.metrics import METRICS, SENSORS, Sensor


def tables() -> dict[str, str]:
    exported = [(f"`{name}`", code_list(labels), text) for name, (labels, text) in exported_metrics().items()]
    charts = [(f"`{name}`", metric.unit.symbol, metric.title) for name, metric in METRICS.items()]
    sensor_columns = ("sensor", "chart metric", "Prometheus", "key in `[[thresholds]]`", "default")
    return {
        "metrics.prometheus": table(("name", "labels", "meaning"), exported),
        "metrics.charts": table(("metric", "unit", "meaning"), charts),
        "sensors": table(sensor_columns, map(_sensor_row, SENSORS)),
    }


def _sensor_row(sensor: Sensor) -> tuple[str, ...]:
    default = "none" if sensor.threshold is None else sensor.show(sensor.threshold)
    return sensor.title, f"`{sensor.name}`", f"`{METRICS[sensor.name].gauge}`", f"`{sensor.key}`", default


def exported_metrics() -> dict[str, tuple[tuple[str, ...], str]]:
    """Map each metric name to its labels and help text, for a sample fleet that produces every metric."""
    view = samples.troubled()
    assert view.quorum.margin is not None
    return {
        family.name + "_total" * (family.type == "counter"): (tuple(family._labelnames), family.documentation)  # type: ignore[attr-defined]
        for collector in (_FleetCollector(view, 0, 0), _CheckCollector(()), UpkeepCollector((), {}))
        for family in collector.collect()
    }

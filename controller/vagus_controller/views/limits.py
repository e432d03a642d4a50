"""Lists the thresholds of one node, each with the value that applies if the node has none of its own."""

from __future__ import annotations

from vagus_controller.config import Config, Threshold
from vagus_controller.models.names import name_key
from vagus_controller.models.views import LimitView, NodeView
from vagus_protocol.health import DEFAULT_DISK_USED, DEFAULT_LIMIT_C
from vagus_protocol.metrics import LIMITS, SENSORS


def node_limits(config: Config, node: NodeView) -> tuple[LimitView, ...]:
    """Return the node's thresholds, without the unset ones for sensors that the node lacks."""
    entries = {(entry.scope, name_key(entry.target)): entry for entry in config.thresholds}
    own, site, fleet = (
        entries.get(key, Threshold()).limits
        for key in (("node", node.name), ("site", name_key(node.site)), ("fleet", ""))
    )
    system = node.report.system if node.report else None
    defaults = {limit.key: limit.default for limit in LIMITS} | {
        "load_per_core": config.load.enter_per_core,
        "disk_used": DEFAULT_DISK_USED,
        "temperature_c": (system.temperature_limit_c if system else None) or DEFAULT_LIMIT_C,
    }
    lacking = {sensor.key for sensor in SENSORS if system is None or sensor.name not in system.sensors}
    return tuple(
        LimitView(
            key=key,
            value=own.get(key),
            inherited=site.get(key, fleet.get(key, default)),
            source="site" if key in site else "fleet" if key in fleet else "default",
        )
        for key, default in defaults.items()
        if key in own or key not in lacking
    )

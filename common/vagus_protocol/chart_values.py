"""Extracts the values for charts from a node's report. The agent does so for the times that no controller sees.

The result is a dict that maps keys to integers. A key starts with the name of a metric in `METRICS`, such as "load".
Some metrics exist once per device or link. Their keys also name the device or link: "disk_used:/", "rtt:PEER:PATH".

Each value is multiplied by a fixed factor (the metric's `unit.scale`) and rounded to an integer. Most of these integers
take only one or two bytes on disk.

If a machine does not provide a metric, the key is left out. A missing value must not look like zero.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from vagus_protocol.messages import LinkState, Report
from vagus_protocol.metrics import METRICS

LINK_METRICS: Final = ("rtt", "jitter", "loss")
_SCALE: Final = {name: METRICS[name].unit.scale for name in LINK_METRICS}

# The largest magnitude that fits in a signed 32-bit integer.
MAX_VALUE: Final = 2**31 - 1
# A report is untrusted input and could list thousands of devices or links. Limit their number, and the length of device
# names.
_MAX_DEVICES: Final = 16
MAX_CHART_LINKS: Final = 500
_MAX_NAME_LENGTH: Final = 100
# Charts show a sleeping link's round trip for this many seconds after its check.
_CHECK_SHOWN_S: Final = 60.0


def chart_values(report: Report) -> dict[str, int]:
    values: dict[str, int] = {}
    for name, metric in METRICS.items():
        value = metric.source(report) if metric.source else None
        if isinstance(value, int | float):
            values[name] = round(value * metric.unit.scale)
        elif value is not None:
            for device, reading in islice(value.items(), _MAX_DEVICES):
                if reading is not None:
                    values[f"{name}:{device[:_MAX_NAME_LENGTH]}"] = round(reading * metric.unit.scale)
    for link in report.links[:MAX_CHART_LINKS]:
        # An agent keeps reporting the last round trip of a link that answers nothing, or that sleeps.
        is_old = link.asleep and (link.proven_s or 0.0) > _CHECK_SHOWN_S
        answers = link.state is not LinkState.DOWN and link.loss_10s != 1 and not is_old
        if answers and link.rtt_s is not None:
            values[f"rtt:{link.peer}:{link.path}"] = round(link.rtt_s * _SCALE["rtt"])
        if answers and link.jitter_s is not None:
            values[f"jitter:{link.peer}:{link.path}"] = round(link.jitter_s * _SCALE["jitter"])
        if link.loss_10s is not None:
            values[f"loss:{link.peer}:{link.path}"] = round(link.loss_10s * _SCALE["loss"])
    if max(map(abs, values.values()), default=0) > MAX_VALUE:
        return {key: min(max(value, -MAX_VALUE), MAX_VALUE) for key, value in values.items()}
    return values

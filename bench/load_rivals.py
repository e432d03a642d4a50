"""Common load alerting rules, for comparison with vagus. Each returns the times at which it would alert.

The static rules work as they are usually deployed: on the one-minute load average (load1) per core, with a minimum
duration. The two statistical detectors get the task count instead, which works in their favour.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

import numpy as np

from load_traces import REPORT_S, NodeTrace
from vagus_controller.core.detect.verdict import Hysteresis

Array = Any
# Static rules as (load1 per core, minimum seconds). The durations come from real tools: one minute is the shortest that
# the Beszel monitor offers, and Prometheus's NodeSystemSaturation alert waits for 15 minutes.
RULES: Final = {"load1 over the cores, 1 min": (1.0, 60.0), "load1 over 2 × cores, 15 min": (2.0, 900.0)}
_LEAVE_S: Final = 20.0
# The EWMA detector keeps an exponentially weighted mean and variance over about an hour. It alerts after three samples
# that are more than three standard deviations above the mean.
_EWMA_SHARE: Final = REPORT_S / 3600.0
_SIGMAS: Final = 3.0
_SIGMAS_DWELL_S: Final = 4.0
# The modified z-score of Iglewicz and Hoaglin (1993): alert when a sample exceeds the median by 3.5 × 1.4826 × MAD. The
# MAD (median absolute deviation) covers the last hour and is recomputed every minute.
_MODIFIED_Z: Final = 3.5
_WINDOW: Final = 1800
_RECOMPUTE_EVERY: Final = 30


def static(node: NodeTrace, threshold: float, dwell_s: float) -> list[float]:
    return _alert_times(node.at, node.loads[0] / node.cores > threshold, dwell_s)


def ewma(node: NodeTrace) -> list[float]:
    mean = variance = 0.0
    above = []
    for value in ((node.running + node.blocked) / node.cores).tolist():
        deviation = value - mean
        above.append(deviation > _SIGMAS * max(variance, 1e-4) ** 0.5)
        mean += _EWMA_SHARE * deviation
        variance = (1 - _EWMA_SHARE) * (variance + _EWMA_SHARE * deviation * deviation)
    return _alert_times(node.at, above, _SIGMAS_DWELL_S)


def median_mad(node: NodeTrace) -> list[float]:
    window: deque[float] = deque(maxlen=_WINDOW)
    median, spread = 0.0, 1.0
    above = []
    for number, value in enumerate(((node.running + node.blocked) / node.cores).tolist()):
        above.append(value - median > _MODIFIED_Z * spread)
        window.append(value)
        if number % _RECOMPUTE_EVERY == 0:
            values = np.array(window)
            median = float(np.median(values))
            # A machine that is idle half of the time has a MAD of zero, so use one task as the minimum spread.
            spread = max(1.4826 * float(np.median(np.abs(values - median))), 1 / node.cores)
    return _alert_times(node.at, above, _SIGMAS_DWELL_S)


def _alert_times(at: Array, above: Any, dwell_s: float) -> list[float]:
    """Return the start time of each alert.

    An alert starts when `above` has been true for `dwell_s` seconds, and ends when `above` has been false for 20 s.
    """
    alert = Hysteresis(dwell_s, _LEAVE_S)
    times = []
    was_active = False
    for now, high in zip(at.tolist(), above if isinstance(above, list) else above.tolist(), strict=True):
        active = alert.update(high, not high, now)
        if active and not was_active:
            times.append(now)
        was_active = active
    return times

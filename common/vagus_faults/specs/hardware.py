"""The faults of power, heat and other sensors."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from vagus_faults.observation import Observation
from vagus_faults.spec import FaultSpec, Timing
from vagus_protocol.health import DEFAULT_LIMIT_C
from vagus_protocol.messages import System, Throttling
from vagus_protocol.metrics import SENSORS, Sensor

HEAT: Final = ("thermal-throttling", "high-temperature")
# Seconds for which a sensor must stay above a threshold.
_WARM_S: Final = 60.0
# Any long job heats a Pi, but heat that lasts for minutes means poor cooling.
_HOT: Final = Timing(hold_s=240.0, comes_and_goes=True, counts_during_boot=True)
_UNKNOWN_FLAGS: Final = Throttling(heat_known=False, voltage_known=False)


class Undervoltage(NamedTuple):
    pass


class Throttled(NamedTuple):
    celsius: float | None


class HighReading(NamedTuple):
    value: float
    threshold: float


def temperature_limit(limits: Mapping[str, float], system: System) -> float:
    """Return the temperature in °C at which a node counts as hot. A threshold overrides the hardware's own limit."""
    return limits.get("temperature_c", system.temperature_limit_c or DEFAULT_LIMIT_C)


def _flags(seen: Observation) -> Throttling:
    flags = seen.system.throttling if seen.system is not None else None
    return _UNKNOWN_FLAGS if flags is None else flags


def _throttled(seen: Observation) -> Iterator[tuple[str, Throttled]]:
    """The firmware also throttles the CPU for under-voltage, so heat is then blamed only if the machine is hot.

    The flag `soft_temp_limit` is ignored, because a Pi 3B+ reaches that limit routinely in warm weather.
    """
    flags = _flags(seen)
    if (flags.throttled or flags.frequency_capped) and seen.system is not None:
        celsius = seen.system.temperature_c
        if (celsius or 0.0) >= DEFAULT_LIMIT_C or not (flags.undervoltage or seen.is_open("undervoltage", "power")):
            yield "temperature", Throttled(celsius)


def _too_hot(seen: Observation) -> Iterator[tuple[str, HighReading]]:
    system = seen.system
    if system is not None and system.temperature_c is not None:
        threshold = temperature_limit(seen.limits, system)
        if system.temperature_c >= threshold:
            yield "temperature", HighReading(system.temperature_c, threshold)


def _sensor_spec(sensor: Sensor) -> FaultSpec[HighReading]:
    def reading(seen: Observation) -> float | None:
        return seen.system.sensors.get(sensor.name) if seen.system is not None else None

    def find(seen: Observation) -> Iterator[tuple[str, HighReading]]:
        value, threshold = reading(seen), seen.limits.get(sensor.key, sensor.threshold)
        if value is not None and threshold is not None and value >= threshold:
            yield sensor.name, HighReading(value, threshold)

    return FaultSpec(
        code=sensor.state,
        find=find,
        facts=HighReading,
        fixed_subject=sensor.name,
        is_hidden=lambda seen, _: reading(seen) is None,
        threshold=sensor.key,
        timing=_HOT._replace(hold_s=_WARM_S),
        title=f"{sensor.title} is high on {{node}}",
        recovery=f"{sensor.title} on {{node}} is normal again",
        detail=lambda high: f"it is {sensor.show(high.value)} (threshold {sensor.show(high.threshold)})",
        remedy=lambda _: sensor.remedy or "check the hardware",
    )


SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        code="undervoltage",
        find=lambda seen: [("power", Undervoltage())] if _flags(seen).undervoltage else [],
        facts=Undervoltage,
        fixed_subject="power",
        is_hidden=lambda seen, _: not _flags(seen).voltage_known,
        # A single dip, as when a disk spins up, is harmless.
        timing=Timing(hold_s=10.0, comes_and_goes=True, counts_during_boot=True),
        title="under-voltage on {node}",
        recovery="the voltage on {node} is normal again",
        impact="the machine may crash, and damage its SD card",
        remedy=lambda _: "replace the power supply or its cable",
    ),
    FaultSpec(
        code="thermal-throttling",
        find=_throttled,
        facts=Throttled,
        fixed_subject="temperature",
        is_hidden=lambda seen, _: not _flags(seen).heat_known,
        timing=_HOT._replace(notice_s=0.0),
        stage_of="high-temperature",
        title="heat slows down the CPU on {node}",
        recovery="{node} has cooled down",
        detail=lambda heat: f"it is throttled at {heat.celsius:.0f} °C" if heat.celsius else "",
        remedy=lambda _: "improve the cooling",
    ),
    FaultSpec(
        code="high-temperature",
        find=_too_hot,
        facts=HighReading,
        fixed_subject="temperature",
        is_hidden=lambda seen, _: seen.system is None or seen.system.temperature_c is None,
        threshold="temperature_c",
        timing=_HOT._replace(notice_s=_WARM_S),
        shorter_hold=lambda seen, _: _WARM_S if "temperature_c" in seen.limits else None,
        title="high temperature on {node}",
        recovery="{node} has cooled down",
        detail=lambda high: f"it is {high.value:.0f} °C (threshold {high.threshold:.0f} °C)",
        remedy=lambda _: "improve the cooling",
    ),
    *map(_sensor_spec, SENSORS),
)

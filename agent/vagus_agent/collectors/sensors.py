"""Reads the CPU temperature, the throttling and undervoltage flags, the Wi-Fi signal and `metrics.SENSORS`."""

from __future__ import annotations

import glob
import math
import re
from collections.abc import Callable
from typing import Final

from vagus_protocol.messages import Throttling
from vagus_protocol.metrics import SENSORS, Sensor

# Names of the thermal zones and hwmon chips that measure the CPU. Other sensors (disks, batteries, Wi-Fi) do not
# reflect load.
_X86_SENSORS: Final = ("x86_pkg", "coretemp", "k10temp", "zenpower")
_CPU_SENSORS: Final = ("cpu", "soc", *_X86_SENSORS)
# The temperature limit for x86 CPUs. The limit is high because these CPUs are designed to run at up to about 95 °C.
_X86_LIMIT_C: Final = 100.0
# Seconds between sensor reads. Reads are rare, because reading a drive's sensor may wake the drive. The controller's
# history would not keep more frequent samples anyway.
_READ_INTERVAL_S: Final = 10.0


class Sensors:
    """Reads temperature and power sensors from sysfs.

    `read_text` returns a file's content, or None if the file is missing or hangs.

    Older Raspberry Pi kernels expose the firmware's throttling flags in the file get_throttled. Kernels since 6.12.17
    (March 2025) lack this file, and only two other sources remain:

    - The voltage monitor's alarm shows undervoltage.
    - The cooling devices show that the kernel has lowered the CPU clock because of heat.

    The firmware also caps the CPU clock, a little later than the kernel does. Only older kernels show this cap.
    """

    def __init__(self, sys: str, read_text: Callable[[str], str | None]) -> None:
        self._sys = sys
        self._read_text = read_text
        self.temperature_files: tuple[str, ...] = ()
        self._cooler_files: tuple[str, ...] = ()
        self.limit_c: float | None = None
        self._flags_file = ""
        self._files: list[tuple[Sensor, str]] = []
        self._readings: dict[str, float] = {}
        self._read_at = -math.inf
        self._signal: float | None = None
        self._signal_at = -math.inf
        self._undervoltage_file = ""
        # Remember whether undervoltage or throttling has ever been seen. The firmware's own "since boot" bits are not
        # reliable, because the voltage monitor's driver clears the bits at every poll.
        self._undervoltage_seen = self._throttled_seen = False

    def discover(self) -> None:
        """Discover the sensor files. Call this periodically, because some devices appear after boot."""
        names = {
            zone: self._read_text(f"{zone}/type") or ""
            for zone in glob.glob(f"{self._sys}/class/thermal/thermal_zone*")
        }
        zones = [f"{zone}/temp" for zone, name in names.items() if name.startswith(_CPU_SENSORS)]
        self._undervoltage_file, files = "", []
        for chip in glob.glob(f"{self._sys}/class/hwmon/hwmon*"):
            name = names[chip] = (self._read_text(f"{chip}/name") or "").strip()
            for sensor in SENSORS:
                if sensor.source.chip == name:
                    files += [(sensor, file) for file in glob.glob(f"{chip}/{sensor.source.file}")]
            if name.startswith(_CPU_SENSORS):
                zones += glob.glob(f"{chip}/temp*_input")
            elif name == "rpi_volt":
                self._undervoltage_file = f"{chip}/in0_lcrit_alarm"
        self.temperature_files, self._files = tuple(sorted(zones)), files
        self.limit_c = _X86_LIMIT_C if any(name.startswith(_X86_SENSORS) for name in names.values()) else None
        self._cooler_files = tuple(
            f"{device}/cur_state"
            for device in glob.glob(f"{self._sys}/class/thermal/cooling_device*")
            if (self._read_text(f"{device}/type") or "").startswith(("cpufreq", "thermal-cpufreq"))
        )
        # The path is usually soc/soc:firmware. The wildcard is for the Pi 5, where a bus address follows "soc".
        self._flags_file = next(iter(glob.glob(f"{self._sys}/devices/platform/soc*/*firmware/get_throttled")), "")

    def temperature(self) -> float | None:
        """Return the highest CPU temperature in °C, or None if there is no sensor. sysfs reports millidegrees."""
        values = [
            value / 1000 for path in self.temperature_files if (value := parse_int(self._read_text(path))) is not None
        ]
        return max(values, default=None)

    def readings(self, now: float) -> dict[str, float]:
        """Return the value of each sensor in `metrics.SENSORS` that this machine has, keyed by the sensor's name."""
        if now - self._read_at >= _READ_INTERVAL_S:
            values: dict[str, float] = {}
            for sensor, file in self._files:
                if (value := parse_int(self._read_text(file))) is not None:
                    values[sensor.name] = max(value / sensor.source.per, values.get(sensor.name, -math.inf))
            self._readings, self._read_at = values, now
        return self._readings

    def wifi_signal(self, proc: str, interface: str, now: float) -> float | None:
        """Return the signal of a Wi-Fi interface in dBm. Each read asks the chip's firmware."""
        if now - self._signal_at >= _READ_INTERVAL_S - 1 or not interface:
            table = self._read_text(f"{proc}/net/wireless") if interface else None
            match = re.search(rf"\b{re.escape(interface)}: +\S+ +\S+ +(-\d+)", table or "")
            # Drivers show 0 or -256 while they have no measurement.
            self._signal, self._signal_at = int(match[1]) if match and int(match[1]) > -128 else None, now
        return self._signal

    def throttling(self) -> Throttling | None:
        """Return the throttling and undervoltage state, or None if this machine exposes neither."""
        flags = parse_int(self._read_text(self._flags_file), 16) if self._flags_file else None
        alarm = parse_int(self._read_text(self._undervoltage_file)) if self._undervoltage_file else None
        steps = [step for path in self._cooler_files if (step := parse_int(self._read_text(path))) is not None]
        if flags is None and alarm is None and not steps:
            return None
        # In the firmware's GET_THROTTLED value, bits 0-3 are the current flags and bits 16-19 are the same flags since
        # boot.
        bits = flags or 0
        cooled = any(steps)
        undervoltage, throttled = bool(bits & 1 << 0 or alarm), bool(bits & 1 << 2 or cooled)
        self._undervoltage_seen |= bool(undervoltage or bits & 1 << 16)
        self._throttled_seen |= bool(throttled or bits & 1 << 18)
        return Throttling(
            undervoltage=undervoltage,
            frequency_capped=bool(bits & 1 << 1 or cooled),
            throttled=throttled,
            soft_temp_limit=bool(bits & 1 << 3),
            undervoltage_since_boot=self._undervoltage_seen,
            throttled_since_boot=self._throttled_seen,
            heat_known=flags is not None or bool(steps),
            voltage_known=flags is not None or alarm is not None,
        )


def parse_int(text: str | None, base: int = 10) -> int | None:
    try:
        return int(text or "", base)
    except ValueError:
        return None

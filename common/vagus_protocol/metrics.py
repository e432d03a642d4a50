"""Declares every metric that vagus shows in a chart or compares with a threshold.

To add a hardware sensor, add one entry to `SENSORS`. The agent then reads the sensor. The sensor also appears in the
history, charts, Prometheus, Home Assistant, thresholds, the web page and vagusctl.

Never change a metric's name or its unit's `scale`, because the data in the history database depends on both.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, Final, NamedTuple, cast

from vagus_protocol.messages import Report, System


class Unit(NamedTuple):
    """The unit of a metric. The history database multiplies each value by `scale`, and stores the result as an integer.

    Only sensors use the fields after `scale`. `suffix`, such as "c", is appended to the settings key of the sensor's
    threshold. `long`, such as "celsius", is appended to the name of the Prometheus metric. `step` is the smallest
    change that is shown. `highest` is the largest threshold that can be set. `device_class` is the device class in Home
    Assistant.
    """

    symbol: str
    scale: int
    suffix: str = ""
    long: str = ""
    step: float = 1
    highest: float = 1e6
    device_class: str = ""


COUNT: Final = Unit("", 1)
PER_CORE: Final = Unit("", 100)
SHARE: Final = Unit("share", 1000)
CORES: Final = Unit("cores", 1000)
SECONDS: Final = Unit("s", 1_000_000)
BYTES_PER_S: Final = Unit("B/s", 1)
DBM: Final = Unit("dBm", 1)
CELSIUS: Final = Unit("°C", 10, "c", "celsius", highest=150, device_class="temperature")
RPM: Final = Unit("rpm", 1, "rpm", "rpm", step=100)


class Hwmon(NamedTuple):
    """Describes where to read a sensor under /sys/class/hwmon.

    The agent looks at every chip named `chip`, and reads the files that match the glob `file`. The sensor's value is
    the highest number in these files, divided by `per`.
    """

    chip: str
    file: str
    per: int = 1


class Sensor(NamedTuple):
    """A hardware sensor.

    If the value stays above the threshold for a minute, vagus raises a warning and suggests `remedy`. `threshold` is
    the default threshold, or None if there is no default.
    """

    name: str
    title: str
    unit: Unit
    source: Hwmon
    threshold: float | None = None
    remedy: str = ""

    @property
    def key(self) -> str:
        """Return the settings key of this sensor's threshold."""
        return f"{self.name}_{self.unit.suffix}"

    @property
    def state(self) -> str:
        """Return the name of the warning for a reading above the threshold, such as "high-nvme-temperature"."""
        return "high-" + self.name.replace("_", "-")

    def rounded(self, value: float) -> float:
        return round(round(value / self.unit.step) * self.unit.step, 6)

    def show(self, value: float) -> str:
        return f"{self.rounded(value):g} {self.unit.symbol}"


SENSORS: Final[tuple[Sensor, ...]] = (
    # temp1 is the drive's composite temperature. Consumer drives are rated for 70 °C, and throttle above it.
    Sensor("nvme_temperature", "NVMe temperature", CELSIUS, Hwmon("nvme", "temp1_input", 1000), 70, "cool the drive"),
    # The fan connector of a Raspberry Pi 5.
    Sensor("fan_speed", "Fan speed", RPM, Hwmon("pwmfan", "fan1_input")),
)


# --- metrics for history and Prometheus ------------------------------------------------------------------------------

# A metric's value: one number, or one number per mount, device, interface or process. None if the machine does not have
# the metric.
Value = float | Mapping[str, float] | None


class Metric(NamedTuple):
    """A metric that is stored in the history database.

    `source` is a function that extracts the value from a report; it is None for link metrics. `gauge` is the metric's
    name in Prometheus. The help text in Prometheus is `help`, or `title` if `help` is empty.
    """

    title: str
    unit: Unit
    source: Callable[[Report], Value] | None = None
    gauge: str = ""
    help: str = ""


def _system(read: Callable[[System], Value]) -> Callable[[Report], Value]:
    return lambda report: None if report.system is None else read(report.system)


def _field(path: str) -> Callable[[Report], Value]:
    """Return a function that reads the report field with this dotted path."""

    def read(report: Report) -> Value:
        value: Any = report
        for name in path.split("."):
            value = None if value is None else getattr(value, name)
        return cast("Value", value)

    return read


def _per_item(field: str, name: str, value: str) -> Callable[[Report], Value]:
    return _system(lambda system: dict(map(attrgetter(name, value), getattr(system, field))))


def _programs(system: System) -> Value:
    # The busiest come first, because the history keeps only the first few. A configured process has its own figure.
    return {process.name: process.cpu for process in (*system.busiest, *system.processes)}


def _cpu(system: System) -> Value:
    shares = [part for part in (system.cpu_user, system.cpu_system) if part is not None]
    return min(sum(shares), 1.0) if shares else None


def memory_used(system: System) -> float | None:
    """Return the share of memory that is not available to programs."""
    total, available = system.memory_bytes, system.memory_available_bytes
    return max(1.0 - available / total, 0.0) if total and available is not None else None


def _swap(system: System) -> Value:
    total, used = system.swap_bytes, system.swap_used_bytes
    return min(used / total, 1.0) if total and used is not None else None


def _throttled(system: System) -> Value:
    flags = system.throttling
    return flags.throttled or flags.frequency_capped or flags.soft_temp_limit if flags and flags.heat_known else None


def _undervoltage(system: System) -> Value:
    return system.throttling.undervoltage if system.throttling and system.throttling.voltage_known else None


def _is_etcd_leader(report: Report) -> Value:
    etcd = report.etcd
    return etcd.leader_id == etcd.member_id if etcd and etcd.leader_id and etcd.member_id else None


def _sensor_metric(sensor: Sensor) -> Metric:
    source = _system(lambda system: system.sensors.get(sensor.name))
    return Metric(sensor.title, sensor.unit, source, f"vagus_node_{sensor.name}_{sensor.unit.long}")


METRICS: Final = {
    "load": Metric("Load average over 1 minute, per core", PER_CORE, _system(lambda each: each.load1 / each.cores)),
    "runnable": Metric("Tasks running or waiting for a core", COUNT, _field("system.runnable")),
    "psi_cpu": Metric(
        "CPU pressure (PSI some, 10 s)", SHARE, _field("system.psi_cpu.some"), "vagus_node_psi_cpu_ratio"
    ),
    "psi_io": Metric("I/O pressure (PSI some, 10 s)", SHARE, _field("system.psi_io.some"), "vagus_node_psi_io_ratio"),
    "psi_memory": Metric(
        "Memory pressure (PSI some, 10 s)", SHARE, _field("system.psi_memory.some"), "vagus_node_psi_memory_ratio"
    ),
    "cpu": Metric("CPU usage (user and system) of all cores", SHARE, _system(_cpu), "vagus_node_cpu_ratio"),
    "iowait": Metric("I/O wait", SHARE, _field("system.cpu_iowait"), "vagus_node_iowait_ratio"),
    "steal": Metric(
        "CPU time taken by the hypervisor",
        SHARE,
        _field("system.cpu_steal"),
        "vagus_node_steal_ratio",
        "CPU time taken by the hypervisor (steal)",
    ),
    "memory_used": Metric("Memory in use", SHARE, _system(memory_used)),
    "swap_used": Metric("Swap in use", SHARE, _system(_swap)),
    "conntrack_used": Metric(
        "Usage of the conntrack table", SHARE, _field("system.conntrack_used"), "vagus_node_conntrack_used_ratio"
    ),
    "temperature": Metric("CPU temperature", CELSIUS, _field("system.temperature_c"), "vagus_node_temperature_celsius"),
    "throttled": Metric(
        "Time throttled by the firmware",
        SHARE,
        _system(_throttled),
        "vagus_node_throttled",
        "1 while the Raspberry Pi firmware throttles the CPU",
    ),
    "undervoltage": Metric(
        "Time with under-voltage",
        SHARE,
        _system(_undervoltage),
        "vagus_node_undervoltage",
        "1 while the Raspberry Pi firmware reports under-voltage",
    ),
    "wifi_signal": Metric("Wi-Fi signal", DBM, _field("system.wifi_signal_dbm"), "vagus_node_wifi_signal_dbm"),
    **{sensor.name: _sensor_metric(sensor) for sensor in SENSORS},
    "agent_lag": Metric(
        "Largest delay of the agent's event loop in a report interval",
        SECONDS,
        _field("lag_s"),
        "vagus_node_agent_lag_seconds",
    ),
    "etcd_term": Metric(
        "Raft term, which grows with each election: highest minus lowest is the number of elections",
        COUNT,
        _field("etcd.term"),
        "vagus_node_etcd_term",
        "Raft term of the member",
    ),
    "etcd_leads": Metric(
        "Time as etcd leader",
        SHARE,
        _is_etcd_leader,
        "vagus_node_etcd_leads",
        "1 while the node's etcd member is the leader",
    ),
    "etcd_read": Metric(
        "Latency of a linearizable read", SECONDS, _field("etcd.read_s"), "vagus_node_etcd_read_seconds"
    ),
    "disk_used": Metric("Usage of each file system", SHARE, _per_item("disks", "mount", "used")),
    "disk_busy": Metric("Utilisation of each disk", SHARE, _per_item("disk_io", "device", "busy")),
    "net_received": Metric(
        "Received by each physical interface and each path",
        BYTES_PER_S,
        _per_item("net_io", "interface", "received_bps"),
    ),
    "net_sent": Metric(
        "Sent by each physical interface and each path", BYTES_PER_S, _per_item("net_io", "interface", "sent_bps")
    ),
    "process": Metric("CPU usage of each configured process, and under load of the busiest", CORES, _system(_programs)),
    # These metrics have one series per link, labelled PEER:PATH.
    "rtt": Metric("Round-trip time", SECONDS),
    "jitter": Metric("Jitter", SECONDS),
    "loss": Metric("Loss over 10 s", SHARE),
    # These metrics have one series per peer.
    "direct": Metric("Time that traffic used the first path, with a direct connection", SHARE),
    "relayed": Metric("Time that traffic used the first path, through a relay", SHARE),
    "backup": Metric("Time that traffic used a backup network", SHARE),
}


# --- thresholds that an operator can set -----------------------------------------------------------------------------


class Limit(NamedTuple):
    """Describes one key of the `[[thresholds]]` settings. The key accepts values from `lowest` to `highest`.

    `name` is used for the vagusctl option and for table columns. Users enter and see values in the unit `symbol`. The
    value that users see is the stored value multiplied by `factor`. `units` maps each other unit that users may enter
    to its size, as a multiple of `symbol`.
    """

    key: str
    name: str
    title: str
    lowest: float
    highest: float
    symbol: str = ""
    factor: int = 1
    units: Mapping[str, int] = {}
    default: float | None = None


def _sensor_limit(sensor: Sensor) -> Limit:
    unit, name = sensor.unit, sensor.name.replace("_", " ")
    return Limit(
        sensor.key, name, sensor.title, unit.step, unit.highest, unit.symbol, 1, {unit.suffix: 1}, sensor.threshold
    )


# The default threshold for memory. The kernel's caches do not count as used.
MEMORY_USED: Final = 0.95
LIMITS: Final = (
    Limit("load_per_core", "load", "Load above usual, tasks per core", 0.01, 1000),
    Limit("disk_used", "disk", "Disk in use", 0.01, 1, "%", 100),
    Limit("memory_used", "memory", "Memory in use", 0.01, 1, "%", 100, default=MEMORY_USED),
    Limit("temperature_c", "temperature", "CPU temperature", 1, 150, "°C", units={"c": 1, "°": 1}),
    *map(_sensor_limit, SENSORS),
    Limit("link_loss", "loss", "Packet loss of links", 0.001, 1, "%", 100),
    Limit("link_rtt_s", "round trip", "Round trip of links", 0.001, 60, "ms", 1000, {"s": 1000}),
    Limit("update_age_days", "updates", "Age of pending updates", 1, 3650, "days", units={"d": 1, "day": 1}),
)

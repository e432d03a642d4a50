"""Data types for problems with a node's hardware or operating system."""

from __future__ import annotations

from enum import StrEnum
from typing import Final, NamedTuple

from vagus_protocol.messages import DegradedRaid, RefusedClaim, Unread, Unwritten
from vagus_protocol.metrics import Sensor

# The state of a machine whose last fault has just ended because of a rule, and not because it was repaired.
IGNORED: Final = "ignored"


class Undervoltage(NamedTuple):
    pass


class Throttled(NamedTuple):
    celsius: float | None


class HighTemperature(NamedTuple):
    celsius: float
    threshold: float


class HighSensor(NamedTuple):
    sensor: Sensor
    value: float
    threshold: float


class FullDisk(NamedTuple):
    mount: str
    used: float
    threshold: float


class LowMemory(NamedTuple):
    used: float
    available_bytes: int
    threshold: float


class OutOfMemory(NamedTuple):
    """OOM kills on a node. `victims` are the programs and services that stopped at about the same time."""

    kills: int
    victims: tuple[str, ...]


class Stalled(NamedTuple):
    """Repeated brief delays of the node's packets to `peers`. `wifi` is its Wi-Fi interface, or "" if it has none."""

    peers: tuple[str, ...]
    longest_s: float
    wifi: str


class FalseClaim(NamedTuple):
    """An address or a network that the node may not use. `refused_by` names the nodes, or "" for the controller."""

    claim: RefusedClaim
    refused_by: tuple[str, ...]


class HealthCode(StrEnum):
    """The faults that the owner can ignore. A fault that can cause others comes before them."""

    FULL_DISK = "full-disk"
    READ_ONLY = "read-only-disk"
    MISSING_MOUNT = "missing-mount"
    DISK_ERRORS = "disk-errors"
    DEGRADED_RAID = "degraded-raid"
    LOW_SPACE = "low-disk-space"
    CONNTRACK = "full-conntrack-table"
    DNS = "dns-failure"
    FAILED_SERVICE = "failed-service"
    FAILING_CHECK = "failing-check"
    API_SERVER = "kubernetes-api-failure"
    PRESSURE = "kubernetes-pressure"
    CPU = "busy-cpu"
    CLOCK = "wrong-clock"
    COORDINATION = "no-coordination-server"
    UNKNOWN_SERVICE = "unknown-service-state"


class LowSpace(NamedTuple):
    mount: str
    used: float
    free_bytes: int
    full_in_s: float | None = None


class LowInodes(NamedTuple):
    mount: str
    used: float


class ReadOnlyDisk(NamedTuple):
    mount: str


class DiskErrors(NamedTuple):
    """`errors` is None if the file system cannot be read at all."""

    mount: str
    errors: int | None


class MissingMount(NamedTuple):
    mount: str


class FailedUnit(NamedTuple):
    name: str


class RestartingUnit(NamedTuple):
    name: str


class StoppedUnit(NamedTuple):
    name: str


class UnknownUnit(NamedTuple):
    name: str


class FailingCheck(NamedTuple):
    """`source` is the node that runs the check."""

    name: str
    source: str
    reason: str


class BusyCpu(NamedTuple):
    busy_s: float
    process: str


class FullConntrack(NamedTuple):
    used: float


class WrongClock(NamedTuple):
    ahead_s: float


class DnsFailure(NamedTuple):
    nodes: tuple[str, ...]
    # Whether tailscaled, which usually is the name server, does not answer either.
    tailscaled_silent: bool


class NoCoordination(NamedTuple):
    nodes: tuple[str, ...]


class NodePressure(NamedTuple):
    conditions: tuple[str, ...]


class ApiServerDown(NamedTuple):
    error: str
    nodes: tuple[str, ...]


DiskProblem = LowSpace | LowInodes | ReadOnlyDisk | DiskErrors | MissingMount | DegradedRaid
ServiceProblem = FailedUnit | RestartingUnit | StoppedUnit | UnknownUnit | FailingCheck
SystemProblem = BusyCpu | FullConntrack | WrongClock | DnsFailure | NoCoordination | NodePressure | ApiServerDown
HealthProblem = DiskProblem | ServiceProblem | SystemProblem
MachineProblem = (
    HealthProblem
    | Unwritten
    | Unread
    | Undervoltage
    | Throttled
    | HighTemperature
    | HighSensor
    | FullDisk
    | LowMemory
    | OutOfMemory
    | Stalled
    | FalseClaim
)

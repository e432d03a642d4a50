"""Data types for problems with a node's hardware or operating system."""

from __future__ import annotations

from typing import NamedTuple

from vagus_protocol.messages import RefusedClaim, Unread, Unwritten
from vagus_protocol.metrics import Sensor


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


MachineProblem = (
    Unwritten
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

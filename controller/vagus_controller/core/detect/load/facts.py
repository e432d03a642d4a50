"""Data types for the causes of a load spike."""

from __future__ import annotations

from typing import Literal, NamedTuple

from vagus_protocol.messages import DiskIo, Link

SpikeKind = Literal["undervoltage", "throttled", "memory", "io", "blocked", "steal", "retransmits", "process", "cpu"]


class SpikeCause(NamedTuple):
    """One cause of a load spike.

    Depending on `kind`, `value` is a temperature in °C, the fraction of memory left, the number of blocked tasks, the
    fraction of CPU steal, retransmitted segments per second, or the number of watched processes. `processes` names the
    processes that use the most CPU, and `cores` gives their usage while they are still busy. `stuck` is true if the
    disk completes no requests.
    """

    kind: SpikeKind
    value: float | None = None
    processes: tuple[str, ...] = ()
    cores: tuple[float, ...] = ()
    disk: DiskIo | None = None
    stuck: bool = False
    link: Link | None = None

"""Data types for the causes of a load spike."""

from __future__ import annotations

from typing import Literal, NamedTuple

from vagus_protocol.messages import DiskIo, Link

SpikeKind = Literal["undervoltage", "throttled", "memory", "io", "blocked", "steal", "retransmits", "process", "cpu"]


class SpikeCause(NamedTuple):
    """One cause of a load spike.

    The meaning of `value` depends on `kind`:

    - "throttled": the temperature in °C.
    - "memory": the fraction of memory that is still available.
    - "blocked": the number of blocked tasks.
    - "steal": the fraction of CPU time that the hypervisor takes away.
    - "retransmits": the number of TCP segments resent per second.
    - "cpu": the number of processes that the agent watches.

    `processes` names the processes that use the most CPU. `cores` holds the number of cores that each process uses, and
    is empty once the processes are no longer busy. `stuck` is True if `disk` completes no requests.
    """

    kind: SpikeKind
    value: float | None = None
    processes: tuple[str, ...] = ()
    cores: tuple[float, ...] = ()
    disk: DiskIo | None = None
    stuck: bool = False
    link: Link | None = None

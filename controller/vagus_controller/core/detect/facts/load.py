"""What a load spike comes of."""

from __future__ import annotations

from typing import Literal, NamedTuple

from vagus_protocol.messages import DiskIo, Link

Kind = Literal["undervoltage", "throttled", "memory", "io", "blocked", "steal", "retransmits", "process", "cpu"]


class Finding(NamedTuple):
    """`value`, by kind: °C, share of memory left, blocked tasks, share of steal, segments a second, watched processes.
    `takers`: the processes that take the CPU; `cores`: how much each, while they still do. `stuck`: the disk completes
    no request."""

    kind: Kind
    value: float | None = None
    takers: tuple[str, ...] = ()
    cores: tuple[float, ...] = ()
    disk: DiskIo | None = None
    stuck: bool = False
    link: Link | None = None

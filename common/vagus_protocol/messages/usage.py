"""The parts of a report that say what a node's workloads use, and what a controller has missed."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct

from vagus_protocol.messages.base import Message, Seconds, Text

# A node reports at most this many workloads. The others count only towards its total.
MAX_USAGE_ROWS: Final = 100
MAX_USAGE_NAME: Final = 120
# A measurement covers at most this many seconds. A longer one shows that the agent was frozen.
MAX_SPAN_S: Final = 1500.0
MAX_LATE_CHANGES: Final = 40

_Amount = Annotated[int, Meta(ge=0, le=2**48)]
_Span = Annotated[float, Meta(ge=0, le=MAX_SPAN_S)]


class UsageRow(Struct, frozen=True, array_like=True, gc=False):
    """What one workload has used, encoded as an array. `workloads.py` explains the names.

    `cpu` is in cores. `card_bps` is the part of `written_bps` that went to the SD card, on a node with other disks too.
    """

    name: Annotated[str, Meta(max_length=MAX_USAGE_NAME)]
    cpu: Annotated[float, Meta(ge=0, le=1e5)] | None = None
    memory_bytes: _Amount | None = None
    written_bps: _Amount | None = None
    card_bps: _Amount | None = None


class MemoryGrowth(Message, frozen=True, kw_only=True):
    """The workload that has caused the latest rise of the node's memory. `has_ended` is true if it has shrunk since."""

    name: Text
    by_bytes: _Amount
    to_bytes: _Amount
    within_s: Seconds
    has_ended: bool = False


class Usage(Message, frozen=True, kw_only=True):
    """The mean rates over the `span_s` seconds that ended `age_s` seconds ago, and the memory at that end."""

    age_s: Seconds = 0.0
    span_s: _Span
    total: UsageRow
    workloads: Annotated[tuple[UsageRow, ...], Meta(max_length=MAX_USAGE_ROWS)] = ()
    growth: MemoryGrowth | None = None


class LateChange(Message, frozen=True, kw_only=True):
    """A unit or a workload has got the `WorkloadState` `state`.

    With `lasted_s`, that state has ended instead. It is 0 if the agent has not seen the start.
    """

    age_s: Seconds
    name: Text
    state: Text
    lasted_s: Seconds | None = None


class LateSample(Message, frozen=True, kw_only=True):
    """The means of the values in `chart_values.py` over the `span_s` seconds that ended `age_s` seconds ago."""

    age_s: Seconds
    span_s: _Span
    values: Annotated[dict[Text, Annotated[int, Meta(gt=-(2**31), lt=2**31)]], Meta(max_length=2000)]
    changes: Annotated[tuple[LateChange, ...], Meta(max_length=MAX_LATE_CHANGES)] = ()


class LateSamples(Message, frozen=True, kw_only=True):
    samples: Annotated[tuple[LateSample, ...], Meta(max_length=16)] = ()
    usage: Annotated[tuple[Usage, ...], Meta(max_length=64)] = ()


class LateBatch(Message, frozen=True, kw_only=True):
    """`LateSamples` as a zlib stream. The ages in them count from a moment that was `age_s` seconds ago."""

    age_s: Seconds
    zlib: bytes

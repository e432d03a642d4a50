"""The faults of memory, and of a machine that is stuck waiting for memory or a disk."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from vagus_faults.observation import Observation
from vagus_faults.oom import SERVICE
from vagus_faults.spec import AT_ONCE, THRASHING_LOAD, WARM_UP_S, WHILE_REPORTED, FaultSpec, Timing, always
from vagus_protocol.durations import seconds
from vagus_protocol.health import are_disks_idle
from vagus_protocol.messages import MemoryGrowth
from vagus_protocol.metrics import MEMORY_USED, memory_used
from vagus_protocol.phrases import join_limited, size
from vagus_protocol.workloads import kind_and_name

OUT_OF_MEMORY: Final = "out-of-memory"
# Once memory is low, its used share must fall this far below the threshold to end the fault.
_CLEAR_MARGIN: Final = 0.02
# An alert names the largest workload if it has this share of the memory in use.
_LARGE_SHARE: Final = 0.2


class LowMemory(NamedTuple):
    used: float
    available_bytes: int
    threshold: float


class OutOfMemory(NamedTuple):
    """OOM kills on a node. `victims` are the programs and services that stopped at about the same time."""

    kills: int
    victims: tuple[str, ...]


class Thrashing(NamedTuple):
    lasted_s: float
    available_bytes: int | None


class SlowDisk(NamedTuple):
    lasted_s: float
    device: str


def _thrashing(seen: Observation) -> Iterator[tuple[str, Thrashing]]:
    if seen.system is not None and (lasted_s := seen.around.stalls.get("memory")):
        yield "io", Thrashing(lasted_s, seen.system.memory_available_bytes)


def _slow_disk(seen: Observation) -> Iterator[tuple[str, SlowDisk]]:
    if seen.system is not None and (lasted_s := seen.around.stalls.get("io")):
        disk = max(seen.system.disk_io, key=lambda each: each.busy or 0.0, default=None)
        yield (
            "io",
            SlowDisk(
                lasted_s, disk.device if disk is not None and disk.busy and not are_disks_idle(seen.system) else ""
            ),
        )


def _may_be_stuck(seen: Observation, _subject: str) -> bool:
    """A controller that has crashed may have lost the evidence of a stall."""
    return seen.system is None or "memory" in seen.around.stalls or "io" in seen.around.stalls


def _describe_thrashing(memory: Thrashing) -> str:
    available = "" if memory.available_bytes is None else f", with {memory.available_bytes >> 20} MiB available"
    return f"it has been swapping or rereading its programs for {seconds(memory.lasted_s)}{available}"


def _low(seen: Observation) -> Iterator[tuple[str, LowMemory]]:
    if seen.system is None or (used := memory_used(seen.system)) is None:
        return
    threshold, shortage = seen.limits.get("memory_used", MEMORY_USED), seen.faults.get(("low-memory", "memory"))
    if seen.around.spike_reports_thrashing and shortage is None and "memory_used" not in seen.limits:
        return
    if used >= threshold:
        yield "memory", LowMemory(used, seen.system.memory_available_bytes or 0, threshold)
    elif isinstance(shortage, LowMemory) and used >= threshold - _CLEAR_MARGIN:
        # Keep the figures that were above the threshold.
        yield "memory", shortage


def _killed(seen: Observation) -> Iterator[tuple[str, OutOfMemory]]:
    if (oom := seen.trends.oom).is_recent(seen.now):
        yield "oom", OutOfMemory(oom.kills, tuple(sorted(oom.victims)))


def _describe_kills(oom: OutOfMemory) -> str:
    killed = f"the kernel killed {'1 process' if oom.kills == 1 else f'{oom.kills} processes'} (OOM)"
    victims = join_limited(name.replace(SERVICE, "service ", 1) for name in oom.victims)
    return f"{killed}, which is probably why {victims} stopped" if victims else killed


def _named(workload: str) -> str:
    kind, name = kind_and_name(workload)
    return f"The login sessions of {name}" if kind == "session" else f"The {kind} {name.removesuffix('.service')}"


def _growth(growth: MemoryGrowth) -> str:
    return (
        f"{_named(growth.name)} grew by {size(growth.by_bytes)} in {seconds(growth.within_s)}, "
        f"to {size(growth.to_bytes)}"
    )


def _name_the_user(seen: Observation, _subject: str) -> str:
    """Name the workload that has grown, and the largest one if that is another."""
    if (usage := seen.report.usage) is None:
        return ""
    grown = usage.growth if usage.growth is not None and not usage.growth.has_ended else None
    sentences = [_growth(grown)] if grown is not None else []
    memory, name = max(((row.memory_bytes or 0, row.name) for row in usage.workloads), default=(0, ""))
    # The rest, such as a full tmpfs, can be the real cause.
    if memory > (usage.total.memory_bytes or 0) * _LARGE_SHARE and (grown is None or grown.name != name):
        sentences.append(f"{_named(name)} had the most memory, {size(memory)}")
    return ". ".join(sentences)


def _name_the_victim(seen: Observation, _subject: str) -> str:
    growth = seen.report.usage and seen.report.usage.growth
    return f"{_growth(growth)}, and has shrunk since" if growth and growth.has_ended else ""


SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        code=OUT_OF_MEMORY,
        find=_killed,
        facts=OutOfMemory,
        fixed_subject="oom",
        # After a gap in the count of kills, the time of the last kill is unknown.
        is_hidden=lambda seen, _: seen.trends.kills_counted_s < WARM_UP_S,
        timing=WHILE_REPORTED,
        title="out of memory on {node}",
        recovery="no more processes were killed on {node}",
        detail=_describe_kills,
        remedy=lambda oom: (
            "run `sudo journalctl -k -g oom --no-pager` to see what was killed, and free memory or raise its limit"
            + (". Make sure that it came back" if oom.victims else "")
        ),
        more_remedy=_name_the_victim,
        blocks_upgrade=True,
    ),
    FaultSpec(
        code="low-memory",
        find=_low,
        facts=LowMemory,
        fixed_subject="memory",
        is_hidden=lambda seen, _: seen.system is None or memory_used(seen.system) is None,
        threshold="memory_used",
        timing=Timing(hold_s=30.0, counts_during_boot=True),
        title="low memory on {node}",
        recovery="{node} has enough memory again",
        detail=lambda memory: (
            f"its use reached {memory.used:.0%}, with {memory.available_bytes / 2**20:.0f} MiB available "
            f"(threshold {memory.threshold:.0%})"
        ),
        impact="the kernel may soon kill a process",
        remedy=lambda _: "run `top -o %MEM`, and stop or move a workload",
        more_remedy=_name_the_user,
        explains=dict.fromkeys(("io-stall", THRASHING_LOAD), always),
    ),
    FaultSpec(
        code="io-stall",
        find=_thrashing,
        facts=Thrashing,
        earlier_s=lambda _seen, _subject, stall: stall.lasted_s,
        fixed_subject="io",
        is_hidden=_may_be_stuck,
        # This row and the next need no hold time, because `load/stall.py` reports only stalls that have lasted.
        timing=AT_ONCE,
        title="{node} is stuck waiting for memory",
        recovery="{node} is no longer stuck",
        detail=_describe_thrashing,
        impact="everything on it is slow",
        remedy=lambda _: "run `top -o %MEM`, and stop or move a workload",
        more_remedy=_name_the_user,
        explains={"low-memory": always},
    ),
    FaultSpec(
        code="io-stall",
        find=_slow_disk,
        facts=SlowDisk,
        earlier_s=lambda _seen, _subject, stall: stall.lasted_s,
        fixed_subject="io",
        is_hidden=_may_be_stuck,
        timing=AT_ONCE,
        title="{node} is stuck waiting for a disk",
        recovery="{node} is no longer stuck",
        detail=lambda disk: f"it has mostly waited for {disk.device or 'I/O'} for {seconds(disk.lasted_s)}",
        remedy=lambda _: "run `ps -eo state,pid,comm | grep ^D` to see what waits, and `sudo dmesg` for disk errors",
        can_be_harmless=True,
    ),
)

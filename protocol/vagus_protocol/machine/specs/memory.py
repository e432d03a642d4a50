"""The faults of memory, and of a machine that is stuck waiting for memory or a disk."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from vagus_protocol.durations import seconds
from vagus_protocol.health import are_disks_idle
from vagus_protocol.machine.observation import Observation
from vagus_protocol.machine.oom import SERVICE
from vagus_protocol.machine.spec import AT_ONCE, THRASHING_LOAD, WARM_UP_S, WHILE_REPORTED, FaultSpec, Timing, always
from vagus_protocol.metrics import MEMORY_USED, memory_used
from vagus_protocol.phrases import join_limited

OUT_OF_MEMORY: Final = "out-of-memory"
# Once memory is low, its used share must fall this far below the threshold to end the fault.
_CLEAR_MARGIN: Final = 0.02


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
            + ". Make sure that it came back" * bool(oom.victims)
        ),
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

"""Text for the reason and evidence of a node's load verdict."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from vagus_controller.core.detect.load.facts import SpikeCause
from vagus_controller.models.labels import node_label
from vagus_controller.models.phrases import count, join_and, limit_lines, path_label
from vagus_protocol.durations import duration
from vagus_protocol.messages import DiskIo, Link, Relay, System

UNKNOWN: Final = {"stopped": "its agent was stopped", "no-figures": "its reports contain no system metrics"}


def normal(level: float, usual: float) -> str:
    return f"{level:.1f} tasks per core, usually {usual:.1f}"


def spike(level: float, usual: float, cores: int, causes: Iterable[SpikeCause]) -> str:
    # Avoid the word "load": the load average is shown next to this text, and lags a minute behind.
    normally = f"{usual * cores:.0f}" if usual * cores >= 1 else "at most 1"
    tasks = f"{level * cores:.0f} tasks are running or waiting (normally {normally})"
    return f"{tasks}, and the node has {count(cores, 'core')}. Likely cause: {join_and(map(describe, causes))}"


def subsiding(level: float, cores: int, causes: Iterable[SpikeCause]) -> str:
    """Describe a spike whose load has dropped, but not yet for long enough to end it."""
    left = f"{count(round(level * cores), 'task')} left on {count(cores, 'core')}"
    cause = join_and(describe(each._replace(cores=())) for each in causes)
    return f"the spike is ending, with {left}" + (f". Likely cause: {cause}" if cause else "")


def describe(cause: SpikeCause) -> str:
    """Name a cause in a noun phrase."""
    value = cause.value
    match cause.kind:
        case "undervoltage":
            return "under-voltage from a weak power supply or cable"
        case "throttled":
            return "CPU throttling" + ("" if value is None else f" at {value:.0f} °C")
        case "memory":
            return "memory pressure" + ("" if value is None else f" ({value:.0%} available)")
        case "io":
            return f"disk I/O{_disk(cause)}"
        case "blocked":
            return f"an unresponsive network file system or driver ({value:.0f} tasks are blocked, but no disk is busy)"
        case "steal":
            return f"CPU steal (the host takes {value:.0%} of the CPU)"
        case "retransmits":
            link = f", while {_link(cause.link)}" if cause.link else ""
            return f"TCP retransmissions ({value:.0f} segments per second){link}"
        case "process":
            if not cause.cores:
                return f"earlier CPU use by {join_and(cause.processes)}"
            shares = zip(cause.processes, cause.cores, strict=True)
            return "CPU use by " + join_and(f"{name} ({cores:.1f} cores)" for name, cores in shares)
        case "cpu":
            return "CPU use by processes that vagus does not monitor" if value else "heavy CPU use"


def remedy(node: str, cause: SpikeCause, stalled: Sequence[DiskIo]) -> str:
    """Return advice for a spike whose tasks only wait, or "" if less work would end it."""
    node = node_label(node)
    match cause.kind:
        case "io" if stalled:
            return f"run `sudo dmesg` on {node}, because disk {stalled[0].device} stalls and may be failing"
        case "blocked":
            return f"check the server of any network mount. On {node}, `sudo dmesg` may show what does not respond"
        case "memory":
            return f"on {node}, run `top -o %MEM`, and stop or move a workload"
    return ""


def evidence(system: System, impaired: Iterable[Link]) -> tuple[str, ...]:
    lines = []
    if system.cpu_iowait is not None:
        lines.append(f"I/O wait {system.cpu_iowait:.0%} of CPU time")
    for name, pressure in (("cpu", system.psi_cpu), ("io", system.psi_io), ("memory", system.psi_memory)):
        if pressure is not None:
            lines.append(f"pressure on {name}: {pressure.some:.0%} of the last 10 s")
    if system.blocked:
        lines.append(f"{system.blocked} tasks blocked on I/O")
    return limit_lines([*lines, *map(_link, impaired)])


def _disk(cause: SpikeCause) -> str:
    disk = cause.disk
    if disk is None or not disk.busy:
        return ""
    latency = "" if disk.await_s is None else f", a request takes {duration(disk.await_s)}"
    return f" ({disk.device} is {disk.busy:.0%} busy{' and completes no requests' if cause.stuck else latency})"


def _link(link: Link) -> str:
    state = f"relayed ({link.relay})" if link.relay in (Relay.DERP, Relay.PEER_RELAY) else link.state.value
    return f"the link to {node_label(link.peer)} over {path_label(link.path)} is {state}"

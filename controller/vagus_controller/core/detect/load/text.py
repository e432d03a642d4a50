"""Text for the reason and evidence of a node's load verdict."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_controller.core.detect.load.facts import SpikeCause
from vagus_controller.models.durations import duration, seconds
from vagus_controller.models.phrases import count, limit_lines
from vagus_protocol.messages import Link, Relay, System

UNKNOWN: Final = {"stopped": "its agent was stopped", "no-figures": "its reports contain no system metrics"}


def normal(level: float, usual: float) -> str:
    return f"{level:.1f} tasks per core, usually {usual:.1f}"


def spike(level: float, usual: float, cores: int, lasted_s: float, causes: Iterable[SpikeCause]) -> str:
    # Avoid the word "load": the load average is shown next to this text, and lags a minute behind.
    load = f"{level * cores:.0f} tasks running or waiting on {count(cores, 'core')} (usually {usual * cores:.1f})"
    return f"{load} for {seconds(lasted_s)}: {'; '.join(map(describe, causes))}"


def describe(cause: SpikeCause) -> str:
    value = cause.value
    match cause.kind:
        case "undervoltage":
            return "under-voltage: the power supply or its cable is too weak"
        case "throttled":
            return "the CPU is throttled" + ("" if value is None else f" at {value:.0f} °C")
        case "memory":
            return "memory pressure" + ("" if value is None else f", {value:.0%} available")
        case "io":
            return f"I/O{_disk(cause)}"
        case "blocked":
            suspect = "an unresponsive network file system or driver"
            return f"I/O that no local disk explains: {value:.0f} tasks are blocked ({suspect})"
        case "steal":
            return f"the host takes {value:.0%} of the CPU (steal)"
        case "retransmits":
            return f"TCP retransmits {value:.0f} segments per second" + (f", {_link(cause.link)}" if cause.link else "")
        case "process":
            if not cause.cores:
                return f"CPU, initially from {' and '.join(cause.processes)}"
            shares = zip(cause.processes, cause.cores, strict=True)
            return "CPU, " + ", ".join(f"{name} uses {cores:.1f} cores" for name, cores in shares)
        case "cpu":
            return "CPU, from unmonitored processes" if value else "CPU"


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
    return f", {disk.device} is {disk.busy:.0%} busy{' and completes no requests' if cause.stuck else latency}"


def _link(link: Link) -> str:
    state = f"relayed ({link.relay})" if link.relay in (Relay.DERP, Relay.PEER_RELAY) else link.state.value
    return f"the link to {link.peer} over {link.path} is {state}"

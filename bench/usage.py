"""Reads what a process and a lab host have used so far: CPU time, wake-ups, memory and traffic."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import psutil

from vagus_agent.config import ProbeConfig
from vagus_controller.joining.settings import INTERFACE as BACKUP
from vagus_lab.harness.hosts import LabHost
from vagus_lab.harness.services import MQTT_TLS_PORT
from vagus_protocol.upgrades import DEFAULT_PORT as UPGRADE_PORT

DAY_S: Final = 86400.0
_OVERLAY: Final = "tailscale0"
_ETHERNET_BYTES: Final = 14
# WireGuard's overhead per packet: 20 bytes for IPv4, 8 for UDP, 32 for WireGuard, and 8 of padding on average.
_TUNNEL_BYTES: Final = 68


class Usage(NamedTuple):
    """A process's totals since it started. `wakeups` maps each running thread to its voluntary context switches."""

    at: float
    cpu_s: float
    wakeups: dict[str, int]
    resident_mb: float
    private_mb: float


def read_usage(pid: int) -> Usage:
    process = Path(f"/proc/{pid}")
    wakeups = {}
    for thread in (process / "task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            wakeups[thread.name] = _read_number(thread / "status", "voluntary_ctxt_switches")
    child_ticks = sum(map(int, (process / "stat").read_text().rpartition(")")[2].split()[13:15]))
    # This is the ID of the process's CPU clock, as from clock_getcpuclockid(3). It includes threads that have ended.
    cpu_clock = ~pid << 3 | 2
    return Usage(
        at=time.monotonic(),
        cpu_s=time.clock_gettime(cpu_clock) + child_ticks / os.sysconf("SC_CLK_TCK"),
        wakeups=wakeups,
        resident_mb=_read_number(process / "smaps_rollup", "Rss") / 1024,
        private_mb=_read_number(process / "smaps_rollup", "Anonymous") / 1024,
    )


def cost(before: Usage, after: Usage) -> dict[str, float]:
    """Return the rates between two readings, and the memory at the second."""
    seconds = after.at - before.at
    wakeups = sum(count - before.wakeups.get(thread, 0) for thread, count in after.wakeups.items())
    return {
        "cpu_percent": 100 * (after.cpu_s - before.cpu_s) / seconds,
        "wakeups_per_s": wakeups / seconds,
        "resident_mb": after.resident_mb,
        "private_mb": after.private_mb,
    }


def read_cgroup_usage(cgroup: Path) -> Usage:
    """Return the totals of a cgroup and its children. The CPU time includes processes that have ended."""
    processes = []
    for folder, _, _ in os.walk(cgroup):
        with suppress(OSError):
            for pid in Path(folder, "cgroup.procs").read_text().split():
                # A process that is exiting has no memory figures.
                with suppress(OSError, StopIteration):
                    processes.append(read_usage(int(pid)))
    stat = dict(line.split() for line in (cgroup / "cpu.stat").read_text().splitlines())
    return Usage(
        at=time.monotonic(),
        cpu_s=int(stat["usage_usec"]) / 1e6,
        wakeups={thread: count for process in processes for thread, count in process.wakeups.items()},
        resident_mb=sum(process.resident_mb for process in processes),
        private_mb=sum(process.private_mb for process in processes),
    )


def backup_daemon(host: LabHost) -> psutil.Process:
    """Return the wireguard-go that `vagus-agent tunnel up` has started. Its parent is the host's first process."""
    (daemon,) = (child for child in psutil.Process(host.pid).children() if child.name() == "wireguard-go")
    return daemon


def _read_number(file: Path, field: str) -> int:
    return next(int(line.split()[1]) for line in file.read_text().splitlines() if line.startswith(f"{field}:"))


class TrafficKind(NamedTuple):
    """Packets with an nftables `match`, inside the interface `tunnel` or else on the wire. `own` marks the agent's."""

    name: str
    match: str
    tunnel: str = ""
    own: bool = True


def _udp_with(magic: str) -> str:
    return f"meta l4proto udp @th,64,32 {{ {magic} }}"


WIRE: Final = "everything on the wire"
OWN: Final = "the agent's own traffic"
KINDS: Final = (
    *(
        TrafficKind("reports and MQTT pings", f"tcp {side} {MQTT_TLS_PORT}", tunnel)
        for side in ("sport", "dport")
        for tunnel in ("", _OVERLAY, BACKUP)
    ),
    *(TrafficKind("waiting for upgrades", f"tcp {side} {UPGRADE_PORT}", _OVERLAY) for side in ("sport", "dport")),
    TrafficKind("probes of the overlay", f"udp dport {ProbeConfig().port}", _OVERLAY),
    TrafficKind("probes of the backup", f"udp dport {ProbeConfig().port}", BACKUP),
    TrafficKind("discovery pings", _udp_with("0x76676431")),
    TrafficKind("WireGuard's handshakes", _udp_with("0x01000000, 0x02000000"), own=False),
    TrafficKind("WireGuard's keepalives", f"udp length 40 {_udp_with('0x04000000')}", own=False),
    TrafficKind("Tailscale's pings", _udp_with("0x5453f09f"), own=False),
    TrafficKind(WIRE, "", own=False),
)


def count_traffic(host: LabHost) -> None:
    """Start counting each of `KINDS` on the host, in both directions."""
    lines = [f"counter kind{number} {{ }}" for number in range(len(KINDS))]
    for hook, priority, side in (("prerouting", -400, "iifname"), ("postrouting", 400, "oifname")):
        lines.append(f"chain {hook} {{ type filter hook {hook} priority {priority};")
        for number, kind in enumerate(KINDS):
            interface = kind.tunnel or f"!= {{ lo, {_OVERLAY}, {BACKUP} }}"
            lines.append(f"{side} {interface} {kind.match} counter name kind{number}")
        lines.append("}")
    host.run(["nft", "-f", "-"], input="\n".join(("table inet usage {", *lines, "}\n")))


def read_traffic(host: LabHost) -> dict[str, int]:
    """Return the bytes that each kind of traffic has put on the wire since `count_traffic`."""
    listed = json.loads(host.run(["nft", "-j", "list counters table inet usage"]).stdout)["nftables"]
    counters = {entry["counter"]["name"]: entry["counter"] for entry in listed if "counter" in entry}
    totals = dict.fromkeys((kind.name for kind in KINDS), 0)
    for number, kind in enumerate(KINDS):
        counter, overhead = counters[f"kind{number}"], _ETHERNET_BYTES + (_TUNNEL_BYTES if kind.tunnel else 0)
        totals[kind.name] += counter["bytes"] + overhead * counter["packets"]
    return totals


def daily_mb(before: Mapping[str, int], after: Mapping[str, int], seconds: float) -> dict[str, float]:
    """Convert two results of `read_traffic` into MB a day, and add the sum of the agent's own kinds."""
    rates = {name: (after[name] - before[name]) / 1e6 * DAY_S / seconds for name in after}
    return {OWN: sum(rates[name] for name in {kind.name for kind in KINDS if kind.own}), **rates}

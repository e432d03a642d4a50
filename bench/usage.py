"""Reads what a process and a lab host have used so far: CPU time, wake-ups, memory and traffic."""

from __future__ import annotations

import json
import os
import time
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

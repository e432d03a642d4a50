"""Helpers for the demo and the benchmarks that configure packet copies and measure their effect."""

from __future__ import annotations

import json
import signal
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from vagus_agent.failover.copies.sending import sent_counter
from vagus_lab.fleet import fleet, until
from vagus_lab.harness import Lab, UdpStream
from vagus_lab.harness.measure import DatagramArrival
from vagus_lab.harness.services import Settings
from vagus_protocol.messages import Copies, CopyState, CopySupport

ETCD_PEER_PORT = 2380
# Datagrams can overtake each other when they use two paths. One that is this many seconds late counts as lost.
_REORDERING_S = 0.5
# The position of the dropped outgoing packets among an interface's counters in /proc/net/dev.
_TRANSMIT_DROPS_COLUMN = 11


class DatagramCounts(NamedTuple):
    sent: int
    lost: int
    duplicated: int


def reload_copy_settings(lab: Lab, settings: Settings) -> None:
    """Make every agent reload its configuration with these `[copies]` settings, without waiting for it."""
    for host in lab.hosts.values():
        lab.write_agent(host, {"copies": settings})
        lab.process(host.name, "agent").signal(signal.SIGHUP)


def copy_reports(lab: Lab) -> dict[str, Copies]:
    """Return the `copies` section of each node's latest report. Nodes without one are left out."""
    sections = {node["name"]: (node["report"] or {}).get("copies") for node in fleet(lab)["nodes"]}
    return {name: msgspec.convert(section, Copies) for name, section in sections.items() if section is not None}


def copies_match(reports: Mapping[str, Copies], a: str, b: str, settings: Settings) -> bool:
    """Return whether both nodes have applied the `[copies]` settings and, if enabled, are ready to copy."""

    def matches(node: str, peer: str) -> bool:
        if (report := reports.get(node)) is None:
            return False
        if not settings.get("enabled", True):
            return report.support == CopySupport.OFF
        ports = {*settings.get("always_ports", ()), *([ETCD_PEER_PORT] if settings.get("always_etcd") else [])}
        states = [entry.state for entry in report.peers if entry.peer == peer]
        return states == [CopyState.READY] and set(report.always_ports) == ports

    return matches(a, b) and matches(b, a)


def copied_bytes(lab: Lab, a: str, b: str) -> int:
    """Return the size of the copies that two nodes have sent each other, from their kernels' counters."""
    total = 0
    for node, peer in ((a, b), (b, a)):
        listing = json.loads(lab[node].run(["nft", "--json", "list", "counters"]).stdout)["nftables"]
        counters = (entry["counter"] for entry in listing if "counter" in entry)
        total += sum(counter["bytes"] for counter in counters if counter["name"] == sent_counter(peer))
    return total


def count_datagrams(stream: UdpStream, since: float, end: float) -> DatagramCounts:
    """Wait for late datagrams, then count those that were sent between `since` and `end`."""
    until(lambda: stream.arrivals()[-1].sent > end + _REORDERING_S, "the UDP stream to carry data again")
    return count_between(stream.arrivals(), since, end)


def count_between(arrivals: Sequence[DatagramArrival], since: float, end: float) -> DatagramCounts:
    """Count the datagrams sent between `since` and `end`. One from before and one from after must have arrived.

    Nothing records when a lost datagram was sent, so a gap that overlaps the interval counts in full.
    """
    first = max(arrival.seq for arrival in arrivals if arrival.sent < since)
    last = min(arrival.seq for arrival in arrivals if arrival.sent > end)
    numbers = [arrival.seq for arrival in arrivals if first < arrival.seq < last]
    sent, distinct = last - first - 1, len(set(numbers))
    return DatagramCounts(sent, lost=sent - distinct, duplicated=len(numbers) - distinct)


def queue_overflows(lab: Lab) -> int:
    """Return how many packets the hosts have dropped because a process did not read its socket or tunnel in time.

    The lab's tunnels are processes. On an overloaded machine they lose packets on every path, which no copy prevents.
    """
    total = 0
    for host in lab.hosts.values():
        counters = Path(f"/proc/{host.pid}/net")
        names, values = (line.split() for line in (counters / "snmp").read_text().splitlines() if line[:4] == "Udp:")
        total += int(values[names.index("RcvbufErrors")])
        for line in (counters / "dev").read_text().splitlines():
            interface, _, columns = line.partition(":")
            if interface.strip() in lab.interfaces.values():
                total += int(columns.split()[_TRANSMIT_DROPS_COLUMN])
    return total

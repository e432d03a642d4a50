"""Finds the firewall rules that would block a new connection to this host, and the commands that admit it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address
from typing import Final, Literal, NamedTuple

from vagus_agent.failover.netfilter.trace import (
    TCP,
    UDP,
    Action,
    FirewallInterface,
    FirewallVerdict,
    Hook,
    TracedPacket,
    trace,
)

# A typical client's port.
_SOURCE_PORT: Final = 47123


class InboundPacket(NamedTuple):
    """A sample of traffic that must arrive. `scope` says what the remedy opens.

    That is the port on all interfaces, the port on this interface, the port at this address, or the whole interface.
    """

    interface: FirewallInterface
    source: IPv4Address
    destination: IPv4Address
    protocol: Literal["tcp", "udp"]
    port: int
    scope: Literal["port", "interface-port", "address-port", "interface"]


class InboundBlock(NamedTuple):
    """A rule that blocks packets. `chain` is the base chain that leads to it.

    `is_certain` is false if an earlier rule, whose conditions are unknown, may admit the packets.
    """

    rule: FirewallVerdict
    chain: str
    is_certain: bool

    @property
    def is_iptables(self) -> bool:
        return self.rule.table.startswith("ip ") and self.chain in ("PREROUTING", "INPUT")

    @property
    def table_option(self) -> str:
        """Return the option that selects the rule's table in iptables, with a trailing space."""
        table = self.rule.table.removeprefix("ip ")
        return "" if table == "filter" else f"-t {table} "


def find_blocks(hooks: Iterable[Hook], packets: Iterable[InboundPacket]) -> dict[InboundBlock, list[InboundPacket]]:
    """Map each blocking rule to its packets. A packet must pass every base chain, so several rules may block it."""
    blocks: dict[InboundBlock, list[InboundPacket]] = {}
    for packet in packets:
        source, destination = int(packet.source), int(packet.destination)
        traced = TracedPacket(
            (source, source),
            (destination, destination),
            4,
            packet.interface,
            FirewallInterface(""),
            TCP if packet.protocol == "tcp" else UDP,
            ports=(_SOURCE_PORT, packet.port),
        )
        for hook in hooks:
            result = trace((hook,), traced)
            if result.verdict.action is Action.DROP:
                is_certain = all(other.action is Action.DROP for other in result.exceptions)
                blocks.setdefault(InboundBlock(result.verdict, hook.chain, is_certain), []).append(packet)
    return blocks


def open_command(block: InboundBlock, packet: InboundPacket) -> str:
    """Return the command that admits the packet, before all other rules of the base chain."""
    matches = " ".join(iptables if block.is_iptables else nftables for iptables, nftables in _matches(packet))
    if block.is_iptables:
        return f"sudo iptables {block.table_option}-I {block.chain} {matches} -j ACCEPT"
    return f"sudo nft insert rule {block.rule.table} {block.chain} {matches} accept"


def _matches(packet: InboundPacket) -> Iterator[tuple[str, str]]:
    """Yield each condition of the new rule, as iptables and as nftables write it."""
    if packet.scope in ("interface", "interface-port"):
        yield f"-i {packet.interface.name}", f"iifname {packet.interface.name}"
    if packet.scope == "address-port":
        yield f"-d {packet.destination}", f"ip daddr {packet.destination}"
    if packet.scope != "interface":
        yield f"-p {packet.protocol} --dport {packet.port}", f"{packet.protocol} dport {packet.port}"

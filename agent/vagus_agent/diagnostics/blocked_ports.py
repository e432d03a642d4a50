"""Prints one line for each firewall rule that blocks traffic which vagus needs. Setup runs this module as root.

Each argument is INTERFACE,SOURCE,DESTINATION,PROTOCOL,PORT,SCOPE; see `InboundPacket`. `--certain` leaves out the rules
that only may block.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address
from typing import Any

from vagus_agent.failover.netfilter import ruleset
from vagus_agent.failover.netfilter.inbound import InboundBlock, InboundPacket, find_blocks, open_command
from vagus_agent.failover.netfilter.trace import FirewallInterface


def check(arguments: Sequence[str]) -> Iterator[str]:
    packets = [_parse(*argument.split(",")) for argument in arguments if argument != "--certain"]
    for block, blocked in find_blocks(ruleset.read_input(4), packets).items():
        if block.is_certain or "--certain" not in arguments:
            yield _advice(block, blocked)


def _parse(interface: str, source: str, destination: str, protocol: Any, port: str, scope: Any) -> InboundPacket:
    number = next((number for number, name in socket.if_nameindex() if name == interface), 0)
    addresses = IPv4Address(source), IPv4Address(destination)
    return InboundPacket(FirewallInterface(interface, number), *addresses, protocol, int(port), scope)


def _advice(block: InboundBlock, packets: Sequence[InboundPacket]) -> str:
    rule = block.rule
    place = f"the iptables chain {rule.chain}" if block.is_iptables else f"the nftables chain {rule.table} {rule.chain}"
    if block.is_iptables and block.table_option:
        place += f" in the table {rule.table.removeprefix('ip ')}"
    cause = f"{f'rule {rule.rule}' if rule.rule else 'the policy'} of {place}"
    traffic = " and ".join(dict.fromkeys(map(_traffic, packets)))
    commands = " && ".join(dict.fromkeys(open_command(block, packet) for packet in packets))
    file = "/etc/iptables/rules.v4" if block.is_iptables else "/etc/nftables.conf"
    return (
        f"{cause} {'blocks' if block.is_certain else 'may block'} {traffic}. Run `{commands}`. To keep that after a "
        f"reboot, also add it to your saved rules, usually in {file}"
    )


def _traffic(packet: InboundPacket) -> str:
    if packet.scope == "interface":
        return f"the backup's interface {packet.interface.name}"
    return f"{packet.protocol.upper()} {packet.port}"


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in check(sys.argv[1:]))

"""Builds the nftables rules that copy outgoing packets to a standby path.

A packet is copied in three cases:

- Its destination is in doubt; see `evidence`. The copy then asks the peer to copy its own packets too.
- Its destination has asked for copies, or only copies arrive from there. This covers a path that has failed in only one
  direction, and slow flows that give no evidence themselves.
- It is from or to a port that is always copied.

Link probes and TCP SYNs are never copied. They must show whether one particular path works.

A copy arrives on another interface than its original, so a socket or a firewall may refuse it. The rules drop the
resulting TCP reset or ICMP error, because it would break a connection that the original still serves.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from vagus_agent.base.kernel import nft_matches as matches
from vagus_agent.base.kernel import nfta
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.nft_sets import TimedSet, constant
from vagus_agent.base.kernel.nftables import ChainRules
from vagus_agent.failover.copies import packets
from vagus_agent.failover.copies.evidence import EvidenceRules
from vagus_agent.failover.copies.notifications import DOUBT, IPV6_COPY, Notification
from vagus_agent.failover.copies.packets import PacketFields
from vagus_agent.failover.copies.plan import CopyRoute, TableLayout
from vagus_agent.failover.copies.requests import RequestRules
from vagus_agent.failover.copies.sampling import SamplingRules

ENTRY_CHAIN: Final = "send"
_PORTS_CHAIN: Final = "check-ports"

# The kernel notifies the agent this often while it copies IPv6 packets; see `CopyService._read_notifications`.
_NOTIFY_IPV6_EVERY_MS: Final = 1000
# The budget for copies that the destination has not asked for. It limits the cost of a doubt that never ends, such as
# one about a host that is switched off. After a real failure, the peer's requests arrive within one round trip.
_BUDGET_BYTES, _BUDGET_BYTES_PER_S = 256_000, 8_000
_BUDGET_KEPT_MS: Final = 1000 * _BUDGET_BYTES // _BUDGET_BYTES_PER_S


def peer_chain(peer: str) -> str:
    return f"to/{peer}"


def sent_counter(peer: str) -> str:
    return f"sent/{peer}"


class SendingRules:
    def __init__(self, layout: TableLayout, fields: PacketFields) -> None:
        self._layout = layout
        self._fields = fields
        self._evidence = EvidenceRules(layout, fields)
        self._requests = RequestRules(layout, fields)
        self._sampling = SamplingRules(fields)
        self._budget = TimedSet("budget", (fields.destination,), _BUDGET_KEPT_MS)
        self._announced = TimedSet("announced", fields.outgoing, _NOTIFY_IPV6_EVERY_MS)
        self.sets = (*self._evidence.sets, *self._requests.sets, self._budget, self._announced)

    def chains(self) -> Iterator[ChainRules]:
        """Yield all sending chains, in a state in which they copy nothing."""
        fields, accept, drop = self._fields, nft.verdict(nft.ACCEPT), nft.verdict(nft.DROP)
        doubted, destination = self._evidence.doubted, (fields.destination,)
        by_peer = (
            nft.address_in(network, source=False) + nft.verdict(nft.GOTO, peer_chain(peer))
            for network, peer in self._layout.networks(fields.version)
        )
        yield (
            ENTRY_CHAIN,
            [
                self._sampling.skip_outgoing(),
                # A reset has the DSCP value of the packet that caused it. Resets are never copied.
                fields.is_copy() + matches.has_tcp_flags(matches.TCP_RST, matches.TCP_RST) + drop,
                # The kernel sends each copy through this hook again.
                fields.is_copy() + accept,
                fields.refuses_copy() + drop,
                matches.is_udp_to(self._layout.probe_port) + accept,
                self._requests.note_request(),
                *by_peer,
            ],
        )
        yield from self._evidence.answer_chains()
        yield from self._requests.chains()
        for peer in self._layout.peers:
            yield from self.peer_chains(peer, ())
        # These four chains either accept a packet without copying it, or mark it and return to the peer's chain.
        yield (
            "decide",
            [
                matches.has_tcp_flags(0, matches.TCP_SYN | matches.TCP_RST, negated=True) + accept,
                fields.asked.has(destination) + nft.verdict(nft.GOTO, "mark-copy"),
                matches.is_protocol(socket.IPPROTO_TCP) + nft.verdict(nft.GOTO, _PORTS_CHAIN),
                matches.is_protocol(socket.IPPROTO_UDP) + nft.verdict(nft.GOTO, _PORTS_CHAIN),
                nft.verdict(nft.GOTO, "check-doubt"),
            ],
        )
        yield self.port_rules(())
        yield (
            "check-doubt",
            [
                doubted.lacks(fields.outgoing) + fields.missing.lacks(destination) + accept,
                self._budget.exceeds(destination, _BUDGET_BYTES_PER_S, _BUDGET_BYTES) + accept,
                nft.verdict(nft.GOTO, "mark-copy"),
            ],
        )
        yield (
            "mark-copy",
            [
                self._sampling.note_copied(),
                fields.give_id() + fields.set_dscp(packets.COPY),
                matches.is_protocol(socket.IPPROTO_UDP) + fields.has_usual_ttl() + nft.verdict(nft.JUMP, "vary-ttl"),
                doubted.has(fields.outgoing) + fields.set_dscp(packets.ASKING_COPY),
                fields.missing.has(destination) + fields.set_dscp(packets.ASKING_COPY),
            ],
        )
        yield "vary-ttl", list(fields.vary_ttl())
        # No packet reaches this chain. It makes the table fail to load on a kernel that lacks a module for the
        # expressions in `peer_chains`.
        notify = packets.notify(self._layout.log_group, Notification(DOUBT, "", ""))
        yield "required-modules", [notify + self._duplicate(socket.if_nametoindex("lo"))]

    def port_rules(self, always_ports: Iterable[int]) -> ChainRules:
        on_port = (matches.has_port(port, source=source) for port in always_ports for source in (False, True))
        rules = [match + nft.verdict(nft.GOTO, "mark-copy") for match in on_port]
        return _PORTS_CHAIN, [*rules, nft.verdict(nft.GOTO, "check-doubt")]

    def peer_chains(self, peer: str, routes: Sequence[CopyRoute]) -> Iterator[ChainRules]:
        rules = [
            matches.leaves_on(route.interface) + rule for route in routes for rule in self._route_rules(peer, route)
        ]
        yield peer_chain(peer), rules
        yield from self._evidence.peer_chains(peer, routes)
        yield from self._requests.peer_chains(peer, routes)

    def _route_rules(self, peer: str, route: CopyRoute) -> Iterator[bytes]:
        fields, key = self._fields, self._fields.outgoing
        yield from self._evidence.route_rules(peer, route)
        # A longer datagram is split after this hook. The receiver would mix up the fragments of its two twins.
        too_long = matches.has_length(nft.AT_LEAST, route.mtu + 1)
        yield matches.is_protocol(socket.IPPROTO_TCP, negated=True) + too_long + nft.verdict(nft.ACCEPT)
        fits = matches.has_length(nft.AT_MOST, route.mtu) if route.standby_is_narrower else b""
        yield fits + nft.verdict(nft.JUMP, "decide")
        if fields.version == 6 and 4 in self._layout.versions:
            due = self._announced.lacks(key) + self._announced.add(key)
            notify = packets.notify(self._layout.log_group, Notification(IPV6_COPY, peer, route.path))
            yield fields.is_copy() + due + notify
        send_copy = nft.count(sent_counter(peer)) + self._duplicate(route.standby_index)
        yield fields.is_copy() + send_copy + fields.set_dscp(packets.ORIGINAL)

    def _duplicate(self, interface_index: int) -> bytes:
        """Send a copy of the packet to its own destination, through the given interface."""
        address, device = nft.REGISTER, nft.REGISTER + 1
        # `nft` would list a plain index as the interface's name. A saved ruleset would then fail to load at boot, when
        # the tunnels do not exist yet.
        operands = self._fields.destination.load(address) + constant(interface_index).load(device)
        return operands + nft.expression(
            "dup", nft.u32(nfta.DUP_SREG_ADDR, address), nft.u32(nfta.DUP_SREG_DEV, device)
        )

"""Builds the nftables rules that copy outgoing packets to a standby path.

A destination is *in doubt* when it has not answered on the outgoing interface for 50 ms. A packet is copied in three
cases:

- Its destination is in doubt. The copy then asks the peer to copy its own packets too.
- Its destination has asked for copies. This covers a path that has failed in only one direction.
- It is from or to a port that is always copied.

Link probes and TCP SYNs are never copied. They must show whether one particular path works.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator
from typing import Final

from vagus_agent.copies import packets
from vagus_agent.copies.notifications import DOUBT, IPV6_COPY, Notification
from vagus_agent.copies.packets import PacketFields
from vagus_agent.copies.plan import CopyRoute, TableLayout
from vagus_agent.kernel import nft_matches as matches
from vagus_agent.kernel import nftables as nft
from vagus_agent.kernel.netlink import attribute
from vagus_agent.kernel.nft_sets import TimedSet, constant
from vagus_agent.kernel.nftables import ChainRules

ENTRY_CHAIN: Final = "send"
PORTS_CHAIN: Final = "check-ports"

# The first packet to a silent destination gets this many milliseconds for an answer. Together with the 20 ms of the set
# `heard`, this gives the 50 ms after which a steady stream is copied.
_ANSWER_MS: Final = 30
# The kernel notifies the agent when a doubt has lasted for `_NOTIFY_AFTER_MS`, and then every `_NOTIFY_EVERY_MS`.
# The time counts from the first packet that is sent in doubt. Many TCP exchanges end with an ACK that needs no answer,
# so the next exchange begins in doubt, and that is not worth waking the agent.
_NOTIFY_AFTER_MS, _NOTIFY_EVERY_MS = 120, 500
_MAX_NOTIFICATIONS_PER_S: Final = 10
# The kernel also notifies the agent this often while it copies IPv6 packets; see `CopyService._read_notifications`.
_NOTIFY_IPV6_EVERY_MS: Final = 1000
# The budget for copies that the destination has not asked for. A stream that never gets answers is always in doubt, and
# would otherwise be sent twice forever. After a real failure, the peer's requests arrive within one round trip.
_BUDGET_BYTES, _BUDGET_BYTES_PER_S = 256_000, 8_000
_BUDGET_KEPT_MS: Final = 1000 * _BUDGET_BYTES // _BUDGET_BYTES_PER_S

_META_LENGTH: Final = 0


def peer_chain(peer: str) -> str:
    return f"to/{peer}"


def sent_counter(peer: str) -> str:
    return f"sent/{peer}"


class SendingRules:
    def __init__(self, layout: TableLayout, fields: PacketFields) -> None:
        self._layout = layout
        self._fields = fields
        # The destinations in doubt about which the agent needs no notification yet.
        self._muted = TimedSet("muted", fields.outgoing, _NOTIFY_EVERY_MS)
        self._budget = TimedSet("budget", (fields.destination,), _BUDGET_KEPT_MS)
        self._announced = TimedSet("announced", fields.outgoing, _NOTIFY_IPV6_EVERY_MS)
        self.sets = (self._muted, self._budget, self._announced)

    def chains(self) -> Iterator[ChainRules]:
        """Yield all sending chains, in a state in which they copy nothing."""
        fields, accept = self._fields, nft.verdict(nft.ACCEPT)
        by_peer = (
            nft.address_in(network, source=False) + nft.verdict(nft.GOTO, peer_chain(peer))
            for network, peer in self._layout.networks(fields.version)
        )
        # The kernel sends each copy through this hook again.
        yield ENTRY_CHAIN, [fields.is_copy() + accept, matches.is_udp_to(self._layout.probe_port) + accept, *by_peer]
        for peer in self._layout.peers:
            yield self.peer_rules(peer, ())
        # These four chains either accept a packet without copying it, or mark it and return to the peer's chain.
        yield (
            "decide",
            [
                packets.is_syn() + accept,
                fields.asked.has((fields.destination,)) + nft.verdict(nft.GOTO, "mark-copy"),
                matches.is_protocol(socket.IPPROTO_TCP) + nft.verdict(nft.GOTO, PORTS_CHAIN),
                matches.is_protocol(socket.IPPROTO_UDP) + nft.verdict(nft.GOTO, PORTS_CHAIN),
                nft.verdict(nft.GOTO, "check-doubt"),
            ],
        )
        yield self.port_rules(())
        yield (
            "check-doubt",
            [
                fields.heard.has(fields.outgoing) + accept,
                self._budget.exceeds((fields.destination,), _BUDGET_BYTES_PER_S, _BUDGET_BYTES) + accept,
                nft.verdict(nft.GOTO, "mark-copy"),
            ],
        )
        yield (
            "mark-copy",
            [
                fields.give_id() + fields.set_dscp(packets.COPY),
                fields.heard.lacks(fields.outgoing) + fields.set_dscp(packets.ASKING_COPY),
            ],
        )
        # No packet reaches this chain. It makes the table fail to load on a kernel that lacks a module for the
        # expressions in `peer_rules`.
        yield (
            "required-modules",
            [self._notify(Notification(DOUBT, "", "")) + self._duplicate(socket.if_nametoindex("lo"))],
        )

    def port_rules(self, always_ports: Iterable[int]) -> ChainRules:
        on_port = (matches.has_port(port, source=source) for port in always_ports for source in (False, True))
        rules = [match + nft.verdict(nft.GOTO, "mark-copy") for match in on_port]
        return PORTS_CHAIN, [*rules, nft.verdict(nft.GOTO, "check-doubt")]

    def peer_rules(self, peer: str, routes: Iterable[CopyRoute]) -> ChainRules:
        return peer_chain(peer), [
            matches.leaves_on(route.interface) + rule for route in routes for rule in self._route_rules(peer, route)
        ]

    def _route_rules(self, peer: str, route: CopyRoute) -> Iterator[bytes]:
        fields, key = self._fields, self._fields.outgoing
        silent = fields.heard.lacks(key)
        yield silent + fields.waiting.lacks(key) + fields.waiting.add(key) + fields.heard.renew(key, _ANSWER_MS)
        yield silent + fields.doubted.lacks(key) + fields.doubted.add(key) + self._muted.renew(key, _NOTIFY_AFTER_MS)
        yield (
            silent + self._muted.lacks(key) + self._muted.add(key) + self._notify(Notification(DOUBT, peer, route.path))
        )
        yield _fits(route.max_bytes) + nft.verdict(nft.JUMP, "decide")
        if fields.version == 6 and 4 in self._layout.versions:
            due = self._announced.lacks(key) + self._announced.add(key)
            yield fields.is_copy() + due + self._notify(Notification(IPV6_COPY, peer, route.path))
        send_copy = nft.count(sent_counter(peer)) + self._duplicate(route.standby_index)
        yield fields.is_copy() + send_copy + fields.set_dscp(packets.ORIGINAL)

    def _notify(self, notification: Notification) -> bytes:
        limit = nft.expression("limit", nft.u64(1, _MAX_NOTIFICATIONS_PER_S), nft.u64(2, 1))
        group = attribute(1, self._layout.log_group.to_bytes(2))
        return limit + nft.expression("log", group, attribute(2, notification.to_text()))

    def _duplicate(self, interface_index: int) -> bytes:
        """Send a copy of the packet to its own destination, through the given interface."""
        address, device = nft.REGISTER, nft.REGISTER + 1
        # `nft` would list a plain index as the interface's name. A saved ruleset would then fail to load at boot, when
        # the tunnels do not exist yet.
        operands = self._fields.destination.load(address) + constant(interface_index).load(device)
        return operands + nft.expression("dup", nft.u32(1, address), nft.u32(2, device))


def _fits(max_bytes: int | None) -> bytes:
    if max_bytes is None:
        return b""
    # The kernel compares bytes, so the length must be converted to big-endian first.
    registers = nft.u32(1, nft.REGISTER) + nft.u32(2, nft.REGISTER)
    to_big_endian = nft.expression("byteorder", registers, nft.u32(3, 1), nft.u32(4, 4), nft.u32(5, 4))
    return nft.meta(_META_LENGTH) + to_big_endian + nft.compare(nft.AT_MOST, max_bytes.to_bytes(4))

"""Tells the agent about a request that gets no answer, and never about one that does.

A *request* is a TCP SYN or a DNS query, also inside vxlan. Its sender repeats it only after a second or more, so no
further packet would make the rules in `evidence` notice the silence. A timer is needed, and NFLOG has one:

1. A rule logs the request. The kernel holds the message back until the group's timeout, which is a little more than the
   link's round trip.
2. Another rule logs any answer to the same group. That delivers both messages at once, in one datagram.
3. A filter on the agent's socket drops each datagram that ends with an answer, so the agent sleeps on.

Each peer has a group for each interface and kind of request. A refusal is an answer too.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator, Sequence
from typing import Final

from vagus_agent.base.kernel import nft_matches as matches
from vagus_agent.base.kernel import nfta
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.netlink import attribute
from vagus_agent.base.kernel.nft_sets import TimedSet
from vagus_agent.base.kernel.nftables import ChainRules
from vagus_agent.base.kernel.raw_packets import attach_filter
from vagus_agent.failover.copies.notifications import PAYLOAD, LogSocket
from vagus_agent.failover.copies.packets import PacketFields
from vagus_agent.failover.copies.plan import UNANSWERED_BURST, CopyRoute, TableLayout, UnansweredRequest

# How many milliseconds an answer may take beyond the round trip. A DNS server may have to ask another one.
_MARGIN_MS: Final = {"syn": 60, "dns": 400}
# The measured round trip may be this much too short; see `plan._steady_ms`.
_ROUND_TRIP_FACTOR: Final = 1.15
# At most this many requests a second are logged for a peer, which bounds the cost on a busy proxy.
_PER_S: Final = 100
_KEPT_MS: Final = 1000 * UNANSWERED_BURST
_MAX_BYTES: Final = 600
_DNS_PORT: Final = (53).to_bytes(2)
# The numbers of questions and answers in a query.
_ONE_QUESTION: Final = b"\0\1\0\0"
# The length of a TCP header with one option. vagus's tests of ports use it, and must stay on their path.
_TEST_HEADER: Final = bytes([6 << 4])
# For each IP version inside vxlan: its Ethernet type, and the positions of its protocol and its transport header.
_INNER_ETHERTYPE: Final = 28
_INNER: Final = ((b"\x08\x00", 39, 50), (b"\x86\xdd", 36, 70))
# An answer is logged with one byte of payload, so its message ends with this attribute header and four more bytes.
_ANSWER_END: Final = int.from_bytes(struct.pack("=HH", 5, PAYLOAD))
_DROP_ANSWERS: Final = (
    # A datagram with several messages has 20 more bytes at its end.
    *(
        instruction
        for from_end, to_drop in ((8, 6), (28, 1))
        for instruction in (
            (0x80, 0, 0, 0),  # A = the datagram's length
            (0x14, 0, 0, from_end),  # A -= from_end
            (0x07, 0, 0, 0),  # X = A
            (0x40, 0, 0, 0),  # A = the word at X
            (0x15, to_drop, 0, _ANSWER_END),
        )
    ),
    (0x06, 0, 0, 0xFFFFFFFF),  # accept
    (0x06, 0, 0, 0),  # drop
)


class RequestRules:
    def __init__(self, layout: TableLayout, fields: PacketFields) -> None:
        self._layout, self._fields = layout, fields
        # The addresses that owe an answer, and how many more requests to them may be logged.
        self._asked = {kind: TimedSet(f"asked-{kind}", fields.outgoing, _KEPT_MS) for kind in _MARGIN_MS}
        self._allowance = {kind: TimedSet(f"allowance-{kind}", fields.outgoing, _KEPT_MS) for kind in _MARGIN_MS}
        self.sets = (*self._asked.values(), *self._allowance.values())

    def note_request(self) -> bytes:
        """Return the rule for outgoing packets that are no copies."""
        return matches.has_length(nft.AT_MOST, _MAX_BYTES) + nft.verdict(nft.JUMP, "find-request")

    def note_answer(self) -> Iterator[bytes]:
        """Yield the rules for incoming packets that are no copies."""
        for kind, asked in self._asked.items():
            yield asked.has(self._fields.incoming) + nft.verdict(nft.JUMP, f"find-{kind}-answer")

    def chains(self) -> Iterator[ChainRules]:
        """Yield all chains but those of `peer_chains`."""
        key, at_once = self._fields.incoming, nft.u32(nfta.LOG_SNAPLEN, 1) + attribute(nfta.LOG_QTHRESHOLD, b"\0\1")
        yield "find-request", [match + nft.verdict(nft.GOTO, kind) for kind, match in _requests()]
        for kind, asked in self._asked.items():
            yield kind, self._by_peer(kind, source=False)
            chain = f"{kind}-answer"
            answers = (self._fields.is_unreachable(), *(match for each, match in _answers() if each == kind))
            yield f"find-{chain}", [match + nft.verdict(nft.GOTO, chain) for match in answers]
            yield chain, [asked.remove(key), self._allowance[kind].remove(key), *self._by_peer(chain, source=True)]
            for peer in self._layout.peers:
                groups = {name: _group(self._layout, peer, name, kind) for name in self._layout.interfaces}
                yield f"{chain}/{peer}", [matches.arrived_on(name) + _log(groups[name], at_once) for name in groups]

    def peer_chains(self, peer: str, routes: Sequence[CopyRoute]) -> Iterator[ChainRules]:
        key = self._fields.outgoing
        for kind, asked in self._asked.items():
            limits = (_over_limit(), self._allowance[kind].exceeds_packets(key, 1, UNANSWERED_BURST))
            rules = [limit + nft.verdict(nft.RETURN) for limit in limits if routes]
            for route in routes:
                log = _log(_group(self._layout, peer, route.interface, kind))
                rules.append(matches.leaves_on(route.interface) + asked.renew(key) + log)
            yield f"{kind}/{peer}", rules

    def _by_peer(self, chain: str, *, source: bool) -> list[bytes]:
        return [
            nft.address_in(network, source=source) + nft.verdict(nft.GOTO, f"{chain}/{peer}")
            for network, peer in self._layout.networks(self._fields.version)
        ]


class RequestSocket(LogSocket):
    def __init__(self) -> None:
        super().__init__()
        attach_filter(self._socket, _DROP_ANSWERS)
        # For each group, a template of its requests.
        self._groups: dict[int, UnansweredRequest] = {}

    def watch(self, layout: TableLayout, peer: str, routes: Sequence[CopyRoute]) -> None:
        """Subscribe to the groups of `routes`, and set their timeouts. A group that is in use is left out."""
        for route in routes:
            for kind, margin_ms in _MARGIN_MS.items():
                group = _group(layout, peer, route.interface, kind)
                timeout_ms = round(_ROUND_TRIP_FACTOR * route.round_trip_ms + margin_ms, -1)
                template = UnansweredRequest(peer, route.path, kind == "syn", timeout_ms / 1000)
                if self._groups.get(group) != template:
                    self.subscribe(
                        group, packet_bytes=_MAX_BYTES, hold_ms=int(timeout_ms), is_new=group not in self._groups
                    )
                    self._groups[group] = template

    def read(self) -> Iterator[UnansweredRequest]:
        for packet in self.read_packets():
            if (template := self._groups.get(packet.group)) is not None:
                yield template._replace(data=packet.data, mark=packet.mark, in_index=packet.in_index)


def _group(layout: TableLayout, peer: str, interface: str, kind: str) -> int:
    link = list(layout.peers).index(peer) * len(layout.interfaces) + layout.interfaces.index(interface)
    return (layout.log_group + 1 + link * len(_MARGIN_MS) + list(_MARGIN_MS).index(kind)) % 0x10000


def _log(group: int, options: bytes = b"") -> bytes:
    return nft.expression("log", attribute(nfta.LOG_GROUP, group.to_bytes(2)), options)


def _over_limit() -> bytes:
    rate = nft.u64(nfta.LIMIT_RATE, _PER_S) + nft.u64(nfta.LIMIT_UNIT, 1) + nft.u32(nfta.LIMIT_BURST, UNANSWERED_BURST)
    return nft.expression("limit", rate, nft.u32(nfta.LIMIT_FLAGS, nft.INVERTED))


def is_syn() -> bytes:
    """Match a SYN that these rules watch, outside vxlan."""
    return next(_requests())[1]


def _requests() -> Iterator[tuple[str, bytes]]:
    for is_tcp, start in _headers(socket.IPPROTO_TCP):
        is_no_test = _field(start + 12, _TEST_HEADER, b"\xf0", negated=True)
        yield "syn", is_tcp + _field(start + 13, bytes([matches.TCP_SYN]), b"\x17") + is_no_test
    for is_udp, start in _headers(socket.IPPROTO_UDP):
        # Only a standard query may arrive twice, unlike an update or another protocol on this port.
        is_query = _field(start + 10, b"\0", b"\xf8") + _field(start + 12, _ONE_QUESTION) + _field(start + 16, bytes(2))
        yield "dns", is_udp + _field(start + 2, _DNS_PORT) + is_query


def _answers() -> Iterator[tuple[str, bytes]]:
    for is_tcp, start in _headers(socket.IPPROTO_TCP):
        for flags in (bytes([matches.TCP_SYN | matches.TCP_ACK]), bytes([matches.TCP_RST])):
            yield "syn", is_tcp + _field(start + 13, flags, flags)
    for is_udp, start in _headers(socket.IPPROTO_UDP):
        yield "dns", is_udp + _field(start, _DNS_PORT)


def _headers(protocol: int) -> Iterator[tuple[bytes, int]]:
    """Yield each place where a header of `protocol` can be: the condition, and its position in the outer segment."""
    yield matches.is_protocol(protocol), 0
    for port in matches.VXLAN_PORTS:
        for ethertype, protocol_at, start in _INNER:
            inner = _field(_INNER_ETHERTYPE, ethertype) + _field(protocol_at, bytes([protocol]))
            yield matches.is_udp_to(port) + inner, start


def _field(offset: int, value: bytes, mask: bytes = b"", *, negated: bool = False) -> bytes:
    loaded = nft.payload(offset, len(value), nft.TRANSPORT_HEADER)
    return loaded + (nft.masked(mask) if mask else b"") + nft.equals(value, negated=negated)

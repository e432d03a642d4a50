"""Builds the nftables rules that decide when a path is in doubt.

Silence alone is no evidence of a failure, because much traffic needs no answer. A destination is *in doubt* on an
interface only if one of these is true:

- A stream of answers has stopped. Packets were flowing densely in both directions, and this node is still sending.
- No TCP packet has followed this node's TCP data, although the link's round trip has passed.
- The destination is silent, and the agent has lost a probe on the path.

The rules also tell the agent about any traffic that gets no answer. That causes a probe, but no copies. If the pair
may sleep, they report the very first packet, so that Tailscale's handshake is watched from its start.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from typing import Final

from vagus_agent.base.kernel import nft_matches as matches
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.nft_sets import TimedSet
from vagus_agent.base.kernel.nftables import ChainRules
from vagus_agent.failover.copies import packets, requests
from vagus_agent.failover.copies.notifications import ANSWER_MISSING, DOUBT, FIRST_PACKET, Notification
from vagus_agent.failover.copies.packets import PacketFields
from vagus_agent.failover.copies.plan import CopyRoute, TableLayout

ANSWER_CHAIN: Final = "note-answer"
# The receiving rules jump to this chain when a copy shows that the path really loses packets.
CONFIRM_CHAIN: Final = "confirm-alarm"

# All times are in milliseconds. If this node sends nothing for this long, the peer's answers are expected to pause one
# round trip later. The time must be shorter than `packets.SILENT_MS`, or such a pause would look like a cut.
_PAUSE_MS: Final = 45
# Answers count as a stream once they have arrived for this long without silence.
_STREAM_AFTER_MS: Final = 250
# After the last answer of a stream, this node must send within this time for the stream to count as interrupted.
_STREAM_KEPT_MS: Final = 200
# TCP data counts as steady if it never pauses for this long. The peer's kernel must then answer without silence.
_DATA_PAUSE_MS: Final = 60
# Without steady TCP data, the answers may have stopped because the peer's program paused or finished. After such a
# false alarm, that kind of stream causes no copies for this long, which keeps needless copies under 1 % of the time.
_FALSE_ALARM_MS: Final = 60_000
# An answer is overdue this long after the round trip. That allows for a delayed ACK, and still ends before TCP's first
# retransmission, which waits at least 200 ms.
_OVERDUE_MS: Final = 120
# The kernel notifies the agent this long after the second unanswered packet, and then every `_NOTIFY_EVERY_MS`. Many
# exchanges end with one packet that needs no answer, and that is not worth waking the agent.
_NOTIFY_AFTER_MS, _NOTIFY_EVERY_MS = 100, 500
# A packet to a silent destination counts as the first one after a pause of this length.
_FIRST_AFTER_MS: Final = 10_000
_HOUR_MS: Final = 3_600_000

_TCP_PSH: Final = 0x08
# No TCP packet without data is longer than this many bytes.
_LONGEST_ACK: Final = 120
# The positions in a vxlan packet, counted from its UDP header, if it carries TCP over IPv4.
_INNER_ETHERTYPE, _INNER_PROTOCOL, _INNER_TCP_FLAGS = 28, 39, 63
_ETHERTYPE_IPV4: Final = b"\x08\x00"


class EvidenceRules:
    def __init__(self, layout: TableLayout, fields: PacketFields) -> None:
        self._layout = layout
        self._fields = fields

        def timed(name: str, timeout_ms: int) -> TimedSet:
            return TimedSet(name, fields.outgoing, timeout_ms)

        # Most sets hold pairs of a remote address and an interface. Some rules add the link's round trip to a timeout.
        self.doubted = timed("doubted", _OVERDUE_MS)
        # The destinations to which this node has just sent a packet.
        self._sending = timed("sending", _PAUSE_MS)
        # Those to which it resumed sending, or from which it resumed hearing, only recently.
        self._began_sending = timed("began-sending", _OVERDUE_MS)
        self._began_hearing = timed("began-hearing", _STREAM_AFTER_MS)
        # Those from which a stream of answers is arriving.
        self._streaming = timed("streaming", _STREAM_KEPT_MS)
        # Those to which this node has just sent TCP data, and those to which it resumed doing so only recently.
        self._sending_data = timed("sending-data", _DATA_PAUSE_MS)
        self._began_data = timed("began-data", _OVERDUE_MS)
        # The addresses whose stream has stopped, until `CONFIRM_CHAIN` removes them.
        self._false_alarm = TimedSet("false-alarm", (fields.destination,), _FALSE_ALARM_MS)
        # The destinations from which a TCP packet has just arrived.
        self._heard_tcp = timed("heard-tcp", packets.SILENT_MS)
        # Those that have not acknowledged TCP data, and those of them whose acknowledgement is not due yet.
        self._waiting = timed("waiting", _HOUR_MS)
        self._not_due = timed("not-due", _OVERDUE_MS)
        # The destinations that have left one packet unanswered, and those that have left two or more.
        self._unanswered = timed("unanswered", _HOUR_MS)
        self._repeated = timed("repeated", _HOUR_MS)
        # Those about which the agent gets no notification for now.
        self._muted = timed("muted", _NOTIFY_EVERY_MS)
        # Those to which this node has recently sent a packet while they were silent.
        self._called = timed("called", _FIRST_AFTER_MS)
        self.sets = (
            *(self.doubted, self._sending, self._began_sending, self._began_hearing, self._streaming),
            *(self._sending_data, self._began_data, self._false_alarm, self._heard_tcp, self._waiting, self._not_due),
            *(self._unanswered, self._repeated, self._muted, self._called),
        )

    def answer_chains(self) -> Iterator[ChainRules]:
        """Yield the chains that record an incoming packet. The receiving rules jump to `ANSWER_CHAIN`."""
        heard, key, peer = self._fields.heard, self._fields.incoming, (self._fields.source,)
        yield (
            ANSWER_CHAIN,
            [
                heard.lacks(key) + nft.verdict(nft.JUMP, "end-silence"),
                heard.renew(key) + self._began_hearing.lacks(key) + self._streaming.renew(key),
                matches.is_protocol(socket.IPPROTO_TCP) + nft.verdict(nft.GOTO, "note-tcp"),
                *(matches.is_udp_to(port) + nft.verdict(nft.GOTO, "note-tcp") for port in matches.VXLAN_PORTS),
            ],
        )
        yield CONFIRM_CHAIN, [self._false_alarm.has(peer) + self._false_alarm.remove(peer)]
        yield "note-tcp", [self._waiting.has(key) + self._waiting.remove(key), self._heard_tcp.renew(key)]
        ended = (self.doubted, self._streaming, self._unanswered, self._repeated)
        yield (
            "end-silence",
            [
                self._began_hearing.renew(key),
                *(state.has(key) + state.remove(key) for state in ended),
            ],
        )

    def route_rules(self, peer: str, route: CopyRoute) -> Iterator[bytes]:
        """Yield the rules that every packet on `route` passes. Afterwards, `doubted` is up to date."""
        key = self._fields.outgoing
        yield nft.verdict(nft.JUMP, f"find-data/{peer}")
        yield self._sending.lacks(key) + self._began_sending.renew(key, _overdue_ms(route))
        yield self._sending.renew(key) + self._fields.heard.lacks(key) + nft.verdict(nft.JUMP, f"silent/{peer}")

    def peer_chains(self, peer: str, routes: Sequence[CopyRoute]) -> Iterator[ChainRules]:
        """Yield the chains for packets to a destination that is silent, and for packets with TCP data."""
        silent = [matches.leaves_on(route.interface) + rule for route in routes for rule in self._silent(peer, route)]
        yield f"silent/{peer}", silent
        on_data = nft.verdict(nft.GOTO, f"data/{peer}")
        yield f"find-data/{peer}", [data + on_data for data in _carries_tcp_data() if routes]
        yield f"data/{peer}", [matches.leaves_on(r.interface) + rule for r in routes for rule in self._data(r)]

    def _silent(self, peer: str, route: CopyRoute) -> Iterator[bytes]:
        key, address, overdue_ms = self._fields.outgoing, (self._fields.destination,), _overdue_ms(route)
        unanswered, repeated, muted = self._unanswered, self._repeated, self._muted
        yield unanswered.has(key) + repeated.lacks(key) + repeated.add(key) + muted.renew(key, _NOTIFY_AFTER_MS)
        yield unanswered.add(key)
        if route.may_sleep:
            first = Notification(FIRST_PACKET, peer, route.path)
            yield self._called.lacks(key) + self._called.add(key) + packets.notify(self._layout.log_group, first)
            yield self._called.renew(key)
        # `requests.py` reports a SYN once its answer is overdue. Reporting it here would delay distant moves.
        yield requests.is_syn() + nft.verdict(nft.RETURN)
        # On a distant link, the first notification comes before any answer can have arrived.
        too_early = route.round_trip_ms >= _NOTIFY_AFTER_MS
        missing = self._waiting.has(key) + (self._not_due.lacks(key) if too_early else b"")
        kinds = (missing, ANSWER_MISSING), (self.doubted.has(key), ANSWER_MISSING), (b"", DOUBT)
        for condition, kind in kinds:
            notify = packets.notify(self._layout.log_group, Notification(kind, peer, route.path))
            yield muted.lacks(key) + repeated.has(key) + condition + muted.add(key) + notify
        stopped = self._streaming.has(key) + self._began_sending.lacks(key) + self.doubted.lacks(key)
        doubt = self.doubted.renew(key, overdue_ms)
        yield stopped + self._sending_data.has(key) + self._began_data.lacks(key) + doubt
        yield stopped + self._false_alarm.lacks(address) + self._false_alarm.add(address) + doubt
        if route.probe_lost:
            yield self.doubted.renew(key)

    def _data(self, route: CopyRoute) -> Iterator[bytes]:
        key, overdue_ms = self._fields.outgoing, _overdue_ms(route)
        yield self._sending_data.lacks(key) + self._began_data.renew(key, overdue_ms)
        yield self._sending_data.renew(key) + self._heard_tcp.has(key) + nft.verdict(nft.RETURN)
        yield self._waiting.has(key) + self._not_due.lacks(key) + self.doubted.renew(key, overdue_ms)
        yield self._waiting.lacks(key) + self._waiting.add(key) + self._not_due.renew(key, overdue_ms)


def _overdue_ms(route: CopyRoute) -> int:
    return route.round_trip_ms + _OVERDUE_MS


def _carries_tcp_data() -> Iterator[bytes]:
    """Yield the conditions under which a packet needs an acknowledgement. Pods' packets are inside vxlan."""
    yield matches.has_tcp_flags(_TCP_PSH, _TCP_PSH)
    yield matches.is_protocol(socket.IPPROTO_TCP) + matches.has_length(nft.AT_LEAST, _LONGEST_ACK + 1)
    inner = nft.payload(_INNER_ETHERTYPE, 2, nft.TRANSPORT_HEADER) + nft.equals(_ETHERTYPE_IPV4)
    inner += nft.payload(_INNER_PROTOCOL, 1, nft.TRANSPORT_HEADER) + nft.equals(bytes([socket.IPPROTO_TCP]))
    inner += nft.payload(_INNER_TCP_FLAGS, 1, nft.TRANSPORT_HEADER) + nft.masked(bytes([_TCP_PSH]))
    for port in matches.VXLAN_PORTS:
        yield matches.is_udp_to(port) + inner + nft.equals(bytes([_TCP_PSH]))

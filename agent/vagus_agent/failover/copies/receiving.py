"""Builds the nftables rules that check incoming copies and drop duplicates.

The rules run after the host's firewall, so they see only packets that the firewall and Tailscale's ACLs have allowed.

A copy must not bypass a rule that applies to only one path. A flow is therefore *admitted* on a path when one of its
original packets arrives there, and a copy passes only if its flow is admitted on another path. The flow needs no reply,
so this also works for vxlan.

A rule can also change while a flow is running. The flow then arrives only as copies, although the path still delivers
other packets from the peer, such as probes. After a few seconds of this, the flow loses its admission. If the path
delivers nothing at all, it has failed, and the copies keep the flow admitted.

A sender's doubt can be wrong, so the receiver needs its own evidence. It delivers a copy only if the originals are
*missing*: an earlier copy has arrived, and no original has followed in the time that the slower path needs. On a
healthy path, programs therefore get only originals. There are two exceptions. Ports that are always copied must lose
nothing. TCP discards duplicates by itself, so it gets every admitted copy, and no original is ever withheld from it.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from vagus_agent.base.kernel import nft_matches as matches
from vagus_agent.base.kernel import nft_sets
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.nft_sets import Key, TimedSet
from vagus_agent.base.kernel.nftables import ChainRules
from vagus_agent.failover.copies import packets
from vagus_agent.failover.copies.evidence import ANSWER_CHAIN, CONFIRM_CHAIN
from vagus_agent.failover.copies.packets import PacketFields
from vagus_agent.failover.copies.plan import CopyRoute, TableLayout
from vagus_agent.failover.copies.requests import RequestRules
from vagus_agent.failover.copies.sampling import SamplingRules

ENTRY_CHAIN: Final = "receive"

# All times are in milliseconds. An idle flow stays admitted for this long, which is longer than the keepalive intervals
# of etcd and Kubernetes.
_ADMITTED_MS: Final = 120_000
# A path counts as working for this long after any original from the peer.
_WORKING_MS: Final = 2_000
# A flow may arrive only as copies for this long, even if its path seems to work. The time must exceed `_WORKING_MS`, so
# that a failed path is recognized first.
_GRACE_MS: Final = 3_000
# How long the receiver waits for a packet's twin. A later twin is delivered as a duplicate.
_TWIN_MS: Final = 3_000
# How much later than its copy an original may arrive, beyond the usual difference between the two paths.
_JITTER_MS: Final = 20
_HOLD_CHAIN: Final = "hold-copy"
_CONFIRM_ALARM: Final = nft.verdict(nft.JUMP, CONFIRM_CHAIN)


def first_counter(peer: str) -> str:
    """Return the name of the counter for copies that were delivered, because their original had not arrived."""
    return f"first/{peer}"


def late_counter(peer: str) -> str:
    """Return the name of the counter for originals that arrived after their copy had been delivered."""
    return f"late/{peer}"


class ReceivingRules:
    def __init__(self, layout: TableLayout, fields: PacketFields) -> None:
        self._layout = layout
        self._fields = fields
        self._flow_keys, self._twin_keys = fields.flow_keys(), fields.twin_keys()
        flow, twin = self._flow_keys[0][1], self._twin_keys[0][1]
        # For each interface, the flows that are admitted on it. The sets are numbered, because `nft` cannot parse every
        # interface name as part of a set's name.
        self._admitted = {
            interface: TimedSet(f"admitted-{number}", flow, _ADMITTED_MS)
            for number, interface in enumerate(layout.interfaces)
        }
        # The flows that have delivered a copy since their last original, and those that began to do so recently.
        self._bridged = TimedSet("bridged", flow, _ADMITTED_MS)
        self._in_grace = TimedSet("in-grace", flow, _GRACE_MS)
        # Holds one number for each combination of peer and interface that works.
        self._working = TimedSet("working", (nft_sets.constant(0),), _WORKING_MS)
        self._originals = TimedSet("seen-originals", twin, _TWIN_MS)
        self._copies = TimedSet("seen-copies", twin, _TWIN_MS)
        self._either = TimedSet("seen-either", twin, _TWIN_MS)
        # The addresses from which an original has just arrived, and those whose next original may still be on its way.
        self._flowing = TimedSet("flowing", (fields.source,), packets.SILENT_MS)
        self._expected = TimedSet("expected", (fields.source,), _JITTER_MS)
        flow_sets = (*self._admitted.values(), self._bridged, self._in_grace)
        twin_sets = (self._originals, self._copies, self._either)
        self.sets = (*flow_sets, *twin_sets, self._working, self._flowing, self._expected)

    def chains(self) -> Iterator[ChainRules]:
        fields = self._fields
        by_peer = (
            nft.address_in(network, source=True) + nft.verdict(nft.GOTO, f"from/{peer}")
            for network, peer in self._layout.networks(fields.version)
        )
        yield ENTRY_CHAIN, [SamplingRules(fields).skip_incoming(), *by_peer, fields.is_copy() + nft.verdict(nft.DROP)]
        for number, peer in enumerate(self._layout.peers):
            yield from self._peer_chains(peer, number)
            yield self.wait_rules(peer, ())
        yield self.port_rules(())
        yield "note-copy", self._record_twin(self._copies, self._originals, nft.verdict(nft.DROP))
        yield "note-original", list(self._note_original())
        yield "check-copy", list(self._check_copy())
        for admitted in self._admitted.values():
            yield from self._admission_chains(admitted)

    def wait_rules(self, peer: str, routes: Sequence[CopyRoute]) -> ChainRules:
        """Return the chain that starts the wait for an original when the first copy arrives."""
        source = (self._fields.source,)
        first = self._flowing.lacks(source) + self._fields.missing.lacks(source)
        on_faster_path = (
            matches.arrived_on(route.interface, negated=True)
            + first
            + self._expected.renew(source, _JITTER_MS + route.lead_ms)
            for route in routes
            if route.lead_ms
        )
        rules = [first + self._expected.renew(source), *on_faster_path]
        return f"wait/{peer}", [*rules, nft.verdict(nft.GOTO, _HOLD_CHAIN)]

    def port_rules(self, always_ports: Iterable[int]) -> ChainRules:
        """Return the chain that drops a copy unless its original is missing."""
        missing, source = self._fields.missing, (self._fields.source,)
        deliver, drop = nft.verdict(nft.RETURN), nft.verdict(nft.DROP)
        return _HOLD_CHAIN, [
            *(matches.has_port(port, source=side) + deliver for port in always_ports for side in (False, True)),
            self._flowing.lacks(source) + missing.renew(source),
            missing.has(source) + self._expected.lacks(source) + _CONFIRM_ALARM,
            matches.is_protocol(socket.IPPROTO_TCP) + deliver,
            missing.lacks(source) + drop,
            self._expected.has(source) + drop,
        ]

    def _peer_chains(self, peer: str, number: int) -> Iterator[ChainRules]:
        fields, interfaces = self._fields, self._layout.interfaces
        keys = {name: (nft_sets.constant(number * len(interfaces) + index),) for index, name in enumerate(interfaces)}
        not_tcp, count_late = matches.is_protocol(socket.IPPROTO_TCP, negated=True), nft.count(late_counter(peer))
        drop = not_tcp + nft.verdict(nft.DROP)
        yield (
            f"from/{peer}",
            [
                fields.is_copy() + nft.verdict(nft.GOTO, f"copy-from/{peer}"),
                *(matches.arrived_on(interface) + self._working.renew(key) for interface, key in keys.items()),
                nft.verdict(nft.JUMP, "note-original"),
                fields.has_dscp(packets.ORIGINAL, negated=True) + nft.verdict(nft.ACCEPT),
                *self._for_twins(lambda twin: self._copies.has(twin) + count_late + drop),
                *self._record_twin(self._originals, self._copies, not_tcp + count_late + nft.verdict(nft.DROP)),
                fields.set_dscp(0),
            ],
        )
        revoke = (
            matches.arrived_on(interface, negated=True)
            + self._working.has(key)
            + nft.verdict(nft.JUMP, f"revoke/{self._admitted[interface].name}")
            for interface, key in keys.items()
        )
        checks = (nft.verdict(nft.JUMP, chain) for chain in ("check-copy", f"wait/{peer}", "note-copy"))
        # A TCP copy keeps its mark, so that the sending rules can recognize a reset that it causes.
        yield f"copy-from/{peer}", [*revoke, *checks, nft.count(first_counter(peer)) + not_tcp + fields.set_dscp(0)]

    def _note_original(self) -> Iterator[bytes]:
        yield matches.is_udp_to(self._layout.probe_port) + nft.verdict(nft.ACCEPT)
        missing, source = self._fields.missing, (self._fields.source,)
        yield self._flowing.renew(source) + missing.has(source) + missing.remove(source)
        yield nft.verdict(nft.JUMP, ANSWER_CHAIN)
        yield from RequestRules(self._layout, self._fields).note_answer()
        for interface, admitted in self._admitted.items():
            yield matches.arrived_on(interface) + nft.verdict(nft.GOTO, f"admit/{admitted.name}")

    def _check_copy(self) -> Iterator[bytes]:
        """Yield the rules that drop a copy, or return to the peer's chain if the copy's flow is admitted."""
        fields = self._fields
        yield nft.verdict(nft.JUMP, ANSWER_CHAIN)
        yield fields.has_dscp(packets.ASKING_COPY) + fields.asked.renew((fields.source,)) + _CONFIRM_ALARM
        yield from self._for_twins(lambda twin: self._originals.has(twin) + nft.verdict(nft.DROP))
        for interface, admitted in self._admitted.items():
            elsewhere, admit = (
                matches.arrived_on(interface, negated=True),
                nft.verdict(nft.GOTO, f"pass/{admitted.name}"),
            )
            yield from (elsewhere + rule + admit for rule in self._for_flows(admitted.has))
        yield nft.verdict(nft.DROP)

    def _admission_chains(self, admitted: TimedSet) -> Iterator[ChainRules]:
        bridged, in_grace = self._bridged, self._in_grace

        def admit(flow: Key) -> bytes:
            return admitted.renew(flow) + bridged.has(flow) + bridged.remove(flow)

        def revoke(flow: Key) -> bytes:
            return bridged.has(flow) + in_grace.lacks(flow) + admitted.remove(flow)

        def start_grace(flow: Key) -> bytes:
            return in_grace.lacks(flow) + bridged.lacks(flow) + in_grace.add(flow) + bridged.add(flow)

        def prolong(flow: Key) -> bytes:
            return bridged.has(flow) + bridged.renew(flow) + admitted.renew(flow)

        yield f"admit/{admitted.name}", self._for_flows(admit)
        yield f"revoke/{admitted.name}", self._for_flows(revoke)
        yield f"pass/{admitted.name}", [*self._for_flows(start_grace), *self._for_flows(prolong)]

    def _record_twin(self, own: TimedSet, other: TimedSet, drop: bytes) -> list[bytes]:
        """Return the rules that record a twin in `own`, after a check has found that `other` does not have it.

        Two CPUs can run that check for both twins at the same moment. These rules then drop exactly one of them.
        """
        return self._for_twins(lambda twin: own.renew(twin) + self._either.is_repeated(twin) + other.has(twin) + drop)

    def _for_flows(self, rule: Callable[[Key], bytes]) -> list[bytes]:
        return [condition + rule(key) for condition, key in self._flow_keys]

    def _for_twins(self, rule: Callable[[Key], bytes]) -> list[bytes]:
        return [condition + rule(key) for condition, key in self._twin_keys]

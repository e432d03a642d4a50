"""Installs an `AccessPlan` as an nftables table. All calls block and may raise OSError.

The table sees packets as Tailscale's own filter does: incoming ones before destination NAT, so that a container's
published port counts as a port of the node, and outgoing ones after source NAT. It also recognizes replies in the same
way, without conntrack:

- A TCP packet passes unless it opens a connection. Open connections therefore survive every move.
- A UDP or SCTP packet passes if this node has sent a packet in the opposite direction, over any path.
- ICMP errors and echo replies pass.

A peer that is locked out gets none of this. Only vagus' own packets pass between it and this node, in either direction.

The table only drops packets. The host's own firewall still applies to those that it lets through.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from vagus_agent.base.kernel import nft_matches as matches
from vagus_agent.base.kernel import nft_sets, nfta
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.netlink import attribute, attributes
from vagus_agent.base.kernel.nft_sets import Key, TimedSet
from vagus_agent.base.kernel.nftables import BatchStep, ChainRules
from vagus_agent.config import Network
from vagus_agent.failover.access.plan import AccessPlan, Grant
from vagus_agent.overlay.policy import ALL_PORTS, ICMP, ICMPV6, SCTP, TCP, UDP

TABLE: Final = "vagus-access"

# Each hook's number and priority. The first runs after fragments are reassembled (-400), but before conntrack (-200)
# and destination NAT. The second runs after source NAT (100).
_HOOKS: Final = {"prerouting": (0, -250), "postrouting": (4, 250)}
# Replies pass for this many milliseconds after the last packet of a UDP flow. The kernel remembers 65,535 flows, which
# is enough for 200 new flows a second.
_FLOW_MS: Final = 300_000
# The ICMP types of an echo reply and of the errors.
_ICMP_REPLIES: Final = {(4, ICMP): (0, 3, 11, 12), (6, ICMPV6): (129, 1, 2, 3, 4)}
_IPV6_FRAGMENT_HEADER: Final = 44
_ACCEPT, _DROP = nft.verdict(nft.ACCEPT), nft.verdict(nft.DROP)
# `read_flows` stops after about 30,000 flows.
_MAX_FLOW_BYTES: Final = 2_000_000


class Flow(NamedTuple):
    # The flow that was used last has the most time left.
    left_ms: int
    local: bytes
    remote: bytes
    protocol: int
    ports: bytes


def install(plan: AccessPlan, *, keep_flows: bool = True) -> None:
    """Install or update the table in one transaction. With `keep_flows`, running UDP flows still get their replies."""
    table, existing = attribute(nfta.TABLE_NAME, TABLE), nft.chain_names(nft.INET, TABLE)
    if keep_flows and existing and not nft.is_dormant(nft.INET, TABLE):
        delete = (
            (nft.DELETE_CHAIN, table + attribute(nfta.CHAIN_NAME, name)) for name in existing if name not in _HOOKS
        )
        # This fails if another program has changed the table's sets or hooks. The table is then replaced below.
        with suppress(OSError):
            nft.commit(nft.INET, (nft.DELETE_RULE, table), *delete, *_content(plan))
            return
    nft.commit(nft.INET, *nft.recreate_table(TABLE), *_content(plan))


def fingerprint() -> tuple[bytes, ...]:
    """Return a value that changes whenever the table is replaced, or gains or loses a rule.

    The value is empty if the table is missing or turned off.
    """
    handle = nft.table_handle(nft.INET, TABLE)
    if not handle or nft.is_dormant(nft.INET, TABLE):
        return ()
    return (handle, *(rule.handle for rule in nft.rules(nft.INET, TABLE)))


def read_flows() -> Iterator[Flow]:
    """Yield the UDP and SCTP flows whose replies pass."""
    for version, size in ((4, 4), (6, 16)):
        for elements in nft.element_lists(nft.INET, TABLE, _flows(version).name, _MAX_FLOW_BYTES):
            for fields in (dict(attributes(element)) for _, element in attributes(elements)):
                [(_, key)] = attributes(fields[nfta.SET_ELEM_KEY])
                # The protocol and each port are padded to four bytes.
                ports, left_ms = key[-8:-6] + key[-4:-2], int.from_bytes(fields.get(nfta.SET_ELEM_EXPIRATION, b""))
                yield Flow(left_ms, key[:size], key[size : 2 * size], key[-12], ports)


def remove() -> None:
    nft.remove_table(nft.INET, TABLE)


def _content(plan: AccessPlan) -> Iterator[BatchStep]:
    chains = dict(_chains(plan)) if plan.has_rules else {}
    for name, rules in _lockout_chains(plan) if plan.locked_out else ():
        chains[name] = [*rules, *chains.get(name, ())]
    chains = {name: [] for name in _HOOKS} | chains | {"own-ports": [*_grant_rules(plan.own_ports)]}
    yield from (_flows(version).create(TABLE) for version in (4, 6))
    for name in chains:
        plain = nft.NEW_CHAIN, attribute(nfta.CHAIN_TABLE, TABLE) + attribute(nfta.CHAIN_NAME, name)
        yield nft.filter_chain(TABLE, name, *_HOOKS[name]) if name in _HOOKS else plain
    yield from ((nft.NEW_RULE, nft.rule(TABLE, name, rule)) for name, rules in chains.items() for rule in rules)


def _chains(plan: AccessPlan) -> Iterator[ChainRules]:
    def goto(chain: str) -> bytes:
        return nft.verdict(nft.GOTO, chain)

    flow_protocols = [matches.is_protocol(protocol) for protocol in (UDP, SCTP)]
    filter_tunnels = (matches.arrived_on(tunnel) + goto("check-destination") for tunnel in plan.tunnels)
    # Replies over Tailscale keep a flow alive too, so that it is still known when the traffic moves.
    renew = (protocol + matches.arrived_on(plan.overlay) + goto("check-flow") for protocol in flow_protocols)
    yield "prerouting", [*filter_tunnels, *renew]
    yield "check-destination", [*(_address_in(network, source=False) + goto("admit") for network in plan.local), _DROP]
    yield "check-flow", [_known_flow(version) + _ACCEPT for version in (4, 6)]
    outgoing = [matches.leaves_on(interface) for interface in (plan.overlay, *plan.tunnels)]
    yield "postrouting", [protocol + path + goto("record-flow") for protocol in flow_protocols for path in outgoing]
    # vxlan uses thousands of source ports, and gets no replies on them.
    skip_vxlan = (matches.is_udp_to(port) + _ACCEPT for port in matches.VXLAN_PORTS)
    record = (matches.is_version(version) + _flows(version).renew(_key(version, outgoing=True)) for version in (4, 6))
    yield "record-flow", [*skip_vxlan, *record]

    # Sources with the same grants share a chain.
    names = {grants: f"grants-{number}" for number, (_, grants) in enumerate(plan.sources)}
    yield (
        "admit",
        [
            *(reply + _ACCEPT for reply in _stateless_replies()),
            *(protocol + nft.verdict(nft.JUMP, "check-flow") for protocol in flow_protocols),
            nft.verdict(nft.JUMP, "own-ports"),
            *(
                _address_in(source, source=True) + nft.verdict(nft.JUMP, names[grants])
                for source, grants in plan.sources
            ),
            nft.expression("counter") + _DROP,
        ],
    )
    yield from ((name, [*_grant_rules(grants)]) for grants, name in names.items())


def _lockout_chains(plan: AccessPlan) -> Iterator[ChainRules]:
    def jump(chain: str) -> bytes:
        return nft.verdict(nft.JUMP, chain)

    yield "prerouting", [matches.arrived_on(tunnel) + jump("check-sender") for tunnel in plan.tunnels]
    yield "postrouting", [matches.leaves_on(tunnel) + jump("check-receiver") for tunnel in plan.tunnels]
    yield "check-sender", [_address_in(each, source=True) + jump("from-locked-out") for each in plan.locked_out]
    yield "check-receiver", [_address_in(each, source=False) + jump("to-locked-out") for each in plan.locked_out]
    # The broker's own machine can be locked out, and its controller must still be able to report that.
    replies = (_continues_tcp() + matches.has_port(port, source=True) for port in plan.server_ports)
    requests = (matches.is_protocol(TCP) + matches.has_port(port, source=False) for port in plan.server_ports)
    own = (
        _address_in(grant.destination, source=True)
        + matches.is_protocol(grant.protocol)
        + matches.has_port(port, source=True)
        for grant in plan.own_ports
        for first, last in grant.ports
        for port in range(first, last + 1)
    )
    yield "from-locked-out", [*(each + _ACCEPT for each in (*_later_fragments(), *replies)), jump("own-ports"), _DROP]
    yield "to-locked-out", [*(each + _ACCEPT for each in (*requests, *own)), _DROP]


def _continues_tcp() -> bytes:
    return matches.has_tcp_flags(matches.TCP_SYN, matches.TCP_SYN | matches.TCP_ACK, negated=True)


def _later_fragments() -> Iterator[bytes]:
    # Only the first fragment of a packet has its ports, and the later ones are useless without it.
    yield matches.is_version(4) + nft.payload(6, 2) + nft.masked(b"\x1f\xff") + nft.equals(bytes(2), negated=True)
    yield matches.is_version(6) + _ipv6_fragment_offset() + nft.equals(bytes(2), negated=True)


def _stateless_replies() -> Iterator[bytes]:
    yield from _later_fragments()
    yield _continues_tcp()
    for (version, protocol), kinds in _ICMP_REPLIES.items():
        icmp = matches.is_version(version) + matches.is_protocol(protocol) + nft.payload(0, 1, nft.TRANSPORT_HEADER)
        yield from (icmp + nft.equals(bytes([kind])) for kind in kinds)


def _ipv6_fragment_offset() -> bytes:
    register, header, offset, length = 1, 2, 3, 4
    position = attribute(header, bytes([_IPV6_FRAGMENT_HEADER])) + nft.u32(offset, 2) + nft.u32(length, 2)
    return nft.expression("exthdr", nft.u32(register, nft.REGISTER), position) + nft.masked(b"\xff\xf8")


def _grant_rules(grants: Iterable[Grant]) -> Iterator[bytes]:
    for grant in grants:
        match = _address_in(grant.destination, source=False) + matches.is_protocol(grant.protocol)
        for ports in grant.ports:
            yield match + (b"" if ports == ALL_PORTS else matches.is_to_ports(*ports)) + _ACCEPT


def _address_in(network: Network, *, source: bool) -> bytes:
    return matches.is_version(network.version) + nft.address_in(network, source=source)


def _known_flow(version: int) -> bytes:
    flows, key = _flows(version), _key(version, outgoing=False)
    return matches.is_version(version) + flows.has(key) + flows.renew(key)


def _flows(version: int) -> TimedSet:
    return TimedSet(f"flows-ipv{version}", _key(version, outgoing=True), _FLOW_MS)


def _key(version: int, *, outgoing: bool) -> Key:
    """Return the key of a packet's flow: local and remote address, protocol, local and remote port."""
    addresses = nft_sets.address_fields(version)
    ports = [nft_sets.packet_field(nft.TRANSPORT_HEADER, offset, 2, nft_sets.PORT) for offset in (0, 2)]
    order = 1 if outgoing else -1
    return (*addresses[::order], nft_sets.meta_field(matches.META_L4PROTO, 1, nft_sets.PROTOCOL), *ports[::order])

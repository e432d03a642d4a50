"""Installs the nftables table that copies packets, and reads its counters. All calls block and may raise OSError.

There is one table for each IP version, because the `dup` statement does not exist in the `inet` family.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from vagus_agent.base.kernel import nft_matches as matches
from vagus_agent.base.kernel import nfta
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.netlink import attribute, attributes, nested
from vagus_agent.base.kernel.nftables import BatchStep, ChainRules
from vagus_agent.config import Config
from vagus_agent.failover.copies import receiving, sending
from vagus_agent.failover.copies.counts import KernelCounts
from vagus_agent.failover.copies.packets import PacketFields
from vagus_agent.failover.copies.plan import CopyRoute, TableLayout, table_layout
from vagus_agent.failover.copies.sampling import SamplingRules

TABLE: Final = "vagus-copies"

_FAMILIES: Final = {4: nft.IPV4, 6: nft.IPV6}
# Each hook's number and priority. The chains run after the host's firewall (priority 0), and must see the peer's own
# address. Source NAT (priority 100) also runs on input, where it restores a service's address in the replies. So the
# chains run before source NAT on input, and after it on postrouting.
_HOOKS: Final = {"input": (1, 99), "forward": (2, 200), "postrouting": (4, 200)}
_NEW_OBJECT, _GET_OBJECT = 18, 19


def install(layout: TableLayout) -> list[bytes]:
    """Install or replace the table, and return its `handles`.

    The table checks incoming copies, and sends none until `set_copying` is called.
    """
    for version, family in _FAMILIES.items():
        if version in layout.versions:
            nft.commit(family, *_table_steps(layout, PacketFields(version)))
        else:
            nft.remove_table(family, TABLE)
    return handles()


def set_copying(layout: TableLayout, routes: Mapping[str, Sequence[CopyRoute]], always_ports: Sequence[int]) -> None:
    """Replace the copy routes of the peers in `routes`, and the ports that are always copied."""
    for version in layout.versions:
        fields = PacketFields(version)
        sender, receiver = sending.SendingRules(layout, fields), receiving.ReceivingRules(layout, fields)
        chains = [sender.port_rules(always_ports), receiver.port_rules(always_ports)]
        for peer, peer_routes in routes.items():
            chains += [*sender.peer_chains(peer, peer_routes), receiver.wait_rules(peer, peer_routes)]
        flush = (
            (nft.DELETE_RULE, attribute(nfta.RULE_TABLE, TABLE) + attribute(nfta.RULE_CHAIN, chain))
            for chain, _ in chains
        )
        nft.commit(_FAMILIES[version], *flush, *_rule_steps(chains))


def is_installed(config: Config) -> bool:
    return all(
        nft.rules(_FAMILIES[version], TABLE, hook) for version in table_layout(config).versions for hook in _HOOKS
    )


def handles() -> list[bytes]:
    """Return numbers that change whenever a table is replaced, or a saved one is loaded on top of it."""
    rules = [rule.handle for family in _FAMILIES.values() for rule in nft.rules(family, TABLE, "input")]
    return [handle for family in _FAMILIES.values() if (handle := nft.table_handle(family, TABLE))] + rules


def remove() -> None:
    for family in _FAMILIES.values():
        nft.remove_table(family, TABLE)


def read_counts(layout: TableLayout) -> dict[str, KernelCounts]:
    """Return each peer's counters, summed over both IP versions."""
    packet_counts: Counter[str] = Counter()
    byte_counts: Counter[str] = Counter()
    for version in layout.versions:
        for counter in nft.dump(_FAMILIES[version], _GET_OBJECT, attribute(nfta.OBJ_TABLE, TABLE)):
            name, values = (
                counter[nfta.OBJ_NAME].rstrip(b"\0").decode(errors="replace"),
                dict(attributes(counter[nfta.OBJ_DATA])),
            )
            byte_counts[name] += int.from_bytes(values.get(nfta.COUNTER_BYTES, b""))
            packet_counts[name] += int.from_bytes(values.get(nfta.COUNTER_PACKETS, b""))
    counts = {}
    for peer in layout.peers:
        sent, first, late = _counters(peer)
        counts[peer] = KernelCounts(packet_counts[sent], byte_counts[sent], packet_counts[first], packet_counts[late])
    return counts


def _counters(peer: str) -> tuple[str, str, str]:
    return sending.sent_counter(peer), receiving.first_counter(peer), receiving.late_counter(peer)


def _table_steps(layout: TableLayout, fields: PacketFields) -> Iterator[BatchStep]:
    table = attribute(nfta.TABLE_NAME, TABLE)
    sender, receiver = sending.SendingRules(layout, fields), receiving.ReceivingRules(layout, fields)
    yield from nft.recreate_table(TABLE)
    for timed_set in (*fields.sets, *SamplingRules(fields).sets, *sender.sets, *receiver.sets):
        yield timed_set.create(TABLE)
    for peer in layout.peers:
        for name in _counters(peer):
            yield (
                _NEW_OBJECT,
                table
                + attribute(nfta.OBJ_NAME, name)
                + nft.u32(nfta.OBJ_TYPE, nft.COUNTER_OBJECT)
                + nested(nfta.OBJ_DATA),
            )
    incoming = [matches.arrived_on(name) + nft.verdict(nft.JUMP, receiving.ENTRY_CHAIN) for name in layout.interfaces]
    # TCP copies still have their DSCP mark here. Clear it before forwarding, or the next vagus node would check the
    # packet as a copy and drop it.
    unmark = [fields.is_copy() + matches.arrived_on(name) + fields.set_dscp(0) for name in layout.interfaces]
    outgoing = [matches.leaves_on(name) + nft.verdict(nft.GOTO, sending.ENTRY_CHAIN) for name in layout.interfaces]
    chains = [*sender.chains(), *receiver.chains()]
    for name, (number, priority) in _HOOKS.items():
        yield nft.filter_chain(TABLE, name, number, priority)
    for name, _ in chains:
        yield nft.NEW_CHAIN, table + attribute(nfta.CHAIN_NAME, name)
    yield from _rule_steps([*chains, ("input", incoming), ("forward", incoming + unmark), ("postrouting", outgoing)])


def _rule_steps(chains: Iterable[ChainRules]) -> Iterator[BatchStep]:
    return ((nft.NEW_RULE, nft.rule(TABLE, chain, rule)) for chain, rules in chains for rule in rules)

"""Keeps containers' connections to peers alive when traffic moves to another path (`cluster.snat_containers`).

Docker, Podman and Incus masquerade the connections of their containers. The kernel forgets a masqueraded connection
when its packets start to leave through another interface. A move would therefore break the connection.

This module adds an nftables table that uses SNAT instead. On every path, the table sets the source to this node's
service address (the address that stays the same after a move). The table handles only connections that the host would
otherwise masquerade.

Calls block and may raise OSError.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from vagus_agent.base.kernel import nfta
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.netlink import attribute
from vagus_agent.config import Config, Network
from vagus_agent.failover.cluster import snat
from vagus_agent.failover.cluster.plan import SnatRule
from vagus_agent.failover.netfilter import masquerade, ruleset
from vagus_agent.failover.netfilter.host import HostNetworks
from vagus_agent.failover.netfilter.masquerade import Masquerade
from vagus_agent.failover.netfilter.ruleset import Ruleset
from vagus_agent.links.routes.lookup import destinations, own_address

TABLE: Final = "vagus-containers"
# The maximum number of source networks. With this limit, the whole table fits into one netlink message.
_MAX_SOURCES: Final = 256


def read_rulesets(config: Config, host: HostNetworks) -> dict[int, Ruleset]:
    """Return the nftables ruleset of each IP version.

    An IP version is included only if this node forwards its packets and has a service address of that version.
    """
    return {version: ruleset.read(version) for version in sorted(host.forwarded) if own_address(config, version)}


def find_masquerades(
    config: Config, host: HostNetworks, rulesets: Mapping[int, Ruleset], pod_networks: Sequence[Network]
) -> list[Masquerade]:
    """Return the source networks whose connections to peers the host masquerades.

    Pod networks are left out, because `cluster.snat_pods` handles them.
    """
    masquerades = []
    for version, rules in rulesets.items():
        targets = [prefix for peer in config.peers for prefix in destinations(peer) if prefix.version == version]
        local = {network: interface for network, interface in host.local.items() if network.version == version}
        ignored = [prefix for prefix in pod_networks if prefix.version == version]
        masquerades += masquerade.find(rules.source_nat, host.paths[config.paths[0].name], targets, local, ignored)
    return masquerades


def installed_rules() -> list[str]:
    """Return the rules that this module's table has in the kernel. Each rule is identified by its nftables comment."""
    return sorted(rule.comment for rule in nft.rules(nft.INET, TABLE))


def describe_rules(config: Config, masquerades: Sequence[Masquerade]) -> list[str]:
    """Return the rules that the table should have for `masquerades`, in the same form as `installed_rules`."""
    return sorted(comment for _, _, comment in _rules(config, masquerades))


def reconcile(config: Config, masquerades: Sequence[Masquerade], *, adopt: bool) -> None:
    """Update the table to match `masquerades`.

    If the table changes or `adopt` is true, open connections also get new conntrack entries. The connections then
    survive a move; see `snat.adopt`.
    """
    differs = installed_rules() != describe_rules(config, masquerades)
    if differs and not masquerades:
        nft.remove_table(nft.INET, TABLE)
    elif differs:
        if sum(len(group.sources) for group in masquerades) > _MAX_SOURCES:
            raise OSError(0, f"the firewall masquerades more than {_MAX_SOURCES} separate networks")
        rules = list(_rules(config, masquerades))
        chains = sorted({chain for chain, _, _ in rules} - {"postrouting"})
        nft.commit(
            nft.INET,
            *nft.recreate_table(TABLE),
            snat.nat_chain(TABLE),
            *(
                (nft.NEW_CHAIN, attribute(nfta.CHAIN_TABLE, TABLE) + attribute(nfta.CHAIN_NAME, chain))
                for chain in chains
            ),
            *((nft.NEW_RULE, nft.rule(TABLE, *rule)) for rule in rules),
        )
    if differs or adopt:
        snat.adopt([rule for group in masquerades for rule in _snat_rules(config, group)], TABLE)


def _snat_rules(config: Config, group: Masquerade) -> Iterator[SnatRule]:
    for destination in group.destinations:
        if (own := own_address(config, destination.version)) is not None:
            yield SnatRule("to", destination, own)


def _rules(config: Config, masquerades: Sequence[Masquerade]) -> Iterator[tuple[str, bytes, str]]:
    """Yield (chain, expressions, comment) for each rule. Each item of `masquerades` gets its own chain."""
    for number, group in enumerate(masquerades, 1):
        chain = f"peers-{number}"
        for source in group.sources:
            match = snat.match_family(source.version) + nft.address_in(source, source=True)
            yield "postrouting", match + nft.verdict(nft.JUMP, chain), f"from {source} to {chain}"
        for rule in _snat_rules(config, group):
            match = snat.match_family(rule.own_address.version) + nft.address_in(rule.network, source=False)
            yield chain, match + snat.translate_to(rule.own_address), f"{chain}: {rule}"

"""Manages the rule in Tailscale's firewall chains that admits the backup's packets.

Tailscale keeps its chains in the nftables table `ip filter`, both in nftables mode and in iptables mode (with
iptables-nft). The rule is therefore written the way iptables would write it:

    -A ts-input -s 100.64.0.0/10 -i wg-vagus -m comment --comment "vagus: backup" -j RETURN

All calls block briefly and may raise OSError.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Final, NamedTuple

from vagus_agent.cluster.plan import FORWARD, INPUT, Admission
from vagus_agent.kernel import nftables as nft
from vagus_agent.kernel.netlink import attribute, attributes
from vagus_agent.overlay.ranges import CGNAT

_TABLE: Final = "filter"
_COMMENT: Final = "vagus: backup"
_META_IIFNAME: Final = 6
_HANDLE, _POSITION = 3, 6


class TailscaleChains(NamedTuple):
    """The rules in Tailscale's chains that decide whether the backup's packets pass.

    `drops` maps each chain to the handle of Tailscale's drop rule. `own_rules` maps the chain and handle of each vagus
    rule to what it admits, or to None if the rule is a duplicate or comes after the drop.
    """

    drops: dict[str, bytes]
    own_rules: dict[tuple[str, bytes], Admission | None]

    @property
    def admitted(self) -> frozenset[Admission]:
        return frozenset(filter(None, self.own_rules.values()))


def read() -> TailscaleChains:
    chains = TailscaleChains({}, {})
    for chain in (INPUT, FORWARD):
        for rule in nft.rules(nft.IPV4, _TABLE, chain):
            # Kubernetes' network policy controller rewrites the table with iptables-restore, which moves the rule's
            # comment into one of its expressions. Look in both places.
            if rule.comment == _COMMENT or _COMMENT.encode() in rule.expressions:
                names = (
                    value.rstrip(b"\0").decode(errors="replace")
                    for value in _compared_values(rule)
                    if value != CGNAT[0].packed
                )
                admission = Admission(chain, next(names, ""))
                useless = chain in chains.drops or admission in chains.own_rules.values()
                chains.own_rules[chain, rule.handle] = None if useless else admission
            elif CGNAT[0].packed in _compared_values(rule) and _is_drop_rule(rule):
                chains.drops.setdefault(chain, rule.handle)
    return chains


def reconcile(chains: TailscaleChains, wanted: Collection[Admission]) -> None:
    steps = []
    for chain, interface in set(wanted) - chains.admitted:
        match = nft.meta(_META_IIFNAME) + nft.equals(interface.encode() + b"\0") + nft.address_in(CGNAT, source=True)
        rule = nft.rule(_TABLE, chain, match + nft.expression("counter") + nft.verdict(nft.RETURN), _COMMENT)
        # Position the new rule relative to Tailscale's drop rule. If Tailscale has just emptied the chain in order to
        # delete it, the insert then fails and leaves the chain empty.
        steps.append((nft.INSERT_RULE, rule + attribute(_POSITION, chains.drops[chain])))
    for (chain, handle), admission in chains.own_rules.items():
        if admission not in wanted:
            steps.append((nft.DELETE_RULE, attribute(1, _TABLE) + attribute(2, chain) + attribute(_HANDLE, handle)))
    if steps:
        # This error means that the chain has changed since it was read. That change triggers another reconcile.
        with suppress(FileNotFoundError):
            nft.commit(nft.IPV4, *steps)


def _compared_values(rule: nft.RawRule) -> list[bytes]:
    return [value for comparison in nft.parts(rule, "cmp") for _, value in attributes(comparison[3])]


def _is_drop_rule(rule: nft.RawRule) -> bool:
    data = (dict(attributes(part[2])) for part in nft.parts(rule, "immediate"))
    return any(part.get(2) == nft.u32(1, nft.DROP) for part in data)

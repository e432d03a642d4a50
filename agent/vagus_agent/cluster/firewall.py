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
from vagus_agent.diagnostics.obstacles import CGNAT
from vagus_agent.kernel import nftables as nft
from vagus_agent.kernel.netlink import attribute, attributes

_TABLE: Final = "filter"
_COMMENT: Final = "vagus: backup"
_META_IIFNAME: Final = 6
_HANDLE, _POSITION = 3, 6


class Chains(NamedTuple):
    """The relevant rules in Tailscale's chains.

    `drops` maps each chain to the handle of Tailscale's drop rule. `ours` maps the chain and handle of each vagus rule
    to what it admits, or to None if the rule is a duplicate or comes after the drop.
    """

    drops: dict[str, bytes]
    ours: dict[tuple[str, bytes], Admission | None]

    @property
    def admitted(self) -> frozenset[Admission]:
        return frozenset(filter(None, self.ours.values()))


def read() -> Chains:
    found = Chains({}, {})
    for chain in (INPUT, FORWARD):
        for rule in nft.rules(nft.IPV4, _TABLE, chain):
            # iptables-restore, as Kubernetes' network policies run it, turns the comment into an expression.
            if rule.comment == _COMMENT or _COMMENT.encode() in rule.expressions:
                names = (
                    each.rstrip(b"\0").decode(errors="replace") for each in _compared(rule) if each != CGNAT[0].packed
                )
                admission = Admission(chain, next(names, ""))
                useless = chain in found.drops or admission in found.ours.values()
                found.ours[chain, rule.handle] = None if useless else admission
            elif CGNAT[0].packed in _compared(rule) and _drops(rule):
                found.drops.setdefault(chain, rule.handle)
    return found


def reconcile(chains: Chains, wanted: Collection[Admission]) -> None:
    steps = []
    for chain, interface in set(wanted) - chains.admitted:
        match = nft.meta(_META_IIFNAME) + nft.equals(interface.encode() + b"\0") + nft.address_in(CGNAT, source=True)
        rule = nft.rule(_TABLE, chain, match + nft.expression("counter") + nft.verdict(nft.RETURN), _COMMENT)
        # Insert relative to the drop rule, so that the insert fails if Tailscale has just emptied the chain in order to
        # delete it.
        steps.append((nft.INSERT_RULE, rule + attribute(_POSITION, chains.drops[chain])))
    for (chain, handle), admission in chains.ours.items():
        if admission not in wanted:
            steps.append((nft.DELETE_RULE, attribute(1, _TABLE) + attribute(2, chain) + attribute(_HANDLE, handle)))
    if steps:
        # This error means that the chain has changed since it was read. That change triggers another reconcile.
        with suppress(FileNotFoundError):
            nft.commit(nft.IPV4, *steps)


def _compared(rule: nft.Rule) -> list[bytes]:
    return [value for each in nft.parts(rule, "cmp") for _, value in attributes(each[3])]


def _drops(rule: nft.Rule) -> bool:
    data = (dict(attributes(each[2])) for each in nft.parts(rule, "immediate"))
    return any(each.get(2) == nft.u32(1, nft.DROP) for each in data)

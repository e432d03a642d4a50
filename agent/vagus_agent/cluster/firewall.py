"""Our rule in Tailscale's chains. Its nftables mode and its iptables mode (with iptables-nft) both keep them in the
nftables table `ip filter`, so the rule is written as iptables would write it:

    -A ts-input -s 100.64.0.0/10 -i wg-vagus -m comment --comment "vagus: backup" -j RETURN

Every call blocks for a moment, and raises OSError.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Final, NamedTuple

from vagus_agent.cluster.plan import FORWARD, INPUT, Admission
from vagus_agent.core.obstacles import CGNAT
from vagus_agent.net import nftables as nft
from vagus_agent.wireguard.netlink import attribute, attributes

_TABLE: Final = "filter"
_COMMENT: Final = "vagus: backup"
_META_IIFNAME: Final = 6
_HANDLE, _POSITION = 3, 6


class Chains(NamedTuple):
    """Handles. `drops`: by chain; `ours`: with what each admits, None for one that is of no use where it stands."""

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
        # Relative to the drop, so that it fails in a chain that Tailscale has just emptied in order to delete it.
        steps.append((nft.INSERT_RULE, rule + attribute(_POSITION, chains.drops[chain])))
    for (chain, handle), admission in chains.ours.items():
        if admission not in wanted:
            steps.append((nft.DELETE_RULE, attribute(1, _TABLE) + attribute(2, chain) + attribute(_HANDLE, handle)))
    if steps:
        # The chain has changed since it was read, and that wakes the agent again.
        with suppress(FileNotFoundError):
            nft.commit(nft.IPV4, *steps)


def _compared(rule: nft.Rule) -> list[bytes]:
    return [value for each in nft.parts(rule, "cmp") for _, value in attributes(each[3])]


def _drops(rule: nft.Rule) -> bool:
    data = (dict(attributes(each[2])) for each in nft.parts(rule, "immediate"))
    return any(each.get(2) == nft.u32(1, nft.DROP) for each in data)

"""Adds a rule to Tailscale's firewall chains, so that Tailscale does not drop packets from the backup network.

Tailscale keeps its chains in the nftables table `ip filter`. It does so both in nftables mode and in iptables mode
(with iptables-nft). To work in both modes, vagus writes the rule exactly as iptables would:

    -A ts-input -s 100.64.0.0/10 -i wg-vagus -m comment --comment "vagus: backup" -j RETURN

All calls block briefly and may raise OSError.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Final, NamedTuple

from vagus_agent.base.kernel import nfta
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.netlink import attribute, attributes
from vagus_agent.failover.cluster.plan import Admission
from vagus_agent.overlay.chains import COMMENT, FORWARD, INPUT, TABLE, is_own_rule
from vagus_agent.overlay.ranges import CGNAT

_META_IIFNAME: Final = 6
_HANDLE, _POSITION = 3, 6


class TailscaleChains(NamedTuple):
    """The rules in Tailscale's chains that decide whether the backup's packets pass.

    `drops` maps each chain to the handle of Tailscale's drop rule.

    `own_rules` holds the rules that vagus added, keyed by (chain, handle). The value names the chain and the interface
    whose packets the rule admits. The value is None for a useless rule: a duplicate, or a rule after the drop rule.
    """

    drops: dict[str, bytes]
    own_rules: dict[tuple[str, bytes], Admission | None]

    @property
    def admitted(self) -> frozenset[Admission]:
        return frozenset(filter(None, self.own_rules.values()))


def read() -> TailscaleChains:
    chains = TailscaleChains({}, {})
    for chain in (INPUT, FORWARD):
        for rule in nft.rules(nft.IPV4, TABLE, chain):
            if is_own_rule(rule.comment, rule.expressions):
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
        rule = nft.rule(TABLE, chain, match + nft.expression("counter") + nft.verdict(nft.RETURN), COMMENT)
        # Position the new rule by the handle of Tailscale's drop rule, directly before that rule. This also makes the
        # insert fail if Tailscale has just emptied the chain in order to delete it. A new rule in that chain would get
        # in the way of the deletion.
        steps.append((nft.INSERT_RULE, rule + attribute(_POSITION, chains.drops[chain])))
    for (chain, handle), admission in chains.own_rules.items():
        if admission not in wanted:
            steps.append(
                (
                    nft.DELETE_RULE,
                    attribute(nfta.RULE_TABLE, TABLE) + attribute(nfta.RULE_CHAIN, chain) + attribute(_HANDLE, handle),
                )
            )
    if steps:
        # FileNotFoundError means that the chain changed after it was read. The change causes another call of this
        # function, so the error can be ignored.
        with suppress(FileNotFoundError):
            nft.commit(nft.IPV4, *steps)


def _compared_values(rule: nft.RawRule) -> list[bytes]:
    return [value for comparison in nft.parts(rule, "cmp") for _, value in attributes(comparison[nfta.CMP_DATA])]


def _is_drop_rule(rule: nft.RawRule) -> bool:
    data = (dict(attributes(part[nfta.IMMEDIATE_DATA])) for part in nft.parts(rule, "immediate"))
    return any(part.get(nfta.DATA_VERDICT) == nft.u32(nfta.VERDICT_CODE, nft.DROP) for part in data)

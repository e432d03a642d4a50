"""Describes vagus's routing rules, and compares them with those of other programs."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from vagus_agent.base.kernel.entries import KEEP_OUT_PRIORITY, Rule
from vagus_agent.base.kernel.routes import Kernel
from vagus_agent.config import Config, SteeringConfig
from vagus_agent.links.routes.lookup import own_address

MAIN_TABLE, LOCAL_TABLE = 254, 255
# These addresses stand for the internet in route lookups, and are never contacted. They are reserved for documentation,
# so normally only a default route matches them.
_INTERNET_ADDRESSES: Final = {4: ("203.0.113.201", "198.51.100.201"), 6: ("2001:db8:ffff::1", "3fff::1")}


def wanted_rules(config: Config, families: Iterable[int]) -> frozenset[Rule]:
    """Return one rule for each of `families`, except the families in which this node has no service address."""
    return frozenset(own_rule(config.steering, family) for family in families if own_address(config, family))


def own_rule(steering: SteeringConfig, family: int) -> Rule:
    return Rule(
        family=family,
        priority=steering.priority,
        table=steering.table,
        mark=steering.mark,
        mask=steering.mask,
        inverted=True,
        protocol=steering.protocol,
    )


def internet_address(config: Config, family: int) -> str | None:
    """Return an address that stands for the internet in a route lookup.

    Return None if every candidate address lies inside the prefixes of the peers.
    """
    prefixes = [prefix for peer in config.peers for prefix in peer.prefixes]
    return next(
        (
            address
            for address in _INTERNET_ADDRESSES[family]
            if not any(ip_address(address) in network for network in prefixes)
        ),
        None,
    )


def rules_ahead_of_vpn(own: Rule, others: Iterable[Rule], internet_table: int) -> frozenset[Rule]:
    """Return copies of vagus's rules, with a priority just before the rules of a full-tunnel VPN.

    A full-tunnel VPN adds a rule that captures all traffic, including the traffic to the peers. The copies let vagus
    route first. The rules that keep Tailscale's packets out of a network are copied too. vagus does not try to get
    ahead of a rule for specific destinations, because somebody added such a rule on purpose.

    `others` are the rules of other programs in the same address family. `internet_table` is the table in which the
    kernel finds the route to `internet_address`.

    When the VPN stops, the result is empty, so the copies are removed. The removal matters because wg-quick inserts its
    rules before all existing rules. If the copies stayed, each reconnect would push the priorities of both programs
    closer to 0.
    """
    early = [rule for rule in others if rule.priority <= max(own.priority, KEEP_OUT_PRIORITY)]
    vpn = [rule for rule in early if rule.action == "lookup" and rule.table == internet_table and _catches_all(rule)]
    if not vpn:
        return frozenset()
    first = min(rule.priority for rule in early if rule in vpn or rule.suppresses)
    # Never give one of our rules priority 0. Every rule that is later added without a priority would also get 0. Those
    # later rules would then run in the reverse of their intended order.
    if first <= 1:
        return frozenset()
    keep_out = [r for r in early if r.priority == KEEP_OUT_PRIORITY and r.action == "prohibit" and r.destination]
    return frozenset(
        replace(rule, priority=min(first - 1, KEEP_OUT_PRIORITY - 1), protocol=own.protocol)
        for rule in (own, *keep_out)
        if rule.priority >= first
    )


def _catches_all(rule: Rule) -> bool:
    # Decide whether the rule matches all internet traffic. The main table is a special case, because a lookup that
    # matches no other rule also ends there. An internet route in the main table therefore does not prove that this rule
    # matched. So a rule for the main table counts only if the rule has no conditions.
    conditional = rule.selector if rule.table == MAIN_TABLE else rule.destination and not rule.inverted
    return not conditional and (not rule.mark or rule.inverted)


async def rules_ahead(kernel: Kernel, config: Config, rules: frozenset[Rule]) -> frozenset[Rule]:
    """Return the rules that must precede a full-tunnel VPN's rules, for all address families."""
    ahead: frozenset[Rule] = frozenset()
    if config.steering.enabled and config.steering.ahead_of_vpn:
        for own in wanted_rules(config, kernel.families):
            if address := internet_address(config, own.family):
                others = (rule for rule in rules if rule.family == own.family and rule.protocol != own.protocol)
                ahead |= rules_ahead_of_vpn(own, others, (await kernel.lookup(address)).table)
    return ahead


def shadowing_rules(config: Config, rules: Collection[Rule], family: int) -> list[Rule]:
    """Return other programs' rules that the kernel evaluates before ours or at the same priority.

    The rule for table `local` always comes first and is omitted.
    """
    own = own_rule(config.steering, family)
    first = min((r.priority for r in rules if replace(r, priority=own.priority) == own), default=own.priority)
    return sorted(
        (
            rule
            for rule in rules
            if rule.family == family
            and rule.protocol != config.steering.protocol
            and rule.table != LOCAL_TABLE
            and rule.priority <= first
        ),
        key=lambda rule: rule.priority,
    )


def keep_out_protocol(config: Config) -> int:
    """Return the protocol number that marks the routing rules of `cluster.keep_tailscale_out`.

    The number must differ from `steering.protocol`. The routing code deletes every unknown rule that is marked with
    `steering.protocol`, so it would delete these rules too.
    """
    return config.steering.protocol ^ 1

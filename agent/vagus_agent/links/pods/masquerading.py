"""Finds out whether flannel masquerades an IPv6 pod network.

k3s always writes FLANNEL_IPMASQ=true into flannel's file subnet.env. However, k3s masquerades IPv6 only if it runs with
--flannel-ipv6-masq. This module therefore reads the kernel's firewall rules instead of trusting the file.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from vagus_agent.base.kernel import netlink, nfta
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.netlink import attributes
from vagus_agent.config import Network

# The file exists only while the kernel has ip6tables-legacy's module loaded, and only root can read it.
_LEGACY_TABLES: Final = Path("/proc/thread-self/net/ip6_tables_names")


def masquerades_ipv6(network: Network, all_networks: Iterable[Network]) -> bool:
    """Return whether flannel really masquerades `network`, which subnet.env lists as masqueraded.

    If the firewall rules cannot be read, as with iptables-legacy, return True. True is the safer guess. An unnecessary
    SNAT rule only changes the source address that a peer sees. A missing SNAT rule lets every move reset connections.

    This call blocks briefly.
    """
    try:
        if _has_masquerade_rule(network):
            return True
        # flannel writes all of its rules to one place: nftables or iptables-legacy. If other flannel rules are in
        # nftables, then flannel uses nftables, and the masquerade rule really does not exist.
        if nft.rules(netlink.FAMILIES[6], "filter", "FLANNEL-FWD") or nft.rules(
            netlink.FAMILIES[6], "flannel-ipv6", "forward"
        ):
            return False
        if any(_has_masquerade_rule(other) for other in all_networks if other.version == 4):
            return False
        return _LEGACY_TABLES.exists() and "nat" in _LEGACY_TABLES.read_text().split()
    except OSError:
        return True


def _has_masquerade_rule(network: Network) -> bool:
    # flannel's masquerade rule can be in three chains. In order, they are used with iptables-nft, by flannel releases
    # before 0.20, and in flannel's nftables mode.
    chains = ("nat", "FLANNEL-POSTRTG"), ("nat", "POSTROUTING"), (f"flannel-ipv{network.version}", "postrtg")
    rules = (rule for table, chain in chains for rule in nft.rules(netlink.FAMILIES[network.version], table, chain))
    return any(_rule_masquerades(rule, network) for rule in rules)


def _rule_masquerades(rule: nft.RawRule, network: Network) -> bool:
    targets = [target.get(nfta.TARGET_NAME) for target in nft.parts(rule, "target")]
    if not nft.parts(rule, "masq") and b"MASQUERADE\0" not in targets:
        return False
    # flannel's rules never match on an interface. A rule with an interface match was added by the user, usually for the
    # uplink.
    if nft.parts(rule, "meta"):
        return False
    compared = {value for comparison in nft.parts(rule, "cmp") for _, value in attributes(comparison[nfta.CMP_DATA])}
    address = network.network_address.packed
    # If the prefix length is a multiple of 8, the rule may contain only the bytes of the prefix, not the full address.
    return address in compared or address[: network.prefixlen // 8] in compared

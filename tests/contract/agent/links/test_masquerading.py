"""Tests that vagus rewrites the source of IPv6 pod traffic (SNAT) only if flannel's own rules masquerade it."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from contract.netns import Netns
from vagus_agent.links.pods import flannel

# k3s writes FLANNEL_IPMASQ=true with and without --flannel-ipv6-masq.
IPV6_ONLY = "FLANNEL_IPV6_NETWORK=fd42::/56\nFLANNEL_IPV6_SUBNET=fd42:0:0:1::1/64\nFLANNEL_IPMASQ=true\n"
DUAL_STACK = f"FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUBNET=10.42.1.1/24\n{IPV6_ONLY}"


def iptables(program: str, network: str, multicast: str) -> str:
    return f"""
        {program} -t nat -N FLANNEL-POSTRTG
        {program} -t nat -A POSTROUTING -j FLANNEL-POSTRTG
        {program} -t nat -A FLANNEL-POSTRTG -s {network} -d {network} -j RETURN
        {program} -t nat -A FLANNEL-POSTRTG -s {network} ! -d {multicast} -m comment --comment masq -j MASQUERADE
    """


def nftables(chain: str, rule: str) -> str:
    return f"nft 'table ip6 flannel-ipv6 {{ chain {chain} {{ {rule}; }}; }}'\n"


IPV4_RULES = iptables("iptables-nft", "10.42.0.0/16", "224.0.0.0/4")
IPV6_RULES = iptables("ip6tables-nft", "fd42::/56", "ff00::/8")
# Creates a NAT table in iptables-legacy. If the agent finds no flannel rules in nftables, it must then assume that they
# are in iptables-legacy.
LEGACY_TABLE = "ip6tables-legacy -t nat -N OTHER\n"
FORWARDING = "ip6tables-nft -N FLANNEL-FWD; ip6tables-nft -A FLANNEL-FWD -s fd42::/56 -j ACCEPT\n"
POSTROUTING = "ip6tables-nft -t nat -A POSTROUTING"

CASES = {
    "k3s by default": (DUAL_STACK, IPV4_RULES + LEGACY_TABLE, False),
    "k3s with --flannel-ipv6-masq": (DUAL_STACK, IPV4_RULES + IPV6_RULES, True),
    "IPv6 only, by default": (IPV6_ONLY, FORWARDING + LEGACY_TABLE, False),
    "IPv6 only, masqueraded": (IPV6_ONLY, FORWARDING + IPV6_RULES, True),
    "old flannel": (DUAL_STACK, f"{IPV4_RULES}{POSTROUTING} -s fd42::/56 ! -d ff00::/8 -j MASQUERADE", True),
    "nftables mode": (IPV6_ONLY, nftables("postrtg", "ip6 saddr fd42::/56 ip6 daddr != ff00::/8 masquerade"), True),
    "nftables mode, forwarding": (IPV6_ONLY, nftables("forward", "ip6 saddr fd42::/56 accept") + LEGACY_TABLE, False),
    "the user's rule for the uplink": (DUAL_STACK, f"{POSTROUTING} -s fd42::/56 -o eth0 -j MASQUERADE", False),
    "another network's rule": (DUAL_STACK, f"{POSTROUTING} -s fd00:d0c::/64 -j MASQUERADE", False),
    "no rules": (DUAL_STACK, "true", False),
    "iptables-legacy": (DUAL_STACK, iptables("ip6tables-legacy", "fd42::/56", "ff00::/8"), True),
    "turned off in subnet.env": (DUAL_STACK.replace("true", "false"), IPV6_RULES, False),
}


@pytest.mark.parametrize(("subnet_env", "rules", "masqueraded"), CASES.values(), ids=CASES)
def test_agent_learns_from_the_firewall_rules_whether_flannel_masquerades_ipv6(
    tmp_path: Path, subnet_env: str, rules: str, masqueraded: bool
) -> None:
    (tmp_path / "subnet.env").write_text(subnet_env)
    with closing(Netns()) as node:
        node.run("sh", "-ec", rules)
        with node.inside():
            *ipv4, ipv6 = flannel.read_networks(str(tmp_path))
    assert ipv6.masquerades is masqueraded
    assert all(network.masquerades is ("IPMASQ=true" in subnet_env) for network in ipv4)

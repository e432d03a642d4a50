"""Tests the advice for a container's published port that ufw blocks."""

from __future__ import annotations

import pytest

from vagus_agent.failover.ports import findings, firewall

UFW = (
    ":INPUT DROP [0:0]",
    ":FORWARD DROP [0:0]",
    ":ufw-user-input - [0:0]",
    ":ufw-user-forward - [0:0]",
)
ALLOW_IN = "-A ufw-user-input -i wg-vagus -j ACCEPT"
ALLOW_ROUTE = "-A ufw-user-forward -i wg-vagus -j ACCEPT"
# How `nft list ruleset` prints Podman's rule, with and without the iptables extensions.
REDIRECTS = ("tcp dport 8080 counter dnat to 10.88.0.2:80", 'tcp dport 8080 counter xt target "DNAT"')


def identify(redirect: str, rules: tuple[str, ...], port: int) -> findings.PortBlock:
    nft = filter(firewall.is_relevant, ("table ip nat {", "chain NETAVARK-DN-1D8721804F16F {", redirect))
    found = firewall.identify(nft, (*UFW, *rules), "wg-vagus", [port], "input", ipv6=False)
    return findings.PortBlock("tokyo", "austin", "backup", [port], ["100.64.0.1"], found)


@pytest.mark.parametrize("redirect", REDIRECTS)
@pytest.mark.parametrize("rules", [(), (ALLOW_IN,)])
def test_published_port_needs_a_route_rule(redirect: str, rules: tuple[str, ...]) -> None:
    assert (
        findings.blocked(identify(redirect, rules, 8080)).remedy
        == "on austin, run `sudo ufw route allow in on wg-vagus`"
    )


def test_port_of_the_host_needs_an_input_rule() -> None:
    assert findings.open_command(identify(REDIRECTS[0], (), 22)) == "sudo ufw allow in on wg-vagus"


def test_ufw_is_not_blamed_if_it_forwards_the_port() -> None:
    assert identify(REDIRECTS[0], (ALLOW_IN, ALLOW_ROUTE), 8080).firewall.kind == ""

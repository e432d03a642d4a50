"""Tests the advice for a backup network that carries only IPv4, such as Nebula before 1.10."""

from __future__ import annotations

import pytest

from vagus_agent.failover.ports import findings
from vagus_protocol.ports import Firewall


@pytest.mark.parametrize(
    ("addresses", "firewall", "blames_firewall"),
    [(["fd76::1"], "", False), (["fd76::1"], "ufw", True), (["10.99.0.1", "fd76::1"], "", True)],
)
def test_firewall_is_not_blamed_if_only_ipv6_fails_and_no_rule_explains_it(
    addresses: list[str], firewall: str, blames_firewall: bool
) -> None:
    block = findings.PortBlock("a", "b", "backup", [80], addresses, Firewall(kind=firewall, interface="nebula1"))
    message = str(findings.blocked(block))
    assert ("firewall" in message, "Nebula" in message) == (blames_firewall, not blames_firewall)

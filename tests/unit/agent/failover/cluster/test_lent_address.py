"""Tests when the node's usual address is added to Tailscale's interface, and when it is removed."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest

from vagus_agent.failover.cluster.lent_address import plan
from vagus_agent.overlay.checks import TailscaleSelf

USUAL, NEW, OWN_RANGE = map(ip_address, ("100.64.0.2", "100.64.0.9", "10.99.0.2"))
CASES = {
    "no coordination server": ("NoState", [], [], True, ([USUAL], [])),
    "expired key": ("NeedsLogin", [USUAL], [], True, ([USUAL], [])),
    "Tailscale is back": ("Running", [USUAL], [USUAL], True, ([], [])),
    "new login": ("Running", [NEW], [USUAL, NEW], True, ([], [USUAL])),
    "starting with a new address": ("Starting", [NEW], [NEW], True, ([], [])),
    "status without addresses": ("Running", [], [USUAL], True, ([], [])),
    "uninstalling in an outage": ("NoState", [], [USUAL], False, ([], [USUAL])),
    "uninstalling": ("Running", [USUAL], [USUAL], False, ([], [])),
}


@pytest.mark.parametrize(("state", "assigned", "present", "lend", "expected"), CASES.values(), ids=CASES)
def test_address_is_lent_only_while_tailscale_has_none(state, assigned, present, lend, expected):
    status = TailscaleSelf(state, allowed=tuple(map(ip_network, assigned)))
    assert plan([USUAL, OWN_RANGE], present, status, lend=lend) == expected

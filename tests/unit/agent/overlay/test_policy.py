"""Tests how Tailscale's filter rules are read and evaluated."""

from __future__ import annotations

from ipaddress import ip_address

import pytest

from support.access_samples import PI, VPS, filter_rule, policy
from vagus_agent.overlay.policy import TCP, UDP, parse_rule


@pytest.mark.parametrize(
    ("source", "networks"),
    [
        ("*", ("0.0.0.0/0", "::/0")),
        ("100.64.0.1", ("100.64.0.1/32",)),
        ("fd7a:115c:a1e0::/48", ("fd7a:115c:a1e0::/48",)),
        ("100.64.0.1-100.64.0.3", ("100.64.0.1/32", "100.64.0.2/31")),
        ("cap:example.com/admin", ("100.64.0.7/32",)),
        ("cap:example.com/nobody", ()),
    ],
)
def test_every_form_of_source_is_understood(source, networks):
    assert parse_rule(filter_rule([source]), {"example.com/admin": ["100.64.0.7/32"]}).sources == networks


@pytest.mark.parametrize(
    "rule",
    [
        filter_rule(["*", "tag:server"]),
        filter_rule(["100.64.0.1/10"]),
        filter_rule(["100.64.0.9-100.64.0.1"]),
        filter_rule(["100.64.0.1-fd7a::1"]),
        filter_rule(target="cap:example.com/admin"),
        filter_rule(first=70000),
        filter_rule(protocols=["tcp"]),
        filter_rule() | {"SrcBits": [8]},
        filter_rule() | {"OnlyOnWeekdays": True},
        {"SrcIPs": ["*"], "DstPorts": [{"IP": "10.0.0.0", "Bits": 8, "Ports": {"First": 0, "Last": 65535}}]},
        "allow all",
        None,
    ],
)
def test_rule_with_an_unknown_part_is_rejected_as_a_whole(rule):
    assert parse_rule(rule, {}) is None


def test_empty_fields_and_application_grants_are_no_error():
    assert parse_rule(filter_rule() | {"SrcBits": None, "Future": []}, {}) == parse_rule(filter_rule(), {})
    assert parse_rule({"SrcIPs": ["*"], "CapGrant": [{"Dsts": ["0.0.0.0/0"]}]}, {}).targets == ()


def test_connection_needs_a_rule_for_its_source_destination_protocol_and_port():
    rule = filter_rule([VPS[4]], first=80, last=81, protocols=[TCP])
    vps, pi, other = map(ip_address, (VPS[4], PI[4], "100.64.0.9"))
    assert policy(rule).admits(vps, pi, TCP, 81)
    assert not policy(rule, shields_up=True).admits(vps, pi, TCP, 81)
    for refused in ((other, pi, TCP, 80), (vps, other, TCP, 80), (vps, pi, UDP, 80), (vps, pi, TCP, 82)):
        assert not policy(rule).admits(*refused)

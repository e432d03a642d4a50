"""Tests the choice of the node that runs a check."""

from __future__ import annotations

import pytest

from vagus_controller.checks.suggestion import CheckRunner, suggest_node

NODES = {
    node.name: node
    for node in (
        CheckRunner("a-meter", "home", is_frugal=True),
        CheckRunner("cabin", "cabin", reached=("192.168.8.1", "camera.lan")),
        CheckRunner("nas", "home"),
        CheckRunner("pi", "home"),
        CheckRunner("vps", "cloud"),
    )
}


@pytest.mark.parametrize(
    ("host", "owner", "controller", "expected"),
    [
        ("192.168.1.1", "", "vps", "nas"),
        ("192.168.1.1", "", "pi", "pi"),
        ("192.168.8.20", "", "pi", "cabin"),
        ("camera.lan", "", "pi", "cabin"),
        ("nas", "nas", "vps", "pi"),
        ("vps", "vps", "pi", "vps"),
    ],
)
def test_check_runs_near_its_target(host: str, owner: str, controller: str, expected: str) -> None:
    assert suggest_node(host, list(NODES.values()), NODES.get(owner), controller) == expected

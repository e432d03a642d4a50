"""Tests the warnings before an upgrade from release 0.9, with real connections and the settings of such a node."""

from __future__ import annotations

import socket

import pytest

from access_samples import filter_rule, policy
from contract.fake_tailscaled import NODE, PEER, FakeTailscaled
from vagus_agent.access.saved import PolicyFile
from vagus_agent.diagnostics import closing

ALLOWED, CLOSED = 7000, 7001
BACKUP = f"""
[[paths]]
name = "backup"
interface = "wg-vagus"
networks = ["10.77.0.0/24"]
tunnel = {{ addresses = ["10.77.0.2"], key_file = "/etc/vagus/wireguard.key" }}
[[peers]]
name = "vps"
addresses = ["{PEER}"]
via = {{ backup = ["10.77.0.1"] }}
"""


class OldNode(FakeTailscaled):
    def configure(self, setting="", rules=None):
        text = self.settings.read_text().replace("[tailscale]\n", f"[tailscale]\n{setting}\n")
        self.settings.write_text(f'state_dir = "{self.folder}"\n{text}{BACKUP}')
        if rules is not None:
            PolicyFile(str(self.folder)).save(policy(rules, addresses=(NODE,)))

    def accept(self, port, kind=socket.SOCK_STREAM):
        server = self.enter_context(socket.socket(type=kind))
        server.bind((NODE, port))
        client = self.enter_context(self.tailnet.socket(socket.AF_INET, kind))
        if kind == socket.SOCK_STREAM:
            server.listen()
            client.connect((NODE, port))
        else:
            client.sendto(b"x", (NODE, port))
            server.sendto(*server.recvfrom(1))


@pytest.fixture
def node():
    with OldNode() as old:
        old.list_devices()
        old.status["Self"]["Online"] = True
        old.tailnet.ip(f"address add {PEER} dev far")
        old.node.run("nft", "table inet host { chain input { type filter hook input priority 0; ct state new; }; }")
        for port in (ALLOWED, CLOSED):
            old.accept(port)
        yield old


def test_only_connections_that_the_rules_close_are_named(node):
    node.accept(CLOSED, socket.SOCK_DGRAM)
    node.configure(rules=filter_rule(first=ALLOWED))
    [note] = closing.notes(node.settings)
    assert all(f"from vps ({PEER}) to {protocol} port {CLOSED}" in note for protocol in ("TCP", "UDP"))
    assert str(ALLOWED) not in note


@pytest.mark.parametrize(
    ("setting", "rules"),
    [
        ("", filter_rule()),
        ("enforce_access = true", filter_rule(first=ALLOWED)),
        ("enforce_access = false", filter_rule(first=ALLOWED)),
    ],
)
def test_nothing_is_named_if_the_upgrade_closes_nothing(node, setting, rules):
    node.configure(setting, rules)
    assert closing.notes(node.settings) == []


def test_node_without_rules_is_warned_that_it_cannot_fail_over(node):
    node.configure()
    [note] = closing.notes(node.settings)
    assert "cannot fail over" in note


def test_connections_of_a_peer_that_will_be_locked_out_are_named(node):
    node.status["Peer"]["key"]["Expired"] = True
    node.configure("enforce_access = true", filter_rule())
    connections, peers = closing.notes(node.settings)
    assert all(f"TCP port {port}" in connections for port in (ALLOWED, CLOSED))
    assert "vps" in peers

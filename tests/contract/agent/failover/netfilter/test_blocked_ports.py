"""Compares setup's prediction of blocked ports with what the real kernel does, before and after the advised command."""

from __future__ import annotations

import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing

import pytest

from contract.netns import Netns
from vagus_install import blocked_ports
from vagus_install.system import LocalSystem
from vagus_lab.polling import DEFAULT_TIMEOUT_S

OWN, PORT = "10.0.0.5", 8119
REJECT = "iptables -A INPUT -j REJECT --reject-with tcp-reset -p tcp"
REPLIES = "iptables -A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT"
LAN_ONLY = f"iptables -A INPUT -s 10.0.0.0/24 -j ACCEPT; {REJECT}"


def nftables(rules: str, policy: str = "accept") -> str:
    return (
        f"nft 'table inet filter {{ chain input {{ type filter hook input priority 0; policy {policy}; {rules}; }}; }}'"
    )


class Machine(LocalSystem):
    """A machine behind a cloud's NAT, whose installed release is this source tree."""

    def __init__(self, netns: Netns, client: Netns) -> None:
        super().__init__()
        self.netns, self.client = netns, client

    def call(self, *command: str) -> subprocess.CompletedProcess[str]:
        program = sys.executable if command[0].endswith("/python") else command[0]
        return subprocess.CompletedProcess(command, 0, self.netns.run(program, *command[1:]))

    def notes(self, host: str = "203.0.113.7", *, is_managed: bool = False) -> list[str]:
        return blocked_ports.notes(self, blocked_ports.to_port(self, host, "tcp", PORT), is_managed=is_managed)

    def is_reachable(self, timeout_s: float = DEFAULT_TIMEOUT_S) -> bool:
        with self.netns.inside():
            server = socket.create_server((OWN, PORT))
        with server, self.client.inside(), socket.socket() as client:
            client.settimeout(timeout_s)
            client.bind(("198.51.100.1", 0))
            return client.connect_ex((OWN, PORT)) == 0


@pytest.fixture
def machine() -> Iterator[Machine]:
    with closing(Netns()) as netns, closing(Netns()) as client:
        netns.ip(f"link add eth0 up type veth peer name eth0 netns {client.path}")
        for command in ("link set eth0 up", "address add 10.0.0.1/24 dev eth0", "address add 198.51.100.1 dev lo"):
            client.ip(command)
        netns.ip(f"address add {OWN}/24 dev eth0")
        netns.ip("route add default via 10.0.0.1")
        yield Machine(netns, client)


@pytest.mark.parametrize(
    ("rules", "cause"),
    [
        (f"{REPLIES}; iptables -A INPUT -p tcp --dport 22 -j ACCEPT; {REJECT}", "rule 3 of the iptables chain INPUT"),
        (f"iptables -A INPUT -p tcp -m multiport --dports 22,8000:8118 -j ACCEPT; {REJECT}", "rule 2 of"),
        (
            f"iptables -N own; iptables -A INPUT -j own; {REJECT.replace('INPUT', 'own')}",
            "rule 1 of the iptables chain own",
        ),
        # With this option, iptables stores the port as older versions always do.
        (f"iptables -A INPUT -p tcp --dport 22 --tcp-option 2 -j ACCEPT; {REJECT}", "rule 2 of"),
        (LAN_ONLY, "rule 2 of"),
        (
            nftables("tcp dport { 22, 443 } accept; reject with tcp reset"),
            "rule 2 of the nftables chain inet filter input",
        ),
        (f"{REJECT} --syn", "rule 1 of the iptables chain INPUT"),
        (nftables("tcp flags syn / fin,syn,rst,ack reject with tcp reset"), "rule 1 of the nftables chain"),
        (
            "iptables -t raw -A PREROUTING -p tcp --dport 8000:9000 -j DROP",
            "rule 1 of the iptables chain PREROUTING in the table raw",
        ),
    ],
    ids=["oracle", "other-ports", "own-chain", "old-format", "lan-only", "nftables", "syn", "nftables-syn", "raw"],
)
def test_blocking_rule_is_named_and_the_command_opens_the_port(machine: Machine, rules: str, cause: str) -> None:
    machine.netns.run("sh", "-ec", rules)
    [note] = machine.notes()
    assert note.startswith(cause)
    assert " blocks TCP 8119." in note
    # A rule that drops packets gives no answer.
    assert not machine.is_reachable(timeout_s=1.0)
    machine.netns.run("sh", "-ec", re.findall("`sudo (.*)`", note)[0])
    assert machine.is_reachable()
    assert machine.notes() == []


@pytest.mark.parametrize(
    "rules",
    [
        "true",
        f"iptables -A INPUT -p tcp -m multiport --dports 22,8000:8119 -j ACCEPT; {REJECT}",
        "iptables -A INPUT -p tcp ! --dport 8119 -j DROP",
        nftables("tcp dport { 22, 8100-8200 } accept", "drop"),
        "iptables -t mangle -A PREROUTING -p tcp ! --syn -m conntrack --ctstate NEW -j DROP",
        "iptables -t raw -A PREROUTING -p tcp --tcp-flags ALL NONE -j DROP",
        nftables("tcp flags & (fin | syn) == fin | syn drop"),
    ],
    ids=["no-rules", "multiport", "inverted", "nftables", "new-without-syn", "null-scan", "nftables-scan"],
)
def test_open_port_needs_no_step(machine: Machine, rules: str) -> None:
    machine.netns.run("sh", "-ec", rules)
    assert machine.is_reachable()
    assert machine.notes() == []


def test_fleet_on_a_lan_needs_no_port_for_the_internet(machine: Machine) -> None:
    machine.netns.run("sh", "-ec", LAN_ONLY)
    assert machine.notes(OWN) == []


def test_rule_behind_an_unpredictable_one_only_may_block(machine: Machine) -> None:
    machine.netns.run("sh", "-ec", nftables("tcp dport 8119 limit rate 5/second accept", "drop"))
    [note] = machine.notes()
    assert note.startswith("the policy of the nftables chain inet filter input may block TCP 8119.")
    assert machine.notes(is_managed=True) == []

"""Tests a wg-quick tunnel as release 0.2 installed it.

The tunnel must resolve endpoints that are host names, and must not carry Tailscale's own packets.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import jinja2
import pytest

from vagus_lab.harness.hosts import HERE, tunnel_keys
from vagus_lab.harness.namespaces import Namespace
from vagus_lab.polling import until

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "agent/vagus_agent/examples"
KEYS = tunnel_keys(4)
# Sends a UDP packet with a firewall mark, as tailscaled does.
SEND = """
import socket, sys
address, mark = sys.argv[1], int(sys.argv[2], 0)
with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as one:
    one.setsockopt(socket.SOL_SOCKET, 36, mark)
    one.sendto(b"disco", (address, 41641))
"""


class WgQuickNode(Namespace):
    """A host with the tunnel wg-vagus that resolves names only through /etc/hosts."""

    def __init__(self, directory: Path, number: int) -> None:
        super().__init__(f"node{number}", directory / f"node{number}")
        self.number = number
        for name in ("wireguard", "bin"):
            (self.directory / name).mkdir()
        # Shorten `sleep`. The script wg-endpoints, which resolves the peers' host names, otherwise waits half a minute
        # between lookups.
        sleep = self.directory / "bin/sleep"
        sleep.write_text("#!/bin/sh\nexec /usr/bin/sleep 0.3\n")
        sleep.chmod(0o755)
        for name in ("hosts", "resolv.conf"):
            (self.directory / name).touch()

    def boot(self) -> None:
        self.start()
        self.ready()
        mounts = {"wireguard": "/etc/wireguard", "hosts": "/etc/hosts", "resolv.conf": "/etc/resolv.conf"}
        for name, target in mounts.items():
            self.run(["mount", "--bind", str(self.directory / name), target])

    def configure(self, **endpoints: str) -> None:
        peers = [
            SimpleNamespace(
                name=name,
                public_key=KEYS[number].public,
                allowed=[f"10.88.0.{number}/32", f"fd88::{number}/128"],
                endpoint=endpoint,
            )
            for number, (name, endpoint) in enumerate(endpoints.items(), 1)
            if number != self.number
        ]
        tunnel = SimpleNamespace(
            private_key=KEYS[self.number].private,
            addresses=[f"10.88.0.{self.number}/24", f"fd88::{self.number}/64"],
            mark="0x80000",
            peers=peers,
        )
        plan = SimpleNamespace(
            tunnel=tunnel,
            vars=SimpleNamespace(vagus_backup_port=51820, vagus_backup_mtu=1420, vagus_backup_keepalive=1),
        )
        template = jinja2.Environment(trim_blocks=True, undefined=jinja2.StrictUndefined).from_string(
            Path(__file__).with_name("wg-quick-0.2.conf.j2").read_text()
        )
        file = self.directory / "wireguard/wg-vagus.conf"
        file.touch(0o600)
        file.write_text(template.render(_vagus_common_plan=plan))

    def start_resolver(self) -> None:
        path = f"{self.directory}/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        self.spawn(["sh", str(EXAMPLES / "wg-endpoints"), "wg-vagus"], name="wg-endpoints", env={"PATH": path})

    def endpoints(self) -> dict[str, str]:
        lines = self.run(["wg", "show", "wg-vagus", "endpoints"]).stdout.splitlines()
        return dict(line.split("\t") for line in lines)

    def reaches(self, address: str) -> bool:
        result = self.run([sys.executable, "-I", "-S", str(HERE / "ping.py"), address, "1", "0.05", "1"])
        return json.loads(result.stdout)["rtts"] != [None]

    def send_marked(self, address: str, mark: int) -> str:
        """Send a packet with `mark`, and return the error message, or "" if the kernel accepts the packet."""
        result = self.run(["/usr/bin/python3", "-c", SEND, address, str(mark)], check=False)
        return result.stderr.strip().rpartition("\n")[2]


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[tuple[WgQuickNode, WgQuickNode]]:
    """Start two nodes on one network, at 198.51.100.1 and 198.51.100.2."""
    one, two = WgQuickNode(tmp_path, 1), WgQuickNode(tmp_path, 2)
    try:
        for node in (one, two):
            node.boot()
        # Run this outside the nodes' PID namespaces, where `one.pid` and `two.pid` are valid.
        cable = f"ip link add wan0 type veth peer name wan0 netns {two.pid}"
        subprocess.run(["nsenter", f"--net=/proc/{one.pid}/ns/net", *cable.split()], check=True, timeout=30)
        for node in (one, two):
            node.run(["ip", "addr", "add", f"198.51.100.{node.number}/24", "dev", "wan0"])
            node.run(["ip", "link", "set", "wan0", "up"])
        yield one, two
    finally:
        one.close()
        two.close()


def test_endpoint_name_that_does_not_resolve_is_retried_without_affecting_other_peers(
    nodes: tuple[WgQuickNode, WgQuickNode],
) -> None:
    one, two = nodes
    two.configure(one="", two="")  # no endpoints, like a node behind a router
    two.run(["wg-quick", "up", "wg-vagus"])
    one.configure(one="", two="two.example.org:51820", ghost="ghost.example.org:51820")
    one.run(["wg-quick", "up", "wg-vagus"])
    one.start_resolver()
    assert one.endpoints() == {KEYS[2].public: "(none)", KEYS[3].public: "(none)"}

    (one.directory / "hosts").write_text("198.51.100.2 two.example.org\n")
    until(lambda: one.reaches("10.88.0.2"), one.endpoints)
    assert one.endpoints() == {KEYS[2].public: "198.51.100.2:51820", KEYS[3].public: "(none)"}

    two.run(["sh", "-ec", "ip addr del 198.51.100.2/24 dev wan0; ip addr add 198.51.100.77/24 dev wan0"])
    two.run(["wg", "set", "wg-vagus", "peer", KEYS[1].public, "endpoint", "198.51.100.200:9"])
    (one.directory / "hosts").write_text("198.51.100.77 two.example.org\n")
    until(lambda: one.reaches("10.88.0.2"), one.endpoints)
    assert one.endpoints()[KEYS[2].public] == "198.51.100.77:51820"


def test_tailscales_packets_stay_out_of_the_tunnel(nodes: tuple[WgQuickNode, WgQuickNode]) -> None:
    one, _ = nodes
    one.configure(one="", two="198.51.100.2:51820")
    one.run(["wg-quick", "up", "wg-vagus"])
    # This endpoint is an IP address, so wg-quick sets it directly. The script wg-endpoints handles only host names.
    assert one.endpoints() == {KEYS[2].public: "198.51.100.2:51820"}
    for address in ("10.88.0.2", "fd88::2"):
        assert "Permission denied" in one.send_marked(address, 0x80000)
        assert one.send_marked(address, 0) == ""
    assert one.send_marked("198.51.100.2", 0x80000) == ""
    # The tunnel must start again even if its interface vanished and left its rules behind.
    one.run(["ip", "link", "del", "wg-vagus"])
    until(
        lambda: one.run(["test", "-e", "/run/wireguard/wg-vagus.sock"], check=False).returncode,
        lambda: "wireguard-go exits",
    )
    one.run(["wg-quick", "up", "wg-vagus"])
    one.run(["wg-quick", "down", "wg-vagus"])
    for family in ("-4", "-6"):
        assert "prohibit" not in one.run(["ip", family, "rule"]).stdout

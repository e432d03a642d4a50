"""Tests the backup on kernel WireGuard. The tests share one machine; the last one takes the tunnels down."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from itertools import combinations

import pytest

from kernel.copies import copying_allowed, frozen_while_copying, streams
from kernel.homes import NODES, PUBLIC, KernelFleet
from kernel.machine import AGENT, VM_TIMEOUT_S, booted
from support.sources import REPOSITORY
from vagus_agent.failover.copies.table import TABLE as COPIES_TABLE
from vagus_lab import polling


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KernelFleet]:
    with booted(tmp_path_factory.mktemp("machine")) as machine:
        homes = KernelFleet(machine)
        homes.build()
        homes.systemctl("start", "vagus-tunnel")
        homes.systemctl("start", "vagus-agent")
        yield homes


def until(fleet: KernelFleet, ready: Callable[[], object]) -> None:
    polling.until(ready, fleet.logs, VM_TIMEOUT_S, every_s=2.0)


def until_connected(fleet: KernelFleet, a: str, b: str, transport: str) -> None:
    until(fleet, lambda: fleet.transports(a).get(b) == fleet.transports(b).get(a) == transport and fleet.can_ping(a, b))


def findings(fleet: KernelFleet, name: str) -> dict[str, str]:
    """Run `vagus-agent doctor` on a node, and map the code of each finding to the suggested fix."""
    return {finding["code"]: finding["remedy"] for finding in fleet.doctor(name)["findings"]}


def test_every_pair_connects_in_the_most_direct_way_that_its_routers_allow(fleet: KernelFleet) -> None:
    for a, b in combinations(NODES, 2):
        until_connected(fleet, a, b, "lan" if a[0] == b[0] else "relayed" if b == "c" and a != "vps" else "direct")


def test_systemd_units_set_up_kernel_wireguard_with_its_key_and_peers(fleet: KernelFleet) -> None:
    assert "wg-vagus" in fleet.run("a1", "ip link show type wireguard")
    _, *device = fleet.run("a1", "wg show wg-vagus dump").splitlines()[0].split()
    assert device == [fleet.keys["a1"], "52002", "0x80000"]
    allowed = fleet.wg("a1", "allowed-ips")["b"].split()
    assert set(allowed) == {"10.60.0.4/32", "fd60::4/128", "10.118.0.4/32", "fd76::4/128"}
    assert fleet.machine.run("ps -o user:20= -C vagus-agent").split() == ["vagus-agent"] * len(NODES)


_MANY_PEERS = """
import base64, json
from ipaddress import ip_network
from vagus_agent.base.kernel import wireguard
from vagus_agent.base.kernel.entries import PeerChange
keys = [base64.b64encode(bytes([n]) * 32).decode() for n in range(1, 66)]
wireguard.configure("many", keys.pop(), 7, 0)
for n, key in enumerate(keys):
    allowed = frozenset(ip_network(f"fd00:{n}::{each}") for each in range(1000 if n == 5 else 4))
    wireguard.apply("many", PeerChange(key, allowed, endpoint=wireguard.parse_endpoint(f"192.0.2.{n}:9")))
wireguard.apply("many", PeerChange(keys[0], remove=True))
wireguard.apply("many", PeerChange(keys[0], keepalive_s=5))
wireguard.apply("many", PeerChange(keys[1], keepalive_s=25, endpoint=wireguard.parse_endpoint("[2001:db8::1]:65535")))
wireguard.apply("many", PeerChange(keys[2], frozenset([ip_network("10.1.0.0/16")])))
assert wireguard.read("lo") is wireguard.read("missing") is None
found = wireguard.read("many")
peers = {key: [str(p.endpoint), sorted(map(str, p.allowed)), p.keepalive_s] for key, p in found.peers.items()}
print(json.dumps([found.key, peers]))
"""


def test_agent_reads_an_interface_with_many_peers_just_as_wg_show_does(fleet: KernelFleet) -> None:
    fleet.run("internet", "ip link add many type wireguard")
    key, peers = json.loads(fleet.python("internet", _MANY_PEERS))
    own, *rows = (line.split() for line in fleet.run("internet", "wg show many dump").splitlines())
    assert key == own[1]
    assert peers == {row[0]: [row[2], sorted(row[3].split(",")), int(row[7].replace("off", "0"))] for row in rows}
    assert (len(rows), rows[0][2], rows[0][7], rows[1][3]) == (63, "[2001:db8::1]:65535", "25", "10.1.0.0/16")


def test_doctor_learns_from_the_sandboxed_agent_how_each_peer_is_reached(fleet: KernelFleet) -> None:
    def reports_transports() -> bool:
        report = fleet.doctor("a1")
        # This fleet has no broker, so the doctor must report the unreachable broker and no other problem.
        only_broker_problem = {finding["code"] for finding in report["findings"] if finding["state"] == "problem"} == {
            "broker-unreachable"
        }
        return only_broker_problem and all(
            f"({transport}," in str(report) for transport in ("LAN", "direct", "relayed by vps")
        )

    polling.until(reports_transports, lambda: fleet.doctor("a1"), VM_TIMEOUT_S)


def test_doctor_suggests_a_firewall_rule_that_opens_a_port_blocked_on_the_backup(fleet: KernelFleet) -> None:
    until_connected(fleet, "a1", "a2", "lan")
    fleet.run("a2", "nft add rule inet firewall input iifname tailscale0 tcp dport 7001 accept")
    serve = "import socket; s = socket.create_server(('', 7001)); s.accept()[0].recv(1); s.accept()"
    fleet.run("a2", f'python3 -c "{serve}" >/dev/null 2>&1 &')
    until(fleet, lambda: ":7001" in fleet.run("a2", "ss -ltn"))
    fleet.python("a1", f"import socket; socket.create_connection(('10.118.0.{NODES['a2']}', 7001)).close()")
    fix = "nft insert rule inet firewall input iifname wg-vagus accept"
    until(fleet, lambda: f"on a2, run `sudo {fix}`" in findings(fleet, "a1").get("ports-blocked", ""))
    fleet.run("a2", fix)
    until(fleet, lambda: "ports-blocked" not in findings(fleet, "a2"))


@pytest.mark.parametrize(("network", "headers"), [("10.60.0.", 28), ("fd60::", 48)], ids=["IPv4", "IPv6"])
def test_full_size_and_fragmented_packets_pass_the_relay(fleet: KernelFleet, network: str, headers: int) -> None:
    until_connected(fleet, "b", "c", "relayed")
    for options in (*(f"-M do -s {size - headers}" for size in (1280, 1360, 1361, 1420)), "-s 8000"):
        assert fleet.can_ping("b", "c", options, network), options


def test_sandboxed_agents_copy_packets_to_kernel_wireguard_and_through_the_relay(fleet: KernelFleet) -> None:
    until_connected(fleet, "b", "c", "relayed")
    with copying_allowed(fleet, "b", "c"), frozen_while_copying(fleet, "b", "c"), streams(fleet, "b", "c") as last_sent:
        until(fleet, lambda: min(last_sent()) > 0)
        # Detach b from the overlay's bridge. Its interface keeps its carrier, so the kernel sees no failure.
        fleet.run("internet", "ip link set overlay-b nomaster")
        try:
            cut_at = float(fleet.python("b", "import time; print(time.monotonic())"))
            until(fleet, lambda: min(last_sent()) > cut_at + 10)
            assert "dev tailscale0" in fleet.run("b", f"ip route get 10.118.0.{NODES['c']}")
        finally:
            fleet.run("internet", "ip link set overlay-b master overlay")
    until_connected(fleet, "b", "c", "relayed")


def test_relayed_packets_are_fragmented_on_a_line_with_small_mtu(fleet: KernelFleet) -> None:
    narrow = "chain in { type filter hook ingress device wan0 priority 0; meta length > 1400 drop; }"
    fleet.run("router-c", f"nft 'table netdev line {{ {narrow}; }}'")
    # Restart the agent, because it tests full-size packets right after it starts.
    fleet.systemctl("restart", "vagus-agent", "b")
    until(fleet, lambda: "mtu 1200" in fleet.run("b", "ip route show dev wg-vagus"))
    # A full-size ping with "don't fragment" must work. The reply needs no fragmenting, because only the direction
    # towards c has the small MTU.
    until(fleet, lambda: fleet.can_ping("b", "c", "-M do -s 1252"))
    fleet.run("router-c", "nft delete table netdev line")


_RECEIVE = (
    "import socket; c = socket.create_server(('', 7000)).accept()[0]; c.send(b'%d' % len(c.makefile('rb').read()))"
)
_SEND = f"""
import socket
with socket.create_connection(("10.60.0.5", 7000), {VM_TIMEOUT_S}) as c:
    c.sendall(bytes(5_000_000))
    c.shutdown(socket.SHUT_WR)
    print(c.recv(99).decode())
"""


def test_the_relay_carries_tcp_while_its_agent_is_stopped(fleet: KernelFleet) -> None:
    fleet.systemctl("stop", "vagus-agent", "vps")
    fleet.run("c", f'python3 -c "{_RECEIVE}" >/dev/null 2>&1 &')
    until(fleet, lambda: ":7000" in fleet.run("c", "ss -ltn"))
    assert int(fleet.python("b", _SEND)) == 5_000_000
    count = "from vagus_agent.failover.wireguard import relay; print(max(relay.counters('wg-vagus', 4)))"
    assert int(fleet.python("vps", count)) > 5_000_000
    assert "agent-silent" in findings(fleet, "vps")
    fleet.systemctl("start", "vagus-agent", "vps")


def test_a_direct_pair_is_relayed_while_its_routers_cannot_reach_each_other(fleet: KernelFleet) -> None:
    until_connected(fleet, "a1", "b", "direct")
    for side in ("saddr", "daddr"):
        fleet.run("router-a", f"nft add rule ip home block ip {side} {PUBLIC['router-b']} drop")
    until_connected(fleet, "a1", "b", "relayed")
    fleet.run("router-a", "nft flush chain ip home block")
    until_connected(fleet, "a1", "b", "direct")


def test_nodes_reconnect_after_a_router_gets_a_new_public_address(fleet: KernelFleet) -> None:
    fleet.run("router-a", "ip address flush dev wan0")
    for command in ("ip address add 198.18.1.2/24 dev wan0", "ip route add default via 198.18.1.10", "conntrack -F"):
        fleet.run("router-a", command)
    for peer, transport in (("vps", "direct"), ("c", "relayed"), ("b", "direct")):
        until_connected(fleet, "a1", peer, transport)
    assert fleet.wg("b", "endpoints")["a1"].startswith("198.18.1.2:")


def test_agents_repair_a_deleted_or_misconfigured_wireguard_interface(fleet: KernelFleet) -> None:
    fleet.run("vps", "ip link delete wg-vagus")
    fleet.run("c", "sh -ec 'ip link set wg-vagus mtu 1000 down; ip address flush wg-vagus; ip rule del pref 5190'")
    fleet.run("c", "ip address flush dev lo scope global")
    until(fleet, lambda: "wg-vagus" in fleet.run("vps", "ip link") and "5190:" in fleet.run("c", "ip rule"))
    until_connected(fleet, "b", "c", "relayed")


def test_doctor_reports_a_broken_relay_when_a_kernel_module_is_missing(fleet: KernelFleet) -> None:
    fleet.machine.write("/etc/modprobe.d/test.conf", "blacklist nft_fwd_netdev")
    fleet.systemctl("stop", "vagus-agent", "vps")
    fleet.run("vps", "nft delete table netdev vagus-relay-wg-vagus")
    until(fleet, lambda: not fleet.machine.run("rmmod nft_fwd_netdev", check=False))
    fleet.systemctl("start", "vagus-agent", "vps")
    until(fleet, lambda: "relay-refused" in findings(fleet, "vps"))
    until(fleet, lambda: {"relayed-peer-silent", "standby-unproven"} <= findings(fleet, "b").keys())
    fleet.machine.run("modprobe nft_fwd_netdev")
    until_connected(fleet, "b", "c", "relayed")


def test_node_with_an_outdated_systemd_unit_reports_the_capability_that_it_lacks(fleet: KernelFleet) -> None:
    units = json.loads((REPOSITORY / "tests/contract/stored/0.2/joined.json").read_text())["units"]
    fleet.systemctl("stop", "vagus-agent", "b")
    fleet.machine.write("/etc/systemd/system/vagus-agent@b.service", units["vagus-agent.service"])
    fleet.machine.run("systemctl daemon-reload")
    fleet.systemctl("restart", "vagus-tunnel", "b")
    fleet.systemctl("start", "vagus-agent", "b")
    until_connected(fleet, "b", "c", "relayed")
    assert "CAP_NET_RAW" in findings(fleet, "b")["discovery-refused"]


def test_stopping_the_tunnel_removes_its_interface_rules_routes_and_sockets(fleet: KernelFleet) -> None:
    assert "Main process exited" not in fleet.machine.run("journalctl -u 'vagus-*'"), fleet.logs()
    fleet.systemctl("stop", "vagus-agent", "vps", "c")
    fleet.systemctl("stop", "vagus-tunnel", "vps", "c")
    for name in ("vps", "c"):
        output = fleet.run(name, "sh -c 'ip link; ip rule; ip -6 rule; ip route show table all; ss -uan'")
        assert [marker for marker in ("vagus", "prohibit", "240.", ":51820", ":52005") if marker in output] == [], (
            output
        )
        # The rules that check incoming copies outlive the agent, until its routes are cleared.
        tables = [line for line in fleet.run(name, "nft list tables").splitlines() if "vagus" in line]
        assert sorted(tables) == [f"table ip {COPIES_TABLE}", f"table ip6 {COPIES_TABLE}"]
        fleet.run(name, f"{AGENT} routes clear --config /etc/vagus/{name}/agent.toml")
        assert "vagus" not in fleet.run(name, "nft list tables")
    assert "Call Trace" not in fleet.machine.run("dmesg")

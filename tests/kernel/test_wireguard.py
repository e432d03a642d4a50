"""Tests the backup on kernel WireGuard. The tests share one machine; the last one takes the tunnels down."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from itertools import combinations

import pytest

from kernel.homes import NODES, PUBLIC, Homes
from kernel.machine import PATIENCE_S, booted
from sources import REPOSITORY
from vagus_lab import polling


@pytest.fixture(scope="module")
def homes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Homes]:
    with booted(tmp_path_factory.mktemp("machine")) as machine:
        homes = Homes(machine)
        homes.build()
        homes.systemctl("start", "vagus-tunnel")
        homes.systemctl("start", "vagus-agent")
        yield homes


def until(homes: Homes, ready: Callable[[], object]) -> None:
    polling.until(ready, homes.logs, PATIENCE_S, every_s=2.0)


def connected(homes: Homes, a: str, b: str, transport: str) -> None:
    until(homes, lambda: homes.transports(a).get(b) == homes.transports(b).get(a) == transport and homes.pings(a, b))


def findings(homes: Homes, name: str) -> dict[str, str]:
    """Return the remedy for each of the doctor's findings on a node, keyed by code."""
    return {each["code"]: each["remedy"] for each in homes.doctor(name)["findings"]}


def test_every_pair_gets_its_best_transport(homes: Homes) -> None:
    for a, b in combinations(NODES, 2):
        connected(homes, a, b, "lan" if a[0] == b[0] else "relayed" if b == "c" and a != "vps" else "direct")


def test_systemd_units_configure_kernel_wireguard_key_and_peers(homes: Homes) -> None:
    assert "wg-vagus" in homes.run("a1", "ip link show type wireguard")
    _, *device = homes.run("a1", "wg show wg-vagus dump").splitlines()[0].split()
    assert device == [homes.keys["a1"], "52002", "0x80000"]
    allowed = homes.wg("a1", "allowed-ips")["b"].split()
    assert set(allowed) == {"10.60.0.4/32", "fd60::4/128", "10.118.0.4/32", "fd76::4/128"}
    assert homes.machine.run("ps -o user:20= -C vagus-agent").split() == ["vagus-agent"] * len(NODES)


_MANY_PEERS = """
import base64, json
from ipaddress import ip_network
from vagus_agent.wireguard import device
from vagus_agent.wireguard.peers import Change
keys = [base64.b64encode(bytes([n]) * 32).decode() for n in range(1, 66)]
device.configure("many", keys.pop(), 7, 0)
for n, key in enumerate(keys):
    allowed = frozenset(ip_network(f"fd00:{n}::{each}") for each in range(1000 if n == 5 else 4))
    device.apply("many", Change(key, allowed, endpoint=device.parse_endpoint(f"192.0.2.{n}:9")))
device.apply("many", Change(keys[0], remove=True))
device.apply("many", Change(keys[0], keepalive_s=5))
device.apply("many", Change(keys[1], keepalive_s=25, endpoint=device.parse_endpoint("[2001:db8::1]:65535")))
device.apply("many", Change(keys[2], frozenset([ip_network("10.1.0.0/16")])))
assert device.read("lo") is device.read("missing") is None
found = device.read("many")
peers = {key: [str(p.endpoint), sorted(map(str, p.allowed)), p.keepalive_s] for key, p in found.peers.items()}
print(json.dumps([found.key, peers]))
"""


def test_device_spanning_several_netlink_messages_matches_wg_show(homes: Homes) -> None:
    homes.run("internet", "ip link add many type wireguard")
    key, peers = json.loads(homes.python("internet", _MANY_PEERS))
    own, *rows = (line.split() for line in homes.run("internet", "wg show many dump").splitlines())
    assert key == own[1]
    assert peers == {row[0]: [row[2], sorted(row[3].split(",")), int(row[7].replace("off", "0"))] for row in rows}
    assert (len(rows), rows[0][2], rows[0][7], rows[1][3]) == (63, "[2001:db8::1]:65535", "25", "10.1.0.0/16")


def test_doctor_gets_transports_from_the_sandboxed_agent(homes: Homes) -> None:
    def said() -> bool:
        found = homes.doctor("a1")
        # This fleet has no broker, so that is the only expected problem.
        fit = {each["code"] for each in found["findings"] if each["state"] == "problem"} == {"broker-unreachable"}
        return fit and all(f"({how}," in str(found) for how in ("LAN", "direct", "relayed by vps"))

    polling.until(said, lambda: homes.doctor("a1"), PATIENCE_S)


def test_confined_agents_find_a_blocked_port_and_name_the_firewall(homes: Homes) -> None:
    connected(homes, "a1", "a2", "lan")
    homes.run("a2", "nft add rule inet firewall input iifname tailscale0 tcp dport 7001 accept")
    serve = "import socket; s = socket.create_server(('', 7001)); s.accept()[0].recv(1); s.accept()"
    homes.run("a2", f'python3 -c "{serve}" >/dev/null 2>&1 &')
    until(homes, lambda: ":7001" in homes.run("a2", "ss -ltn"))
    homes.python("a1", f"import socket; socket.create_connection(('10.118.0.{NODES['a2']}', 7001)).close()")
    fix = "nft insert rule inet firewall input iifname wg-vagus accept"
    until(homes, lambda: f"on a2: {fix}" in findings(homes, "a1").get("ports-blocked", ""))
    homes.run("a2", fix)
    until(homes, lambda: "ports-blocked" not in findings(homes, "a2"))


@pytest.mark.parametrize(("network", "headers"), [("10.60.0.", 28), ("fd60::", 48)], ids=["IPv4", "IPv6"])
def test_full_size_and_fragmented_packets_pass_the_relay(homes: Homes, network: str, headers: int) -> None:
    connected(homes, "b", "c", "relayed")
    for options in (*(f"-M do -s {size - headers}" for size in (1280, 1360, 1361, 1420)), "-s 8000"):
        assert homes.pings("b", "c", options, network), options


def test_relayed_packets_are_fragmented_for_a_narrow_line(homes: Homes) -> None:
    narrow = "chain in { type filter hook ingress device wan0 priority 0; meta length > 1400 drop; }"
    homes.run("router-c", f"nft 'table netdev line {{ {narrow}; }}'")
    # A starting agent sends its full-size probes at once.
    homes.systemctl("restart", "vagus-agent", "b")
    until(homes, lambda: "mtu 1200" in homes.run("b", "ip route show dev wg-vagus"))
    # The unfragmented reply passes, because only the direction towards c has the small MTU.
    until(homes, lambda: homes.pings("b", "c", "-M do -s 1252"))
    homes.run("router-c", "nft delete table netdev line")


_RECEIVE = (
    "import socket; c = socket.create_server(('', 7000)).accept()[0]; c.send(b'%d' % len(c.makefile('rb').read()))"
)
_SEND = f"""
import socket
with socket.create_connection(("10.60.0.5", 7000), {PATIENCE_S}) as c:
    c.sendall(bytes(5_000_000))
    c.shutdown(socket.SHUT_WR)
    print(c.recv(99).decode())
"""


def test_the_relay_carries_tcp_while_its_agent_is_stopped(homes: Homes) -> None:
    homes.systemctl("stop", "vagus-agent", "vps")
    homes.run("c", f'python3 -c "{_RECEIVE}" >/dev/null 2>&1 &')
    until(homes, lambda: ":7000" in homes.run("c", "ss -ltn"))
    assert int(homes.python("b", _SEND)) == 5_000_000
    count = "from vagus_agent.wireguard import relay; print(max(relay.counters('wg-vagus', 4)))"
    assert int(homes.python("vps", count)) > 5_000_000
    assert "agent-silent" in findings(homes, "vps")
    homes.systemctl("start", "vagus-agent", "vps")


def test_a_direct_pair_is_relayed_while_its_routers_cannot_reach_each_other(homes: Homes) -> None:
    connected(homes, "a1", "b", "direct")
    for side in ("saddr", "daddr"):
        homes.run("router-a", f"nft add rule ip home block ip {side} {PUBLIC['router-b']} drop")
    connected(homes, "a1", "b", "relayed")
    homes.run("router-a", "nft flush chain ip home block")
    connected(homes, "a1", "b", "direct")


def test_pairs_follow_a_router_to_its_new_address(homes: Homes) -> None:
    homes.run("router-a", "ip address flush dev wan0")
    for command in ("ip address add 198.18.1.2/24 dev wan0", "ip route add default via 198.18.1.10", "conntrack -F"):
        homes.run("router-a", command)
    for peer, transport in (("vps", "direct"), ("c", "relayed"), ("b", "direct")):
        connected(homes, "a1", peer, transport)
    assert homes.wg("b", "endpoints")["a1"].startswith("198.18.1.2:")


def test_the_agents_restore_interface_addresses_and_relay(homes: Homes) -> None:
    homes.run("vps", "ip link delete wg-vagus")
    homes.run("c", "sh -ec 'ip link set wg-vagus mtu 1000 down; ip address flush wg-vagus; ip rule del pref 5190'")
    homes.run("c", "ip address flush dev lo scope global")
    until(homes, lambda: "wg-vagus" in homes.run("vps", "ip link") and "5190:" in homes.run("c", "ip rule"))
    connected(homes, "b", "c", "relayed")


def test_a_missing_kernel_module_is_named_and_the_remedy_works(homes: Homes) -> None:
    homes.machine.write("/etc/modprobe.d/test.conf", "blacklist nft_fwd_netdev")
    homes.systemctl("stop", "vagus-agent", "vps")
    homes.run("vps", "nft delete table netdev vagus-relay-wg-vagus")
    until(homes, lambda: not homes.machine.run("rmmod nft_fwd_netdev", check=False))
    homes.systemctl("start", "vagus-agent", "vps")
    until(homes, lambda: "relay-refused" in findings(homes, "vps"))
    until(homes, lambda: {"relayed-peer-silent", "standby-unproven"} <= findings(homes, "b").keys())
    homes.machine.run("modprobe nft_fwd_netdev")
    connected(homes, "b", "c", "relayed")


def test_node_with_0_2_unit_is_relayed_and_reports_missing_capability(homes: Homes) -> None:
    units = json.loads((REPOSITORY / "tests/contract/stored/0.2/joined.json").read_text())["units"]
    homes.systemctl("stop", "vagus-agent", "b")
    homes.machine.write("/etc/systemd/system/vagus-agent@b.service", units["vagus-agent.service"])
    homes.machine.run("systemctl daemon-reload")
    homes.systemctl("restart", "vagus-tunnel", "b")
    homes.systemctl("start", "vagus-agent", "b")
    connected(homes, "b", "c", "relayed")
    assert "CAP_NET_RAW" in findings(homes, "b")["discovery-refused"]


def test_tunnel_down_leaves_no_interface_rule_route_or_socket(homes: Homes) -> None:
    assert "Main process exited" not in homes.machine.run("journalctl -u 'vagus-*'"), homes.logs()
    homes.systemctl("stop", "vagus-agent", "vps", "c")
    homes.systemctl("stop", "vagus-tunnel", "vps", "c")
    for name in ("vps", "c"):
        left = homes.run(
            name, "sh -c 'ip link; ip rule; ip -6 rule; ip route show table all; nft list tables; ss -uan'"
        )
        assert [word for word in ("vagus", "prohibit", "240.", ":51820", ":52005") if word in left] == [], left
    assert "Call Trace" not in homes.machine.run("dmesg")

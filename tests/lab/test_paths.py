"""Tests the failover order with three paths, the last one metered, and with a LAN behind a node.

pi1 ══ tailscale0, wg0, lte0 ══ pi2 ── lan0 ── a machine in 192.168.30.0/24 and fd30::/64
"""

from __future__ import annotations

import contextlib
import json
import subprocess
import time
from collections.abc import Iterator
from typing import Any, cast

import pytest

from lab.copies import assert_arrives, assert_blocked, frozen
from support import wording
from vagus_agent.config import METERED_REPORT_FACTOR
from vagus_lab.fleet import (
    FAILBACK_HOLD_S,
    REPORT_S,
    THREE_HOSTS,
    HistorySince,
    LabMqttClient,
    agents,
    describe_state,
    fleet,
    node,
    pair,
    pair_name,
    route,
    running_fleet,
    until,
)
from vagus_lab.harness import HostSpec, Lab, TcpStream, UdpStream, hosts
from vagus_lab.harness.hosts import INTERFACE, LabHost
from vagus_lab.harness.services import FLEET, merge
from vagus_protocol import topics

PAIR = ("pi1", "pi2")
DEVICE = {**INTERFACE, "lte": "lte0"}
PORT = 51821
LAN, LAN6 = "192.168.30.0/24", "fd30::/64"
FLUSH = {"steering": {"flush_conntrack": True}}


def lte(host: LabHost) -> tuple[str, str]:
    """Return the host's IPv4 and IPv6 addresses in the metered LTE network."""
    return f"10.61.0.{host.number}", f"fd61::{host.number}"


def prefixes_behind(host: LabHost) -> list[str]:
    return [LAN, LAN6] if host.name == "pi2" else []


def agent_settings(lab: Lab, name: str) -> dict[str, Any]:
    """Return the lab's agent settings, extended with the LTE path and the LAN behind pi2."""
    base = lab.agent_settings(lab[name])
    paths = [*base["paths"], {"name": "lte", "interface": "lte0", "metered": True, "networks": ["10.61.0.0/16"]}]
    peers = [
        {
            **peer,
            "prefixes": prefixes_behind(lab[peer["name"]]),
            "via": {**peer["via"], "lte": list(lte(lab[peer["name"]]))},
        }
        for peer in base["peers"]
    ]
    return {"paths": paths, "peers": peers}


def build_third_network(lab: Lab) -> None:
    keys = dict(zip(lab.hosts, hosts.tunnel_keys(len(lab.hosts)), strict=True))
    for host in lab.hosts.values():
        env = {"WG_PROCESS_FOREGROUND": "1", "GOMAXPROCS": "1", "LOG_LEVEL": "error"}
        host.spawn(["wireguard-go", "lte0"], name="wireguard-lte", env=env)
    for host in lab.hosts.values():
        conf = ["[Interface]", f"PrivateKey = {keys[host.name].private}", f"ListenPort = {PORT}", "FwMark = 0x80000"]
        for peer in lab.others(host):
            allowed = [*lte(peer), peer.service, peer.service6, *prefixes_behind(peer)]
            conf += ["[Peer]", f"PublicKey = {keys[peer.name].public}", f"AllowedIPs = {', '.join(allowed)}"]
            conf += [f"Endpoint = {peer.underlay}:{PORT}"]
        ipv4, ipv6 = lte(host)
        lines = [
            "n=0; until [ -S /run/wireguard/lte0.sock ]; do n=$((n+1)); [ $n -lt 500 ]; sleep 0.01; done",
            "wg setconf lte0 /dev/stdin <<'END'\n" + "\n".join(conf) + "\nEND",
            f"ip addr add {ipv4}/16 dev lte0",
            f"ip addr add {ipv6}/64 dev lte0 nodad",
            "ip link set lte0 mtu 1380 up",
        ]
        host.run(["sh", "-ec", "\n".join(lines)])


@contextlib.contextmanager
def machine_behind(lab: Lab, router: LabHost) -> Iterator[LabHost]:
    """Create a machine in the LAN behind `router`, and let the other hosts' tunnels carry traffic to that LAN."""
    machine = LabHost(HostSpec("lan", agent=False), 99, lab.dir / "lan", None, hosts.tunnel_keys(2))
    machine.service, machine.service6 = "192.168.30.7", "fd30::7"
    machine.start()
    machine.ready()
    try:
        veth_command = f"link add lan0 type veth peer name lan0 netns {machine.pid}"
        subprocess.run(
            ["nsenter", f"--net=/proc/{router.pid}/ns/net", "ip", *veth_command.split()], check=True, timeout=30
        )
        for host, number in ((machine, 7), (router, 1)):
            host.run(["sysctl", "-qw", "net.ipv6.conf.lan0.accept_dad=0"])
            for command in (
                f"addr add 192.168.30.{number}/24 dev lan0",
                f"addr add fd30::{number}/64 dev lan0 nodad",
                "link set lan0 up",
            ):
                host.run(["ip", *command.split()])
        machine.run(["ip", "route", "add", "default", "via", "192.168.30.1"])
        machine.run(["ip", "-6", "route", "add", "default", "via", "fd30::1"])
        router.run(["sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"])
        for host in lab.others(router):
            for path in INTERFACE:
                allowed = [*router.tunnel_addresses(path), router.service, router.service6, LAN, LAN6]
                peer = router.key[path].public
                host.run(["wg", "set", INTERFACE[path], "peer", peer, "allowed-ips", ",".join(allowed)])
        yield machine
    finally:
        machine.close()


class FleetWithLan:
    """Adds the machine behind pi2 to the lab's hosts, so that `TcpStream` and `UdpStream` can look it up by name."""

    def __init__(self, lab: Lab, machine: LabHost) -> None:
        self.lab = lab
        self.machine = machine

    def __getitem__(self, name: str) -> LabHost:
        return self.machine if name == "lan" else self.lab[name]

    def tcp(self, a: str, b: str, *, ipv6: bool = False) -> TcpStream:
        return TcpStream(cast(Lab, self), a, b, ipv6=ipv6)

    def udp(self, a: str, b: str) -> UdpStream:
        return UdpStream(cast(Lab, self), a, b, interval_s=0.02)


@pytest.fixture(scope="module")
def fleet_with_lan() -> Iterator[FleetWithLan]:
    with running_fleet(THREE_HOSTS) as lab, machine_behind(lab, lab["pi2"]) as machine:
        build_third_network(lab)
        restart(lab, *agents(lab))
        yield FleetWithLan(lab, machine)


@pytest.fixture
def three(fleet_with_lan: FleetWithLan) -> Iterator[FleetWithLan]:
    """Yield a healthy fleet. After the test, restore the links and check that no packet left a host unencrypted."""
    until_healthy(fleet_with_lan.lab)
    leaks = fleet_with_lan.lab.leaks()
    yield fleet_with_lan
    fleet_with_lan.lab.restore("overlay")
    fleet_with_lan.lab.restore("backup")
    until_healthy(fleet_with_lan.lab)
    assert fleet_with_lan.lab.leaks() == leaks, "packets to service addresses left a host unencrypted"


def restart(lab: Lab, *names: str, **settings: Any) -> None:
    for name in names:
        lab.process(name, "agent").stop()
        lab.start_agents(name, settings=merge(merge(agent_settings(lab, name), FLUSH), settings))


def until_healthy(lab: Lab) -> None:
    def is_healthy() -> bool:
        view = fleet(lab)
        proven = [path["proven"] for entry in view["pairs"] for path in entry["paths"]]
        return (
            view["observer"]["state"] == "connected"
            and all(entry["liveness"]["state"] == "fresh" for entry in view["nodes"])
            and len(proven) == 9
            and all(proven)
            and all(entry["observed"] == ["overlay", "overlay"] for entry in view["pairs"])
        )

    # This can be slow: a metered path is probed rarely, and needs five answered probes to count as up again.
    until(is_healthy, lambda: describe_state(lab))


def uses_path(lab: Lab, path: str) -> bool:
    """Return whether the controller and the kernels agree that the pair, and the LAN behind pi2, use `path`."""
    entry = pair(lab, *PAIR)
    if entry["observed"] != [path, path] or entry["status"] not in ("settled", "held"):
        return False
    devices = {*route(lab, "pi1", "pi2"), *route(lab, "pi2", "pi1")}
    for address in ("192.168.30.7", "fd30::7"):
        routes = json.loads(lab["pi1"].run(["ip", "-j", "route", "get", address]).stdout)
        devices.add(routes[0].get("dev", ""))
    return devices == {DEVICE[path]}


def test_traffic_to_a_lan_fails_over_through_three_paths_without_breaking_connections(three: FleetWithLan) -> None:
    lab, since = three.lab, HistorySince(three.lab)
    with (
        three.tcp("pi1", "lan") as inward,
        three.tcp("lan", "pi1") as outward,
        three.tcp("pi1", "lan", ipv6=True) as inward6,
        three.tcp("pi1", "pi2") as plain,
    ):
        streams = (inward, outward, inward6, plain)

        def until_on(path: str) -> None:
            until(lambda: uses_path(lab, path), lambda: f"on {path}: {describe_state(lab)}")
            moved = time.monotonic()
            until(
                lambda: all(tcp.receipts()[-1].sent > moved for tcp in streams), f"every stream continues over {path}"
            )

        until_on("overlay")
        lab.cut("overlay", *PAIR)
        until_on("backup")
        lab.cut("backup", *PAIR)
        until_on("lte")
        lab.restore("backup", *PAIR)
        until_on("backup")  # The primary path is still down.
        lab.restore("overlay", *PAIR)
        until_on("overlay")
        for stream in streams:
            assert stream.alive, stream.ended()
            assert stream.connections() == 1
    moves = [entry for entry in since.ledger(subject=pair_name(*PAIR)) if entry["action"] in ("failover", "failback")]
    assert [entry["action"] for entry in moves] == ["failover", "failover", "failover", "failback"]
    reason = moves[2]["reason"]
    assert f"backup {wording.RECOVERED}" in reason
    assert reason.endswith(f"{wording.PREFERRED_TO} path lte")
    assert float(moves[2]["evidence"][0].partition(" for ")[2].partition(" s")[0]) >= FAILBACK_HOLD_S


def test_copies_carry_traffic_to_and_from_a_lan(three: FleetWithLan) -> None:
    lab = three.lab
    with (
        frozen(lab),
        three.tcp("pi1", "lan", ipv6=True) as inward,
        three.tcp("lan", "pi1") as outward,
        three.udp("lan", "pi1") as datagrams,
    ):
        lab.cut("overlay", *PAIR)
        assert_arrives(inward, outward, datagrams)
        lab.restore("overlay")


def test_metered_path_gets_no_copies(three: FleetWithLan) -> None:
    lab = three.lab
    with three.tcp(*PAIR), three.udp(*PAIR) as stream:
        lab.cut("backup", *PAIR)
        until(
            lambda: [end["state"] for end in pair(lab, *PAIR)["copies"]["ends"]] == ["metered", "metered"],
            lambda: pair(lab, *PAIR)["copies"],
        )
        with frozen(lab, copied=[]):
            lab.cut("overlay", *PAIR)
            assert_blocked(stream)
            lab.restore("overlay")


def test_forecast_names_the_firewall_rule_that_would_drop_lan_traffic_on_the_backup(three: FleetWithLan) -> None:
    def risks():
        [scenario] = (entry for entry in three.lab.api("/api/v1/survival")["scenarios"] if entry["name"] == "overlay")
        return {entry["code"]: entry["text"] for entry in scenario["risks"] if entry["code"].startswith("forwarding")}

    until(lambda: not risks(), risks)
    router, rule = three.lab["pi2"], ["FORWARD", "-i", DEVICE["backup"], "-j", "DROP"]
    router.run(["iptables", "-I", *rule])
    try:
        until(lambda: "rule 1 of chain FORWARD" in risks().get("forwarding-blocked", ""), risks)
    finally:
        router.run(["iptables", "-D", *rule])


def test_api_reports_metered_path_with_its_longer_probe_interval(three: FleetWithLan) -> None:
    def paths() -> dict[str, Any]:
        return {path["path"]: path for path in pair(three.lab, *PAIR)["paths"]}

    # Without traffic, all standby paths are probed even less often.
    with three.tcp(*PAIR):
        until(lambda: paths()["lte"]["idle_interval_s"] == 5.0, paths)
    assert [name for name, path in paths().items() if path["metered"]] == ["lte"]


def test_node_reports_less_often_over_a_metered_path_without_being_considered_late(
    three: FleetWithLan,
) -> None:
    lab = three.lab
    broker = {"host": lte(lab["vps"])[0], "port": 1883, "peer": "vps", "path": "lte"}
    restart(lab, "pi1", mqtt={"brokers": [broker]})
    topic = topics.node(FLEET, "pi1", "report")
    try:
        until_healthy(lab)
        with LabMqttClient(lab, "controller", topic) as client:
            until(lambda: len(client.received) >= 2, "two reports")
            intervals = [json.loads(message.payload)["interval_s"] for message in client.received]
            assert intervals == [REPORT_S * METERED_REPORT_FACTOR] * len(intervals)
            assert node(lab, "pi1")["liveness"]["state"] == "fresh"
    finally:
        restart(lab, "pi1")


def test_udp_stream_behind_nat_continues_after_a_move(three: FleetWithLan) -> None:
    lab, pi2 = three.lab, three.lab["pi2"]
    rules = [f"oifname {DEVICE[path]} ip saddr {LAN} snat to {pi2.tunnel_addresses(path)[0]}" for path in INTERFACE]
    chain = "type nat hook postrouting priority srcnat;"
    nat = "\n".join(["table ip nat-by-path {", "chain post {", chain, *rules, "}", "}"])
    pi2.run(["nft", "-f", "-"], input=nat)
    try:
        since = HistorySince(lab)
        with three.udp("lan", "pi1") as stream:
            for path, cut in (("backup", True), ("overlay", False)):
                (lab.cut if cut else lab.restore)("overlay", *PAIR)
                until(lambda path=path: uses_path(lab, path), lambda path=path: f"on {path}: {describe_state(lab)}")
                # Any other flow from the LAN gets a NAT entry too, so the number of flushed entries is not fixed.
                flushed = f"pi1 goes via {'Tailscale' if path == 'overlay' else path}: "
                until(lambda flushed=flushed: since.events("steering", flushed), since.events)
                moved = time.monotonic()
                until(lambda moved=moved: stream.arrivals()[-1].sent > moved, f"the stream continues over {path}")
    finally:
        pi2.run(["nft", "delete", "table", "ip", "nat-by-path"])

"""Tests the doctor's verdict on standby paths, its diagnosis of NAT problems, and its choice of remedies."""

from __future__ import annotations

import dataclasses
from ipaddress import ip_address, ip_network
from typing import Any

import pytest
from msgspec.structs import replace

from vagus_agent import config
from vagus_agent.config import Config, Mqtt, Path, Peer, PeerTunnel
from vagus_agent.diagnostics import doctor, obstacles
from vagus_agent.diagnostics.obstacles import Device, Facts, Status, Tunnel, TunnelPeer
from vagus_protocol.messages import Link, LinkState

OVERLAY = Path(name="overlay", interface="tailscale0")
BACKUP = Path(name="backup", interface="wg0", tunnel=config.Tunnel(addresses=(), key_file="/k"))
REACHABLE = replace(BACKUP, endpoint="home.example:51820")


def peer(name: str, number: int, **tunnel: Any) -> Peer:
    via, tunnels = {"backup": (ip_address(f"10.88.0.{number}"),)}, {"backup": PeerTunnel(key=name, **tunnel)}
    return Peer(name=name, addresses=(ip_address(f"10.99.0.{number}"),), via=via, tunnels=tunnels)


PI, VPS = peer("pi", 2), peer("vps", 3, endpoint="vps.example:4500", relay=True)


def node(*peers: Peer, backup: Path = BACKUP) -> Config:
    own = {"fleet": "f", "node": "own", "addresses": (ip_address("10.99.0.1"),), "keys_file": "/k"}
    return Config(paths=(OVERLAY, backup), mqtt=Mqtt(brokers=()), peers=peers, **own)


def link(name: str, path: str, state: str = "up", **more: Any) -> Link:
    return Link(peer=name, path=path, state=LinkState(state), **more)


def facts(settings: Config, dead: str = "", fault: str = "", **changes: Any) -> Facts:
    """Return facts in which the backup is dead to the peers named in `dead`, and everything else works."""
    links, ends = [], []
    for each in settings.peers:
        silent = each.name in dead.split()
        links += [link(each.name, "overlay"), link(each.name, "backup", "down" if silent else "up")]
        allowed = tuple(map(ip_network, (*each.addresses, *each.via["backup"])))
        ends.append(TunnelPeer(each.name, "192.0.2.1", allowed, silent))
    agent = Status(links=tuple(links), faults={"backup": {fault: "an error"}})
    found = Facts(agent=agent, answering=agent.answering, tunnels={"wg0": Tunnel(0, tuple(ends))})
    return dataclasses.replace(found, **changes)


def causes(settings: Config, known: Facts) -> dict[str, str]:
    return {each.code: each.remedy for each in obstacles.of_link(settings, settings.peers[0], settings.paths[1], known)}


@pytest.mark.parametrize(
    ("settings", "dead", "fault", "code", "remedy"),
    [
        (node(PI), "pi", "", "no-reachable-node", "public address"),
        (node(PI, peer("vps", 3, endpoint="vps.example:1")), "pi", "", "no-relay", "vps needs"),
        (node(PI, VPS), "pi vps", "", "relay-silent", "UDP port 4500"),
        (node(VPS), "vps", "", "relay-silent", "UDP port 4500"),
        (node(peer("pi", 2, endpoint="pi.example:7")), "pi", "", "endpoint-silent", "UDP port 7"),
        (node(PI, VPS), "pi", "", "relayed-peer-silent", "on pi and vps"),
        (node(peer("pi", 2, port=0), VPS), "pi", "", "peer-not-relayable", "upgrade pi"),
        (node(replace(PI, via={"backup": (ip_address("fd88::2"),)}), VPS), "pi", "", "peer-not-relayable", "IPv4"),
        (node(PI, backup=REACHABLE), "pi", "", "own-endpoint-unreached", "UDP port 51820"),
        (node(PI, VPS), "pi", "discovery", "discovery-refused", "AmbientCapabilities=CAP_NET_RAW"),
        (node(PI, VPS), "pi", "device", "wireguard-refused", "CAP_DAC_OVERRIDE"),
        (node(PI, VPS), "pi", "route", "route-refused", "vagus-tunnel"),
        (node(PI, peer("b", 4), backup=REACHABLE), "", "relay", "relay-refused", "modprobe"),
    ],
)
def test_root_cause_of_dead_backup_is_listed_first_with_its_remedy(
    settings: Config, dead: str, fault: str, code: str, remedy: str
) -> None:
    found = causes(settings, facts(settings, dead, fault))
    assert next(iter(found)) == code
    assert remedy in found[code]
    assert causes(settings, facts(settings)) == {}


def test_obstacle_that_explains_silence_clears_once_the_link_is_up() -> None:
    found = obstacles.of_link(node(PI), PI, BACKUP, facts(node(PI), "pi", devices={"backup": Device(True, 1200)}))
    assert [each.code for each in obstacles.current(found, LinkState.DOWN)] == ["no-reachable-node", "small-mtu"]
    assert [each.code for each in obstacles.current(found, LinkState.UP)] == ["small-mtu"]


def test_nat_is_not_blamed_if_peer_is_off_or_wireguard_hears_it() -> None:
    settings = node(PI)
    assert causes(settings, facts(settings, "pi", answering=frozenset())) == {}
    assert causes(settings, facts(settings, "pi", tunnels=facts(settings).tunnels)) == {}


@pytest.mark.parametrize("fault", ["discovery", "relay"])
def test_mesh_fault_that_affects_no_pair_is_not_an_obstacle(fault: str) -> None:
    settings = node(PI, VPS, backup=REACHABLE)
    assert causes(settings, facts(settings, fault=fault)) == {}


@pytest.mark.parametrize("installed", ["vagus-tunnel", "wg-quick", "own"])
@pytest.mark.parametrize("device", [None, Device(False, 1200)])
def test_remedies_mention_only_the_installed_tunnel_manager(installed: str, device: Device | None) -> None:
    settings = node(replace(PI, tunnels={}), backup=replace(BACKUP, tunnel=None))
    if installed == "vagus-tunnel":
        settings = node(VPS)
    broken = {"devices": {"backup": device}, "exits": {"192.0.2.1": "tailscale0"}}
    found = causes(settings, facts(settings, "pi vps", wg_quick={"wg0"} if installed == "wg-quick" else (), **broken))
    remedies = " ".join(found.values())
    assert ("vagus-tunnel" in remedies) == ("wg set" not in remedies) == (installed == "vagus-tunnel")
    assert ("wg-quick@wg0" in remedies) == ("/etc/wireguard" in remedies) == (installed == "wg-quick")


@pytest.mark.parametrize(
    "links",
    [
        (),
        *((link("pi", "overlay"), link("pi", "backup", state)) for state in ("unknown", "suspect", "down")),
        (link("pi", "overlay"), link("pi", "backup", large_lost_s=30.0)),
        (link("pi", "overlay", "down"), link("pi", "backup", current=True)),
    ],
)
def test_doctor_reports_a_problem_with_fewer_than_two_working_paths(links: tuple[Link, ...]) -> None:
    [found] = doctor.standbys(node(PI), Status(links=links))
    assert (found.state, found.code) == ("problem", "standby-unproven")


@pytest.mark.parametrize(("proven_s", "remedy"), [(None, "both firewalls must allow"), (30.0, "restore overlay")])
def test_a_path_that_worked_before_is_not_blamed_on_the_firewall(proven_s: float | None, remedy: str) -> None:
    links = (link("pi", "overlay", "down", proven_s=proven_s), link("pi", "backup", current=True))
    [found] = doctor.standbys(node(PI), Status(links=links))
    assert remedy in found.remedy


def test_doctor_fails_without_an_agent_peers_or_a_standby_path() -> None:
    agent = Status(links=(link("pi", "overlay"),))
    for settings, status in ((node(PI), None), (node(), agent), (node(replace(PI, paths=("overlay",))), agent)):
        assert next(doctor.standbys(settings, status)).state == "problem"


def test_proven_standby_finding_shows_each_paths_transport() -> None:
    relayed = link("pi", "backup", transport="relayed", relayed_by="vps", proven_s=4.0)
    [found] = doctor.standbys(node(PI), Status(links=(link("pi", "overlay", transport="lan", proven_s=1.0), relayed)))
    assert found.state == "ok"
    assert found.text == "standby proven: overlay up (LAN, reply 1 s ago); backup up (relayed by vps, reply 4 s ago)"

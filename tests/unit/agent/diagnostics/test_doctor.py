"""Tests what `vagus-agent doctor` says about backup paths and NAT problems, and which fixes it suggests."""

from __future__ import annotations

import dataclasses
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from vagus_agent import config
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, PeerTunnel, RosterConfig
from vagus_agent.diagnostics import doctor
from vagus_agent.diagnostics.checks.table import find_for_link
from vagus_agent.diagnostics.model import AgentStatus, DeviceState, HostFacts, TunnelPeer, TunnelState
from vagus_agent.diagnostics.schedule import still_applicable
from vagus_agent.overlay.checks import TailscaleSelf
from vagus_protocol.messages import Link, LinkState

OVERLAY = PathConfig(name="overlay", interface="tailscale0")
BACKUP = PathConfig(name="backup", interface="wg0", tunnel=config.TunnelConfig(addresses=(), key_file="/k"))
REACHABLE = replace(BACKUP, endpoint="home.example:51820")


def peer(name: str, number: int, **tunnel: Any) -> Peer:
    via, tunnels = {"backup": (ip_address(f"10.88.0.{number}"),)}, {"backup": PeerTunnel(key=name, **tunnel)}
    return Peer(name=name, addresses=(ip_address(f"10.99.0.{number}"),), via=via, tunnels=tunnels)


PI, VPS = peer("pi", 2), peer("vps", 3, endpoint="vps.example:4500", relay=True)


def node(*peers: Peer, backup: PathConfig = BACKUP) -> Config:
    fields = {"fleet": "f", "node": "own", "addresses": (ip_address("10.99.0.1"),), "keys_file": "/k"}
    return Config(paths=(OVERLAY, backup), mqtt=MqttConfig(brokers=()), peers=peers, **fields)


def link(name: str, path: str, state: str = "up", **fields: Any) -> Link:
    return Link(peer=name, path=path, state=LinkState(state), **fields)


def facts(settings: Config, dead: str = "", fault: str = "", **changes: Any) -> HostFacts:
    """Return a host's state in which the backup to the peers named in `dead` is down and everything else works."""
    links, ends = [], []
    for remote in settings.peers:
        silent = remote.name in dead.split()
        links += [link(remote.name, "overlay"), link(remote.name, "backup", "down" if silent else "up")]
        allowed = tuple(map(ip_network, (*remote.addresses, *remote.via["backup"])))
        ends.append(TunnelPeer(remote.name, "192.0.2.1", allowed, silent))
    agent = AgentStatus(links=tuple(links), faults={"backup": {fault: "an error"}})
    result = HostFacts(agent=agent, answering=agent.answering, tunnels={"wg0": TunnelState(0, tuple(ends))})
    return dataclasses.replace(result, **changes)


def remedies_by_code(settings: Config, host_facts: HostFacts) -> dict[str, str]:
    return {
        obstacle.code: obstacle.remedy
        for obstacle in find_for_link(settings, settings.peers[0], settings.paths[1], host_facts)
    }


@pytest.mark.parametrize(
    ("settings", "dead", "fault", "code", "remedy"),
    [
        (node(PI), "pi", "", "no-reachable-node", "public address"),
        (node(PI, peer("vps", 3, endpoint="vps.example:1")), "pi", "", "no-relay", "vps needs"),
        (node(PI, VPS), "pi vps", "", "relay-silent", "UDP port 4500"),
        (node(VPS), "vps", "", "relay-silent", "UDP port 4500"),
        (node(peer("pi", 2, endpoint="pi.example:7")), "pi", "", "endpoint-silent", "UDP port 7"),
        (node(PI, VPS), "pi", "", "relayed-peer-silent", "On pi and vps"),
        (node(peer("pi", 2, port=0), VPS), "pi", "", "peer-not-relayable", "[paths.tunnel] on pi"),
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
    remedies = remedies_by_code(settings, facts(settings, dead, fault))
    assert next(iter(remedies)) == code
    assert remedy in remedies[code]
    assert remedies_by_code(settings, facts(settings)) == {}


def test_explanation_for_a_dead_link_is_dropped_once_the_link_is_up() -> None:
    detected = find_for_link(node(PI), PI, BACKUP, facts(node(PI), "pi", devices={"backup": DeviceState(True, 1200)}))
    assert [obstacle.code for obstacle in still_applicable(detected, LinkState.DOWN)] == [
        "no-reachable-node",
        "small-mtu",
    ]
    assert [obstacle.code for obstacle in still_applicable(detected, LinkState.UP)] == ["small-mtu"]


def test_doctor_does_not_blame_nat_if_the_peer_is_offline_or_wireguard_packets_arrive() -> None:
    settings = node(PI)
    assert remedies_by_code(settings, facts(settings, "pi", answering=frozenset())) == {}
    assert remedies_by_code(settings, facts(settings, "pi", tunnels=facts(settings).tunnels)) == {}


@pytest.mark.parametrize("fault", ["discovery", "relay"])
def test_discovery_or_relay_error_is_not_reported_while_all_peers_are_reachable(fault: str) -> None:
    settings = node(PI, VPS, backup=REACHABLE)
    assert remedies_by_code(settings, facts(settings, fault=fault)) == {}


@pytest.mark.parametrize("installed", ["vagus-tunnel", "wg-quick", "own"])
@pytest.mark.parametrize("device", [None, DeviceState(False, 1200)])
def test_suggested_fix_names_only_the_tool_that_manages_the_tunnel(installed: str, device: DeviceState | None) -> None:
    settings = node(replace(PI, tunnels={}), backup=replace(BACKUP, tunnel=None))
    if installed == "vagus-tunnel":
        settings = node(VPS)
    broken = {"devices": {"backup": device}, "exits": {"192.0.2.1": "tailscale0"}}
    by_code = remedies_by_code(
        settings, facts(settings, "pi vps", wg_quick={"wg0"} if installed == "wg-quick" else (), **broken)
    )
    remedies = " ".join(by_code.values())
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
    [finding] = doctor.check_standbys(node(PI), AgentStatus(links=links))
    assert (finding.state, finding.code) == ("problem", "standby-unproven")


def test_doctor_reports_a_problem_if_there_is_no_agent_no_peer_or_no_backup() -> None:
    agent = AgentStatus(links=(link("pi", "overlay"),))
    for settings, status in ((node(PI), None), (node(), agent), (node(replace(PI, paths=("overlay",))), agent)):
        assert next(doctor.check_standbys(settings, status)).state == "problem"


def test_doctor_does_not_miss_the_backup_to_a_monitored_peer() -> None:
    settings = replace(node(replace(PI, paths=("overlay",))), roster=RosterConfig(networks=()))
    [finding] = doctor.check_standbys(settings, AgentStatus(links=(link("pi", "overlay"),)))
    assert finding.state == "note"


def test_doctor_shows_how_each_working_path_reaches_the_peer() -> None:
    relayed = link("pi", "backup", transport="relayed", relayed_by="vps", proven_s=4.0)
    [finding] = doctor.check_standbys(
        node(PI), AgentStatus(links=(link("pi", "overlay", transport="lan", proven_s=1.0), relayed))
    )
    assert finding.state == "ok"
    assert finding.text.endswith("overlay up (LAN, reply 1 s ago); backup up (relayed by vps, reply 4 s ago)")


def test_doctor_claims_tailscale_routes_only_if_they_exist() -> None:
    keeps_addresses = replace(node(PI), addresses=(ip_address("100.64.0.1"),))
    without_routes = TailscaleSelf("Running", accepts_routes=False)
    assert doctor.describe_tailscale_setup(keeps_addresses, without_routes) == "Tailscale is running"
    assert doctor.describe_tailscale_setup(node(PI), TailscaleSelf("Running")) == (
        "Tailscale is running, and has an approved route to 10.99.0.1. It accepts other nodes' routes"
    )


def test_interface_without_an_address_is_not_reported_as_strict_rp_filter() -> None:
    settings = replace(node(PI), tailscale=config.TailscaleConfig())
    bare = HostFacts(
        devices={"overlay": DeviceState(True, 1280, addressed=False)},
        drops={("10.99.0.2", "tailscale0"): "strict rp_filter drops 10.99.0.2"},
    )
    [obstacle] = find_for_link(settings, PI, OVERLAY, bare)
    assert "has no IPv4 address" in obstacle.text
    expired = dataclasses.replace(bare, tailscale=TailscaleSelf("NeedsLogin", key_left_s=-5))
    assert [each.code for each in find_for_link(settings, PI, OVERLAY, expired)] == ["tailscale-key-expired"]


def test_doctor_advises_installing_nft_only_if_it_is_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = node(replace(PI, addresses=(ip_address("100.64.0.2"),)))
    monkeypatch.setenv("PATH", str(tmp_path))
    [missing] = doctor._check_cgnat(settings, HostFacts(firewall=None))
    (tmp_path / "nft").symlink_to("/bin/false")
    [unread] = doctor._check_cgnat(settings, HostFacts(firewall=None))
    assert [(each.state, "install" in each.remedy) for each in (missing, unread)] == [
        ("problem", True),
        ("note", False),
    ]


def test_node_that_only_monitors_needs_no_backup_and_no_address_on_lo() -> None:
    settings = replace(node(PI), paths=(OVERLAY,), steering=config.SteeringConfig(enabled=False))
    assert not list(doctor.check_standbys(settings, AgentStatus(links=(link("pi", "overlay"),))))
    assert not list(doctor._check_addresses(settings, {"10.99.0.1": frozenset({"tailscale0"})}))
    assert [each.code for each in doctor._check_addresses(settings, {"10.99.0.1": frozenset()})] == ["address-missing"]

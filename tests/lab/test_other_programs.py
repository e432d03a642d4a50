"""Tests that a node set up by the install command coexists with a VPN, systemd-networkd and NetworkManager."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from vagus_lab.fleet import (
    SHARED_KERNEL,
    HistorySince,
    assert_holds,
    describe_state,
    fleet,
    pair,
    until,
    until_healthy,
    verdict,
)
from vagus_lab.harness import HostSpec, TcpStream, services
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.hosts import INTERNET, tunnel_keys
from vagus_lab.harness.routers import RouterSpec

SPECS = (HostSpec("vps", "cloud", {"broker", "controller"}), HostSpec("pi1", "home"), HostSpec("pi2", "home"))
NETWORK_STATE_SCRIPT = """ip rule; ip -6 rule; ip -br address show lo; ip -br address show wg-vagus scope global
ip link show wg-vagus | grep -o 'mtu [0-9]*'; ip route show dev wg-vagus; ip route show table 5180
ip -6 route show table 5180; wg show wg-vagus public-key; wg show wg-vagus peers; nft list tables netdev"""


@pytest.fixture(scope="module")
def home() -> Iterator[HomesLab]:
    with HomesLab(SPECS, {"home": RouterSpec()}, controller=SHARED_KERNEL) as lab:
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until_healthy(lab)
        yield lab


def sh(lab: HomesLab, script: str, name: str = "pi1") -> str:
    return lab[name].run(["sh", "-ec", script]).stdout


def network_state(lab: HomesLab, name: str = "pi1") -> list[str]:
    return sorted(lab[name].run(["sh", "-c", NETWORK_STATE_SCRIPT], check=False).stdout.splitlines())


def reaches(lab: HomesLab) -> bool:
    return all(
        lab["pi1"].ping(address, timeout_s=1.0).answered for address in (lab["pi2"].service, lab["pi2"].service6)
    )


def links(lab: HomesLab) -> list[Any]:
    """Return the links between pi1 and pi2, as pi1 reports them."""
    return [path["ends"][0]["link"] for path in pair(lab, "pi1", "pi2")["paths"]]


def until_no_finding(lab: HomesLab) -> None:
    until(lambda: all(link["state"] == "up" and not link.get("obstacles") for link in links(lab)), lambda: links(lab))


def test_traffic_to_peers_bypasses_a_full_tunnel_vpn(home: HomesLab) -> None:
    own, provider = tunnel_keys(2)
    conf, peer = home["pi1"].directory / "vpn0.conf", home["pi2"]
    services.write_private(
        conf,
        f"[Interface]\nPrivateKey = {own.private}\nAddress = 10.64.7.7/32, fd64::7/128\n"
        f"[Peer]\nPublicKey = {provider.public}\nAllowedIPs = 0.0.0.0/0, ::/0\nEndpoint = {INTERNET}:51999\n",
    )
    # This VPN leads nowhere, so route the VPS around it to keep the broker reachable.
    sh(home, f"ip route add {home['vps'].underlay} $(ip route show default | cut -d' ' -f2-5)")
    up, down = (f"wg-quick {action} {conf} >/dev/null 2>&1 </dev/null" for action in ("up", "down"))
    before, since = network_state(home), HistorySince(home)
    with TcpStream(home, "pi1", "pi2", interval_s=0.25) as stream:
        for script in (up, f"{down}; {up}"):
            sh(home, script)
            until(lambda: reaches(home), lambda: network_state(home))
        until(lambda: since.events("drift", "full-tunnel VPN", "pi1"), "an event")

        sh(home, f"ip -6 rule add pref 100 to {peer.service6} lookup 51820")
        until(lambda: verdict(home, "pi1", "pi2", "overlay")["state"] == "diverted", lambda: links(home))
        assert links(home)[0]["diverted_to"] == "vpn0"
        assert "rule 100" in verdict(home, "pi1", "pi2", "overlay")["reason"]
        assert fleet(home)["severity"] == "critical"
        sh(home, "ip -6 rule del pref 100")
        until_no_finding(home)

        sh(home, f"{down}; ip -6 rule add pref 100 to {peer.service6} blackhole")
        until(lambda: links(home)[0].get("diverted_to") == "unreachable", lambda: links(home))
        sh(home, "ip -6 rule del pref 100")
        # Add another program's rule that sends the traffic a different way. The traffic still arrives. The agent must
        # not report it as "diverted", because that state is only for traffic that is lost.
        sh(home, f"ip route add {peer.service} via {peer.underlay} table 77; ip rule add pref 99 lookup 77")
        sh(home, f"nft insert rule inet firewall input ip saddr {home['pi1'].service} accept", "pi2")
        until(lambda: links(home)[0].get("obstacles") == ["rule-before-ours"], lambda: links(home))
        assert_holds(lambda: not links(home)[0].get("diverted_to"), 12.0, "the agent diverted a detour")
        sh(home, "ip rule del pref 99")
        until_no_finding(home)
        assert stream.alive
    assert network_state(home) == before
    assert not since.moves(), describe_state(home)


@pytest.mark.parametrize(
    ("name", "damage", "expected"),
    [
        ("pi1", "for v in 4 6; do ip -$v rule del pref 5180; ip -$v rule del pref 5190; done", "rule 5190"),
        ("pi1", "ip route del $(ip route show root 240.0.0.0/4)", "relay route"),
        ("pi1", "wg set wg-vagus peer $(wg show wg-vagus peers | head -1) remove", "WireGuard peer"),
        ("vps", "nft flush ruleset netdev", "nftables table"),
        ("pi1", "ip addr flush lo scope global; ip addr flush wg-vagus; ip link set wg-vagus down", "service address"),
        ("pi1", "ip link del wg-vagus", "interface wg-vagus"),
    ],
    ids=["networkd", "relay route", "peer", "firewall reload", "NetworkManager", "interface"],
)
def test_agent_restores_network_state_removed_by_other_programs(
    home: HomesLab, name: str, damage: str, expected: str
) -> None:
    before, since = network_state(home, name), HistorySince(home)
    sh(home, damage, name)
    until(lambda: network_state(home, name) == before, lambda: set(before) ^ set(network_state(home, name)))
    until(lambda: since.events("drift", expected, name), lambda: since.events("drift"))
    until(lambda: reaches(home) and home["pi1"].ping(home["pi2"].backup, timeout_s=1.0).answered, "traffic")
    until_no_finding(home)


def test_tunnel_taken_down_by_command_stays_down_until_it_is_brought_up_again(home: HomesLab) -> None:
    def tunnel(action: str) -> None:
        settings = str(home["pi1"].directory / "agent.toml")
        home["pi1"].run([*services.command("vagus-agent"), "tunnel", action, "--config", settings])

    tunnel("down")
    until(lambda: links(home)[1].get("obstacles") == ["interface-missing"], lambda: links(home))
    until(lambda: links(home)[1]["state"] == "down", lambda: links(home))
    assert "prohibit" not in sh(home, "ip rule; ip -6 rule")
    tunnel("up")
    until(lambda: links(home)[1]["state"] == "up", lambda: links(home))
    assert not links(home)[1].get("obstacles")

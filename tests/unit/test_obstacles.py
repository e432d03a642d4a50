"""Tests obstacles, the host problems that keep a path from carrying traffic: their text, their remedy, and when the
agent checks for them.
"""

from __future__ import annotations

import ast
import pathlib
import re
from dataclasses import replace
from ipaddress import ip_address, ip_network
from typing import Any

import pytest
from msgspec import structs

import wording
from vagus_agent.config import Config, Mqtt, Path, Peer, Probe, Tailscale
from vagus_agent.diagnostics import obstacles
from vagus_agent.diagnostics.facts import tunnel_of
from vagus_agent.diagnostics.obstacles import Device, Facts, Obstacle, Rounds, Tunnel, TunnelPeer, Way
from vagus_agent.links.link import Link
from vagus_agent.overlay.checks import Own
from vagus_agent.routing.layout import Rule
from vagus_agent.wireguard.device import parse_uapi
from vagus_protocol import messages
from vagus_protocol.messages import LinkState

OVERLAY, BACKUP = Path(name="overlay", interface="tailscale0"), Path(name="backup", interface="wg0")
KEY, OTHER = "aKey+/aKey=", "bKey+/bKey="
# Tailscale's CGNAT drop rule, as iptables-save and nft print it.
IPTABLES_DROP = "-A ts-input ! -i tailscale0 -s 100.64.0.0/10 -j DROP"
NFT_DROP = 'iifname != "tailscale0" ip saddr 100.64.0.0/10 counter packets 3 bytes 252 drop'
NFT_DROP_2 = 'ip saddr 100.64.0.0/10 iifname != "tailscale0" counter drop'


def fleet(own: tuple[str, ...] = ("10.118.0.1", "fd76::1"), peer: tuple[str, ...] = ("10.118.0.2", "fd76::2")) -> Any:
    tokyo = Peer(
        name="tokyo",
        addresses=tuple(ip_address(one) for one in peer),
        via={"backup": (ip_address("10.60.0.2"),)},
    )
    config = Config(
        fleet="f",
        node="austin",
        addresses=tuple(ip_address(one) for one in own),
        paths=(OVERLAY, BACKUP),
        mqtt=Mqtt(brokers=()),
        keys_file="/nowhere",
        peers=(tokyo,),
    )
    return config, tokyo


def networks(*each: str) -> Any:
    return tuple(ip_network(one) for one in each)


def sound(config: Config, **changes: Any) -> Facts:
    """Return the facts of a host without obstacles, with `changes` applied."""
    facts = Facts(
        places={str(own): frozenset({"lo"}) for own in config.addresses},
        devices={"overlay": Device(True, 1280), "backup": Device(True, 1420)},
        ways={str(one): Way("overlay", "tailscale0", 5180) for one in config.peers[0].addresses},
        rungs={str(one): frozenset({"overlay", "backup"}) for one in config.peers[0].addresses},
        drops={(str(one), path.interface): "" for one in config.peers[0].addresses for path in (OVERLAY, BACKUP)},
        tunnels={
            "wg0": Tunnel(
                0x80000,
                (
                    TunnelPeer(KEY, "203.0.113.2", networks("10.60.0.2/32", "10.118.0.2/32", "fd76::2/128")),
                    TunnelPeer(OTHER, "203.0.113.3", networks("10.60.0.3/32")),
                ),
            )
        },
        exits={"203.0.113.2": "eth0"},
        firewall=(),
    )
    return replace(facts, **changes)


def found(facts: Facts, path: Path = BACKUP, **addresses: tuple[str, ...]) -> list[Obstacle]:
    config, tokyo = fleet(**addresses)
    return obstacles.of_link(config, tokyo, path, facts)


CONFIG, TOKYO = fleet()


def test_healthy_host_or_unreadable_facts_yield_no_obstacles() -> None:
    for path in (OVERLAY, BACKUP):
        assert found(sound(CONFIG), path) == []
        assert found(Facts(), path) == []
    assert obstacles.told([]) == ""


@pytest.mark.parametrize(
    ("changes", "code", "words", "remedy"),
    [
        ({"devices": {"backup": None}}, "interface-missing", "interface wg0 is missing", "start its tunnel"),
        ({"devices": {"backup": Device(False)}}, "interface-down", "interface wg0 is down", "ip link set wg0 up"),
        (
            {"devices": {"backup": Device(True, 1200)}},
            "small-mtu",
            "MTU of wg0 is 1200, below the 1280",
            "ip link set wg0 mtu 1280",
        ),
        (
            {"places": {"10.118.0.1": frozenset()}},
            "address-missing",
            f"10.118.0.1 {wording.ADDRESS_MISSING}",
            "ip addr add 10.118.0.1/32 dev lo",
        ),
        (
            {"places": {"fd76::1": frozenset({"tailscale0"})}},
            "address-misplaced",
            "fd76::1 is only on tailscale0: its connections break if that interface goes away",
            "ip addr add fd76::1/128 dev lo",
        ),
        (
            {"rungs": {"fd76::2": frozenset({"overlay"})}},
            "route-refused",
            "table 5180 has no route to fd76::2 via wg0",
            "see the vagus-agent",
        ),
        (
            {"drops": {("10.118.0.2", "wg0"): "strict rp_filter drops 10.118.0.2 → 10.118.0.1"}},
            "rp-filter",
            "strict rp_filter drops 10.118.0.2",
            "net.ipv4.conf.wg0.rp_filter=2",
        ),
        (
            {
                "ways": {"10.118.0.2": Way("", "eth0", 254)},
                "shadowing": {4: (Rule(4, 100, 254), Rule(4, 200, 77))},
            },
            "rule-before-ours",
            f"10.118.0.2 {wording.RULE_BEFORE_OURS}, and goes via dev eth0, table 254",
            "IPv4 rule 100: from all lookup 254; IPv4 rule 200",
        ),
    ],
)
def test_each_host_obstacle_has_code_text_and_remedy(
    changes: dict[str, Any], code: str, words: str, remedy: str
) -> None:
    [one] = found(sound(CONFIG, **changes))
    assert one.code == code
    assert words in one.text
    assert remedy in one.remedy
    assert str(one) == f"{one.text}; {one.remedy}"


def test_service_address_is_an_obstacle_only_on_another_paths_interface() -> None:
    assert found(sound(CONFIG, places={"10.118.0.1": frozenset({"dummy0"})})) == []
    assert found(sound(CONFIG, places={"10.118.0.1": frozenset({"lo", "tailscale0"})})) == []
    on_the_overlay = sound(CONFIG, places={"10.118.0.1": frozenset({"tailscale0"})})
    assert found(on_the_overlay, OVERLAY) == []
    assert len(found(on_the_overlay, BACKUP)) == 1


def test_earlier_routing_rule_is_no_obstacle_for_the_path_it_uses() -> None:
    facts = sound(CONFIG, ways={"10.118.0.2": Way("overlay", "tailscale0", 52)})
    facts = replace(facts, shadowing={4: (Rule(4, 5000, 52),)})
    assert found(facts, OVERLAY) == []
    assert found(facts, BACKUP)[0].code == "rule-before-ours"


def test_other_rules_are_not_blamed_while_vagus_rule_is_missing() -> None:
    assert found(sound(CONFIG, ways={"10.118.0.2": Way("", "eth0", 254)}, shadowing={4: ()})) == []


def test_other_kernel_rejections_are_not_blamed_on_rp_filter() -> None:
    [one] = found(sound(CONFIG, drops={("10.118.0.2", "wg0"): "cannot accept 10.118.0.2: No route to host"}))
    assert one.text == "cannot accept 10.118.0.2: No route to host"
    assert "rp_filter" not in one.remedy


# --- Tailscale's state -----------------------------------------------------------------------------------------------


DAY_S = 86_400.0
WELL = Own(
    "Running",
    advertised=networks("192.168.1.0/24", "10.118.0.1/32", "fd76::1/128"),
    allowed=networks("100.64.0.1/32", "10.118.0.1/32", "fd76::1/128"),
)


@pytest.mark.parametrize(
    ("changes", "code", "words", "remedy"),
    [
        ({"state": "NeedsLogin"}, "tailscale-logged-out", "Tailscale is logged out", "tailscale up"),
        (
            {"state": "NeedsLogin", "key_left_s": -5.0},
            "tailscale-key-expired",
            "Tailscale's key has expired",
            "tailscale up",
        ),
        (
            {"state": "NeedsMachineAuth"},
            "tailscale-not-approved",
            "is waiting for an admin to approve this machine",
            "admin console",
        ),
        ({"state": "Stopped"}, "tailscale-stopped", "Tailscale was stopped (tailscale down)", "tailscale up"),
        (
            {"state": "NoState"},
            "tailscale-stopped",
            "Tailscale is not running: its state is NoState",
            "systemctl status tailscaled",
        ),
        (
            {"advertised": networks("0.0.0.0/0", "10.118.0.1/32")},
            "route-not-advertised",
            "does not advertise fd76::1/128",
            "tailscale set --advertise-routes=0.0.0.0/0,10.118.0.1/32,fd76::1/128, and approve it; k3s withdraws",
        ),
        (
            {"allowed": networks("100.64.0.1/32", "10.118.0.1/32")},
            "route-not-approved",
            "Tailscale does not carry fd76::1/128: advertised, but not approved",
            "approve it in the admin console",
        ),
        (
            {"accepts": False},
            "routes-not-accepted",
            "ignores the routes to other nodes' service addresses",
            "tailscale set --accept-routes",
        ),
        ({"key_left_s": 13.9 * DAY_S}, "tailscale-key-expires", "Tailscale's key expires in 13 days", "--force-reauth"),
        (
            {"key_left_s": 0.9 * DAY_S},
            "tailscale-key-expires",
            "Tailscale's key expires in less than a day",
            "disable key expiry",
        ),
    ],
)
def test_tailscale_problem_is_an_obstacle_only_for_the_overlay(
    changes: dict[str, Any], code: str, words: str, remedy: str
) -> None:
    facts = sound(CONFIG, tailscale=replace(WELL, **changes))
    config = structs.replace(CONFIG, tailscale=Tailscale())
    [one] = obstacles.of_link(config, TOKYO, OVERLAY, facts)
    assert one.code == code
    assert words in one.text
    assert remedy in one.remedy
    assert obstacles.of_link(config, TOKYO, BACKUP, facts) == []


def test_correctly_configured_tailscale_is_no_obstacle() -> None:
    config = structs.replace(CONFIG, tailscale=Tailscale())
    wider = replace(
        WELL, advertised=networks("10.118.0.0/24", "fd76::/64"), allowed=networks("10.118.0.0/24", "fd76::/64")
    )
    own_addresses = fleet(own=("100.64.0.1", "fd7a:115c:a1e0::1"))[0]
    for own, node in (
        (WELL, config),
        (replace(WELL, key_left_s=15 * DAY_S), config),
        (wider, config),
        (Own("Running"), structs.replace(own_addresses, tailscale=Tailscale())),
    ):
        assert obstacles.of_link(node, TOKYO, OVERLAY, sound(node, tailscale=own)) == []


# --- Tailscale's firewall --------------------------------------------------------------------------------------------


INSIDE = {"own": ("100.64.0.1",), "peer": ("100.64.0.2",)}


@pytest.mark.parametrize("line", [IPTABLES_DROP, NFT_DROP, NFT_DROP_2])
def test_cgnat_drop_rule_blocks_only_the_backup_for_cgnat_addresses(line: str) -> None:
    facts = Facts(firewall=(line,))
    [one] = found(facts, BACKUP, **INSIDE)
    assert one.code == "cgnat-dropped"
    assert f"{wording.CGNAT_DROPPED} 100.64.0.2" in one.text
    assert "disable-linux-cgnat-drop-rule" in one.remedy
    assert found(facts, OVERLAY, **INSIDE) == []
    assert found(facts, BACKUP) == [], "addresses outside of 100.64.0.0/10 pass"


@pytest.mark.parametrize(
    ("line", "on_wg0"),
    [
        ("-A INPUT -i eth0 -s 100.64.0.0/10 -j DROP", False),
        ('iifname "eth0" ip saddr 100.64.0.0/10 drop', False),
        ('iifname "wg0" ip saddr 100.64.0.0/10 drop', True),
        ("ip saddr 100.64.0.0/10 drop", True),
        ('iifname != "tailscale0*" ip saddr 100.64.0.0/10 drop', True),
        ('iifname "wg*" ip saddr 100.64.0.0/10 drop', True),
        ("-A INPUT ! -i wg+ -s 100.64.0.0/10 -j DROP", False),
    ],
)
def test_drop_rule_applies_only_to_matching_interfaces(line: str, on_wg0: bool) -> None:
    assert obstacles.drops_on(line, "wg0") is on_wg0


IPTABLES = f"""*filter
:INPUT ACCEPT [0:0]
:ts-input - [0:0]
-A INPUT -j ts-input
-A ts-input -s 100.64.0.1/32 -i lo -j ACCEPT
-A ts-input ! -i tailscale0 -s 100.115.92.0/23 -j RETURN
{IPTABLES_DROP}
-A ts-input -i tailscale0 -s 100.64.0.0/10 -j ACCEPT
-A ts-forward -s 100.64.0.0/10 -o tailscale0 -j DROP
-A FORWARD -j ts-forward
COMMIT
"""
NFT = f"""table ip filter {{
\tchain ts-input {{
\t\tip saddr 100.115.92.0/23 iifname != "tailscale0" counter packets 0 bytes 0 return
\t\t{NFT_DROP_2}
\t}}
\tchain ts-forward {{
\t\toifname "tailscale0*" ip saddr 100.64.0.0/10 counter packets 0 bytes 0 drop
\t}}
\tchain INPUT {{
\t\ttype filter hook input priority filter; policy accept;
\t\tcounter packets 1 bytes 84 jump ts-input
\t}}
}}
"""


@pytest.mark.parametrize(
    ("text", "jump", "drop"),
    [(IPTABLES, "-A INPUT -j ts-input", IPTABLES_DROP), (NFT, "jump ts-input", NFT_DROP_2)],
    ids=["iptables-save", "nft"],
)
def test_tailscale_chain_counts_only_while_a_rule_jumps_to_it(text: str, jump: str, drop: str) -> None:
    kept = [line for line in text.splitlines() if obstacles.bears_on_cgnat(line)]
    assert [line.strip() for line in obstacles.standing_drops(kept)] == [drop]
    assert obstacles.standing_drops(text.splitlines()) == obstacles.standing_drops(kept), "what is not kept matters"
    nodivert = text.replace(jump, "")
    assert obstacles.standing_drops(nodivert.splitlines()) == ()
    assert obstacles.standing_drops(text.replace(drop, "").splitlines()) == (), "the node attribute takes the rule away"


@pytest.mark.parametrize("line", ["-A INPUT -s 100.64.0.0/10 -j DROP", "ip saddr 100.64.0.0/10 drop"])
def test_user_defined_cgnat_drop_rule_is_also_detected(line: str) -> None:
    assert obstacles.standing_drops(["chain mine {", line]) == (line,)


# --- WireGuard -------------------------------------------------------------------------------------------------------


def with_peers(*peers: TunnelPeer, mark: int = 0x80000) -> Facts:
    return sound(CONFIG, tunnels={"wg0": Tunnel(mark, peers)})


def test_a_missing_allowed_ip_is_named_with_the_command_that_adds_it() -> None:
    facts = with_peers(TunnelPeer(KEY, "", networks("10.60.0.2/32", "10.118.0.2/32")))
    [one] = found(facts)
    assert one.code == "allowed-ips"
    assert one.text == "fd76::2/128 of tokyo is in no WireGuard peer's AllowedIPs on wg0"
    assert f"wg set wg0 peer {KEY} allowed-ips 10.60.0.2/32,10.118.0.2/32,fd76::2/128" in one.remedy


def test_remedy_adds_all_missing_allowed_ips_in_one_command() -> None:
    facts = with_peers(
        TunnelPeer(KEY, "", networks("10.60.0.2/32")), TunnelPeer(OTHER, "", networks("10.60.0.3/32", "fd76::2/128"))
    )
    [one] = found(facts)
    assert "10.118.0.2/32 of tokyo is in no WireGuard peer's AllowedIPs on wg0" in one.text
    assert f"assign fd76::2/128 of tokyo to WireGuard peer {OTHER}" in one.text
    assert one.remedy.startswith(f"wg set wg0 peer {KEY} allowed-ips 10.60.0.2/32,10.118.0.2/32,fd76::2/128 (")
    [both] = found(with_peers(TunnelPeer(KEY, "", networks("10.60.0.2/32"))))
    assert "10.118.0.2/32 and fd76::2/128 of tokyo are in no WireGuard peer's AllowedIPs on wg0" in both.text


def test_allowed_ip_assigned_to_the_wrong_peer_is_reported() -> None:
    facts = with_peers(
        TunnelPeer(KEY, "", networks("10.60.0.2/32", "fd76::/64", "10.118.0.0/16")),
        TunnelPeer(OTHER, "", networks("10.118.0.2/32")),
    )
    [one] = found(facts)
    assert one.text == f"AllowedIPs on wg0 assign 10.118.0.2/32 of tokyo to WireGuard peer {OTHER}"
    assert KEY in one.remedy


def test_allowed_ips_check_accepts_wider_networks_and_covers_prefixes() -> None:
    whole = TunnelPeer(KEY, "", networks("0.0.0.0/0", "::/0"))
    assert found(with_peers(whole)) == []
    site = Peer(
        name="tokyo",
        addresses=TOKYO.addresses,
        prefixes=networks("192.168.7.0/24"),
        via={"backup": TOKYO.via["backup"]},
    )
    [one] = obstacles.allowed(CONFIG, site, BACKUP, sound(CONFIG))
    assert "192.168.7.0/24 of tokyo" in one.text


def test_unrouted_address_family_needs_no_allowed_ip() -> None:
    facts = with_peers(TunnelPeer(KEY, "", networks("10.60.0.2/32", "10.118.0.2/32")))
    assert "fd76::2/128" in found(facts)[0].text
    assert found(facts, own=("10.118.0.1",)) == []


def test_without_via_address_any_wireguard_peer_may_hold_allowed_ip() -> None:
    plain = Peer(name="tokyo", addresses=TOKYO.addresses)
    assert list(obstacles.allowed(CONFIG, plain, BACKUP, sound(CONFIG))) == []
    lacking = with_peers(TunnelPeer(KEY, "", networks("10.118.0.2/32")))
    [one] = obstacles.allowed(CONFIG, plain, BACKUP, lacking)
    assert "fd76::2/128" in one.text
    assert "AllowedIPs of tokyo" in one.remedy


def test_backup_endpoint_routed_via_overlay_is_reported_unless_fwmark_set() -> None:
    peers = sound(CONFIG).tunnels["wg0"].peers
    inside = {"203.0.113.2": "tailscale0", "203.0.113.3": "eth0"}
    [one] = found(sound(CONFIG, tunnels={"wg0": Tunnel(0, peers)}, exits=inside))
    assert one.code == "tunnel-captured"
    assert one.text == "the route to its endpoint 203.0.113.2 goes through tailscale0"
    assert one.remedy.startswith("wg set wg0 fwmark 0x80000 ")
    assert found(sound(CONFIG, tunnels={"wg0": Tunnel(0x80000, peers)}, exits=inside)) == []
    elsewhere = {"203.0.113.2": "eth0", "203.0.113.3": "tailscale0"}
    assert found(sound(CONFIG, tunnels={"wg0": Tunnel(0, peers)}, exits=elsewhere)) == [], "another peer's endpoint"


def test_backup_network_captured_by_exit_node_is_reported() -> None:
    facts = sound(CONFIG, exits={"203.0.113.2": "eth0", "10.60.0.2": "tailscale0"})
    [one] = found(facts)
    assert one.code == "network-captured"
    assert one.text == "the route to 10.60.0.2, tokyo's address on wg0, goes through tailscale0"
    assert "--exit-node-allow-lan-access" in one.remedy
    assert found(sound(CONFIG, exits={"10.60.0.2": "wg0"})) == []
    assert found(facts, OVERLAY) == []


def test_silent_endpoint_is_reported_when_peer_answers_on_another_path() -> None:
    silent = with_peers(TunnelPeer(KEY, "203.0.113.2", networks("10.60.0.2/32", "10.118.0.2/32", "fd76::2/128"), True))
    assert found(silent) == []
    [one] = found(replace(silent, answering=frozenset({"tokyo"}), wg_quick=frozenset({"wg0"})))
    assert one.code == "endpoint-silent"
    assert one.text == "tokyo does not answer at 203.0.113.2, its endpoint on wg0"
    assert "systemctl reload wg-quick@wg0" in one.remedy
    assert found(sound(CONFIG, answering=frozenset({"tokyo"}))) == []


def test_peer_with_changed_address_is_reported_within_a_minute() -> None:
    """Waiting for WireGuard's session to expire would take three minutes."""
    hearing, [peer], backup = obstacles.Hearing(), CONFIG.peers, CONFIG.paths[1]

    def look(received: int, now: float, *, dead: bool) -> list[Obstacle]:
        end = TunnelPeer(
            KEY, "203.0.113.2", networks("10.60.0.2/32", "10.118.0.2/32", "fd76::2/128"), received=received
        )
        facts = replace(with_peers(end), answering=frozenset({peer.name}))
        return found(hearing.judge(facts, [(peer, backup)] if dead else [], now))

    assert look(1000, 0.0, dead=False) == []
    # An idle but healthy link receives no bytes, which is no obstacle.
    assert look(1000, 600.0, dead=False) == []
    assert look(1200, 604.0, dead=True) == []
    [one] = look(1200, 634.0, dead=True)
    assert one.code == "endpoint-silent"
    # The peer answers at its endpoint, so the link is down for another reason.
    assert look(1232, 664.0, dead=True) == []


@pytest.mark.parametrize(
    ("endpoint", "ago", "silent"),
    [
        ("203.0.113.2:1", 60, False),
        ("203.0.113.2:1", 400, True),
        ("203.0.113.2:1", 10**9, False),
        ("", 400, False),
    ],
)
def test_wireguard_peer_is_silent_when_its_last_handshake_is_old(
    endpoint: str, ago: int, silent: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("time.time", lambda: 2e9)
    monkeypatch.setattr("time.monotonic", lambda: 5000.0)
    answer = f"public_key=00\nlast_handshake_time_sec={2 * 10**9 - ago}\n{endpoint and f'endpoint={endpoint}'}"
    [peer] = tunnel_of(parse_uapi(answer)).peers
    assert peer.silent == silent


def test_tailscale_able_to_route_through_backup_is_reported_with_remedy() -> None:
    backup = structs.replace(BACKUP, networks=networks("10.60.0.0/24", "fd60::/64"))
    tokyo = structs.replace(TOKYO, via={"backup": (ip_address("10.60.0.2"), ip_address("fd60::2"))})
    config = structs.replace(CONFIG, paths=(OVERLAY, backup), peers=(tokyo,), tailscale=Tailscale())
    open_to_it = sound(config, tailscale_exits={"10.60.0.2": "wg0", "fd60::2": "wg0"})
    [one] = obstacles.of_link(config, tokyo, OVERLAY, open_to_it)
    assert one.code == "shared-path"
    assert one.text == "Tailscale may send its own packets through wg0, so both paths would fail together"
    for words in ("ip rule add priority 5190 fwmark 0x80000/0xff0000 to 10.60.0.0/24", "ip -6 rule add", "fd60::/64"):
        assert words in one.remedy
    assert obstacles.of_link(config, tokyo, backup, open_to_it) == []
    half = sound(config, tailscale_exits={"10.60.0.2": "", "fd60::2": "wg0"})
    [one] = obstacles.of_link(config, tokyo, OVERLAY, half)
    assert "10.60.0.0/24" not in one.remedy
    closed = sound(config, tailscale_exits={"10.60.0.2": "", "fd60::2": "eth0"})
    assert obstacles.of_link(config, tokyo, OVERLAY, closed) == []
    assert obstacles.of_link(structs.replace(config, tailscale=None), tokyo, OVERLAY, open_to_it) == []


def test_wireguard_uapi_response_is_parsed_into_tunnel_facts() -> None:
    raw = "00" * 31 + "01"
    key = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAE="
    uapi = f"""private_key={"f" * 64}
listen_port=51820
fwmark=524288
public_key={raw}
preshared_key={"0" * 64}
endpoint=[2001:db8::1]:51820
last_handshake_time_sec=1
tx_bytes=7
rx_bytes=1012
allowed_ip=10.60.0.2/32
allowed_ip=fd76::2/128
public_key={"ff" * 32}
protocol_version=1
"""
    tunnel = tunnel_of(parse_uapi(uapi))
    assert tunnel.mark == 0x80000
    assert tunnel.peers[0] == TunnelPeer(key, "2001:db8::1", networks("10.60.0.2/32", "fd76::2/128"), received=1012)
    assert tunnel.peers[1].allowed == ()


# --- Multiple obstacles, and when links are checked ------------------------------------------------------------------


def test_multiple_obstacles_are_joined_into_one_bounded_text() -> None:
    one = Obstacle("one", "a", "the first", "mend it")
    assert obstacles.told([one, Obstacle("two", "b", "the second", "mend it too")]) == (
        "the first; mend it. Also: the second; mend it too"
    )
    assert len(obstacles.told([one] * 100)) < 1000


def links(*states: LinkState) -> list[Link]:
    made = []
    for number, state in enumerate(states):
        link = Link(f"n{number}", "backup", 0.2, Probe(), 0.0, [])
        link.state = state
        made.append(link)
    return made


def asked(
    rounds: Rounds, each: list[Link], start: int, end: int, hindered: frozenset[tuple[str, str]] = frozenset()
) -> list[int]:
    """Poll `rounds` once a second from `start` to `end`, and return the seconds at which a check was due."""
    return [now for now in range(start, end) if rounds.due(each, hindered, float(now))]


@pytest.mark.parametrize("state", [LinkState.UNKNOWN, LinkState.DOWN])
def test_unproven_link_is_checked_after_3_then_every_30_seconds(state: LinkState) -> None:
    assert asked(Rounds(), links(state), 0, 100) == [3, 33, 63, 93]


def test_proven_link_is_checked_for_obstacles_every_ten_minutes() -> None:
    assert asked(Rounds(), links(LinkState.UP), 0, 1300) == [0, 600, 1200]


def test_recovered_link_is_checked_once_more_before_slowing_down() -> None:
    rounds, each = Rounds(), links(LinkState.DOWN)
    assert asked(rounds, each, 0, 10) == [3]
    each[0].state = LinkState.UP
    assert asked(rounds, each, 10, 700) == [33, 633]


def test_the_obstacle_of_a_link_that_comes_up_is_checked_again_at_once() -> None:
    rounds, each = Rounds(), links(LinkState.UNKNOWN)
    assert asked(rounds, each, 0, 10) == [3]
    each[0].state = LinkState.UP
    assert asked(rounds, each, 10, 50, frozenset({("n0", "backup")})) == [10, 40]


def test_dying_link_is_checked_at_most_every_30_seconds() -> None:
    rounds, each = Rounds(), links(LinkState.UP)
    assert asked(rounds, each, 0, 10) == [0]
    each[0].state, each[0].since = LinkState.DOWN, 10.0
    assert asked(rounds, each, 10, 50) == [30]


def test_proven_link_with_an_obstacle_is_checked_every_30_seconds() -> None:
    rounds, each = Rounds(), links(LinkState.UP)
    assert asked(rounds, each, 0, 70, frozenset({("n0", "backup")})) == [0, 30, 60]
    assert asked(rounds, each, 70, 700) == [660]


def test_obstacle_checks_run_in_batches_of_50_links() -> None:
    rounds, each = Rounds(), links(*[LinkState.UP] * 120)
    sizes = [len(rounds.due(each, (), now)) for now in (0.0, 2.0, 4.0, 6.0)]
    assert sizes == [50, 50, 20, 0]


def test_docs_list_every_obstacle_code() -> None:
    code = ast.parse(pathlib.Path(obstacles.__file__).read_text())
    made = [node for node in ast.walk(code) if isinstance(node, ast.Call) and ast.unparse(node.func) == "Obstacle"]
    codes = {node.args[0].value for node in made if isinstance(node.args[0], ast.Constant)}
    codes |= {code for code, *_ in obstacles._STOPPED.values()} | {"tailscale-key-expired"}
    codes |= {"ports-blocked", "ports-unreachable"}
    lines = (
        pathlib.Path(__file__)
        .parents[2]
        .joinpath("docs/interfaces.md")
        .read_text()
        .split("| code | meaning |")[1]
        .split("\n\n")[0]
    )
    assert set(re.findall(r"`([a-z-]+)`", lines)) == codes


@pytest.mark.parametrize(
    ("state", "replied", "was_dead", "left"),
    [
        (LinkState.DOWN, True, True, 4),
        (LinkState.UP, False, False, 3),
        (LinkState.UP, True, False, 2),
        (LinkState.UP, True, True, 1),
    ],
)
def test_probe_replies_clear_the_obstacles_they_disprove(
    state: LinkState, replied: bool, was_dead: bool, left: int
) -> None:
    codes = ("tailscale-key-expires", "allowed-ips", "interface-missing", "endpoint-silent")
    earlier = [Obstacle(code, "", "", "") for code in codes]
    assert obstacles.current(earlier, state, replied=replied, was_dead=was_dead) == earlier[:left]


@pytest.mark.parametrize(
    ("changes", "state", "codes"),
    [
        ({"families": (4,)}, LinkState.UP, ["family-missing"]),
        ({"conntrack_error": "no module"}, LinkState.UP, ["conntrack-refused"]),
        ({"ways": {"10.118.0.2": Way("", "eth0", 5180)}}, LinkState.UP, ["misrouted"]),
        ({"vpn_exits": {"203.0.113.2": "vpn0"}}, LinkState.UP, []),
        ({"vpn_exits": {"203.0.113.2": "vpn0"}}, LinkState.DOWN, ["behind-vpn"]),
        ({"marked": {("10.118.0.2", Rule(4, 100, 7)): "vpn0"}}, LinkState.UP, []),
        ({"marked": {("10.118.0.2", Rule(4, 100, 7)): "vpn0"}}, LinkState.DOWN, ["behind-vpn"]),
    ],
)
def test_host_obstacles_are_reported_according_to_link_state(
    changes: dict[str, Any], state: LinkState, codes: list[str]
) -> None:
    config, peer = fleet()
    agent = obstacles.Status(links=(messages.Link(peer="tokyo", path="backup", state=state),))
    assert [
        each.code for each in obstacles.of_link(config, peer, BACKUP, sound(config, agent=agent, **changes))
    ] == codes

"""Tests obstacles, the host problems that keep a path from carrying traffic: their text, their remedy, and when the
agent checks for them.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address, ip_network
from typing import Any

import pytest
from msgspec import structs

from support import wording
from vagus_agent.base.kernel.entries import Rule
from vagus_agent.base.kernel.wireguard import parse_uapi
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, ProbeConfig, TailscaleConfig
from vagus_agent.diagnostics.checks.table import find_for_link
from vagus_agent.diagnostics.checks.tailscale import key_expiry_note
from vagus_agent.diagnostics.checks.wireguard import check_allowed_ips
from vagus_agent.diagnostics.facts import to_tunnel_state
from vagus_agent.diagnostics.model import AgentStatus, DeviceState, HostFacts, RouteLookup, TunnelPeer, TunnelState
from vagus_agent.diagnostics.schedule import CheckSchedule, still_applicable
from vagus_agent.diagnostics.silence import SilenceDetector
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.obstacle import Obstacle, format_obstacles
from vagus_agent.overlay.checks import TailscaleSelf
from vagus_agent.overlay.firewall_text import active_drop_rules, applies_to_device, is_cgnat_relevant
from vagus_protocol import messages
from vagus_protocol.messages import LinkState

OVERLAY, BACKUP = PathConfig(name="overlay", interface="tailscale0"), PathConfig(name="backup", interface="wg0")
KEY, OTHER_KEY = "aKey+/aKey=", "bKey+/bKey="
# Tailscale's firewall rule that drops packets from 100.64.0.0/10 on other interfaces, as iptables and nft print it.
IPTABLES_DROP = "-A ts-input ! -i tailscale0 -s 100.64.0.0/10 -j DROP"
NFT_DROP = 'iifname != "tailscale0" ip saddr 100.64.0.0/10 counter packets 3 bytes 252 drop'
NFT_DROP_2 = 'ip saddr 100.64.0.0/10 iifname != "tailscale0" counter drop'


def make_config(
    own: tuple[str, ...] = ("10.118.0.1", "fd76::1"), peer: tuple[str, ...] = ("10.118.0.2", "fd76::2")
) -> Any:
    tokyo = Peer(
        name="tokyo",
        addresses=tuple(ip_address(address) for address in peer),
        via={"backup": (ip_address("10.60.0.2"),)},
    )
    config = Config(
        fleet="f",
        node="austin",
        addresses=tuple(ip_address(address) for address in own),
        paths=(OVERLAY, BACKUP),
        mqtt=MqttConfig(brokers=()),
        keys_file="/nowhere",
        peers=(tokyo,),
    )
    return config, tokyo


def networks(*cidrs: str) -> Any:
    return tuple(ip_network(cidr) for cidr in cidrs)


def healthy_facts(config: Config, **changes: Any) -> HostFacts:
    """Return the state of a host on which nothing blocks traffic, with `changes` applied."""
    facts = HostFacts(
        address_devices={str(own): frozenset({"lo"}) for own in config.addresses},
        devices={"overlay": DeviceState(True, 1280), "backup": DeviceState(True, 1420)},
        lookups={str(address): RouteLookup("overlay", "tailscale0", 5180) for address in config.peers[0].addresses},
        routed_paths={str(address): frozenset({"overlay", "backup"}) for address in config.peers[0].addresses},
        drops={
            (str(address), path.interface): "" for address in config.peers[0].addresses for path in (OVERLAY, BACKUP)
        },
        tunnels={
            "wg0": TunnelState(
                0x80000,
                (
                    TunnelPeer(KEY, "203.0.113.2", networks("10.60.0.2/32", "10.118.0.2/32", "fd76::2/128")),
                    TunnelPeer(OTHER_KEY, "203.0.113.3", networks("10.60.0.3/32")),
                ),
            )
        },
        exits={"203.0.113.2": "eth0"},
        firewall=(),
    )
    return replace(facts, **changes)


def find_obstacles(facts: HostFacts, path: PathConfig = BACKUP, **addresses: tuple[str, ...]) -> list[Obstacle]:
    config, tokyo = make_config(**addresses)
    return find_for_link(config, tokyo, path, facts)


CONFIG, TOKYO = make_config()


def test_no_problem_is_reported_for_a_healthy_host_or_one_that_cannot_be_inspected() -> None:
    for path in (OVERLAY, BACKUP):
        assert find_obstacles(healthy_facts(CONFIG), path) == []
        assert find_obstacles(HostFacts(), path) == []
    assert format_obstacles([]) == ""


@pytest.mark.parametrize(
    ("changes", "code", "expected_text", "remedy"),
    [
        ({"devices": {"backup": None}}, "interface-missing", "interface wg0 is missing", "creates wg0"),
        ({"devices": {"backup": DeviceState(False)}}, "interface-down", "interface wg0 is down", "ip link set wg0 up"),
        (
            {"devices": {"backup": DeviceState(True, 1200)}},
            "small-mtu",
            "MTU of wg0 is 1200, below the 1280",
            "ip link set wg0 mtu 1280",
        ),
        (
            {"address_devices": {"10.118.0.1": frozenset()}},
            "address-missing",
            f"10.118.0.1 {wording.ADDRESS_MISSING}",
            "ip addr add 10.118.0.1/32 dev lo",
        ),
        (
            {"address_devices": {"fd76::1": frozenset({"tailscale0"})}},
            "address-misplaced",
            "fd76::1 is only on tailscale0, so its connections break if that interface goes away",
            "ip addr add fd76::1/128 dev lo",
        ),
        (
            {"routed_paths": {"fd76::2": frozenset({"overlay"})}},
            "route-refused",
            "table 5180 has no route to fd76::2 via wg0",
            "journalctl -u vagus-agent",
        ),
        (
            {"drops": {("10.118.0.2", "wg0"): "strict rp_filter drops 10.118.0.2 → 10.118.0.1"}},
            "rp-filter",
            "strict rp_filter drops 10.118.0.2",
            "net.ipv4.conf.wg0.rp_filter=2",
        ),
        (
            {
                "lookups": {"10.118.0.2": RouteLookup("", "eth0", 254)},
                "shadowing": {4: (Rule(4, 100, 254), Rule(4, 200, 77))},
            },
            "rule-before-ours",
            f"10.118.0.2 {wording.RULE_BEFORE_OURS}, and goes via dev eth0, table 254",
            "IPv4 rule 100: from all lookup 254; IPv4 rule 200",
        ),
    ],
)
def test_each_host_problem_has_a_code_a_description_and_a_fix(
    changes: dict[str, Any], code: str, expected_text: str, remedy: str
) -> None:
    [obstacle] = find_obstacles(healthy_facts(CONFIG, **changes))
    assert obstacle.code == code
    assert expected_text in obstacle.text
    assert remedy in obstacle.remedy
    assert str(obstacle) == f"{obstacle.text}; {obstacle.remedy}"


def test_backup_has_a_problem_if_the_service_address_exists_only_on_the_overlay_interface() -> None:
    assert find_obstacles(healthy_facts(CONFIG, address_devices={"10.118.0.1": frozenset({"dummy0"})})) == []
    assert find_obstacles(healthy_facts(CONFIG, address_devices={"10.118.0.1": frozenset({"lo", "tailscale0"})})) == []
    on_the_overlay = healthy_facts(CONFIG, address_devices={"10.118.0.1": frozenset({"tailscale0"})})
    assert find_obstacles(on_the_overlay, OVERLAY) == []
    assert len(find_obstacles(on_the_overlay, BACKUP)) == 1


def test_routing_rule_of_another_program_is_reported_only_for_the_path_that_it_bypasses() -> None:
    facts = healthy_facts(CONFIG, lookups={"10.118.0.2": RouteLookup("overlay", "tailscale0", 52)})
    facts = replace(facts, shadowing={4: (Rule(4, 5000, 52),)})
    assert find_obstacles(facts, OVERLAY) == []
    assert find_obstacles(facts, BACKUP)[0].code == "rule-before-ours"


def test_other_routing_rules_are_not_blamed_while_vagus_has_not_added_its_own_rule() -> None:
    assert (
        find_obstacles(healthy_facts(CONFIG, lookups={"10.118.0.2": RouteLookup("", "eth0", 254)}, shadowing={4: ()}))
        == []
    )


def test_rp_filter_remedy_escapes_the_dot_in_a_vlan_interface() -> None:
    vlan = structs.replace(BACKUP, interface="eth0.7")
    [obstacle] = find_obstacles(HostFacts(drops={("10.118.0.2", "eth0.7"): "strict rp_filter drops"}), vlan)
    assert "`sudo sysctl -w net.ipv4.conf.eth0/7.rp_filter=2`" in obstacle.remedy


def test_rp_filter_is_not_blamed_when_the_kernel_rejects_packets_for_another_reason() -> None:
    rejection = "cannot accept 10.118.0.2: No route to host"
    [obstacle] = find_obstacles(healthy_facts(CONFIG, drops={("10.118.0.2", "wg0"): rejection}))
    assert obstacle.text == rejection
    assert "rp_filter" not in obstacle.remedy


# --- Tailscale's state -----------------------------------------------------------------------------------------------


DAY_S = 86_400.0
HEALTHY_TAILSCALE = TailscaleSelf(
    "Running",
    advertised=networks("192.168.1.0/24", "10.118.0.1/32", "fd76::1/128"),
    allowed=networks("100.64.0.1/32", "10.118.0.1/32", "fd76::1/128"),
)


@pytest.mark.parametrize(
    ("changes", "code", "expected_text", "remedy"),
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
            "tailscale-no-coordination",
            "Tailscale has not reached its coordination server since it started",
            "check the coordination server",
        ),
        (
            {"state": "Starting"},
            "tailscale-stopped",
            "Tailscale is not running: its state is Starting",
            "systemctl restart tailscaled",
        ),
        (
            {"advertised": networks("0.0.0.0/0", "10.118.0.1/32")},
            "route-not-advertised",
            "does not advertise fd76::1/128",
            "tailscale set --advertise-routes=0.0.0.0/0,10.118.0.1/32,fd76::1/128`, and approve the routes",
        ),
        (
            {"allowed": networks("100.64.0.1/32", "10.118.0.1/32")},
            "route-not-approved",
            "route to fd76::1/128 is advertised, but not approved",
            "approve it in the admin console",
        ),
        (
            {"accepts_routes": False},
            "routes-not-accepted",
            "ignores the routes to other nodes' service addresses",
            "tailscale set --accept-routes",
        ),
    ],
)
def test_tailscale_problem_is_reported_only_for_the_overlay(
    changes: dict[str, Any], code: str, expected_text: str, remedy: str
) -> None:
    facts = healthy_facts(CONFIG, tailscale=replace(HEALTHY_TAILSCALE, **changes))
    config = structs.replace(CONFIG, tailscale=TailscaleConfig())
    [obstacle] = find_for_link(config, TOKYO, OVERLAY, facts)
    assert obstacle.code == code
    assert expected_text in obstacle.text
    assert remedy in obstacle.remedy
    assert find_for_link(config, TOKYO, BACKUP, facts) == []


@pytest.mark.parametrize(("days", "when"), [(15, None), (13.9, "in 13 days"), (0.9, "in less than a day")])
def test_key_that_expires_soon_is_a_note_for_the_doctor_and_no_obstacle(days: float, when: str | None) -> None:
    facts = healthy_facts(CONFIG, tailscale=replace(HEALTHY_TAILSCALE, key_left_s=days * DAY_S))
    config = structs.replace(CONFIG, tailscale=TailscaleConfig())
    note = key_expiry_note(config, OVERLAY, facts)
    assert (note and note.text) == (when and f"Tailscale's key expires {when}")
    assert find_for_link(config, TOKYO, OVERLAY, facts) == []


def test_no_problem_is_reported_for_a_correctly_configured_tailscale() -> None:
    config = structs.replace(CONFIG, tailscale=TailscaleConfig())
    wider = replace(
        HEALTHY_TAILSCALE,
        advertised=networks("10.118.0.0/24", "fd76::/64"),
        allowed=networks("10.118.0.0/24", "fd76::/64"),
    )
    own_addresses = make_config(own=("100.64.0.1", "fd7a:115c:a1e0::1"))[0]
    for own, node in (
        (HEALTHY_TAILSCALE, config),
        (replace(HEALTHY_TAILSCALE, key_left_s=15 * DAY_S), config),
        (wider, config),
        (TailscaleSelf("Running"), structs.replace(own_addresses, tailscale=TailscaleConfig())),
    ):
        assert find_for_link(node, TOKYO, OVERLAY, healthy_facts(node, tailscale=own)) == []


# --- Tailscale's firewall --------------------------------------------------------------------------------------------


CGNAT_ADDRESSES = {"own": ("100.64.0.1",), "peer": ("100.64.0.2",)}


@pytest.mark.parametrize("line", [IPTABLES_DROP, NFT_DROP, NFT_DROP_2])
def test_tailscales_drop_rule_is_reported_for_the_backup_if_nodes_use_cgnat_addresses(line: str) -> None:
    facts = HostFacts(firewall=(line,))
    [obstacle] = find_obstacles(facts, BACKUP, **CGNAT_ADDRESSES)
    assert obstacle.code == "cgnat-dropped"
    assert f"{wording.CGNAT_DROPPED} 100.64.0.2" in obstacle.text
    assert "disable-linux-cgnat-drop-rule" in obstacle.remedy
    assert find_obstacles(facts, OVERLAY, **CGNAT_ADDRESSES) == []
    assert find_obstacles(facts, BACKUP) == [], "addresses outside of 100.64.0.0/10 pass"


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
def test_firewall_drop_rule_counts_only_for_the_interfaces_that_it_matches(line: str, on_wg0: bool) -> None:
    assert applies_to_device(line, "wg0") is on_wg0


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
def test_tailscales_firewall_chain_is_ignored_if_no_rule_jumps_to_it(text: str, jump: str, drop: str) -> None:
    relevant_lines = [line for line in text.splitlines() if is_cgnat_relevant(line)]
    assert [line.strip() for line in active_drop_rules(relevant_lines)] == [drop]
    assert active_drop_rules(text.splitlines()) == active_drop_rules(relevant_lines), "the filter lost a rule"
    nodivert = text.replace(jump, "")
    assert active_drop_rules(nodivert.splitlines()) == ()
    assert active_drop_rules(text.replace(drop, "").splitlines()) == (), "the node attribute removes the rule"


@pytest.mark.parametrize("line", ["-A INPUT -s 100.64.0.0/10 -j DROP", "ip saddr 100.64.0.0/10 drop"])
def test_user_defined_cgnat_drop_rule_is_also_detected(line: str) -> None:
    assert active_drop_rules(["chain mine {", line]) == (line,)


# --- WireGuard -------------------------------------------------------------------------------------------------------


def facts_with_peers(*peers: TunnelPeer, mark: int = 0x80000) -> HostFacts:
    return healthy_facts(CONFIG, tunnels={"wg0": TunnelState(mark, peers)})


def test_a_missing_allowed_ip_is_named_with_the_command_that_adds_it() -> None:
    facts = facts_with_peers(TunnelPeer(KEY, "", networks("10.60.0.2/32", "10.118.0.2/32")))
    [obstacle] = find_obstacles(facts)
    assert obstacle.code == "allowed-ips"
    assert obstacle.text == "fd76::2/128 of tokyo is in no WireGuard peer's AllowedIPs on wg0"
    assert f"wg set wg0 peer {KEY} allowed-ips 10.60.0.2/32,10.118.0.2/32,fd76::2/128" in obstacle.remedy


def test_remedy_adds_all_missing_allowed_ips_in_one_command() -> None:
    facts = facts_with_peers(
        TunnelPeer(KEY, "", networks("10.60.0.2/32")),
        TunnelPeer(OTHER_KEY, "", networks("10.60.0.3/32", "fd76::2/128")),
    )
    [obstacle] = find_obstacles(facts)
    assert obstacle.code == "allowed-ips"
    assert "10.118.0.2/32 of tokyo is in no WireGuard peer's AllowedIPs on wg0" in obstacle.text
    assert f"assign fd76::2/128 of tokyo to WireGuard peer {OTHER_KEY}" in obstacle.text
    assert obstacle.remedy.startswith(
        f"run `sudo wg set wg0 peer {KEY} allowed-ips 10.60.0.2/32,10.118.0.2/32,fd76::2/128`"
    )
    [both] = find_obstacles(facts_with_peers(TunnelPeer(KEY, "", networks("10.60.0.2/32"))))
    assert both.code == "allowed-ips"
    assert "10.118.0.2/32 and fd76::2/128 of tokyo are in no WireGuard peer's AllowedIPs on wg0" in both.text


def test_allowed_ip_assigned_to_the_wrong_peer_is_reported() -> None:
    facts = facts_with_peers(
        TunnelPeer(KEY, "", networks("10.60.0.2/32", "fd76::/64", "10.118.0.0/16")),
        TunnelPeer(OTHER_KEY, "", networks("10.118.0.2/32")),
    )
    [obstacle] = find_obstacles(facts)
    assert obstacle.code == "allowed-ips"
    assert obstacle.text == f"AllowedIPs on wg0 assign 10.118.0.2/32 of tokyo to WireGuard peer {OTHER_KEY}"
    assert KEY in obstacle.remedy


def test_allowed_ips_must_cover_the_addresses_and_networks_of_the_peer() -> None:
    catch_all_peer = TunnelPeer(KEY, "", networks("0.0.0.0/0", "::/0"))
    assert find_obstacles(facts_with_peers(catch_all_peer)) == []
    site = Peer(
        name="tokyo",
        addresses=TOKYO.addresses,
        prefixes=networks("192.168.7.0/24"),
        via={"backup": TOKYO.via["backup"]},
    )
    [obstacle] = check_allowed_ips(CONFIG, site, BACKUP, healthy_facts(CONFIG))
    assert "192.168.7.0/24 of tokyo" in obstacle.text


def test_ipv6_allowed_ip_is_not_required_on_a_node_without_an_ipv6_service_address() -> None:
    facts = facts_with_peers(TunnelPeer(KEY, "", networks("10.60.0.2/32", "10.118.0.2/32")))
    assert "fd76::2/128" in find_obstacles(facts)[0].text
    assert find_obstacles(facts, own=("10.118.0.1",)) == []


def test_allowed_ips_of_all_wireguard_peers_are_searched_if_a_peer_has_no_tunnel_address() -> None:
    plain = Peer(name="tokyo", addresses=TOKYO.addresses)
    assert list(check_allowed_ips(CONFIG, plain, BACKUP, healthy_facts(CONFIG))) == []
    lacking = facts_with_peers(TunnelPeer(KEY, "", networks("10.118.0.2/32")))
    [obstacle] = check_allowed_ips(CONFIG, plain, BACKUP, lacking)
    assert "fd76::2/128" in obstacle.text
    assert "AllowedIPs of tokyo" in obstacle.remedy


def test_backup_tunnel_that_runs_through_the_overlay_is_reported() -> None:
    peers = healthy_facts(CONFIG).tunnels["wg0"].peers
    inside = {"203.0.113.2": "tailscale0", "203.0.113.3": "eth0"}
    [obstacle] = find_obstacles(healthy_facts(CONFIG, tunnels={"wg0": TunnelState(0, peers)}, exits=inside))
    assert obstacle.code == "tunnel-captured"
    assert obstacle.text == "the route to wg0's endpoint 203.0.113.2 goes through tailscale0"
    assert obstacle.remedy.startswith("run `sudo wg set wg0 fwmark 0x80000`")
    assert find_obstacles(healthy_facts(CONFIG, tunnels={"wg0": TunnelState(0x80000, peers)}, exits=inside)) == []
    elsewhere = {"203.0.113.2": "eth0", "203.0.113.3": "tailscale0"}
    assert find_obstacles(healthy_facts(CONFIG, tunnels={"wg0": TunnelState(0, peers)}, exits=elsewhere)) == [], (
        "only another peer's endpoint is captured"
    )


def test_backup_network_that_is_routed_to_an_exit_node_is_reported() -> None:
    facts = healthy_facts(CONFIG, exits={"203.0.113.2": "eth0", "10.60.0.2": "tailscale0"})
    [obstacle] = find_obstacles(facts)
    assert obstacle.code == "network-captured"
    assert obstacle.text == "the route to 10.60.0.2, tokyo's address on wg0, goes through tailscale0"
    assert "--exit-node-allow-lan-access" in obstacle.remedy
    assert find_obstacles(healthy_facts(CONFIG, exits={"10.60.0.2": "wg0"})) == []
    assert find_obstacles(facts, OVERLAY) == []


def test_silent_wireguard_endpoint_is_reported_only_if_the_peer_answers_on_another_path() -> None:
    silent = facts_with_peers(
        TunnelPeer(KEY, "203.0.113.2", networks("10.60.0.2/32", "10.118.0.2/32", "fd76::2/128"), True)
    )
    assert find_obstacles(silent) == []
    [obstacle] = find_obstacles(replace(silent, answering=frozenset({"tokyo"}), wg_quick=frozenset({"wg0"})))
    assert obstacle.code == "endpoint-silent"
    assert obstacle.text == "tokyo does not answer at 203.0.113.2, its endpoint on wg0"
    assert "systemctl reload wg-quick@wg0" in obstacle.remedy
    assert find_obstacles(healthy_facts(CONFIG, answering=frozenset({"tokyo"}))) == []


def test_wireguard_endpoint_that_stops_answering_is_reported_within_a_minute() -> None:
    """Waiting for WireGuard's session to expire would take three minutes."""
    tracker, [peer], backup = SilenceDetector(), CONFIG.peers, CONFIG.paths[1]

    def check(received: int, now: float, *, dead: bool) -> list[Obstacle]:
        tunnel_peer = TunnelPeer(
            KEY, "203.0.113.2", networks("10.60.0.2/32", "10.118.0.2/32", "fd76::2/128"), received=received
        )
        facts = replace(facts_with_peers(tunnel_peer), answering=frozenset({peer.name}))
        return find_obstacles(tracker.mark_silent(facts, [(peer, backup)] if dead else [], now))

    assert check(1000, 0.0, dead=False) == []
    # An idle link receives no bytes either. That is not reported while the link is up.
    assert check(1000, 600.0, dead=False) == []
    assert check(1200, 604.0, dead=True) == []
    [obstacle] = check(1200, 634.0, dead=True)
    assert obstacle.code == "endpoint-silent"
    # Bytes arrive from the peer's endpoint again, so the link must be down for another reason.
    assert check(1232, 664.0, dead=True) == []


@pytest.mark.parametrize(
    ("endpoint", "age_s", "silent"),
    [
        ("203.0.113.2:1", 60, False),
        ("203.0.113.2:1", 400, True),
        ("203.0.113.2:1", 10**9, False),
        ("", 400, False),
    ],
)
def test_wireguard_peer_is_silent_when_its_last_handshake_is_old(
    endpoint: str, age_s: int, silent: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("time.time", lambda: 2e9)
    monkeypatch.setattr("time.monotonic", lambda: 5000.0)
    response = f"public_key=00\nlast_handshake_time_sec={2 * 10**9 - age_s}\n{endpoint and f'endpoint={endpoint}'}"
    [peer] = to_tunnel_state(parse_uapi(response)).peers
    assert peer.silent == silent


def test_agent_warns_if_tailscale_could_send_its_own_packets_through_the_backup() -> None:
    backup = structs.replace(BACKUP, networks=networks("10.60.0.0/24", "fd60::/64"))
    tokyo = structs.replace(TOKYO, via={"backup": (ip_address("10.60.0.2"), ip_address("fd60::2"))})
    config = structs.replace(CONFIG, paths=(OVERLAY, backup), peers=(tokyo,), tailscale=TailscaleConfig())
    unblocked = healthy_facts(config, tailscale_exits={"10.60.0.2": "wg0", "fd60::2": "wg0"})
    [obstacle] = find_for_link(config, tokyo, OVERLAY, unblocked)
    assert obstacle.code == "shared-path"
    assert obstacle.text == "Tailscale may send its own packets through wg0, so both paths would fail together"
    for expected_text in (
        "ip rule add priority 5190 fwmark 0x80000/0xff0000 to 10.60.0.0/24",
        "ip -6 rule add",
        "fd60::/64",
    ):
        assert expected_text in obstacle.remedy
    assert find_for_link(config, tokyo, backup, unblocked) == []
    half_blocked = healthy_facts(config, tailscale_exits={"10.60.0.2": "", "fd60::2": "wg0"})
    [obstacle] = find_for_link(config, tokyo, OVERLAY, half_blocked)
    assert "10.60.0.0/24" not in obstacle.remedy
    blocked = healthy_facts(config, tailscale_exits={"10.60.0.2": "", "fd60::2": "eth0"})
    assert find_for_link(config, tokyo, OVERLAY, blocked) == []
    assert find_for_link(structs.replace(config, tailscale=None), tokyo, OVERLAY, unblocked) == []


def test_status_of_userspace_wireguard_is_parsed() -> None:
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
    tunnel = to_tunnel_state(parse_uapi(uapi))
    assert tunnel.mark == 0x80000
    assert tunnel.peers[0] == TunnelPeer(key, "2001:db8::1", networks("10.60.0.2/32", "fd76::2/128"), received=1012)
    assert tunnel.peers[1].allowed == ()


# --- Multiple obstacles, and when links are checked ------------------------------------------------------------------


def test_several_problems_are_joined_into_one_text_of_limited_length() -> None:
    obstacle = Obstacle("one", "a", "the first", "fix it")
    assert format_obstacles([obstacle, Obstacle("two", "b", "the second", "fix it too")]) == (
        "the first; fix it. Also: the second; fix it too"
    )
    assert len(format_obstacles([obstacle] * 100)) < 1000


def make_links(*states: LinkState) -> list[LinkMonitor]:
    result = []
    for number, state in enumerate(states):
        link = LinkMonitor(f"n{number}", "backup", 0.2, ProbeConfig(), 0.0, [])
        link.state = state
        result.append(link)
    return result


def due_times(
    rounds: CheckSchedule,
    links: list[LinkMonitor],
    start: int,
    end: int,
    obstructed: frozenset[tuple[str, str]] = frozenset(),
) -> list[int]:
    """Poll `rounds` once a second from `start` to `end`, and return the seconds at which a check was due."""
    return [now for now in range(start, end) if rounds.pop_due(links, obstructed, float(now))]


@pytest.mark.parametrize("state", [LinkState.UNKNOWN, LinkState.DOWN])
def test_dead_link_is_diagnosed_after_3_seconds_and_then_every_30(state: LinkState) -> None:
    assert due_times(CheckSchedule(), make_links(state), 0, 100) == [3, 33, 63, 93]


def test_working_link_is_diagnosed_every_ten_minutes() -> None:
    assert due_times(CheckSchedule(), make_links(LinkState.UP), 0, 1300) == [0, 600, 1200]


def test_recovered_link_is_diagnosed_once_more_and_then_every_ten_minutes() -> None:
    rounds, links = CheckSchedule(), make_links(LinkState.DOWN)
    assert due_times(rounds, links, 0, 10) == [3]
    links[0].state = LinkState.UP
    assert due_times(rounds, links, 10, 700) == [33, 633]


def test_link_with_a_known_problem_is_diagnosed_again_as_soon_as_it_comes_up() -> None:
    rounds, links = CheckSchedule(), make_links(LinkState.UNKNOWN)
    assert due_times(rounds, links, 0, 10) == [3]
    links[0].state = LinkState.UP
    assert due_times(rounds, links, 10, 50, frozenset({("n0", "backup")})) == [10, 40]


def test_link_that_goes_down_is_not_diagnosed_again_within_30_seconds() -> None:
    rounds, links = CheckSchedule(), make_links(LinkState.UP)
    assert due_times(rounds, links, 0, 10) == [0]
    links[0].state, links[0].since = LinkState.DOWN, 10.0
    assert due_times(rounds, links, 10, 50) == [30]


def test_working_link_with_a_known_problem_is_diagnosed_every_30_seconds() -> None:
    rounds, links = CheckSchedule(), make_links(LinkState.UP)
    assert due_times(rounds, links, 0, 70, frozenset({("n0", "backup")})) == [0, 30, 60]
    assert due_times(rounds, links, 70, 700) == [660]


def test_at_most_50_links_are_diagnosed_at_a_time() -> None:
    rounds, links = CheckSchedule(), make_links(*[LinkState.UP] * 120)
    sizes = [len(rounds.pop_due(links, (), now)) for now in (0.0, 2.0, 4.0, 6.0)]
    assert sizes == [50, 50, 20, 0]


@pytest.mark.parametrize(
    ("state", "replied", "was_dead", "remaining"),
    [
        (LinkState.DOWN, True, True, 4),
        (LinkState.UP, False, False, 3),
        (LinkState.UP, True, False, 2),
        (LinkState.UP, True, True, 1),
    ],
)
def test_problem_is_cleared_when_a_probe_reply_shows_that_it_is_gone(
    state: LinkState, replied: bool, was_dead: bool, remaining: int
) -> None:
    codes = ("shared-path", "allowed-ips", "interface-missing", "endpoint-silent")
    earlier = [Obstacle(code, "", "", "") for code in codes]
    assert still_applicable(earlier, state, replied=replied, was_dead=was_dead) == earlier[:remaining]


@pytest.mark.parametrize(
    ("changes", "state", "codes"),
    [
        ({"families": (4,)}, LinkState.UP, ["family-missing"]),
        ({"conntrack_error": "no module"}, LinkState.UP, ["conntrack-refused"]),
        ({"lookups": {"10.118.0.2": RouteLookup("", "eth0", 5180)}}, LinkState.UP, ["misrouted"]),
        ({"vpn_exits": {"203.0.113.2": "vpn0"}}, LinkState.UP, []),
        ({"vpn_exits": {"203.0.113.2": "vpn0"}}, LinkState.DOWN, ["behind-vpn"]),
        ({"marked": {("10.118.0.2", Rule(4, 100, 7)): "vpn0"}}, LinkState.UP, []),
        ({"marked": {("10.118.0.2", Rule(4, 100, 7)): "vpn0"}}, LinkState.DOWN, ["behind-vpn"]),
    ],
)
def test_state_of_a_link_decides_which_host_problems_are_reported_for_it(
    changes: dict[str, Any], state: LinkState, codes: list[str]
) -> None:
    config, peer = make_config()
    agent = AgentStatus(links=(messages.Link(peer="tokyo", path="backup", state=state),))
    assert [
        obstacle.code for obstacle in find_for_link(config, peer, BACKUP, healthy_facts(config, agent=agent, **changes))
    ] == codes

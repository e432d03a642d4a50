"""Tests a cluster whose service addresses are its Tailscale 100.x addresses, copied to lo.

An obstacle is a host setting that blocks traffic on a path. One is Tailscale's "CGNAT drop rule", which drops
100.64.0.0/10 on other interfaces. Each obstacle must be reported with a remedy and must prevent failover to the blocked
path. The tests run the remedies that the controller suggests.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest

from support import wording
from vagus_lab.fleet import (
    HistorySince,
    assert_holds,
    kernel_uses,
    node,
    pair,
    pair_name,
    restart_agents,
    running_fleet,
    until,
    until_healthy,
    until_settled,
    verdict,
)
from vagus_lab.harness import HostSpec, Lab, TcpStream
from vagus_lab.harness.services import command
from vagus_lab.harness.tailscale_rules import EndMode

SPECS = [
    HostSpec("vps", roles={"broker", "controller"}),
    HostSpec("pi1"),
    HostSpec("pi2"),
]
PAIR = ("pi1", "pi2")
# Patterns for two fixes that the controller suggests: turning off Tailscale's rule that drops 100.64.0.0/10, and adding
# an address to WireGuard's allowed IPs.
LIFT_REMEDY, ALLOW_REMEDY = "disable-linux-cgnat-drop-rule", r"wg set wg0 peer \S+ allowed-ips [^\s`]+"
PI1_PAIRS = [("pi1", "pi2"), ("pi1", "vps")]


@pytest.fixture(scope="module")
def shared() -> Iterator[Lab]:
    """Run hosts on 100.x addresses, with Tailscale's CGNAT drop rule disabled on all of them."""
    with running_fleet(SPECS, cgnat=True) as lab:
        yield lab


def unproven(lab: Lab, a: str, b: str) -> str:
    """Return why the pair's backup does not count as usable, or "" if it does."""
    return str(next(entry["unproven"] for entry in pair(lab, a, b)["paths"] if entry["path"] == "backup"))


def obstacles(lab: Lab) -> dict[str, list[str]]:
    """Map each end of the pair to the codes of the host settings that block its backup. Omit ends that have none."""
    ends = next(entry["ends"] for entry in pair(lab, *PAIR)["paths"] if entry["path"] == "backup")
    return {end["node"]: codes for end in ends if (codes := (end["link"] or {}).get("obstacles"))}


def until_not_proven(lab: Lab, code: str, remedy: str) -> str:
    """Wait until pi1 alone reports the problem `code`. Return the suggested fix that matches the regex `remedy`."""
    until(lambda: obstacles(lab) == {"pi1": [code]}, lambda: obstacles(lab))
    return until(lambda: re.search(remedy, unproven(lab, *PAIR)), lambda: unproven(lab, *PAIR)).group()


def remaining_state(host):
    """Return whether the host has the tailscale0 interface, Tailscale's ip rules, and the chain ts-input."""
    device = host.run(["ip", "link", "show", "tailscale0"], check=False).returncode == 0
    rules = "lookup 52" in host.run(["ip", "rule"]).stdout
    chain = host.run(["nft", "list", "chain", "ip", "filter", "ts-input"], check=False).returncode == 0
    return device, rules, chain


def test_tcp_survives_failover_and_failback_when_tailscales_drop_rule_is_off(lab: Lab) -> None:
    since = HistorySince(lab)
    with TcpStream(lab, *PAIR) as tcp4, TcpStream(lab, *PAIR, ipv6=True) as tcp6:
        lab.cut("overlay")
        until_settled(lab, "backup")
        moved = max(tcp.receipts()[-1].sent for tcp in (tcp4, tcp6))
        until(
            lambda: all(tcp.receipts()[-1].sent > moved for tcp in (tcp4, tcp6)),
            "both streams continue over the backup",
        )
        lab.restore("overlay")
        until_settled(lab, "overlay")
        failed_back = max(tcp.receipts()[-1].sent for tcp in (tcp4, tcp6))
        until(
            lambda: all(tcp.receipts()[-1].sent > failed_back for tcp in (tcp4, tcp6)),
            "both streams continue on the primary",
        )
        for stream in (tcp4, tcp6):
            assert stream.alive, stream.ended()
            assert stream.connections() == 1
    assert ("failover", pair_name(*PAIR)) in since.moves(PAIR)
    assert ("failback", pair_name(*PAIR)) in since.moves(PAIR)


def test_no_failover_happens_while_tailscales_drop_rule_blocks_the_backup(lab: Lab) -> None:
    lab.set_cgnat_drop(True, "pi1")
    try:
        since = HistorySince(lab)
        until_not_proven(lab, "cgnat-dropped", LIFT_REMEDY)
        until(lambda: LIFT_REMEDY in verdict(lab, *PAIR, "backup")["reason"], "the verdict includes the remedy")
        assert verdict(lab, *PAIR, "backup")["severity"] in ("warning", "critical")
        assert since.events("link", "", f"{pair_name(*PAIR)}/backup"), (
            "the dead backup was not reported before it was needed"
        )

        lab.cut("overlay", *PAIR)
        until(
            lambda: any(LIFT_REMEDY in entry["reason"] for entry in since.ledger("hold", pair_name(*PAIR))),
            since.ledger,
        )
        assert_holds(lambda: kernel_uses(lab, *PAIR, "overlay"), 3.0, "the pair moved to a dead path")
        assert not since.moves(PAIR)
    finally:
        lab.set_cgnat_drop(False, "pi1")
    until(lambda: not unproven(lab, *PAIR), lambda: unproven(lab, *PAIR))
    until_settled(lab, "backup", [PAIR])


@pytest.mark.parametrize(
    ("mode", "interface", "rules", "chain"),
    [("stopped", False, False, False), ("killed", False, True, True), ("logged out", True, True, False)],
)
def test_connections_survive_when_tailscale_is_stopped_killed_or_logged_out(
    lab: Lab, mode: EndMode, interface: bool, rules: bool, chain: bool
) -> None:
    with TcpStream(lab, *PAIR) as tcp4, TcpStream(lab, *PAIR, ipv6=True) as tcp6:
        lab.end_tailscale("pi1", mode)
        try:
            assert remaining_state(lab["pi1"]) == (interface, rules, chain)
            until_settled(lab, "backup", PI1_PAIRS)
            moved = max(tcp.receipts()[-1].sent for tcp in (tcp4, tcp6))
            until(lambda: all(tcp.receipts()[-1].sent > moved for tcp in (tcp4, tcp6)), "both streams continue")
        finally:
            lab.restart_overlay("pi1")
        assert remaining_state(lab["pi1"]) == (True, True, True)
        until_settled(lab, "overlay", PI1_PAIRS)
        failed_back = max(tcp.receipts()[-1].sent for tcp in (tcp4, tcp6))
        until(
            lambda: all(tcp.receipts()[-1].sent > failed_back for tcp in (tcp4, tcp6)),
            "both streams continue on the primary",
        )
        for stream in (tcp4, tcp6):
            assert stream.alive, stream.ended()
            assert stream.connections() == 1


def test_tailscales_drop_rule_remains_after_a_kill_but_not_after_a_clean_stop(lab: Lab) -> None:
    """Only pi1 has the drop rule. It blocks pi1's backup after a kill, and a clean stop removes it."""
    lab.set_cgnat_drop(True, "pi1")
    try:
        lab.end_tailscale("pi1", "killed")
        until_not_proven(lab, "cgnat-dropped", LIFT_REMEDY)
        lab.end_tailscale("pi1", "stopped")
        until(lambda: not unproven(lab, *PAIR), lambda: unproven(lab, *PAIR))
        until_settled(lab, "backup", PI1_PAIRS)
    finally:
        lab.set_cgnat_drop(False, "pi1")
        lab.restart_overlay("pi1")
    until_settled(lab, "overlay", PI1_PAIRS)


def test_strict_rp_filter_is_reported_and_its_remedy_works(lab: Lab) -> None:
    before = {name: _sysctl(lab, name) for name in ("all", "wg0")}
    _sysctl(lab, "all", "0")
    _sysctl(lab, "wg0", "1")
    try:
        lab["pi1"].run(until_not_proven(lab, "rp-filter", r"sysctl -w [^\s`]+").split())
        until(lambda: not unproven(lab, *PAIR), lambda: unproven(lab, *PAIR))
    finally:
        for name, value in before.items():
            _sysctl(lab, name, value)


def test_missing_allowed_ip_is_reported_and_its_remedy_works(lab: Lab) -> None:
    key = lab["pi2"].key["backup"].public
    inner = f"{lab['pi2'].backup}/32,{lab['pi2'].backup6}/128"
    lab["pi1"].run(["wg", "set", "wg0", "peer", key, "allowed-ips", f"{inner},{lab['pi2'].service6}/128"])
    lab["pi1"].run(until_not_proven(lab, "allowed-ips", ALLOW_REMEDY).split())
    until(lambda: not unproven(lab, *PAIR), lambda: unproven(lab, *PAIR))


def test_backup_that_blocks_only_ipv6_causes_a_warning_but_still_counts_as_usable(lab: Lab) -> None:
    """Probes use IPv4, so they succeed although a failover would lose IPv6 traffic."""
    key = lab["pi2"].key["backup"].public
    inner = f"{lab['pi2'].backup}/32,{lab['pi2'].backup6}/128"
    lab["pi1"].run(["wg", "set", "wg0", "peer", key, "allowed-ips", f"{inner},{lab['pi2'].service}/32"])
    old_session = node(lab, "pi1")["report"]["session"]
    restart_agents(lab, "pi1")
    until(lambda: node(lab, "pi1")["report"]["session"] != old_session, "the restarted agent reports")
    until(lambda: obstacles(lab) == {"pi1": ["allowed-ips"]}, lambda: obstacles(lab))
    until(lambda: not unproven(lab, *PAIR), "successful probes prove the path")
    remedy = until(lambda: re.search(ALLOW_REMEDY, verdict(lab, *PAIR, "backup")["reason"]), "the verdict has a remedy")
    assert verdict(lab, *PAIR, "backup")["severity"] == "warning"
    assert unproven(lab, *PAIR) == "", "successful probes must prove the path despite the obstacle"
    lab["pi1"].run(remedy.group().split())
    restart_agents(lab, "pi1")
    until_healthy(lab)
    until(lambda: not re.search(ALLOW_REMEDY, verdict(lab, *PAIR, "backup")["reason"]), "the warning ends")


def _sysctl(lab: Lab, interface: str, value: str = "") -> str:
    name = f"net.ipv4.conf.{interface}.rp_filter"
    return lab["pi1"].run(["sysctl", "-n", name] if not value else ["sysctl", "-w", f"{name}={value}"]).stdout.strip()


def test_doctor_suggests_the_same_fix_for_tailscales_drop_rule_as_the_controller(lab: Lab) -> None:
    lab.set_cgnat_drop(True, "pi1")
    try:
        status, output = _doctor(lab, "--json")
        assert status == 1
        findings = json.loads(output)["findings"]
        problems = [finding for finding in findings if finding["state"] == "problem" and not finding["implied"]]
        [remedy] = {problem["remedy"] for problem in problems if problem["code"] != "standby-unproven"}
        assert LIFT_REMEDY in remedy
    finally:
        lab.set_cgnat_drop(False, "pi1")
    until(lambda: _doctor(lab)[0] == 0, lambda: _doctor(lab))
    status, output = _doctor(lab)
    assert f"{wording.CGNAT_PASSES} 100.64.0.0/10 on other interfaces" in output
    assert "WireGuard's AllowedIPs include every peer's addresses" in output
    assert "because the agent has not reported them" not in output, "the agent must pass on its blind spots"
    assert status == 0, output


def _doctor(lab: Lab, option: str = "--verbose") -> tuple[int, str]:
    config = str(lab["pi1"].directory / "agent.toml")
    result = lab["pi1"].run([*command("vagus-agent"), "doctor", option, "--config", config], check=False)
    return result.returncode, " ".join(result.stdout.split())

"""Tests that a firewall that was saved with `nft list ruleset` still loads, with each of vagus' tables in it."""

from __future__ import annotations

import re
import shlex
import socket
import subprocess
import sys
from contextlib import closing
from ipaddress import ip_address, ip_network

import pytest

from contract.netns import Netns
from install_release import saved_firewall_problems
from support.access_samples import VPS, filter_rule, policy, settings
from vagus_agent.diagnostics import saved_firewall
from vagus_agent.failover.access import table as access_table
from vagus_agent.failover.access.plan import plan_access
from vagus_agent.failover.cluster import containers, firewall, snat
from vagus_agent.failover.cluster.plan import Admission, SnatRule
from vagus_agent.failover.copies import table as copies_table
from vagus_agent.failover.copies.plan import CopyRoute, TableLayout
from vagus_agent.failover.netfilter.masquerade import Masquerade
from vagus_agent.failover.wireguard import endpoints, relay
from vagus_agent.overlay.chains import INPUT

TUNNEL = "wg-vagus"
ADD_TUNNEL = f"link add {TUNNEL} type veth peer tailscale0"
# Prefixes that end inside a byte and at its end, and the longest address.
NETWORKS = tuple(map(ip_network, ("10.42.0.0/16", "100.64.0.0/10", "fd42::/57", ":".join(["fdab"] * 8))))


def install_copies(_):
    peers = ("1.pi_a-b", "x" * 63)
    layout = TableLayout((4, 6), ("tailscale0", TUNNEL), dict.fromkeys(peers, NETWORKS), 5180)
    plain = CopyRoute("overlay", "tailscale0", "backup", 3, 1280)
    unusual = plain._replace(standby_is_narrower=True, round_trip_ms=300, lead_ms=10, probe_lost=True)
    copies_table.install(layout)
    copies_table.set_copying(layout, {peers[0]: [plain._replace(may_sleep=True)], peers[1]: [unusual]}, [2380])


def install_access(_):
    rules = filter_rule(VPS.values(), first=22, last=80), filter_rule(first=443), filter_rule(protocols=[47, 132])
    access_table.install(plan_access(settings(), policy(*rules)))


def install_lockout(_):
    access_table.install(plan_access(settings(), policy(filter_rule()), ["vps"]))


def install_used_access(netns):
    """Install the access rules, and let them record a UDP flow of each IP version."""
    install_access(netns)
    for step in (f"link set {TUNNEL} up", "link set tailscale0 up", f"address add 10.9.0.1/24 dev {TUNNEL}"):
        netns.ip(step)
    netns.ip(f"address add fd09::1/64 dev {TUNNEL} nodad")
    for family, address in ((socket.AF_INET, "10.9.0.2"), (socket.AF_INET6, "fd09::2")):
        with socket.socket(family, socket.SOCK_DGRAM) as sender:
            sender.sendto(b"x", (address, 53))


def install_pods(_):
    kinds = ("to", "marked", "leaving", "entering", "tunnelled")
    snat.install([SnatRule(kind, network, network[0]) for kind in kinds for network in NETWORKS])


def install_containers(_):
    containers.reconcile(settings(), [Masquerade((network,), (network,)) for network in NETWORKS], adopt=False)


def install_admission(netns):
    netns.run("nft", f"table ip filter {{ chain {INPUT} {{ ip saddr 100.64.0.0/10 drop; }}; }}")
    firewall.reconcile(firewall.read(), [Admission(INPUT, TUNNEL)])


def install_relay(_):
    relay.install(TUNNEL, endpoints.aliases(ip_address("10.88.0.1")), [ip_address(f"10.88.0.{n}") for n in (2, 3)])


def listing(*installers):
    with closing(Netns()) as netns, netns.inside():
        netns.ip(ADD_TUNNEL)
        netns.run("nft", "table inet host { chain input { type filter hook input priority 0; policy drop; }; }")
        for install in installers:
            install(netns)
        return netns.run("nft", "list ruleset")


@pytest.mark.parametrize(
    "install",
    [
        install_copies,
        install_access,
        install_lockout,
        install_pods,
        install_containers,
        install_admission,
        install_relay,
    ],
)
def test_saved_rules_load_before_the_tunnels_exist(install, tmp_path):
    # Older kernels reject a hook on a missing interface, so attach the relay's hook to lo here. On a real host,
    # vagus-nftables.service creates the interface (see tests/kernel/test_boot_units.py).
    saved = listing(install).replace(f'hook ingress device "{TUNNEL}"', 'hook ingress device "lo"')
    assert "vagus" in saved
    (tmp_path / "saved").write_text(saved)
    with closing(Netns()) as rebooted:
        rebooted.run("nft", "-f", str(tmp_path / "saved"))
        assert rebooted.run("nft", "list ruleset").splitlines() == saved.splitlines()


def test_saved_rules_load_with_the_flows_that_they_had_recorded(tmp_path):
    (tmp_path / "saved").write_text(saved := listing(install_used_access))
    assert saved.count("elements = {") == 2
    with closing(Netns()) as rebooted:
        rebooted.run("nft", "-f", str(tmp_path / "saved"))
        assert rebooted.run("nft", "list ruleset").count("elements = {") == 2


@pytest.mark.parametrize("name", ["nftables.conf", "my rules/saved.nft"])
def test_doctors_commands_repair_a_ruleset_that_release_0_5_saved(name, tmp_path):
    saved = listing(install_copies, install_access, install_pods, install_containers, install_relay)
    main = tmp_path / "nftables.conf"
    main.write_text(f'include "{tmp_path}/my rules/*.nft"\n')
    (tmp_path / "my rules").mkdir()
    # This is how Debian 13 lists a rule of release 0.5.
    (tmp_path / name).write_text(saved.replace("chain send {\n", "chain send {\n\t\t@nh,12,4 != 0x13 accept\n"))
    with closing(Netns()) as rebooted:
        with pytest.raises(AssertionError, match="exceeds valid range"):
            rebooted.run("nft", "-f", str(main))
        findings = saved_firewall.check(main)
        kinds = ("copies", "access", "nat", "nat", "relay")
        assert [finding.code for finding in findings] == [f"{kind}-table-saved" for kind in kinds]
        for finding in findings:
            subprocess.run(["sh", "-c", re.findall("`sudo (.*?)`", finding.remedy)[0]], check=True)
        assert saved_firewall.check(main) == []
        rebooted.run("nft", "-f", str(main))
        assert rebooted.run("nft", "list ruleset") == listing()


@pytest.mark.parametrize("name", ["nftables.conf", "saved.nft"])
def test_firewall_loads_after_the_saved_tables_are_deleted(name, tmp_path):
    main, file = tmp_path / "nftables.conf", tmp_path / name
    main.write_text(f'include "{tmp_path}/*.nft"\n')
    saved = listing(install_copies, install_access, install_pods, install_containers, install_relay)
    file.write_bytes(b"# caf\xe9\n" + saved.encode())
    file.chmod(0o750)
    saved_firewall.delete_tables(main)
    assert file.read_bytes() == b"# caf\xe9\n" + listing().encode()
    assert file.stat().st_mode & 0o777 == 0o750
    with closing(Netns()) as rebooted:
        rebooted.run("nft", "-f", str(main))
        assert rebooted.run("nft", "list ruleset") == listing()


def test_table_that_was_edited_by_hand_is_reported_and_not_deleted(tmp_path):
    main = tmp_path / "nftables.conf"
    main.write_text(edited := "table inet vagus-access {\n\tchain input { } }\n" + listing())
    saved_firewall.delete_tables(main)
    assert main.read_text() == edited
    assert [finding.code for finding in saved_firewall.check(main)] == ["access-table-saved"]


def test_installer_gets_the_warning_from_the_new_release(tmp_path):
    (tmp_path / "saved").write_text(listing(install_copies))
    python = tmp_path / "bin/python"
    python.parent.mkdir()
    with_saved_file = f'mount --bind {tmp_path}/saved {saved_firewall.FILE} && exec "$0" "$@"'
    python.write_text(
        f'#!/bin/sh\nexec {shlex.join(["unshare", "--mount", "sh", "-c", with_saved_file, sys.executable])} "$@"\n'
    )
    python.chmod(0o755)
    [note] = saved_firewall_problems(tmp_path)
    assert "contains the table vagus-copies" in note
    assert "`sudo sed -i" in note

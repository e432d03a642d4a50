"""Tests what the doctor and `routes show` say about the tailnet's access rules."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from support.access_samples import PI, VPS, filter_rule, policy, settings
from vagus_agent.config import PathConfig, TailscaleConfig
from vagus_agent.diagnostics import access_rules, doctor_text, saved_firewall
from vagus_agent.diagnostics.access_checks import check_access
from vagus_agent.overlay.access_state import unmanaged_paths
from vagus_protocol.messages import Access, AccessState

WITH_LAN = settings(paths=(*settings().paths, PathConfig(name="lan", interface="eth1")))
NARROW = policy(filter_rule([VPS[4]], PI[4], 22, protocols=[6]), filter_rule([VPS[4]], PI[4], 5000, 5010))


@pytest.mark.parametrize(
    ("access", "expected"),
    [
        (None, []),
        (Access(state="unrestricted", unknown_rules=1), []),
        (Access(state="of a later release"), []),
        (Access(state="enforced"), [("ok", "")]),
        (Access(state="enforced", unknown_rules=2), [("ok", ""), ("problem", "access-unknown-rules")]),
        (Access(state="enforced", unmanaged_paths=("lan",)), [("ok", ""), ("note", "access-unmanaged")]),
        (Access(state="unmanaged", unmanaged_paths=("lan",)), [("note", "access-unmanaged")]),
        (Access(state="not-enforced"), [("note", "access-not-enforced")]),
        (Access(state="no-rules"), [("problem", "access-no-rules")]),
        (Access(state="unknown", read_error="refused"), [("note", "access-unknown"), ("problem", "access-unreadable")]),
        (Access(state="failed", kernel_error="Not supported"), [("problem", "access-failed")]),
    ],
)
def test_each_state_has_its_finding_and_each_visible_finding_has_a_remedy(access, expected):
    findings = list(check_access(WITH_LAN, access))
    assert [(finding.state, finding.code) for finding in findings] == expected
    assert all(finding.remedy for finding in findings if finding.state != "ok" and not finding.implied)


def test_doctor_begins_with_the_bypassed_rules_and_names_the_command():
    findings = list(check_access(settings(), Access(state="not-enforced")))
    text = doctor_text.render(settings(), findings, 200, verbose=False)
    assert "bypasses the tailnet's access rules" in text.splitlines()[0]
    assert "`sudo vagus-agent enforce-access`" in text


def test_unmanaged_backup_is_reported_unless_the_policy_allows_everything():
    assert unmanaged_paths(WITH_LAN, AccessState.ENFORCED) == ("lan",)
    assert (
        unmanaged_paths(WITH_LAN, AccessState.UNRESTRICTED) == unmanaged_paths(settings(), AccessState.ENFORCED) == ()
    )


def test_table_in_the_saved_firewall_is_a_problem(tmp_path):
    (tmp_path / "nftables.conf").write_text("flush ruleset\ntable inet vagus-access {\n}\n")
    assert [finding.code for finding in saved_firewall.check(tmp_path / "nftables.conf")] == ["access-table-saved"]


def test_listing_shows_what_each_peer_may_reach():
    listing = access_rules.build_listing(settings(), NARROW, is_installed=True)
    assert list(access_rules.format_listing(listing, 80)) == [
        "Access rules on wg-vagus, in nftables table vagus-access",
        "  from vps (100.64.0.1, 10.77.0.1)",
        "    to 10.77.0.2, 100.64.0.2: icmp, tcp 22, tcp 5000-5010, udp 5000-5010",
        "  from every peer, for vagus itself",
        "    to 10.77.0.2, fd77::2: udp 5180, udp 52002",
        "    to 100.64.0.2, fd7a:115c:a1e0::2: udp 5180",
        "  Replies pass too. Everything else is dropped.",
    ]


def test_long_listing_fits_into_80_columns():
    rules = policy(*(filter_rule(VPS.values(), first=port) for port in range(1000, 1100, 2)))
    lines = list(access_rules.format_listing(access_rules.build_listing(settings(), rules, is_installed=True), 80))
    assert max(map(len, lines)) <= 80
    assert " ".join(lines).count("tcp 1098") == 2


@pytest.mark.parametrize(
    ("enforce", "rules", "is_installed", "expected"),
    [
        (True, policy(filter_rule()), False, None),
        (True, policy(filter_rule()), True, ("unrestricted", "left-over")),
        (True, NARROW, False, ("enforced", "missing")),
        (True, None, True, ("no-rules", "ok")),
        (False, NARROW, False, ("not-enforced", "none")),
        (False, None, False, None),
    ],
)
def test_listing_compares_the_table_with_the_saved_rules(enforce, rules, is_installed, expected):
    config = replace(settings(), tailscale=TailscaleConfig(enforce_access=enforce))
    listing = access_rules.build_listing(config, rules, is_installed=is_installed)
    assert (listing and (listing.state, listing.table)) == expected

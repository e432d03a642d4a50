"""Tests that a running agent repairs its routes and rules when another program changes them.

Rules that another program added are reported, but not removed.
"""

from __future__ import annotations

import json
from typing import Any

import pytest

from support import wording
from vagus_lab.fleet import (
    HistorySince,
    both_ends_use,
    kernel_uses,
    retained,
    routing_table,
    until,
    until_healthy,
    until_settled,
)
from vagus_lab.harness import Lab
from vagus_lab.harness.hosts import INTERFACE

PAIR = ("pi1", "pi2")
BACKUP = INTERFACE["backup"]
# Seconds within which the agent must detect a change. It detects most changes immediately.
DETECT_S = 30.0


def ip(lab: Lab, name: str, *commands: str) -> None:
    lab[name].run(["sh", "-ec", "; ".join(f"ip {command}" for command in commands)])


def observed(lab: Lab, name: str) -> Any:
    return json.loads(retained(lab, "observed")[name])


@pytest.mark.parametrize(
    "damage",
    [
        ("route flush table 5180", "-6 route flush table 5180"),
        # systemd-networkd deletes rules that it did not create whenever it is reloaded.
        ("rule del pref 5180", "-6 rule del pref 5180"),
        ("route add 10.99.99.99/32 dev lo table 5180 proto 118 metric 10",),
        ("-6 route add fd99::9999/128 dev lo table 5180 proto 118 metric 77",),
    ],
    ids=["table flushed", "rules deleted", "foreign route with vagus's protocol number", "a stale metric"],
)
def test_agent_repairs_and_reports_changes_to_its_routes_and_rules(lab: Lab, damage: tuple[str, ...]) -> None:
    before, since = routing_table(lab, "pi1"), HistorySince(lab)
    ip(lab, "pi1", *damage)
    until(lambda: since.events("drift", subject="pi1"), "the drift is reported", DETECT_S)
    until(lambda: routing_table(lab, "pi1") == before, "the routes are repaired", DETECT_S)
    assert not since.moves()


def test_agent_removes_a_route_marked_as_its_own_from_another_routing_table(lab: Lab) -> None:
    since = HistorySince(lab)
    ip(lab, "pi1", "route add 10.99.99.99/32 dev lo table 300 proto 118", "route add 10.99.99.98/32 dev lo table 300")
    try:
        text = "unexpected route with our protocol number: 10.99.99.99/32 dev lo metric 0 table 300"
        until(lambda: since.events("drift", text, "pi1"), "the unexpected route is reported", DETECT_S)

        def remaining_routes() -> str:
            return lab["pi1"].run(["ip", "route", "show", "table", "300"]).stdout

        until(lambda: "10.99.99.99" not in remaining_routes(), "the unexpected route is removed", DETECT_S)
        assert "10.99.99.98" in remaining_routes(), "the agent removed another program's route"
    finally:
        ip(lab, "pi1", "route flush table 300")
    assert not since.moves()


def test_another_programs_rule_is_reported_but_not_removed(lab: Lab) -> None:
    since = HistorySince(lab)
    address = lab["pi2"].service
    ip(lab, "pi1", f"route add {address} dev {BACKUP} table 77", "rule add pref 4000 lookup 77 protocol static")
    text = "perhaps because of IPv4 rule 4000: from all lookup 77 (protocol 4, static)"
    try:
        [event] = until(lambda: since.events("steering", text), "the foreign rule is reported", DETECT_S)
        assert event["severity"] == "warning"
        report = until(lambda: observed(lab, "pi1") if observed(lab, "pi1")["state"] == "failed" else None, "observed")
        assert text in report["reason"]
        assert any(line.startswith("4000:") for line in routing_table(lab, "pi1")), (
            "the agent removed another program's rule"
        )
    finally:
        ip(lab, "pi1", "rule del pref 4000", "route flush table 77")
    until(lambda: since.events("steering", "correct again"), "the recovery is reported", DETECT_S)
    until(lambda: observed(lab, "pi1")["state"] == "applied", "the reported problem is cleared", DETECT_S)
    until_healthy(lab)
    assert not since.moves(PAIR)


def test_leftovers_of_an_earlier_configuration_are_removed_at_startup(lab: Lab) -> None:
    lab.api("/api/v1/switchover", method="POST", body={"pair": "pi1--pi2", "path": "backup", "reason": "a test"})
    until_settled(lab, "backup", [PAIR])
    before = routing_table(lab, "pi1")
    lab.process("pi1", "agent").stop()
    lab.start_agents("pi1", settings={"steering": {"table": 6000, "priority": 4900}})
    # The restarted agent removes the old table and rules, and keeps the pair on its assigned path.
    until(
        lambda: not [line for line in routing_table(lab, "pi1") if "5180" in line], "the old rules and table are gone"
    )
    until_settled(lab, "backup", [PAIR])
    assert kernel_uses(lab, "pi1", "pi2", "backup")
    lab.process("pi1", "agent").kill()
    # Add two leftover routes: one to a removed peer, and one that moves a peer to a path that is not configured.
    ip(
        lab,
        "pi1",
        f"route add 10.99.99.99/32 dev {BACKUP} table 5180 proto 118 metric 100",
        f"route add {lab['vps'].service} dev lo table 5180 proto 118 metric 10",
    )
    since = HistorySince(lab)
    lab.start_agents("pi1")
    until(lambda: routing_table(lab, "pi1") == before, "the original routes and rules are restored")
    until_settled(lab, "backup", [PAIR])
    for text in (f"10.99.99.99/32 dev {BACKUP} metric 100", "dev lo metric 10", "rule 4900", "table 6000"):

        def is_reported(text: str = text) -> bool:
            return any(wording.LEFT_BEHIND in event["text"] for event in since.events("drift", text, "pi1"))

        until(is_reported, f"{text} is reported")
    assert not lab["pi1"].run(["sh", "-c", "ip route show table 6000; ip -6 route show table 6000"], check=False).stdout
    assert both_ends_use(lab, "backup", [PAIR])
    assert not since.moves(PAIR)

"""Tests drills (rehearsed failovers) on a real fleet: they measure the interruption and leave nothing behind."""

from __future__ import annotations

import time
from typing import Any

from support import wording
from vagus_lab.fleet import (
    describe_state,
    failback,
    pair,
    pair_name,
    post_expecting_error,
    routing_table,
    start_operation,
    until,
    until_settled,
)
from vagus_lab.harness import Lab, TcpStream

PAIR = ("pi1", "pi2")
OTHER = ("pi1", "vps")
NAME = pair_name(*PAIR)
MAX_TRIES = 3
DRILL = {"scope": "pair", "target": NAME, "reason": "a test"}


def drills(lab: Lab) -> Any:
    return lab.api("/api/v1/drills")


def wait_for_end(lab: Lab) -> Any:
    """Wait until the newest drill has ended, and return it."""
    until(
        lambda: drills(lab)[0]["state"] != "under way", lambda: f"the drill ends: {drills(lab)} {describe_state(lab)}"
    )
    return drills(lab)[0]


def test_drill_restores_all_routes_and_keeps_tcp_connections(lab: Lab) -> None:
    before = {name: routing_table(lab, name) for name in PAIR}
    with TcpStream(lab, *PAIR) as tcp:
        for _ in range(MAX_TRIES):
            start_operation(lab, "drills", DRILL)
            until(lambda: pair(lab, *PAIR)["observed"] == ["backup", "backup"], lambda: f"out: {drills(lab)}")
            [result] = wait_for_end(lab)["pairs"]
            if result["state"] == "ok":
                break
            # On an overloaded machine a tunnel may stall, which correctly aborts the drill, so try again.
            until_settled(lab, "overlay", [PAIR])
        assert result["state"] == "ok", result
        assert result["gap_s"] is not None, "both ends measured the failover"
        assert result["gap_back_s"] is not None, "both ends measured the failback"
        until_settled(lab, "overlay", [PAIR])
        until(lambda: tcp.receipts()[-1].sent > time.monotonic() - 1, "the TCP stream continues")
        assert tcp.connections() == 1
    assert {name: routing_table(lab, name) for name in PAIR} == before
    assert pair(lab, *PAIR)["origin"] == "default"
    assert pair(lab, *PAIR)["drill"]["ok"] is True
    newest = next(entry for entry in lab.api("/api/v1/ledger?limit=100") if entry["action"] == "drill")
    assert newest["outcome"].startswith("ok: ")


def test_drill_is_refused_while_another_pair_is_on_backup(lab: Lab) -> None:
    body = {"pair": pair_name(*OTHER), "path": "backup", "reason": "a test"}
    lab.api("/api/v1/switchover", method="POST", body=body)
    until_settled(lab, "backup", [OTHER])
    status, detail = post_expecting_error(lab, "/api/v1/drills", DRILL)
    assert status == 409
    assert f"{' ↔ '.join(sorted(OTHER))} is {wording.ALREADY_ON_BACKUP}" in detail
    failback(lab, *OTHER)


def test_drill_aborts_and_returns_traffic_to_the_overlay_when_the_backup_is_cut(lab: Lab) -> None:
    with TcpStream(lab, *PAIR) as tcp:
        start_operation(lab, "drills", DRILL)
        until(lambda: pair(lab, *PAIR)["observed"] == ["backup", "backup"], lambda: f"out: {drills(lab)}")
        lab.cut("backup", *PAIR)
        result = wait_for_end(lab)
        assert result["pairs"][0]["state"] == "aborted", result
        assert "backup" in result["pairs"][0]["reason"]
        until_settled(lab, "overlay", [PAIR])
        until(lambda: tcp.receipts()[-1].sent > time.monotonic() - 1, "the TCP stream continues")
        assert tcp.connections() == 1
    assert pair(lab, *PAIR)["drill"]["ok"] is False

"""Tests the conditions that prevent a move: a pause, "recommend" mode, flap damping and a merely slow overlay."""

from __future__ import annotations

from vagus_lab.fleet import (
    FAILBACK_HOLD_S,
    Since,
    ends_go,
    failback,
    fleet,
    holds,
    pair,
    pair_name,
    pairs,
    state,
    until,
    until_settled,
    until_well,
    verdict,
)
from vagus_lab.harness import Lab, TcpStream

PAIR = ("pi1", "pi2")


def test_pause_blocks_failover_with_its_reason_until_resumed(lab: Lab) -> None:
    since = Since(lab)
    pause = lab.api(
        "/api/v1/pauses",
        method="POST",
        body={"scope": "node", "target": "pi1", "reason": "new cabling", "for_s": 600},
    )
    lab.cut("overlay")
    mine = [one for one in pairs(lab) if "pi1" in one]
    others = [one for one in pairs(lab) if "pi1" not in one]
    until_settled(lab, "backup", others)
    until(lambda: all(pair(lab, *one)["status"] == "waiting" for one in mine), "the paused pairs wait")
    holds(lambda: ends_go(lab, "overlay", mine), 2.0, "a paused pair moved")
    assert "new cabling" in pair(lab, *PAIR)["reason"]
    assert [one["reason"] for one in fleet(lab)["pauses"]] == ["new cabling"]
    assert any("new cabling" in hold["reason"] for hold in since.ledger("hold", pair_name(*PAIR)))
    lab.api(f"/api/v1/pauses/{pause['id']}", method="DELETE")
    until_settled(lab, "backup")
    assert [one["action"] for one in since.ledger() if one["action"] in ("pause", "resume")] == ["pause", "resume"]
    assert fleet(lab)["pauses"] == []


def test_recommend_mode_waits_for_an_operator_to_move_the_pair(lab: Lab) -> None:
    lab.kill_controller()
    lab.start_controller(settings={"failover": {"mode": "recommend"}})
    until_well(lab)
    since = Since(lab)
    try:
        lab.cut("overlay", *PAIR)
        until(lambda: pair(lab, *PAIR)["status"] == "recommended", lambda: f"it is recommended: {state(lab)}")
        holds(lambda: ends_go(lab, "overlay", [PAIR]), 2.0, "it moved")
        assert not since.moves(PAIR)
        [entry] = since.ledger("recommend")
        assert entry["subject"] == pair_name(*PAIR)
        lab.api("/api/v1/switchover", method="POST", body={"pair": pair_name(*PAIR), "path": "backup"})
        until_settled(lab, "backup", [PAIR])
        assert since.moves(PAIR) == {("switchover", pair_name(*PAIR))}
        lab.mend("overlay")
        failback(lab, *PAIR)
    finally:
        lab.kill_controller()
        lab.start_controller()


def test_flap_damping_survives_controller_restart_until_manual_failback(lab: Lab) -> None:
    name = pair_name(*PAIR)
    damped = {"failover": {"damping": {"half_life_s": 300.0}}}

    def is_damped() -> bool:
        checks = lab.api(f"/api/v1/why/{name}")["checks"]
        return any((one["what"], one["result"]) == ("flap damping", "block") for one in checks)

    lab.kill_controller()
    lab.start_controller(settings=damped)
    until_well(lab)
    since = Since(lab)
    try:
        for outage in ("first", "second"):
            lab.cut("overlay", *PAIR)
            until_settled(lab, "backup", [PAIR])
            lab.mend("overlay", *PAIR)
            if outage == "first":
                until_settled(lab, "overlay", [PAIR])
        until(is_damped, lambda: state(lab))
        lab.kill_controller()
        lab.start_controller(settings=damped)
        until(lambda: "waiting" in [one["status"] for one in fleet(lab)["pairs"]], lambda: state(lab))
        holds(lambda: ends_go(lab, "backup", [PAIR]), FAILBACK_HOLD_S + 1.5, "it went home by itself")
        until(is_damped, lambda: state(lab))
        assert len(since.ledger("failback", name)) == 1
        lab.api("/api/v1/failback", method="POST", body={"pair": name, "reason": "the router was replaced"})
        until_settled(lab, "overlay", [PAIR])
    finally:
        lab.kill_controller()
        lab.start_controller()


def test_relayed_overlay_is_reported_but_does_not_fail_over(lab: Lab) -> None:
    since = Since(lab)
    lab.degrade(*PAIR, delay_s=0.02, jitter_s=0.005)
    with TcpStream(lab, *PAIR):
        until(lambda: verdict(lab, *PAIR, "overlay")["state"] == "relayed", lambda: state(lab))
        holds(lambda: ends_go(lab, "overlay", [PAIR]), 5.0, "it moved")
    assert not since.moves(PAIR)

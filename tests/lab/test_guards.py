"""Tests the conditions that prevent a move: a pause, "recommend" mode, flap damping and a merely slow overlay."""

from __future__ import annotations

from vagus_lab.fleet import (
    FAILBACK_HOLD_S,
    HistorySince,
    assert_holds,
    both_ends_use,
    describe_state,
    failback,
    fleet,
    pair,
    pair_name,
    pairs,
    until,
    until_healthy,
    until_settled,
    verdict,
)
from vagus_lab.harness import Lab, TcpStream

PAIR = ("pi1", "pi2")


def test_pair_does_not_fail_over_until_the_pause_is_ended(lab: Lab) -> None:
    since = HistorySince(lab)
    pause = lab.api(
        "/api/v1/pauses",
        method="POST",
        body={"scope": "node", "target": "pi1", "reason": "new cabling", "for_s": 600},
    )
    lab.cut("overlay")
    pi1_pairs = [entry for entry in pairs(lab) if "pi1" in entry]
    others = [entry for entry in pairs(lab) if "pi1" not in entry]
    until_settled(lab, "backup", others)
    until(lambda: all(pair(lab, *entry)["status"] == "waiting" for entry in pi1_pairs), "the paused pairs wait")
    assert_holds(lambda: both_ends_use(lab, "overlay", pi1_pairs), 2.0, "a paused pair moved")
    assert "new cabling" in pair(lab, *PAIR)["reason"]
    assert [entry["reason"] for entry in fleet(lab)["pauses"]] == ["new cabling"]
    assert any("new cabling" in hold["reason"] for hold in since.ledger("hold", pair_name(*PAIR)))
    lab.api(f"/api/v1/pauses/{pause['id']}", method="DELETE")
    until_settled(lab, "backup")
    assert [entry["action"] for entry in since.ledger() if entry["action"] in ("pause", "resume")] == [
        "pause",
        "resume",
    ]
    assert fleet(lab)["pauses"] == []


def test_recommend_mode_waits_for_an_operator_to_move_the_pair(lab: Lab) -> None:
    lab.kill_controller()
    lab.start_controller(settings={"failover": {"mode": "recommend"}})
    until_healthy(lab)
    since = HistorySince(lab)
    try:
        lab.cut("overlay", *PAIR)
        until(
            lambda: pair(lab, *PAIR)["status"] == "recommended", lambda: f"a move is recommended: {describe_state(lab)}"
        )
        assert_holds(lambda: both_ends_use(lab, "overlay", [PAIR]), 2.0, "the pair moved")
        assert not since.moves(PAIR)
        [entry] = since.ledger("recommend")
        assert entry["subject"] == pair_name(*PAIR)
        lab.api("/api/v1/switchover", method="POST", body={"pair": pair_name(*PAIR), "path": "backup"})
        until_settled(lab, "backup", [PAIR])
        assert since.moves(PAIR) == {("switchover", pair_name(*PAIR))}
        lab.restore("overlay")
        failback(lab, *PAIR)
    finally:
        lab.kill_controller()
        lab.start_controller()


def test_flapping_pair_stays_on_the_backup_even_after_the_controller_restarts(lab: Lab) -> None:
    name = pair_name(*PAIR)
    damped = {"failover": {"damping": {"half_life_s": 300.0}}}

    def is_damped() -> bool:
        checks = lab.api(f"/api/v1/why/{name}")["checks"]
        return any((entry["what"], entry["result"]) == ("flap damping", "block") for entry in checks)

    lab.kill_controller()
    lab.start_controller(settings=damped)
    until_healthy(lab)
    since = HistorySince(lab)
    try:
        for outage in ("first", "second"):
            lab.cut("overlay", *PAIR)
            until_settled(lab, "backup", [PAIR])
            lab.restore("overlay", *PAIR)
            if outage == "first":
                until_settled(lab, "overlay", [PAIR])
        until(is_damped, lambda: describe_state(lab))
        lab.kill_controller()
        lab.start_controller(settings=damped)
        until(lambda: "waiting" in [entry["status"] for entry in fleet(lab)["pairs"]], lambda: describe_state(lab))
        assert_holds(
            lambda: both_ends_use(lab, "backup", [PAIR]), FAILBACK_HOLD_S + 1.5, "the pair failed back automatically"
        )
        until(is_damped, lambda: describe_state(lab))
        assert len(since.ledger("failback", name)) == 1
        lab.api("/api/v1/failback", method="POST", body={"pair": name, "reason": "the router was replaced"})
        until_settled(lab, "overlay", [PAIR])
    finally:
        lab.kill_controller()
        lab.start_controller()


def test_relayed_overlay_is_reported_but_causes_no_failover(lab: Lab) -> None:
    since = HistorySince(lab)
    lab.degrade(*PAIR, delay_s=0.02, jitter_s=0.005)
    with TcpStream(lab, *PAIR):
        until(lambda: verdict(lab, *PAIR, "overlay")["state"] == "relayed", lambda: describe_state(lab))
        assert_holds(lambda: both_ends_use(lab, "overlay", [PAIR]), 5.0, "the pair moved")
    assert not since.moves(PAIR)

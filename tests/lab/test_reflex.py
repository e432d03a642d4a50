"""Tests reflexes, the moves that agents make by themselves.

An agent may make one if it has lost its controller (it is "orphaned"), or if the controller gave it permission in
advance (a "permit"). The controller later adopts the move as its own decision.
"""

from __future__ import annotations

import time

from support import wording
from vagus_lab.fleet import (
    ORPHANED_AFTER_S,
    HistorySince,
    assert_holds,
    both_ends_use,
    describe_state,
    pair,
    pair_name,
    pairs,
    restart_agents,
    until,
    until_healthy,
    until_settled,
)
from vagus_lab.harness import Lab, TcpStream, UdpStream

PAIR = ("pi1", "pi2")
# Seconds of traffic that may be lost on a busy machine when the controller takes over from the agents. bench/blackout
# measures the loss on an idle machine.
MAX_LOSS_S = 1.5


def until_kernels_use(lab: Lab, path: str) -> None:
    """Wait until every host's kernel routes use `path`, without asking the controller."""
    assert path in ("overlay", "backup")
    until(lambda: both_ends_use(lab, path, pairs(lab)), f"all kernels on {path}")  # type: ignore[arg-type]


def test_agents_fail_over_without_the_controller_which_moves_them_back_after_its_restart(lab: Lab) -> None:
    since = HistorySince(lab)
    names = {pair_name(*item) for item in pairs(lab)}
    with TcpStream(lab, *PAIR) as tcp, UdpStream(lab, *PAIR, interval_s=0.02) as udp:
        lab.kill_controller()
        lab.cut("overlay")
        until_kernels_use(lab, "backup")
        until(lambda: udp.arrivals()[-1].arrived > time.monotonic() - 0.2, "the UDP stream continues")
        orphaned_at = time.monotonic()

        lab.start_controller()
        until_settled(lab, "backup")
        assert since.moves() == {("adopt", name) for name in names}
        for entry in since.ledger("adopt"):
            assert any(wording.ADOPTED in line for line in (entry["reason"], *entry["evidence"]))
            assert entry["outcome"].startswith(wording.MOVE_DONE)
        for item in pairs(lab):
            assert pair(lab, *item)["origin"] == "reflex"

        lab.restore("overlay")
        until_settled(lab, "overlay")
        assert since.moves() == {(action, name) for action in ("adopt", "failback") for name in names}
        failed_back = time.monotonic()
        until(
            lambda: tcp.receipts()[-1].sent > failed_back and udp.arrivals()[-1].sent > failed_back,
            "the streams continue",
        )
        assert tcp.connections() == 1
        assert udp.lost_s(orphaned_at) < MAX_LOSS_S


def test_agents_with_reflex_set_to_off_wait_for_the_controller_to_fail_over(lab: Lab) -> None:
    restart_agents(lab, settings={"reflex": "off"})
    try:
        until_healthy(lab)
        since = HistorySince(lab)
        lab.kill_controller()
        lab.cut("overlay")
        assert_holds(
            lambda: both_ends_use(lab, "overlay", pairs(lab)),
            2 * ORPHANED_AFTER_S,
            "an agent moved with its reflex off",
        )
        lab.start_controller()
        until_settled(lab, "backup")
        assert {action for action, _ in since.moves()} == {"failover"}
    finally:
        lab.restore("overlay")
        until_settled(lab, "overlay")
        restart_agents(lab)


def test_agents_fail_over_while_the_broker_is_down(lab: Lab) -> None:
    since = HistorySince(lab)
    lab.kill_broker()
    lab.cut("overlay")
    until_kernels_use(lab, "backup")
    lab.start_broker()
    until_settled(lab, "backup")
    # The controller kept running, so it either adopted the agents' move or, if it heard of the dead overlay first,
    # ordered the failover itself.
    assert {action for action, _ in since.moves()} <= {"adopt", "failover"}

    def reporters() -> set[str]:
        # An agent reports one of two reasons for its move. A pair with traffic detects the cut at once, and moves with
        # the controller's advance permission. An idle pair may detect the cut later, and then moves because the
        # controller is unreachable. Accept both reasons.
        return {
            item["source"]
            for reason in (wording.PERMITTED, wording.ORPHANED)
            for item in since.events("reflex", reason)
        }

    until(
        lambda: reporters() == {"vps", "pi1", "pi2"},
        lambda: f"the agents' own moves are reported, so far only by {reporters()}",
    )
    lab.restore("overlay")
    until_settled(lab, "overlay")


def test_agents_fail_over_with_the_controllers_advance_permission_while_the_broker_hangs(lab: Lab) -> None:
    since, broker = HistorySince(lab), lab.process("vps", "mosquitto")
    with TcpStream(lab, *PAIR) as tcp:
        broker.freeze()
        try:
            lab.cut("overlay", *PAIR)
            until(lambda: both_ends_use(lab, "backup", [PAIR]), "the pair moves")
        finally:
            broker.thaw()
        until_settled(lab, "backup", [PAIR])
        assert tcp.connections() == 1
    until(lambda: {item["source"] for item in since.events("reflex")} >= set(PAIR), "both ends report their move")
    assert since.events("reflex", wording.PERMITTED)
    lab.restore("overlay")
    until_settled(lab, "overlay")


def test_pair_without_controller_returns_to_overlay_when_backup_dies(lab: Lab) -> None:
    lab.kill_controller()
    lab.cut("overlay", *PAIR)
    until(lambda: both_ends_use(lab, "backup", [PAIR]), "the reflex moves the pair")
    lab.restore("overlay", *PAIR)
    lab.cut("backup", *PAIR)
    until(lambda: both_ends_use(lab, "overlay", [PAIR]), "the pair returns to the working path")
    lab.restore("backup", *PAIR)
    lab.start_controller()


def test_agents_with_reflex_set_to_always_fail_over_despite_a_pause(lab: Lab) -> None:
    restart_agents(lab, settings={"reflex": "always"})
    try:
        until_healthy(lab)
        since = HistorySince(lab)
        body = {"scope": "fleet", "reason": "hands off", "for_s": 600}
        pause = lab.api("/api/v1/pauses", method="POST", body=body)
        lab.cut("overlay", *PAIR)
        until(lambda: both_ends_use(lab, "backup", [PAIR]), lambda: f"the reflex moves the pair: {describe_state(lab)}")
        assert not since.moves()
        until(lambda: since.events("reflex", "set to always"), "the agents report the reflex move")
        lab.api(f"/api/v1/pauses/{pause['id']}", method="DELETE")
        until_settled(lab, "backup", [PAIR])
        assert {subject for _, subject in since.moves()} == {pair_name(*PAIR)}
    finally:
        lab.restore("overlay")
        until_settled(lab, "overlay")
        restart_agents(lab)

"""Three members of etcd over the fleet's links: their quorum, and what moves for its sake."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import wording
from lab.fleet_helpers import (
    FOUR_WITH_ETCD,
    Since,
    fleet,
    pair_name,
    restart_agents,
    running,
    until,
    until_settled,
    until_well,
    verdict,
)
from lab.harness import Lab

PAIR = ("pi1", "pi2")


@pytest.fixture(scope="module")
def shared() -> Iterator[Lab]:
    """A VPS with broker and controller, three Pis with etcd: a test that breaks something mends it."""
    # As shipped, members leave a relay after 10 s in any case (the last test), which may come before quorum is lost.
    with running(FOUR_WITH_ETCD, etcd=True, controller={"failover": {"quality": {"members": "recommend"}}}) as lab:
        yield lab


def test_quorum_at_risk_lost_and_healthy_again_and_a_relayed_pair_of_members_moves_when_it_is_lost(lab: Lab) -> None:
    def quorum(found: str, because: str = "") -> None:
        until(
            lambda: (one := fleet(lab)["quorum"]["verdict"])["state"] == found and because in one["reason"],
            lambda: f"quorum {found}, {because}: {fleet(lab)['quorum']}",
        )

    quorum("healthy")
    since = Since(lab)
    lab.degrade(*PAIR, delay_s=0.02, jitter_s=0.005)
    until(lambda: verdict(lab, *PAIR, "overlay")["state"] == "relayed", "pi1--pi2 is relayed")
    try:
        lab.process("pi3", "etcd").kill()
        quorum(
            "at-risk", "pi3"
        )  # perhaps another one first: with its leader, every member loses its reads for a second
        assert not since.moves()
        lab.process("pi2", "etcd").freeze()
        quorum("lost", "2 must agree")
        until_settled(lab, "backup", [PAIR])
        assert {subject for _, subject in since.moves()} == {pair_name(*PAIR)}
        assert "no quorum" in since.ledger("failover")[0]["reason"]
        lab.process("pi2", "etcd").thaw()
        quorum("at-risk")
    finally:
        lab.process("pi2", "etcd").thaw()
        lab.restart_etcd("pi3")
    quorum("healthy")


def test_a_relayed_overlay_between_members_is_left_before_quorum_goes_and_gone_home_to_when_it_is_direct(
    lab: Lab,
) -> None:
    """The last of its fleet: the controller keeps these settings."""
    # A lost probe counts for a minute, in the agent's memory.
    restart_agents(lab, *PAIR)
    lab.kill_controller()
    lab.start_controller(settings={"failover": {"quality": {"members": "auto", "for_s": 5.0}}})
    until_well(lab)
    since = Since(lab)
    # Well above the backup, also where a busy machine makes that one jitter, and below what etcd's timers bear.
    lab.degrade(*PAIR, delay_s=0.035, jitter_s=0.005)
    until_settled(lab, "backup", [PAIR])
    reasons = [entry["reason"] for entry in since.ledger("failover", pair_name(*PAIR))]
    assert any("is relayed" in reason and wording.BETTER_PATH in reason for reason in reasons), since.ledger()
    lab.mend("overlay", *PAIR)
    restart_agents(lab, *PAIR)
    until_settled(lab, "overlay", [PAIR])
    assert ("failback", pair_name(*PAIR)) in since.moves()

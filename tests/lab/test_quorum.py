"""Tests how the controller judges etcd's quorum and moves traffic to protect it, with three real etcd members."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sim import model_fields
from support import wording
from vagus_lab.fleet import (
    FOUR_WITH_ETCD,
    HistorySince,
    LabMqttClient,
    ReceivedMessage,
    fleet,
    pair_name,
    restart_agents,
    running_fleet,
    until,
    until_healthy,
    until_settled,
    verdict,
)
from vagus_lab.harness import Lab
from vagus_protocol import topics
from vagus_protocol.codec import decode
from vagus_protocol.messages import Report

PAIR = ("pi1", "pi2")


@pytest.fixture(scope="module")
def shared() -> Iterator[Lab]:
    """Yield a VPS with broker and controller, and three Pis with etcd. Each test must repair what it breaks."""
    # By default, traffic between etcd members is moved off a relayed path after 10 s, even while quorum is intact (see
    # the last test). Turn that off, because the move could happen before a test has made etcd lose quorum.
    with running_fleet(
        FOUR_WITH_ETCD, etcd=True, controller={"failover": {"quality": {"members": "recommend"}}}
    ) as lab:
        yield lab


@pytest.fixture(scope="module")
def reports(shared: Lab) -> Iterator[list[ReceivedMessage]]:
    """Collect the agents' reports, from the first test that uses this fixture on."""
    with LabMqttClient(shared, "controller", f"{topics.ROOT}/+/nodes/+/report") as client:
        yield client.received


@pytest.mark.usefixtures("reports")
def test_pair_on_a_relayed_overlay_moves_to_the_backup_when_etcd_loses_quorum(lab: Lab) -> None:
    def until_quorum(state: str, reason_part: str = "") -> None:
        until(
            lambda: (current := fleet(lab)["quorum"]["verdict"])["state"] == state and reason_part in current["reason"],
            lambda: f"quorum {state}, {reason_part}: {fleet(lab)['quorum']}",
        )

    until_quorum("healthy")
    # Stop only followers. Killing the leader would cause an election, and a slow election is itself a loss of quorum.
    leader = until(lambda: fleet(lab)["quorum"]["leader"], "etcd has a leader")
    frozen, killed = (host.name for host in lab.with_role("etcd") if host.name != leader)
    relayed = (leader, frozen)
    since = HistorySince(lab)
    lab.degrade(*relayed, delay_s=0.02, jitter_s=0.005)
    until(lambda: verdict(lab, *relayed, "overlay")["state"] == "relayed", f"{pair_name(*relayed)} is relayed")
    try:
        lab.process(killed, "etcd").kill()
        until_quorum("at-risk", killed)
        assert not since.moves()
        lab.process(frozen, "etcd").freeze()
        until_quorum("lost", "needs 2 of its 3 members")
        until_settled(lab, "backup", [relayed])
        assert {subject for _, subject in since.moves()} == {pair_name(*relayed)}
        assert "etcd lost quorum" in since.ledger("failover")[0]["reason"]
        lab.process(frozen, "etcd").thaw()
        until_quorum("at-risk")
    finally:
        lab.process(frozen, "etcd").thaw()
        lab.restart_etcd(killed)
    until_quorum("healthy")


def test_modelled_agents_report_the_fields_of_a_real_agent(reports: list[ReceivedMessage]) -> None:
    """After the test above, the reports include those of a lost quorum."""

    def of_members() -> list[Report]:
        return [each for message in list(reports) if (each := decode(message.payload, Report)).etcd]

    assert model_fields.missing_fields(until(of_members, "a report of an etcd member")) == {}


def test_etcd_members_leave_a_relayed_overlay_and_return_once_it_is_direct_again(
    lab: Lab,
) -> None:
    """This test must run last in the module, because the controller keeps the changed settings."""
    # Restart the agents to clear their link statistics. A probe lost in an earlier test would otherwise make its link
    # look worse for a minute.
    restart_agents(lab, *PAIR)
    lab.kill_controller()
    lab.start_controller(settings={"failover": {"quality": {"members": "auto", "for_s": 5.0}}})
    until_healthy(lab)
    since = HistorySince(lab)
    # Make the overlay clearly slower than the backup, even on a busy machine, but not so slow that etcd times out.
    lab.degrade(*PAIR, delay_s=0.035, jitter_s=0.005)
    until_settled(lab, "backup", [PAIR])
    reasons = [entry["reason"] for entry in since.ledger("failover", pair_name(*PAIR))]
    assert any("relayed" in reason and wording.BETTER_PATH in reason for reason in reasons), since.ledger()
    lab.restore("overlay", *PAIR)
    restart_agents(lab, *PAIR)
    until_settled(lab, "overlay", [PAIR])
    assert ("failback", pair_name(*PAIR)) in since.moves()

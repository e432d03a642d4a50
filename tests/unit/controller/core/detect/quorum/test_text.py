"""Tests the texts that explain the state of etcd's quorum: the reason and the lines of evidence."""

from __future__ import annotations

import pytest

from vagus_controller.core.detect.quorum import text
from vagus_controller.core.detect.quorum.facts import (
    EtcdNote,
    EtcdTimers,
    Learner,
    MissingVoter,
    QuorumCauses,
    QuorumOutcome,
    Split,
    StarvedMember,
    Stranger,
    Tally,
    Voter,
    VoterStatus,
)
from vagus_protocol.messages import Etcd

READING = (Voter("a", "a", VoterStatus.READS), Voter("b", "b", VoterStatus.READS))
CHURNING = Tally(QuorumOutcome.CHURNING, 0, "a", (0.0, 20.0, 40.0))


def reason(tally: Tally, *voters: Voter, causes: QuorumCauses | None = None) -> str:
    return text.reason(tally, voters, causes or QuorumCauses(), (), finding_leads=False)


@pytest.mark.parametrize(
    ("status", "report", "expected"),
    [
        (VoterStatus.GONE, Etcd(answering=False, reason="connection refused"), "does not answer: connection refused"),
        (VoterStatus.VACANT, Etcd(answering=False, reason="frozen"), "does not answer: frozen"),
        (VoterStatus.UNASKED, Etcd(answering=False, reason="no library"), "cannot be queried: no library"),
        (VoterStatus.STALE, Etcd(answering=True, age_s=9.0), "its last response is 9.0 s old"),
        (VoterStatus.NODE_DOWN, None, "its node is unreachable"),
        (VoterStatus.NO_AGENT, None, "no agent of this fleet reports it"),
    ],
)
def test_evidence_describes_the_state_of_each_voting_etcd_member(
    status: VoterStatus, report: Etcd | None, expected: str
) -> None:
    voter = Voter("c", "c", status, report)
    assert text.evidence([voter], QuorumCauses(), EtcdTimers(0.1, 1.0), (), ()) == (f"c: {expected}",)


@pytest.mark.parametrize(
    ("note", "expected"),
    [
        (Stranger("c", None), "etcd on c is not a member of this cluster, and is ignored"),
        (Stranger("c", "c2"), "etcd on c belongs to another cluster (c2), with separate data"),
        (Split(2, "c", ("c",)), "split view: c follows c at term 2"),
        (Learner("d", None), "d is a learner without a vote, and does not answer"),
    ],
)
def test_note_about_an_etcd_member_includes_its_name(note: EtcdNote, expected: str) -> None:
    assert text.describe(note) == expected


def test_reason_mentions_an_election_when_etcd_has_no_leader() -> None:
    assert reason(Tally(QuorumOutcome.LEADERLESS, leaderless_s=2.0), Voter("a", "a", VoterStatus.NO_LEADER)) == (
        "etcd has had no leader for 2.0 s, so an election may be running. etcd on a sees no leader"
    )


def test_reason_names_the_member_that_has_not_reported_if_the_state_is_unknown() -> None:
    assert reason(Tally(QuorumOutcome.NONE_HEARD), Voter("austin", "austin", VoterStatus.AWAITED)) == (
        "etcd's state is unknown, because the agent on austin has not reported yet"
    )


def test_reason_lists_members_that_do_not_report() -> None:
    assert reason(Tally(QuorumOutcome.NO_MARGIN), *READING, Voter("c", "c", VoterStatus.AGENT_STOPPED)) == (
        "etcd has quorum with 2 of 3 members, and would lose it with one more failure. The agent on c is stopped"
    )


def test_reason_explains_why_a_member_cannot_be_queried() -> None:
    unasked = Voter("c", "c", VoterStatus.UNASKED, Etcd(answering=False, reason="no library"))
    assert reason(Tally(QuorumOutcome.MARGIN_UNKNOWN), *READING, unasked) == (
        "etcd has quorum with at least 2 of 3 members. etcd on c cannot be queried: no library"
    )


def test_reason_describes_a_member_as_frozen_if_its_last_response_is_old() -> None:
    stale = Voter("c", "c", VoterStatus.STALE)
    causes = QuorumCauses(missing=(MissingVoter(stale, (), (), None),))
    assert reason(Tally(QuorumOutcome.NO_MARGIN), *READING, stale, causes=causes).endswith(
        "etcd or the agent on c is frozen"
    )


def test_reason_for_frequent_elections_names_a_slow_disk_or_points_to_the_etcd_log() -> None:
    assert reason(CHURNING, *READING).endswith("do not explain it, so check etcd's log")
    causes = QuorumCauses(starved=(StarvedMember("b", "disk", 0.4, "mmcblk0"),))
    assert reason(CHURNING, *READING, causes=causes).endswith("On b, the disk mmcblk0 takes 400 ms per request")

"""Tests when an unanswered request is sent again."""

from __future__ import annotations

import pytest

from vagus_agent.failover.copies.plan import UNANSWERED_BURST, UnansweredRequest
from vagus_agent.failover.resend.waiting import WaitingRequests

SYN = UnansweredRequest("vps", "overlay", is_syn=True, age_s=0.1)


def moved(at):
    return WaitingRequests("backup", moved_at=at, peer_path="backup")


@pytest.mark.parametrize("first", ["path", "peer_path"])
def test_request_is_sent_once_when_both_ends_have_moved(first):
    waiting = WaitingRequests("overlay", peer_path="overlay")
    waiting.add(SYN, 10.0)
    assert waiting.pop_due(10.0) == []
    setattr(waiting, first, "backup")
    assert waiting.pop_due(10.1) == []
    waiting.path = waiting.peer_path = "backup"
    assert (waiting.pop_due(10.2), waiting.pop_due(10.3)) == ([SYN], [])


@pytest.mark.parametrize(("reported_at", "is_sent"), [(10.05, True), (11.0, False)])
def test_request_on_the_old_path_is_sent_again_only_if_it_is_older_than_the_move(reported_at, is_sent):
    waiting = moved(at=10.0)
    waiting.add(SYN, reported_at)
    assert waiting.pop_due(reported_at) == [SYN] * is_sent


def test_request_that_its_program_has_repeated_is_dropped():
    waiting, query = moved(at=13.0), SYN._replace(is_syn=False)
    waiting.add(SYN, 10.0)
    waiting.add(query, 10.0)
    assert waiting.pop_due(13.0) == [query]


def test_only_the_latest_requests_are_kept():
    waiting, requests = moved(at=10.0), [SYN._replace(data=bytes([number])) for number in range(100)]
    for request in requests:
        waiting.add(request, 10.0)
    assert waiting.pop_due(10.0) == requests[-UNANSWERED_BURST:]

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from vagus_agent.uplink.backlog import Backlog
from vagus_protocol.messages import Event, EventKind, Link, LinkState


def event(seq: int, age_s: float = 0.0) -> Event:
    return Event(v=1, node="n", session="s", seq=seq, kind=EventKind.LINK, text="t", age_s=age_s)


def send_all(backlog: Backlog, now: float, first_number: int = 1) -> list[int]:
    """Send every event that the backlog allows to be sent now, and return the events' sequence numbers."""
    seqs: list[int] = []
    while (next_event := backlog.peek(now)) is not None:
        backlog.mark_sent(first_number + len(seqs))
        seqs.append(next_event.seq)
    return seqs


def test_queued_event_is_sent_with_its_age() -> None:
    backlog = Backlog(limit=10)
    backlog.add(100.0, event(1))
    backlog.add(103.5, event(2, age_s=1.0))
    first = backlog.peek(104.0)
    assert first is not None
    assert (first.seq, first.age_s) == (1, 4.0)
    backlog.mark_sent(7)
    second = backlog.peek(104.0)
    assert second is not None
    assert (second.seq, second.age_s) == (2, 1.5)


def test_link_event_is_superseded_only_by_a_newer_link_event_about_the_same_peer() -> None:
    backlog = Backlog(limit=10)
    for seq, peer in enumerate("aba"):
        link = Link(peer=peer, path="overlay", state=LinkState.DOWN, since_s=0.0)
        backlog.add(0.0, replace(event(seq), peer=peer, links=(link,)))
        send_all(backlog, 0.0, seq)
    backlog.add(0.0, replace(event(3), kind=EventKind.REFLEX, peer="b"))
    backlog.requeue()
    for seq, superseded in enumerate([True, False, False, False]):
        assert backlog.peek(1.0).superseded is superseded
        backlog.mark_sent(seq)


def test_full_backlog_drops_and_counts_the_oldest_events() -> None:
    backlog = Backlog(limit=3)
    for seq in range(5):
        backlog.add(0.0, event(seq))
    assert backlog.dropped == 2
    assert send_all(backlog, 0.0) == [2, 3, 4]


def test_backlog_limits_the_number_of_unacknowledged_events_in_flight() -> None:
    backlog = Backlog(limit=100, window=2)
    for seq in range(4):
        backlog.add(0.0, event(seq))
    assert send_all(backlog, 0.0) == [0, 1]
    backlog.mark_acked(1)
    backlog.mark_acked(999)
    assert send_all(backlog, 0.0, first_number=3) == [2]
    assert len(backlog) == 3


def test_resent_events_keep_their_order_and_include_the_wait_in_their_age() -> None:
    backlog = Backlog(limit=100, window=3)
    for seq in range(4):
        backlog.add(10.0, event(seq))
    assert send_all(backlog, 10.0) == [0, 1, 2]
    backlog.mark_acked(2)
    backlog.requeue()
    resent = backlog.peek(15.0)
    assert resent is not None
    assert resent.age_s == 5.0
    assert send_all(backlog, 15.0) == [0, 2, 3]


@given(st.lists(st.sampled_from(["add", "send", "ack", "lose"]), max_size=200), st.integers(1, 8), st.integers(1, 4))
def test_every_event_is_acknowledged_queued_or_counted_as_dropped(steps: list[str], limit: int, window: int) -> None:
    backlog, added, confirmed, number, in_flight = Backlog(limit, window), 0, 0, 0, list[int]()
    for step in steps:
        if step == "add":
            backlog.add(float(added), event(added))
            added += 1
        elif step == "send" and backlog.peek(float(added)) is not None:
            number += 1
            backlog.mark_sent(number)
            in_flight.append(number)
        elif step == "ack" and in_flight:
            backlog.mark_acked(in_flight.pop(0))
            confirmed += 1
        elif step == "lose":
            backlog.requeue()
            in_flight.clear()
        assert confirmed + len(backlog) + backlog.dropped == added
        assert len(backlog) <= limit + window

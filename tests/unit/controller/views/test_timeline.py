"""Tests how events and ledger entries are grouped into timeline entries, and how the timeline is paged."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from support import wording
from vagus_controller.history.timeline import read_timeline
from vagus_controller.models.records import IncidentView, LedgerEntry, Severity
from vagus_controller.models.views import EventEntry, HistoryQuery, TimelineEntry
from vagus_controller.views.timeline import build_timeline

MOVED = "traffic moved to the backup because the overlay went down"


class History:
    """An in-memory `HistoryReader`. Rows must be added oldest first."""

    def __init__(self) -> None:
        self.event_rows: list[EventEntry] = []
        self.ledger_rows: list[LedgerEntry] = []

    def event(self, at: float, source: str, kind: str, subject: str, text: str, severity: str = "info") -> None:
        number = len(self.event_rows) + 1
        self.event_rows.append(
            EventEntry(
                id=number, at=at, source=source, kind=kind, subject=subject, text=text, severity=Severity(severity)
            )
        )

    def decision(self, at: float, action: str, subject: str, reason: str, who: str = "vagus") -> None:
        number = len(self.ledger_rows) + 1
        self.ledger_rows.append(
            LedgerEntry(
                id=number, at=at, who=who, action=action, subject=subject, reason=reason, evidence=(), outcome=""
            )
        )

    def failover(self, at: float, pair: str, action: str = "failover", result: str = MOVED) -> None:
        for node in pair.split("--"):
            self.event(at, node, "link", f"{pair}/overlay", "overlay to x is down: 5 of 5 burst probes lost")
            self.event(at, node, "reflex", pair, "reflex", "warning")
            self.event(at, node, "steering", pair, "traffic to x now uses the backup")
        self.decision(at, action, pair, "the overlay went down")
        self.event(at, "controller", "failover", pair, result)
        self.event(at, "controller", "link", f"{pair}/overlay", "down: neither end gets replies", "critical")

    def timeline(self) -> list[TimelineEntry]:
        return build_timeline(self.event_rows, self.ledger_rows, {"berlin"})

    def events(self, wanted: HistoryQuery) -> list[EventEntry]:
        return list(filter(wanted.matches, reversed(self.event_rows)))[: wanted.limit]

    def ledger(self, wanted: HistoryQuery) -> list[LedgerEntry]:
        return list(filter(wanted.matches, reversed(self.ledger_rows)))[: wanted.limit]

    def incidents(self, wanted: HistoryQuery) -> list[IncidentView]:
        return []

    def incident(self, incident_id: int) -> IncidentView | None:
        return None


def test_one_failover_is_one_entry_with_all_its_rows() -> None:
    history = History()
    history.failover(100, "berlin--tokyo")
    (entry,) = history.timeline()
    assert (entry.title, entry.subject, entry.kind) == ("berlin ↔ tokyo", "berlin--tokyo", "failover")
    assert entry.text == f"Traffic moved to the backup because the overlay {wording.WENT_DOWN}."
    assert (len(entry.events), len(entry.ledger)) == (8, 1)


def test_failover_is_not_dated_by_an_earlier_recovery_of_the_other_path() -> None:
    history = History()
    history.event(91, "controller", "link", "berlin--tokyo/backup", "up", "ok")
    history.failover(100, "berlin--tokyo")
    assert [(entry.at, entry.kind) for entry in history.timeline()] == [(100, "failover"), (91, "link")]


def test_pairs_that_move_together_share_an_entry() -> None:
    history = History()
    for number in range(17):
        history.failover(100 + number / 10, f"pi{number}--tokyo", "adopt" if number % 2 else "failover")
    (entry,) = history.timeline()
    assert (entry.title, entry.subject, len(entry.pairs)) == ("tokyo ↔ 17 peers", "tokyo", 17)


def test_a_pair_with_another_result_keeps_its_own_entry() -> None:
    history = History()
    history.failover(100, "a--b")
    history.failover(101, "a--c", result="the move to the backup was rolled back")
    history.failover(102, "c--d")
    assert [entry.pairs for entry in history.timeline()] == [("a--c",), ("a--b", "c--d")]


def test_a_quick_recovery_and_a_second_move_are_not_hidden_in_the_failover() -> None:
    history = History()
    history.failover(100, "a--b")
    history.event(103, "controller", "link", "a--b/overlay", "up: both ends see it up", "ok")
    history.failover(120, "a--b")
    history.decision(121, "failback", "a--b", "done", who="ann")
    assert [(entry.kind, entry.who) for entry in history.timeline()] == [
        ("failback", "ann"),
        ("failover", ""),
        ("link", ""),
        ("failover", ""),
    ]


def test_a_later_diagnosis_of_the_same_outage_is_part_of_the_failover() -> None:
    history = History()
    history.failover(100, "a--b")
    history.event(115, "controller", "link", "a--b/overlay", "direct-but-dead: neither end gets replies", "critical")
    assert [entry.kind for entry in history.timeline()] == ["failover"]


def test_a_recovery_that_one_end_sees_first_is_not_shown_as_a_new_outage() -> None:
    history = History()
    history.failover(100, "a--b")
    history.event(200, "controller", "link", "a--b/overlay", "one-way: a gets no replies", "critical")
    history.event(201, "controller", "link", "a--b/overlay", "up: both ends see it up", "ok")
    assert [entry.text for entry in history.timeline()[:-1]] == ["The overlay is up."]


@pytest.mark.parametrize(
    ("row", "text"),
    [
        (
            ("controller", "link", "a--b/backup", "direct-but-dead: neither end gets replies", "critical"),
            "The backup is down. Neither end gets replies.",
        ),
        (("controller", "link", "a--b/backup", "future-state: a reason", "critical"), "Future-state: a reason."),
        (("controller", "quorum", "home", "lost: etcd has lost quorum", "critical"), "etcd has lost quorum."),
        (("a", "link", "a--b/overlay", "5 replies in a row", "ok"), "The overlay is up."),
        (("a", "reflex", "a--b", "b → backup: overlay is down", "warning"), "a moved the traffic on its own."),
        (
            ("controller", "liveness", "a", "node down: no peer reaches it", "critical"),
            "a is unreachable. No peer reaches it.",
        ),
        (
            ("controller", "leadership", "vps", "epoch 1", "info"),
            "Controller vps is active, and makes the failover decisions.",
        ),
        (("controller", "leadership", "vps", "epoch 2", "warning"), "Controller vps is on standby."),
    ],
)
def test_entries_show_neither_known_state_codes_nor_probe_internals(
    row: tuple[str, str, str, str, str], text: str
) -> None:
    history = History()
    history.event(100, *row)
    assert [entry.text for entry in history.timeline()] == [text]


def test_an_entry_names_every_path_that_changed() -> None:
    history = History()
    for path in ("overlay", "backup"):
        history.event(100, "a", "link", f"a--b/{path}", "5 replies in a row", "ok")
        history.event(200, "controller", "link", f"a--b/{path}", f"the {path} is down", "critical")
    texts = [entry.text for entry in history.timeline()]
    assert texts == ["The backup is down. The overlay is down.", "The backup and the overlay are up."]


def test_paths_that_fail_for_the_same_reason_are_described_once() -> None:
    history = History()
    for path in ("overlay", "backup"):
        history.event(100, "controller", "link", f"a--b/{path}", "down: a gets no replies from b", "critical")
    assert [entry.text for entry in history.timeline()] == [
        "The backup and the overlay are down. a gets no replies from b."
    ]


def test_a_recovery_of_direct_and_relayed_pairs_is_one_sentence() -> None:
    history = History()
    history.event(100, "controller", "link", "a--b/overlay", "relayed: it works through a DERP relay", "ok")
    history.event(100, "controller", "link", "a--c/overlay", "up: both ends see it up", "ok")
    assert [entry.text for entry in history.timeline()] == ["The overlay is up."]


def test_losing_and_regaining_the_broker_are_one_entry_each() -> None:
    history = History()
    history.event(98, "controller", "liveness", "a", "a is late")
    history.event(100, "controller", "session", "vps", "lost the broker", "critical")
    history.event(100, "controller", "controller", "vps", "not connected", "critical")
    for node in "ab":
        history.event(110, "controller", "liveness", node, "not reporting", "unknown")
    history.event(110, "controller", "link", "a--b/overlay", "unknown", "unknown")
    history.event(200, "controller", "session", "vps", "connected")
    history.event(201, "controller", "liveness", "a", "a reports on time", "ok")
    history.event(210, "controller", "liveness", "b", "b is unreachable", "critical")
    entries = [(entry.text, len(entry.events)) for entry in history.timeline()]
    assert entries == [("b is unreachable.", 1), ("Connected.", 2), ("Lost the broker.", 6)]


def test_a_new_broker_session_is_one_entry() -> None:
    history = History()
    history.event(100, "controller", "session", "vps", "connected to the broker: session with mqtt")
    history.event(100, "controller", "session", "vps", "connected: session with mqtt")
    assert [entry.text for entry in history.timeline()] == ["Connected to the broker: session with mqtt."]


def test_node_names_keep_their_case() -> None:
    history = History()
    history.event(100, "controller", "quorum", "fleet", "berlin's member is slow")
    history.event(101, "controller", "quorum", "fleet", "etcd has quorum")
    history.event(102, "controller", "quorum", "fleet", "healthy: all members answer")
    texts = [entry.text for entry in history.timeline()]
    assert texts == ["All members answer.", "etcd has quorum.", "berlin's member is slow."]


@given(st.lists(st.tuples(st.sampled_from([0, 0.5, 8, 60]), st.sampled_from(["a--b", "a--c", "a"])), max_size=20))
def test_every_row_is_in_exactly_one_entry(steps: list[tuple[float, str]]) -> None:
    history, at = History(), 0.0
    for wait, subject in steps:
        at += wait
        history.failover(at, subject)
    entries = history.timeline()
    assert sorted((row for entry in entries for row in entry.events), key=lambda row: row.id) == history.event_rows
    assert sorted((row for entry in entries for row in entry.ledger), key=lambda row: row.id) == history.ledger_rows
    assert len({entry.key for entry in entries}) == len(entries)


def test_pages_cover_a_history_that_is_too_long_to_read_at_once() -> None:
    history = History()
    for number in range(500):
        history.failover(number * 15.0, "a--b")
    pages = [read_timeline(history, HistoryQuery(400), ())]
    while pages[-1].has_more and len(pages) < 5:
        pages.append(read_timeline(history, HistoryQuery(400, until=pages[-1].entries[-1].at), ()))
    assert len(pages) == 2
    assert [entry for page in pages for entry in page.entries] == history.timeline()

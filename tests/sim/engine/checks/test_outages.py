"""Tests that a check's outages and uptime come from its spans, and agree with its incident and its events."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from sim.engine.service_harness import ServiceFleet
from support.checks_under_test import CheckParts
from vagus_controller.core.fleet.line import LineTest
from vagus_controller.history.availability import Availability
from vagus_controller.history.saved_uptime import SavedUptime
from vagus_controller.models.records import Severity
from vagus_controller.models.service_checks import CheckDetailView, StoredCheck
from vagus_controller.models.views import EventEntry
from vagus_lab.offline.store import SimStore
from vagus_protocol.messages import CheckFailure


class Wiki:
    """One check, on a controller that samples, saves and restores it as the daemon does."""

    def __init__(self, folder: Path, target: str = "http://192.168.1.20/") -> None:
        self.fleet = ServiceFleet({"Wiki": target})
        self.events: list[EventEntry] = []
        self.clock_ahead_s = 0.0
        self._folder = folder
        self._disk: Any = SimStore()
        self.fleet.outbox.event = self.record_event
        self._start()
        asyncio.run(self.parts.store.commit(lambda: {"Wiki": StoredCheck(target=target, node="a", pinned=False)}))
        self.run(100)

    def _start(self) -> None:
        self.parts = CheckParts(self._folder, self.fleet.engine, lambda: self.fleet.now, lambda: self.at)
        self._saved = SavedUptime(self._disk, Availability(), self.parts.uptime)
        self._saved.restore(pytest.fail)

    @property
    def at(self) -> float:
        return self.fleet.wall + self.clock_ahead_s

    def record_event(self, source: str, kind: str, subject: str, text: str, severity: Severity = Severity.INFO) -> None:
        if kind == "check":
            fields = {"source": source, "kind": kind, "subject": subject, "text": text, "severity": severity}
            self.events.insert(0, EventEntry(id=len(self.events), at=self.at, **fields))

    def run(self, seconds: int, failure: CheckFailure | None = None) -> None:
        self.fleet.failures = {"Wiki": failure} if failure else {}
        for _ in range(seconds // 10):
            self.fleet.wait(10)
            self.parts.listing.tick()
            self._saved.tick(self.fleet.now)
            self._disk.flush()

    def fail(self, seconds: int) -> None:
        self.run(seconds, CheckFailure.REFUSED)

    def restart(self, gap_s: int, *, is_crash: bool = False) -> None:
        if not is_crash:
            self._saved.save_all(self.fleet.now)
            self._disk.flush()
        self.fleet.restart()
        self.fleet.now += gap_s
        self._start()

    @property
    def page(self) -> CheckDetailView:
        [view] = self.parts.listing.with_history("24h", shows_targets=False)
        return self.parts.listing.detail(view, self.events)


@pytest.fixture
def wiki(tmp_path: Path) -> Wiki:
    return Wiki(tmp_path)


@pytest.mark.parametrize(("target", "skew_s"), [("http://192.168.1.20/", 0), ("http://192.168.1.3/", 10)])
def test_outage_and_incident_have_the_same_start_and_length(tmp_path: Path, target: str, skew_s: int) -> None:
    """The second target is on another node, whose next report ends the incident."""
    wiki = Wiki(tmp_path, target)
    wiki.fail(400)
    number = wiki.page.incident
    wiki.run(200)
    incident = wiki.fleet.engine.incidents.tracker.find(number, wiki.fleet.now)
    [outage] = wiki.page.outages
    assert outage.at == pytest.approx(incident.at, abs=0.5)
    assert outage.lasted_s == pytest.approx(incident.duration_s, abs=0.5 + skew_s)
    assert outage.lasted_s == pytest.approx(sum(slot.down_s for slot in wiki.page.slots), abs=0.2)


@pytest.mark.parametrize("is_crash", [False, True])
def test_outage_before_and_after_a_restart_is_one_outage(wiki: Wiki, is_crash: bool) -> None:
    wiki.fail(300)
    [before] = wiki.page.outages
    for _ in range(2):
        wiki.restart(50, is_crash=is_crash)
        wiki.fail(100)
    assert [(each.at, each.ongoing) for each in wiki.page.outages] == [(before.at, True)]
    wiki.run(50)
    [outage] = wiki.page.outages
    assert (outage.at, outage.lasted_s) == (before.at, pytest.approx(600, abs=15))
    assert 100 <= outage.unseen_s <= (170 if is_crash else 130)
    assert sum(slot.down_s for slot in wiki.page.slots) == pytest.approx(outage.lasted_s - outage.unseen_s, abs=0.3)
    assert [each.severity for each in wiki.events] == [Severity.OK, Severity.WARNING]
    wiki.restart(50, is_crash=is_crash)
    wiki.run(50)
    assert wiki.page.outages == (outage,)


def test_outage_that_ends_in_the_gap_has_no_length_and_is_not_continued_by_the_next(wiki: Wiki) -> None:
    wiki.fail(200)
    wiki.restart(600)
    wiki.run(100)
    wiki.fail(50)
    new, old = wiki.page.outages
    assert (old.lasted_s, old.ongoing, old.down_s) == (None, False, pytest.approx(200, abs=15))
    assert (new.ongoing, new.unseen_s) == (True, 0)
    assert [each.severity for each in wiki.events] == [Severity.WARNING, Severity.OK, Severity.WARNING]


def test_outage_goes_on_while_a_stand_in_takes_over(wiki: Wiki) -> None:
    wiki.fail(200)
    wiki.fleet.switch_off("a")
    wiki.fail(300)
    [outage] = wiki.page.outages
    assert (wiki.page.node != "a", outage.ongoing, outage.unseen_s > 0) == (True, True, True)


def test_failure_of_the_own_line_is_no_outage_even_after_a_crash(tmp_path: Path) -> None:
    wiki = Wiki(tmp_path, "https://203.0.113.1/")
    wiki.run(60, CheckFailure.TIMEOUT)
    assert len(wiki.page.outages) == 1
    for _ in range(20):
        wiki.fleet.engine.fleet.line.on_test(LineTest(False, wiki.fleet.now, servers=2))
        wiki.run(10, CheckFailure.TIMEOUT)
    wiki.restart(0, is_crash=True)
    wiki.run(100)
    assert (wiki.page.outages, wiki.page.uptime) == ((), 1.0)


def test_outages_of_an_earlier_release_are_read_from_its_events(wiki: Wiki) -> None:
    for ago_s, text, severity in ((9000, "down", Severity.WARNING), (8900, "up again", Severity.OK)):
        wiki.clock_ahead_s = -ago_s
        wiki.record_event("controller", "check", "check:Wiki", f"Wiki is {text}", severity)
    wiki.clock_ahead_s = 0
    wiki.fail(50)
    assert [(each.ongoing, each.lasted_s) for each in wiki.page.outages] == [
        (True, pytest.approx(45, abs=6)),
        (False, 100),
    ]


def test_corrected_clock_moves_only_the_times_of_this_run(wiki: Wiki) -> None:
    wiki.fail(100)
    wiki.run(100)
    wiki.fail(200)
    ongoing, ended = wiki.page.outages
    # The machine was off for an hour, and boots with a time from before both outages.
    wiki.restart(3600)
    wiki.clock_ahead_s = -4100
    since = wiki.at
    wiki.fail(100)
    wiki.clock_ahead_s = 0
    wiki.parts.uptime.shift_time(4100, since)
    wiki.fail(100)
    wiki.run(50)
    outage, earlier = wiki.page.outages
    assert (outage.at, earlier) == (ongoing.at, ended)
    assert (outage.lasted_s, outage.unseen_s) == (pytest.approx(4000, abs=15), pytest.approx(3600, abs=15))

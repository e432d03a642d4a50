"""Tests the controller's timekeeping on a machine whose wall clock can jump at any moment."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from support import wording
from support.accounts_under_test import make_access
from support.seed_share import share
from vagus_controller.accounts.access import Identity
from vagus_controller.accounts.sessions import BrowserSession, SessionState, SessionStore
from vagus_controller.clock.timekeeper import Timekeeper, describe_change
from vagus_controller.core.clock import MIN_VALID_TIME, Clock
from vagus_controller.core.failover.windows import Windows
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.records import Severity
from vagus_controller.models.views import HistoryQuery
from vagus_lab.polling import until

HOUR, DAY = 3600.0, 86_400.0
YEAR = 365.25 * DAY
TRUE_TIME = 1_797_000_000.0  # December 2026


class FakeClocks:
    """A machine's clocks. `ahead` is the wall clock's error in seconds. The boot clock restarts at each boot."""

    def __init__(self) -> None:
        self.true_time = TRUE_TIME
        self.ahead = 0.0
        self.boot, self.booted = 0, TRUE_TIME - 100

    def __call__(self) -> tuple[float, float]:
        return self.true_time + self.ahead, self.true_time - self.booted

    def reboot(self, ahead: float = 0.0, off_s: float = 30.0) -> None:
        self.true_time += off_s
        self.ahead, self.boot, self.booted = ahead, self.boot + 1, self.true_time - 20


class TimekeeperHarness:
    """A minimal controller: only its database and its `Timekeeper`, which is polled every second."""

    def __init__(self, clocks: FakeClocks, file: Path) -> None:
        self.clocks = clocks
        self.store = HistoryStore(f"sqlite:///{file}", 90.0, 10_000)
        self.clock = Timekeeper(self.store, clocks, f"boot {clocks.boot}")
        self.store.clock = self.clock.expiry_time
        self.store.start()
        self.clock.start()
        self.messages: list[str] = []

    def run(self, duration_s: float, step_s: float = 1.0) -> None:
        end = self.clocks.true_time + duration_s
        while self.clocks.true_time < end:
            self.clocks.true_time += step_s
            result = self.clock.check()
            if result is None:
                continue
            change, move = result
            self.messages.append(describe_change(change, self.clock(), move))
            if move is not None:
                self.store.shift_times(move.rows, change.by_s, ())

    def write(self, text: str) -> None:
        self.store.record_event(
            at=self.clock(), source="x", kind="x", subject="pi-1", text=text, severity=Severity.INFO
        )

    def stop(self) -> None:
        self.clock.save()
        self.store.stop()


@pytest.fixture
def file(tmp_path: Path) -> Iterator[Path]:
    return tmp_path / "vagus.db"


def stored_times(file: Path) -> dict[str, float]:
    """Reopen the store and map each event's text to its stored time, newest first."""
    store = HistoryStore(f"sqlite:///{file}", 36500.0, 10_000)
    store.start()
    events = store.events(HistoryQuery(1000))
    store.stop()
    return {event.text: event.at for event in events}


@pytest.mark.slow
@pytest.mark.parametrize("ahead", [43 * YEAR, -56 * YEAR, 80 * YEAR, 3 * YEAR, 200 * DAY, 5 * HOUR, -2 * HOUR])
def test_booting_with_a_wrong_clock_deletes_no_history(file: Path, ahead: float) -> None:
    clocks = FakeClocks()
    harness = TimekeeperHarness(clocks, file)
    harness.write("before")
    harness.run(20)
    harness.stop()
    clocks.reboot(ahead)
    harness = TimekeeperHarness(clocks, file)
    started_at = clocks.true_time
    harness.write("meanwhile")
    harness.run(600)
    harness.store._prune_at = 0.0
    harness.write("later")
    harness.run(1)
    clocks.ahead = 0.0
    harness.run(10)
    harness.write("after")
    assert abs(harness.clock() - clocks.true_time) < 1
    harness.stop()
    times = stored_times(file)
    assert list(times) == ["after", "later", "meanwhile", "before"]
    assert times["before"] == TRUE_TIME
    assert abs(times["meanwhile"] - started_at) < 2
    assert abs(times["later"] - started_at - 600) < 2
    assert harness.messages[-1].startswith("this machine's clock ")
    assert f"{wording.TIMES_CORRECTED} 10 min were corrected" in harness.messages[-1]


def test_implausible_clock_jump_is_reported_and_ignored(file: Path) -> None:
    clocks = FakeClocks()
    harness = TimekeeperHarness(clocks, file)
    harness.run(20)
    clocks.ahead = 43 * YEAR
    harness.run(60)
    assert abs(harness.clock() - clocks.true_time) < 2
    clocks.ahead = 0.0
    harness.run(60)
    harness.stop()
    wrong, right = harness.messages
    assert "it shows 2069-12-11" in wrong
    assert "43 years ahead" in wrong
    assert right.startswith("this machine's clock is now correct: it was 43 years ahead")


def test_old_events_are_pruned_when_the_clock_is_correct(file: Path) -> None:
    clocks = FakeClocks()
    harness = TimekeeperHarness(clocks, file)
    harness.write("old")
    harness.run(91 * DAY, HOUR)
    harness.write("new")
    harness.stop()
    harness = TimekeeperHarness(clocks, file)
    harness.write("newest")
    harness.stop()
    assert list(stored_times(file)) == ["newest", "new"]


def test_long_power_off_does_not_expire_history_immediately(file: Path) -> None:
    """After 100 days without power, the controller cannot tell whether the clock is right or 100 days ahead."""
    clocks = FakeClocks()
    harness = TimekeeperHarness(clocks, file)
    harness.write("old")
    harness.run(20)
    harness.stop()
    clocks.reboot(off_s=100 * DAY)
    harness = TimekeeperHarness(clocks, file)
    harness.write("new")
    assert abs(harness.clock() - clocks.true_time) < 1
    assert harness.clock.expiry_time() < TRUE_TIME + DAY
    harness.stop()
    assert list(stored_times(file)) == ["new", "old"]
    harness.run(101 * DAY, HOUR)
    assert harness.clock.expiry_time() == pytest.approx(harness.clock(), abs=2)


def test_event_times_are_corrected_across_a_controller_restart(file: Path) -> None:
    clocks = FakeClocks()
    clocks.ahead = 5 * HOUR
    harness = TimekeeperHarness(clocks, file)
    harness.run(5)
    harness.write("first")
    started_at = clocks.true_time
    harness.stop()
    clocks.true_time += 3
    harness = TimekeeperHarness(clocks, file)
    harness.run(100)
    harness.write("second")
    clocks.ahead = 0.0
    harness.run(5)
    harness.stop()
    times = stored_times(file)
    assert abs(times["first"] - started_at) < 2
    assert abs(times["second"] - started_at - 103) < 2


def test_times_of_events_from_a_first_boot_in_1970_are_corrected(file: Path) -> None:
    clocks = FakeClocks()
    clocks.ahead = 20 - TRUE_TIME
    harness = TimekeeperHarness(clocks, file)
    harness.run(5)
    harness.write("first")
    assert not Windows.is_clock_set(harness.clock())
    clocks.ahead = 0.0
    harness.run(5)
    assert harness.clock.expiry_time() == pytest.approx(clocks.true_time, abs=1)
    harness.stop()
    assert abs(stored_times(file)["first"] - TRUE_TIME) < 10


def test_event_times_are_not_changed_if_the_clock_jumps_after_days_without_a_jump(file: Path) -> None:
    """A clock that was stable for days was right before the jump.

    Such a jump happens, for example, when a suspended virtual machine resumes.
    """
    clocks = FakeClocks()
    harness = TimekeeperHarness(clocks, file)
    harness.run(5)
    harness.write("first")
    harness.run(2 * DAY, 600.0)
    clocks.booted += HOUR
    clocks.true_time += HOUR
    harness.run(5)
    harness.stop()
    assert abs(stored_times(file)["first"] - TRUE_TIME) < 10
    assert harness.messages == [f"{wording.CLOCK_SET} forward by 1 h"]


def test_session_keeps_its_age_when_the_clock_is_set() -> None:
    sessions = SessionStore(HOUR, DAY, SessionState())
    sessions.add(
        "a", BrowserSession(user="a", origin="password", under="", role="viewer", made_at=TRUE_TIME, used_at=TRUE_TIME)
    )
    sessions.shift_times(43 * YEAR)
    assert sessions.find("a", TRUE_TIME + 43 * YEAR + HOUR / 2) is not None
    sessions.shift_times(-43 * YEAR)
    assert sessions.find("a", TRUE_TIME + HOUR * 2) is None


def test_token_created_with_wrong_clock_expires_at_the_right_time(tmp_path: Path) -> None:
    async def check() -> None:
        now = TRUE_TIME + 43 * YEAR
        access, _ = make_access(tmp_path, "a-token", clock=lambda: now)
        identity = Identity(name="operator", role="operator", origin="password", via="session", actor="operator")
        async with access.running():
            created, secret = await access.add_token(identity, "backup", "viewer", DAY)
            now = TRUE_TIME + 60
            access.on_clock_jump(-43 * YEAR, created.made_at)
            assert access._shift_task is not None
            await access._shift_task
            assert [token.expires_at for token, _ in access.tokens(identity)] == [TRUE_TIME + DAY]
            assert access.authenticate_token(secret, "x") is not None
            now = TRUE_TIME + 2 * DAY
            assert access.authenticate_token(secret, "x") is None

    asyncio.run(check())


@pytest.mark.parametrize("seed", share(range(40)))
def test_random_clock_jumps_never_make_history_expire_much_too_early(seed: int) -> None:
    """History may expire at most twice as fast as real time passes, and the time of day must be right in the end."""
    rng = random.Random(seed)
    clocks = FakeClocks()
    clock = Clock(*clocks(), "0")
    saved = clock.snapshot(0.0, ())
    for _ in range(200):
        event = rng.random()
        if event < 0.2:
            clocks.ahead = rng.choice([0.0, 43 * YEAR, -56 * YEAR, rng.uniform(-HOUR, 9 * YEAR), rng.uniform(-90, 90)])
        elif event < 0.3:
            saved = clock.snapshot(0.0, ())
            if rng.random() < 0.5:
                clocks.reboot(rng.choice([0.0, 43 * YEAR, -56 * YEAR, 9 * YEAR]), rng.uniform(1, 100))
            clock = Clock(*clocks(), str(clocks.boot), saved)
        clocks.true_time += rng.uniform(0.1, 300)
        clock.read(*clocks())
        elapsed_s = clocks.true_time - TRUE_TIME
        assert clock.aged <= TRUE_TIME + 2 * elapsed_s + 120
        assert clock.aged >= MIN_VALID_TIME
    clocks.ahead = 43 * YEAR
    clock.read(*clocks())
    clocks.ahead = 0.0
    clock.read(*clocks())
    assert abs(clocks()[1] + clock.offset - clocks.true_time) < 1


def test_future_event_times_written_by_an_older_release_are_repaired(file: Path) -> None:
    clocks = FakeClocks()
    store = HistoryStore(f"sqlite:///{file}", 36500.0, 10_000)
    store.start()
    written = [("right", 0.0), ("wrong", 43 * YEAR), ("wrong too", 43 * YEAR + 60), ("right again", 300.0)]
    for text, after in written:
        store.record_event(
            at=TRUE_TIME - DAY + after, source="x", kind="x", subject="x", text=text, severity=Severity.INFO
        )
    store.stop()
    harness = TimekeeperHarness(clocks, file)
    assert abs(harness.clock() - clocks.true_time) < 1
    harness.stop()
    started_at = TRUE_TIME - DAY
    assert stored_times(file) == {
        "right": started_at,
        "wrong": started_at,
        "wrong too": started_at + 60,
        "right again": started_at + 300,
    }


def test_existing_database_keeps_its_times_when_the_clock_is_behind(file: Path) -> None:
    """The controller opens an existing database on a Raspberry Pi that has just booted with its clock behind."""
    clocks = FakeClocks()
    store = HistoryStore(f"sqlite:///{file}", 36500.0, 10_000)
    store.start()
    store.record_event(at=TRUE_TIME - DAY, source="x", kind="x", subject="x", text="old", severity=Severity.INFO)
    store.stop()
    clocks.ahead = MIN_VALID_TIME + 200 * DAY - TRUE_TIME
    harness = TimekeeperHarness(clocks, file)
    harness.write("new")
    harness.run(60)
    clocks.ahead = 0.0
    harness.run(5)
    harness.stop()
    times = stored_times(file)
    assert times["old"] == TRUE_TIME - DAY
    assert abs(times["new"] - TRUE_TIME) < 2


def test_wrong_clock_deletes_no_history_when_the_database_starts_late(file: Path) -> None:
    """After a power cut, the database server may start later than a controller whose clock shows 2069."""
    clocks = FakeClocks()
    harness = TimekeeperHarness(clocks, file)
    harness.write("old")
    harness.run(5)
    harness.stop()
    clocks.reboot(43 * YEAR)
    away = file.with_name("away")
    file.rename(away)
    file.mkdir()
    harness = TimekeeperHarness(clocks, file)
    harness.write("new")
    harness.run(5)
    file.rmdir()
    away.rename(file)
    until(lambda: harness.store.is_open and not harness.store._events.waiting, "it opens")
    until(lambda: harness.store._prune_at > 0, "the first pruning")
    harness.run(5)
    assert harness.clock.expiry_time() < clocks.true_time + HOUR
    harness.stop()
    assert set(stored_times(file)) == {"old", "new"}


def test_timekeeper_uses_the_system_clock_by_default(file: Path) -> None:
    store = HistoryStore(f"sqlite:///{file}", 90.0, 1000)
    assert abs(Timekeeper(store)() - time.time()) < 1


def test_first_small_step_after_a_reboot_corrects_the_timestamps() -> None:
    saved = Clock(TRUE_TIME, 1000.0, "boot 1").snapshot(0.0, ())
    clock = Clock(TRUE_TIME + 20, 20.0, "boot 2", saved)
    assert clock.read(TRUE_TIME + 23, 21.0) is None
    assert clock.read(TRUE_TIME + 74, 22.0) == ("jumped", 50, 50, True)
    assert clock.read(TRUE_TIME + 125, 23.0) is None

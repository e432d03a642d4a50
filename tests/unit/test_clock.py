"""Tests the controller's timekeeping on a machine whose wall clock can jump at any moment."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import wording
from door import door
from share import share
from vagus_controller.accounts.access import Identity
from vagus_controller.accounts.sessions import Notes, Session, Sessions
from vagus_controller.clock.timekeeper import Timekeeper, words
from vagus_controller.core.clock import SET_SINCE, Clock
from vagus_controller.core.failover.windows import Windows
from vagus_controller.history.store import Store
from vagus_controller.models.records import Severity
from vagus_controller.models.views import Wanted
from vagus_lab.polling import until

HOUR, DAY = 3600.0, 86_400.0
YEAR = 365.25 * DAY
TRUE = 1_797_000_000.0  # December 2026


class Machine:
    """A machine's clocks. `ahead` is the wall clock's error in seconds. The boot clock restarts at each boot."""

    def __init__(self) -> None:
        self.true = TRUE
        self.ahead = 0.0
        self.boot, self.booted = 0, TRUE - 100

    def __call__(self) -> tuple[float, float]:
        return self.true + self.ahead, self.true - self.booted

    def reboot(self, ahead: float = 0.0, off_s: float = 30.0) -> None:
        self.true += off_s
        self.ahead, self.boot, self.booted = ahead, self.boot + 1, self.true - 20


class Life:
    """One run of a controller, reduced to its store and its `Timekeeper`, which is polled every second."""

    def __init__(self, machine: Machine, file: Path) -> None:
        self.machine = machine
        self.store = Store(f"sqlite:///{file}", 90.0, 10_000)
        self.clock = Timekeeper(self.store, machine, f"boot {machine.boot}")
        self.store.clock = self.clock.aged
        self.store.start()
        self.clock.start()
        self.told: list[str] = []

    def run(self, lasts_s: float, step_s: float = 1.0) -> None:
        until = self.machine.true + lasts_s
        while self.machine.true < until:
            self.machine.true += step_s
            found = self.clock.look()
            if found is None:
                continue
            change, move = found
            self.told.append(words(change, self.clock(), move))
            if move is not None:
                self.store.move(move.rows, change.by_s, ())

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


def kept(file: Path) -> dict[str, float]:
    """Reopen the store and map each event's text to its stored time, newest first."""
    store = Store(f"sqlite:///{file}", 36500.0, 10_000)
    store.start()
    found = store.events(Wanted(1000))
    store.stop()
    return {each.text: each.at for each in found}


@pytest.mark.parametrize("ahead", [43 * YEAR, -56 * YEAR, 80 * YEAR, 3 * YEAR, 200 * DAY, 5 * HOUR, -2 * HOUR])
def test_boot_with_wrong_clock_deletes_nothing_and_times_get_corrected(file: Path, ahead: float) -> None:
    machine = Machine()
    life = Life(machine, file)
    life.write("before")
    life.run(20)
    life.stop()
    machine.reboot(ahead)
    life = Life(machine, file)
    began = machine.true
    life.write("meanwhile")
    life.run(600)
    life.store._prune_at = 0.0
    life.write("later")
    life.run(1)
    machine.ahead = 0.0
    life.run(10)
    life.write("after")
    assert abs(life.clock() - machine.true) < 1
    life.stop()
    found = kept(file)
    assert list(found) == ["after", "later", "meanwhile", "before"]
    assert found["before"] == TRUE
    assert abs(found["meanwhile"] - began) < 2
    assert abs(found["later"] - began - 600) < 2
    assert life.told[-1].startswith("this machine's clock ")
    assert f"{wording.TIMES_CORRECTED} 10 min were corrected" in life.told[-1]


def test_implausible_clock_jump_is_reported_and_ignored(file: Path) -> None:
    machine = Machine()
    life = Life(machine, file)
    life.run(20)
    machine.ahead = 43 * YEAR
    life.run(60)
    assert abs(life.clock() - machine.true) < 2
    machine.ahead = 0.0
    life.run(60)
    life.stop()
    wrong, right = life.told
    assert "it shows 2069-12-11" in wrong
    assert "43 years ahead" in wrong
    assert right.startswith("this machine's clock is now correct: it was 43 years ahead")


def test_old_events_are_pruned_when_the_clock_is_correct(file: Path) -> None:
    machine = Machine()
    life = Life(machine, file)
    life.write("old")
    life.run(91 * DAY, HOUR)
    life.write("new")
    life.stop()
    life = Life(machine, file)
    life.write("newest")
    life.stop()
    assert list(kept(file)) == ["newest", "new"]


def test_long_power_off_does_not_expire_history_immediately(file: Path) -> None:
    """Being off for 100 days looks like a clock that is 100 days ahead, until the controller has run that long."""
    machine = Machine()
    life = Life(machine, file)
    life.write("old")
    life.run(20)
    life.stop()
    machine.reboot(off_s=100 * DAY)
    life = Life(machine, file)
    life.write("new")
    assert abs(life.clock() - machine.true) < 1
    assert life.clock.aged() < TRUE + DAY
    life.stop()
    assert list(kept(file)) == ["new", "old"]
    life.run(101 * DAY, HOUR)
    assert life.clock.aged() == pytest.approx(life.clock(), abs=2)


def test_event_times_are_corrected_across_a_controller_restart(file: Path) -> None:
    machine = Machine()
    machine.ahead = 5 * HOUR
    life = Life(machine, file)
    life.run(5)
    life.write("first")
    began = machine.true
    life.stop()
    machine.true += 3
    life = Life(machine, file)
    life.run(100)
    life.write("second")
    machine.ahead = 0.0
    life.run(5)
    life.stop()
    found = kept(file)
    assert abs(found["first"] - began) < 2
    assert abs(found["second"] - began - 103) < 2


def test_events_from_a_first_boot_in_1970_get_corrected(file: Path) -> None:
    machine = Machine()
    machine.ahead = 20 - TRUE
    life = Life(machine, file)
    life.run(5)
    life.write("first")
    assert not Windows.knows(life.clock())
    machine.ahead = 0.0
    life.run(5)
    assert life.clock.aged() == pytest.approx(machine.true, abs=1)
    life.stop()
    assert abs(kept(file)["first"] - TRUE) < 10


def test_events_from_a_long_stable_clock_keep_their_time_after_jump(file: Path) -> None:
    """Such a jump comes from a virtual machine that was suspended, or from an operator who sets the clock."""
    machine = Machine()
    life = Life(machine, file)
    life.run(5)
    life.write("first")
    life.run(2 * DAY, 600.0)
    machine.booted += HOUR
    machine.true += HOUR
    life.run(5)
    life.stop()
    assert abs(kept(file)["first"] - TRUE) < 10
    assert life.told == [f"{wording.CLOCK_SET} forward by 1 h"]


def test_session_keeps_its_age_when_the_clock_is_set() -> None:
    sessions = Sessions(HOUR, DAY, Notes())
    sessions.begin("a", Session(user="a", origin="password", under="", role="viewer", made_at=TRUE, used_at=TRUE))
    sessions.move(43 * YEAR)
    assert sessions.find("a", TRUE + 43 * YEAR + HOUR / 2) is not None
    sessions.move(-43 * YEAR)
    assert sessions.find("a", TRUE + HOUR * 2) is None


def test_token_created_with_wrong_clock_expires_at_the_right_time(tmp_path: Path) -> None:
    async def check() -> None:
        now = TRUE + 43 * YEAR
        access, _ = door(tmp_path, "a-token", clock=lambda: now)
        by = Identity(name="operator", role="operator", origin="password", via="session", who="operator")
        async with access.running():
            made, secret = await access.add_token(by, "backup", "viewer", DAY)
            now = TRUE + 60
            access.clock_moved(-43 * YEAR, made.made_at)
            assert access._moving is not None
            await access._moving
            assert [token.expires_at for token, _ in access.tokens(by)] == [TRUE + DAY]
            assert access.bearer(secret, "x") is not None
            now = TRUE + 2 * DAY
            assert access.bearer(secret, "x") is None

    asyncio.run(check())


@pytest.mark.parametrize("seed", share(range(40)))
def test_random_clock_jumps_never_make_retention_time_run_away(seed: int) -> None:
    """After any jumps, the time must be right once the machine's clock is, and old rows must not expire early."""
    rng = random.Random(seed)
    machine = Machine()
    clock = Clock(*machine(), "0")
    known = clock.known(0.0, ())
    for _ in range(200):
        event = rng.random()
        if event < 0.2:
            machine.ahead = rng.choice([0.0, 43 * YEAR, -56 * YEAR, rng.uniform(-HOUR, 9 * YEAR), rng.uniform(-90, 90)])
        elif event < 0.3:
            known = clock.known(0.0, ())
            if rng.random() < 0.5:
                machine.reboot(rng.choice([0.0, 43 * YEAR, -56 * YEAR, 9 * YEAR]), rng.uniform(1, 100))
            clock = Clock(*machine(), str(machine.boot), known)
        machine.true += rng.uniform(0.1, 300)
        clock.read(*machine())
        lived = machine.true - TRUE
        assert clock.aged <= TRUE + 2 * lived + 120
        assert clock.aged >= SET_SINCE
    machine.ahead = 43 * YEAR
    clock.read(*machine())
    machine.ahead = 0.0
    clock.read(*machine())
    assert abs(machine()[1] + clock.offset - machine.true) < 1


def test_future_event_times_written_by_an_older_release_are_repaired(file: Path) -> None:
    machine = Machine()
    store = Store(f"sqlite:///{file}", 36500.0, 10_000)
    store.start()
    written = [("right", 0.0), ("wrong", 43 * YEAR), ("wrong too", 43 * YEAR + 60), ("right again", 300.0)]
    for text, after in written:
        store.record_event(at=TRUE - DAY + after, source="x", kind="x", subject="x", text=text, severity=Severity.INFO)
    store.stop()
    life = Life(machine, file)
    assert abs(life.clock() - machine.true) < 1
    life.stop()
    began = TRUE - DAY
    assert kept(file) == {"right": began, "wrong": began, "wrong too": began + 60, "right again": began + 300}


def test_existing_database_keeps_its_times_when_the_clock_is_behind(file: Path) -> None:
    """This is the first start of this release on a Raspberry Pi, which boots at systemd's build date."""
    machine = Machine()
    store = Store(f"sqlite:///{file}", 36500.0, 10_000)
    store.start()
    store.record_event(at=TRUE - DAY, source="x", kind="x", subject="x", text="old", severity=Severity.INFO)
    store.stop()
    machine.ahead = SET_SINCE + 200 * DAY - TRUE
    life = Life(machine, file)
    life.write("new")
    life.run(60)
    machine.ahead = 0.0
    life.run(5)
    life.stop()
    found = kept(file)
    assert found["old"] == TRUE - DAY
    assert abs(found["new"] - TRUE) < 2


def test_database_that_opens_late_is_not_pruned_by_a_wrong_clock(file: Path) -> None:
    """After a power cut, the database server may start later than a controller whose clock shows 2069."""
    machine = Machine()
    life = Life(machine, file)
    life.write("old")
    life.run(5)
    life.stop()
    machine.reboot(43 * YEAR)
    away = file.with_name("away")
    file.rename(away)
    file.mkdir()
    life = Life(machine, file)
    life.write("new")
    life.run(5)
    file.rmdir()
    away.rename(file)
    until(lambda: life.store.is_open and not life.store._events.waiting, "it opens")
    until(lambda: life.store._prune_at > 0, "the first pruning")
    life.run(5)
    assert life.clock.aged() < machine.true + HOUR
    life.stop()
    assert set(kept(file)) == {"old", "new"}


def test_timekeeper_uses_the_system_clock_by_default(file: Path) -> None:
    store = Store(f"sqlite:///{file}", 90.0, 1000)
    assert abs(Timekeeper(store)() - time.time()) < 1

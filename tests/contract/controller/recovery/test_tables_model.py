"""Tests every table of the catalog as a model: nothing that was removed works again, and no later change is lost.

The model is the list of the owner's decisions, and the set of those that each controller has learned of. An entry
must exist if its controller knows of it and of no removal, and each value must be the latest that the controller knows.
"""

from __future__ import annotations

import asyncio
import errno
import os
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import pytest
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule, run_state_machine_as_test

from contract.controller.recovery.table_drivers import DRIVERS, Driver, Users
from contract.controller.recovery.table_host import TableHost
from vagus_controller.models.records import Refused
from vagus_controller.recovery import catalog
from vagus_controller.storage.state_file import SaveError
from vagus_runtime import durable

INDEX = st.integers(0, 3)


class Decision(NamedTuple):
    """An entry's new values, or None if it was removed. `number` gives the order in time."""

    number: int
    driver: Driver
    key: str
    values: tuple[tuple[str, object], ...] | None


class TwoControllers(RuleBasedStateMachine):
    """The owner works on `self.host`. The controllers hear each other only in `exchange` and `replay`."""

    def __init__(self, table: catalog.Table) -> None:
        super().__init__()
        self.table, self.drivers = table, [driver for driver in DRIVERS if driver.table is table]
        self.cleanup = ExitStack()
        self.run = self.cleanup.enter_context(asyncio.Runner()).run
        folder = Path(self.cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.number, self.refusing, started = 0, {}, time.time()
        self.host, self.other = (
            TableHost(folder / name, lambda: started + self.number) for name in ("first", "second")
        )
        self.known = {self.host: set(), self.other: set()}
        self.backups = {self.host: [], self.other: []}
        self.sent = {self.host: [], self.other: []}
        self._refuse_writes()
        for host in self.known:
            self.run(host.start())
        for driver in self.drivers:
            for known in self.known.values():
                known.update(self._decisions(driver, {}))
            self._decide(driver, lambda driver=driver: driver.add(self.host, self.number))
        self.exchange()
        self.back_up()

    def teardown(self) -> None:
        self.cleanup.close()

    def _refuse_writes(self) -> None:
        replacing = durable.replacing

        def unless_refused(path: Path, *rest: object):
            for host, code in self.refusing.items():
                if path.is_relative_to(host.state):
                    raise OSError(code, os.strerror(code))
            return replacing(path, *rest)

        self.cleanup.enter_context(patch.object(durable, "replacing", unless_refused))

    def _decisions(self, driver: Driver, before: dict) -> list[Decision]:
        after = driver.observe(self.host)
        removed = [Decision(self.number, driver, key, None) for key in before.keys() - after.keys()]
        changed = {key: tuple(values.items() - before.get(key, {}).items()) for key, values in after.items()}
        return removed + [Decision(self.number, driver, key, values) for key, values in changed.items() if values]

    def _decide(self, driver: Driver, act) -> bool:
        """Let the owner act, and return whether that changed anything."""
        self.number += 1
        before = driver.observe(self.host)
        try:
            self.run(act())
        except (Refused, SaveError):
            assert self.host in self.refusing or isinstance(driver, Users)
        self.known[self.host].update(decisions := self._decisions(driver, before))
        self.run(self.host.settle())
        return bool(decisions)

    def _pick(self, index: int) -> tuple[Driver, str] | None:
        entries = [(driver, key) for driver in self.drivers for key in self._expected(self.host, driver)]
        return entries[index % len(entries)] if entries else None

    def _expected(self, host: TableHost, driver: Driver) -> dict:
        decisions = sorted((each for each in self.known[host] if each.driver is driver), key=lambda each: each.number)
        removed, entries = {each.key for each in decisions if each.values is None}, {}
        for each in decisions:
            if each.key not in removed:
                entries.setdefault(each.key, {}).update(each.values)
        return entries

    def _stop(self) -> None:
        """Make room first, because a change that is only in memory cannot outlast a restart."""
        self.number += 1
        self.refusing.pop(self.host, None)
        self.run(self.host.settle())

    @rule(index=INDEX)
    def add(self, index: int) -> None:
        driver = self.drivers[index % len(self.drivers)]
        assert self._decide(driver, lambda: driver.add(self.host, self.number)) or self.host in self.refusing

    @rule(index=INDEX, field=INDEX)
    def change(self, index: int, field: int) -> None:
        if (picked := self._pick(index)) and (driver := picked[0]).fields:
            name = driver.fields[field % len(driver.fields)]
            self._decide(driver, lambda: driver.change(self.host, picked[1], name, self.number))

    @rule(index=INDEX)
    def remove(self, index: int) -> None:
        if picked := self._pick(index):
            driver, key = picked
            # The last operator, and the one from the password file, cannot be removed.
            is_protected = isinstance(driver, Users) and (
                key == "operator" or [user.name for user in self.host.access.users if user.role == "operator"] == [key]
            )
            assert self._decide(driver, lambda: driver.remove(self.host, key)) != is_protected

    @rule()
    def exchange(self) -> None:
        for sender, receiver in ((self.host, self.other), (self.other, self.host)):
            self.sent[sender].append((dict(sender.published), {*self.known[sender]}))
            self.run(receiver.receive(sender.published))
            self.known[receiver] |= self.known[sender]

    @rule(index=INDEX)
    def replay(self, index: int) -> None:
        messages, known = self.sent[self.other][index % len(self.sent[self.other])]
        self.run(self.host.receive(messages))
        self.known[self.host] |= known

    @rule()
    def take_over(self) -> None:
        self.host, self.other = self.other, self.host

    @rule(code=st.sampled_from([errno.ENOSPC, errno.EROFS]), is_standby=st.booleans())
    def fill_the_disk(self, code: int, is_standby: bool) -> None:
        self.refusing[self.other if is_standby else self.host] = code

    @rule()
    def restart(self) -> None:
        self._stop()
        self.run(self.host.start())

    @rule()
    def back_up(self) -> None:
        self._stop()
        self.backups[self.host].append((self.host.back_up(f"{self.number}.tar.gz"), {*self.known[self.host]}))

    @precondition(lambda self: self.backups[self.host])
    @rule(index=INDEX, is_lost=st.booleans())
    def restore(self, index: int, is_lost: bool) -> None:
        self._stop()
        file, known = self.backups[self.host][index % len(self.backups[self.host])]
        if is_lost:
            self.host.lose(self.table)
            self.known[self.host] = set()
        self.run(self.host.restore(file))
        self.known[self.host] |= known

    @invariant()
    def every_known_decision_is_in_effect(self) -> None:
        for host in self.known:
            for driver in self.drivers:
                assert driver.observe(host) == self._expected(host, driver), f"{driver} on {host.folder.name}"


@pytest.mark.slow
@pytest.mark.parametrize("table", catalog.TABLES, ids=lambda table: table.name)
def test_no_removal_is_undone_and_no_later_change_is_lost(table: catalog.Table) -> None:
    # Shrinking a failure would take minutes.
    search = settings(
        max_examples=15,
        stateful_step_count=20,
        deadline=None,
        phases=[Phase.generate],
        derandomize=False,
        database=None,
    )
    run_state_machine_as_test(lambda: TwoControllers(table), settings=search)

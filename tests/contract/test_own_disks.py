"""Tests the agent's state file and the controller's history on real disks that stop accepting writes."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Thread
from time import monotonic, sleep, time

import pytest

import wording
from contract.controller import TOKEN, Controller, events
from contract.disks import Card, Memory, Server
from vagus_agent.failover import saver
from vagus_agent.failover.saver import Saver
from vagus_agent.failover.state_file import State, StateFile
from vagus_controller.history import database
from vagus_controller.history.store import Store
from vagus_controller.models.records import Severity
from vagus_controller.models.views import Wanted
from vagus_lab.mosquitto import Mosquitto, Watcher
from vagus_lab.polling import PATIENCE_S, until

STATE = State(epoch=3, generation=7)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "disk"
    folder.mkdir()
    return folder


@pytest.fixture
def memory(folder: Path) -> Iterator[Memory]:
    disk = Memory(folder)
    yield disk
    disk.close()


@pytest.fixture
def card(folder: Path, tmp_path: Path) -> Iterator[Card]:
    disk = Card(folder, tmp_path / "image")
    yield disk
    disk.close()


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saver, "_LOOK_EVERY_S", 0.05)


def run(path: Path, story: Callable[[Saver, Callable[[str], None]], None]) -> None:
    """Run a `Saver` on `path` and call `story(saver, wait)` in a thread.

    `wait(cause)` blocks until the saver reports trouble with that cause, or no trouble if the cause is "".
    """

    async def main() -> None:
        subject = Saver(StateFile(str(path)), lambda: STATE)

        def wait(cause: str) -> None:
            end = monotonic() + PATIENCE_S
            while (found := subject.trouble(monotonic())) is not None or cause:
                if found is not None and found.cause == cause:
                    assert found.what == f"{path}/state.json"
                    return
                assert monotonic() < end, f"not {cause}: {found}"
                sleep(0.01)

        running = asyncio.ensure_future(subject.run())
        try:
            await asyncio.to_thread(story, subject, wait)
        finally:
            running.cancel()
            await subject.finish()

    asyncio.run(main())


def written(path: Path) -> int:
    return (path / "state.json").stat().st_mtime_ns


def until_written(path: Path) -> int:
    until((path / "state.json").exists)
    return written(path)


def test_saver_detects_read_only_disk_and_its_recovery(memory: Memory) -> None:
    def story(subject: Saver, wait: Callable[[str], None]) -> None:
        until_written(memory.path)
        wait("")
        memory.read_only(True)
        wait("EROFS")
        memory.read_only(False)
        wait("")

    run(memory.path, story)


def test_saver_detects_full_disk_and_saves_once_space_is_free(memory: Memory) -> None:
    memory.fill()

    def story(subject: Saver, wait: Callable[[str], None]) -> None:
        wait("ENOSPC")
        memory.empty()
        wait("")
        assert StateFile(str(memory.path)).load() == (STATE, "")

    run(memory.path, story)


def test_saver_detects_file_system_error_on_writable_mount(card: Card) -> None:
    def story(subject: Saver, wait: Callable[[str], None]) -> None:
        until_written(card.path)
        wait("")
        card.fail()
        wait("EROFS")

    run(card.path, story)


def test_hanging_disk_is_detected_and_does_not_block_shutdown(card: Card, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saver, "_PATIENCE_S", 0.3)
    monkeypatch.setattr(saver, "_LAST_S", 0.3)

    def story(subject: Saver, wait: Callable[[str], None]) -> None:
        until_written(card.path)
        wait("")
        card.hang(True)
        subject.save()
        wait("hangs")
        card.hang(False)
        wait("")
        card.hang(True)

    try:
        began = monotonic()
        run(card.path, story)
        assert monotonic() - began < PATIENCE_S
    finally:
        card.hang(False)


def test_agent_starts_without_state_if_disk_does_not_respond(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saver, "_START_S", 0.3)
    disk = Server(folder)
    try:
        state, trouble = asyncio.run(Saver(StateFile(str(disk.path)), lambda: STATE).load())
    finally:
        disk.close()
    assert state == State()
    assert ": the disk is not responding; starting without it" in trouble


def test_health_check_writes_nothing_to_a_healthy_disk(card: Card) -> None:
    looked = []

    def story(subject: Saver, wait: Callable[[str], None]) -> None:
        first = until_written(card.path)
        with pytest.MonkeyPatch.context() as patch:
            look = StateFile.is_doubtful
            patch.setattr(StateFile, "is_doubtful", lambda file: looked.append(look(file)) or looked[-1])
            until(lambda: len(looked) >= 3)
        assert written(card.path) == first

    run(card.path, story)
    assert not any(looked)


def test_history_continues_in_memory_while_disk_hangs(
    card: Card, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "_HANGS_S", 0.5)
    store = Store(f"sqlite:///{folder}/vagus.db", keep_days=1, keep_rows=1000)

    def problem_until(there: bool) -> str:
        until(lambda: (store.problem != "") is there, lambda: store.problem)
        return store.problem

    card.inside(store.start)
    card.hang(True)
    try:
        event = store.record_event(at=time(), source="a", kind="k", subject="s", text="t", severity=Severity.INFO)
        assert f"history is {wording.MEMORY_ONLY}: the disk is not responding" in problem_until(True)
        assert store.events(Wanted(10)) == [event]
    finally:
        card.hang(False)
    problem_until(False)
    store.stop()
    assert (card.path / "vagus.db").exists()


def test_controller_starts_even_if_its_disk_hangs(card: Card, folder: Path, tmp_path: Path) -> None:
    with Mosquitto() as broker, Watcher(broker.port) as watcher:
        controller = Controller(broker, tmp_path, folder)
        controller.write("")
        (card.path / "token").touch(0o600)
        (card.path / "token").write_text(TOKEN)
        card.hang(True)
        try:
            controller.start(enter=card.enter)
            watcher.wait_for(lambda seen: b'"online":true' in seen.payload, "controller", 60.0)
            assert f"{folder}: the disk is not responding; nobody can sign in until it recovers" in controller.log
        finally:
            card.hang(False)
        try:
            until(lambda: events(controller), lambda: controller.log, every_s=0.1)
        finally:
            controller.stop()
    assert (card.path / "vagus.db").exists()


def test_hanging_disk_blocks_only_a_limited_number_of_readers(
    card: Card, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "_HANGS_S", 0.5)
    store = Store(f"sqlite:///{folder}/vagus.db", keep_days=1, keep_rows=1000)
    card.inside(store.start)
    store.record_event(at=time(), source="a", kind="k", subject="s", text="t", severity=Severity.INFO)
    card.hang(True)
    readers = [Thread(target=store.events, args=[Wanted(10)], daemon=True) for _ in range(3 * database.READERS)]
    try:
        card.inside(lambda: [reader.start() for reader in readers])
        sleep(2.0)
        assert 0 < sum(reader.is_alive() for reader in readers) <= database.READERS
    finally:
        card.hang(False)
    for reader in readers:
        reader.join(PATIENCE_S)
    # The writer hung too, and the store reads nothing from disk until that thread has finished its turn.
    until(lambda: not store.problem, lambda: store.problem)
    assert len(card.inside(lambda: store.events(Wanted(10)))) == 1
    store.stop()


def test_disk_usage_is_found_among_many_pod_mounts(memory: Memory, folder: Path) -> None:
    pods = 'for pod in $(seq 150); do mkdir "$0/$pod"; mount -t tmpfs -o size=4k tmpfs "$0/$pod"; done'
    memory.run("sh", "-ec", f'{pods}; echo >"$0/150/full"', str(folder))
    probe = (
        "from vagus_agent.config import Report; from vagus_agent.collectors.system import SystemProbe;"
        f"print([disk.used for disk in SystemProbe(Report(mounts=('{folder}/150',))).read(0.0).disks])"
    )
    assert memory.run(sys.executable, "-c", probe) == "[1.0]"

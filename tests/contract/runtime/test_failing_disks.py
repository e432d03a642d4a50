"""Tests the agent's state file and the controller's history on real disks that stop accepting writes."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Thread
from time import monotonic, sleep, time

import pytest
import sqlalchemy as sa

from contract.controller_process import TOKEN, ControllerProcess, fetch_events
from contract.disks import HungNetworkDisk, SdCard, TmpfsDisk
from support import wording
from vagus_agent.links.assigned import saver
from vagus_agent.links.assigned.saver import StateSaver
from vagus_agent.links.assigned.state_file import SelectorState, StateFile
from vagus_controller.history import database
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.records import Severity
from vagus_controller.models.views import HistoryQuery
from vagus_lab.mosquitto import Mosquitto, MqttRecorder
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until

STATE = SelectorState(epoch=3, generation=7)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "disk"
    folder.mkdir()
    return folder


@pytest.fixture
def tmpfs(folder: Path) -> Iterator[TmpfsDisk]:
    disk = TmpfsDisk(folder)
    yield disk
    disk.close()


@pytest.fixture
def sd_card(folder: Path, tmp_path: Path) -> Iterator[SdCard]:
    disk = SdCard(folder, tmp_path / "image")
    yield disk
    disk.close()


@pytest.fixture(autouse=True)
def fast_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saver.periods, "DISK_CHECK_S", 0.05)


def run_saver(path: Path, scenario: Callable[[StateSaver, Callable[[str], None]], None]) -> None:
    """Run a `StateSaver` on `path` and call `scenario(saver, wait)` in a thread.

    `wait(cause)` blocks until the saver reports that it cannot write for that cause. `wait("")` blocks until it reports
    no problem.
    """

    async def main() -> None:
        state_saver = StateSaver(StateFile(str(path)), lambda: STATE)

        def wait(cause: str) -> None:
            deadline = monotonic() + DEFAULT_TIMEOUT_S
            while (trouble := state_saver.write_problem(monotonic())) is not None or cause:
                if trouble is not None and trouble.cause == cause:
                    assert trouble.what == f"{path}/state.json"
                    return
                assert monotonic() < deadline, f"not {cause}: {trouble}"
                sleep(0.01)

        task = asyncio.ensure_future(state_saver.run())
        try:
            await asyncio.to_thread(scenario, state_saver, wait)
        finally:
            task.cancel()
            await state_saver.finish()

    asyncio.run(main())


def state_mtime(path: Path) -> int:
    return (path / "state.json").stat().st_mtime_ns


def wait_until_written(path: Path) -> int:
    until((path / "state.json").exists)
    return state_mtime(path)


def test_agent_notices_when_its_disk_becomes_read_only_and_when_it_recovers(tmpfs: TmpfsDisk) -> None:
    def scenario(state_saver: StateSaver, wait: Callable[[str], None]) -> None:
        wait_until_written(tmpfs.path)
        wait("")
        tmpfs.set_read_only(True)
        wait("EROFS")
        tmpfs.set_read_only(False)
        wait("")

    run_saver(tmpfs.path, scenario)


def test_agent_saves_its_state_once_a_full_disk_has_space_again(tmpfs: TmpfsDisk) -> None:
    tmpfs.fill()

    def scenario(state_saver: StateSaver, wait: Callable[[str], None]) -> None:
        wait("ENOSPC")
        tmpfs.free_space()
        wait("")
        assert StateFile(str(tmpfs.path)).load() == (STATE, "")

    run_saver(tmpfs.path, scenario)


def test_agent_notices_when_a_file_system_error_makes_its_disk_reject_writes(sd_card: SdCard) -> None:
    def scenario(state_saver: StateSaver, wait: Callable[[str], None]) -> None:
        wait_until_written(sd_card.path)
        wait("")
        sd_card.fail()
        wait("EROFS")

    run_saver(sd_card.path, scenario)


def test_hanging_disk_is_detected_and_does_not_block_shutdown(sd_card: SdCard, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saver, "_HUNG_AFTER_S", 0.3)
    monkeypatch.setattr(saver, "_FINAL_SAVE_TIMEOUT_S", 0.3)

    def scenario(state_saver: StateSaver, wait: Callable[[str], None]) -> None:
        wait_until_written(sd_card.path)
        wait("")
        sd_card.set_frozen(True)
        state_saver.save()
        wait("hangs")
        sd_card.set_frozen(False)
        wait("")
        sd_card.set_frozen(True)

    try:
        started_at = monotonic()
        run_saver(sd_card.path, scenario)
        assert monotonic() - started_at < DEFAULT_TIMEOUT_S
    finally:
        sd_card.set_frozen(False)


def test_agent_starts_without_state_if_disk_does_not_respond(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saver, "_LOAD_TIMEOUT_S", 0.3)
    disk = HungNetworkDisk(folder)
    try:
        state, trouble = asyncio.run(StateSaver(StateFile(str(disk.path)), lambda: STATE).load())
    finally:
        disk.close()
    assert state == SelectorState()
    assert ": the disk is not responding; starting without it" in trouble


def test_health_check_writes_nothing_to_a_healthy_disk(sd_card: SdCard) -> None:
    checks = []

    def scenario(state_saver: StateSaver, wait: Callable[[str], None]) -> None:
        first = wait_until_written(sd_card.path)
        with pytest.MonkeyPatch.context() as patch:
            is_doubtful = StateFile.is_likely_unwritable
            patch.setattr(
                StateFile, "is_likely_unwritable", lambda file: checks.append(is_doubtful(file)) or checks[-1]
            )
            until(lambda: len(checks) >= 3)
        assert state_mtime(sd_card.path) == first

    run_saver(sd_card.path, scenario)
    assert not any(checks)


def test_periodic_write_test_leaves_the_folder_unchanged_but_restores_a_deleted_file(tmpfs, monkeypatch):
    monkeypatch.setattr(saver, "_TEST_WRITE_INTERVAL_S", 0.0)
    results, write_test = [], StateFile.passes_write_test
    monkeypatch.setattr(StateFile, "passes_write_test", lambda *args: results.append(write_test(*args)) or results[-1])

    def scenario(state_saver, wait):
        until(lambda: any(results))
        before, count = tmpfs.path.stat().st_mtime_ns, len(results)
        until(lambda: len(results) >= count + 3)
        assert tmpfs.path.stat().st_mtime_ns == before
        (tmpfs.path / "state.json").unlink()
        wait_until_written(tmpfs.path)
        tmpfs.fill()
        wait("ENOSPC")

    run_saver(tmpfs.path, scenario)


def test_history_continues_in_memory_while_disk_hangs(
    sd_card: SdCard, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "_HANG_TIMEOUT_S", 0.5)
    store = HistoryStore(f"sqlite:///{folder}/vagus.db", keep_days=1, keep_rows=1000)

    def wait_for_problem(present: bool) -> str:
        until(lambda: (store.problem != "") is present, lambda: store.problem)
        return store.problem

    sd_card.call_inside(store.start)
    sd_card.set_frozen(True)
    try:
        event = store.record_event(at=time(), source="a", kind="k", subject="s", text="t", severity=Severity.INFO)
        assert f"history is {wording.MEMORY_ONLY}: the disk is not responding" in wait_for_problem(True)
        assert store.events(HistoryQuery(10)) == [event]
    finally:
        sd_card.set_frozen(False)
    wait_for_problem(False)
    store.stop()
    assert (sd_card.path / "vagus.db").exists()


def test_controller_starts_even_if_its_disk_hangs(sd_card: SdCard, folder: Path, tmp_path: Path) -> None:
    with Mosquitto() as broker, MqttRecorder(broker.port) as watcher:
        controller = ControllerProcess(broker, tmp_path, folder)
        controller.write_settings("")
        (sd_card.path / "token").touch(0o600)
        (sd_card.path / "token").write_text(TOKEN)
        sd_card.set_frozen(True)
        try:
            controller.start(command_prefix=sd_card.command_prefix)
            watcher.wait_for(lambda message: b'"online":true' in message.payload, "controller", 60.0)
            assert f"{folder}: the disk is not responding; nobody can sign in until it recovers" in controller.log
        finally:
            sd_card.set_frozen(False)
        try:
            until(lambda: fetch_events(controller), lambda: controller.log, every_s=0.1)
        finally:
            controller.stop()
    assert (sd_card.path / "vagus.db").exists()


def test_only_a_limited_number_of_history_queries_wait_for_a_hanging_disk(
    sd_card: SdCard, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "_HANG_TIMEOUT_S", 0.5)
    store = HistoryStore(f"sqlite:///{folder}/vagus.db", keep_days=1, keep_rows=1000)
    sd_card.call_inside(store.start)
    # A frozen file system blocks only writes, and a query does not always write.
    sa.event.listen(store._database.engine, "engine_connect", lambda _connection: (sd_card.path / "touched").touch())
    sd_card.set_frozen(True)
    readers = [
        Thread(target=store.events, args=[HistoryQuery(10)], daemon=True) for _ in range(3 * database.MAX_READERS)
    ]
    try:
        sd_card.call_inside(lambda: [reader.start() for reader in readers])
        until(lambda: store.problem and sum(reader.is_alive() for reader in readers) <= database.MAX_READERS)
        assert any(reader.is_alive() for reader in readers)
        store.record_event(at=time(), source="a", kind="k", subject="s", text="t", severity=Severity.INFO)
    finally:
        sd_card.set_frozen(False)
    for reader in readers:
        reader.join(DEFAULT_TIMEOUT_S)
    until(lambda: not store.problem, lambda: store.problem)
    until(lambda: len(sd_card.call_inside(lambda: store.events(HistoryQuery(10)))) == 1)
    store.stop()


def test_disk_usage_is_measured_even_if_pods_have_added_many_mounts(tmpfs: TmpfsDisk, folder: Path) -> None:
    pods = 'for pod in $(seq 150); do mkdir "$0/$pod"; mount -t tmpfs -o size=4k tmpfs "$0/$pod"; done'
    tmpfs.run("sh", "-ec", f'{pods}; echo >"$0/150/full"', str(folder))
    probe = (
        "from vagus_agent.config import ReportConfig; from vagus_agent.collectors.system import SystemProbe;"
        f"print([disk.used for disk in SystemProbe(ReportConfig(mounts=('{folder}/150',))).read(0.0).disks[:1]])"
    )
    assert tmpfs.run(sys.executable, "-c", probe) == "[1.0]"

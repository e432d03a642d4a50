"""Tests the search for the busiest processes."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path

import pytest

from vagus_agent.collectors import top_processes
from vagus_agent.collectors.top_processes import ProcessSample, TopProcesses


class FakeProc:
    """A fake /proc. `cores` maps each PID to the cores that it uses, and `readers` has the reading threads."""

    def __init__(self, proc: Path, cores: dict[int, float]) -> None:
        self.proc = proc
        self.cores = cores
        self.now = 50.0
        self.readers: set[threading.Thread] = set()
        self.names: dict[int, str] = {}
        self.running: set[int] = set()
        self.started = dict.fromkeys(cores, 5)
        for pid in cores:
            (proc / str(pid)).mkdir()
        (proc / "self").mkdir()
        self.busiest = TopProcesses(str(proc), self.read_process)

    def read_process(self, pid: str) -> ProcessSample | None:
        self.readers.add(threading.current_thread())
        number = int(pid)
        if number not in self.cores:
            return None
        name = self.names.get(number, f"p{number}")
        return ProcessSample(name, self.started[number], self.cores[number] * self.now, 1 << 20, number in self.running)

    def run(self, steps: int) -> list[tuple[str, float]]:
        for _ in range(steps):
            self.now += 0.5
            self.busiest.observe(is_busy=True)
            self.busiest.scan(lambda: self.now)
        return [(process.name, round(process.cpu, 2)) for process in self.busiest.top]


def test_busiest_processes_are_known_after_two_scans(tmp_path: Path) -> None:
    proc = FakeProc(tmp_path, {1: 0.01, 2: 1.5, 3: 0.9, 4: 0.4, 5: 0.35, 6: 0.0} | dict.fromkeys(range(7, 600), 0.0))
    assert proc.run(1) == []
    assert proc.run(1) == [("p2", 1.5), ("p3", 0.9), ("p4", 0.4)]


def test_process_that_started_since_the_last_scan_counts(tmp_path: Path) -> None:
    proc = FakeProc(tmp_path, {1: 0.0, 2: 0.0})
    proc.run(1)
    # The new process has used 0.5 s of CPU time by the next scan.
    proc.started[2], proc.cores[2] = 99, 0.5 / 51
    assert proc.run(1) == [("p2", 1.0)]


def test_processes_with_the_same_name_are_summed(tmp_path: Path) -> None:
    proc = FakeProc(tmp_path, dict.fromkeys(range(1, 20), 0.1))
    proc.names = dict.fromkeys(range(1, 20), "worker")
    assert proc.run(4) == [("worker", 1.9)]
    assert proc.busiest.top[0].count == 19


def test_program_that_fills_the_run_queue_is_reported_although_it_gets_little_cpu(tmp_path: Path) -> None:
    proc = FakeProc(tmp_path, dict.fromkeys(range(1, 17), 0.01) | {20: 0.9, 21: 0.1})
    proc.names, proc.running = dict.fromkeys(range(1, 17), "worker"), set(proc.cores)
    assert proc.run(2) == [("worker", 0.16), ("p20", 0.9)]
    assert proc.busiest.top[0].running == 16


def test_reused_pid_counts_as_a_new_process(tmp_path: Path) -> None:
    proc = FakeProc(tmp_path, {1: 2.0, 2: 0.0})
    proc.run(2)
    proc.started[1] = 99
    proc.cores[1] = 0.0
    assert proc.run(2) == []


def test_scans_run_outside_the_event_loop_and_only_under_load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(top_processes, "_FIRST_PAUSE_S", 0.0)
    monkeypatch.setattr(top_processes, "_MIN_PAUSE_S", 0.0)
    proc = FakeProc(tmp_path, {1: 2.0})

    def observe(*samples: bool) -> set[asyncio.Task]:
        for is_busy in samples:
            proc.busiest.observe(is_busy=is_busy)
            proc.busiest.start_if_busy()
        return asyncio.all_tasks() - {asyncio.current_task()}

    async def scenario() -> None:
        assert not observe(False, True, False, True, False)
        [task] = observe(True, True, True, False, True)
        for _ in range(30_000):
            if proc.busiest.top:
                break
            proc.now += 1
            await asyncio.sleep(0.001)
        assert [process.name for process in proc.busiest.top] == ["p1"]
        observe(False, False)
        await task
        observe(True, True)
        assert proc.busiest.top == ()

    asyncio.run(scenario())
    assert threading.main_thread() not in proc.readers


@pytest.mark.parametrize("gone", [True, False])
def test_scan_tolerates_vanished_processes_and_missing_proc(tmp_path: Path, gone: bool) -> None:
    proc = FakeProc(tmp_path, {1: 2.0, 2: 2.0})
    proc.run(1)
    del proc.cores[2]
    assert proc.run(3) == [("p1", 2.0)]
    if gone:
        proc.busiest = TopProcesses(str(tmp_path / "nowhere"), proc.read_process)
        assert proc.run(3) == []

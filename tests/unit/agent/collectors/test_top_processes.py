"""Tests the search for the busiest processes, which scans a few processes per call."""

from __future__ import annotations

from pathlib import Path

import pytest

from vagus_agent.collectors.top_processes import BATCH_SIZE, ProcessSample, TopProcesses


class FakeProc:
    """A fake /proc. `cores` maps each PID to the cores that it uses, and `reads` counts the process reads."""

    def __init__(self, proc: Path, cores: dict[int, float]) -> None:
        self.proc = proc
        self.cores = cores
        self.now = 50.0
        self.reads = 0
        self.names: dict[int, str] = {}
        self.started = dict.fromkeys(cores, 5)
        for pid in cores:
            (proc / str(pid)).mkdir()
        (proc / "self").mkdir()
        self.busiest = TopProcesses(str(proc), self.read_process)

    def read_process(self, pid: str) -> ProcessSample | None:
        self.reads += 1
        number = int(pid)
        if number not in self.cores:
            return None
        name = self.names.get(number, f"p{number}")
        return ProcessSample(name, self.started[number], self.cores[number] * self.now, 1 << 20)

    def run(self, steps: int, busy: bool = True) -> list[tuple[str, float]]:
        for _ in range(steps):
            self.now += 0.5
            self.busiest.step(self.now, busy)
        return [(process.name, round(process.cpu, 2)) for process in self.busiest.top]


def test_busiest_processes_are_known_after_two_scans(tmp_path: Path) -> None:
    proc = FakeProc(tmp_path, {1: 0.01, 2: 1.5, 3: 0.9, 4: 0.4, 5: 0.35, 6: 0.0})
    assert proc.run(1) == []
    assert proc.run(2) == [("p2", 1.5), ("p3", 0.9), ("p4", 0.4)]


def test_each_call_reads_at_most_one_batch_of_processes(tmp_path: Path) -> None:
    proc = FakeProc(tmp_path, {pid: 1.0 if pid == 7 else 0.0 for pid in range(1, 3 * BATCH_SIZE)})
    before = 0
    for _ in range(8):
        proc.run(1)
        assert proc.reads - before <= BATCH_SIZE
        before = proc.reads
    assert proc.run(1) == [("p7", 1.0)]


def test_processes_with_the_same_name_are_summed(tmp_path: Path) -> None:
    proc = FakeProc(tmp_path, dict.fromkeys(range(1, 20), 0.1))
    proc.names = dict.fromkeys(range(1, 20), "worker")
    assert proc.run(4) == [("worker", 1.9)]
    assert proc.busiest.top[0].count == 19


def test_reused_pid_counts_as_a_new_process(tmp_path: Path) -> None:
    proc = FakeProc(tmp_path, {1: 2.0, 2: 0.0})
    proc.run(2)
    proc.started[1] = 99
    proc.cores[1] = 0.0
    assert proc.run(2) == []


def test_busiest_processes_are_forgotten_when_load_ends(tmp_path: Path) -> None:
    proc = FakeProc(tmp_path, {1: 2.0})
    assert proc.run(3) == [("p1", 2.0)]
    reads = proc.reads
    assert proc.run(5, busy=False) == []
    assert proc.reads == reads
    assert proc.run(1) == []


@pytest.mark.parametrize("gone", [True, False])
def test_scan_tolerates_vanished_processes_and_missing_proc(tmp_path: Path, gone: bool) -> None:
    proc = FakeProc(tmp_path, {1: 2.0, 2: 2.0})
    proc.run(1)
    del proc.cores[2]
    assert proc.run(3) == [("p1", 2.0)]
    if gone:
        proc.busiest = TopProcesses(str(tmp_path / "nowhere"), proc.read_process)
        assert proc.run(3) == []

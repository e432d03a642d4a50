"""Tests the search for the busiest processes, which scans a few processes per call."""

from __future__ import annotations

from pathlib import Path

import pytest

from vagus_agent.collectors.top_processes import AT_ONCE, Busiest, Look


class Machine:
    """A fake /proc. `cores` maps each PID to the cores that it uses, and `looked` counts the process reads."""

    def __init__(self, proc: Path, cores: dict[int, float]) -> None:
        self.proc = proc
        self.cores = cores
        self.now = 50.0
        self.looked = 0
        self.names: dict[int, str] = {}
        self.started = dict.fromkeys(cores, 5)
        for pid in cores:
            (proc / str(pid)).mkdir()
        (proc / "self").mkdir()
        self.busiest = Busiest(str(proc), self.look)

    def look(self, pid: str) -> Look | None:
        self.looked += 1
        number = int(pid)
        if number not in self.cores:
            return None
        name = self.names.get(number, f"p{number}")
        return Look(name, self.started[number], self.cores[number] * self.now, 1 << 20)

    def run(self, steps: int, busy: bool = True) -> list[tuple[str, float]]:
        for _ in range(steps):
            self.now += 0.5
            self.busiest.step(self.now, busy)
        return [(each.name, round(each.cpu, 2)) for each in self.busiest.found]


def test_busiest_processes_are_known_after_two_scans(tmp_path: Path) -> None:
    machine = Machine(tmp_path, {1: 0.01, 2: 1.5, 3: 0.9, 4: 0.4, 5: 0.35, 6: 0.0})
    assert machine.run(1) == []
    assert machine.run(2) == [("p2", 1.5), ("p3", 0.9), ("p4", 0.4)]


def test_each_step_reads_a_limited_number_of_processes(tmp_path: Path) -> None:
    machine = Machine(tmp_path, {pid: 1.0 if pid == 7 else 0.0 for pid in range(1, 3 * AT_ONCE)})
    before = 0
    for _ in range(8):
        machine.run(1)
        assert machine.looked - before <= AT_ONCE
        before = machine.looked
    assert machine.run(1) == [("p7", 1.0)]


def test_processes_with_the_same_name_are_summed(tmp_path: Path) -> None:
    machine = Machine(tmp_path, dict.fromkeys(range(1, 20), 0.1))
    machine.names = dict.fromkeys(range(1, 20), "worker")
    assert machine.run(4) == [("worker", 1.9)]
    assert machine.busiest.found[0].count == 19


def test_reused_pid_counts_as_a_new_process(tmp_path: Path) -> None:
    machine = Machine(tmp_path, {1: 2.0, 2: 0.0})
    machine.run(2)
    machine.started[1] = 99
    machine.cores[1] = 0.0
    assert machine.run(2) == []


def test_busiest_processes_are_forgotten_when_load_ends(tmp_path: Path) -> None:
    machine = Machine(tmp_path, {1: 2.0})
    assert machine.run(3) == [("p1", 2.0)]
    looked = machine.looked
    assert machine.run(5, busy=False) == []
    assert machine.looked == looked
    assert machine.run(1) == []


@pytest.mark.parametrize("gone", [True, False])
def test_scan_tolerates_vanished_processes_and_missing_proc(tmp_path: Path, gone: bool) -> None:
    machine = Machine(tmp_path, {1: 2.0, 2: 2.0})
    machine.run(1)
    del machine.cores[2]
    assert machine.run(3) == [("p1", 2.0)]
    if gone:
        machine.busiest = Busiest(str(tmp_path / "nowhere"), machine.look)
        assert machine.run(3) == []

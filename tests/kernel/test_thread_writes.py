"""Tests the disk writes of threads against the kernel's task statistics, on a real ext4 file system."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from contract.disks import SdCard
from vagus_agent.base.kernel import netlink
from vagus_agent.usage.writes import ThreadWrites

MIB = 1 << 20
# Runs each line of its input, and then prints an empty line.
_WRITER = """\
import os, sys, threading
def write(name):
    with open(name, "wb") as file:
        file.write(bytes(1 << 20))
for line in sys.stdin:
    exec(line)
    print(flush=True)
"""


class Writer:
    """A process that is the only member of the workload "app"."""

    def __init__(self, folder: Path) -> None:
        argv = [sys.executable, "-ISc", _WRITER]
        self.process = subprocess.Popen(argv, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.meter = ThreadWrites("/sys")

    def run(self, line: str) -> None:
        print(line, file=self.process.stdin, flush=True)
        assert self.process.stdout.readline() == "\n"

    def written_mib(self, span_s: float = 60.0, *, is_launcher: bool = False) -> float:
        pid = self.process.pid
        threads = map(int, os.listdir(f"/proc/{pid}/task")) if self.process.returncode is None else ()
        return round(self.meter.written({"app": threads}, [pid] * is_launcher, span_s)["app"] / MIB, 1)

    def close(self) -> None:
        self.meter.close()
        self.process.kill()
        self.process.communicate()


@pytest.fixture(scope="module")
def card(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdCard]:
    assert netlink.generic_family("TASKSTATS"), "this test needs a kernel with task statistics"
    with closing(SdCard(tmp_path_factory.mktemp("card"), tmp_path_factory.mktemp("image") / "card")) as card:
        yield card


@pytest.fixture
def writer(card: SdCard, tmp_path: Path) -> Iterator[Writer]:
    (card.path / tmp_path.name).mkdir()
    with closing(Writer(card.path / tmp_path.name)) as writer:
        writer.run("")
        assert writer.written_mib() == 0
        yield writer


def test_buffered_writes_count_once_and_deleted_ones_not_at_all(writer: Writer) -> None:
    writer.run("write('kept'); write('deleted'); os.unlink('deleted')")
    assert [writer.written_mib(), writer.written_mib()] == [1, 0]


def test_thread_and_grandchild_that_have_come_and_gone_count(writer: Writer) -> None:
    writer.run("thread = threading.Thread(target=write, args=['a']); thread.start(); thread.join()")
    writer.run("os.system('head -c 1M /dev/zero >b; true')")
    assert writer.written_mib() == 2


def test_children_of_a_launcher_do_not_count(writer: Writer) -> None:
    writer.run("os.system('head -c 1M /dev/zero >a')")
    assert writer.written_mib(is_launcher=True) == 0


def test_process_that_ends_counts_only_what_it_wrote_since_the_last_reading(writer: Writer) -> None:
    writer.run("write('a')")
    assert writer.written_mib() == 1
    writer.run("write('b')")
    writer.process.kill()
    writer.process.wait()
    assert writer.written_mib() == 1


def test_earlier_writes_of_an_old_process_do_not_count_when_it_is_first_seen(writer: Writer) -> None:
    writer.run("write('a')")
    writer.meter.close()
    assert writer.written_mib(span_s=0.001) == 0

"""Tests that one hanging system call does not keep the agent from collecting its other metrics.

The tests use a FIFO without a writer, which blocks on open like a network disk whose server is gone.
"""

import asyncio
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from vagus_agent.collectors.hang_guard import HangGuard
from vagus_lab.polling import until


@pytest.fixture
def fifo(tmp_path: Path) -> Path:
    os.mkfifo(tmp_path / "nas")
    return tmp_path / "nas"


def make_reader(guard: HangGuard, *files: Path) -> Callable[[], list[str | None]]:
    return lambda: [guard.call(file.name, file.read_text) for file in files]


def unblock(guard: HangGuard, fifo: Path, text: str) -> None:
    """Write to the FIFO, and wait until `guard` has noticed that the hanging call returned."""
    fifo.write_text(text)
    until(lambda: fifo.name not in guard.hanging)


def test_hanging_read_is_skipped_until_it_returns(tmp_path: Path, fifo: Path) -> None:
    (tmp_path / "one").write_text("1")
    (tmp_path / "two").write_text("2")

    async def scenario() -> None:
        guard = HangGuard(timeout_s=0.05)
        read = make_reader(guard, tmp_path / "one", fifo, tmp_path / "two")
        assert await guard.run(read) == ["1", None, "2"]
        assert list(guard.hanging) == ["nas"]
        # The FIFO must not be opened again while it hangs, because each attempt would leak a thread.
        assert await guard.run(read) == ["1", None, "2"]
        await asyncio.to_thread(unblock, guard, fifo, "late")
        writer = asyncio.ensure_future(asyncio.to_thread(fifo.write_text, "back"))
        assert await guard.run(read) == ["1", "back", "2"]
        await writer

    asyncio.run(scenario())


def test_several_hanging_reads_are_each_skipped(tmp_path: Path) -> None:
    files = [tmp_path / name for name in ("a", "b", "c")]
    for file in files[:2]:
        os.mkfifo(file)
    files[2].write_text("c")

    async def scenario() -> None:
        guard = HangGuard(timeout_s=0.05)
        assert await guard.run(make_reader(guard, *files)) == [None, None, "c"]
        assert set(guard.hanging) == {"a", "b"}
        for file in files[:2]:
            await asyncio.to_thread(unblock, guard, file, "")

    asyncio.run(scenario())


def test_slow_work_between_reads_does_not_count_as_hanging() -> None:
    async def scenario() -> None:
        guard, slow = HangGuard(timeout_s=0.01), asyncio.Event()
        loop = asyncio.get_running_loop()

        def work() -> str:
            asyncio.run_coroutine_threadsafe(slow.wait(), loop).result()
            return "done"

        loop.call_later(0.1, slow.set)
        assert await guard.run(work) == "done"
        assert not guard.hanging

    asyncio.run(scenario())


def test_error_in_a_read_is_raised_to_the_caller(tmp_path: Path) -> None:
    guard = HangGuard()
    with pytest.raises(FileNotFoundError):
        asyncio.run(guard.run(partial(guard.call, "file", (tmp_path / "file").read_text)))

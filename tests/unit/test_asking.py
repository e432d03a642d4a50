"""Tests that a hanging system call loses only its own result.

The tests use a FIFO without a writer, which blocks on open like a network disk whose server is gone.
"""

import asyncio
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from vagus_agent.collectors.hang_guard import Asker
from vagus_lab.polling import until


@pytest.fixture
def fifo(tmp_path: Path) -> Path:
    os.mkfifo(tmp_path / "nas")
    return tmp_path / "nas"


def questions(asker: Asker, *files: Path) -> Callable[[], list[str | None]]:
    return lambda: [asker.ask(file.name, file.read_text) for file in files]


def answer(asker: Asker, fifo: Path, text: str) -> None:
    """Write to the FIFO, and wait until `asker` has noticed that the hanging call returned."""
    fifo.write_text(text)
    until(lambda: fifo.name not in asker.hanging)


def test_hanging_read_is_skipped_until_it_returns(tmp_path: Path, fifo: Path) -> None:
    (tmp_path / "one").write_text("1")
    (tmp_path / "two").write_text("2")

    async def story() -> None:
        asker = Asker(patience_s=0.05)
        read = questions(asker, tmp_path / "one", fifo, tmp_path / "two")
        assert await asker.run(read) == ["1", None, "2"]
        assert list(asker.hanging) == ["nas"]
        # The FIFO must not be opened again while it hangs, because each attempt would leak a thread.
        assert await asker.run(read) == ["1", None, "2"]
        await asyncio.to_thread(answer, asker, fifo, "late")
        writer = asyncio.ensure_future(asyncio.to_thread(fifo.write_text, "back"))
        assert await asker.run(read) == ["1", "back", "2"]
        await writer

    asyncio.run(story())


def test_several_hanging_reads_are_each_skipped(tmp_path: Path) -> None:
    files = [tmp_path / name for name in ("a", "b", "c")]
    for file in files[:2]:
        os.mkfifo(file)
    files[2].write_text("c")

    async def story() -> None:
        asker = Asker(patience_s=0.05)
        assert await asker.run(questions(asker, *files)) == [None, None, "c"]
        assert set(asker.hanging) == {"a", "b"}
        for file in files[:2]:
            await asyncio.to_thread(answer, asker, file, "")

    asyncio.run(story())


def test_slow_work_between_reads_does_not_count_as_hanging() -> None:
    async def story() -> None:
        asker, slow = Asker(patience_s=0.01), asyncio.Event()
        loop = asyncio.get_running_loop()

        def work() -> str:
            asyncio.run_coroutine_threadsafe(slow.wait(), loop).result()
            return "done"

        loop.call_later(0.1, slow.set)
        assert await asker.run(work) == "done"
        assert not asker.hanging

    asyncio.run(story())


def test_error_in_a_read_is_raised_to_the_caller(tmp_path: Path) -> None:
    asker = Asker()
    with pytest.raises(FileNotFoundError):
        asyncio.run(asker.run(partial(asker.ask, "file", (tmp_path / "file").read_text)))

import asyncio
import threading

import pytest

from vagus_runtime import threads


def test_one_thread_serves_successive_calls_and_survives_their_errors() -> None:
    async def workers() -> set[threading.Thread]:
        first = await threads.run("test", threading.current_thread)
        with pytest.raises(ZeroDivisionError):
            await threads.run("test", lambda: 1 / 0)
        return {first, *[await threads.run("test", threading.current_thread) for _ in range(20)]}

    with threads.reusing():
        [worker] = asyncio.run(workers())
    worker.join(30)
    assert not worker.is_alive()


def test_hung_calls_do_not_block_other_calls() -> None:
    release = threading.Event()

    async def results() -> list[bool | None]:
        hung = [threads.run("test", lambda: release.wait(30)) for _ in range(20)]
        return await asyncio.gather(*hung, threads.run("test", release.set))

    with threads.reusing():
        assert asyncio.run(results()) == [True] * 20 + [None]


def test_result_that_arrives_after_cancellation_is_discarded() -> None:
    release = threading.Event()

    async def discarded() -> bool:
        late = asyncio.Queue()
        call = asyncio.create_task(threads.run("test", lambda: release.wait(30), discard=late.put_nowait))
        await asyncio.sleep(0)
        call.cancel()
        release.set()
        return await asyncio.wait_for(late.get(), 30)

    assert asyncio.run(discarded()) is True

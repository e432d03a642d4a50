"""Runs `vagus-controller` with the given arguments, and records its routes and the delays of its event loop.

Both files go into the folder of the settings file, which must be the last argument.
"""

from __future__ import annotations

import asyncio
import operator
import sys
import time
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final, NamedTuple, TextIO

from vagus_runtime import memory

_ROUTES_FILE: Final = "routes"
_DELAYS_FILE: Final = "delays"
# Seconds between the watcher's turns. A delay that is no longer than twice this time is not recorded.
_TURN_S: Final = 0.002


# Whether a callback of the event loop belongs to the web server.
_serves: Final = ContextVar("serves", default=False)


class Delay(NamedTuple):
    """The time between two turns of the event loop. Both CPU times leave out the loop's work that is not a read."""

    ended_at: float
    wall_s: float
    loop_s: float
    threads_s: float


def read_routes(folder: Path) -> list[str]:
    """Return the path of every route that answers GET."""
    return (folder / _ROUTES_FILE).read_text().splitlines()


def read_delays(folder: Path, since: float) -> list[Delay]:
    *lines, _unfinished = (folder / _DELAYS_FILE).read_text().split("\n")
    return [delay for line in lines if (delay := Delay(*map(float, line.split()))).ended_at >= since]


class Watcher:
    """`feed` is the stream's source of changes. The engine schedules its callbacks, but they count as reads."""

    def __init__(self, file: TextIO, feed: object) -> None:
        self._file, self._feed = file, feed
        self._other_work_s = 0.0

    def start(self) -> None:
        run = asyncio.Handle._run

        def run_and_count(handle: Any) -> None:
            is_read = handle._context.get(_serves) or getattr(handle._callback, "__self__", None) is self._feed
            started = time.thread_time()
            run(handle)
            self._other_work_s += 0.0 if is_read else time.thread_time() - started

        asyncio.Handle._run = run_and_count  # type: ignore[method-assign, assignment]
        _serves.set(True)
        asyncio.get_running_loop().call_soon(self._turn, None)

    def _turn(self, last: tuple[float, float, float] | None) -> None:
        """Run as a plain callback, as the reader of the broker's socket does. A task needs two turns to wake up."""
        now = time.monotonic(), time.thread_time() - self._other_work_s, time.process_time() - self._other_work_s
        if last is not None and now[0] - last[0] > 2 * _TURN_S:
            print(now[0], *map(operator.sub, now, last), file=self._file)
        asyncio.get_running_loop().call_later(_TURN_S, self._turn, now)


def main() -> int:
    with memory.importing():
        from litestar import Litestar

        from vagus_controller import __main__ as controller
        from vagus_controller import daemon
        from vagus_controller.api.app import serve
        from vagus_controller.config import HttpConfig

    async def serve_and_watch(app: Litestar, http: HttpConfig) -> None:
        folder = Path(sys.argv[-1]).parent
        paths = sorted({route.path_format for route in app.routes if "GET" in route.methods})
        (folder / _ROUTES_FILE).write_text("\n".join(paths))
        Watcher((folder / _DELAYS_FILE).open("w", buffering=1), app.state.changes).start()
        await serve(app, http)

    vars(daemon)["serve"] = serve_and_watch
    return controller.main()


if __name__ == "__main__":
    sys.exit(main())

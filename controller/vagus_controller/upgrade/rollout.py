"""Runs `vagusctl upgrade` for the web page or for returning nodes, and captures its output."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from vagus_controller.config import HttpConfig
from vagus_controller.models.records import Refused
from vagus_controller.models.upgrades import RolloutView

_VAGUSCTL: Final = (sys.executable, "-I", "-X", "utf8", "-c", "from vagus_controller.ctl import main; main()")
_MAX_LINES: Final = 200


class RolloutProcess:
    """Runs one `vagusctl upgrade` process at a time. `record(who, action, subject, reason)` writes to the audit log."""

    def __init__(self, http: HttpConfig, record: Callable[[str, str, str, str], object] = lambda *_: None) -> None:
        self._command = (*_VAGUSCTL, "--url", http.local_url, "--token-file", http.token_file, "upgrade")
        self._record = record
        self._lines: deque[str] = deque(maxlen=_MAX_LINES)
        self._task: asyncio.Task[int] | None = None
        self._process: asyncio.subprocess.Process | None = None
        self.is_catching_up = False

    @property
    def is_running(self) -> bool:
        return self._task is not None and not self._task.done()

    def view(self) -> RolloutView | None:
        if self._task is None:
            return None
        lines = tuple(self._lines)
        if not self._task.done():
            return RolloutView(state="running", lines=lines)
        return RolloutView(state="failed" if self._task.result() else "done", lines=lines)

    def start(self, who: str, *, rollback: bool, force: str) -> None:
        """Start a rollout or a rollback. Raises `Refused` if one is already running."""
        if self.is_running:
            raise Refused("a rollout is running: wait until it ends, or stop it")
        self._record(who, "upgrade", "fleet", f"started a {'rollback' if rollback else 'rollout'}")
        self._lines.clear()
        self.is_catching_up = False
        self._task = asyncio.create_task(self._run(*["--rollback"] * rollback, f"--force={force}"))

    def catch_up(self, nodes: Sequence[str]) -> None:
        """Upgrade nodes that missed the rollout. The output continues that of the rollout."""
        self.is_catching_up = True
        self._task = asyncio.create_task(self._run("--", *nodes))

    def stop(self) -> None:
        """Interrupt the running rollout with SIGINT, like Ctrl-C."""
        if self._process is not None:
            with suppress(ProcessLookupError):
                self._process.send_signal(signal.SIGINT)

    async def _run(self, *options: str) -> int:
        pipes = asyncio.subprocess
        try:
            process = self._process = await asyncio.create_subprocess_exec(
                *self._command, *options, stdin=pipes.DEVNULL, stdout=pipes.PIPE, stderr=pipes.STDOUT, limit=1 << 22
            )
        except (OSError, ValueError) as error:
            self._lines.append(f"vagusctl does not start: {error}")
            return 1
        try:
            assert process.stdout is not None
            async for line in process.stdout:
                self._lines.append(line.decode(errors="replace").rstrip())
            return await process.wait()
        finally:
            self.stop()
            self._process = None

"""Runs `vagusctl upgrade` for the web page or for returning nodes, and captures its output."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from vagus_controller.config import HttpConfig
from vagus_controller.models.records import Refused
from vagus_controller.models.upgrades import RolloutView
from vagus_protocol.tolerance import from_later_json

_VAGUSCTL: Final = (sys.executable, "-I", "-X", "utf8", "-c", "from vagus_controller.ctl import main; main()")
_MAX_LINES: Final = 200
# After a restart, the nodes need this many seconds to report again. Until then, the fleet does not count as healthy.
_RESUME_DELAY_S: Final = 35.0
# The limit keeps a rollout that crashes the controller from doing so forever.
MAX_RESUMES: Final = 5


class _SavedRollout(msgspec.Struct):
    """A rollout that has not ended. `version` is the controller's release at its start."""

    version: str
    rollback: bool
    force: str
    resumes: int = 0


class RolloutProcess:
    """Runs one `vagusctl upgrade` process at a time.

    `record(who, action, subject, reason)` writes to the audit log. `save` stores what `resume` needs after a restart.
    """

    def __init__(
        self,
        http: HttpConfig,
        record: Callable[[str, str, str, str], object] = lambda *_: None,
        version: str = "",
        save: Callable[[bytes], None] = lambda _: None,
    ) -> None:
        self._command = (*_VAGUSCTL, "--url", http.local_url, "--token-file", http.token_file, "upgrade")
        self._record = record
        self._version = version
        self._save = save
        self._lines: deque[str] = deque(maxlen=_MAX_LINES)
        self._task: asyncio.Task[int] | None = None
        self._process: asyncio.subprocess.Process | None = None
        self.is_catching_up = False

    @property
    def is_running(self) -> bool:
        return self._task is not None and not self._task.done()

    def view(self) -> RolloutView | None:
        lines = tuple(self._lines)
        if self.is_running:
            return RolloutView(state="running", lines=lines)
        if self._task is None and not lines:
            return None
        has_failed = self._task is None or self._task.cancelled() or self._task.result()
        return RolloutView(state="failed" if has_failed else "done", lines=lines)

    def start(self, who: str, *, rollback: bool, force: str) -> None:
        """Start a rollout or a rollback. Raises `Refused` if one is already running."""
        if self.is_running:
            raise Refused("a rollout is running: wait until it ends, or stop it")
        self._record(who, "upgrade", "fleet", f"started a {'rollback' if rollback else 'rollout'}")
        self._lines.clear()
        self._launch(_SavedRollout(self._version, rollback, force), 0.0)

    def resume(self, saved: bytes | None) -> None:
        """Continue a rollout that the controller's restart has interrupted, unless its release has changed."""
        try:
            rollout = from_later_json(saved or b"", _SavedRollout)
        except msgspec.MsgspecError:
            return
        if rollout.version != self._version:
            self._save(b"")
        elif rollout.resumes >= MAX_RESUMES:
            self._save(b"")
            self._lines.append("The controller keeps restarting, so the rollout has stopped. Start it again.")
        else:
            self._lines.append("The controller has restarted. The rollout continues when the nodes have reconnected.")
            rollout.resumes += 1
            self._launch(rollout, _RESUME_DELAY_S)

    def _launch(self, rollout: _SavedRollout, delay_s: float) -> None:
        self._save(msgspec.json.encode(rollout))
        self.is_catching_up = False
        self._task = asyncio.create_task(self._run_saved(rollout, delay_s))

    def catch_up(self, nodes: Sequence[str]) -> None:
        """Upgrade nodes that missed the rollout. The output continues that of the rollout."""
        self.is_catching_up = True
        self._task = asyncio.create_task(self._run("--", *nodes))

    def stop(self) -> None:
        """End the rollout for good."""
        self._save(b"")
        if self._process is None:
            self.suspend()
        self._interrupt()

    def suspend(self) -> None:
        """Interrupt the rollout, because the controller is shutting down."""
        if self._task is not None:
            self._task.cancel()

    def _interrupt(self) -> None:
        """Send SIGINT, like Ctrl-C."""
        if self._process is not None:
            with suppress(ProcessLookupError):
                self._process.send_signal(signal.SIGINT)

    async def _run_saved(self, rollout: _SavedRollout, delay_s: float) -> int:
        await asyncio.sleep(delay_s)
        code = await self._run(*(["--rollback"] if rollout.rollback else []), f"--force={rollout.force}")
        # systemd stops a unit by sending SIGTERM to all of its processes, so the command may end before `suspend`.
        if code != -signal.SIGTERM:
            self._save(b"")
        return code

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
            self._interrupt()
            self._process = None

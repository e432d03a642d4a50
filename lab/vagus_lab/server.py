"""Base class for server processes that tests start, freeze and kill."""

from __future__ import annotations

import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any


class ServerProcess:
    """A server subprocess whose output goes to the file `log`."""

    def __init__(self, log: Path) -> None:
        self._log = log
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        return self._live_process.pid

    def freeze(self) -> None:
        """Suspend the process. The kernel still accepts its connections, but they get no response."""
        self._live_process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._live_process.send_signal(signal.SIGCONT)

    @property
    def _live_process(self) -> subprocess.Popen[bytes]:
        assert self._process is not None
        return self._process

    def _launch(
        self, argv: Sequence[str | Path], is_ready: Callable[[], bool], timeout_s: float, **options: Any
    ) -> None:
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(argv, stdout=log, stderr=log, **options)
        deadline = time.monotonic() + timeout_s
        while not is_ready():
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{Path(argv[0]).name} did not start:\n{self._log.read_text()}")
            time.sleep(0.02)

    def _terminate(self, signum: signal.Signals) -> None:
        if self._process is not None:
            self._process.send_signal(signum)
            # A suspended process handles the signal only after it is resumed.
            self._process.send_signal(signal.SIGCONT)
            self._process.wait(30)
            self._process = None

"""Stores the attempts to restart tailscaled, in a directory that only root can write."""

from __future__ import annotations

import fcntl
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from vagus_agent.repair.attempts import MAX_ATTEMPTS, RestartAttempts
from vagus_protocol.json_text import from_json
from vagus_runtime import durable


class AttemptsFile:
    """All methods raise OSError if the file cannot be read or written."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "attempts.json"

    def read(self) -> RestartAttempts:
        with self._locked():
            return self._advance()

    def spend(self) -> bool:
        """Record an attempt on disk and return True, or return False if the limit allows none."""
        with self._locked():
            attempts = self._advance()
            if attempts.allows_another:
                self._write(attempts.with_another())
            return attempts.allows_another

    @contextmanager
    def _locked(self) -> Iterator[None]:
        with durable.open_directory(self._path) as directory:
            fcntl.flock(directory, fcntl.LOCK_EX)
            yield

    def _advance(self) -> RestartAttempts:
        """Return the attempts that count now. Their new ages are saved, so that a reboot does not lose that time."""
        boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        uptime_s = time.clock_gettime(time.CLOCK_BOOTTIME)
        try:
            saved = from_json(self._path.read_bytes(), RestartAttempts)
        except FileNotFoundError:
            saved = RestartAttempts(boot, uptime_s, ())
        except msgspec.MsgspecError:
            # Assume the worst about a corrupt file: all attempts were made just now.
            saved = RestartAttempts(boot, uptime_s, (0.0,) * MAX_ATTEMPTS)
        attempts = saved.at(boot, uptime_s)
        if saved.ages_s:
            self._write(attempts)
        return attempts

    def _write(self, attempts: RestartAttempts) -> None:
        durable.write(self._path, msgspec.json.encode(attempts))

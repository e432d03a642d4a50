"""Stores the agent's state and the roster (the controller's list of all nodes), so that they survive a restart."""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import Final

import msgspec

from vagus_agent.links.assigned.state import SelectorState
from vagus_protocol.json_text import from_json
from vagus_protocol.tolerance import from_later_json
from vagus_runtime import text
from vagus_runtime.json_file import sync, write_atomically

__all__ = ["RosterFile", "SelectorState", "StateFile"]

# A disk with fewer free bytes than this counts as full.
_MIN_FREE_BYTES: Final = 1 << 16


class _Term(msgspec.Struct):
    epoch: int
    generation: int
    author: str = ""


class StateFile:
    def __init__(self, directory: str) -> None:
        self._path = Path(directory) / "state.json"
        # A write keeps running in its thread after the caller has timed out. The lock keeps a second write from
        # starting.
        self._write_lock = threading.Lock()

    def __str__(self) -> str:
        return str(self._path)

    def load(self) -> tuple[SelectorState, str]:
        """Return the saved state and an error message, which is "" on success.

        A damaged file is renamed, so that it is not overwritten. If possible, `_salvage` recovers enough from the
        damaged file that the agent still refuses outdated decisions.
        """
        try:
            data, _ = text.read(self._path)
        except text.MissingFile:
            return SelectorState(), ""
        except text.UnusableFile as error:
            return SelectorState(), f"{self._path} {error}"
        try:
            return from_later_json(text.decode(data), SelectorState), ""
        except (msgspec.MsgspecError, text.UnusableFile) as error:
            salvaged, aside = _salvage(data), self._path.with_suffix(".damaged")
            try:
                self._path.replace(aside)
            except OSError as move_error:
                return (
                    salvaged,
                    f"{self._path} is damaged ({error}) and could not be moved aside: {move_error.strerror}",
                )
            reason = f"{self._path} was damaged, or written by a newer release ({error})"
            return salvaged, f"{reason}; moved it to {aside.name} and started with fresh state"

    def save(self, state: SelectorState) -> None:
        """Write the state and sync it to disk. Raises OSError."""
        with self._write_lock:
            write_atomically(self._path, msgspec.json.encode(state))

    def passes_write_test(self, state: SelectorState) -> bool:
        """Return whether the file holds `state`, and its folder accepts a write.

        The test writes an unnamed file. A named one would change the folder, and so start vagus-names.service.
        """
        data = msgspec.json.encode(state)
        try:
            if text.read(self._path)[0] != data:
                return False
            with open(os.open(self._path.parent, os.O_TMPFILE | os.O_WRONLY, 0o600), "wb") as file:
                file.write(data)
                file.flush()
                os.fsync(file)
        except (OSError, text.UnusableFile):
            return False
        return True

    def is_likely_unwritable(self) -> bool:
        """Return whether writes to the disk are likely to fail, without writing anything."""
        folder = self._path.parent
        try:
            if not os.access(folder, os.W_OK, effective_ids=True):
                return True
            disk = os.statvfs(folder)
            # Disk errors can make an ext4 file system read-only while its mount flags still show "rw". fsync detects
            # this case, because it goes all the way to the device.
            sync(self._path)
        except OSError:
            return True
        return disk.f_bavail * disk.f_frsize < _MIN_FREE_BYTES or (disk.f_files > 0 and disk.f_favail == 0)


class RosterFile:
    """Stores the newest roster exactly as received, so that its signature can be verified again on loading."""

    def __init__(self, directory: str) -> None:
        self._path = Path(directory) / "roster.json"

    def __str__(self) -> str:
        return str(self._path)

    def load(self) -> bytes:
        """Return the saved roster, or empty bytes if it is missing or unreadable."""
        try:
            return text.read(self._path)[0]
        except text.UnusableFile:
            return b""

    def save(self, payload: bytes) -> None:
        """Write the roster and sync it to disk. Raises OSError."""
        write_atomically(self._path, payload)


def _salvage(data: bytes) -> SelectorState:
    """Recover the minimum state from a file that cannot be fully decoded, for example after a downgrade.

    Two numbers, the epoch and the generation, identify the last decision that the agent accepted. With these numbers,
    the agent still refuses older decisions. The generation is lowered by one, so that the agent accepts the last
    decision again. That decision restores the lost path assignments.
    """
    try:
        term = from_json(data, _Term)
    except msgspec.MsgspecError:
        return SelectorState()
    return SelectorState(epoch=term.epoch, generation=max(term.generation - 1, 0), author=term.author)

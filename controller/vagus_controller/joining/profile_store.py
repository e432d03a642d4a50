"""Keeps the nodes' profiles in `node-profiles.json`. Release 0.7 leaves this file alone."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.joining.replica import RegistryReplica
from vagus_controller.models.profiles import NO_PROFILE, NodeProfile
from vagus_controller.storage import formats
from vagus_controller.storage.state_file import SaveError, StateFile
from vagus_runtime import threads
from vagus_runtime.settings import ConfigError

log = logging.getLogger("vagus.joining")

FILE_NAME: Final = "node-profiles.json"
VERSION: Final = 1
# Seconds between two writes in the background, so that many first boots share one, and a full disk is not hammered.
_SAVE_INTERVAL_S: Final = 5.0

Profiles = Mapping[str, NodeProfile]


class ProfileDocument(msgspec.Struct, frozen=True, kw_only=True):
    """A removed node keeps an empty profile, so that another controller cannot bring the old one back."""

    v: int = VERSION
    nodes: dict[str, NodeProfile] = {}


def state_file(directory: Path) -> StateFile:
    validate = formats.document_validator(ProfileDocument, VERSION, "nodes")
    return StateFile(directory, FILE_NAME, validate, is_secret=False, is_permanent=True)


class ProfileStore:
    """Calls `apply` with all profiles after each change. Call `read` first."""

    def __init__(self, directory: Path, apply: Callable[[Profiles], None], clock: Callable[[], float]) -> None:
        self._file = state_file(directory)
        self._apply = apply
        self._clock = clock
        self._lock = asyncio.Lock()
        self.profiles: Profiles = {}
        self._saved: Profiles = self.profiles
        self._published: Profiles = self.profiles
        self._saving: asyncio.Task[None] | None = None
        # A file that could not be read must not be overwritten.
        self.is_loaded = False
        # Why the file cannot be read or saved, and how to fix that; "" if there is no problem.
        self.problem = f"{self._file.path}: the disk is not responding"

    def read(self) -> None:
        """Load the profiles from disk. This call blocks."""
        try:
            document = formats.read_document(self._file, ProfileDocument, VERSION) or ProfileDocument()
        except ConfigError as error:
            self.problem = (
                f"{error}, or move it away, and then restart. Until then the nodes have no labels, and use the sites "
                "in their own settings"
            )
            return
        self.profiles = self._saved = document.nodes
        self.is_loaded, self.problem = True, ""

    def get(self, node: str) -> NodeProfile:
        return self.profiles.get(node, NO_PROFILE)

    @property
    def named_nodes(self) -> set[str]:
        """The nodes whose profile is not empty."""
        return {node for node, profile in self.profiles.items() if replace(profile, changed_ms=0) != NO_PROFILE}

    async def change(self, node: str, **fields: object) -> None:
        """Change fields of a profile, but only if they reach the disk. Raises `SaveError`."""
        await self.commit(lambda: {node: replace(self.get(node), **fields)})

    async def commit(self, changes: Callable[[], Profiles]) -> None:
        """Save and apply the profiles that `changes` returns. No other commit runs in between."""
        async with self._lock:
            changed = self._stamped(changes())
            await self._write({**self.profiles, **changed})
            self._adopt(changed)

    def note(self, node: str, **fields: object) -> None:
        """Change fields of a profile at once, and leave the write to `tick`."""
        self._adopt(self._stamped({node: replace(self.get(node), **fields)}))

    def forget(self, node: str) -> None:
        self._adopt(self._stamped({node: NO_PROFILE}))

    def tick(self, others: RegistryReplica) -> None:
        """Exchange the profiles with the other controllers, and save any that have changed."""
        if not self.is_loaded:
            return
        for content in others.pop_profiles():
            self._merge(content)
        if self.profiles is not self._published and others.subscriptions:
            self._published = self.profiles
            others.set_profiles(_encode(self.profiles).decode() if self.profiles else "")
        if self.profiles != self._saved and (self._saving is None or self._saving.done()):
            self._saving = asyncio.create_task(self._save_and_wait())

    async def flush(self) -> None:
        async with self._lock:
            if self.is_loaded and self.profiles != self._saved:
                try:
                    await self._write(self.profiles)
                except SaveError as error:
                    self.problem = str(error)

    async def _save_and_wait(self) -> None:
        await self.flush()
        await asyncio.sleep(_SAVE_INTERVAL_S)

    def _merge(self, content: str) -> None:
        try:
            remote = formats.parse(content.encode(), ProfileDocument)
        except ValueError as error:
            log.warning("another controller's labels and sites are refused: %s", error)
            return
        if remote.v <= VERSION:
            self._adopt({node: new for node, new in remote.nodes.items() if new.changed_ms > self.get(node).changed_ms})

    def _stamped(self, changes: Profiles) -> Profiles:
        """Return the profiles that differ, each with a later time than before, even if the clock is wrong."""
        now_ms = int(self._clock() * 1000)
        return {
            node: replace(profile, changed_ms=max(now_ms, self.get(node).changed_ms + 1))
            for node, profile in changes.items()
            if replace(profile, changed_ms=self.get(node).changed_ms) != self.get(node)
        }

    def _adopt(self, changed: Profiles) -> None:
        if changed:
            self.profiles = {**self.profiles, **changed}
            self._apply(self.profiles)

    async def _write(self, profiles: Profiles) -> None:
        if not self.is_loaded:
            raise SaveError(self.problem)
        try:
            await threads.run("profiles", lambda: self._file.write(_encode(profiles) + b"\n"))
        except OSError as error:
            raise SaveError(
                f"{self._file.path} cannot be written: {error.strerror}. Free some space, or check the disk"
            ) from None
        self._saved, self.problem = profiles, ""


def _encode(profiles: Profiles) -> bytes:
    return msgspec.json.encode(ProfileDocument(nodes=dict(profiles)))

"""Keeps the nodes' profiles in `node-profiles.json`. Release 0.7 leaves this file alone."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.joining.replica import RegistryReplica
from vagus_controller.joining.replicated_table import ReplicatedTable
from vagus_controller.models.profiles import NO_PROFILE, NodeProfile
from vagus_controller.storage import formats
from vagus_controller.storage.state_file import StateFile

FILE_NAME: Final = "node-profiles.json"
VERSION: Final = 1

Profiles = Mapping[str, NodeProfile]


class ProfileDocument(msgspec.Struct, frozen=True, kw_only=True):
    """A removed node keeps an empty profile, so that another controller cannot bring the old one back."""

    v: int = VERSION
    nodes: dict[str, NodeProfile] = {}


def state_file(directory: Path) -> StateFile:
    validate = formats.document_validator(ProfileDocument, VERSION, "nodes")
    return StateFile(directory, FILE_NAME, validate, is_secret=False, is_permanent=True)


class ProfileStore(ReplicatedTable[NodeProfile]):
    DOCUMENT, VERSION, FIELD = ProfileDocument, VERSION, "nodes"
    CONTENT = "labels and sites"
    WHILE_UNREADABLE = "the nodes have no labels, and use the sites in their own settings"

    def __init__(self, directory: Path, apply: Callable[[Profiles], None], clock: Callable[[], float]) -> None:
        super().__init__(state_file(directory), NO_PROFILE, apply, clock)

    @property
    def profiles(self) -> Profiles:
        return self.entries

    @property
    def named_nodes(self) -> set[str]:
        """The nodes whose profile is not empty."""
        return {node for node, profile in self.profiles.items() if replace(profile, changed_ms=0) != NO_PROFILE}

    async def change(self, node: str, **fields: object) -> None:
        """Change fields of a profile, but only if they reach the disk. Raises `SaveError`."""
        await self.commit(lambda: {node: replace(self.get(node), **fields)})

    def note(self, node: str, **fields: object) -> None:
        """Change fields of a profile at once, and leave the write to `tick`."""
        self._adopt(self._stamped({node: replace(self.get(node), **fields)}))

    def forget(self, node: str) -> None:
        self._adopt(self._stamped({node: NO_PROFILE}))

    def tick(self, others: RegistryReplica) -> None:
        """Exchange the profiles with the other controllers, and save any that have changed."""
        if self.is_loaded:
            self._exchange(others.pop_profiles(), others.set_profiles if others.subscriptions else None)

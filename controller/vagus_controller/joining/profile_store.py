"""Keeps the nodes' profiles in `node-profiles.json`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.joining.replicated_table import ReplicatedTable
from vagus_controller.models.profiles import NO_PROFILE, NodeProfile
from vagus_controller.storage.documents import DocumentFile

FILE_NAME: Final = "node-profiles.json"
VERSION: Final = 1

Profiles = Mapping[str, NodeProfile]


class ProfileDocument(msgspec.Struct, frozen=True, kw_only=True):
    """A removed node keeps an empty profile, so that another controller cannot bring the old one back."""

    v: int = VERSION
    nodes: dict[str, NodeProfile] = {}


class ProfileStore(ReplicatedTable[NodeProfile]):
    FILE = DocumentFile(FILE_NAME, ProfileDocument, "nodes", VERSION)
    EMPTY = NO_PROFILE
    ENTRY = "profile of node"
    WHILE_UNREADABLE = "the nodes have no labels, and use the sites in their own settings"

    @property
    def profiles(self) -> Profiles:
        return self.entries

    @property
    def named_nodes(self) -> set[str]:
        """The nodes whose profile is not empty."""
        return {node for node, profile in self.profiles.items() if self._is_set(profile)}

    async def change(self, node: str, **fields: object) -> None:
        """Change fields of a profile, but only if they reach the disk. Raises `SaveError`."""
        await self.commit(lambda: {node: replace(self.get(node), **fields)})

    def note(self, node: str, **fields: object) -> None:
        """Change fields of a profile at once, and leave the write to `exchange`."""
        self._adopt(self._stamped({node: replace(self.get(node), **fields)}))

    def forget(self, node: str) -> None:
        self._adopt(self._stamped({node: NO_PROFILE}))

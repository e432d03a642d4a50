"""Keeps the nodes' profiles in `node-profiles.json`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.models.profiles import NO_PROFILE, NodeProfile
from vagus_controller.storage import stamps
from vagus_controller.storage.document_store import DocumentLayout
from vagus_controller.storage.documents import DocumentFile
from vagus_controller.storage.entry_store import EntryStore
from vagus_controller.storage.stamps import Part, Stamps, TableCopy

FILE_NAME: Final = "node-profiles.json"
VERSION: Final = 1

Profiles = Mapping[str, NodeProfile]


class ProfileDocument(msgspec.Struct, frozen=True, kw_only=True):
    """A removed node keeps an empty profile with the time of its removal."""

    v: int = VERSION
    nodes: dict[str, NodeProfile] = {}
    stamps: Stamps = Stamps()


class _Layout(DocumentLayout[ProfileDocument]):
    def as_copy(self, document: ProfileDocument, other: ProfileDocument) -> TableCopy:
        # vagus creates a profile by itself to note the board, which must not erase a label that only a backup has.
        entries = {
            node: {
                name: Part("", each.value) if each.value == getattr(NO_PROFILE, name) else each for name, each in own
            }
            for node, profile in _chosen(document.nodes).items()
            if (own := stamps.by_field(profile).items())
        }
        return stamps.dated(document.stamps, entries, {node: each.changed_ms for node, each in document.nodes.items()})

    def from_copy(self, copy: TableCopy, local: ProfileDocument, remote: ProfileDocument) -> ProfileDocument:
        nodes = {node: NodeProfile(changed_ms=stamp.removed_ms) for node, stamp in copy.stamps.keys.items()}
        nodes |= {node: stamps.from_fields(copy, node, NodeProfile) for node in copy.entries}
        return ProfileDocument(nodes=nodes, stamps=copy.stamps)

    def named(self, document: ProfileDocument) -> Mapping[str, tuple[str, object]]:
        return {f"profile of node {node}": (node, each) for node, each in _chosen(document.nodes).items()}


def _chosen(profiles: Profiles) -> Profiles:
    """Return the profiles that are not empty, without their times."""
    return {node: plain for node, each in profiles.items() if (plain := replace(each, changed_ms=0)) != NO_PROFILE}


class ProfileStore(EntryStore[NodeProfile]):
    FILE = DocumentFile(FILE_NAME, ProfileDocument, "nodes", VERSION)
    LAYOUT = _Layout()
    EMPTY = NO_PROFILE
    WHILE_UNREADABLE = "the nodes have no labels, and use the sites in their own settings"

    @property
    def profiles(self) -> Profiles:
        return self.entries

    @property
    def named_nodes(self) -> set[str]:
        """The nodes whose profile is not empty."""
        return set(_chosen(self.entries))

    async def change(self, node: str, **fields: object) -> None:
        """Change fields of a profile, and save them. Raises `SaveError`."""
        await self.commit(lambda: {node: replace(self.get(node), **fields)})

    def note(self, node: str, **fields: object) -> None:
        self.update({node: replace(self.get(node), **fields)})

    def forget(self, *nodes: str) -> None:
        self.update(dict.fromkeys(nodes, NO_PROFILE))

"""Converts the nodes and the shared join lines to and from the entries of `storage/stamps.py`. Does no I/O."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.joining.registry import MAX_ENDED_LINES, Registry, RegistryEntry
from vagus_controller.joining.shared_lines import LinePlace, SharedLine, SharedLines
from vagus_controller.storage import stamps
from vagus_controller.storage.document_store import DocumentLayout
from vagus_controller.storage.stamps import Stamps, TableCopy, part
from vagus_protocol.schemas import prepared

# The fields that a new join line sets. They are a part of their own, so that a line does not undo a join.
_INVITATION: Final = ("line", "who", "site")


class NodeLayout(DocumentLayout[Registry]):
    def as_copy(self, document: Registry, other: Registry) -> TableCopy:
        entries = {}
        for node in document.nodes:
            fields = msgspec.to_builtins(node)
            invitation = {name: fields.pop(name) for name in _INVITATION}
            entries[node.name] = {"line": part(invitation), "machine": part(fields)}
        # A name also keeps its time when its line expires, which must not remove a node that has joined elsewhere.
        outdated = (
            each.name for each in other.nodes if other.changed.get(each.name, 0) < document.changed.get(each.name, 0)
        )
        times = {name: document.changed.get(name, 0) for name in (*entries, *document.removed, *outdated)}
        return stamps.dated(document.stamps, entries, times)

    def from_copy(self, copy: TableCopy, local: Registry, remote: Registry) -> Registry:
        fields = (entry["machine"].value | entry["line"].value for _, entry in sorted(copy.entries.items()))
        changed = dict(local.changed)
        for name, at in (*remote.changed.items(), *((name, each.latest_ms) for name, each in copy.stamps.keys.items())):
            changed[name] = max(at, changed.get(name, 0))
        removed = {*local.removed, *remote.removed} - copy.entries.keys()
        return replace(
            local,
            nodes=msgspec.convert([*fields], prepared(tuple[RegistryEntry, ...])),
            removed=tuple(sorted(removed, key=lambda name: (changed.get(name, 0), name))[-MAX_ENDED_LINES:]),
            retired=tuple(dict.fromkeys((*local.retired, *remote.retired))),
            changed=changed,
            stamps=copy.stamps,
        )

    def named(self, document: Registry) -> Mapping[str, tuple[str, object]]:
        return {f"node {node.name}": (node.name, node.joined_at) for node in document.nodes if node.joined_at}

    def commands(self, backup: Registry, result: Registry) -> Mapping[str, tuple[str, ...]]:
        gone = (node for node in backup.nodes if node.joined_at and result.find(node.name) is None)
        return {
            f"node {node.name}": ("nodes", "add", node.name, *_site(node), *(["--monitor"] if node.monitored else []))
            for node in gone
        }


class LineLayout(DocumentLayout[SharedLines]):
    """A line and its places change in one direction only, so their stamps follow from their state."""

    def as_copy(self, document: SharedLines, other: SharedLines) -> TableCopy:
        entries, times = {}, {}
        for line in document.lines:
            entries[line.id], times[line.id] = {"line": part(replace(line, places=()))}, 1 + line.is_revoked
            for place in line.places:
                key = f"{line.id} {place.name}"
                entries[key], times[key] = {"place": part((line.id, place))}, 1 + place.is_registered
        return stamps.dated(Stamps(), entries, times)

    def from_copy(self, copy: TableCopy, local: SharedLines, remote: SharedLines) -> SharedLines:
        lines = stamps.values(copy.entries, "line", SharedLine)
        places = [*stamps.values(copy.entries, "place", tuple[str, LinePlace])]
        places.sort(key=lambda each: (each[1].joined_at, each[1].name))
        whole = (replace(line, places=tuple(place for owner, place in places if owner == line.id)) for line in lines)
        return SharedLines(lines=tuple(sorted(whole, key=lambda line: (line.created_at, line.id))))

    def stamped(self, before: SharedLines, after: SharedLines, now_ms: int) -> SharedLines:
        return after

    def named(self, document: SharedLines) -> Mapping[str, tuple[str, object]]:
        return {f"shared line {line.id}": (line.id, line) for line in document.lines if not line.is_revoked}

    def commands(self, backup: SharedLines, result: SharedLines) -> Mapping[str, tuple[str, ...]]:
        revoked = {line.id for line in result.lines if line.is_revoked}
        return {
            f"shared line {line.id}": ("nodes", "lines", "create", *_limits(line), *_site(line))
            for line in backup.lines
            if line.id in revoked and not line.is_revoked
        }


def _site(entry: RegistryEntry | SharedLine) -> list[str]:
    return [f"--site={entry.site}"] if entry.site else []


def _limits(line: SharedLine) -> list[str]:
    return [f"--count={line.count}", f"--expires={math.ceil((line.ends_at - line.created_at - 1) / 3600)}h"]

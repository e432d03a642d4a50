"""Merges a backup's nodes and shared join lines with this machine's, so that a restore undoes no join or removal."""

from __future__ import annotations

import msgspec

from vagus_controller.joining import registry_file, registry_merge, shared_lines
from vagus_controller.joining.registry import Registry
from vagus_controller.joining.shared_joiner import LINES_FILE
from vagus_controller.joining.shared_lines import SharedLines
from vagus_controller.storage import formats
from vagus_controller.storage.tables import Restored, Restoring, restored


def keep_newer_nodes(restoring: Restoring) -> Restored:
    file, here = registry_file.state_file(restoring.folder), registry_file.read(restoring.folder)
    if here == Registry():
        return Restored()
    data = restoring.backed_up(file)
    backup = formats.parse(data, Registry) if data else here
    merged = registry_merge.merge(backup, here)
    before, after = ({f"node {node.name}": node.joined_at for node in each.nodes} for each in (backup, merged))
    return restored({file.path: registry_file.encode(merged)}, before if data else {}, after)


def keep_newer_lines(restoring: Restoring) -> Restored:
    file, here = LINES_FILE.state_file(restoring.folder), LINES_FILE.read(restoring.folder)
    if not here.lines:
        return Restored()
    data = restoring.backed_up(file)
    backup = formats.parse(data, SharedLines) if data else SharedLines()
    merged = shared_lines.merge(backup, here)
    before, after = (
        {f"shared line {line.id}": line for line in each.lines if not line.is_revoked} for each in (backup, merged)
    )
    return restored({file.path: msgspec.json.encode(merged) + b"\n"}, before, after)

"""Converts `checks.json`, which has the checks by name, to and from entries by ID (`storage/stamps.py`)."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import count

import msgspec
from msgspec.structs import replace

from vagus_controller.models.service_checks import StoredCheck
from vagus_controller.storage import stamps
from vagus_controller.storage.document_store import DocumentLayout
from vagus_controller.storage.stamps import Stamps, TableCopy
from vagus_protocol.checks import MAX_NAME_LENGTH


class CheckDocument(msgspec.Struct, frozen=True, kw_only=True):
    """Every name that a check has ever had stays in `checks`, with the time at which it became free."""

    v: int = 1
    checks: dict[str, StoredCheck] = {}
    stamps: Stamps | None = None


def ids_of(document: CheckDocument) -> dict[str, str]:
    """Return the ID of each check by its name."""
    ids: dict[str, str] = {}
    # Releases before 0.11 could store two checks with one ID.
    for name, check in sorted(document.checks.items(), key=lambda each: (not each[1].id, each[1].changed_ms)):
        if check.target:
            ids[f"{name}~00000000" if (check.id or name) in ids else check.id or name] = name
    return {name: check_id for check_id, name in ids.items()}


class CheckLayout(DocumentLayout[CheckDocument]):
    def as_copy(self, document: CheckDocument, other: CheckDocument) -> TableCopy:
        checks, ids = document.checks, ids_of(document)
        known = document.stamps or Stamps(unrecorded_ms=max((each.changed_ms for each in checks.values()), default=0))
        entries = {
            key: stamps.by_field(replace(checks[name], id="")) | {"name": stamps.part(name)}
            for name, key in ids.items()
        }
        # Without stamps, all that is left of a removed check is a later entry under its last name.
        times = {
            key: checks[name].changed_ms
            for name, key in ids_of(other).items()
            if name in checks and other.checks[name].changed_ms < checks[name].changed_ms <= known.unrecorded_ms
        }
        return stamps.dated(known, entries, times | {key: checks[name].changed_ms for name, key in ids.items()})

    def from_copy(self, copy: TableCopy, local: CheckDocument, remote: CheckDocument) -> CheckDocument:
        checks: dict[str, StoredCheck] = {}
        for key in sorted(copy.entries, key=lambda key: (copy.stamps.keys[key].parts["name"], key)):
            # Two controllers without contact may have given one name to different checks.
            name = chosen = copy.entries[key]["name"].value
            numbers = count(2)
            while name in checks:
                name = f"{chosen[: MAX_NAME_LENGTH - 6]} ({next(numbers)})"
            checks[name] = replace(stamps.from_fields(copy, key, StoredCheck), id=key if key != name else "")
        latest_ms = max((stamp.latest_ms for stamp in copy.stamps.keys.values()), default=0)
        for name in {*local.checks, *remote.checks} - checks.keys():
            earlier = (each.checks[name] for each in (local, remote) if name in each.checks)
            freed_ms = max(each.changed_ms + 1 if each.target else each.changed_ms for each in earlier)
            checks[name] = StoredCheck(changed_ms=freed_ms or latest_ms)
        return CheckDocument(checks=dict(sorted(checks.items())), stamps=copy.stamps)

    def named(self, document: CheckDocument) -> Mapping[str, tuple[str, object]]:
        ids = ids_of(document)
        return {
            f"check {name}": (key, replace(document.checks[name], id="", changed_ms=0)) for name, key in ids.items()
        }

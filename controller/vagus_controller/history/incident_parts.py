"""Splits the saved incident state into parts, so that a save writes only the parts that have changed.

The state is one JSON document. Each entry of its long lists becomes a part, named after a hash of its content. The rest
of the document is the *head*, which lists those names. The document stores times as ages, which grow from one save to
the next. A part stores monotonic times instead, which stay the same.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Mapping
from typing import Any, Final

import msgspec

_EACH: Final = "*"
_Path = tuple[str | int, ...]
# Each list that is split, with the paths of the ages within one entry. An age that is missing here is still restored
# correctly, but its entry is written on every save.
_LISTS: Final[dict[str, tuple[_Path, ...]]] = {
    "incidents": (("age_s",), ("quiet_s",), ("ended_s",), ("lasted_s",), ("troubles", _EACH, _EACH)),
    "notices.told": ((2, "at"),),
    "notices.ended": (),
    "notices.assumed": ((0,),),
    "occurrences": ((1,), (2, "first_at"), (2, "scheduled_at"), (2, "latest", _EACH, 0), (2, "latest", _EACH, 1)),
}


def split(state: bytes) -> tuple[bytes, dict[str, bytes]]:
    """Return the head of `state`, and its parts by name."""
    document = msgspec.json.decode(state)
    parts: dict[str, bytes] = {}
    document["parts"] = {}
    for location, ages in _LISTS.items():
        entries, names = _list_at(document, location), []
        for entry in entries:
            for path in ages:
                _subtract_from(document["saved_monotonic"], entry, path)
            part = msgspec.json.encode(entry)
            names.append(base64.urlsafe_b64encode(hashlib.sha256(part).digest()[:6]).decode())
            parts[names[-1]] = part
        entries.clear()
        # The paths are stored too, so that a release with other paths can still read these parts.
        document["parts"][location] = {"ages": ages, "names": names}
    return msgspec.json.encode(document), parts


def join(head: bytes, parts: Mapping[str, bytes]) -> tuple[bytes, int]:
    """Return the whole state, and the number of parts that are missing from it.

    A state that was saved in one piece has no parts. A corrupt head is returned as it is, for its reader to report.
    """
    missing = 0
    try:
        document = msgspec.json.decode(head)
        for location, listed in document.pop("parts", {}).items():
            entries = [msgspec.json.decode(parts[name]) for name in listed["names"] if name in parts]
            missing += len(listed["names"]) - len(entries)
            for path in listed["ages"]:
                _subtract_from(document["saved_monotonic"], entries, (_EACH, *path))
            _list_at(document, location).extend(entries)
    except (msgspec.MsgspecError, ValueError, LookupError, TypeError, AttributeError, RecursionError):
        return head, len(parts)
    return msgspec.json.encode(document), missing


def _list_at(document: Any, location: str) -> list[Any]:
    *parents, name = location.split(".")
    for parent in parents:
        document = document[parent]
    entries: list[Any] = document.get(name, [])
    return entries


def _subtract_from(now: float, container: Any, path: _Path) -> None:
    """Replace each float at `path` with `now` minus that float. This turns ages into times, and times into ages."""
    for key, value in container.items() if isinstance(container, dict) else enumerate(container):
        if path[0] not in (key, _EACH):
            continue
        if path[1:]:
            _subtract_from(now, value, path[1:])
        elif isinstance(value, float):
            # Round, so that floating-point errors do not look like changes.
            container[key] = round(now - value, 5)

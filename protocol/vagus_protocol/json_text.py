"""Decodes JSON from outside the process, and raises a single exception type for all invalid input."""

from __future__ import annotations

from typing import TypeVar

import msgspec

T = TypeVar("T")


def from_json(data: bytes | bytearray | str, kind: type[T]) -> T:
    """Decode `data` as `kind`. Raises msgspec.DecodeError.

    msgspec itself raises RecursionError for deep nesting, even inside a field that it skips, and UnicodeError for a
    string that is not UTF-8.
    """
    try:
        return msgspec.json.decode(data, type=kind)
    except RecursionError:
        raise msgspec.DecodeError("JSON is nested too deeply") from None
    except UnicodeError:
        raise msgspec.DecodeError("JSON is not valid UTF-8") from None

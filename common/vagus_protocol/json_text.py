"""Decodes JSON from outside the process, and raises a single exception type for all invalid input."""

from __future__ import annotations

from typing import TypeVar

import msgspec

from vagus_protocol.schemas import prepared

T = TypeVar("T")


def from_json(data: bytes | bytearray | str, kind: type[T]) -> T:
    """Decode `data` as `kind`. Raises msgspec.DecodeError for all invalid input.

    msgspec can raise two other errors, which this function converts. Deep nesting causes a RecursionError, even inside
    a field that msgspec skips. A string that is not UTF-8 causes a UnicodeError.
    """
    try:
        return msgspec.json.decode(data, type=prepared(kind))
    except RecursionError:
        raise msgspec.DecodeError("JSON is nested too deeply") from None
    except UnicodeError:
        raise msgspec.DecodeError("JSON is not valid UTF-8") from None

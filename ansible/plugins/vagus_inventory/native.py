"""Converts Ansible's tagged and wrapped values to plain Python types, which other packages can handle."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import date, datetime
from typing import Any


def to_native(value: Any) -> Any:
    """Convert `value` recursively to built-in types.

    Ansible's own exceptions propagate if a template or a vault-encrypted value cannot be read.
    """
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, Mapping):
        return {to_native(key): to_native(inner) for key, inner in value.items()}
    if isinstance(value, list | tuple | set):
        return [to_native(inner) for inner in value]
    if isinstance(value, date):
        return datetime.fromisoformat(str(value)) if isinstance(value, datetime) else date.fromisoformat(str(value))
    for kind in (int, float):
        if isinstance(value, kind):
            return kind(value)
    # `str()` may return a tagged string unchanged, so `str.__str__` strips the tag. `str()` decrypts a vault value.
    return str.__str__(value if isinstance(value, str) else str(value))

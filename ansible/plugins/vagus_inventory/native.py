"""Converts Ansible's own value types, such as its subclasses of `str`, to plain Python types for other packages."""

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
    # Ansible uses subclasses of `str`, and `str()` may return those unchanged. `str.__str__` always returns a plain
    # string. A vault value is not a string yet; `str()` decrypts it.
    return str.__str__(value if isinstance(value, str) else str(value))

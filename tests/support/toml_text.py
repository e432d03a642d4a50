"""Writes TOML for tests that start from a valid settings file and break one thing."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, get_args, get_origin

import msgspec


def uncommented(example: str) -> str:
    """Return an example file with its commented-out settings (`# key = value`, `# [table]`) enabled."""
    return re.sub(r"^# (?=\[|[a-z_]+ = )", "", example, flags=re.MULTILINE)


def to_toml(raw: dict[str, Any]) -> str:
    return "".join(f"{_string(key)} = {_value(value)}\n" for key, value in raw.items())


def set_key(raw: dict[str, Any], dotted_key: str, value: Any) -> None:
    """Set the dotted key `dotted_key`, such as "peers.0.via.backup", to `value`. A value of None removes the key."""
    *parents, last = dotted_key.split(".")
    table: Any = raw
    for step in parents:
        table = table[int(step)] if isinstance(table, list) else table.setdefault(step, {})
    if value is None:
        del table[last]
    elif isinstance(table, list):
        table[int(last)] = value
    else:
        table[last] = value


def numeric_keys(kind: type[msgspec.Struct], prefix: str = "") -> Iterator[str]:
    """Yield the dotted keys of all numeric settings in `kind`, except those inside lists of tables."""
    for field in msgspec.structs.fields(kind):
        parts = get_args(field.type) or (field.type,)
        for part in parts:
            if part in (int, float):
                yield prefix + field.encode_name
            elif isinstance(part, type) and issubclass(part, msgspec.Struct) and get_origin(field.type) is not tuple:
                yield from numeric_keys(part, f"{prefix}{field.encode_name}.")


def _string(text: str) -> str:
    return msgspec.json.encode(text).decode().replace("\x7f", "\\u007f")


def _value(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_string(k)} = {_value(v)}" for k, v in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_value, value)) + "]"
    if isinstance(value, bool):
        return "true" if value else "false"
    return _string(value) if isinstance(value, str) else repr(value)


INVALID_NUMBERS = (-1, -0.5, 1e300, float("nan"), float("inf"), float("-inf"))

"""Converts inventory values to their expected types.

YAML, INI files and `-e` each parse the same text differently. A value is converted if the user's intent is certain, and
an error is reported if it is ambiguous. A value that does not fit the type at all is returned unchanged, and the caller
reports it.
"""

from __future__ import annotations

import types
from collections.abc import Callable, Mapping
from datetime import date
from typing import Any, Final, Literal, Union, get_args, get_origin

import msgspec

from vagus_inventory.yaml_source import Written, as_yaml

Say = Callable[[str, str], None]
"""say(key, what is wrong and what to do); "" is the value itself."""

_BOOLS: Final = {
    "true": True,
    "yes": True,
    "on": True,
    "1": True,
    "false": False,
    "no": False,
    "off": False,
    "0": False,
}


def meant(value: Any, kind: Any, key: str, written: Written, say: Say) -> Any:
    """Convert `value` to `kind`, a type used in the settings. `key` is the name under which the user wrote it."""
    origin, arguments = get_origin(kind), get_args(kind)
    if origin in (Union, types.UnionType):
        kinds = [part for part in arguments if part is not types.NoneType]
        # IP addresses and networks are written as strings too.
        return meant(value, kinds[0] if len(kinds) == 1 else str, key, written, say)
    if origin is Literal:
        return _choice(value, arguments)
    if origin is tuple:
        return _list(value, arguments[0], key, written, say)
    if origin is dict or (isinstance(kind, type) and issubclass(kind, msgspec.Struct)):
        fields = {} if origin else {field.name: field.type for field in msgspec.structs.fields(kind)}
        return _table(value, lambda name: arguments[1] if origin else fields.get(name), written, say)
    if kind is bool:
        return _BOOLS.get(str(value).lower(), value) if isinstance(value, str | int) else value
    if kind in (int, float):
        return _number(value, kind)
    return _text(value, key, written, say)


def _text(value: Any, key: str, written: Written, say: Say) -> Any:
    if not isinstance(value, bool | int | float | date):
        return value
    texts = written.texts(key, value) or ({str(value)} if type(value) in (int, float) else set())
    if len(texts) == 1:
        return texts.pop()
    shown = str(value).lower() if isinstance(value, bool) else str(value)
    one_of = f" of {' or '.join(sorted(texts))}" if texts else ""
    say("", f'must be text, but was read as {shown}{one_of}: put it in quotes, such as "{min(texts, default=shown)}"')
    return shown


def _choice(value: Any, choices: tuple[Any, ...]) -> Any:
    """Return the one choice that `value` stands for, or `value` unchanged if there is none.

    YAML parses `off` as false and 5 as a number, while an INI file gives strings for everything.
    """
    if value in choices and not isinstance(value, bool):
        return value
    same = [each for each in choices if _same(as_yaml(str(each)), value) or _same(as_yaml(str(value)), each)]
    return same[0] if len(same) == 1 else value


def _same(a: Any, b: Any) -> bool:
    return type(a) is type(b) and bool(a == b)


def _number(value: Any, kind: type) -> Any:
    if isinstance(value, str):
        try:
            value = float(value) if not value.strip().isdecimal() else int(value)
        except ValueError:
            return value
    return int(value) if kind is int and isinstance(value, float) and value.is_integer() else value


def _list(value: Any, kind: Any, key: str, written: Written, say: Say) -> Any:
    """Convert `value` to a list. A string may be a YAML list or comma-separated; a single value becomes one item."""
    if isinstance(value, str) and value.lstrip().startswith("["):
        value, written = as_yaml(value), Written([value])
    elif isinstance(value, str):
        value = [part.strip() for part in value.split(",") if part.strip()]
    elif isinstance(value, int | float | date):
        value = [value]
    if not isinstance(value, list):
        return value
    if None in value:
        say("", f"entry {value.index(None) + 1} of the list is empty")
    return [meant(item, kind, key, written, _at(say, f"[{place}]")) for place, item in enumerate(value, 1)]


def _table(value: Any, kind_of: Callable[[str], Any], written: Written, say: Say) -> Any:
    """Convert `value` to a table, dropping keys that have no value.

    An unknown key is kept with the value "", so that the code that loads the table reports the key.
    """
    if isinstance(value, str) and value.lstrip().startswith("{"):
        value, written = as_yaml(value), Written([value])
    if not isinstance(value, Mapping):
        return value
    found = {}
    for name, inner in value.items():
        if inner is not None:
            kind = kind_of(str(name))
            found[str(name)] = "" if kind is None else meant(inner, kind, str(name), written, _at(say, str(name)))
    return found


def _at(say: Say, place: str) -> Say:
    def inner(key: str, what: str) -> None:
        say(f"{place}{'.' if key and not key.startswith('[') else ''}{key}", what)

    return inner

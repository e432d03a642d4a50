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

from vagus_inventory.yaml_source import SourceIndex, parse_yaml

ErrorSink = Callable[[str, str], None]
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


def coerce(value: Any, kind: Any, key: str, source_index: SourceIndex, report_error: ErrorSink) -> Any:
    """Convert an inventory value to the type `kind`. `key` is the name of the value's variable or setting."""
    origin, arguments = get_origin(kind), get_args(kind)
    if origin in (Union, types.UnionType):
        kinds = [part for part in arguments if part not in (types.NoneType, msgspec.UnsetType)]
        # If the setting allows several types, such as IPv4 and IPv6 addresses, convert the value to a string.
        return coerce(value, kinds[0] if len(kinds) == 1 else str, key, source_index, report_error)
    if origin is Literal:
        return _coerce_choice(value, arguments)
    if origin is tuple:
        return _coerce_list(value, arguments[0], key, source_index, report_error)
    if origin is dict or (isinstance(kind, type) and issubclass(kind, msgspec.Struct)):
        fields = {} if origin else {field.name: field.type for field in msgspec.structs.fields(kind)}
        return _coerce_table(
            value, lambda name: arguments[1] if origin else fields.get(name), source_index, report_error
        )
    if kind is bool:
        return _BOOLS.get(str(value).lower(), value) if isinstance(value, str | int) else value
    if kind in (int, float):
        return _coerce_number(value, kind)
    return _coerce_text(value, key, source_index, report_error)


def _coerce_text(value: Any, key: str, source_index: SourceIndex, report_error: ErrorSink) -> Any:
    if not isinstance(value, bool | int | float | date):
        return value
    texts = source_index.spellings(key, value) or ({str(value)} if type(value) in (int, float) else set())
    if len(texts) == 1:
        return texts.pop()
    shown = str(value).lower() if isinstance(value, bool) else str(value)
    one_of = f" of {' or '.join(sorted(texts))}" if texts else ""
    report_error(
        "", f'must be text, but was read as {shown}{one_of}: put it in quotes, such as "{min(texts, default=shown)}"'
    )
    return shown


def _coerce_choice(value: Any, choices: tuple[Any, ...]) -> Any:
    """Return the item of `choices` that matches `value`. If none or several match, return `value` unchanged.

    A match may have another type: YAML parses `off` as false and 5 as a number, while an INI file has only strings.
    """
    if value in choices and not isinstance(value, bool):
        return value
    matches = [
        choice
        for choice in choices
        if _strictly_equal(parse_yaml(str(choice)), value) or _strictly_equal(parse_yaml(str(value)), choice)
    ]
    return matches[0] if len(matches) == 1 else value


def _strictly_equal(a: Any, b: Any) -> bool:
    return type(a) is type(b) and bool(a == b)


def _coerce_number(value: Any, kind: type) -> Any:
    if isinstance(value, str):
        try:
            value = float(value) if not value.strip().isdecimal() else int(value)
        except ValueError:
            return value
    return int(value) if kind is int and isinstance(value, float) and value.is_integer() else value


def _coerce_list(value: Any, kind: Any, key: str, source_index: SourceIndex, report_error: ErrorSink) -> Any:
    """Convert `value` to a list. A string may be a YAML list or comma-separated; a single value becomes one item."""
    if isinstance(value, str) and value.lstrip().startswith("["):
        value, source_index = parse_yaml(value), SourceIndex([value])
    elif isinstance(value, str):
        value = [part.strip() for part in value.split(",") if part.strip()]
    elif isinstance(value, int | float | date):
        value = [value]
    if not isinstance(value, list):
        return value
    if None in value:
        report_error("", f"entry {value.index(None) + 1} of the list is empty")
    return [
        coerce(item, kind, key, source_index, _prefixed_sink(report_error, f"[{position}]"))
        for position, item in enumerate(value, 1)
    ]


def _coerce_table(value: Any, kind_of: Callable[[str], Any], source_index: SourceIndex, report_error: ErrorSink) -> Any:
    """Convert `value` to a table, dropping keys that have no value.

    An unknown key is kept with the value "", so that the code that loads the table reports the key.
    """
    if isinstance(value, str) and value.lstrip().startswith("{"):
        value, source_index = parse_yaml(value), SourceIndex([value])
    if not isinstance(value, Mapping):
        return value
    table = {}
    for name, inner in value.items():
        if inner is not None:
            kind = kind_of(str(name))
            table[str(name)] = (
                ""
                if kind is None
                else coerce(inner, kind, str(name), source_index, _prefixed_sink(report_error, str(name)))
            )
    return table


def _prefixed_sink(report_error: ErrorSink, prefix: str) -> ErrorSink:
    def inner(key: str, message: str) -> None:
        report_error(f"{prefix}{'.' if key and not key.startswith('[') else ''}{key}", message)

    return inner

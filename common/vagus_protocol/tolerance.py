"""Reads JSON that a later release wrote, which may have values and longer lists that this release does not know.

- A list that exceeds its limit is cut to the limit, and so is a tuple with further items.
- An unknown value of an enum or a Literal becomes a stand-in, such as "unknown", if the type has one. Otherwise it
  becomes None or the field's default. If the field has neither, the same happens to the object around it, and a list
  or a mapping loses that one entry.

Anything else that is invalid stays invalid. Input from users must not be read in this way, because it hides typos.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import cache
from typing import Any, TypeVar

import msgspec
from msgspec import inspect

from vagus_protocol.json_text import from_json

T = TypeVar("T")
_type_info: Callable[[Any], inspect.Type] = cache(inspect.type_info)


class _UnknownValue(Exception):
    pass


def from_later_json(data: bytes | str, kind: type[T], stand_ins: Collection[str] = ("unknown",)) -> T:
    """Decode the part of `data` that this release knows. Raises msgspec.DecodeError for all invalid input."""
    try:
        return from_json(data, kind)
    except msgspec.ValidationError as error:
        try:
            known = msgspec.json.encode(_known(from_json(data, object), _type_info(kind), stand_ins))
        except (_UnknownValue, RecursionError):
            raise error from None
    return from_json(known, kind)


def _known(value: Any, kind: inspect.Type, stand_ins: Collection[str]) -> Any:
    match kind, value:
        case inspect.Metadata(), _:
            return _known(value, kind.type, stand_ins)
        case inspect.UnionType(), _:
            try:
                for member in kind.types:
                    value = _known(value, member, stand_ins)
            except _UnknownValue:
                if not kind.includes_none:
                    raise
                return None
        case inspect.EnumType() | inspect.LiteralType(), str() | int():
            values = [each.value for each in kind.cls] if isinstance(kind, inspect.EnumType) else kind.values
            if value not in values and type(value) is type(values[0]):
                if not (stand_in := next((each for each in stand_ins if each in values), "")):
                    raise _UnknownValue
                return stand_in
        case inspect.CollectionType(), list():
            items = _entries(dict(enumerate(value[: kind.max_length])), kind.item_type, stand_ins)
            return list(items.values())
        case inspect.DictType(), dict():
            return _entries(value, kind.value_type, stand_ins)
        case inspect.TupleType(), list():
            return [_known(item, each, stand_ins) for item, each in zip(value, kind.item_types, strict=False)]
        case inspect.NamedTupleType() | inspect.StructType(array_like=True, tag=None), list():
            return [_field(item, field, stand_ins) for item, field in zip(value, kind.fields, strict=False)]
        case inspect.StructType(), dict() if value.get(kind.tag_field) == kind.tag:
            fields = (field for field in kind.fields if field.encode_name in value)
            return value | {each.encode_name: _field(value[each.encode_name], each, stand_ins) for each in fields}
    return value


def _entries(entries: dict[Any, Any], kind: inspect.Type, stand_ins: Collection[str]) -> dict[Any, Any]:
    known = {}
    for key, value in entries.items():
        with suppress(_UnknownValue):
            known[key] = _known(value, kind, stand_ins)
    return known


def _field(value: Any, field: inspect.Field, stand_ins: Collection[str]) -> Any:
    try:
        return _known(value, field.type, stand_ins)
    except _UnknownValue:
        if field.default is msgspec.NODEFAULT:
            raise
        return field.default

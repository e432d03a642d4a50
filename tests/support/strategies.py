"""Hypothesis strategies for the protocol's messages, derived from their type annotations."""

from __future__ import annotations

from functools import cache
from string import ascii_lowercase, digits
from typing import Any, TypeVar

import msgspec
from hypothesis import strategies as st
from msgspec import inspect

from vagus_protocol.messages import Payload

P = TypeVar("P", bound=Payload)

# Not `from_regex`, whose first use builds a table of all Unicode characters for several seconds.
names = (
    st.text(ascii_lowercase + digits + "._-", min_size=1, max_size=12)
    .map(lambda name: name.strip("._-"))
    .filter(lambda name: name and "--" not in name)
)
# JSON has no lone surrogates; msgspec refuses to encode them.
texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | texts,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(texts, inner, max_size=3),
    max_leaves=8,
)


@cache
def messages(kind: type[P]) -> st.SearchStrategy[P]:
    """Return a strategy that generates any valid message of type `kind`."""
    return _strategy_for(inspect.type_info(kind))


def _strategy_for(info: Any) -> st.SearchStrategy[Any]:
    match info:
        case inspect.StructType():
            return _struct(info)
        case inspect.StrType(pattern=str()):
            return names
        case inspect.StrType():
            return texts
        case inspect.BytesType():
            return st.binary(max_size=20)
        case inspect.IntType():
            return st.integers(info.ge, info.le)
        case inspect.FloatType():
            return st.floats(info.ge, info.le, allow_nan=False, allow_infinity=False)
        case inspect.BoolType():
            return st.booleans()
        case inspect.NoneType():
            return st.none()
        case inspect.LiteralType():
            return st.sampled_from(info.values)
        case inspect.EnumType():
            return st.sampled_from(list(info.cls))
        case inspect.VarTupleType():
            return st.lists(_strategy_for(info.item_type), max_size=2).map(tuple)
        case inspect.DictType():
            return st.dictionaries(_strategy_for(info.key_type), _strategy_for(info.value_type), max_size=2)
        case inspect.UnionType():
            return st.one_of([_strategy_for(part) for part in info.types])
    raise TypeError(f"no strategy for {info}")


def _struct(info: inspect.StructType) -> st.SearchStrategy[Any]:
    required = {field.name: _strategy_for(field.type) for field in info.fields if field.required}
    optional = {field.name: _strategy_for(field.type) for field in info.fields if not field.required}
    return st.fixed_dictionaries(required, optional=optional).map(lambda values: info.cls(**values))


def as_json(message: msgspec.Struct) -> dict[str, Any]:
    """Return the JSON object that is sent on the wire for `message`."""
    decoded: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(message))
    return decoded


def _without_null(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_null(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_without_null(item) for item in value]
    return "null" if value is None else value


toml_values = json_values.map(_without_null)

"""Encodes and decodes messages in a subprocess that imports only one release's protocol package.

    PYTHONPATH=<the directory that holds its vagus_protocol> python side.py <requests.json >answers.json

Each request is a list; see `handle_request`. A decoded message is returned with all fields, including defaults. An
invalid one is returned as {"rejected": reason}.
"""

from __future__ import annotations

import json
import sys
from enum import Enum
from typing import Any

import msgspec
from msgspec import inspect

from vagus_protocol import messages, probe, signing, topics
from vagus_protocol.codec import Rejected, decode, encode

KINDS = tuple(kind.__name__ for kind in messages.Payload.__subclasses__())
KEY = bytes(range(32))
FLEET, NODE = "home", "tokyo"


def schemas() -> dict[str, Any]:
    """Return the JSON Schema of every message and nested type, by name."""
    _, components = msgspec.json.schema_components([getattr(messages, kind) for kind in KINDS], ref_template="{name}")
    for name, schema in components.items():
        part = getattr(messages, name)
        assert not hasattr(part, "__post_init__"), f"{name} has validation that its schema cannot record"
        if "prefixItems" in schema:
            # This struct is encoded as an array, so record the field name of each position.
            schema["names"] = part.__struct_fields__
        del schema["title"]
        schema.pop("description", None)
    return components


def samples() -> list[tuple[str, str]]:
    """Return (type, JSON) samples of every message.

    Each message appears with all fields, with only the required fields, and once for every alternative or boundary
    value of each field.
    """
    return [
        (kind, encode(value).decode())
        for kind in KINDS
        for value in _sample_values(inspect.type_info(getattr(messages, kind)))
    ]


def _sample_values(info: Any) -> list[Any]:
    """Return sample values of a type, with a typical value first."""
    match info:
        case inspect.StructType():
            return _sample_structs(info)
        case inspect.StrType(pattern=str()):
            return ["tokyo-1", "a" * 63]
        case inspect.StrType(max_length=maximum):
            return ["words ✓", "x" * (maximum or 2000)]
        case inspect.IntType(ge=minimum, le=maximum):
            return [1, *(bound for bound in (minimum, maximum) if bound is not None)]
        case inspect.FloatType(ge=minimum, le=maximum):
            return [0.5, *(float(bound) for bound in (minimum, maximum) if bound is not None)]
        case inspect.BytesType():
            return [b"\0\xff", b""]
        case inspect.BoolType():
            return [True, False]
        case inspect.NoneType():
            return [None]
        case inspect.LiteralType(values=values):
            return list(values)
        case inspect.EnumType(cls=cls):
            return list(cls)
        case inspect.VarTupleType(item_type=item):
            typical, *others = _sample_values(item)
            return [(typical, typical), (), *((other,) for other in others)]
        case inspect.DictType(key_type=keys, value_type=value):
            (key, *other_keys), (typical, *others) = _sample_values(keys), _sample_values(value)
            return [
                {key: typical},
                {},
                *({other: typical} for other in other_keys),
                *({key: other} for other in others),
            ]
        case inspect.UnionType(types=types):
            return [value for part in types for value in _sample_values(part)]
    raise TypeError(f"no sample values for {info}: add a case to _sample_values")


def _sample_structs(info: inspect.StructType) -> list[Any]:
    values = {field.name: _sample_values(field.type) for field in info.fields}
    bare = {field.name: values[field.name][0] for field in info.fields if field.required}
    full = {name: options[0] for name, options in values.items()}
    changed = [bare | {name: other} for name, options in values.items() for other in options[1:]]
    return [info.cls(**fields) for fields in (full, bare, *changed)]


def _typical(kind: str, **changes: Any) -> Any:
    typical = _sample_values(inspect.type_info(getattr(messages, kind)))[0]
    return msgspec.structs.replace(typical, fleet=FLEET, **changes)


def seal(kind: str, message: Any) -> str:
    if kind == "Desired":
        return signing.seal(message, signing.node_key(KEY, NODE)).decode()
    if kind == "Card":
        return signing.seal_card(message, signing.node_key(KEY, NODE))
    if kind == "Roster":
        return signing.seal_roster(message, signing.node_key(KEY, NODE)).decode()
    return signing.seal_orders(message, signing.orders_key(KEY)).decode()


def sealed() -> list[tuple[str, str]]:
    member = msgspec.structs.replace(_typical("Card").member, name=NODE)
    changes = {"Desired": {"node": NODE}, "Orders": {}, "Card": {"member": member}, "Roster": {"node": NODE}}
    return [(kind, seal(kind, _typical(kind, **fields))) for kind, fields in changes.items()]


def open_signed(kind: str, payload: bytes) -> Any:
    if kind == "Desired":
        return signing.open_sealed(payload, signing.node_key(KEY, NODE), FLEET, NODE)
    if kind == "Card":
        return signing.open_card(payload.decode(), signing.node_key(KEY, NODE), FLEET, NODE)
    if kind == "Roster":
        return signing.open_roster(payload, signing.node_key(KEY, NODE), FLEET, NODE)
    return signing.open_orders(payload, signing.orders_key(KEY), FLEET)


def packets() -> list[str]:
    """Return probe packets of each kind that all releases accept, with and without link states."""
    key, views = signing.probe_key(KEY), tuple((probe.path_hash(state), state) for state in messages.LinkState)
    encoded = []
    for kind in (member for member in probe.Kind if member.name != "BEAT"):
        for link_states in (views, ()):
            names = (probe.name_hash("tokyo"), probe.name_hash("austin"), probe.name_hash("boot"))
            encoded.append(
                probe.pack(probe.Packet(kind, *names, 2**32 - 1, 2**64 - 1, 7, 8, 9, link_states), key).hex()
            )
    return encoded


def all_topics() -> list[str]:
    nodes = [topics.node(FLEET, NODE, leaf) for leaf in topics.NODE_LEAVES]
    subscribed = [*topics.controller_subscriptions(FLEET), *topics.agent_subscriptions(FLEET, NODE)]
    filters = [topic.replace("+", NODE) for topic, _ in subscribed]
    return sorted({*nodes, *filters, topics.controller(FLEET, "brain"), topics.orders(FLEET, "brain")})


def dump(value: Any) -> Any:
    """Convert a value to JSON types, including the fields that have their default."""
    if isinstance(value, Rejected):
        return {"rejected": value.reason}
    if isinstance(value, msgspec.Struct):
        return {name: dump(getattr(value, name)) for name in value.__struct_fields__}
    if isinstance(value, dict):
        return {key: dump(item) for key, item in value.items()}
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return {type(value).__name__: {name: dump(getattr(value, name)) for name in value._fields}}
    if isinstance(value, tuple | list):
        return [dump(item) for item in value]
    if isinstance(value, bytes):
        return value.hex()
    return value.value if isinstance(value, Enum) else value


def handle_request(request: list[str]) -> Any:
    match request:
        case ["schemas"]:
            return schemas()
        case ["samples"]:
            return samples()
        case ["read", kind, payload]:
            return dump(decode(payload.encode(), getattr(messages, kind)))
        case ["sealed"]:
            return sealed()
        case ["open", kind, payload]:
            return dump(open_signed(kind, payload.encode()))
        case ["reseal", kind, payload]:
            return seal(kind, open_signed(kind, payload.encode()))
        case ["packets"]:
            return packets()
        case ["unpack", packet]:
            return dump(probe.unpack(bytes.fromhex(packet), signing.probe_key(KEY)))
        case ["topics"]:
            return all_topics()
        case ["parse", topic]:
            return dump(topics.parse(topic))
    raise ValueError(request)


if __name__ == "__main__":
    json.dump([handle_request(request) for request in json.load(sys.stdin)], sys.stdout)

"""Decodes messages as an earlier release did, using the JSON Schema that was recorded for that release.

Every release decodes messages with plain msgspec types. This module rebuilds the types from the schema, so it validates
messages and fills in defaults just as the release did.
"""

from __future__ import annotations

from functools import cache, reduce
from operator import or_
from typing import Annotated, Any, Literal

import msgspec

from contract.wire.side import dump

_PLAIN = {"string": str, "integer": int, "number": float, "boolean": bool, "null": None}
_BOUNDS = {"minimum": "ge", "maximum": "le", "maxLength": "max_length", "maxItems": "max_length", "pattern": "pattern"}
_OTHER = {"type", "default", "items", "propertyNames", "additionalProperties"}


class SchemaDecoder:
    def __init__(self, schemas: dict[str, Any]) -> None:
        self._named = cache(lambda name: self._type(schemas[name]))

    def decode(self, kind: str, payload: str) -> Any:
        """Decode a message of type `kind` into JSON values, or return {"rejected": reason} if it is invalid.

        The result has the same form as side.py's answer to a "read" request, so the two can be compared.
        """
        try:
            return dump(msgspec.json.decode(payload, type=self._named(kind)))
        except msgspec.ValidationError as error:
            return {"rejected": str(error)}

    def _struct(self, properties: dict[str, Any], **options: bool) -> Any:
        fields = [
            (name, self._type(schema), schema.get("default", msgspec.NODEFAULT)) for name, schema in properties.items()
        ]
        return msgspec.defstruct("Message", fields, kw_only=True, **options)

    def _type(self, schema: dict[str, Any]) -> Any:
        match schema:
            case {"$ref": name}:
                return self._named(name)
            case {"enum": values}:
                return Literal[tuple(values)]
            case {"anyOf": alternatives}:
                return reduce(or_, map(self._type, alternatives))
            case {"properties": properties}:
                closed = schema.get("additionalProperties") is False
                return self._struct(properties, forbid_unknown_fields=closed)
            case {"names": names, "prefixItems": items}:
                properties = dict(zip(names, items, strict=True))
                return self._struct(properties, array_like=True, forbid_unknown_fields="maxItems" in schema)
            case {"items": item}:
                base = list[self._type(item)]
            case {"additionalProperties": value}:
                base = dict[self._type({"type": "string", **schema.get("propertyNames", {})}), self._type(value)]
            case {"contentEncoding": "base64"}:
                return bytes
            case _:
                base = _PLAIN[schema["type"]]
        # Raise on unknown schema keywords, because ignoring one would accept more than the release does.
        bounds = {_BOUNDS[keyword]: schema[keyword] for keyword in schema.keys() - _OTHER}
        return Annotated[base, msgspec.Meta(**bounds)] if bounds else base

"""Prints the API's views as TypeScript declarations, so that the page's scripts are checked against the real fields.

A script names them `Api.FleetView`, `Api.NodeView` and so on.
"""

from __future__ import annotations

import importlib
import json
import pkgutil
import sys
from typing import Any

import msgspec

from vagus_controller import models
from vagus_controller.models import records

_PRIMITIVES = {"string": "string", "integer": "number", "number": "number", "boolean": "boolean", "null": "null"}
# Views to which store.js adds `heard`, the time at which the page received them.
_TIMESTAMPED_VIEWS = ("FleetView", "NodeView", "PairView", "QuorumView")


def to_typescript(schema: dict[str, Any]) -> str:
    if "$ref" in schema:
        return schema["$ref"].replace(".", "_")
    if "anyOf" in schema:
        return " | ".join(map(to_typescript, schema["anyOf"]))
    if "enum" in schema:
        return " | ".join(map(json.dumps, schema["enum"]))
    if "prefixItems" in schema:
        return f"[{', '.join(map(to_typescript, schema['prefixItems']))}]"
    if "items" in schema:
        return f"Array<{to_typescript(schema['items'])}>"
    if "properties" in schema:
        fields = (
            f"{name}{'?' * (name in schema.get('omitted', ()))}: {to_typescript(field)}"
            for name, field in schema["properties"].items()
        )
        return f"{{ {'; '.join(fields)} }}"
    if "additionalProperties" in schema:
        return f"Record<string, {to_typescript(schema['additionalProperties'])}>"
    return _PRIMITIVES.get(schema.get("type", ""), "unknown")


def subclasses(base: type) -> list[type]:
    return [descendant for cls in base.__subclasses__() for descendant in (cls, *subclasses(cls))]


def main() -> None:
    for module in pkgutil.iter_modules(models.__path__, f"{models.__name__}."):
        importlib.import_module(module.name)
    roots = [cls for cls in subclasses(records.View) if cls.__module__.startswith(models.__name__)]
    _, schemas = msgspec.json.schema_components(roots, ref_template="{name}")
    # The agents' messages leave out fields that have their default.
    sparse = {cls.__name__ for cls in subclasses(msgspec.Struct) if cls.__struct_config__.omit_defaults}
    lines = []
    for name, schema in schemas.items():
        if name in sparse and "properties" in schema and name not in {cls.__name__ for cls in roots}:
            schema["omitted"] = schema["properties"].keys() - schema["required"]
        if name in _TIMESTAMPED_VIEWS:
            schema["properties"]["heard"] = {"type": "number"}
        lines.append(f"  type {name.replace('.', '_')} = {to_typescript(schema)};\n")
    sys.stdout.write(f"declare namespace Api {{\n{''.join(lines)}}}\n")


if __name__ == "__main__":
    main()

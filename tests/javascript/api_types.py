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

from vagus_controller.models import chart_views, records, views

_PLAIN = {"string": "string", "integer": "number", "number": "number", "boolean": "boolean", "null": "null"}
# Views to which store.js adds `heard`, the time at which the page received them.
_HEARD = ("FleetView", "NodeView", "PairView", "QuorumView")


def typescript(schema: dict[str, Any]) -> str:
    if "$ref" in schema:
        return schema["$ref"].replace(".", "_")
    if "anyOf" in schema:
        return " | ".join(map(typescript, schema["anyOf"]))
    if "enum" in schema:
        return " | ".join(map(json.dumps, schema["enum"]))
    if "prefixItems" in schema:
        return f"[{', '.join(map(typescript, schema['prefixItems']))}]"
    if "items" in schema:
        return f"Array<{typescript(schema['items'])}>"
    if "properties" in schema:
        fields = (
            f"{name}{'?' * (name in schema.get('omitted', ()))}: {typescript(field)}"
            for name, field in schema["properties"].items()
        )
        return f"{{ {'; '.join(fields)} }}"
    if "additionalProperties" in schema:
        return f"Record<string, {typescript(schema['additionalProperties'])}>"
    return _PLAIN.get(schema.get("type", ""), "unknown")


def subclasses(base: type) -> list[type]:
    return [found for each in base.__subclasses__() for found in (each, *subclasses(each))]


def main() -> None:
    for module in pkgutil.iter_modules(views.__path__, f"{views.__name__}."):
        importlib.import_module(module.name)
    modules = (records.__name__, views.__name__, chart_views.__name__)
    roots = [each for each in subclasses(records.View) if each.__module__.startswith(modules)]
    _, schemas = msgspec.json.schema_components(roots, ref_template="{name}")
    # The agents' messages leave out fields that have their default.
    sparse = {each.__name__ for each in subclasses(msgspec.Struct) if each.__struct_config__.omit_defaults}
    lines = []
    for name, schema in schemas.items():
        if name in sparse and "properties" in schema and name not in {each.__name__ for each in roots}:
            schema["omitted"] = schema["properties"].keys() - schema["required"]
        if name in _HEARD:
            schema["properties"]["heard"] = {"type": "number"}
        lines.append(f"  type {name.replace('.', '_')} = {typescript(schema)};\n")
    sys.stdout.write(f"declare namespace Api {{\n{''.join(lines)}}}\n")


if __name__ == "__main__":
    main()

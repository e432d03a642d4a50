"""The tables of both daemons' settings, and of the Ansible variables."""

from __future__ import annotations

import json
import types
from collections.abc import Mapping
from typing import Any

import msgspec

from reference_tables.table import Meanings, require_same, table
from vagus_agent.config import Config as AgentConfig
from vagus_controller.config import Config as ControllerConfig
from vagus_inventory.variables import Variable, declared_variables
from vagus_protocol.metrics import SENSORS
from vagus_runtime.settings import format_value


def tables(meanings: Mapping[str, Meanings]) -> dict[str, str]:
    result = {"ansible": table(("variable", "default", "meaning"), map(_variable_row, declared_variables().values()))}
    # The sensors' thresholds have their own table.
    sensors = {f"thresholds[].{sensor.key}" for sensor in SENSORS}
    for daemon, kind in (("agent", AgentConfig), ("controller", ControllerConfig)):
        defaults = _defaults(kind)
        documented = [key for section in meanings[daemon].values() for key in section]
        require_same(f"[{daemon}.*] in docs/reference/meanings.toml", documented, defaults.keys() - sensors)
        for name, section in meanings[daemon].items():
            rows = [(f"`{key}`", defaults[key], meaning) for key, meaning in section.items()]
            result[f"{daemon}.{name}"] = table(("key", "default", "meaning"), rows)
    return result


def _variable_row(variable: Variable) -> tuple[str, str, str]:
    value = variable.default
    default = value if isinstance(value, str) and value else json.dumps(value)
    kind = " or ".join(map(str, variable.choices)) or variable.kind
    return f"`{variable.name}` ({kind})", "required" if variable.required else f"`{default}`", variable.description


def _defaults(kind: type[msgspec.Struct], prefix: str = "") -> dict[str, str]:
    defaults: dict[str, str] = {}
    for field in msgspec.structs.fields(kind):
        key = prefix + field.name
        struct, many = _struct(field.type)
        default = (
            "required"
            if field.required
            else "automatic"
            if field.default is msgspec.UNSET
            else "none"
            if field.default is None
            else f"`{_format_default(field.default, key)}`"
        )
        if struct is None or many or field.required or field.default is None:
            defaults[key] = default
        if struct is not None:
            defaults |= _defaults(struct, f"{key}[]." if many else f"{key}.")
    return defaults


def _struct(kind: Any) -> tuple[type[msgspec.Struct] | None, bool]:
    """Return the struct type that a field holds (or None), and whether the field holds several of them."""
    parts = getattr(kind, "__args__", ())
    for part in (kind, *parts):
        if isinstance(part, type) and not isinstance(part, types.GenericAlias) and issubclass(part, msgspec.Struct):
            return part, isinstance(kind, types.GenericAlias)
    return None, False


def _format_default(default: Any, key: str) -> str:
    if key in ("steering.mark", "steering.mask"):
        return f"{default:#x}"
    if isinstance(default, tuple):
        return "[" + ", ".join(map(format_value, default)) + "]"
    return "{}" if default == {} or default is msgspec.NODEFAULT else format_value(default)

"""Finds stored data that this release may write, and that the previous release would reject.

As a program, this module prints the JSON Schemas of the stored types of whichever release Python imports.
"""

from __future__ import annotations

import json
import operator
import os
import pkgutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

Schema = dict[str, Any]

# The type of each file, table and saved state that both releases read. A type that has moved lists its older name too.
STORED_TYPES: Final = {
    "settings.json": "vagus_controller.settings.additions:SettingsHistory",
    "accounts.json": "vagus_controller.accounts.model:Accounts",
    "sessions.json": "vagus_controller.accounts.sessions:SessionState",
    "nodes.json": "vagus_controller.joining.registry:Registry",
    "join-lines.json": "vagus_controller.joining.shared_lines:SharedLines",
    "saved deliveries": "vagus_controller.notify.saved_deliveries:_DeliveryStatus",
    "saved peering": "vagus_protocol.messages:Peering",
    "events": "vagus_controller.models.views:EventEntry",
    "ledger": "vagus_controller.models.records:LedgerEntry",
    "incidents": "vagus_controller.models.records:IncidentView",
    "charts": "vagus_controller.history.rollup:Chunk",
    "saved engine": "vagus_controller.core.engine:_EngineState",
    "saved incidents": "vagus_controller.core.incidents.saved:SavedIncident",
    "saved notifications": "vagus_controller.core.notifications.manager:_SavedIncidentState "
    "vagus_controller.core.incidents.manager:_SavedIncidentState",
    "saved faults": "vagus_controller.history.open_faults:_Saved",
    "saved load": "vagus_controller.core.detect.load.detector:_SavedBaselines",
    "saved trends": "vagus_faults.trends:SavedTrends vagus_protocol.machine.trends:SavedTrends",
    "saved availability": "vagus_controller.history.availability:AvailabilitySample",
    "saved clock": "vagus_controller.core.clock:ClockState",
    "saved guide": "vagus_controller.views.guide:_GuideProgress",
    "backup manifest": "vagus_controller.maintenance.backup_file:Manifest",
    "state.json": "vagus_agent.links.assigned.state_file:SelectorState vagus_agent.failover.state_file:SelectorState",
    "roster.json": "vagus_protocol.messages:Roster",
    "access-rules.json": "vagus_agent.overlay.saved_policy:_SavedPolicy vagus_agent.access.saved:_SavedPolicy",
    "claims.json": "vagus_agent.uplink.claim_guard:_ClaimState",
    "pod-subnets.json": "vagus_agent.links.pods.pods:SubnetOwner vagus_agent.cluster.service:SubnetOwner",
    "ports.json": "vagus_agent.failover.ports.service:SavedPort vagus_agent.ports.service:SavedPort",
    "restart-orders.json": "vagus_agent.repair.orders:_SavedOrders",
    "attempts.json": "vagus_agent.repair.root.attempts_file:RestartAttempts",
    "resolver.json": "vagus_agent.names.updater:_MachineMemory",
}
# For each constraint, a test of whether the new limit keeps within the old one.
_CONSTRAINTS: Final = {
    **dict.fromkeys(("maximum", "exclusiveMaximum", "maxLength", "maxItems"), operator.le),
    **dict.fromkeys(("minimum", "exclusiveMinimum", "minLength", "minItems"), operator.ge),
    "pattern": operator.eq,
}


def load_schemas(environ: Mapping[str, str]) -> dict[str, Schema]:
    """Return the schemas of the release that Python imports with these environment variables."""
    command = [sys.executable, "-P", __file__]
    result = subprocess.run(command, env={**os.environ, **environ}, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    schemas: dict[str, Schema] = json.loads(result.stdout)
    return schemas


def rejections(new: Mapping[str, Schema], old: Mapping[str, Schema]) -> list[str]:
    """Describe each field or value that the `new` schemas allow and the `old` ones reject."""
    return [problem for name in STORED_TYPES for problem in _compare(new[name], old[name], name)]


def _compare(new: Schema, old: Schema, path: str) -> Iterator[str]:
    if not old.keys() & {"type", "enum", "anyOf"}:
        return
    if "anyOf" in new:
        for choice in new["anyOf"]:
            yield from _compare(choice, old, path)
    elif "anyOf" in old:
        alike = [choice for choice in old["anyOf"] if (choice == {"type": "null"}) == (new == {"type": "null"})]
        yield from min((list(_compare(new, choice, path)) for choice in alike or old["anyOf"]), key=len)
    elif "enum" in old:
        yield from (f"{path}: new value {value!r}" for value in new.get("enum", ["any"]) if value not in old["enum"])
    elif (kind := _type_of(new)) != old["type"] and (kind, old["type"]) != ("integer", "number"):
        yield f"{path}: {kind} instead of {old['type']}"
    elif "enum" not in new:
        yield from _compare_content(new, old, path)


def _compare_content(new: Schema, old: Schema, path: str) -> Iterator[str]:
    for key, is_within in _CONSTRAINTS.items():
        if key in old and not (key in new and is_within(new[key], old[key])):
            yield f"{path}: {key} was {old[key]}"
    fields, old_fields = _fields(new), _fields(old)
    yield from (f"{path}.{name}: required field removed" for name in old.get("required", ()) if name not in fields)
    for name, field in fields.items():
        if name in old_fields:
            yield from _compare(field, old_fields[name], f"{path}.{name}")
        elif old.get("additionalProperties") is False:
            yield f"{path}.{name}: new field"
    for key in ("items", "additionalProperties", "propertyNames"):
        if isinstance(old.get(key), dict):
            yield from _compare(new.get(key) or {}, old[key], f"{path}[]")


def _fields(schema: Schema) -> dict[Any, Schema]:
    """Return the fields of an object by name, or those of a tuple by position."""
    return schema.get("properties") or dict(enumerate(schema.get("prefixItems", ())))


def _type_of(schema: Schema) -> str:
    if "enum" in schema:
        return "string" if isinstance(schema["enum"][0], str) else "integer"
    return str(schema.get("type", "anything"))


def _inline(schema: Any, definitions: Schema) -> Any:
    """Replace each reference with its definition."""
    if isinstance(schema, list):
        return [_inline(part, definitions) for part in schema]
    if not isinstance(schema, dict):
        return schema
    if "$ref" in schema:
        return _inline(definitions[schema["$ref"]], definitions)
    return {key: _inline(part, definitions) for key, part in schema.items()}


def _schema_of(names: str) -> Any:
    for name in names.split():
        with suppress(ImportError, AttributeError):
            kind = pkgutil.resolve_name(name)
            (schema,), definitions = msgspec.json.schema_components(
                [kind], ref_template="{name}", schema_hook=lambda _kind: {"description": "any value"}
            )
            return _inline(schema, definitions)
    raise SystemExit(f"{names} does not exist: add the type's new name to STORED_TYPES in {__file__}")


if __name__ == "__main__":
    json.dump({label: _schema_of(names) for label, names in STORED_TYPES.items()}, sys.stdout)

"""Jinja filters used by the vagus roles."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[1]))
try:
    from vagus_inventory import hosts, readiness, reload, tailscale
    from vagus_inventory.coercion import coerce
    from vagus_inventory.native import to_native
    from vagus_inventory.yaml_source import SourceIndex
finally:
    sys.path.pop(0)


def _parse_json(result: Mapping[str, Any]) -> dict[str, Any]:
    """Parse a command's output as a JSON object. Return {} if that fails, as when the command is not installed."""
    try:
        parsed = json.loads(result.get("stdout", ""))
    except ValueError:
        return {}
    return parsed if isinstance(parsed, dict) else {}


def _check_tailscale(
    prefs: Mapping[str, Any], status: Mapping[str, Any], node: Mapping[str, Any]
) -> dict[str, list[str]]:
    node_args = (node[key] for key in ("addresses", "prefixes", "others", "admits_backup"))
    return tailscale.required_changes(_parse_json(prefs), _parse_json(status), *node_args)


def _silent_nodes(result: Mapping[str, Any], wanted: list[str]) -> list[str]:
    """Return a message for each node in `wanted` that is not reporting to the controller.

    `result` is Ansible's result of running `vagusctl nodes --json`.
    """
    if result.get("rc") != 0:
        return [str(result.get("stderr") or "no response from the controller").strip()]
    return readiness.silent_nodes(json.loads(result["stdout"]), wanted)


def _parse_batches(value: Any) -> Any:
    """Convert `vagus_rollout_batches` to a list of strings, with the rules that validate the inventory."""
    return coerce(to_native(value), tuple[str, ...], "vagus_rollout_batches", SourceIndex(), lambda *_: None)


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {
            "vagus_facts_command": hosts.facts_command,
            "vagus_active": lambda result: hosts.parse_facts(result).get("active", ""),
            "vagus_target": lambda result: hosts.target(hosts.parse_facts(result)),
            "vagus_parts": lambda result, parts: hosts.runnable_parts(hosts.parse_facts(result), parts),
            "vagus_has_parts": hosts.has_parts,
            "vagus_has_wireguard": lambda result: hosts.parse_facts(result).get("wireguard") == "yes",
            "vagus_needs_restart": reload.needs_restart,
            "vagus_batches": _parse_batches,
            "vagus_silent_nodes": _silent_nodes,
            "vagus_rotation_blockers": lambda fleet, plans: readiness.rotation_blockers(
                _parse_json(fleet), json.loads(plans["stdout"])
            ),
            "vagus_tailscale": _check_tailscale,
            "vagus_tailscale_without": lambda prefs, *node_args: tailscale.withdraw_argument(
                _parse_json(prefs), *node_args
            ),
        }

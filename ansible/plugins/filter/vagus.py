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
    from vagus_inventory.coercion import meant
    from vagus_inventory.native import native
    from vagus_inventory.yaml_source import Written
finally:
    sys.path.pop(0)


def _json(result: Mapping[str, Any]) -> dict[str, Any]:
    """Parse a command's output as a JSON object. Return {} if that fails, for example without Tailscale."""
    try:
        told = json.loads(result.get("stdout", ""))
    except ValueError:
        return {}
    return told if isinstance(told, dict) else {}


def _tailscale(prefs: Mapping[str, Any], status: Mapping[str, Any], node: Mapping[str, Any]) -> dict[str, list[str]]:
    own = (node[key] for key in ("addresses", "prefixes", "others", "admits_backup"))
    return tailscale.judge(_json(prefs), _json(status), *own)


def _silent(result: Mapping[str, Any], wanted: list[str]) -> list[str]:
    """Return a message for each wanted node that is not reporting, given the result of `vagusctl nodes --json`."""
    if result.get("rc") != 0:
        return [str(result.get("stderr") or "no response from the controller").strip()]
    return readiness.silent(json.loads(result["stdout"]), wanted)


def _batches(given: Any) -> Any:
    """Parse `vagus_rollout_batches` in the same way as the preflight check does."""
    return meant(native(given), tuple[str, ...], "vagus_rollout_batches", Written(), lambda *_: None)


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {
            "vagus_look": hosts.look,
            "vagus_active": lambda result: hosts.facts(result).get("active", ""),
            "vagus_target": lambda result: hosts.target(hosts.facts(result)),
            "vagus_has_parts": hosts.has_parts,
            "vagus_has_wireguard": lambda result: hosts.facts(result).get("wireguard") == "yes",
            "vagus_needs_restart": reload.needs_restart,
            "vagus_batches": _batches,
            "vagus_silent": _silent,
            "vagus_hindrances": lambda fleet, plans: readiness.hindrances(_json(fleet), json.loads(plans["stdout"])),
            "vagus_tailscale": _tailscale,
            "vagus_tailscale_without": lambda prefs, *own: tailscale.without(_json(prefs), *own),
        }

"""Converts the settings computed for a host (its plan) into the input that `vagus_install` needs for one role."""

from __future__ import annotations

from collections.abc import Mapping
from importlib.resources import files
from pathlib import Path
from typing import Any, Final

from vagus_install.machine import BrokerSpec, ControllerSpec, NodeSpec

# The field of `NodeSpec` that each variable sets. These variables have no default of their own.
_CHOICES: Final = {
    "vagus_discover": "discovers",
    "vagus_repair_tailscale": "repairs_tailscale",
    "vagus_watch_containers": "watches_containers",
    "vagus_watch_disks": "watches_disks",
    "vagus_read_private_pages": "reads_private_pages",
    "vagus_frugal": "is_frugal",
}


def node_choices(variables: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of `NodeSpec` that the inventory sets. The others keep the defaults of setup."""
    return {field: variables[name] for name, field in _CHOICES.items() if variables.get(name) is not None}


def build_task(
    plan: Mapping[str, Any], role: str, state: str, *, restart: bool, reloads: bool, check: bool
) -> dict[str, Any]:
    """Return the input for `vagus_install.playbook` that installs or removes `role`, depending on `state`."""
    payload: dict[str, Any] = {"role": role, "state": state, "restart": restart, "check": check}
    if state == "present":
        # The release's own files override those of the local package.
        examples = (*(files("vagus_agent") / "examples").iterdir(), *Path(plan["release_dir"], "systemd").iterdir())
        payload["shipped"] = {file.name: file.read_text() for file in examples}
        payload["description"] = build_spec(plan, role, reloads=reloads)._asdict()
    return payload


def build_spec(plan: Mapping[str, Any], role: str, *, reloads: bool = False) -> NodeSpec | ControllerSpec | BrokerSpec:
    role_plan = plan[role]
    if role == "node":
        manages_tailscale = plan["vars"]["vagus_tailscale"] and plan["vars"]["vagus_tailscale_manage"]
        return NodeSpec(
            settings=role_plan["toml"],
            authority=plan["ca"],
            keys=role_plan["keys"],
            password=role_plan["password"],
            tunnel_key=plan["tunnel"]["private_key"] + "\n" if "tunnel" in plan else "",
            manages_addresses=plan["vars"]["vagus_service_addresses_manage"],
            reloads=reloads,
            advertised=[*role_plan["addresses"], *role_plan["prefixes"]] if manages_tailscale else [],
            **node_choices(plan["vars"]),
        )
    if role == "controller":
        join = role_plan.get("join", {})
        return ControllerSpec(
            settings=role_plan["toml"],
            authority=plan["ca"],
            fleet_key=role_plan["fleet_key"],
            issued_keys=role_plan["issued_keys"],
            password=role_plan["password"],
            operator_password=role_plan["operator_password"],
            joins=bool(join),
            join_certificate_file=join.get("certificate_file", ""),
            join_certificate=join.get("certificate", ""),
            reloads=reloads,
        )
    return BrokerSpec(**role_plan)

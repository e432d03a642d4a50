"""A valid inventory as the Ansible plugins see it, for tests that break one setting at a time."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from support.sources import REPOSITORY
from vagus_inventory import fleet, variables

SHIPPED = REPOSITORY / "ansible/inventory.example"
# The fleet of the shipped inventory, extended with service addresses and a LAN.
EXAMPLE = Path(__file__).with_name("inventory")
DECLARED_VARIABLES = variables.declared_variables()

HostVariables = dict[str, dict[str, Any]]


def load_example(folder: Path = EXAMPLE) -> tuple[dict[str, list[str]], HostVariables]:
    """Return the example inventory's groups and each host's `vagus_*` variables, as Ansible would read them."""
    hosts = yaml.safe_load((folder / "hosts.yml").read_text())
    shared = yaml.safe_load((folder / "group_vars/all.yml").read_text())
    groups = {group: list(table["hosts"]) for group, table in hosts.items()}
    host_vars: HostVariables = {}
    for table in hosts.values():
        for host, overrides in table["hosts"].items():
            host_vars.setdefault(host, copy.deepcopy(shared)).update(overrides or {})
    return groups, {
        host: {name: value for name, value in values.items() if name.startswith("vagus_")}
        for host, values in host_vars.items()
    }


def read_fleet(
    changes: Mapping[str, Mapping[str, Any]] = {}, **groups: list[str]
) -> tuple[fleet.InventoryFleet | None, list[str]]:
    """Parse the example inventory with `changes` and `groups` applied, and return the fleet and its problems.

    `changes` maps a host to its new variable values; None removes a variable.
    """
    example_groups, host_vars = load_example()
    for host, values in changes.items():
        current = host_vars.setdefault(host, dict(host_vars["vps"]))
        for name, value in values.items():
            if value is None:
                current.pop(name, None)
            else:
                current[name] = value
    return fleet.read_inventory(example_groups | groups, host_vars, DECLARED_VARIABLES)


def valid_fleet(changes: Mapping[str, Mapping[str, Any]] = {}, **groups: list[str]) -> fleet.InventoryFleet:
    parsed, problems = read_fleet(changes, **groups)
    assert not problems
    assert parsed is not None
    return parsed

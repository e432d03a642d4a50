"""A valid inventory as the Ansible plugins see it, for tests that break one setting at a time."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from vagus_inventory import fleet, variables

REPOSITORY = Path(__file__).parents[2]
SHIPPED = REPOSITORY / "ansible/inventory.example"
# The fleet of the shipped inventory, extended with service addresses and a LAN.
EXAMPLE = Path(__file__).with_name("inventory")
KNOWN = variables.declared()

Given = dict[str, dict[str, Any]]


def example(folder: Path = EXAMPLE) -> tuple[dict[str, list[str]], Given]:
    """Return the example inventory's groups and each host's `vagus_*` variables, as Ansible would read them."""
    hosts = yaml.safe_load((folder / "hosts.yml").read_text())
    shared = yaml.safe_load((folder / "group_vars/all.yml").read_text())
    groups = {group: list(table["hosts"]) for group, table in hosts.items()}
    given: Given = {}
    for table in hosts.values():
        for host, own in table["hosts"].items():
            given.setdefault(host, copy.deepcopy(shared)).update(own or {})
    return groups, {
        host: {name: value for name, value in theirs.items() if name.startswith("vagus_")}
        for host, theirs in given.items()
    }


def read(changes: Mapping[str, Mapping[str, Any]] = {}, **groups: list[str]) -> tuple[fleet.Fleet | None, list[str]]:
    """Parse the example inventory with `changes` and `groups` applied, and return the fleet and its problems.

    `changes` maps a host to its new variable values; None removes a variable.
    """
    theirs, given = example()
    for host, values in changes.items():
        own = given.setdefault(host, dict(given["vps"]))
        for name, value in values.items():
            if value is None:
                own.pop(name, None)
            else:
                own[name] = value
    return fleet.read(theirs | groups, given, KNOWN)


def sound(changes: Mapping[str, Mapping[str, Any]] = {}, **groups: list[str]) -> fleet.Fleet:
    found, problems = read(changes, **groups)
    assert not problems
    assert found is not None
    return found

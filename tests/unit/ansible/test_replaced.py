"""Tests that a new machine never gets the keys of an earlier host or node of the same name."""

from __future__ import annotations

import json
import os
import tomllib
from typing import Any

import msgspec

from unit.ansible.inventory_samples import valid_fleet
from vagus_controller.joining import key_salts
from vagus_controller.joining.registry import Registry, RegistryEntry
from vagus_install import mosquitto
from vagus_inventory import joined, plan, replaced, secrets
from vagus_inventory.fleet import InventoryFleet
from vagus_protocol.signing import broker_password, key_salt, node_key

FLEET = valid_fleet(
    {"vps": {"vagus_controller_settings": {"join": {"address": "203.0.113.7", "service_networks": ["10.99.0.0/24"]}}}}
)
RUNNING = {name: {"active": "0.10.0"} for name in FLEET.hosts}


def run(stored: dict[str, Any], facts: dict[str, Any], fleet: InventoryFleet = FLEET) -> dict[str, Any]:
    assert list(replaced.find_problems(stored, fleet, facts)) == []
    updated, _ = replaced.complete_secrets(replaced.renew(stored, fleet, facts), fleet, facts, os.urandom)
    assert secrets.validate(updated) == []
    return updated


def keys_of(stored: dict[str, Any], name: str) -> set[str]:
    """Return the node's three secrets, and check that the controller and the broker expect them."""
    own, server = (plan.host_plan(FLEET, FLEET.hosts[host], stored, "") for host in (name, "vps"))
    key, salt = tomllib.loads(own["node"]["keys"])["node"], json.loads(server["controller"]["issued_keys"])[name]
    assert key == node_key(bytes.fromhex(stored["fleet_key"]), name, salt).hex()
    assert mosquitto.password_line(name, own["node"]["password"]) in server["broker"]["passwords"]
    return {key, own["node"]["password"], own["tunnel"]["private_key"]}


def with_registry(registry: Registry) -> dict[str, Any]:
    return RUNNING | {"vps": RUNNING["vps"] | {"joined": msgspec.json.encode(registry).decode()}}


def rejoined(stored: dict[str, Any], name: str) -> tuple[Registry, str]:
    entry, salt = RegistryEntry(name=name, joined_at=5.0), key_salt(bytes.fromhex(stored["fleet_key"]), "second")
    return key_salts.with_salt(Registry(nodes=(entry,)), entry, salt), salt


FIRST = run({}, {name: {} for name in FLEET.hosts})


def test_host_that_returns_to_the_inventory_gets_other_keys_and_the_others_keep_theirs() -> None:
    smaller = valid_fleet(vagus_nodes=["vps", "austin", "berlin"])
    history = [FIRST]
    for _ in range(2):
        history.append(run(run(history[-1], RUNNING, smaller), RUNNING))
    assert len(set().union(*(keys_of(each, "tokyo") for each in history))) == 9
    assert keys_of(history[-1], "austin") == keys_of(FIRST, "austin")
    assert run(history[-1], RUNNING) == history[-1]


def test_new_machine_for_a_listed_host_gets_other_keys() -> None:
    assert keys_of(run(FIRST, RUNNING | {"tokyo": {}}), "tokyo").isdisjoint(keys_of(FIRST, "tokyo"))


def test_new_machine_needs_a_run_that_tells_the_broker() -> None:
    [problem] = replaced.find_problems(FIRST, FLEET, {"tokyo": {}})
    assert problem.startswith("tokyo: ")
    assert problem.endswith(" vps")


def test_first_installation_keeps_its_keys_if_it_is_repeated_or_done_in_parts() -> None:
    assert run(FIRST, {name: {} for name in FLEET.hosts}) == FIRST
    begun = run({}, {"vps": {}})
    finished = run(begun, {"tokyo": {}})
    assert keys_of(finished, "tokyo") == keys_of(begun, "tokyo")
    assert keys_of(run(finished, RUNNING | {"tokyo": {}, "austin": {}}), "tokyo").isdisjoint(keys_of(begun, "tokyo"))


def test_host_does_not_get_the_keys_of_a_removed_node_that_had_a_join_line() -> None:
    stored = run({}, RUNNING, valid_fleet(vagus_nodes=["vps", "austin", "berlin"]))
    updated = run(stored, with_registry(Registry(changed={"tokyo": 1})))
    assert node_key(bytes.fromhex(stored["fleet_key"]), "tokyo").hex() not in keys_of(updated, "tokyo")


def test_listed_node_that_has_joined_again_keeps_the_keys_of_that_join() -> None:
    (registry, salt), key = rejoined(FIRST, "tokyo"), bytes.fromhex(FIRST["fleet_key"])
    [problem] = replaced.find_problems(FIRST, FLEET, with_registry(registry) | {"tokyo": {}})
    assert "nodes add tokyo --again" in problem
    keys = keys_of(run(FIRST, with_registry(registry)), "tokyo")
    assert keys > {node_key(key, "tokyo", salt).hex(), broker_password(key, "tokyo", salt)}
    assert keys.isdisjoint(keys_of(FIRST, "tokyo"))


def test_playbook_keeps_the_new_password_of_a_node_outside_the_inventory() -> None:
    registry, salt = rejoined(FIRST, "osaka")
    salts = joined.salts(with_registry(registry), FIRST["fleet_key"])
    passwords = plan.host_plan(FLEET, FLEET.hosts["vps"], FIRST, "", registry.nodes, salts=salts)["broker"]["passwords"]
    password = broker_password(bytes.fromhex(FIRST["fleet_key"]), "osaka", salt)
    assert mosquitto.password_line("osaka", password) in passwords


def test_new_fleet_key_ends_the_salts() -> None:
    staged, _ = secrets.stage_next(run(FIRST, RUNNING | {"tokyo": {}}), ["tokyo"], os.urandom)
    rotated = secrets.promote_next(staged, ["passwords", "fleet_key"])
    assert "tokyo:key-salt" in staged["passwords"].keys() - rotated["passwords"].keys()
    assert node_key(bytes.fromhex(rotated["fleet_key"]), "tokyo").hex() in keys_of(rotated, "tokyo")

"""Combines the inventory and the secrets into a plan of everything that each host gets."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from vagus_controller.config import Http, Join
from vagus_controller.joining.registry import Entry
from vagus_install import authority, mosquitto
from vagus_inventory import secrets, settings
from vagus_inventory.fleet import Fleet, Host

# A release 0.2 controller recognises by this header that it does not manage all of the broker's users.
_WRITTEN: Final = "# Written by Ansible (role vagus_broker).\n"


def tunnels(fleet: Fleet) -> list[str]:
    """Return the names of the nodes whose backup tunnel the playbooks manage."""
    return [node.name for node in fleet.nodes if node.host["backup_manage"]]


def certificate_hosts(fleet: Fleet) -> list[str] | None:
    """Return the names and addresses that the broker's certificate must cover, or None if none is generated."""
    wanted = [settings.broker_hosts(fleet, host) for host in fleet.brokers]
    return next((hosts for hosts in wanted if hosts is not None), None)


def host_plan(
    fleet: Fleet, host: Host, kept: Mapping[str, Any], given_ca: str, joined: Iterable[Entry] = ()
) -> dict[str, Any]:
    """Return everything that the Ansible roles need to know about one host.

    `kept` holds the complete secrets. `given_ca` is the user's own CA certificate, or "". `joined` lists the nodes that
    were added with a join line.
    """
    plan: dict[str, Any] = {"fleet": fleet.name, "vars": dict(host.values), "parts": _parts(fleet, host)}
    plan["ca"] = given_ca or kept.get("ca", {}).get("certificate", "")
    node = fleet.node_on(host.name)
    if node is not None:
        agent = settings.agent(fleet, node, kept["wireguard"])
        others = (peer for peer in fleet.nodes if peer is not node)
        plan["node"] = {
            "name": node.name,
            "addresses": [f"{address}/{address.max_prefixlen}" for address in node.addresses],
            "prefixes": [str(prefix) for prefix in node.prefixes],
            "toml": settings.toml(agent),
            "others": [str(each) for peer in others for each in (*peer.addresses, *peer.prefixes)],
            "admits_backup": bool(agent.get("cluster", {}).get("admit_backup")),
            "keys": settings.toml(secrets.node_keys(kept, node.name)),
            "password": kept["passwords"][node.name],
            "takes_others": fleet.join is not None,
        }
        if settings.backup_path(node) is not None:
            plan["tunnel"] = {"private_key": kept["wireguard"][node.name]}
    if host.name in fleet.controllers:
        told = settings.controller(fleet, host)
        listens = msgspec.convert({k: v for k, v in told["http"].items() if k in ("host", "port", "token_file")}, Http)
        plan["controller"] = {
            "name": fleet.controllers[host.name],
            "toml": settings.toml(told),
            "url": listens.local_url,
            "token_file": listens.token_file,
            "fleet_key": kept["fleet_key"] + "\n",
            "password": kept["passwords"][secrets.CONTROLLER],
            "operator_password": kept["operator_password"],
        }
        if "join" in told:
            files = {field.name: field.default for field in msgspec.structs.fields(Join)} | told["join"]
            plan["controller"]["join"] = {
                "release": files["release"],
                "certificate_file": files["certificate_file"],
                # Every run generates a different certificate; the host keeps the first one it gets.
                "certificate": authority.pinned(kept["ca"], told["join"]["address"]),
            }
            there = {entry.name for entry in joined if entry.joined_at is not None}
            plan["controller"]["strangers"] = sorted(there - {node.name for node in fleet.nodes})
    if host in fleet.brokers:
        users = settings.users(fleet)
        passwords = {each.name: secrets.joined_password(kept, each.name) for each in joined if fleet.join is not None}
        passwords |= {user: kept["passwords"][user] for user in users}
        connections = host["broker_max_connections"]
        guest = secrets.HOME_ASSISTANT if secrets.HOME_ASSISTANT in users else ""
        plan["broker"] = {
            "settings": mosquitto.settings(port=host["broker_port"], connections=connections),
            "unit": mosquitto.unit(memory=host["broker_memory_max"], connections=connections),
            "acl": _WRITTEN + mosquitto.acl(fleet.name, home_assistant=guest),
            "passwords": "".join(mosquitto.password_line(*one) + "\n" for one in sorted(passwords.items())),
            **{name: kept.get("broker", {}).get(name, "") for name in ("certificate", "key")},
        }
    return plan


def _parts(fleet: Fleet, host: Host) -> list[str]:
    """Return the parts of the release that the host needs."""
    parts = []
    if fleet.node_on(host.name) is not None:
        parts += ["agent", *(["etcd"] if "etcd" in host["agent_settings"] or host["discover"] else [])]
    if host.name in fleet.controllers:
        http = host["controller_settings"].get("http", {})
        parts += ["controller", *(["oidc"] if isinstance(http, Mapping) and "oidc" in http else [])]
    return parts

"""Builds each host's plan from the inventory and the secrets. A plan describes everything to install on one host."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Any, Final

import msgspec

from vagus_controller.config import HttpConfig, JoinConfig
from vagus_controller.joining import issued_keys
from vagus_controller.joining.registry import RegistryEntry
from vagus_install import authority, mosquitto
from vagus_install.machine import NodeSpec
from vagus_inventory import descriptions, secrets, settings
from vagus_inventory.fleet import InventoryFleet, InventoryHost

# The first line of the broker's ACL file. It tells the controller that Ansible manages the broker's users.
_ACL_HEADER: Final = "# Written by Ansible (role vagus_broker).\n"


def managed_tunnel_nodes(fleet: InventoryFleet) -> list[str]:
    """Return the names of the nodes whose backup tunnel the playbooks manage."""
    return [node.name for node in fleet.nodes if node.host["backup_manage"]]


def certificate_hosts(fleet: InventoryFleet) -> list[str] | None:
    """Return the names and addresses that the broker's certificate must cover, or None if none is generated."""
    wanted = [settings.broker_hosts(fleet, host) for host in fleet.brokers]
    return next((hosts for hosts in wanted if hosts is not None), None)


def host_plan(
    fleet: InventoryFleet,
    host: InventoryHost,
    fleet_secrets: Mapping[str, Any],
    user_ca: str,
    joined: Iterable[RegistryEntry] = (),
    salts: Mapping[str, str] = MappingProxyType({}),
) -> dict[str, Any]:
    """Return everything that the Ansible roles need to know about one host.

    `fleet_secrets` holds the complete secrets. `user_ca` is the user's own CA certificate, or "". `joined` lists the
    nodes that were added with the one-line installer, and `salts` has the salts of their keys.
    """
    plan: dict[str, Any] = {"fleet": fleet.name, "vars": dict(host.values), "parts": _release_parts(fleet, host)}
    plan["ca"] = user_ca or fleet_secrets.get("ca", {}).get("certificate", "")
    node = fleet.node_on(host.name)
    if node is not None:
        agent = settings.agent_settings(fleet, node, fleet_secrets["wireguard"])
        # Only nodes that fail over can have addresses that need Tailscale's subnet routes.
        peers = (peer for peer in fleet.failover_nodes if peer is not node)
        others = (
            item for peer in peers for item in (*peer.addresses, *(() if host["monitor_only"] else peer.prefixes))
        )
        plan["node"] = {
            "name": node.name,
            "addresses": [f"{address}/{address.max_prefixlen}" for address in node.addresses],
            "prefixes": [str(prefix) for prefix in node.prefixes],
            "toml": settings.to_toml(agent),
            "others": [str(item) for item in others],
            "admits_backup": host["monitor_only"] or bool(agent.get("cluster", {}).get("admit_backup")),
            "keys": settings.to_toml(secrets.node_keys(fleet_secrets, node.name)),
            "password": fleet_secrets["passwords"][node.name],
            "takes_others": fleet.join is not None,
        }
        if settings.backup_path(node) is not None:
            plan["tunnel"] = {"private_key": fleet_secrets["wireguard"][node.name]}
    if host.name in fleet.controllers:
        controller_settings = settings.controller_settings(fleet, host)
        http = msgspec.convert(
            {k: v for k, v in controller_settings["http"].items() if k in ("host", "port", "token_file")}, HttpConfig
        )
        plan["controller"] = {
            "name": fleet.controllers[host.name],
            "toml": settings.to_toml(controller_settings),
            "url": http.local_url,
            "token_file": http.token_file,
            "fleet_key": fleet_secrets["fleet_key"] + "\n",
            "issued_keys": issued_keys.encode(secrets.key_salts(fleet_secrets)),
            "password": fleet_secrets["passwords"][secrets.CONTROLLER],
            "operator_password": fleet_secrets["operator_password"],
        }
        if "join" in controller_settings:
            files = {field.name: field.default for field in msgspec.structs.fields(JoinConfig)} | controller_settings[
                "join"
            ]
            plan["controller"]["join"] = {
                "release": files["release"],
                "certificate_file": files["certificate_file"],
                # Joining nodes use this certificate to verify the controller. Every playbook run generates a different
                # certificate. That is harmless, because the installer never replaces an existing one.
                "certificate": authority.pinned_pem(fleet_secrets["ca"], controller_settings["join"]["address"]),
            }
            enrolled = {entry.name for entry in joined if entry.joined_at is not None}
            plan["controller"]["strangers"] = sorted(enrolled - {node.name for node in fleet.nodes})
    if host in fleet.brokers:
        users = settings.broker_users(fleet)
        passwords = {
            item.name: secrets.joined_password(fleet_secrets, item.name, salts.get(item.name, ""))
            for item in joined
            if fleet.join is not None
        }
        passwords |= {user: fleet_secrets["passwords"][user] for user in users}
        connections = host["broker_max_connections"]
        guest = secrets.HOME_ASSISTANT if secrets.HOME_ASSISTANT in users else ""
        plan["broker"] = {
            "settings": mosquitto.settings(port=host["broker_port"], connections=connections),
            "unit": mosquitto.unit(memory=host["broker_memory_max"], connections=connections),
            "acl": _ACL_HEADER + mosquitto.acl(fleet.name, home_assistant=guest),
            "passwords": "".join(
                mosquitto.password_line(*credentials) + "\n" for credentials in sorted(passwords.items())
            ),
            **{name: fleet_secrets.get("broker", {}).get(name, "") for name in ("certificate", "key")},
        }
    return plan


def _release_parts(fleet: InventoryFleet, host: InventoryHost) -> list[str]:
    """Return the parts of the release, such as "agent" or "controller", that the host needs."""
    parts = []
    if fleet.node_on(host.name) is not None:
        discovers = NodeSpec("", **descriptions.node_choices(host.values)).discovers
        parts += ["agent", *(["etcd"] if "etcd" in host["agent_settings"] or discovers else [])]
    if host.name in fleet.controllers:
        http = host["controller_settings"].get("http", {})
        parts += ["controller", *(["oidc"] if isinstance(http, Mapping) and "oidc" in http else [])]
    return parts

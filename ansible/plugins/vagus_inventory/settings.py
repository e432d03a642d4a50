"""Builds each host's agent.toml and controller.toml, and validates them with the daemons' own loaders."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_network
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import tomli_w

import vagus_agent.base.settings.loader
import vagus_controller.settings.loader
from vagus_controller.settings.targets import unmatched_warnings
from vagus_install import monitoring
from vagus_install.machine import ETC
from vagus_install.settings import BACKUP, OVERLAY, Table, agent_tables, broker_entry
from vagus_inventory import secrets, tunnel
from vagus_inventory.fleet import Address, InventoryFleet, InventoryHost, InventoryNode
from vagus_runtime.settings import ConfigError


def agent_settings(
    fleet: InventoryFleet,
    node: InventoryNode,
    private_keys: Mapping[str, str] | None = None,
) -> dict[str, Any]:
    """Return the contents of agent.toml for `node`.

    `private_keys` maps each node to its WireGuard private key. It is None before the secrets exist.
    """
    host = node.host
    settings = agent_tables(
        fleet.name,
        node.name,
        host["site"],
        node.addresses,
        paths=_paths(node),
        brokers=_brokers(fleet, host, agent=True),
        roster=_roster_networks(fleet, node),
        tailscale=host["tailscale"],
        cluster=host["cluster_manage"],
        containers=host["snat_containers"],
        enforce_access=host["enforce_access"] is not False,
    )
    if host["monitor_only"] and isinstance(settings["paths"], list):
        settings = monitoring.without_failover(settings)
    settings["mqtt"]["username"] = node.name
    if copies := _copies(host):
        settings["copies"] = copies
    # A node that fails over must know its peers without the controller. A monitored node takes them from the roster.
    if not host["monitor_only"]:
        settings["peers"] = [_peer_table(node, peer) for peer in fleet.failover_nodes if peer is not node]
    # Apply the user's `vagus_agent_settings` first, and add each peer's tunnel settings afterwards. The order matters:
    # a `peers` list from the user replaces the generated list, including any tunnel settings in it.
    settings = deep_merge(settings, {key: value for key, value in host["agent_settings"].items() if key != "paths"})
    path = backup_path(node)
    if path is not None and isinstance(settings["peers"], list):
        name = str(path.get("name"))
        settings["peers"] = [_with_tunnel(peer, name, fleet, private_keys) for peer in settings["peers"]]
    return settings


def _roster_networks(fleet: InventoryFleet, node: InventoryNode) -> Any:
    """Return the networks in which the node accepts peers from the controller, or None if it needs no roster."""
    joining = fleet.join.get("service_networks", []) if fleet.join is not None else None
    if not fleet.monitored_networks or "peers" in node.host["agent_settings"] or not isinstance(joining, list | None):
        return joining
    networks = [*(joining or ()), *fleet.monitored_networks]
    if node.host["monitor_only"]:
        addresses = (address for peer in fleet.failover_nodes for address in peer.addresses)
        networks += [str(ip_network(each)) for each in _without(addresses, fleet.monitored_networks)]
    return list(dict.fromkeys(map(str, networks)))


def _without(addresses: Iterable[Address], networks: Iterable[str]) -> list[Address]:
    """Return the addresses that lie outside all `networks`."""
    parsed = [ip_network(text) for text in networks]
    return [address for address in addresses if not any(address in network for network in parsed)]


def _copies(host: InventoryHost) -> dict[str, Any]:
    """Return the `[copies]` settings that differ from their defaults."""
    table: dict[str, Any] = {} if host["copies"] else {"enabled": False}
    return table | {key: value for key in ("always_ports", "always_etcd") if (value := host[f"copies_{key}"])}


def _paths(node: InventoryNode) -> Any:
    """Return the node's `paths` setting. An invalid user value is passed on, for the agent's loader to report."""
    host = node.host
    default = [
        {"name": OVERLAY, "interface": host["overlay_interface"], "networks": host["overlay_networks"]},
        {"name": BACKUP, "interface": host["backup_interface"]},
    ]
    paths = host["agent_settings"].get("paths", default)
    if not isinstance(paths, list):
        return paths
    generated = {"networks": host["backup_networks"], **(tunnel.path_settings(node) if host["backup_manage"] else {})}
    return [{**path, **deep_merge(generated, path)} if _is_backup(path, host) else path for path in paths]


def _is_backup(path: object, host: InventoryHost) -> bool:
    return isinstance(path, Mapping) and path.get("interface") == host["backup_interface"]


def backup_path(node: InventoryNode) -> Mapping[str, Any] | None:
    """Return the backup path whose tunnel the playbooks manage, or None if there is none."""
    paths = _paths(node)
    if not node.host["backup_manage"] or not isinstance(paths, list):
        return None
    return next((path for path in paths if _is_backup(path, node.host) and isinstance(path["tunnel"], Mapping)), None)


def _with_tunnel(peer: Any, path: str, fleet: InventoryFleet, private_keys: Mapping[str, str] | None) -> Any:
    """Add the WireGuard settings to an entry of `peers`, if that peer is in the inventory and uses `path`."""
    if not isinstance(peer, Mapping):
        return peer
    node = fleet.nodes_by_name.get(str(peer.get("name")))
    paths = peer.get("paths") or [path]
    if node is None or (peer_path := backup_path(node)) is None or not isinstance(paths, list) or path not in paths:
        return peer
    if private_keys is None:
        key = base64.b64encode(hashlib.sha256(node.name.encode()).digest()).decode()
    else:
        key = secrets.public_key(private_keys[node.name])
    generated = {"via": {path: _to_strings(node.backup)}, "tunnels": {path: tunnel.peer_settings(node, peer_path, key)}}
    return {**peer, **deep_merge(generated, peer)}


def controller_settings(fleet: InventoryFleet, host: InventoryHost) -> dict[str, Any]:
    """Return the contents of controller.toml for `host`."""
    overrides = dict(host["controller_settings"])
    settings: dict[str, Any] = {
        "fleet": fleet.name,
        "name": fleet.controllers[host.name],
        "fleet_key_file": f"{ETC}/controller/fleet.key",
        "nodes": [node.name for node in fleet.nodes],
        "mqtt": {
            "username": secrets.CONTROLLER,
            "password_file": f"{ETC}/controller/mqtt-password",
            "ca_file": f"{ETC}/ca.pem",
            "brokers": list(_brokers(fleet, host, agent=False)),
        },
        "http": {"password_file": f"{ETC}/controller/operator-password"},
    }
    if fleet.join is not None and host in fleet.brokers:
        # Monitored hosts need not set the backup's networks.
        first = fleet.failover_nodes[0].host if fleet.failover_nodes else host
        settings["join"] = {"backup_networks": first["backup_networks"], "broker_port": host["broker_port"]}
        if not fleet.failover_nodes:
            settings["join"]["monitor_only"] = True
    elif fleet.join is not None:
        # This is a standby controller, and new nodes join through the main controller on the broker's host. The standby
        # may have to take over before a playbook run has added those nodes to its settings. So leave `nodes` empty,
        # which makes the standby accept any node.
        overrides.pop("join", None)
        settings["nodes"] = []
    return deep_merge(settings, overrides)


def _peer_table(node: InventoryNode, peer: InventoryNode) -> dict[str, Any]:
    table: dict[str, Any] = {"name": peer.name, "addresses": _to_strings(peer.addresses)}
    own_families = {address.version for address in node.addresses}
    if prefixes := [str(prefix) for prefix in peer.prefixes if prefix.version in own_families]:
        table["prefixes"] = prefixes
    if backup_path(node) is None or backup_path(peer) is None:
        families = {address.version for address in (*peer.addresses, *peer.prefixes)}
        table["via"] = {BACKUP: [str(address) for address in peer.backup if address.version in families]}
    return table


def _brokers(fleet: InventoryFleet, host: InventoryHost, *, agent: bool) -> Iterator[Table]:
    """Yield the broker's addresses in the order in which `host` should try them.

    The broker's own host uses loopback. Other hosts try the broker's address on the backup network, then its public
    addresses, then its address on the overlay.
    """
    for broker_host in fleet.brokers:
        port, broker_node = broker_host["broker_port"], fleet.node_on(broker_host.name)
        if broker_host is host:
            yield broker_entry("127.0.0.1", port)
            continue
        public = [broker_entry(address, port) for address in broker_host["broker_addresses"]]
        if broker_node is None or fleet.node_on(host.name) is None:
            yield from public
            continue
        peer = broker_node.name if agent else ""
        on_overlay = broker_node.overlay
        if not host["monitor_only"]:
            yield from (broker_entry(address, port, peer, BACKUP) for address in broker_node.backup)
        elif not on_overlay and not public:
            # Without the backup, the broker's service addresses are the only ones left.
            on_overlay = broker_node.addresses
        overlay = [broker_entry(address, port, peer, OVERLAY) for address in on_overlay]
        # A fleet that only monitors may have no open public port.
        yield from (*public, *overlay) if fleet.failover_nodes else (*overlay, *public)


def broker_addresses_in_use(fleet: InventoryFleet) -> set[str]:
    """Return every broker address that appears in an agent's or a controller's settings."""
    all_settings = [agent_settings(fleet, node) for node in fleet.nodes]
    all_settings += [controller_settings(fleet, fleet.hosts[name]) for name in fleet.controllers]
    return {entry["host"] for settings in all_settings for entry in settings["mqtt"]["brokers"]}


def broker_hosts(fleet: InventoryFleet, host: InventoryHost) -> list[str] | None:
    """Return the names and addresses that the broker's certificate must cover, or None if the user supplies it."""
    if host["broker_certificate_file"]:
        return None
    node = fleet.node_on(host.name)
    node_addresses = _to_strings((*node.backup, *node.overlay, *node.addresses)) if node is not None else []
    return ["127.0.0.1", "::1", "localhost", *host["broker_addresses"], *node_addresses]


def broker_users(fleet: InventoryFleet) -> list[str]:
    """Return the usernames that may log in to the broker."""
    guests = [secrets.HOME_ASSISTANT] if any(host["broker_home_assistant"] for host in fleet.brokers) else []
    return [secrets.CONTROLLER, *(node.name for node in fleet.nodes), *guests]


def validate(fleet: InventoryFleet) -> list[str]:
    """Return the errors that agent and controller would find in their settings, each with host and key.

    An error that several hosts share is listed once.
    """
    host_by_error: dict[str, str] = {}
    with TemporaryDirectory(prefix="vagus-") as directory:
        for host in fleet.hosts.values():
            node = fleet.node_on(host.name)
            if node is not None:
                errors = _load_errors(
                    agent_settings(fleet, node), "agent", vagus_agent.base.settings.loader.load, directory
                )
                host_by_error |= {message: host_by_error.get(message, host.name) for message in errors}
            if host.name in fleet.controllers:
                errors = _load_errors(
                    controller_settings(fleet, host), "controller", vagus_controller.settings.loader.load, directory
                )
                host_by_error |= {message: host_by_error.get(message, host.name) for message in errors}
    return [f"{host}: {message}" for message, host in host_by_error.items()]


def warnings(fleet: InventoryFleet) -> list[str]:
    """Warn about sites that the controllers' settings mention but no inventory node belongs to.

    The fleet's settings must already be free of errors.
    """
    sites = {node.name: node.host["agent_settings"].get("site", node.host["site"]) for node in fleet.nodes}
    messages = []
    with TemporaryDirectory(prefix="vagus-") as directory:
        file = Path(directory, "controller.toml")
        # Skip the check if nodes can be added with the one-line installer, because the inventory does not list such
        # nodes.
        for name in fleet.controllers if fleet.join is None else ():
            file.write_text(to_toml(controller_settings(fleet, fleet.hosts[name])))
            messages += [
                f"{name}: {warning}"
                for warning in unmatched_warnings(vagus_controller.settings.loader.load(file), sites)
            ]
    return messages


def validate_overrides(fleet: InventoryFleet) -> list[str]:
    """Return only the errors caused by `vagus_agent_settings` and `vagus_controller_settings`.

    Use this instead of `validate` when the inventory already has other errors. Those errors can also make the generated
    settings invalid, and `validate` would report them a second time.
    """
    no_overrides: dict[str, Any] = {"vagus_agent_settings": {}, "vagus_controller_settings": {}}
    hosts = {name: replace(host, values={**host.values, **no_overrides}) for name, host in fleet.hosts.items()}
    nodes = tuple(replace(node, host=hosts[node.host.name]) for node in fleet.nodes)
    base_errors = validate(replace(fleet, hosts=hosts, nodes=nodes))
    return [message for message in validate(fleet) if message not in base_errors]


def _load_errors(
    settings: Mapping[str, Any], name: str, load: Callable[[Path], object], directory: str
) -> Sequence[str]:
    file = Path(directory, f"{name}.toml")
    file.write_text(to_toml(settings))
    try:
        load(file)
    except ConfigError as error:
        return [message.replace(f"{directory}/", "") for message in error.errors]
    return []


def to_toml(settings: Mapping[str, Any]) -> str:
    return tomli_w.dumps(settings)


def deep_merge(base: Mapping[str, Any], overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Merge `overrides` into a copy of `base`. Tables are merged recursively; all other values are replaced."""
    result = dict(base)
    for key, value in overrides.items():
        old = result.get(key)
        result[key] = deep_merge(old, value) if isinstance(old, Mapping) and isinstance(value, Mapping) else value
    return result


def _to_strings(addresses: Iterable[Address]) -> list[str]:
    return [str(address) for address in addresses]

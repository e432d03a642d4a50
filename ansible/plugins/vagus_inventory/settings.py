"""Builds each host's agent.toml and controller.toml, and validates them with the daemons' own loaders."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import tomli_w

import vagus_agent.settings.loader
import vagus_controller.settings.loader
from vagus_controller.settings.targets import unmatched
from vagus_install.machine import ETC
from vagus_install.settings import BACKUP, OVERLAY, Table, broker, tables
from vagus_inventory import secrets, tunnel
from vagus_inventory.fleet import Address, Fleet, Host, Node
from vagus_runtime.settings import ConfigError


def agent(fleet: Fleet, node: Node, private_keys: Mapping[str, str] | None = None) -> dict[str, Any]:
    """Return the contents of agent.toml for `node`.

    `private_keys` maps each node to its WireGuard private key. It is None before the secrets exist.
    """
    host = node.host
    settings = tables(
        fleet.name,
        node.name,
        host["site"],
        node.addresses,
        paths=_paths(node),
        brokers=_brokers(fleet, host, agent=True),
        roster=fleet.join.get("service_networks", []) if fleet.join is not None else None,
        tailscale=host["tailscale"],
        cluster=host["cluster_manage"],
        containers=host["snat_containers"],
    )
    settings["mqtt"]["username"] = node.name
    settings["peers"] = [_peer(node, peer) for peer in fleet.nodes if peer is not node]
    # Lists in `vagus_agent_settings` replace the generated ones. The tunnel settings are added afterwards, so that they
    # are not lost.
    settings = merged(settings, {key: value for key, value in host["agent_settings"].items() if key != "paths"})
    path = backup_path(node)
    if path is not None and isinstance(settings["peers"], list):
        name = str(path.get("name"))
        settings["peers"] = [_with_tunnel(peer, name, fleet, private_keys) for peer in settings["peers"]]
    return settings


def _paths(node: Node) -> Any:
    """Return the node's `paths` setting. An invalid user value is passed on, for the agent's loader to report."""
    host = node.host
    default = [
        {"name": OVERLAY, "interface": host["overlay_interface"], "networks": host["overlay_networks"]},
        {"name": BACKUP, "interface": host["backup_interface"]},
    ]
    paths = host["agent_settings"].get("paths", default)
    if not isinstance(paths, list):
        return paths
    ours = {"networks": host["backup_networks"], **(tunnel.path_settings(node) if host["backup_manage"] else {})}
    return [{**path, **merged(ours, path)} if _is_backup(path, host) else path for path in paths]


def _is_backup(path: object, host: Host) -> bool:
    return isinstance(path, Mapping) and path.get("interface") == host["backup_interface"]


def backup_path(node: Node) -> Mapping[str, Any] | None:
    """Return the backup path whose tunnel the playbooks manage, or None if there is none."""
    paths = _paths(node)
    if not node.host["backup_manage"] or not isinstance(paths, list):
        return None
    return next((path for path in paths if _is_backup(path, node.host) and isinstance(path["tunnel"], Mapping)), None)


def _with_tunnel(peer: Any, path: str, fleet: Fleet, private_keys: Mapping[str, str] | None) -> Any:
    """Add the WireGuard settings to an entry of `peers`, if that peer is in the inventory and uses `path`."""
    if not isinstance(peer, Mapping):
        return peer
    node = next((node for node in fleet.nodes if node.name == peer.get("name")), None)
    paths = peer.get("paths") or [path]
    if node is None or (theirs := backup_path(node)) is None or not isinstance(paths, list) or path not in paths:
        return peer
    if private_keys is None:
        key = base64.b64encode(hashlib.sha256(node.name.encode()).digest()).decode()
    else:
        key = secrets.public_key(private_keys[node.name])
    ours = {"via": {path: _texts(node.backup)}, "tunnels": {path: tunnel.peer_settings(node, theirs, key)}}
    return {**peer, **merged(ours, peer)}


def controller(fleet: Fleet, host: Host) -> dict[str, Any]:
    """Return the contents of controller.toml for `host`."""
    own = dict(host["controller_settings"])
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
        settings["join"] = {"backup_networks": fleet.shared("backup_networks"), "broker_port": host["broker_port"]}
    elif fleet.join is not None:
        # This controller accepts any node: it cannot know which nodes join between playbook runs, and it may become
        # their leader later.
        own.pop("join", None)
        settings["nodes"] = []
    return merged(settings, own)


def _peer(node: Node, peer: Node) -> dict[str, Any]:
    table: dict[str, Any] = {"name": peer.name, "addresses": _texts(peer.addresses)}
    own = {address.version for address in node.addresses}
    if prefixes := [str(prefix) for prefix in peer.prefixes if prefix.version in own]:
        table["prefixes"] = prefixes
    if backup_path(node) is None or backup_path(peer) is None:
        families = {address.version for address in (*peer.addresses, *peer.prefixes)}
        table["via"] = {BACKUP: [str(address) for address in peer.backup if address.version in families]}
    return table


def _brokers(fleet: Fleet, host: Host, *, agent: bool) -> Iterator[Table]:
    """Yield the broker's addresses in the order in which `host` should try them.

    The broker's own host uses loopback. Other hosts try the backup, then the public addresses, then the overlay.
    """
    for machine in fleet.brokers:
        port, there = machine["broker_port"], fleet.node_on(machine.name)
        if machine is host:
            yield broker("127.0.0.1", port)
            continue
        public = [broker(address, port) for address in machine["broker_addresses"]]
        if there is None or fleet.node_on(host.name) is None:
            yield from public
            continue
        peer = there.name if agent else ""
        yield from (broker(address, port, peer, BACKUP) for address in there.backup)
        yield from public
        yield from (broker(address, port, peer, OVERLAY) for address in there.overlay)


def sought_brokers(fleet: Fleet) -> set[str]:
    """Return every broker address that appears in an agent's or a controller's settings."""
    told = [agent(fleet, node) for node in fleet.nodes]
    told += [controller(fleet, fleet.hosts[name]) for name in fleet.controllers]
    return {each["host"] for settings in told for each in settings["mqtt"]["brokers"]}


def broker_hosts(fleet: Fleet, host: Host) -> list[str] | None:
    """Return the names and addresses that the broker's certificate must cover, or None if the user supplies it."""
    if host["broker_certificate_file"]:
        return None
    node = fleet.node_on(host.name)
    own = _texts((*node.backup, *node.overlay, *node.addresses)) if node is not None else []
    return ["127.0.0.1", "::1", "localhost", *host["broker_addresses"], *own]


def users(fleet: Fleet) -> list[str]:
    """Return the usernames that may log in to the broker."""
    guests = [secrets.HOME_ASSISTANT] if any(host["broker_home_assistant"] for host in fleet.brokers) else []
    return [secrets.CONTROLLER, *(node.name for node in fleet.nodes), *guests]


def mistakes(fleet: Fleet) -> list[str]:
    """Return the errors that agent and controller would find in their settings, each with host and key.

    An error that several hosts share is listed once.
    """
    found: dict[str, str] = {}
    with TemporaryDirectory(prefix="vagus-") as directory:
        for host in fleet.hosts.values():
            node = fleet.node_on(host.name)
            if node is not None:
                judged = _judged(agent(fleet, node), "agent", vagus_agent.settings.loader.load, directory)
                found |= {mistake: found.get(mistake, host.name) for mistake in judged}
            if host.name in fleet.controllers:
                judged = _judged(
                    controller(fleet, host), "controller", vagus_controller.settings.loader.load, directory
                )
                found |= {mistake: found.get(mistake, host.name) for mistake in judged}
    return [f"{host}: {mistake}" for mistake, host in found.items()]


def warnings(fleet: Fleet) -> list[str]:
    """Warn about sites that the controllers' settings mention but no inventory node belongs to.

    The fleet's settings must already be free of errors.
    """
    sites = {node.name: node.host["agent_settings"].get("site", node.host["site"]) for node in fleet.nodes}
    found = []
    with TemporaryDirectory(prefix="vagus-") as directory:
        file = Path(directory, "controller.toml")
        # Skip the check if nodes can be added with a join line, because those nodes are not in the inventory.
        for name in fleet.controllers if fleet.join is None else ():
            file.write_text(toml(controller(fleet, fleet.hosts[name])))
            found += [f"{name}: {each}" for each in unmatched(vagus_controller.settings.loader.load(file), sites)]
    return found


def own_mistakes(fleet: Fleet) -> list[str]:
    """Return only the errors caused by `vagus_agent_settings` and `vagus_controller_settings`.

    Use this for a fleet that has other problems, to avoid reporting their side effects as well.
    """
    bare: dict[str, Any] = {"vagus_agent_settings": {}, "vagus_controller_settings": {}}
    hosts = {name: replace(host, values={**host.values, **bare}) for name, host in fleet.hosts.items()}
    nodes = tuple(replace(node, host=hosts[node.host.name]) for node in fleet.nodes)
    others = mistakes(replace(fleet, hosts=hosts, nodes=nodes))
    return [mistake for mistake in mistakes(fleet) if mistake not in others]


def _judged(settings: Mapping[str, Any], name: str, load: Callable[[Path], object], directory: str) -> Sequence[str]:
    file = Path(directory, f"{name}.toml")
    file.write_text(toml(settings))
    try:
        load(file)
    except ConfigError as error:
        return [mistake.replace(f"{directory}/", "") for mistake in error.mistakes]
    return []


def toml(settings: Mapping[str, Any]) -> str:
    return tomli_w.dumps(settings)


def merged(base: Mapping[str, Any], over: Mapping[str, Any]) -> dict[str, Any]:
    """Merge `over` into a copy of `base`. Tables are merged recursively; all other values are replaced."""
    both = dict(base)
    for key, value in over.items():
        old = both.get(key)
        both[key] = merged(old, value) if isinstance(old, Mapping) and isinstance(value, Mapping) else value
    return both


def _texts(addresses: Iterable[Address]) -> list[str]:
    return [str(address) for address in addresses]

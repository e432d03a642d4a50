"""The backup's WireGuard tunnel in agent.toml, and what new settings mean for a running interface."""

from __future__ import annotations

import base64
import tomllib
from collections.abc import Mapping
from ipaddress import ip_address, ip_network
from typing import Any, Final, Literal

from vagus_inventory.fleet import Node

KEY_FILE: Final = "/etc/vagus/agent/wireguard.key"
_LANS: Final = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))


def path_settings(node: Node) -> dict[str, Any]:
    """`endpoint` and `tunnel` of the node's backup path."""
    host = node.host
    tunnel = {
        "addresses": [str(address) for address in node.backup],
        "key_file": KEY_FILE,
        "port": node.port,
        "mtu": host["backup_mtu"],
        "keepalive_s": host["backup_keepalive"],
        "relay": host["backup_relay"],
    }
    name = host["backup_endpoint"]
    endpoint = {"endpoint": f"[{name}]:{node.port}" if ":" in name else f"{name}:{node.port}"} if name else {}
    return {**endpoint, "tunnel": tunnel}


def peer_settings(node: Node, path: Mapping[str, Any], public_key: str) -> dict[str, Any]:
    """The node in its peers' `tunnels`. `path`: its own backup path, with the user's settings applied."""
    table = {"key": public_key, "port": path["tunnel"]["port"]}
    if path.get("endpoint"):
        table |= {"endpoint": path["endpoint"], "relay": path["tunnel"]["relay"] and not path.get("metered")}
    if lan := node.host["backup_lan_addresses"] or _ssh_lan_address(node):
        table["lan"] = lan
    return table


def _ssh_lan_address(node: Node) -> list[str]:
    try:
        address = ip_address(node.host.ssh_address)
    except ValueError:
        return []
    virtual = [*node.addresses, *node.host["backup_networks"], *node.host["overlay_networks"]]
    on_lan = any(address in lan for lan in _LANS) and not any(address in ip_network(each) for each in virtual)
    return [str(address)] if on_lan else []


def interface_addresses(path: Mapping[str, Any]) -> list[str]:
    """The tunnel's addresses with prefix lengths, as `ip address` shows them."""
    networks = [ip_network(text) for text in path["networks"]]
    addresses = map(ip_address, path["tunnel"]["addresses"])
    return [f"{a}/{next((n.prefixlen for n in networks if a in n), a.max_prefixlen)}" for a in addresses]


def change(slurped: Mapping[str, Any], new: str) -> Literal["none", "reload", "recreate", "remove"]:
    """What vagus-tunnel.service needs when `new` replaces the host's agent.toml (`slurped`).

    `tunnel up` adds and updates. Only `tunnel down` removes an interface, address or rule, and needs the old settings.
    """
    try:
        old = tomllib.loads(base64.b64decode(slurped["content"]).decode())
        before = _tunnels(old)
    except (KeyError, ValueError, TypeError):
        return "reload"
    after = _tunnels(tomllib.loads(new))
    if before and not after:
        return "remove"
    if before.keys() - after.keys():
        return "recreate"
    return "none" if before == after else "reload"


def _tunnels(settings: Mapping[str, Any]) -> dict[tuple[str, str], object]:
    """(interface, address) → what can change in place."""
    return {
        (path["interface"], address): (path["tunnel"], settings.get("steering", {}).get("mark"))
        for path in settings["paths"]
        if "tunnel" in path
        for address in interface_addresses(path)
    }

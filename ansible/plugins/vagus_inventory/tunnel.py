"""Builds the settings for the backup's WireGuard tunnel in agent.toml."""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address, ip_network
from typing import Any, Final

from vagus_install.machine import TUNNEL_KEY
from vagus_inventory.fleet import InventoryNode

_LANS: Final = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))


def path_settings(node: InventoryNode) -> dict[str, Any]:
    """Return the `endpoint` and `tunnel` settings of the node's backup path."""
    host = node.host
    tunnel = {
        "addresses": [str(address) for address in node.backup],
        "key_file": TUNNEL_KEY,
        "port": node.port,
        "mtu": host["backup_mtu"],
        "keepalive_s": host["backup_keepalive"],
        "relay": host["backup_relay"],
    }
    name = host["backup_endpoint"]
    endpoint = {"endpoint": f"[{name}]:{node.port}" if ":" in name else f"{name}:{node.port}"} if name else {}
    return {**endpoint, "tunnel": tunnel}


def peer_settings(node: InventoryNode, path: Mapping[str, Any], public_key: str) -> dict[str, Any]:
    """Return the tunnel settings that other nodes need in order to reach this node.

    They go into the `tunnels` table of this node's entry in `peers`. `path` is the node's own backup path, with the
    user's settings applied.
    """
    table = {"key": public_key, "port": path["tunnel"]["port"]}
    if path.get("endpoint"):
        table |= {"endpoint": path["endpoint"], "relay": path["tunnel"]["relay"] and not path.get("metered")}
    if lan := node.host["backup_lan_addresses"] or _ssh_lan_address(node):
        table["lan"] = lan
    return table


def _ssh_lan_address(node: InventoryNode) -> list[str]:
    try:
        address = ip_address(node.host.ssh_address)
    except ValueError:
        return []
    virtual = [*node.addresses, *node.host["backup_networks"], *node.host["overlay_networks"]]
    on_lan = any(address in lan for lan in _LANS) and not any(address in ip_network(network) for network in virtual)
    return [str(address)] if on_lan else []

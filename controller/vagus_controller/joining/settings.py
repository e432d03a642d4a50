"""Generates agent.toml for a node that joins with a join line. The file holds only non-default settings."""

from __future__ import annotations

from collections.abc import Collection
from ipaddress import ip_address
from itertools import count

from vagus_controller.config import JoinConfig
from vagus_controller.joining.registry import RegistryEntry
from vagus_install import monitoring, settings, toml_text
from vagus_install.machine import TUNNEL_KEY
from vagus_protocol.tailscale import TAILSCALE_NETWORKS

INTERFACE = "wg-vagus"
TUNNEL_PORT = 51820

_HEADER = (
    "# Generated when this machine joined the fleet; you can edit it. All settings: vagus-agent example agent.toml\n"
)
_COMMENTS = {
    "roster": "Peers come from the controller.",
    "cluster": "What the agent may change outside its routing table; `sudo vagus-agent routes show` lists it.",
}


def agent_toml(
    fleet: str,
    join: JoinConfig,
    entry: RegistryEntry,
    broker_node: RegistryEntry | None,
    *,
    tailscale: bool,
    port: int = TUNNEL_PORT,
    used_ports: Collection[int] = (),
) -> str:
    """Return the text of agent.toml for the node `entry`.

    `broker_node` is the node on the broker's machine, or None if that machine has not joined as a node. `port` is the
    WireGuard listen port, and applies only if the node has an endpoint. `used_ports` lists the UDP ports that other
    programs occupy.
    """
    only_monitors = join.monitor_only or entry.monitored
    port = port if entry.endpoint or not entry.inner else _free_port(nat_port(entry.inner[0]), used_ports)
    overlay = {"name": settings.OVERLAY, "interface": "tailscale0", "networks": TAILSCALE_NETWORKS}
    backup = {
        "name": settings.BACKUP,
        "interface": INTERFACE,
        "networks": [*map(str, join.backup_networks)],
        "endpoint": entry.endpoint or None,
        "tunnel": {"addresses": entry.inner, "key_file": TUNNEL_KEY, "port": port if port != TUNNEL_PORT else None},
    }
    first, *standbys = join.brokers or (join.address,)
    brokers = [
        settings.broker_entry(host, join.broker_port) for host in ("127.0.0.1" if entry.here else first, *standbys)
    ]
    if broker_node is not None and not entry.here:
        if join.monitor_only and first in broker_node.addresses:
            brokers[0] = settings.broker_entry(first, join.broker_port, broker_node.name, settings.OVERLAY)
        if broker_node.inner:
            brokers.insert(0, settings.broker_entry(broker_node.inner[0], join.broker_port, broker_node.name))
    tables = settings.agent_tables(
        fleet,
        entry.name,
        entry.site,
        entry.addresses,
        paths=[overlay, backup] if tailscale else [backup],
        brokers=brokers,
        roster=join.service_networks,
        tailscale=tailscale,
        cluster=join.keep_addresses,
        containers=join.keep_addresses,
    )
    return _HEADER + toml_text.dumps(monitoring.without_failover(tables) if only_monitors else tables, _COMMENTS)


def tunnel_port(*, flannel_wireguard: bool, used_ports: Collection[int] = ()) -> int:
    """Return the WireGuard listen port for a node that is reachable at a public endpoint.

    This is normally the default port, 51820. Another program may occupy that port, and flannel's wireguard-native
    backend needs both 51820 and 51821. In these cases, return the first free port from 51822.
    """
    return _free_port(51822, used_ports) if flannel_wireguard or TUNNEL_PORT in used_ports else TUNNEL_PORT


def _free_port(first: int, used_ports: Collection[int]) -> int:
    return next(port for port in count(first) if port not in used_ports)


def nat_port(tunnel_address: str) -> int:
    """Return the WireGuard listen port for a node behind NAT, such as 52002 for 10.88.0.2.

    Each node gets a different port. Otherwise, nodes behind the same router would compete for one public port. The
    ports start at 52000, which avoids flannel's ports 51820 and 51821.
    """
    return 52000 + int(ip_address(tunnel_address)) % 1024

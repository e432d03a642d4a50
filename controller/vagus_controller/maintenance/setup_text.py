"""The list of changes with which setup starts, and the summary with which it ends."""

from __future__ import annotations

import textwrap
from typing import Final

from vagus_controller.config import Config, JoinConfig, is_private_address
from vagus_controller.core.fleet.mesh import MAX_FAILOVER_NODES
from vagus_controller.joining.registry import RegistryEntry
from vagus_controller.joining.settings import TUNNEL_PORT
from vagus_install import docker, line_text
from vagus_install.monitoring import ENABLE_COMMAND
from vagus_protocol.tailscale import needs_tailscale

NODES_FOLLOW: Final = """\
Failover is on. Each node sets up its backup as soon as it reaches the
controller; `sudo vagusctl links` shows the result. On a node with a firewall,
run `sudo vagus-agent setup`, which says how to let the backup through."""


def changes(before: Config | None, after: Config, node: str, stale_node: str, *, has_apparmor: bool = False) -> str:
    """List what setup will do. `node` is the name under which this machine joins, or ""."""
    old, join = before.join if before else None, after.join
    items = [f"remove node {stale_node}, which an earlier setup left unfinished"] if stale_node else []
    if before is None and join is not None:
        items += [
            f"create fleet {after.fleet}, with its settings and keys in /etc/vagus",
            f"start vagus-broker (TCP {join.broker_port}) and vagus-controller (TCP {join.port} and {after.http.port})",
        ]
    else:
        items.append("update the broker and restart the controller; the history stays")
    if has_apparmor:
        items.append("allow mosquitto to use the broker's folders, in /etc/apparmor.d/local")
    if old is not None and join is not None:
        if old.address != join.address:
            items.append(f"change the controller's address from {old.address} to {join.address}")
        if old.monitor_only and not join.monitor_only:
            items.append(
                f"turn failover on for every node that is not set to monitoring (at most {MAX_FAILOVER_NODES})"
            )
    if node and join is not None:
        items += line_text.node_changes(node, monitor_only=join.monitor_only, keep=join.keep_addresses)
    return line_text.listing("Setup will:", items)


def summary(fleet: str, join: JoinConfig, own: RegistryEntry | None, *, is_node: bool, is_behind_nat: bool) -> str:
    """Describe the fleet, and how nodes reach this machine. `own` is this machine's entry in the registry, if any."""
    addresses = (
        "keep their Tailscale addresses"
        if join.keep_addresses
        else "get new service addresses; a cluster that runs on Tailscale's addresses needs --keep-addresses"
    )
    ports = [f"TCP {join.port}", f"TCP {join.broker_port}"]
    if not join.monitor_only and (is_node or not docker.is_inside()):
        ports.append(f"UDP {own.endpoint.rpartition(':')[2] if own and own.endpoint else TUNNEL_PORT}")
    listed = f"{', '.join(ports[:-1])} and {ports[-1]}"
    lines = [
        f"Fleet {fleet} is running. Its nodes {addresses}.",
        "This machine is the controller" + (" and a node." if is_node else ", but not a node: add it like any other."),
        f"Nodes reach it at {join.address}, on {listed}.",
    ]
    if needs_tailscale(join.address):
        lines.append("They connect over Tailscale, so no public port is needed.")
    elif is_behind_nat:
        lines.append(f"To do: {join.address} is not one of this machine's addresses. Forward {listed} to it.")
    elif is_private_address(join.address):
        lines.append("Only nodes on this network can join. Reserve the address in your router.")
    if docker.is_inside():
        lines.append("If this machine has a firewall, allow these ports, and the web page's from your own network.")
    if join.monitor_only:
        lines += ["vagus only monitors. To turn failover on later:", f"  {ENABLE_COMMAND}"]
    lines += ["To save the fleet's keys and history:", "  sudo vagus-controller backup FILE"]
    return "".join(textwrap.fill(line, 80, break_on_hyphens=False, break_long_words=False) + "\n" for line in lines)

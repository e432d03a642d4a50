"""Builds a fleet from an Ansible inventory, and reports every problem by host and variable name."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any, Final, NamedTuple

from vagus_controller.joining.settings import nat_port
from vagus_install.names import is_reserved
from vagus_inventory import variables
from vagus_inventory.variables import Variable
from vagus_inventory.yaml_source import SourceIndex
from vagus_protocol.topics import NAME_RULE, is_name

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network

GROUPS: Final = {"vagus_brokers": "vagus_broker", "vagus_controllers": "vagus_controller", "vagus_nodes": "vagus_agent"}
# Maximum length of an interface name in bytes; see dev_valid_name() in Linux.
_MAX_INTERFACE_NAME_BYTES: Final = 15
_BATCH_PATTERN: Final = re.compile(r"[1-9][0-9]*|([1-9][0-9]?|100)%")
_FRUGAL_CONFLICT: Final = (
    "conflicts with vagus_monitor_only: false, because a frugal node is only monitored: set vagus_monitor_only: true "
    "for this host, or vagus_frugal: false"
)
# The values that `vagus_monitor_only` implies.
_WITHOUT_FAILOVER: Final[Mapping[str, Any]] = {
    "vagus_backup_manage": False,
    "vagus_backup_addresses": [],
    "vagus_prefixes": [],
    "vagus_tailscale_manage": False,
}


class InventoryProblem(NamedTuple):
    """An error in the inventory. `host` is "inventory" if the error belongs to no single host."""

    host: str
    variable: str
    message: str


@dataclass(frozen=True, slots=True)
class InventoryHost:
    """An inventory host with the values of all its variables.

    `roles` are the vagus roles that the host gets. `broken` names the variables whose values are invalid and were
    replaced by defaults. `explicit` names the variables that the inventory sets.
    """

    name: str
    roles: frozenset[str]
    values: Mapping[str, Any]
    broken: frozenset[str] = frozenset()
    explicit: frozenset[str] = frozenset()
    ssh_address: str = ""

    def __getitem__(self, variable: str) -> Any:
        return self.values[f"vagus_{variable}"]


@dataclass(frozen=True, slots=True)
class InventoryNode:
    host: InventoryHost
    name: str
    addresses: tuple[Address, ...]
    prefixes: tuple[Network, ...]
    backup: tuple[Address, ...]
    overlay: tuple[Address, ...]

    @property
    def port(self) -> int:
        """Return WireGuard's listen port.

        A node behind NAT derives its default port from its backup address, so that nodes in one home use different
        ports. The one-line installer does the same.
        """
        if self.host["backup_endpoint"] or "vagus_backup_port" in self.host.explicit or not self.backup:
            return int(self.host["backup_port"])
        return nat_port(str(self.backup[0]))


@dataclass(frozen=True)
class InventoryFleet:
    """The whole inventory. Its properties are cached, because they are read for each of hundreds of hosts."""

    hosts: Mapping[str, InventoryHost]
    nodes: tuple[InventoryNode, ...]
    controllers: Mapping[str, str] = field(default_factory=dict)
    """Host → the controller's name."""

    @property
    def name(self) -> str:
        return str(self.shared("fleet"))

    @cached_property
    def failover_nodes(self) -> tuple[InventoryNode, ...]:
        return tuple(node for node in self.nodes if not node.host["monitor_only"])

    @cached_property
    def monitored_networks(self) -> list[str]:
        """Return the networks that contain the monitored nodes' addresses, or [] if no node is only monitored."""
        monitored = (node.host for node in self.nodes if node.host["monitor_only"])
        return list(dict.fromkeys(network for host in monitored for network in host["overlay_networks"]))

    @cached_property
    def nodes_by_name(self) -> Mapping[str, InventoryNode]:
        return {node.name: node for node in reversed(self.nodes)}

    @cached_property
    def _nodes_by_host(self) -> Mapping[str, InventoryNode]:
        return {node.host.name: node for node in self.nodes}

    @cached_property
    def brokers(self) -> list[InventoryHost]:
        return [host for host in self.hosts.values() if "vagus_broker" in host.roles]

    @cached_property
    def join(self) -> Mapping[str, Any] | None:
        """Return the controller's `[join]` settings, which let users add nodes with a one-line command, or None.

        Only the controller on the broker's host counts.
        """
        tables = [host["controller_settings"].get("join") for host in self.brokers if host.name in self.controllers]
        return next((table for table in tables if isinstance(table, Mapping)), None)

    def shared(self, variable: str) -> Any:
        """Return the value of a variable that applies to the whole fleet. Use the first host that has a valid value."""
        hosts = self.hosts.values()
        return next((host for host in hosts if f"vagus_{variable}" not in host.broken), next(iter(hosts)))[variable]

    def node_on(self, host: str) -> InventoryNode | None:
        return self._nodes_by_host.get(host)


def read_inventory(
    groups: Mapping[str, Sequence[str]],
    vars_by_host: Mapping[str, Mapping[str, Any]],
    declared: Mapping[str, Variable],
    source_index: SourceIndex = SourceIndex(),  # noqa: B008
) -> tuple[InventoryFleet | None, list[str]]:
    """Build the fleet from an inventory, and return it with a list of all problems.

    `groups` maps each group to its hosts, and `vars_by_host` maps each host to its variables. An invalid value is
    replaced by its default, so that all other values can still be validated. The fleet is None if there are no hosts.
    """
    empty = [f"the group {group} is empty: it needs at least one host" for group in GROUPS if not groups.get(group)]
    problems = [InventoryProblem("inventory", "", message) for message in empty]
    hosts: dict[str, InventoryHost] = {}
    members = {role: set(groups.get(group, ())) for group, role in GROUPS.items()}
    for name in dict.fromkeys(host for group in GROUPS for host in groups.get(group, ())):
        roles = {role for role, names in members.items() if name in names} | {"vagus_common"}
        if "vagus_agent" in roles:
            roles.add("vagus_backup")
        values, errors = variables.read_variables(vars_by_host[name], frozenset(roles), declared, source_index)
        if values.get("vagus_frugal"):
            if vars_by_host[name].get("vagus_monitor_only") is not None and not values["vagus_monitor_only"]:
                errors.append(("vagus_frugal", _FRUGAL_CONFLICT))
            values["vagus_monitor_only"] = True
        if values["vagus_monitor_only"]:
            errors = [error for error in errors if not error[0].startswith("vagus_backup_")]
            values |= _WITHOUT_FAILOVER
        for variable, message in list(_check_address_syntax(values)):
            errors.append((variable, message))
            values[variable] = []
        hosts[name] = InventoryHost(
            name,
            frozenset(roles),
            values,
            broken=frozenset(variable for variable, _ in errors),
            explicit=frozenset(variable for variable, value in vars_by_host[name].items() if value is not None),
            ssh_address=str(vars_by_host[name].get("ansible_host", name)),
        )
        problems += [InventoryProblem(name, variable, message) for variable, message in errors]
    if not hosts:
        return None, _format_problems(problems)
    nodes = tuple(_build_node(host) for host in hosts.values() if "vagus_agent" in host.roles)
    controllers = {host.name: _controller_name(host) for host in hosts.values() if "vagus_controller" in host.roles}
    fleet = InventoryFleet(hosts, nodes, controllers)
    problems += [
        problem
        for problem in validate(fleet)
        if problem.host not in hosts or problem.variable not in hosts[problem.host].broken
    ]
    return fleet, _format_problems(problems)


def _check_address_syntax(values: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for variable in (f"vagus_{kind}_addresses" for kind in ("service", "backup", "backup_lan", "overlay")):
        for text in values[variable]:
            try:
                ip_address(text)
            except ValueError:
                yield (
                    variable,
                    (
                        f"{text!r} is not an IP address; expected one without a prefix length, such as 10.99.0.1 or "
                        "fd99::1"
                    ),
                )
    for variable in ("vagus_prefixes", "vagus_backup_networks", "vagus_overlay_networks"):
        for text in values[variable]:
            try:
                ip_network(text)
            except ValueError as error:
                yield variable, f"{text!r} is not a network ({error}); expected one such as 10.88.0.0/24 or fd88::/64"


def _build_node(host: InventoryHost) -> InventoryNode:
    overlay = host["overlay_addresses"] or (host["service_addresses"] if host["monitor_only"] else ())
    return InventoryNode(
        host=host,
        name=host["node_name"] or host.name,
        addresses=tuple(map(ip_address, host["service_addresses"])),
        prefixes=tuple(map(ip_network, host["prefixes"])),
        backup=tuple(map(ip_address, host["backup_addresses"])),
        overlay=tuple(map(ip_address, overlay)),
    )


def _controller_name(host: InventoryHost) -> str:
    """Return the controller's name, which defaults to the host name plus `-controller`.

    If that default is not a valid name, use the node's name plus `-controller`.
    """
    names = [f"{name}-controller" for name in (host.name, host["node_name"]) if name]
    return host["controller_name"] or next(filter(is_name, names), names[0])


# --- Fleet-wide validation -------------------------------------------------------------------------------------------


def validate(fleet: InventoryFleet) -> Iterator[InventoryProblem]:
    """Yield every problem of a fleet whose variables have already been parsed and type-checked."""
    for host in fleet.hosts.values():
        yield from (InventoryProblem(host.name, *error) for error in (*_check_host(host, fleet), *_check_rollout(host)))
    for node in fleet.nodes:
        yield from (InventoryProblem(node.host.name, *error) for error in _check_node(node))
    yield from _check_names(fleet)
    yield from _check_duplicate_addresses(fleet.nodes)
    yield from _check_tunnels(fleet.failover_nodes)
    yield from _check_brokers(fleet)


def _check_host(host: InventoryHost, fleet: InventoryFleet) -> Iterator[tuple[str, str]]:
    if not is_name(host["fleet"]):
        yield (
            "vagus_fleet",
            f"{host['fleet']!r} is not a valid name: use {NAME_RULE}; {_suggest_name('vagus_fleet', host['fleet'])}",
        )
    for variable in ("fleet", "secrets_file", "release_dir"):
        if host[variable] != fleet.shared(variable):
            yield f"vagus_{variable}", "differs between hosts; set it in group_vars/all"
    if host["keep_releases"] < 2:
        yield "vagus_keep_releases", "must be at least 2: the active release, and one to roll back to"


def _check_rollout(host: InventoryHost) -> Iterator[tuple[str, str]]:
    """Yield errors in the variables that control a rolling upgrade.

    Ansible does not check the batch sizes in advance. With an empty list or a size of 0, Ansible would upgrade all
    hosts at once. With any other invalid size, Ansible would fail in the middle of the upgrade.
    """
    if not host["rollout_batches"]:
        yield "vagus_rollout_batches", "is empty: all nodes would be upgraded at once, without a canary"
    for batch in host["rollout_batches"]:
        if not _BATCH_PATTERN.fullmatch(batch):
            yield (
                "vagus_rollout_batches",
                f"{batch!r} is neither a number of nodes, such as 3, nor a percentage, such as 50%",
            )
    for variable in ("rollout_steady_s", "rollout_timeout_s"):
        if host[variable] < 0:
            yield f"vagus_{variable}", f"{host[variable]} is not a valid duration: expected seconds, 0 or more"


def _check_node(node: InventoryNode) -> Iterator[tuple[str, str]]:
    host = node.host
    if not node.addresses:
        yield "vagus_service_addresses", "is empty; a node needs at least one, such as 10.99.0.1"
    if not node.backup and not host["monitor_only"]:
        yield (
            "vagus_backup_addresses",
            "is empty: a node needs an address in the backup network to fail over; or set vagus_monitor_only: true",
        )
    for variable, addresses in (("service", node.addresses), ("backup", node.backup)):
        for address in addresses:
            if address.is_unspecified or address.is_loopback or address.is_multicast or address.is_link_local:
                yield f"vagus_{variable}_addresses", f"{address} is not an address that other nodes can reach"
    for version in (4, 6):
        if len([address for address in node.backup if address.version == version]) > 1:
            yield "vagus_backup_addresses", f"more than one IPv{version} address; at most one per family is allowed"
    backup = [ip_network(text) for text in host["backup_networks"]]
    overlay = [ip_network(text) for text in host["overlay_networks"]]
    for address in node.addresses if host["monitor_only"] else ():
        if not any(_in_network(address, network) for network in overlay):
            yield (
                "vagus_service_addresses",
                f"{address} would need routes, which vagus_monitor_only forbids: use the output of `tailscale ip`",
            )
    for address in node.backup:
        if "vagus_backup_networks" not in host.broken and not any(_in_network(address, network) for network in backup):
            yield "vagus_backup_addresses", f"{address} is outside vagus_backup_networks ({_format_networks(backup)})"
        if address in node.addresses:
            yield "vagus_backup_addresses", f"{address} is the service address; the backup needs a separate address"
    for a in backup:
        yield from (
            ("vagus_backup_networks", f"{a} overlaps {b} of vagus_overlay_networks") for b in overlay if _overlaps(a, b)
        )
    for prefix in node.prefixes:
        if prefix.prefixlen == 0:
            yield "vagus_prefixes", f"{prefix} is a default route, which vagus cannot fail over"
        for variable, networks in (("backup", backup), ("overlay", overlay)):
            for network in networks:
                if _overlaps(prefix, network):
                    yield "vagus_prefixes", f"{prefix} overlaps {network} of vagus_{variable}_networks"
    for variable in ("overlay_interface", "backup_interface"):
        name = host[variable]
        if not 1 <= len(name.encode()) <= _MAX_INTERFACE_NAME_BYTES or any(c in "/:" or c.isspace() for c in name):
            yield (
                f"vagus_{variable}",
                f"{name!r} is not a valid interface name: use 1 to 15 characters, without spaces, / or :",
            )
    if host["overlay_interface"] == host["backup_interface"]:
        yield (
            "vagus_backup_interface",
            f"{host['backup_interface']} is also vagus_overlay_interface: the backup needs a separate one",
        )
    if not 1 <= host["backup_port"] <= 65535:
        yield "vagus_backup_port", f"{host['backup_port']} is not a valid port"
    for port in host["copies_always_ports"]:
        if not 1 <= port <= 65535:
            yield "vagus_copies_always_ports", f"{port} is not a valid port"
    if not 1280 <= host["backup_mtu"] <= 9000:
        yield "vagus_backup_mtu", f"{host['backup_mtu']} must be between 1280 (the minimum for IPv6) and 9000"
    if not 0 <= host["backup_keepalive"] <= 65535:
        yield "vagus_backup_keepalive", f"{host['backup_keepalive']} must be between 0 and 65535"
    if any(c in host["backup_endpoint"] for c in "/@[] ") or _has_port(host["backup_endpoint"]):
        yield "vagus_backup_endpoint", f"{host['backup_endpoint']!r} must be an address or a name, without a port"
    for variable, networks in (("overlay", overlay), ("backup", backup)):
        for network in networks:
            if _endpoint_in_network(host["backup_endpoint"], network):
                yield (
                    "vagus_backup_endpoint",
                    f"{host['backup_endpoint']} is in {network} of vagus_{variable}_networks, so the backup would "
                    "depend on that network; use a public address",
                )


def _endpoint_in_network(endpoint: str, network: Network) -> bool:
    try:
        return _in_network(ip_address(endpoint), network)
    except ValueError:
        return False  # The endpoint is a host name.


def _has_port(endpoint: str) -> bool:
    return endpoint.count(":") == 1


def _check_names(fleet: InventoryFleet) -> Iterator[InventoryProblem]:
    used_by: dict[str, str] = {}
    for node in fleet.nodes:
        where = "vagus_node_name" if node.host["node_name"] else "its name in the inventory"
        problem = partial(InventoryProblem, node.host.name, where)
        if not is_name(node.name):
            yield problem(
                f"{node.name!r} is not a valid node name: use {NAME_RULE}; "
                f"{_suggest_name('vagus_node_name', node.name)}"
            )
        elif is_reserved(node.name):
            yield problem(f"{node.name!r} is a reserved broker username; set vagus_node_name")
        elif node.name in used_by:
            yield problem(f"{node.name!r} is already used by {used_by[node.name]}")
        used_by.setdefault(node.name, node.host.name)
    for host, name in fleet.controllers.items():
        problem = partial(InventoryProblem, host, "vagus_controller_name")
        if not is_name(name) and (fleet.hosts[host]["controller_name"] or fleet.node_on(host) is None):
            yield problem(
                f"{name!r} is not a valid controller name: use {NAME_RULE}; "
                f"{_suggest_name('vagus_controller_name', name)}"
            )
        elif name in used_by:
            yield problem(f"{name!r} is already used by {used_by[name]}")
        used_by.setdefault(name, f"the controller on {host}")


def _suggest_name(variable: str, name: str) -> str:
    """Return a hint that suggests a valid replacement for an invalid name."""
    suggestion = re.sub(r"[^a-z0-9._]+", "-", name.lower())[:63].strip("-._")
    return f"use {variable}: {suggestion}" if is_name(suggestion) else f"set {variable} to another name"


def _check_duplicate_addresses(nodes: Iterable[InventoryNode]) -> Iterator[InventoryProblem]:
    """Yield a problem for each service address, prefix or backup address that is assigned more than once."""
    owned: list[tuple[Network, InventoryNode, str]] = []
    for node in nodes:
        owned += [(ip_network(address), node, "vagus_service_addresses") for address in node.addresses]
        owned += [(prefix, node, "vagus_prefixes") for prefix in node.prefixes]
    # Two networks are either nested or disjoint. So when we walk them in sorted order, a stack is enough to track the
    # networks that contain the current one.
    enclosing: list[tuple[Network, InventoryNode, str]] = []
    for network, node, variable in sorted(
        owned, key=lambda entry: (entry[0].version, int(entry[0].network_address), entry[0].prefixlen)
    ):
        while enclosing and not _overlaps(enclosing[-1][0], network):
            enclosing.pop()
        for other, owner, owner_variable in enclosing:
            if owner is not node:
                message = "is" if other == network else f"overlaps {other}, which is"
                yield InventoryProblem(
                    node.host.name, variable, f"{network} {message} in {owner_variable} of {owner.host.name} too"
                )
            elif other == network:
                yield InventoryProblem(node.host.name, variable, f"{network} is listed twice")
        enclosing.append((network, node, variable))
    used_by: dict[Address, InventoryNode] = {}
    for node in nodes:
        for address in node.backup:
            if address in used_by:
                message = f"{address} is already used by {used_by[address].host.name}"
                yield InventoryProblem(node.host.name, "vagus_backup_addresses", message)
            used_by.setdefault(address, node)


def _check_tunnels(nodes: Sequence[InventoryNode]) -> Iterator[InventoryProblem]:
    managed = [node for node in nodes if node.host["backup_manage"]]
    yield from _check_reachability(managed)
    for node in managed:
        if len(managed) < len(nodes):
            other = next(node for node in nodes if not node.host["backup_manage"])
            message = f"is true here but false on {other.host.name}: it must be the same on all nodes that fail over"
            yield InventoryProblem(node.host.name, "vagus_backup_manage", message)
            return


def _check_reachability(nodes: Sequence[InventoryNode]) -> Iterator[InventoryProblem]:
    """Check that nodes without a configured public endpoint have a relay through which they can find each other."""
    behind_nat = [node for node in nodes if not node.host["backup_endpoint"]]
    if len(behind_nat) < 2 or any("vagus_backup_endpoint" in node.host.broken for node in nodes):
        return
    reachable = [node for node in nodes if node.host["backup_endpoint"]]
    relays = [node for node in reachable if node.host["backup_relay"]]
    pair = " and ".join(node.host.name for node in behind_nat[:2])
    if not reachable:
        message = (
            "no node has one, so the nodes cannot find each other. Set it on at least one host of vagus_nodes that the "
            "others can reach, such as a VPS or a node with a forwarded UDP port"
        )
        yield InventoryProblem("inventory", "vagus_backup_endpoint", message)
    elif not relays:
        message = (
            f"is false on every node with an endpoint, but {pair} have none and need a relay. Set it to true on one"
        )
        yield InventoryProblem(reachable[0].host.name, "vagus_backup_relay", message)
    for node in (*behind_nat, *relays):
        if node.backup and all(address.version == 6 for address in node.backup):
            message = "has no IPv4 address, which relaying between nodes without an endpoint needs. Add one"
            yield InventoryProblem(node.host.name, "vagus_backup_addresses", message)


def _check_brokers(fleet: InventoryFleet) -> Iterator[InventoryProblem]:
    brokers = fleet.brokers
    if len(brokers) > 1:
        names = ", ".join(host.name for host in brokers)
        message = f"the group vagus_brokers has {names}: only one broker host is supported"
        yield InventoryProblem("inventory", "", message)
    if fleet.join is None:
        for host in fleet.hosts.values():
            if "join" in host["controller_settings"]:
                message = "join: requires the broker and a controller on the same host"
                yield InventoryProblem(host.name, "vagus_controller_settings", message)
    for host in brokers:
        node = fleet.node_on(host.name)
        if fleet.join is not None and host["broker_certificate_file"]:
            message = (
                "joining nodes trust only the fleet's CA: remove this, or remove join from vagus_controller_settings"
            )
            yield InventoryProblem(host.name, "vagus_broker_certificate_file", message)
        problem = partial(InventoryProblem, host.name, "vagus_broker_addresses")
        if not host["broker_addresses"] and node is None:
            yield problem("is empty, and the host is not a node: nothing could reach the broker")
        for address in host["broker_addresses"]:
            if not address or any(c in "/@" or c.isspace() for c in address):
                yield problem(f"{address!r} must be an address or a name, without a port")
        if not 1 <= host["broker_port"] <= 65535:
            yield InventoryProblem(host.name, "vagus_broker_port", f"{host['broker_port']} is not a valid port")
        provided = [name for name in ("certificate", "key", "ca") if host[f"broker_{name}_file"]]
        if provided and len(provided) < 3:
            missing = [f"vagus_broker_{name}_file" for name in ("certificate", "key", "ca") if name not in provided]
            yield InventoryProblem(host.name, ", ".join(missing), "missing; set certificate, key and ca together")


def _in_network(address: Address, network: Network) -> bool:
    return address.version == network.version and address in network


def _overlaps(a: Network, b: Network) -> bool:
    return a.version == b.version and a.overlaps(b)


def _format_networks(networks: Iterable[Network]) -> str:
    return ", ".join(map(str, networks)) or "none"


def _format_problems(problems: Iterable[InventoryProblem]) -> list[str]:
    """Format the problems as lines of text, merging a problem that several hosts share into one line."""
    hosts: dict[tuple[str, str], list[str]] = {}
    for host, variable, message in problems:
        hosts.setdefault((variable, message), []).append(host)
    lines = []
    for (variable, message), names in hosts.items():
        other_hosts = f" (on {', '.join(names[1:4])}{f' and {len(names) - 4} more' if len(names) > 4 else ''} too)"
        lines.append(": ".join(filter(None, (names[0], variable, message))) + (other_hosts if names[1:] else ""))
    return lines

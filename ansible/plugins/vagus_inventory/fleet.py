"""Builds a fleet from an Ansible inventory, and reports every problem by host and variable name."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any, Final, NamedTuple

from vagus_controller.joining.settings import own_port
from vagus_install.names import is_reserved
from vagus_inventory import variables
from vagus_inventory.variables import Variable
from vagus_inventory.yaml_source import Written
from vagus_protocol.topics import NAME_RULE, is_name

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network

GROUPS: Final = {"vagus_brokers": "vagus_broker", "vagus_controllers": "vagus_controller", "vagus_nodes": "vagus_agent"}
# Maximum length of an interface name in bytes; see dev_valid_name() in Linux.
_LONGEST_INTERFACE: Final = 15
_BATCH: Final = re.compile(r"[1-9][0-9]*|([1-9][0-9]?|100)%")


class Problem(NamedTuple):
    """An error in the inventory. `host` is "inventory" if the error belongs to no single host."""

    host: str
    variable: str
    what: str


@dataclass(frozen=True, slots=True)
class Host:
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
class Node:
    host: Host
    name: str
    addresses: tuple[Address, ...]
    prefixes: tuple[Network, ...]
    backup: tuple[Address, ...]
    overlay: tuple[Address, ...]

    @property
    def port(self) -> int:
        """Return WireGuard's listen port.

        Behind NAT, the default port is derived from the node's backup address, as for nodes added with a join line.
        """
        if self.host["backup_endpoint"] or "vagus_backup_port" in self.host.explicit or not self.backup:
            return int(self.host["backup_port"])
        return own_port(str(self.backup[0]))


@dataclass(frozen=True, slots=True)
class Fleet:
    hosts: Mapping[str, Host]
    nodes: tuple[Node, ...]
    controllers: Mapping[str, str] = field(default_factory=dict)
    """Host → the controller's name."""

    @property
    def name(self) -> str:
        return str(self.shared("fleet"))

    @property
    def brokers(self) -> list[Host]:
        return [host for host in self.hosts.values() if "vagus_broker" in host.roles]

    @property
    def join(self) -> Mapping[str, Any] | None:
        """Return the `[join]` table of the controller on the broker's host, or None if joining is not configured."""
        tables = [host["controller_settings"].get("join") for host in self.brokers if host.name in self.controllers]
        return next((table for table in tables if isinstance(table, Mapping)), None)

    def shared(self, variable: str) -> Any:
        """Return the value of a fleet-wide variable, taken from the first host on which it is valid."""
        hosts = list(self.hosts.values())
        return next((host for host in hosts if f"vagus_{variable}" not in host.broken), hosts[0])[variable]

    def node_on(self, host: str) -> Node | None:
        return next((node for node in self.nodes if node.host.name == host), None)


def read(
    groups: Mapping[str, Sequence[str]],
    given: Mapping[str, Mapping[str, Any]],
    known: Mapping[str, Variable],
    written: Written = Written(),  # noqa: B008
) -> tuple[Fleet | None, list[str]]:
    """Build the fleet from an inventory, and return it with a list of all problems.

    `groups` maps each group to its hosts, and `given` maps each host to its variables. An invalid value is replaced by
    its default, so that all other values can still be validated. The fleet is None if there are no hosts.
    """
    empty = [f"the group {group} is empty: it needs at least one host" for group in GROUPS if not groups.get(group)]
    problems = [Problem("inventory", "", what) for what in empty]
    hosts: dict[str, Host] = {}
    for name in dict.fromkeys(host for group in GROUPS for host in groups.get(group, ())):
        roles = {role for group, role in GROUPS.items() if name in groups.get(group, ())} | {"vagus_common"}
        if "vagus_agent" in roles:
            roles.add("vagus_backup")
        values, wrong = variables.read(given[name], frozenset(roles), known, written)
        for variable, what in list(_unparsed(values)):
            wrong.append((variable, what))
            values[variable] = []
        hosts[name] = Host(
            name,
            frozenset(roles),
            values,
            broken=frozenset(variable for variable, _ in wrong),
            explicit=frozenset(variable for variable, value in given[name].items() if value is not None),
            ssh_address=str(given[name].get("ansible_host", name)),
        )
        problems += [Problem(name, variable, what) for variable, what in wrong]
    if not hosts:
        return None, _lines(problems)
    nodes = tuple(_node(host) for host in hosts.values() if "vagus_agent" in host.roles)
    controllers = {host.name: _controller(host) for host in hosts.values() if "vagus_controller" in host.roles}
    fleet = Fleet(hosts, nodes, controllers)
    problems += [
        each for each in judge(fleet) if each.host not in hosts or each.variable not in hosts[each.host].broken
    ]
    return fleet, _lines(problems)


def _unparsed(values: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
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


def _node(host: Host) -> Node:
    return Node(
        host=host,
        name=host["node_name"] or host.name,
        addresses=tuple(map(ip_address, host["service_addresses"])),
        prefixes=tuple(map(ip_network, host["prefixes"])),
        backup=tuple(map(ip_address, host["backup_addresses"])),
        overlay=tuple(map(ip_address, host["overlay_addresses"])),
    )


def _controller(host: Host) -> str:
    """Return the controller's name, which defaults to the host name plus `-controller`.

    The node's name is used instead of the host name if that would give an invalid name.
    """
    names = [f"{name}-controller" for name in (host.name, host["node_name"]) if name]
    return host["controller_name"] or next(filter(is_name, names), names[0])


# --- Fleet-wide validation -------------------------------------------------------------------------------------------


def judge(fleet: Fleet) -> Iterator[Problem]:
    """Yield every problem of a fleet whose variables have already been parsed and type-checked."""
    for host in fleet.hosts.values():
        yield from (Problem(host.name, *what) for what in (*_of_host(host, fleet), *_of_rollout(host)))
    for node in fleet.nodes:
        yield from (Problem(node.host.name, *what) for what in _of_node(node))
    yield from _names(fleet)
    yield from _owners(fleet.nodes)
    yield from _tunnels(fleet.nodes)
    yield from _brokers(fleet)


def _of_host(host: Host, fleet: Fleet) -> Iterator[tuple[str, str]]:
    if not is_name(host["fleet"]):
        yield (
            "vagus_fleet",
            f"{host['fleet']!r} is not a valid name: use {NAME_RULE}; {_proposed('vagus_fleet', host['fleet'])}",
        )
    for variable in ("fleet", "secrets_file", "release_dir"):
        if host[variable] != fleet.shared(variable):
            yield f"vagus_{variable}", "differs between hosts; set it in group_vars/all"
    if host["keep_releases"] < 2:
        yield "vagus_keep_releases", "must be at least 2: the active release, and one to roll back to"


def _of_rollout(host: Host) -> Iterator[tuple[str, str]]:
    """Yield errors in the rollout variables.

    Ansible would treat an empty batch list or 0 as "all hosts at once", and fail mid-rollout on other invalid values.
    """
    if not host["rollout_batches"]:
        yield "vagus_rollout_batches", "is empty: all nodes would be upgraded at once, without a canary"
    for batch in host["rollout_batches"]:
        if not _BATCH.fullmatch(batch):
            yield (
                "vagus_rollout_batches",
                f"{batch!r} is neither a number of nodes, such as 3, nor a percentage, such as 50%",
            )
    for variable in ("rollout_steady_s", "rollout_timeout_s"):
        if host[variable] < 0:
            yield f"vagus_{variable}", f"{host[variable]} is not a valid duration: expected seconds, 0 or more"


def _of_node(node: Node) -> Iterator[tuple[str, str]]:
    host = node.host
    if not node.addresses:
        yield "vagus_service_addresses", "is empty; a node needs at least one, such as 10.99.0.1"
    if not node.backup:
        yield (
            "vagus_backup_addresses",
            "is empty: a node needs an address in the backup network to fail over",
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
    for address in node.backup:
        if "vagus_backup_networks" not in host.broken and not any(_inside(address, network) for network in backup):
            yield "vagus_backup_addresses", f"{address} is outside vagus_backup_networks ({_listed(backup)})"
        if address in node.addresses:
            yield "vagus_backup_addresses", f"{address} is the service address; the backup needs a separate address"
    for a in backup:
        yield from (
            ("vagus_backup_networks", f"{a} overlaps {b} of vagus_overlay_networks") for b in overlay if _overlap(a, b)
        )
    for prefix in node.prefixes:
        if prefix.prefixlen == 0:
            yield "vagus_prefixes", f"{prefix} is a default route, which vagus cannot fail over"
        for variable, networks in (("backup", backup), ("overlay", overlay)):
            for network in networks:
                if _overlap(prefix, network):
                    yield "vagus_prefixes", f"{prefix} overlaps {network} of vagus_{variable}_networks"
    for variable in ("overlay_interface", "backup_interface"):
        name = host[variable]
        if not 1 <= len(name.encode()) <= _LONGEST_INTERFACE or any(c in "/:" or c.isspace() for c in name):
            yield (
                f"vagus_{variable}",
                f"{name!r} is not a valid interface name: use 1 to 15 characters, without spaces, / or :",
            )
    if host["overlay_interface"] == host["backup_interface"]:
        yield (
            "vagus_backup_interface",
            f"{host['backup_interface']} is also the overlay's interface: the backup needs a separate one",
        )
    if not 1 <= host["backup_port"] <= 65535:
        yield "vagus_backup_port", f"{host['backup_port']} is not a valid port"
    if not 1280 <= host["backup_mtu"] <= 9000:
        yield "vagus_backup_mtu", f"{host['backup_mtu']} must be between 1280 (the minimum for IPv6) and 9000"
    if not 0 <= host["backup_keepalive"] <= 65535:
        yield "vagus_backup_keepalive", f"{host['backup_keepalive']} must be between 0 and 65535"
    if any(c in host["backup_endpoint"] for c in "/@[] ") or _with_port(host["backup_endpoint"]):
        yield "vagus_backup_endpoint", f"{host['backup_endpoint']!r} must be an address or a name, without a port"
    for variable, networks in (("overlay", overlay), ("backup", backup)):
        for network in networks:
            if _lies_in(host["backup_endpoint"], network):
                yield (
                    "vagus_backup_endpoint",
                    f"{host['backup_endpoint']} is in {network} of vagus_{variable}_networks, so the backup would "
                    "depend on that network; use a public address",
                )


def _lies_in(endpoint: str, network: Network) -> bool:
    try:
        return _inside(ip_address(endpoint), network)
    except ValueError:
        return False  # The endpoint is a host name.


def _with_port(endpoint: str) -> bool:
    return endpoint.count(":") == 1


def _names(fleet: Fleet) -> Iterator[Problem]:
    taken: dict[str, str] = {}
    for node in fleet.nodes:
        where = "vagus_node_name" if node.host["node_name"] else "its name in the inventory"
        problem = partial(Problem, node.host.name, where)
        if not is_name(node.name):
            yield problem(
                f"{node.name!r} is not a valid node name: use {NAME_RULE}; {_proposed('vagus_node_name', node.name)}"
            )
        elif is_reserved(node.name):
            yield problem(f"{node.name!r} is a reserved broker username; set vagus_node_name")
        elif node.name in taken:
            yield problem(f"{node.name!r} is already used by {taken[node.name]}")
        taken.setdefault(node.name, node.host.name)
    for host, name in fleet.controllers.items():
        problem = partial(Problem, host, "vagus_controller_name")
        if not is_name(name) and (fleet.hosts[host]["controller_name"] or fleet.node_on(host) is None):
            yield problem(
                f"{name!r} is not a valid controller name: use {NAME_RULE}; {_proposed('vagus_controller_name', name)}"
            )
        elif name in taken:
            yield problem(f"{name!r} is already used by {taken[name]}")
        taken.setdefault(name, f"the controller on {host}")


def _proposed(variable: str, name: str) -> str:
    """Return a hint that suggests a valid replacement for an invalid name."""
    near = re.sub(r"[^a-z0-9._]+", "-", name.lower())[:63].strip("-._")
    return f"use {variable}: {near}" if is_name(near) else f"set {variable} to another name"


def _owners(nodes: Iterable[Node]) -> Iterator[Problem]:
    """Yield a problem for each service address, prefix or backup address that is assigned more than once."""
    owned: list[tuple[Network, Node, str]] = []
    for node in nodes:
        owned += [(ip_network(address), node, "vagus_service_addresses") for address in node.addresses]
        owned += [(prefix, node, "vagus_prefixes") for prefix in node.prefixes]
    # Two networks are either nested or disjoint, so in sorted order the enclosing networks form a stack.
    around: list[tuple[Network, Node, str]] = []
    for network, node, variable in sorted(
        owned, key=lambda o: (o[0].version, int(o[0].network_address), o[0].prefixlen)
    ):
        while around and not _overlap(around[-1][0], network):
            around.pop()
        for other, owner, theirs in around:
            if owner is not node:
                what = "is" if other == network else f"overlaps {other}, which is"
                yield Problem(node.host.name, variable, f"{network} {what} in {theirs} of {owner.host.name} too")
            elif other == network:
                yield Problem(node.host.name, variable, f"{network} is listed twice")
        around.append((network, node, variable))
    taken: dict[Address, Node] = {}
    for node in nodes:
        for address in node.backup:
            if address in taken:
                what = f"{address} is already used by {taken[address].host.name}"
                yield Problem(node.host.name, "vagus_backup_addresses", what)
            taken.setdefault(address, node)


def _tunnels(nodes: Sequence[Node]) -> Iterator[Problem]:
    managed = [node for node in nodes if node.host["backup_manage"]]
    yield from _reachability(managed)
    for node in managed:
        if len(managed) < len(nodes):
            other = next(node for node in nodes if not node.host["backup_manage"])
            what = f"is true here but false on {other.host.name}: it must be the same on all nodes"
            yield Problem(node.host.name, "vagus_backup_manage", what)
            return


def _reachability(nodes: Sequence[Node]) -> Iterator[Problem]:
    """Check that nodes without an endpoint have a relay through which they can find each other."""
    behind_nat = [node for node in nodes if not node.host["backup_endpoint"]]
    if len(behind_nat) < 2 or any("vagus_backup_endpoint" in node.host.broken for node in nodes):
        return
    reachable = [node for node in nodes if node.host["backup_endpoint"]]
    relays = [node for node in reachable if node.host["backup_relay"]]
    pair = " and ".join(node.host.name for node in behind_nat[:2])
    if not reachable:
        what = (
            "no node has one, so the nodes cannot find each other. Set it on at least one host of vagus_nodes that the "
            "others can reach, such as a VPS or a node with a forwarded UDP port"
        )
        yield Problem("inventory", "vagus_backup_endpoint", what)
    elif not relays:
        what = f"is false on every node with an endpoint, but {pair} have none and need a relay. Set it to true on one"
        yield Problem(reachable[0].host.name, "vagus_backup_relay", what)
    for node in (*behind_nat, *relays):
        if node.backup and all(address.version == 6 for address in node.backup):
            what = "has no IPv4 address, which relaying between nodes without an endpoint needs. Add one"
            yield Problem(node.host.name, "vagus_backup_addresses", what)


def _brokers(fleet: Fleet) -> Iterator[Problem]:
    brokers = fleet.brokers
    if len(brokers) > 1:
        names = ", ".join(host.name for host in brokers)
        what = f"the group vagus_brokers has {names}: only one broker host is supported"
        yield Problem("inventory", "", what)
    if fleet.join is None:
        for host in fleet.hosts.values():
            if "join" in host["controller_settings"]:
                what = "join: requires the broker and a controller on the same host"
                yield Problem(host.name, "vagus_controller_settings", what)
    for host in brokers:
        node = fleet.node_on(host.name)
        if fleet.join is not None and host["broker_certificate_file"]:
            what = "joining nodes trust only the fleet's CA: remove this, or remove join from vagus_controller_settings"
            yield Problem(host.name, "vagus_broker_certificate_file", what)
        problem = partial(Problem, host.name, "vagus_broker_addresses")
        if not host["broker_addresses"] and node is None:
            yield problem("is empty, and the host is not a node: nothing could reach the broker")
        for address in host["broker_addresses"]:
            if not address or any(c in "/@" or c.isspace() for c in address):
                yield problem(f"{address!r} must be an address or a name, without a port")
        if not 1 <= host["broker_port"] <= 65535:
            yield Problem(host.name, "vagus_broker_port", f"{host['broker_port']} is not a valid port")
        given = [name for name in ("certificate", "key", "ca") if host[f"broker_{name}_file"]]
        if given and len(given) < 3:
            missing = [f"vagus_broker_{name}_file" for name in ("certificate", "key", "ca") if name not in given]
            yield Problem(host.name, ", ".join(missing), "missing; set certificate, key and ca together")


def _inside(address: Address, network: Network) -> bool:
    return address.version == network.version and address in network


def _overlap(a: Network, b: Network) -> bool:
    return a.version == b.version and a.overlaps(b)


def _listed(networks: Iterable[Network]) -> str:
    return ", ".join(map(str, networks)) or "none"


def _lines(problems: Iterable[Problem]) -> list[str]:
    """Format the problems as lines of text, merging a problem that several hosts share into one line."""
    hosts: dict[tuple[str, str], list[str]] = {}
    for host, variable, what in problems:
        hosts.setdefault((variable, what), []).append(host)
    found = []
    for (variable, what), names in hosts.items():
        also = f" (on {', '.join(names[1:4])}{f' and {len(names) - 4} more' if len(names) > 4 else ''} too)"
        found.append(": ".join(filter(None, (names[0], variable, what))) + (also if names[1:] else ""))
    return found

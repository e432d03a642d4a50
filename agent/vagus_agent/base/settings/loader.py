"""Loads and validates the agent's TOML file (`Config`) and its keys file (`AgentKeys`).

Validation has two steps. First, each TOML table that can be decoded is checked on its own. Then the tables are compared
with each other, for example to find unknown names and overlapping addresses. The second step runs only if all tables
could be decoded.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import combinations
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from vagus_agent.base.settings.wireguard_key import is_key
from vagus_agent.config import (
    METERED_IDLE_INTERVAL_S,
    Address,
    BrokerConfig,
    CheckConfig,
    ClusterConfig,
    Config,
    CopiesConfig,
    EtcdConfig,
    KubernetesConfig,
    MqttConfig,
    Network,
    PathConfig,
    Peer,
    PeerTunnel,
    ProbeConfig,
    ReportConfig,
    RosterConfig,
    SteeringConfig,
    TailscaleConfig,
    TunnelConfig,
)
from vagus_protocol.codec import MAX_LINKS, Rejected
from vagus_protocol.probe import MAX_VIEWS, name_hash, path_hash
from vagus_protocol.signing import parse_key
from vagus_runtime import checks, settings
from vagus_runtime.checks import check_host_port, check_name
from vagus_runtime.service_user import acting_as
from vagus_runtime.settings import ConfigError, ErrorCollector, ErrorSink, element, format_value, within

__all__ = ["AgentKeys", "ConfigError", "check_contents", "explicit_keys", "load", "load_keys"]


# Routing tables that are reserved by the kernel (see rtnetlink(7)) or used by Tailscale.
_RESERVED_TABLES = {0: "unspecified", 52: "Tailscale's", 253: "default", 254: "main", 255: "local"}
# Tailscale keeps its rules in this priority range, and re-adds them when any rule in the range is deleted.
_TAILSCALE_PRIORITIES = range(5200, 5300)
# Route protocol numbers that the kernel or routing daemons use; see /etc/iproute2/rt_protos and RTPROT_*.
_RESERVED_PROTOCOLS = frozenset({*range(5), *range(8, 19), 42, 84, 99, *range(186, 199)})
_MAX_ALWAYS_PORTS = 32


class AgentKeys(NamedTuple):
    """This node's 32-byte keys: `node` verifies the controller's decisions, and `probe` signs probes."""

    node: bytes
    probe: bytes

    def __repr__(self) -> str:
        return "Keys(…)"


def load(path: Path, *, files: bool = False, reader: str = "") -> Config:
    """Load and validate the configuration in `path`. Raises ConfigError.

    If `files` is True, also check that every file named in the configuration is readable. If `reader` is given, that
    check runs as the user `reader`.
    """
    raw = settings.read_toml(path)
    # Without an `[etcd]` table, use etcd.toml. `vagus-agent discover` writes that file when it finds etcd on this
    # machine.
    if "etcd" not in raw and (etcd_file := path.parent / "etcd.toml").is_file():
        raw |= {key: table for key, table in settings.read_toml(etcd_file).items() if key == "etcd"}
    _fill_repair(raw, path.parent)
    _fill_metered(raw)
    _fill_username(raw)
    errors = ErrorCollector(path)
    config = settings.build(Config, raw, errors, _CHECKS)
    if config is not None:
        report_error = errors.sink_for("")
        _check_names(config, report_error)
        _check_paths(config, report_error)
        _check_addresses(config, report_error)
        for index, peer in enumerate(config.peers):
            _check_peer_references(config, peer, errors.sink_for(element("peers", index, peer.name)))
        _check_references(config, errors)
        if files:
            with acting_as(reader):
                _check_files(config, errors)
    errors.raise_if_any()
    assert config is not None
    return config


def explicit_keys(path: Path) -> dict[str, frozenset[str]]:
    """Return the keys that the file sets in each of its tables. Raises ConfigError."""
    return {name: frozenset(table) for name, table in settings.read_toml(path).items() if isinstance(table, dict)}


def load_keys(config: Config) -> AgentKeys:
    """Load the keys from `config.keys_file`. Raises ConfigError, whose message never shows a key."""
    file = Path(config.keys_file)
    raw = settings.parse_toml(file, settings.read_text(file, secret=True))
    errors = ErrorCollector(file)
    table = settings.build(_KeysTable, raw, errors, {})
    keys: dict[str, bytes] = {}
    for name, text in () if table is None else (("node", table.node), ("probe", table.probe)):
        key = parse_key(text)
        if isinstance(key, Rejected):
            errors.add(name, key.reason)
        else:
            keys[name] = key
    if len(keys) == 2 and keys["node"] == keys["probe"]:
        errors.add("probe", "is the same key as node; `sudo vagus-controller node-keys NODE` prints both")
    errors.raise_if_any()
    return AgentKeys(**keys)


class _KeysTable(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    node: str
    probe: str


def _fill_repair(raw: dict[str, Any], folder: Path) -> None:
    """Default `tailscale.repair` to true if setup has created its file in `folder`."""
    if isinstance(tailscale := raw.get("tailscale"), dict) and (folder / "repair-tailscale").exists():
        tailscale.setdefault("repair", True)


def _fill_metered(raw: dict[str, Any]) -> None:
    """Set `idle_interval_s` to the slower default for metered paths, on each metered path that does not set the key."""
    paths = raw.get("paths")
    for path in paths if isinstance(paths, list) else ():
        if isinstance(path, dict) and path.get("metered") is True:
            path.setdefault("idle_interval_s", METERED_IDLE_INTERVAL_S)


def _fill_username(raw: dict[str, Any]) -> None:
    """Default the MQTT username to the node's name if a password is set."""
    mqtt, node = raw.get("mqtt"), raw.get("node")
    if isinstance(mqtt, dict) and mqtt.get("password_file") and isinstance(node, str):
        mqtt.setdefault("username", node)


# --- checks of single tables -----------------------------------------------------------------------------------------


def _check_config(config: Config, report_error: ErrorSink) -> None:
    check_name(config.fleet, "fleet", report_error)
    check_name(config.node, "node", report_error)
    if len(config.site) > 64 or not config.site.isprintable():
        report_error("site", "must be at most 64 printable characters")
    for key in ("keys_file", "state_dir"):
        if not getattr(config, key):
            report_error(key, "must not be empty")
        checks.check_absolute(getattr(config, key), key, report_error)
    if not config.addresses and (config.peers or config.checks or config.roster is not None):
        report_error("addresses", "must list at least one service address: probes and checks are sent from it")
    if not config.paths:
        report_error("paths", "needs at least one [[paths]] table")
    within({"orphaned_after_s": (1, 3600)})(config, report_error)


def _check_path(path: PathConfig, report_error: ErrorSink) -> None:
    check_name(path.name, "name", report_error)
    if not _is_interface(path.interface):
        report_error(
            "interface",
            f"{format_value(path.interface)} is not a valid interface name: use 1 to 15 characters, "
            "without spaces, / or :",
        )
    elif path.interface == "lo":
        report_error("interface", "lo cannot reach any peer: use the network's interface, such as tailscale0 or wg0")
    if path.endpoint:
        check_host_port(path.endpoint, "endpoint", report_error)
    for index, address in enumerate(path.tunnel.addresses if path.tunnel is not None else ()):
        if not any(address in network for network in path.networks):
            report_error(f"tunnel.{element('addresses', index)}", f"{address} is outside this path's networks")
    # The lower limit allows 20 probes per second. Faster probing does not help, because extra probes must still confirm
    # a failure. The upper limit exists because the interval field of a probe packet holds at most 65 s.
    within({"idle_interval_s": (0.05, 60)})(path, report_error)


def _check_tunnel(tunnel: TunnelConfig, report_error: ErrorSink) -> None:
    if not tunnel.addresses:
        report_error("addresses", "must list at least one tunnel address for this node")
    for index, address in enumerate(tunnel.addresses):
        _check_unicast(address, element("addresses", index), report_error)
    if not tunnel.key_file:
        report_error("key_file", "must not be empty")
    checks.check_absolute(tunnel.key_file, "key_file", report_error)
    within({"port": checks.PORT_RANGE, "mtu": (1280, 9000), "keepalive_s": (0, 65535)})(tunnel, report_error)


def _check_peer_tunnel(tunnel: PeerTunnel, report_error: ErrorSink) -> None:
    if not is_key(tunnel.key):
        report_error("key", "must be a WireGuard public key: 44 characters, as `wg pubkey` prints it")
    if tunnel.endpoint:
        check_host_port(tunnel.endpoint, "endpoint", report_error)
    elif tunnel.relay:
        report_error("relay", "needs an endpoint: other nodes must be able to reach a relay")
    for index, address in enumerate(tunnel.lan):
        _check_unicast(address, element("lan", index), report_error)
    within({"port": (0, 65535)})(tunnel, report_error)


def _is_interface(name: str) -> bool:
    """Return whether `name` is a valid interface name, following dev_valid_name() in Linux."""
    return 1 <= len(name.encode()) <= 15 and name.isprintable() and not any(c in "/:" or c.isspace() for c in name)


def _check_peer(peer: Peer, report_error: ErrorSink) -> None:
    check_name(peer.name, "name", report_error)
    if not peer.addresses:
        report_error("addresses", "must list at least one service address of this peer")
    for index, prefix in enumerate(peer.prefixes):
        key = element("prefixes", index)
        if prefix.prefixlen == 0:
            report_error(key, f"{prefix} is a default route, which vagus cannot fail over")
        elif prefix.is_loopback or prefix.is_multicast or prefix.is_link_local:
            report_error(key, f"{prefix} is loopback, multicast or link-local, and cannot be routed to a peer")
    for path, vias in peer.via.items():
        for version, count in Counter(via.version for via in vias).items():
            if count > 1:
                report_error(f"via.{path}", f"has {count} IPv{version} addresses; at most one per family is allowed")
        for via in vias:
            _check_unicast(via, f"via.{path}", report_error)
            if via in peer.addresses:
                report_error(f"via.{path}", f"{via} is the service address; use the peer's address in {path}")
    for path in checks.duplicates(peer.paths):
        report_error("paths", f"lists {format_value(path)} twice")


def _check_unicast(address: Address, key: str, report_error: ErrorSink) -> None:
    kinds = {
        "the unspecified address": address.is_unspecified,
        "a loopback address": address.is_loopback,
        "a multicast address": address.is_multicast,
        "a link-local address": address.is_link_local and not key.startswith("via"),
        "a reserved address": address.version == 4 and address.is_reserved,
        "an IPv4-mapped IPv6 address": address.version == 6 and address.ipv4_mapped is not None,
        "an address with an interface (%)": address.version == 6 and address.scope_id is not None,
    }
    for kind, matches in kinds.items():
        if matches:
            report_error(key, f"{address} is {kind}; expected a unicast address")
            return


def _check_broker(broker: BrokerConfig, report_error: ErrorSink) -> None:
    checks.check_broker(broker, report_error)
    if bool(broker.peer) != bool(broker.path):
        report_error(
            "peer" if broker.path else "path",
            "set both peer and path: the peer that hosts the broker, and the path to it",
        )


def _check_mqtt(mqtt: MqttConfig, report_error: ErrorSink) -> None:
    checks.check_mqtt(mqtt, report_error)
    within({"backlog": (1, 100_000)})(mqtt, report_error)


def _check_probe(probe: ProbeConfig, report_error: ErrorSink) -> None:
    within(
        {
            "port": checks.PORT_RANGE,
            "timeout_floor_s": (0.001, 10),
            "timeout_cap_s": (0.01, 60),
            "burst": (2, 100),
            "burst_interval_s": (0.001, 1),
            "confirm_floor_s": (0.005, 10),
            "quiet_interval_s": (0.05, 60),
            "up_after": (1, 1000),
            "degraded_enter_loss": (0, 1),
            "degraded_exit_loss": (0, 1),
        }
    )(probe, report_error)
    for floor in ("timeout_floor_s", "confirm_floor_s"):
        if getattr(probe, floor) > probe.timeout_cap_s:
            report_error(floor, f"must not be above timeout_cap_s ({probe.timeout_cap_s:g})")
    if probe.degraded_exit_loss >= probe.degraded_enter_loss:
        report_error(
            "degraded_exit_loss",
            f"must be below degraded_enter_loss ({probe.degraded_enter_loss:g}), or links would flap",
        )


def _check_steering(steering: SteeringConfig, report_error: ErrorSink) -> None:
    within({"table": (1, 2**32 - 1), "priority": (1, 32765), "protocol": (1, 255)})(steering, report_error)
    within({"mark": (0, 2**32 - 1), "mask": (0, 2**32 - 1), "recheck_s": (1, 3600)})(steering, report_error)
    if steering.table in _RESERVED_TABLES:
        report_error("table", f"{steering.table} is the table {_RESERVED_TABLES[steering.table]}: choose an unused one")
    if steering.priority in _TAILSCALE_PRIORITIES:
        report_error(
            "priority",
            "must not be in 5200-5299: Tailscale uses that range, and re-adds its rules on every change there",
        )
    if steering.protocol in _RESERVED_PROTOCOLS:
        report_error("protocol", f"{steering.protocol} belongs to the kernel or a routing daemon; 118 is free")
    if steering.mark & ~steering.mask:
        report_error("mark", f"{steering.mark:#x} has bits outside mask {steering.mask:#x}: no packet would match")
    if steering.mark == 0:
        report_error("mark", "must not be 0: every unmarked packet would skip the rule")
    if steering.flush_conntrack and not steering.enabled:
        report_error("flush_conntrack", "applies to the agent's own moves, so it requires enabled = true")


def _check_cluster(cluster: ClusterConfig, report_error: ErrorSink) -> None:
    checks.check_absolute(cluster.flannel_dir, "flannel_dir", report_error)


def _check_copies(copies: CopiesConfig, report_error: ErrorSink) -> None:
    # `always_ports` and `always_etcd` stay valid with `enabled = false`, so that turning copies off takes one edit. The
    # doctor points out that they have no effect.
    low, high = checks.PORT_RANGE
    for index, port in enumerate(copies.always_ports):
        if not low <= port <= high:
            report_error(element("always_ports", index), f"must be between {low} and {high}, not {format_value(port)}")
    for port in checks.duplicates(copies.always_ports):
        report_error("always_ports", f"lists {format_value(port)} twice")
    if len(copies.always_ports) > _MAX_ALWAYS_PORTS:
        report_error("always_ports", f"has {len(copies.always_ports)} ports; the limit is {_MAX_ALWAYS_PORTS}")


def _check_etcd(etcd: EtcdConfig, report_error: ErrorSink) -> None:
    check_host_port(etcd.endpoint, "endpoint", report_error)
    checks.check_certificate_pair(etcd.cert_file, etcd.key_file, report_error)
    if bool(etcd.username) != bool(etcd.password_file):
        report_error(
            "password_file" if etcd.username else "username", "is missing: set both username and password_file"
        )
    for key in ("ca_file", "cert_file", "key_file", "password_file"):
        checks.check_absolute(getattr(etcd, key), key, report_error)
    within({"interval_s": (0.5, 300), "timeout_s": (0.1, 60)})(etcd, report_error)


def _check_tailscale(tailscale: TailscaleConfig, report_error: ErrorSink) -> None:
    if not tailscale.socket:
        report_error("socket", "must not be empty")
    checks.check_absolute(tailscale.socket, "socket", report_error)
    within({"interval_s": (0.5, 300), "timeout_s": (0.1, 60)})(tailscale, report_error)


def _check_kubernetes(kubernetes: KubernetesConfig, report_error: ErrorSink) -> None:
    checks.check_absolute(kubernetes.kubeconfig, "kubeconfig", report_error)
    within({"interval_s": (1, 300)})(kubernetes, report_error)


def _check_service_check(check: CheckConfig, report_error: ErrorSink) -> None:
    check_name(check.name, "name", report_error)
    if bool(check.tcp) == bool(check.http):
        report_error("", 'needs exactly one of tcp = "host:port" and http = "http://…"')
    if check.tcp:
        check_host_port(check.tcp, "tcp", report_error)
    if check.http and not _is_url(check.http):
        report_error(
            "http",
            f'{format_value(check.http)} must be a URL such as "http://10.77.0.2:8080/healthz", without user or spaces',
        )
    checks.check_absolute(check.ca_file, "ca_file", report_error)
    if check.ca_file and not check.http.startswith("https:"):
        report_error("ca_file", "is for https only")
    within({"status": (100, 599), "interval_s": (0.5, 3600), "timeout_s": (0.1, 60)})(check, report_error)
    if check.timeout_s > check.interval_s:
        report_error("timeout_s", f"must not be above interval_s, {check.interval_s:g}")


def _is_url(text: str) -> bool:
    from urllib.parse import urlsplit

    try:
        url = urlsplit(text)
        valid = url.scheme in ("http", "https") and bool(url.hostname) and url.port != 0 and "@" not in url.netloc
    except ValueError:  # a non-numeric port or a malformed IPv6 literal
        return False
    # The URL is sent unchanged, so spaces, control characters and non-ASCII characters must already be percent-encoded.
    return valid and text.isascii() and text.isprintable() and " " not in text


def _check_report(report: ReportConfig, report_error: ErrorSink) -> None:
    within({"interval_s": (0.5, 3600)})(report, report_error)
    if len(report.processes) > 32:
        report_error("processes", f"has {len(report.processes)} names; the limit is 32")
    checks.check_reported(report.mounts, report.processes, report_error)


def _check_roster(roster: RosterConfig, report_error: ErrorSink) -> None:
    if not roster.networks:
        report_error(
            "networks", "must list the network of the fleet's service addresses: peers outside it are rejected"
        )
    for index, network in enumerate(roster.networks):
        if network.prefixlen == 0:
            report_error(
                element("networks", index), f"{network} matches every address: use the network of the service addresses"
            )


_CHECKS: dict[type, settings.Check] = {
    Config: _check_config,
    PathConfig: _check_path,
    Peer: _check_peer,
    PeerTunnel: _check_peer_tunnel,
    TunnelConfig: _check_tunnel,
    BrokerConfig: _check_broker,
    MqttConfig: _check_mqtt,
    ProbeConfig: _check_probe,
    SteeringConfig: _check_steering,
    ClusterConfig: _check_cluster,
    CopiesConfig: _check_copies,
    EtcdConfig: _check_etcd,
    TailscaleConfig: _check_tailscale,
    KubernetesConfig: _check_kubernetes,
    CheckConfig: _check_service_check,
    ReportConfig: _check_report,
    RosterConfig: _check_roster,
}


# --- checks across tables --------------------------------------------------------------------------------------------


def _check_names(config: Config, report_error: ErrorSink) -> None:
    for key, names in {
        "paths": [path.name for path in config.paths],
        "peers": [peer.name for peer in config.peers],
        "checks": [check.name for check in config.checks],
    }.items():
        for name in checks.duplicates(names):
            report_error(key, f"{format_value(name)} is listed twice")
    for path, key in checks.duplicates(
        (path, tunnel.key) for peer in config.peers for path, tunnel in peer.tunnels.items()
    ):
        report_error("peers", f"two peers have the WireGuard key {key} on path {path}: each node needs its own")
    if config.node in {peer.name for peer in config.peers}:
        report_error("peers", f"{format_value(config.node)} is this node itself")
    nodes = {config.node, *(peer.name for peer in config.peers)}
    for first, second in combinations(sorted(nodes), 2) if len({*map(name_hash, nodes)}) < len(nodes) else ():
        if name_hash(first) == name_hash(second):
            report_error("peers", f"{first} and {second} have the same hash in probes: rename one of them")


def _check_paths(config: Config, report_error: ErrorSink) -> None:
    if len(config.paths) > MAX_VIEWS:
        report_error("paths", f"has {len(config.paths)} paths; the limit is {MAX_VIEWS}")
    links = sum(len(config.paths_to(peer)) for peer in config.peers)
    if links > MAX_LINKS:
        report_error("peers", f"make {links} links over all paths; the limit is {MAX_LINKS}: list fewer peers or paths")
    for interface in checks.duplicates(path.interface for path in config.paths):
        report_error("paths", f"interface {interface} is used by two paths, which would fail together")
    for first, second in combinations(config.paths, 2):
        if first.name != second.name and path_hash(first.name) == path_hash(second.name):
            report_error("paths", f"{first.name} and {second.name} have the same hash in probes: rename one of them")
        for a in first.networks:
            for b in second.networks:
                if a.version == b.version and a.overlaps(b):
                    report_error("paths", f"network {a} of {first.name} overlaps {b} of {second.name}")


class _OwnedNetwork(NamedTuple):
    """A service address or a prefix. `owner` is the node that owns it, and `key` is the setting that lists it."""

    network: Network
    owner: str
    key: str
    is_prefix: bool


def _owned_networks(config: Config) -> Iterator[_OwnedNetwork]:
    from ipaddress import ip_network

    for index, address in enumerate(config.addresses):
        yield _OwnedNetwork(ip_network(address), config.node, element("addresses", index), False)
    for position, peer in enumerate(config.peers):
        key = element("peers", position, peer.name)
        for index, address in enumerate(peer.addresses):
            yield _OwnedNetwork(ip_network(address), peer.name, f"{key}.{element('addresses', index)}", False)
        for index, prefix in enumerate(peer.prefixes):
            yield _OwnedNetwork(prefix, peer.name, f"{key}.{element('prefixes', index)}", True)


def _check_addresses(config: Config, report_error: ErrorSink) -> None:
    tunnels = [(path.name, network) for path in config.paths for network in path.networks]
    # Two IP networks never overlap partly: either one contains the other, or they share no address. The loop visits the
    # networks in sorted order, so a stack can hold the networks that contain the current network.
    enclosing: list[_OwnedNetwork] = []
    for owned in sorted(
        _owned_networks(config), key=lambda o: (o.network.version, o.network.network_address, o.network.prefixlen)
    ):
        network = owned.network
        if owned.is_prefix:
            for path, tunnel in tunnels:
                if tunnel.version == network.version and tunnel.overlaps(network):
                    report_error(owned.key, f"{network} overlaps {tunnel}, the network of path {path}")
        else:
            _check_unicast(network.network_address, owned.key, report_error)
        while enclosing and not (
            enclosing[-1].network.version == network.version and enclosing[-1].network.overlaps(network)
        ):
            enclosing.pop()
        for other in enclosing:
            if other.owner != owned.owner:
                report_error(
                    owned.key,
                    f"{network} overlaps {other.network} of {other.owner}: traffic would reach the wrong node",
                )
            elif other.network == network or owned.is_prefix:
                # One overlap is allowed: a node's service address may lie inside a prefix of the same node. An example
                # is a Pi that routes for its own LAN.
                report_error(owned.key, f"{network} overlaps {other.network} of the same node: list it only once")
        enclosing.append(owned)


def _check_peer_references(config: Config, peer: Peer, report_error: ErrorSink) -> None:
    paths = {path.name: path for path in config.paths}
    for name in peer.paths:
        if name not in paths:
            report_error("paths", _unknown_name_error("path", name, paths))
    offered = [path.name for path in config.paths_to(peer)]
    for name in peer.tunnels:
        if name not in offered:
            report_error(f"tunnels.{name}", _unknown_name_error("path", name, offered))
        elif config.tailscale is not None and name == config.tailscale.path:
            report_error(f"tunnels.{name}", "Tailscale manages the peers of this path: remove the table")
    own_families = {address.version for address in config.addresses}
    families = {address.version for address in peer.addresses}
    if not own_families & families:
        report_error(
            "addresses", f"has no address of this node's family ({', '.join(f'IPv{v}' for v in sorted(own_families))})"
        )
    for index, prefix in enumerate(peer.prefixes):
        if prefix.version not in own_families:
            report_error(
                element("prefixes", index),
                f"{prefix}: this node has no IPv{prefix.version} service address to send from",
            )
    carried = families | {prefix.version for prefix in peer.prefixes}
    for name, vias in peer.via.items():
        key = f"via.{name}"
        if name not in paths:
            report_error(key, _unknown_name_error("path", name, paths))
            continue
        if peer.paths and name not in peer.paths:
            report_error(key, f"{name} is not among this peer's paths ({', '.join(peer.paths)})")
        for via in vias:
            if via.version not in carried and name not in peer.tunnels:
                report_error(key, f"the peer has no address or prefix in the address family of {via}")
            networks = [network for network in paths[name].networks if network.version == via.version]
            if networks and not any(via in network for network in networks):
                report_error(key, f"{via} is outside the networks of {name} ({', '.join(map(str, networks))})")


def _check_references(config: Config, errors: ErrorCollector) -> None:
    peers = {peer.name: peer for peer in config.peers}
    paths = {path.name: path for path in config.paths}
    for index, broker in enumerate(config.mqtt.brokers):
        report_error = errors.sink_for(element("mqtt.brokers", index))
        if broker.peer and broker.peer not in peers and config.roster is None:
            report_error("peer", _unknown_name_error("peer", broker.peer, peers))
        if broker.path and broker.path not in paths:
            report_error("path", _unknown_name_error("path", broker.path, paths))
        elif broker.peer in peers and broker.path not in {path.name for path in config.paths_to(peers[broker.peer])}:
            report_error("path", f"{broker.path} does not lead to {broker.peer}")
    for index, check in enumerate(config.checks):
        if check.peer and check.peer not in peers and config.roster is None:
            errors.add(f"{element('checks', index, check.name)}.peer", _unknown_name_error("peer", check.peer, peers))
    if config.probe.port in config.copies.always_ports:
        errors.add(
            "copies.always_ports",
            f"{config.probe.port} is probe.port: remove it, because copied probes would hide a dead path",
        )
    if config.tailscale is not None:
        if config.tailscale.path not in paths:
            errors.add("tailscale.path", _unknown_name_error("path", config.tailscale.path, paths))
        if config.steering.priority >= _TAILSCALE_PRIORITIES.stop:
            errors.add("steering.priority", "must be below 5200: Tailscale's rules would come first and win")


def _unknown_name_error(kind: str, name: str, configured: Iterable[str]) -> str:
    return f"there is no {kind} {format_value(name)}; configured: {', '.join(configured) or 'none'}"


def check_contents(path: Path, config: Config) -> None:
    """Check the contents of the password and TLS files that the settings name. Raises ConfigError.

    The daemon does not run this check.
    """
    errors = ErrorCollector(path)
    for name, table in _tables_with_files(config):
        checks.check_contents(table, errors.sink_for(name))
    errors.raise_if_any()


def _tables_with_files(config: Config) -> list[tuple[str, MqttConfig | EtcdConfig]]:
    return [("mqtt", config.mqtt), *([("etcd", config.etcd)] if config.etcd is not None else [])]


def _check_files(config: Config, errors: ErrorCollector) -> None:
    for name, table in _tables_with_files(config):
        for key in checks.MQTT_FILES:
            checks.check_readable(getattr(table, key), key, errors.sink_for(name))
    for index, check in enumerate(config.checks):
        checks.check_readable(check.ca_file, "ca_file", errors.sink_for(element("checks", index, check.name)))
    checks.check_readable(config.keys_file, "keys_file", errors.sink_for(""))

"""The registry of nodes that were added with a join line, and are not listed in the settings file.

A join line is the shell command that a user pastes on a new machine. Creating a join line invites the node. If the
machine runs the line within an hour, the node has joined. Otherwise the line expires. A line also stops working when a
newer line is created for the same node.

Only one machine can use a line. That machine may run the line again within the hour, and gets the same answer. This is
needed because the first answer can get lost, or the machine or the controller can crash.

The functions in this module have no side effects. Each change returns a new registry, or raises `Refused` with the
reason.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Collection, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.models.records import Refused
from vagus_controller.storage.stamps import Stamps

VERSION: Final = 1
LINE_LIFETIME_S: Final = 3600.0
# Maximum number of expired or replaced join lines that are remembered, so that an error can explain why a line stopped
# working.
MAX_ENDED_LINES: Final = 100
_MAX_RETIRED: Final = 1000

_NEW_LINE_HINT: Final = "create a new one on the page or with `sudo vagusctl nodes add`"

LineEndReason = Literal["expired", "replaced", "removed"]


class JoinLine(Struct, frozen=True, kw_only=True):
    """A join line: the one-time command that adds a machine to the fleet.

    `secret` is the SHA-256 of the line's secret. `ends_at` is the Unix time at which the line expires. `claimant`
    identifies the machine that used the line, by the SHA-256 of the machine's key. `claimant` is "" while the line is
    unused.

    An operator can invite an existing node again, with a new site or endpoint. `asked` names the options that were
    given ("site", "endpoint"). These options replace the values in the node's agent.toml. `asked` also holds the
    operator's choice between failover and monitoring, if there was one (see kinds.py).

    `is_first` is true if no machine has had the keys of the node's name (see key_salts.py). `is_update` is true if the
    line only changes the node's kind, so that the machine keeps its keys.
    """

    secret: str
    ends_at: float
    claimant: str = ""
    asked: tuple[str, ...] = ()
    is_first: bool = False
    is_update: bool = False


class RegistryEntry(Struct, frozen=True, kw_only=True):
    """A node that was invited with a join line, or has joined with one.

    `endpoint` is the host:port at which other nodes reach this node's WireGuard tunnel, or "" if unknown.

    `addresses` are the node's service addresses. Applications use these addresses, whichever path carries the traffic.
    `inner` holds the node's addresses in the backup network. Both fields are filled when the node joins.
    """

    name: str
    site: str = ""
    endpoint: str = ""
    who: str = ""
    line: JoinLine | None = None
    joined_at: float | None = None
    addresses: tuple[str, ...] = ()
    inner: tuple[str, ...] = ()
    # Whether the node runs on the controller's own machine.
    here: bool = False
    # Whether `endpoint` was guessed from the source address of the join request. Release 0.2 does not record this.
    guessed: bool = False
    # Whether the node is only monitored. It then keeps its Tailscale addresses, and has no `inner` and no `endpoint`.
    monitored: bool = False
    # Whether the node joined with a shared line, so that its limits outlast the loss of `join-lines.json`. Release 0.7
    # does not record this, and drops the field when it rewrites the registry.
    restricted: bool | None = None

    @property
    def is_monitored(self) -> bool:
        # Release 0.6 drops the field `monitored` when it rewrites the registry.
        return self.monitored or (self.joined_at is not None and not self.inner)


class Registry(Struct, frozen=True, kw_only=True):
    """All nodes that were added with join lines.

    `over` describes the lines that no longer work. It maps each line's hashed secret to the reason why the line ended.

    `removed` holds the names of removed nodes, so that the controller can ignore further messages from them. `retired`
    holds the addresses of removed nodes, because their machines may still advertise these addresses.
    """

    v: int = VERSION
    nodes: tuple[RegistryEntry, ...] = ()
    over: dict[str, LineEndReason] = {}
    removed: tuple[str, ...] = ()
    retired: tuple[str, ...] = ()
    # Maps a node name to the time it was last added, changed or removed, in Unix milliseconds.
    # No entry of a name that a machine has used may be dropped. The keys with a colon belong to key_salts.py.
    changed: dict[str, int] = {}
    stamps: Stamps = Stamps()

    def find(self, name: str) -> RegistryEntry | None:
        return next((entry for entry in self.nodes if entry.name == name), None)


def digest(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


def invite(registry: Registry, entry: RegistryEntry, other_names: Collection[str], *, again: bool) -> Registry:
    """Return the registry with an invitation for the node `entry`. `entry.line` is the new join line.

    `other_names` are the names that the settings file or other nodes already use.

    If `again` is true, the node may have joined before. This is for a node whose machine or disk was replaced. Such a
    node keeps its addresses.
    """
    existing = registry.find(entry.name)
    if existing is None and entry.name in other_names:
        raise Refused(f"node {entry.name} already exists, and was not added with a join line: choose another name")
    if existing is not None and existing.joined_at is not None:
        if not again:
            raise Refused(
                f"node {entry.name} already exists. If you replaced its disk or hardware, pass --again, or tick the "
                "box on the page"
            )
        if entry.endpoint:
            existing = replace(existing, endpoint=entry.endpoint, guessed=False)
        entry = replace(existing, line=entry.line, who=entry.who, site=entry.site or existing.site)
    registry = _end_line(registry, existing, "replaced")
    return with_entry(replace(registry, removed=tuple(name for name in registry.removed if name != entry.name)), entry)


def expire(registry: Registry, now: float) -> Registry:
    """Drop expired join lines. Return the same registry object if none has expired."""
    for entry in registry.nodes:
        if entry.line is not None and entry.line.ends_at <= now:
            registry = _end_line(registry, entry, "expired")
            if entry.joined_at is None:
                registry = replace(registry, nodes=tuple(node for node in registry.nodes if node.name != entry.name))
                if entry.line.is_first:
                    changed = {name: stamp for name, stamp in registry.changed.items() if name != entry.name}
                    registry = replace(registry, changed=changed)
            else:
                registry = with_entry(registry, replace(entry, line=None))
    return registry


def remove(registry: Registry, name: str) -> Registry:
    entry = registry.find(name)
    if entry is None:
        raise KeyError(name)
    registry = _end_line(registry, entry, "removed")
    nodes = tuple(node for node in registry.nodes if node.name != name)
    retired = (*registry.retired, *entry.addresses)[-_MAX_RETIRED:]
    return replace(registry, nodes=nodes, removed=(*registry.removed, name)[-MAX_ENDED_LINES:], retired=retired)


def with_monitored(registry: Registry, entry: RegistryEntry, *, monitored: bool) -> Registry:
    """Return the registry with `entry` set to monitoring or failover. A monitored node loses its backup address."""
    entry = replace(entry, monitored=monitored)
    return with_entry(registry, replace(entry, inner=(), endpoint="", guessed=False) if monitored else entry)


def find_by_secret(registry: Registry, secret: str, now: float) -> RegistryEntry:
    """Return the node whose join line has this secret. Raises `Refused` if the line is expired or unknown."""
    hashed = digest(secret)
    for entry in registry.nodes:
        if entry.line is not None and hmac.compare_digest(entry.line.secret, hashed):
            if entry.line.ends_at <= now:
                break
            return entry
    else:
        if registry.over.get(hashed) != "expired":
            raise Refused(f"this line is no longer valid: the node was removed, or has a newer line; {_NEW_LINE_HINT}")
    raise Refused(f"this line has expired: it is valid for an hour; {_NEW_LINE_HINT}")


def claim(
    registry: Registry,
    secret: str,
    claimant: str,
    now: float,
    *,
    networks: tuple[Sequence[str], Sequence[str]],
    in_use: Collection[str],
    endpoint: str,
    is_local: bool,
    keep_addresses: Sequence[str] | None = None,
    current_addresses: Collection[str] = (),
    ipv6: bool = True,
) -> tuple[Registry, RegistryEntry]:
    """Let a machine join with a line's secret. Return the new registry and the node's entry.

    - `claimant` is the SHA-256 of the machine's own key.
    - `networks` holds two lists: the service networks and the backup networks.
    - `in_use` holds the addresses that are already taken in these networks.
    - `endpoint` is the guessed WireGuard endpoint. It applies only if the operator gave no endpoint.
    - `keep_addresses` holds the machine's Tailscale addresses if this fleet's nodes keep those. Otherwise it is None.
    - `current_addresses` holds all addresses that the machine has now.
    - `ipv6` is whether the machine supports IPv6.
    """
    entry = find_by_secret(registry, secret, now)
    assert entry.line is not None
    line = entry.line
    if not claimant:
        raise Refused("a claim must name the machine's key")
    if line.claimant == claimant:
        return registry, entry
    if line.claimant:
        raise Refused(
            f"this line was already used by another machine, which joined as {entry.name}. If you do not recognise "
            f"that machine, remove it: sudo vagusctl nodes remove {entry.name}"
        )
    used = {*in_use, *(address for item in registry.nodes for address in (*item.addresses, *item.inner))}
    if not ipv6:
        service, backup = ([item for item in family if ":" not in item] for family in networks)
        if not service or not (backup or entry.monitored):
            raise Refused(
                "this machine has no IPv6, which the fleet's networks need: turn it on, then run the line again"
            )
        networks = service, backup
        addresses, inner = (
            tuple(item for item in assigned if ":" not in item) for assigned in (entry.addresses, entry.inner)
        )
        entry = replace(entry, addresses=addresses, inner=inner)
    if entry.monitored:
        addresses = pick_own_addresses(keep_addresses or (), networks[0], used - set(entry.addresses))
        entry, endpoint = replace(entry, addresses=addresses, inner=(), endpoint=""), ""
    elif keep_addresses is not None:
        # Pick the addresses on every join, because a machine with a replaced disk has new Tailscale addresses.
        addresses = pick_own_addresses(keep_addresses, networks[0], used - set(entry.addresses))
        entry = replace(
            entry,
            addresses=addresses,
            inner=entry.inner or _allocate_addresses(networks[1], used, 1 if is_local else 2),
        )
    elif not entry.addresses:
        # The first address of each network is reserved for the controller's machine. Avoid the addresses of removed
        # nodes, because their machines may still use them. An address that the joining machine itself still has is safe
        # to reuse.
        retired = () if is_local else [item for item in registry.retired if item not in current_addresses]
        addresses = _allocate_addresses((*networks[0], *networks[1]), used, 1 if is_local else 2, retired)
        entry = replace(entry, addresses=addresses[: len(networks[0])], inner=addresses[len(networks[0]) :])
    if entry.guessed or not entry.endpoint:
        entry = replace(entry, endpoint=endpoint, guessed=bool(endpoint))
    entry = replace(entry, line=replace(line, claimant=claimant), joined_at=now, here=is_local, restricted=False)
    return with_entry(registry, entry), entry


def pick_own_addresses(texts: Sequence[str], networks: Sequence[str], in_use: Collection[str]) -> tuple[str, ...]:
    """Pick one IPv4 and one IPv6 address, in that order, from the machine's addresses that lie in `networks`."""
    by_version: dict[int, str] = {}
    for text in texts:
        with suppress(ValueError):
            if "%" not in text and any(ip_address(text) in ip_network(network) for network in networks):
                by_version.setdefault(ip_address(text).version, str(ip_address(text)))
    if not by_version:
        raise Refused(
            f"this machine has no Tailscale address in {' or '.join(networks)}: run `sudo tailscale up`, then the same "
            "line again"
        )
    if used := [address for address in by_version.values() if address in in_use]:
        raise Refused(
            f"another node has the address {used[0]}: remove that node first, with `sudo vagusctl nodes remove`"
        )
    return tuple(by_version[version] for version in sorted(by_version))


def _allocate_addresses(
    networks: Sequence[str], in_use: Collection[str], first: int, retired: Collection[str] = ()
) -> tuple[str, ...]:
    """Return a free address in each network, all with the same host number (such as 10.99.0.7 and 10.88.0.7).

    The search starts at host number `first`. Host number 1 is for the controller's machine, because all nodes expect
    the broker there. `retired` holds the addresses of removed nodes. These are used only when no other address is free.
    """
    parsed = [ip_network(network) for network in networks]
    for number in range(first, min(network.num_addresses for network in parsed) - 1):
        addresses = tuple(str(network[number]) for network in parsed)
        if not set(addresses) & {*in_use, *retired}:
            return addresses
    if retired:
        return _allocate_addresses(networks, in_use, first)
    raise Refused(f"{' or '.join(networks)} has no free address left: see [join] in the controller's settings")


def with_entry(registry: Registry, entry: RegistryEntry) -> Registry:
    others = (node for node in registry.nodes if node.name != entry.name)
    return replace(registry, nodes=tuple(sorted((*others, entry), key=lambda node: node.name)))


def _end_line(registry: Registry, entry: RegistryEntry | None, reason: LineEndReason) -> Registry:
    if entry is None or entry.line is None:
        return registry
    recent = list(registry.over.items())[1 - MAX_ENDED_LINES :]
    return replace(registry, over={**dict(recent), entry.line.secret: reason})

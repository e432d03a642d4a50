"""Decides whether a node that uses a join line fails over or is only monitored. Does no I/O.

Each node that fails over takes one of `MAX_FAILOVER_NODES` *places*. A node that finds no place is refused, because it
could not get a backup. The decision is made again at every step of a join, since other nodes may join in between.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto
from typing import Final, NamedTuple

from vagus_controller.config import JoinConfig
from vagus_controller.core.fleet.mesh import MAX_FAILOVER_NODES
from vagus_controller.joining.registry import Registry, RegistryEntry
from vagus_controller.models.records import Refused
from vagus_install.monitoring import ENABLE_COMMAND

# The operator's choice, as it is stored in `JoinLine.asked`.
ASKED_FAILOVER: Final = "failover"
ASKED_MONITORED: Final = "monitored"


class NodeKind(Enum):
    FAILOVER = auto()
    MONITORED = auto()
    # The node only monitors until the whole fleet turns failover on. Its place and backup address are reserved.
    WAITING = auto()


class BackupUse(NamedTuple):
    """The current use of the backup network, including the nodes that were not added with a join line.

    `nodes` have a tunnel, and `relays` forward traffic for others. `has_links` is False if the agents have no links to
    spare for the node in question. `starting` are the nodes whose machines are installing vagus right now.
    """

    nodes: Collection[str] = ()
    relays: Collection[str] = ()
    has_links: bool = True
    starting: Collection[str] = ()


def asked(*, monitored: bool | None) -> tuple[str, ...]:
    return () if monitored is None else (ASKED_MONITORED if monitored else ASKED_FAILOVER,)


def decide(join: JoinConfig, registry: Registry, entry: RegistryEntry, use: BackupUse) -> NodeKind:
    """Return what the join line of `entry` makes of the node. Raises `Refused`."""
    choice = entry.line.asked if entry.line is not None else ()
    if ASKED_MONITORED in choice or (entry.is_monitored and ASKED_FAILOVER not in choice):
        check_monitored(join, entry, use)
        return NodeKind.MONITORED
    if join.monitor_only and ASKED_FAILOVER not in choice and entry.name not in use.nodes:
        waits = entry.inner or (not use.nodes and has_place(registry, entry.name, use))
        return NodeKind.WAITING if waits else NodeKind.MONITORED
    if reason := failover_refusal(join, registry, entry.name, use):
        command = f"sudo vagusctl nodes failover off {entry.name}"
        if entry.joined_at is None:
            command = f"sudo vagusctl nodes add {entry.name} --monitor"
        offer = f" To only monitor it: {command}" if join.keep_addresses and not entry.is_monitored else ""
        raise Refused(f"{entry.name} cannot fail over. {reason}{offer}")
    return NodeKind.FAILOVER


def failover_refusal(join: JoinConfig, registry: Registry, name: str, use: BackupUse) -> str:
    """Return why the node `name` cannot fail over, and the remedy. Return "" if it can."""
    if name in use.nodes:
        return ""
    if join.monitor_only and not use.nodes:
        return (
            f"This fleet has no backup network yet. `{ENABLE_COMMAND}` creates it, and turns failover on for every "
            "node except those that you set to monitoring with `sudo vagusctl nodes failover off NAME`."
        )
    if not has_place(registry, name, use):
        return f"The fleet is full: at most {MAX_FAILOVER_NODES} nodes can fail over."
    if not use.has_links:
        return (
            "The other nodes have no links to spare. If monitored nodes probe every node, "
            "`sudo vagusctl nodes peers few` makes room."
        )
    return ""


def check_monitored(join: JoinConfig, entry: RegistryEntry, use: BackupUse) -> None:
    """Raise `Refused` if the node cannot be only monitored, or if the other nodes need its backup."""
    if not join.keep_addresses:
        raise Refused(
            f"{entry.name} cannot be only monitored: this fleet gives its nodes service addresses, which need routes. "
            "Monitored nodes need a fleet that was set up with --auto or --keep-addresses"
        )
    if entry.here and entry.inner:
        raise Refused(f"{entry.name} must keep its backup, because the other nodes reach the controller through it")
    if set(use.relays) == {entry.name} and len({*use.nodes} - {entry.name}) > 1:
        raise Refused(
            f"{entry.name} must keep its backup, because it is the only relay. First give another node a public "
            "endpoint: sudo vagusctl nodes add NAME --again --endpoint HOST:PORT"
        )


def place_holders(registry: Registry) -> set[str]:
    """Return the registry's nodes that have a place.

    Release 0.6 gave a backup address to every node, also in a fleet that only monitors. The oldest get the places.
    """
    entries = [entry for entry in registry.nodes if entry.inner]
    entries.sort(key=lambda entry: (not entry.here, entry.joined_at or 0.0))
    return {entry.name for entry in entries[:MAX_FAILOVER_NODES]}


def has_place(registry: Registry, name: str, use: BackupUse) -> bool:
    taken = {*place_holders(registry), *use.nodes, *use.starting}
    return name in taken or len(taken) < MAX_FAILOVER_NODES

"""Chooses the node that runs a check, if the owner has named none. Does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from vagus_controller.core.checks.reach import LAN_PREFIX


class CheckRunner(NamedTuple):
    """A node that can run another check. `reached` lists the hosts of its checks that are up."""

    name: str
    home: str = ""
    is_frugal: bool = False
    reached: tuple[str, ...] = ()


def is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host.rstrip(".").rpartition(".")[2] == "localhost"


def suggest_node(host: str, candidates: Sequence[CheckRunner], owner: CheckRunner | None, controller: str) -> str:
    """Return the best of the `candidates` to check `host`. `owner` is the node that has this address or name.

    A neighbour of the owner is better than the owner itself, because it still sees the service when the owner dies.
    Other hosts are most likely in a network that a check already reaches, or else in the home with the most nodes.
    """
    sizes = Counter(each.home for each in candidates)

    def rank(node: CheckRunner) -> tuple[bool | int, ...]:
        is_owner = owner is not None and node.name == owner.name
        is_neighbour = owner is not None and not is_owner and bool(node.home) and node.home == owner.home
        return (
            is_neighbour and not node.is_frugal,
            is_owner,
            any(_network(other) == _network(host) for other in node.reached),
            not node.is_frugal,
            sizes[node.home] if node.home else 1,
            node.name == controller,
        )

    return max(sorted(candidates), key=rank).name


def _network(host: str) -> object:
    """Return the LAN of a private address, or else the host itself."""
    try:
        address = ip_address(host)
    except ValueError:
        return host
    return ip_network((address, LAN_PREFIX[address.version]), strict=False) if address.is_private else host

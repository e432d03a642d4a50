"""Finds the traffic to peers that this host's firewall masquerades (sends with the host's own source address)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import collapse_addresses, ip_network
from typing import Final, NamedTuple

from vagus_agent.config import Network
from vagus_agent.failover.netfilter.trace import (
    Action,
    Field,
    FirewallInterface,
    Hook,
    Trace,
    TracedPacket,
    address_range,
    trace,
)

# The maximum number of imaginary packets that one search evaluates against the rules. This limits the search time on a
# host whose NAT rules contain very many addresses. Finding one container network takes about 40 packets.
MAX_TRACES: Final = 4000


class Masquerade(NamedTuple):
    """Connections from any of `sources` to any of `destinations` are masqueraded."""

    sources: tuple[Network, ...]
    destinations: tuple[Network, ...]


def find(
    hooks: tuple[Hook, ...],
    primary: FirewallInterface,
    destinations: Iterable[Network],
    local_networks: Mapping[Network, FirewallInterface],
    ignored: Sequence[Network] = (),
) -> list[Masquerade]:
    """Return the traffic that the rules masquerade on the primary path. All networks must have the same IP version.

    The search starts with all source addresses and all destinations. If a rule matches only some of the sources or
    destinations, the search splits that set in half and examines each half. Some rules depend on the incoming
    interface, so each local network is also examined together with its interface. Traffic from and to the `ignored`
    networks is left out.
    """
    targets = tuple(sorted(network for network in destinations if not any(map(network.overlaps, ignored))))
    if not targets or not hooks:
        return []
    version = targets[0].version
    everything = ip_network("0.0.0.0/0" if version == 4 else "::/0")
    roots: list[tuple[Network, FirewallInterface | None]] = [(everything, None), *local_networks.items()]
    pending = [(part, interface, targets) for root, interface in roots for part in _without(root, ignored)]
    sources: dict[Network, set[Network]] = {}
    for _ in range(MAX_TRACES):
        if not pending:
            break
        source, interface, group = pending.pop()
        span = address_range(group[0])[0], max(address_range(network)[1] for network in group)
        result = trace(hooks, TracedPacket(address_range(source), span, version, interface, primary))
        if Field.DESTINATION in result.splits and len(group) > 1:
            middle = len(group) // 2
            pending += [(source, interface, group[:middle]), (source, interface, group[middle:])]
        elif Field.SOURCE in result.splits:
            pending += [(half, interface, group) for half in source.subnets()]
        elif _always_masquerades(hooks, result):
            for destination in group:
                sources.setdefault(destination, set()).add(source)
    groups: dict[tuple[Network, ...], list[Network]] = {}
    for destination in sorted(sources):
        collapsed = tuple(collapse_addresses(sources[destination]))  # type: ignore[type-var]
        groups.setdefault(collapsed, []).append(destination)
    return [Masquerade(networks, tuple(group)) for networks, group in groups.items()]


def _always_masquerades(hooks: tuple[Hook, ...], result: Trace) -> bool:
    """Return whether the rules masquerade every connection that matches the traced packet.

    An earlier rule may exempt some of these connections. vagus must not add its own SNAT rule in that case, because the
    SNAT rule would translate the exempt connections too.
    """
    verdict = result.verdict
    # A RETURN rule can make a packet skip the masquerading rule in two places: in the masquerading rule's own chain, or
    # in a base chain.
    bypassing = {(verdict.table, verdict.chain), *((hook.table, hook.chain) for hook in hooks)}
    return verdict.action is Action.MASQUERADE and all(
        exception.action is Action.MASQUERADE
        or (exception.action is Action.RETURN and (exception.table, exception.chain) not in bypassing)
        for exception in result.exceptions
    )


def _without(network: Network, ignored: Sequence[Network]) -> Iterator[Network]:
    overlapping = [other for other in ignored if other.overlaps(network)]
    if not overlapping:
        yield network
    elif all(other.prefixlen > network.prefixlen for other in overlapping):
        for half in network.subnets():
            yield from _without(half, overlapping)

"""Detects which peers this machine currently exchanges or forwards traffic with.

A peer has traffic if its tunnel carries more than vagus's probes, if a first connection to it appears, or if TCP
retransmits to it. An idle connection counts only if the tunnel has no byte counters.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache, partial
from ipaddress import ip_network
from math import exp, inf
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from vagus_agent.config import Address, Config, Network, Peer
from vagus_agent.kernel.connections import connected, flows
from vagus_agent.links.link import Link
from vagus_agent.wireguard import device
from vagus_agent.wireguard.peers import PeerState
from vagus_protocol.messages import Etcd, LinkState
from vagus_runtime import threads

log = logging.getLogger("vagus")

# The size in bytes of a probe or echo, as a tunnel counts it for a peer and (at least) as an interface counts it.
_PROBE_BYTES, _INNER_PROBE_BYTES = 160, 100
# A peer has traffic if it exchanges this many bytes within about `_WITHIN_S` seconds. That is more than port probes,
# keepalives and handshakes produce.
_LEAST_BYTES: Final = 4_000
_WITHIN_S: Final = 8.0
# Tailscale's per-peer counters are normally polled rarely. If the interface's bytes per second exceed
# (1 + _SUDDEN) × their recent peak + _SUDDEN_BYTES, the counters are polled at once and then every second for
# `_CURIOUS_S`, because a rate needs more than one sample.
_SUDDEN_BYTES: Final = 1_000
_SUDDEN: Final = 0.25
_CURIOUS_S: Final = 3.0
# The minimum seconds between samples. Over a shorter time, a single packet would look like a high rate.
_LEAST_S: Final = 0.5
_TIMEOUT_S: Final = 0.5
_UNCOUNTED_S: Final = 10.0
# The share of a peak rate that remains after one second. The slow decay keeps regular bursts from looking like new
# traffic.
_PEAK_KEPT: Final = 0.95


class _Seen(NamedTuple):
    """A sample of a tunnel's byte counters for one peer.

    `carried` is the tunnel's total. `probes` counts both ends' probes and echoes. `others` is a decaying sum of the
    recent bytes that were not probes.
    """

    at: float
    carried: int
    probes: int
    others: float = 0.0

    def left(self, now: float) -> float:
        return self.others * exp((self.at - now) / _WITHIN_S)


class _Flow(NamedTuple):
    """An interface's total bytes, excluding probes. `usual` is its recent peak rate in bytes per second."""

    at: float
    carried: int
    usual: float = 0.0
    curious_until: float = -inf

    def next(self, carried: int, now: float) -> _Flow:
        if now - self.at < _LEAST_S:
            return self
        rate = max(carried - self.carried, 0) / (now - self.at)
        usual = max(rate, self.usual * _PEAK_KEPT ** (now - self.at))
        if now <= self.curious_until:
            return _Flow(now, carried, usual, self.curious_until)
        sudden = rate > (1 + _SUDDEN) * self.usual + _SUDDEN_BYTES
        return _Flow(now, carried, usual, now + _CURIOUS_S if sudden else -inf)


class TrafficWatch:
    """Tracks which peers have traffic.

    `links` maps each peer to its links. `connected` holds the peers that this machine has connections to, and `members`
    the peers in its etcd cluster.
    """

    def __init__(self, config: Config, links: Mapping[str, Sequence[Link]]) -> None:
        self._config = config
        self._links = links
        self.connected: set[str] = set()
        self.members: frozenset[str] = frozenset()
        self._retransmitting: set[str] = set()
        # The latest tunnel counters for each (peer, path).
        self._seen: dict[tuple[str, str], _Seen] = {}
        # The total traffic of each interface.
        self._flows: dict[str, _Flow] = {}
        # Maps each interface that has no WireGuard counters to the time of the next attempt to read them.
        self._uncounted: dict[str, float] = {}

    def reconfigure(self, config: Config) -> None:
        self._config = config

    async def look(self, carriers: Mapping[str, str], now: float) -> dict[str, float]:
        """Return the peers that have traffic, with their recent byte counts.

        `carriers` maps each peer to its current path. Only that path counts, because other paths carry unrelated
        traffic such as the agent's reports.
        """
        peers = self._config.peers
        used = {path.interface for path in self._config.paths if path.name in carriers.values()}
        asked = [each for each in sorted(used) if now >= self._uncounted.get(each, -inf)]
        far, counters, totals = await threads.run("traffic", partial(_ask, asked))
        self._uncounted.update({each: now + _UNCOUNTED_S for each in asked if each not in counters})
        for path in self._config.paths:
            if path.interface in totals:
                others = totals[path.interface] - self._probe_bytes(self._links, path.name, _INNER_PROBE_BYTES)
                known = self._flows.get(path.interface) or _Flow(now, others)
                self._flows[path.interface] = known.next(others, now)
            if path.interface in counters:
                self.carries(path.name, _by_peer(peers, counters[path.interface]), now)
            elif path.interface not in used:
                self._seen = {key: seen for key, seen in self._seen.items() if key[1] != path.name}
        checked = {check.peer for check in self._config.checks}
        before, self.connected, self._retransmitting = self.connected, set(), set()
        found = {}
        for peer in peers:
            seen = self._seen.get((peer.name, carriers.get(peer.name, "")))
            recent = seen.left(now) if seen is not None else 0.0
            retransmits = [far[each.packed] for each in peer.addresses if each.packed in far] if far else []
            if retransmits:
                self.connected.add(peer.name)
            if any(retransmits):
                self._retransmitting.add(peer.name)
            active = any(retransmits) or (retransmits and (seen is None or peer.name not in before))
            if active or far is None or recent >= _LEAST_BYTES or peer.name in checked:
                found[peer.name] = recent
        return found

    def see_etcd(self, etcd: Etcd | None) -> None:
        """Update which peers are etcd members. Keep the previous set if the local member returns no list."""
        if etcd is not None and etcd.members:
            names = {member.name for member in etcd.members}
            names.update(name for member in etcd.members for url in member.peer_urls for name in _host_names(url))
            peers = self._config.peers
            self.members = frozenset(
                peer.name for peer in peers if not names.isdisjoint((peer.name, *map(str, peer.addresses)))
            )

    def members_reached(self, carriers: Mapping[str, str]) -> int:
        """Count the etcd members that have a connection without retransmissions over a path that is up."""
        return sum(
            link.path == carriers.get(peer) and link.state is LinkState.UP
            for peer in (self.members & self.connected) - self._retransmitting
            for link in self._links.get(peer, ())
        )

    def is_news(self, path: str, now: float) -> bool:
        """Return whether the traffic on `path` has just increased sharply."""
        interface = next((each.interface for each in self._config.paths if each.name == path), "")
        return interface in self._flows and now <= self._flows[interface].curious_until

    def carries(self, path: str, carried: Mapping[str, int], now: float) -> None:
        """Record a tunnel's counters. `carried` maps each peer to its total bytes in both directions."""
        for peer, total in carried.items():
            probes = self._probe_bytes((peer,), path, _PROBE_BYTES)
            seen, before = _Seen(now, total, probes), self._seen.get((peer, path))
            if before is not None and now > before.at:
                others = total - before.carried - (probes - before.probes)
                seen = seen._replace(others=max(before.left(now) + others, 0.0))
            self._seen[peer, path] = seen

    def _probe_bytes(self, peers: Iterable[str], path: str, size: int) -> int:
        links = (link for peer in peers for link in self._links.get(peer, ()) if link.path == path)
        return sum(link.packets * size + link.wide_bytes for link in links)


def _host_names(url: str) -> tuple[str, ...]:
    """Return the URL's host, both in full and without its domain."""
    try:
        host = urlsplit(url).hostname or ""
    except ValueError:
        return ()
    return host, host.partition(".")[0]


def _by_peer(peers: Sequence[Peer], counters: Sequence[PeerState]) -> dict[str, int]:
    """Return each peer's total tunnel bytes. Peers without their own counter, as behind a hub, are left out."""
    found = {}
    for peer in peers:
        hosts = _hosts(peer.addresses)
        if own := [one.sent + one.received for one in counters if not hosts.isdisjoint(one.allowed)]:
            found[peer.name] = sum(own)
    return found


@lru_cache(maxsize=256)
def _hosts(addresses: tuple[Address, ...]) -> frozenset[Network]:
    return frozenset(map(ip_network, addresses))


def _ask(interfaces: Sequence[str]) -> tuple[dict[bytes, bool] | None, dict[str, list[PeerState]], dict[str, int]]:
    """Read the remote addresses of connections, each interface's WireGuard counters, and all interface totals.

    The addresses are None if the kernel cannot list connections.
    """
    counters, totals = {}, {}
    try:
        totals = flows()
    except (OSError, ValueError, IndexError) as error:
        log.debug("cannot read interface traffic counters: %s", error)
    for interface in interfaces:
        try:
            if (found := device.read(interface, _TIMEOUT_S)) is not None:
                counters[interface] = list(found.peers.values())
        except OSError as error:
            log.debug("%s does not report its traffic: %s", interface, error)
    try:
        return connected(), counters, totals
    except OSError as error:
        log.debug("cannot list connections to peers: %s", error)
        return None, counters, totals

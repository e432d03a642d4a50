"""Detects which peers have traffic with this machine, including traffic that this machine forwards.

A peer has traffic in any of these cases:

  - The tunnel's byte counters for the peer show more than vagus's own probes, reports and downloads.
  - This machine had no connection to the peer at the last poll, and has one now.
  - A TCP connection to the peer is retransmitting.

If the tunnel has no byte counters, any open connection counts as traffic, even an idle one.

vagus's own connections are not traffic; see `own_traffic.py`. Their retransmissions are still a sign of trouble, and
make a pair that can fail over probe as if it had traffic.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache, partial
from ipaddress import ip_network
from itertools import chain
from math import exp, inf
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from vagus_agent.base.kernel import wireguard
from vagus_agent.base.kernel.connections import (
    SocketTraffic,
    TcpTotals,
    interface_totals,
    list_connections,
    matching_connections,
    remote_filter,
    sent_packets,
    tcp_totals,
)
from vagus_agent.base.kernel.entries import PeerState
from vagus_agent.config import Address, Config, Network, Peer
from vagus_agent.links import own_traffic, pace
from vagus_agent.links.link import LinkMonitor
from vagus_protocol.messages import Etcd, LinkState
from vagus_runtime import threads

log = logging.getLogger("vagus")

# The size of one probe or echo, used to subtract vagus's own packets from the byte counters. The tunnel's counter for a
# peer grows by `_PROBE_BYTES`. The interface's counter grows by at least `_INNER_PROBE_BYTES`.
_PROBE_BYTES, _INNER_PROBE_BYTES = 160, 100
# A peer has traffic if it exchanges this many bytes within about `_WINDOW_S` seconds. That is more than port probes,
# keepalives and handshakes produce.
_MIN_BYTES: Final = 4_000
_WINDOW_S: Final = 8.0
# The agent normally reads Tailscale's per-peer counters rarely. When the traffic on Tailscale's interface surges, the
# agent reads the counters at once. It then reads them every second for `_FAST_POLL_S`, because computing a rate takes
# several samples. A surge is a rate above (1 + `_SURGE_SHARE`) × the recent peak rate + `_SURGE_BYTES`, in bytes per
# second.
_SURGE_BYTES: Final = 1_000
_SURGE_SHARE: Final = 0.25
_FAST_POLL_S: Final = 3.0
# The minimum seconds between samples. Over a shorter time, a single packet would look like a high rate.
_MIN_SAMPLE_S: Final = 0.5
_TIMEOUT_S: Final = 0.5
_COUNTER_RETRY_S: Final = 10.0
# The remembered peak rate is multiplied by this factor every second. The peak fades slowly, so that traffic that comes
# in regular bursts does not look new each time.
_PEAK_DECAY: Final = 0.95


class _PeerSample(NamedTuple):
    """A sample of a tunnel's byte counters for one peer.

    `carried` is the total number of bytes, and `own` is the part of it that vagus has caused.
    `other_bytes` estimates the recent application traffic. It is a sum of the remaining bytes that decays over time.
    """

    at: float
    carried: int
    own: int
    other_bytes: float = 0.0

    def recent_bytes(self, now: float) -> float:
        return self.other_bytes * exp((self.at - now) / _WINDOW_S)

    def advance(self, newer: _PeerSample) -> _PeerSample:
        if newer.at <= self.at:
            return newer
        other_bytes = newer.carried - self.carried - (newer.own - self.own)
        # After a long pause between samples, only a part of these bytes is recent.
        recent_share = min(_WINDOW_S / (newer.at - self.at), 1.0)
        return newer._replace(other_bytes=max(self.recent_bytes(newer.at) + recent_share * other_bytes, 0.0))


class _InterfaceSample(NamedTuple):
    """An interface's total bytes, excluding probes. `peak_rate` is its recent peak rate in bytes per second."""

    at: float
    carried: int
    peak_rate: float = 0.0
    fast_poll_until: float = -inf

    def advance(self, carried: int, now: float) -> _InterfaceSample:
        if now - self.at < _MIN_SAMPLE_S:
            return self
        rate = max(carried - self.carried, 0) / (now - self.at)
        peak_rate = max(rate, self.peak_rate * _PEAK_DECAY ** (now - self.at))
        if now <= self.fast_poll_until:
            return _InterfaceSample(now, carried, peak_rate, self.fast_poll_until)
        surged = rate > (1 + _SURGE_SHARE) * self.peak_rate + _SURGE_BYTES
        return _InterfaceSample(now, carried, peak_rate, now + _FAST_POLL_S if surged else -inf)


class _PeerConnections(NamedTuple):
    """The TCP connections to peers, or None if the kernel cannot tell, and two counters from just before the query."""

    tcp: TcpTotals
    # The packets that the paths' interfaces have sent, apart from probes and echoes.
    other_packets: int
    connections: frozenset[tuple[int, bytes]] | None


class TrafficWatch:
    """Tracks which peers have traffic.

    `links` maps each peer to its links. `connected` holds the peers that this machine has connections to, and `members`
    the peers in its etcd cluster. `retransmitted` holds the peers to which the last `poll` found a retransmission.
    """

    def __init__(self, config: Config, links: Mapping[str, Sequence[LinkMonitor]]) -> None:
        self._config = config
        self._links = links
        self.connected: set[str] = set()
        self.members: frozenset[str] = frozenset()
        self.retransmitted: set[str] = set()
        self._retransmitting: set[str] = set()
        self._own = own_traffic.OwnTraffic()
        # The counters from `record_counters` that wait for the next `poll`, for each path.
        self._new_samples: dict[str, dict[str, _PeerSample]] = {}
        # The latest tunnel counters for each (peer, path).
        self._peer_samples: dict[tuple[str, str], _PeerSample] = {}
        self._tcp: TcpTotals | None = None
        self._listing: _PeerConnections | None = None
        self._peer_filter = _peer_filter(config.peers)
        # The total traffic of each interface.
        self._interface_samples: dict[str, _InterfaceSample] = {}
        # Maps each interface that has no WireGuard counters to the time of the next attempt to read them.
        self._counter_retry_at: dict[str, float] = {}

    def reconfigure(self, config: Config) -> None:
        self._config = config
        self._peer_filter = _peer_filter(config.peers)

    def glance(self, carriers: Mapping[str, str], now: float) -> bool:
        """Read the kernel's totals, which is cheap, and return whether `poll` may find something new."""
        try:
            totals = interface_totals()
            for path in self._config.paths:
                if path.interface in totals:
                    other_bytes = totals[path.interface] - self._probe_bytes(self._links, path.name, _INNER_PROBE_BYTES)
                    last_sample = self._interface_samples.get(path.interface) or _InterfaceSample(now, other_bytes)
                    self._interface_samples[path.interface] = last_sample.advance(other_bytes, now)
            has_tcp_news = self._has_tcp_news()
        except (OSError, ValueError, LookupError) as error:
            log.debug("cannot read the kernel's traffic counters: %s", error)
            return True
        surged = any(self.has_surged(path, now) for path in set(carriers.values()))
        return surged or has_tcp_news or bool(self._retransmitting)

    def _has_tcp_news(self) -> bool:
        """Return whether TCP has retransmitted, or a connection to a peer has opened or closed.

        Other connections are no news: a kubelet, for example, opens them all day for its health checks.
        """
        before, self._tcp = self._tcp, tcp_totals()
        if before is None or self._tcp.retransmitted != before.retransmitted:
            self._listing = None
            return True
        known = self._listing
        if self._tcp == (known.tcp if known else before):
            return False
        # The query walks the kernel's whole table. Skip it until a path has sent a packet that may be the connection's.
        sent = sent_packets()
        other_packets = sum(sent.get(path.interface, 0) for path in self._config.paths)
        other_packets -= sum(link.packets // 2 for links in self._links.values() for link in links)
        if known is not None and other_packets == known.other_packets:
            return False
        connections = matching_connections(self._peer_filter)
        self._listing = _PeerConnections(self._tcp, other_packets, connections)
        return known is None or connections is None or connections != known.connections

    async def poll(self, carriers: Mapping[str, str], now: float) -> dict[str, float]:
        """Return the peers that have traffic, with their recent byte counts.

        `carriers` maps each peer to its current path. Traffic on the peer's other paths is ignored, because it is
        unrelated traffic such as the agent's reports.
        """
        peers = self._config.peers
        used = {path.interface for path in self._config.paths if path.name in carriers.values()}
        to_query = [item for item in sorted(used) if now >= self._counter_retry_at.get(item, -inf)]
        read = partial(_read_counters, to_query, own_traffic.socket_filter(self._config))
        remotes, own_sockets, counters = await threads.run("traffic", read)
        self._counter_retry_at.update({item: now + _COUNTER_RETRY_S for item in to_query if item not in counters})
        for path in self._config.paths:
            if path.interface in counters:
                self.record_counters(path.name, _bytes_by_peer(peers, counters[path.interface]), now)
            elif path.interface not in used:
                self._peer_samples = {key: sample for key, sample in self._peer_samples.items() if key[1] != path.name}
        own_retransmitted = self._own.update(own_sockets, peers)
        own_retransmitting = {each.remote for each in own_sockets if each.is_retransmitting}
        self._apply_samples()
        checked = {check.peer for check in self._config.checks}
        before, self.connected, self._retransmitting = self.connected, set(), set()
        self.retransmitted, in_use = set(), {}
        for peer in peers:
            sample = self._peer_samples.get((peer.name, carriers.get(peer.name, "")))
            recent = sample.recent_bytes(now) if sample is not None else 0.0
            retransmits = [remotes[item.packed] for item in peer.addresses if item.packed in remotes] if remotes else []
            if retransmits:
                self.connected.add(peer.name)
            addresses = [item.packed for item in peer.addresses] if own_retransmitted else []
            is_stuck = not own_retransmitting.isdisjoint(addresses) and pace.can_fail_over(self._config, peer)
            if any(retransmits) or is_stuck:
                self._retransmitting.add(peer.name)
            if any(retransmits) or not own_retransmitted.isdisjoint(addresses):
                self.retransmitted.add(peer.name)
            active = peer.name in self._retransmitting or (retransmits and (sample is None or peer.name not in before))
            if active or remotes is None or recent >= _MIN_BYTES or peer.name in checked:
                in_use[peer.name] = recent
        return in_use

    def update_etcd_members(self, etcd: Etcd | None) -> None:
        """Update which peers belong to this node's etcd cluster. Change nothing if etcd reports no members."""
        if etcd is not None and etcd.members:
            names = {member.name for member in etcd.members}
            names.update(name for member in etcd.members for url in member.peer_urls for name in _host_names(url))
            peers = self._config.peers
            self.members = frozenset(
                peer.name for peer in peers if not names.isdisjoint((peer.name, *map(str, peer.addresses)))
            )

    def members_reached(self, carriers: Mapping[str, str]) -> int:
        """Count the etcd members that this node can reach.

        A member counts if its current path is up, this node has a connection to it, and no such connection is
        retransmitting.
        """
        return sum(
            link.path == carriers.get(peer) and link.state is LinkState.UP
            for peer in (self.members & self.connected) - self._retransmitting
            for link in self._links.get(peer, ())
        )

    def has_surged(self, path: str, now: float) -> bool:
        """Return whether the traffic on `path` has just increased sharply."""
        interface = next((candidate.interface for candidate in self._config.paths if candidate.name == path), "")
        return interface in self._interface_samples and now <= self._interface_samples[interface].fast_poll_until

    def record_counters(self, path: str, carried: Mapping[str, int], now: float) -> None:
        """Record a tunnel's counters. `carried` maps each peer to its total bytes in both directions.

        Call `poll` right afterwards, which reads how many of these bytes were vagus's own.
        """
        self._new_samples[path] = {
            peer: _PeerSample(now, total, self._probe_bytes((peer,), path, _PROBE_BYTES))
            for peer, total in carried.items()
        }

    def _apply_samples(self) -> None:
        peers = {peer.name: peer for peer in self._config.peers}
        for path, samples in self._new_samples.items():
            for name in samples.keys() & peers.keys():
                own = samples[name].own + self._own.bytes_to(peers[name], path)
                sample, before = samples[name]._replace(own=own), self._peer_samples.get((name, path))
                self._peer_samples[name, path] = sample if before is None else before.advance(sample)
        self._new_samples.clear()
        self._peer_samples = {key: sample for key, sample in self._peer_samples.items() if key[0] in peers}

    def _probe_bytes(self, peers: Iterable[str], path: str, size: int) -> int:
        links = (link for peer in peers for link in self._links.get(peer, ()) if link.path == path)
        return sum(link.packets * size + link.wide.total_bytes for link in links)


def _peer_filter(peers: Sequence[Peer]) -> bytes | None:
    return remote_filter([address.packed for peer in peers for address in chain(peer.addresses, *peer.via.values())])


def _host_names(url: str) -> tuple[str, ...]:
    """Return the URL's host, both in full and without its domain."""
    try:
        host = urlsplit(url).hostname or ""
    except ValueError:
        return ()
    return host, host.partition(".")[0]


def _bytes_by_peer(peers: Sequence[Peer], counters: Sequence[PeerState]) -> dict[str, int]:
    """Return each peer's total tunnel bytes. A peer behind a hub has no counter of its own, and is left out."""
    totals = {}
    for peer in peers:
        hosts = _hosts(peer.addresses)
        if own := [state.sent + state.received for state in counters if not hosts.isdisjoint(state.allowed)]:
            totals[peer.name] = sum(own)
    return totals


@lru_cache(maxsize=256)
def _hosts(addresses: tuple[Address, ...]) -> frozenset[Network]:
    return frozenset(map(ip_network, addresses))


def _read_counters(
    interfaces: Sequence[str], is_own: Callable[[int, int, int], bool]
) -> tuple[dict[bytes, bool] | None, list[SocketTraffic], dict[str, list[PeerState]]]:
    """Read the remote addresses of other programs' connections, vagus's sockets, and the WireGuard counters.

    The addresses are None if the kernel cannot list connections.
    """
    counters = {}
    for interface in interfaces:
        try:
            if (state := wireguard.read(interface, _TIMEOUT_S)) is not None:
                counters[interface] = list(state.peers.values())
        except OSError as error:
            log.debug("%s does not report its traffic: %s", interface, error)
    try:
        return *list_connections(is_own), counters
    except OSError as error:
        log.debug("cannot list connections to peers: %s", error)
        return None, [], counters

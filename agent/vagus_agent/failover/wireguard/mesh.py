"""Chooses the endpoint of each WireGuard peer.

An *endpoint* is the address and port at which WireGuard reaches a peer. From best to worst, an endpoint is on the LAN,
on IPv6, on IPv4 through both routers, or behind a relay. *Candidates* are the endpoints at which a node may be
reachable.

This module tests an endpoint with a *ping*, which the peer's agent answers with a *pong*. Pings are sent from
WireGuard's own port. They therefore pass the same NAT mappings and firewalls as the tunnel, but do not disturb the
traffic. WireGuard itself changes a peer's endpoint to the source of the last packet from that peer. So the endpoint in
use is always read from the WireGuard device.

The endpoint in use is in one of three states:

- Answering. Unless the endpoint is on the LAN, the two nodes search for a better endpoint from time to time. One search
  is called a *round*. First, the nodes exchange their candidates. Then each node opens the NAT of its own router with a
  packet that has a short TTL. Then each node pings the other node's candidates, and switches if a better candidate
  answers.

- Suspect: a ping was not answered. The peer's other endpoints are now pinged too.

- Failed: `_MAX_MISSES` pings in a row were not answered. The node switches to any other endpoint that answers. If
  WireGuard also receives nothing, the node guesses: it tries the possible endpoints in turn, without a pong.

These rules always hold:

1. If the endpoint in use may still carry traffic, a new endpoint must answer two pings before it takes over.

2. Two relays are never reached through each other, because a packet would then be encapsulated forever. So if either
node of a pair is a relay, the pair is relayed only after a pong, never on a guess. Also, we ping relay A through relay
B only if we have reached B directly for longer than `_PONG_WITHIN_S`, the time limit for a pong.

3. A ping changes our state for a peer only if the ping is not a replay (see `replay.py`). We send our candidates only
to the endpoint in use.

Call `poll` after each call of `configure`, `observe` or `receive`, and at the time `deadline`. After `poll`, carry out
and clear `sends`, `moves` and `resets`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache, partial
from ipaddress import IPv4Address
from math import inf
from typing import Final, NamedTuple

from vagus_agent.base.kernel.entries import PeerState
from vagus_agent.config import Address, Network
from vagus_agent.failover.wireguard import endpoints
from vagus_agent.failover.wireguard.endpoints import Aliases, Rank
from vagus_agent.failover.wireguard.replay import Freshness, PingWindow
from vagus_agent.links.budget import Priority, ProbeBudget
from vagus_agent.links.local_addresses import LocalAddress, is_alias, is_private, is_usable
from vagus_protocol.discovery import Endpoint, Ping, pack, read_counter, unpack
from vagus_protocol.messages import Transport
from vagus_protocol.probe import name_hash

# Seconds between pings of the endpoint in use. A peer is busy if its traffic uses this path, and idle otherwise.
# `_IDLE_S` must stay below 30 s, because routers forget an idle UDP flow after that time. So may a peer's own
# firewall, even on a LAN.
_IDLE_S, _BUSY_S = 20.0, 1.0
# Data from a relayed peer postpones its ping for this many seconds, which covers the pause between two probes. Routers
# see only the flow to the relay, and a Linux firewall keeps a flow that has carried data both ways for 120 s.
_RELAYED_IDLE_S: Final = 75.0
# The pings to idle peers are sent together, at multiples of this many seconds, so that the process wakes up less often.
_ALIGN_S: Final = 10.0
# When a node receives a keepalive ping, the node delays its own next ping to this multiple of the ping interval. The
# peer's next ping then arrives first, so only one of the two nodes keeps pinging.
_BACKOFF_FACTOR: Final = 1.15
# The number of unanswered pings after which an endpoint has failed, and the minimum seconds between those pings.
_MAX_MISSES, _RETRY_S = 3, 0.3
# Two thresholds for unanswered pings in a row. Normally, a peer's public addresses are pinged only when both nodes
# search for a better endpoint together. After `_MISSES_WITHOUT_RELAY` pings, we assume that no relay reaches the peer,
# and ping these addresses at once. After `_MISSES_OFF` pings, a peer without traffic is probably powered off, so we
# ping it only every `_OFF_S` seconds.
_MISSES_WITHOUT_RELAY, _MISSES_OFF, _OFF_S = 8, 30, 10.0
_PONG_WITHIN_S: Final = 5.0
# Seconds between attempts to find a better endpoint. The last value repeats. A failed attempt can leave a NAT entry in
# the peer's router, and that entry blocks the port that the peer needs. The entry expires after 30 s without packets,
# so most pauses are longer than 30 s.
_ROUNDS_S: Final = (3.0, 8.0, 35.0, 35.0, 35.0, 35.0, 70.0, 130.0, 300.0)
# Only a relayed pair needs that many attempts. A direct pair takes the longest pause after this number.
_DIRECT_ROUNDS: Final = 4
# To connect directly through two routers, each node first sends a packet that opens a hole in its own router's NAT.
# Successive attempts use these TTLs for that packet. The packet must expire before it reaches the peer's router, where
# it could block the port that the peer needs. TTLs 3 and 4 are for homes with two NAT routers in a row.
_TTLS: Final = (2, 2, 2, 2, 3, 4)
_PUNCHES: Final = 2
# A direct endpoint is unstable if it fails within this many seconds after we switched to it. Normally, after each
# switch, the attempts to find a better endpoint start again with the short pauses of `_ROUNDS_S`. After an unstable
# endpoint the pauses stay long, because each failure interrupts traffic.
_STABLE_S: Final = 60.0
# We look for another endpoint when WireGuard keeps sending to a peer but has received nothing for `_STALLED_S` seconds.
# At least `_MIN_STALLS` readings of the byte counters must show sent data in that time. The delay lets WireGuard try
# its own recovery first: WireGuard expects a reply within 10 s, starts a new handshake after 15 s, and repeats the
# handshake 5 s later.
_STALLED_S, _MIN_STALLS = 25.0, 3
_KEEPALIVE_BYTES: Final = 32
# An endpoint may answer pings but pass no WireGuard traffic, for example when a firewall filters by protocol. Such an
# endpoint is avoided for `_BLOCKED_S` seconds. To rule out ordinary packet loss, `_BLOCKING_STALLS` readings of the
# byte counters must first show that data was sent and nothing was received.
_BLOCKED_S, _BLOCKING_STALLS = 3600.0, 10
# WireGuard's session keys expire `_SESSION_S` seconds after a handshake. If a peer has no valid session keys, we remove
# the peer and add it again, which forces a new handshake. The pause between these resets doubles from `_RESET_S` up to
# `_RESET_MAX_S`.
_SESSION_S, _RESET_S, _RESET_MAX_S = 180.0, 2.0, 300.0
_MAX_RELAYS: Final = 3
# Two thresholds for full-size probes lost in a row. After `_LOST_TO_FRAGMENT` losses to a relayed peer, relayed packets
# are sent in fragments. After `_LOST_TO_AVOID_IPV6` losses to an IPv6 endpoint, the two nodes stop using IPv6
# endpoints.
_LOST_TO_FRAGMENT, _LOST_TO_AVOID_IPV6 = 2, 4
# Switch to another relay only if the round trip gets shorter by more than the fraction `_NEARER_SHARE`, and also by
# more than `_NEARER_S` seconds.
_NEARER_SHARE, _NEARER_S = 0.2, 0.005
# WireGuard changes a peer's endpoint to the source of the last packet from that peer. After we switch endpoints, a late
# packet from the old endpoint would therefore undo the switch. To prevent this, we set the new endpoint again every
# `_PIN_INTERVAL_S` seconds. We stop after `_PIN_TRIPS` round trips, or after `_PIN_MAX_S` seconds if that is sooner.
_PIN_INTERVAL_S, _PIN_TRIPS, _PIN_MAX_S = 0.01, 3, 1.0


class MeshMember(NamedTuple):
    """The settings of one peer.

    `inner` is the peer's address inside the tunnel. `port` is the peer's listen port, or 0 if the peer takes no part in
    discovery and relaying. `configured` holds the resolved addresses of the peer's configured endpoint. If the peer is
    a relay, `aliases` holds the addresses at which other nodes are reached through this relay.
    """

    name: str
    inner: IPv4Address | None
    port: int
    configured: tuple[Endpoint, ...] = ()
    lan: tuple[Address, ...] = ()
    aliases: Aliases | None = None


class MeshHost(NamedTuple):
    """This node's settings: listen port, addresses outside the tunnel, and whether it is a relay.

    `forbidden` lists the networks whose addresses must not be used as endpoints.
    """

    port: int
    local: tuple[LocalAddress, ...] = ()
    forbidden: tuple[Network, ...] = ()
    relays: bool = False


class MeshDatagram(NamedTuple):
    """A datagram to send. The kernel chooses the TTL if `ttl` is 0, and the source address if `source` is None."""

    to: Endpoint
    data: bytes
    ttl: int = 0
    source: Address | None = None


class _PendingPing(NamedTuple):
    peer: str
    to: Endpoint
    sent_at: float
    confirms: bool
    requests_candidates: bool


@dataclass(slots=True)
class _MeshPeer:
    member: MeshMember
    current: Endpoint | None = None
    # The rank of `current`, which every report and every ping needs.
    rank: Rank | None = None
    since: float = -inf
    # The time since which the peer has been reachable without a relay. The value is `inf` while the peer is relayed or
    # unreachable.
    direct_since: float = inf
    # These fields describe the current endpoint: the number of pings since the last pong, the arrival time of the last
    # pong, and the round-trip time of that pong.
    unanswered: int = 0
    answered_at: float = -inf
    rtt: float = 0.0
    next_ping: float = -inf
    pinged_at: float = -inf
    # The endpoints at which the peer may be reachable. `offered` holds the endpoints that the peer sent to us.
    # `ping_sources` maps the source of each recent ping to its arrival time. `last_direct` is the last endpoint that
    # answered without a relay.
    offered: tuple[Endpoint, ...] = ()
    ping_sources: dict[Endpoint, float] = field(default_factory=dict)
    last_direct: Endpoint | None = None
    # An endpoint to try: the public address at which Tailscale reaches the peer, with the configured port.
    suggested: Endpoint | None = None
    blocked_until: dict[Endpoint, float] = field(default_factory=dict)
    # True if the peer's IPv6 endpoint has lost full-size packets.
    avoids_ipv6: bool = False
    pings: PingWindow = field(default_factory=PingWindow)
    # An attacker could resend an old ping from the peer. When in doubt, we ping the sender to check that the peer is
    # really there. This is the time of the last such check.
    challenged_at: float = -inf
    # Our own endpoint, as the peer sees it.
    observed: Endpoint | None = None
    rounds: int = 0
    round_at: float = -inf
    next_round: float = -inf
    round_repeated: bool = False
    punches: list[float] = field(default_factory=list)
    next_pin: float = inf
    pinned_until: float = -inf
    # `sent` and `received` are WireGuard's byte counters for the peer. `active_at` is when data last arrived. A stall
    # means that WireGuard sends data but receives nothing. `stalled_since` is when the stall began, and `stalls` counts
    # the readings of the counters that showed the stall.
    sent: int = 0
    received: int = 0
    active_at: float = -inf
    stalled_since: float = inf
    stalls: int = 0
    busy: bool = False
    # `handshake` is the time of the last handshake, as WireGuard reports it. If no new handshake happens before
    # `reset_at`, the peer is removed and added again.
    handshake: int | None = None
    reset_at: float = inf
    reset_pause: float = _RESET_S

    @property
    def failed(self) -> bool:
        return self.current is None or self.unanswered > _MAX_MISSES

    @property
    def relayed(self) -> bool:
        return self.rank is Rank.RELAYED

    @property
    def priority(self) -> Priority:
        """Return the importance of searching for this peer. Other peers may depend on a relay."""
        needed = self.busy or self.member.aliases is not None
        return Priority.NORMAL if needed or self.unanswered <= _MAX_MISSES else Priority.LOW

    @property
    def interval(self) -> float:
        return _BUSY_S if self.busy else _IDLE_S

    @property
    def deadline(self) -> float:
        if not self.member.port:
            return inf
        return min(self.next_ping, inf if self.unanswered else self.next_round, self.next_pin, *self.punches)

    def ping_soon(self, now: float) -> None:
        """Ping the peer ahead of schedule, unless it is already being pinged frequently."""
        if not self.unanswered:
            self.next_ping = min(self.next_ping, max(now, self.answered_at + _BUSY_S))
        elif self.unanswered > _MISSES_OFF:
            self.next_ping = min(self.next_ping, now + _RETRY_S)

    def restart_rounds(self, now: float) -> None:
        self.rounds, self.next_round = 0, max(now, self.round_at + 1.0)


class Mesh:
    def __init__(
        self, node: str, path: str, key: bytes, nonce: int, cached: Mapping[str, Endpoint], budget: ProbeBudget
    ) -> None:
        """`nonce` must be 63 random bits. It is the starting point for numbering our pings; see `replay.py`.

        `cached` holds the endpoint at which each peer was last reached without a relay, before the agent restarted.
        `budget` is shared with the node's probes.
        """
        self.sends: list[MeshDatagram] = []
        # The new endpoint to set on the device for each peer.
        self.moves: dict[str, Endpoint] = {}
        # The peers that must be removed from the device and added again, which starts a handshake immediately. Each of
        # these peers is also in `moves`.
        self.resets: set[str] = set()
        # Whether packets to relays must be fragmented. A relayed packet has two WireGuard headers, and may exceed the
        # MTU.
        self.fragments_relayed = False
        self._node, self._path, self._key, self._nonce, self._cached = node, path, key, nonce, cached
        self._budget = budget
        self._phase = nonce % 1000 / 1000 * _ALIGN_S
        self._host = MeshHost(0)
        self._is_usable = _usability_test(self._host)
        self._peers: dict[str, _MeshPeer] = {}
        self._by_hash: dict[int, _MeshPeer] = {}
        self._pending: dict[int, _PendingPing] = {}

    # --- results ---------------------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        return min((peer.deadline for peer in self._peers.values()), default=inf)

    @property
    def last_direct(self) -> dict[str, Endpoint]:
        return {name: peer.last_direct for name, peer in self._peers.items() if peer.last_direct is not None}

    @property
    def all_answering(self) -> bool:
        return not any(peer.failed for peer in self._peers.values())

    def transport(self, name: str) -> tuple[Transport | None, str]:
        """Return how the peer is reached, and the name of the relay ("" if there is none)."""
        peer = self._peers.get(name)
        if peer is None or peer.current is None or peer.rank is None:
            return None, ""
        relay = self._relay_of(peer.current) if peer.relayed else None
        return peer.rank.transport, relay.member.name if relay is not None else ""

    def endpoint(self, name: str) -> Endpoint | None:
        peer = self._peers.get(name)
        return peer.current if peer is not None else None

    def is_relayed(self, name: str) -> bool:
        return self._peers[name].relayed

    def works_directly(self, name: str) -> bool:
        peer = self._peers.get(name)
        return peer is not None and not peer.relayed and not peer.failed and peer.stalled_since == inf

    # --- inputs ----------------------------------------------------------------------------------------------------

    def configure(self, host: MeshHost, members: Iterable[MeshMember], now: float) -> None:
        moved = (host.port, host.local) != (self._host.port, self._host.local)
        relays = [peer.member for peer in self._relays()]
        before, self._peers, self._host = self._peers, {}, host
        self._is_usable = _usability_test(host)
        for member in members:
            peer = before.get(member.name) or _MeshPeer(member, last_direct=self._cached.get(member.name))
            if peer.member != member:
                peer.member = member
                peer.ping_soon(now)
                peer.restart_rounds(now)
            peer.rank = None if peer.current is None else self._rank(peer.current)
            self._peers[member.name] = peer
        self._by_hash = {name_hash(name): peer for name, peer in self._peers.items()}
        self.moves = {name: target for name, target in self.moves.items() if name in self._peers}
        if moved or relays != [peer.member for peer in self._relays()]:
            self._reconsider_all(now)

    def suggest(self, name: str, address: Address | None) -> None:
        """Record the public address at which another network reaches the peer.

        The address is pinged only when the endpoint in use fails. This finds a peer whose configured address has
        changed. Such a peer cannot announce the change itself, because home routers drop packets from its new address.
        """
        peer = self._peers[name]
        if address is not None and peer.member.configured:
            peer.suggested = Endpoint(address, peer.member.configured[0].port)

    def observe(self, states: Mapping[str, PeerState], busy: Collection[str], now: float) -> None:
        """Process the state that the WireGuard device reports for each peer. Call this about once a second.

        `states` is keyed by peer name. `busy` lists the peers whose traffic uses this path.
        """
        # Process the relays first. A peer without an endpoint may be tried through a relay, so we must know the relays'
        # endpoints by then.
        for peer in sorted(self._peers.values(), key=lambda other: other.member.aliases is None):
            name = peer.member.name
            state = states.get(name) or PeerState()
            if state.endpoint != peer.current and name not in self.moves and peer.next_pin == inf:
                self._on_roam(peer, state.endpoint, now)
            if name in busy and not peer.busy:
                peer.ping_soon(now)
            peer.busy = name in busy
            self._track_counters(peer, state, now)
            if peer.current is None or (peer.stalls >= _MIN_STALLS and now - peer.stalled_since >= _STALLED_S):
                self._unstall(peer, now)
            self._ensure_session(peer, state.handshake, now)

    def on_full_size_loss(self, name: str, count: int, now: float) -> bool:
        """React to the loss of `count` full-size packets in a row. Return whether anything changed.

        If the peer is relayed, start to fragment relayed packets. If the peer uses IPv6, avoid IPv6. IPv4 may work
        because its header is 20 bytes shorter, and because it often takes another route.
        """
        peer = self._peers.get(name)
        if peer is None or peer.current is None or not peer.member.port:
            return False
        if peer.relayed and count >= _LOST_TO_FRAGMENT and not self.fragments_relayed:
            self.fragments_relayed = True
            return True
        if peer.rank is Rank.IPV6 and count >= _LOST_TO_AVOID_IPV6 and not peer.avoids_ipv6:
            # We also stop answering the peer's pings over IPv6. The peer then leaves IPv6 too, even if it runs an older
            # release.
            peer.avoids_ipv6 = True
            peer.ping_soon(now)
            peer.restart_rounds(now)
            return True
        return False

    def receive(self, data: bytes, source: Endpoint, local: Address | None, now: float) -> None:
        """Handle a ping or pong from `source` that arrived at our address `local`."""
        ping = unpack(data, self._key, self._node, self._path)
        peer = self._by_hash.get(ping.sender) if ping is not None else None
        if ping is None or peer is None:
            return
        if ping.pong:
            self._on_pong(peer, ping, read_counter(data), source, now)
            return
        freshness = peer.pings.classify(ping.nonce, now)
        if freshness is Freshness.FRESH:
            peer.pings.record(ping.nonce, now)
            if self._can_use(peer, source, now):
                self._on_ping(peer, ping, source, local, now)
            else:
                peer.ping_soon(now)
        elif freshness is Freshness.UNKNOWN and self._can_use(peer, source, now):
            self._on_unproven_ping(peer, ping, source, local, now)

    def poll(self, now: float) -> None:
        while self._pending and self._pending[oldest := next(iter(self._pending))].sent_at < now - _PONG_WITHIN_S:
            del self._pending[oldest]
        for peer in self._peers.values():
            if now < peer.deadline:
                continue
            if now >= peer.next_ping:
                self._ping_current(peer, now)
            if now >= peer.next_round and not peer.unanswered:
                self._start_round(peer, now)
            if peer.punches and now >= peer.punches[0]:
                del peer.punches[0]
                self._ping(peer, [*self._better_candidates(peer), *self._other_relays(peer)], now)
            if now >= peer.next_pin and peer.current is not None:
                self.moves[peer.member.name] = peer.current
                peer.next_pin = now + _PIN_INTERVAL_S if now < peer.pinned_until else inf

    # --- the endpoint in use ---------------------------------------------------------------------------------------

    def _ping_current(self, peer: _MeshPeer, now: float) -> None:
        searching = peer.unanswered or peer.current is None
        if searching and now - peer.pinged_at < _IDLE_S and not self._budget.allows(peer.priority, now):
            peer.next_ping = self._budget.next_turn(peer.priority, now)
            return
        peer.pinged_at = now
        self._ping(peer, [peer.current], now, keepalive=not peer.unanswered and peer.answered_at >= peer.since)
        if searching:
            self._ping(peer, (candidate for candidate in self._fallbacks(peer) if candidate != peer.current), now)
        if peer.unanswered == 1:
            # The endpoint may have stopped answering because our public address changed. Ping the relays, because their
            # pongs contain our public address. The next search for an endpoint can then offer the new address to the
            # peer.
            for relay in self._nearest_relays(peer):
                relay.ping_soon(now)
        elif peer.unanswered == _MISSES_WITHOUT_RELAY:
            peer.blocked_until.clear()
            peer.avoids_ipv6 = False
        peer.unanswered += 1
        if peer.unanswered <= _MAX_MISSES:
            peer.next_ping = now + min(max(_RETRY_S, 1.5 * peer.rtt), _BUSY_S)
        else:
            peer.direct_since = inf
            peer.next_ping = now + (_OFF_S if peer.unanswered > _MISSES_OFF and not peer.busy else _BUSY_S)

    def _on_unproven_ping(
        self, peer: _MeshPeer, ping: Ping, source: Endpoint, local: Address | None, now: float
    ) -> None:
        """Answer a ping that may be a replay, without revealing our addresses.

        Also send our own ping to `source`, because a pong proves that the peer is really there. Do nothing if the peer
        still answers at another endpoint.
        """
        if source != peer.current and not peer.failed:
            return
        self._pong(peer, ping, source, local, None)
        if now - peer.challenged_at >= _BUSY_S:
            peer.challenged_at = now
            self._ping(peer, [source], now, source=local)

    def _on_ping(self, peer: _MeshPeer, ping: Ping, source: Endpoint, local: Address | None, now: float) -> None:
        if ping.candidates is not None:
            # The peer has sent the endpoints at which it may be reachable. Wait one round trip before pinging them. Our
            # reply must arrive first, because the peer then opens a hole in its router's NAT.
            self._on_candidates(peer, ping.candidates, now, punch_at=now + peer.rtt + _RETRY_S)
        wants_candidates = ping.candidates is not None and source == peer.current
        self._pong(peer, ping, source, local, self._own_candidates() if wants_candidates else None)
        if source != peer.current:
            if now - peer.ping_sources.get(source, -inf) >= _BUSY_S:
                peer.ping_sources = dict([*peer.ping_sources.items()][-2:]) | {source: now}
                peer.ping_soon(now)
                if self._is_better(peer, source, inf):
                    self._ping(peer, [source], now)
        elif peer.unanswered:
            peer.ping_soon(now)
        elif ping.keepalive and not peer.member.configured:
            # The peer's pings already keep the connection open, so postpone our own ping. We never postpone pings to a
            # peer with a configured endpoint, because we learn our public address from that peer's replies.
            peer.next_ping = now + _BACKOFF_FACTOR * peer.interval

    def _on_pong(self, peer: _MeshPeer, pong: Ping, counter: int | None, source: Endpoint, now: float) -> None:
        sent = self._pending.get(pong.nonce)
        if sent is None or (sent.peer, sent.to) != (peer.member.name, source):
            return
        del self._pending[pong.nonce]
        if counter is not None:
            peer.pings.record(counter, now)
        if not self._can_use(peer, source, now):
            peer.ping_soon(now)
            return
        if peer.member.configured and pong.observed not in (None, peer.observed):
            peer.observed = pong.observed
            self._reconsider_all(now)
        if pong.candidates is not None:
            peer.round_repeated = False
            self._on_candidates(peer, pong.candidates, now, punch_at=now)
        elif sent.requests_candidates:
            # We asked for the peer's endpoints, but the peer sent none because our ping could have been a replay. The
            # peer is now pinging us to check that we are really here. Repeat the request once.
            peer.round_repeated = not peer.round_repeated
            if peer.round_repeated:
                peer.next_round = min(peer.next_round, now + _BUSY_S)
        if source != peer.current:
            if not self._is_better(peer, source, now - sent.sent_at):
                return
            if not sent.confirms:
                self._ping(peer, [source], now, confirms=True)
                return
            if (not peer.failed or self._avoids(peer, peer.current)) and now - peer.active_at <= 2 * _BUSY_S:
                peer.next_pin, peer.pinned_until = now, now + min(_PIN_TRIPS * peer.rtt, _PIN_MAX_S)
            self._move(peer, source, now)
        self._record_pong(peer, now - sent.sent_at, now)

    def _record_pong(self, peer: _MeshPeer, rtt: float, now: float) -> None:
        recovered = peer.failed
        peer.unanswered, peer.answered_at, peer.rtt, peer.next_ping = 0, now, rtt, now + peer.interval
        if not peer.busy:
            peer.next_ping -= (peer.next_ping - self._phase) % _ALIGN_S
        if not peer.relayed:
            peer.last_direct, peer.direct_since = peer.current, min(peer.direct_since, now)
        if recovered:
            peer.stalled_since = inf
            if peer.member.aliases is not None:
                self._reconsider_all(now)

    def _is_better(self, peer: _MeshPeer, candidate: Endpoint, rtt: float) -> bool:
        if peer.current is None or peer.failed or self._rank(candidate) < self._rank(peer.current):
            return True
        # Only the node whose name sorts first chooses the relay, and the other node follows. If both nodes chose, their
        # measurements could favour different relays, and they would keep switching.
        return (
            peer.relayed and self._node < peer.member.name and rtt < peer.rtt - max(_NEARER_SHARE * peer.rtt, _NEARER_S)
        )

    def _move(self, peer: _MeshPeer, target: Endpoint, now: float) -> None:
        self.moves[peer.member.name] = target
        self._set_endpoint(peer, target, now)

    def _on_roam(self, peer: _MeshPeer, target: Endpoint | None, now: float) -> None:
        previous = None if peer.failed else peer.current
        self._set_endpoint(peer, target, now)
        peer.unanswered, peer.next_ping = 0, now
        # WireGuard changed the endpoint by itself. Either the previous endpoint is dead, or a late packet caused the
        # change. Ping the previous endpoint to find out.
        self._ping(peer, [previous], now)

    def _set_endpoint(self, peer: _MeshPeer, endpoint: Endpoint | None, now: float) -> None:
        if not peer.relayed and now - peer.since >= _STABLE_S:
            peer.restart_rounds(now)
        peer.current, peer.since, peer.stalled_since = endpoint, now, inf
        peer.rank = None if endpoint is None else self._rank(endpoint)
        if peer.relayed or endpoint is None:
            peer.direct_since = inf
            peer.next_round = min(peer.next_round, max(peer.round_at + self._round_pause(peer), now))

    def _track_counters(self, peer: _MeshPeer, state: PeerState, now: float) -> None:
        if state.received != peer.received:
            peer.active_at, peer.stalled_since = now, inf
            if peer.blocked_until and state.endpoint is not None:
                peer.blocked_until.pop(state.endpoint, None)
            if peer.relayed and peer.next_ping > now + _BUSY_S and not peer.unanswered and len(self._relays()) == 1:
                # Data is arriving through the relay, so postpone the ping. The agent's link probes already keep the
                # connection open. A ping could not find a better relay either, because this node knows only one relay.
                peer.next_ping = now + _RELAYED_IDLE_S
        elif state.sent > peer.sent + _KEEPALIVE_BYTES:
            peer.stalls = 1 if peer.stalled_since == inf else peer.stalls + 1
            peer.stalled_since = min(peer.stalled_since, now)
            # Ping only after two readings of the counters show that data was sent and nothing was received. After the
            # first reading, the reply may still be on its way.
            if peer.stalls > 1 and not peer.unanswered:
                peer.ping_soon(now)
        peer.sent, peer.received = state.sent, state.received

    def _ensure_session(self, peer: _MeshPeer, handshake: int, now: float) -> None:
        """Reset a peer that answers pings but has no WireGuard session: remove the peer, and add it again.

        If both nodes start a handshake at the same time, both handshakes fail. While there is traffic, both nodes retry
        after exactly 5 s, so the handshakes can keep colliding for minutes. To break this cycle, only the node whose
        name sorts first does the reset.
        """
        if handshake != peer.handshake:
            peer.handshake, peer.reset_pause = handshake, _RESET_S
            peer.reset_at = now + (_SESSION_S if handshake else _RESET_S)
        name, answers = peer.member.name, peer.unanswered <= 1 and peer.answered_at >= peer.since
        if now >= peer.reset_at and answers and peer.current is not None and self._node < name:
            self.moves[name] = peer.current
            self.resets.add(name)
            peer.reset_at, peer.reset_pause = now + peer.reset_pause, min(2 * peer.reset_pause, _RESET_MAX_S)
            peer.handshake = peer.sent = peer.received = 0

    def _unstall(self, peer: _MeshPeer, now: float) -> None:
        """Try another endpoint for a peer that WireGuard cannot reach.

        A wrong guess does no harm, because no traffic gets through at the moment.
        """
        if peer.current is not None and peer.member.port and not peer.failed:
            if peer.relayed:
                # We stopped using the direct endpoints because they seemed to filter WireGuard traffic. But WireGuard
                # gets no replies through the relay either, so those endpoints were not the cause. Allow them again.
                peer.blocked_until.clear()
            elif peer.stalls >= _BLOCKING_STALLS and self._relayed_candidates(peer):
                peer.blocked_until = {
                    candidate: until for candidate, until in peer.blocked_until.items() if until > now
                }
                peer.blocked_until[peer.current], peer.stalled_since = now + _BLOCKED_S, inf
                peer.ping_soon(now)
            return
        # No endpoint answers our pings, for example because the peer's agent is stopped or too old. Try the possible
        # endpoints in turn.
        guesses = [*peer.member.configured]
        if peer.member.aliases is None and not self._host.relays:
            guesses += sorted(self._relayed_candidates(peer))
        if guesses and guesses != [peer.current]:
            index = guesses.index(peer.current) + 1 if peer.current in guesses else 0
            self._move(peer, guesses[index % len(guesses)], now)

    def _reconsider_all(self, now: float) -> None:
        for peer in self._peers.values():
            peer.ping_soon(now)
            peer.restart_rounds(now)

    # --- discovery rounds: searching for a better endpoint -----------------------------------------------------------

    def _start_round(self, peer: _MeshPeer, now: float) -> None:
        if not self._budget.allows(Priority.NORMAL, now):
            peer.next_round = self._budget.next_turn(Priority.NORMAL, now)
            return
        self._count_round(peer, now)
        if peer.current is not None and peer.rank is not Rank.LAN:
            self._ping(peer, [peer.current], now, candidates=self._own_candidates())
        if peer.member.configured and peer.current not in peer.member.configured:
            # The peer is reached over IPv6 or the LAN. Ping its configured endpoint too, to learn our public IPv4
            # address.
            self._ping(peer, peer.member.configured, now)

    def _count_round(self, peer: _MeshPeer, now: float) -> None:
        """Count an attempt to find a better endpoint, and schedule the next attempt.

        Both nodes count every attempt, no matter which node started it. The two nodes therefore pause at the same time.
        """
        if not peer.rounds or now - peer.round_at >= 2.0:
            peer.rounds += 1
        peer.round_at, peer.next_round = now, now + self._round_pause(peer)

    def _round_pause(self, peer: _MeshPeer) -> float:
        settled = peer.rounds >= _DIRECT_ROUNDS and peer.direct_since < inf
        pause = _ROUNDS_S[-1 if settled else min(peer.rounds, len(_ROUNDS_S)) - 1]
        return pause * (1.0 if self._node < peer.member.name else _BACKOFF_FACTOR)

    def _on_candidates(self, peer: _MeshPeer, candidates: tuple[Endpoint, ...], now: float, punch_at: float) -> None:
        if candidates != peer.offered:
            peer.offered, peer.rounds = candidates, 0
        self._count_round(peer, now)
        self._ping(peer, self._better_candidates(peer), now, ttl=_TTLS[(peer.rounds - 1) % len(_TTLS)])
        peer.punches = [punch_at + index * (peer.rtt + 2 * _RETRY_S) for index in range(_PUNCHES)]

    # --- candidates ------------------------------------------------------------------------------------------------

    def _public_endpoints(self) -> list[Endpoint]:
        """Return up to two of our public endpoints, as seen by peers that have a configured endpoint.

        Two are enough. If the peers see more than two different endpoints, our router's NAT uses a new port for each
        peer. A direct connection through both routers (hole punching) cannot work with such a NAT.
        """
        seen = (peer.observed for peer in sorted(self._peers.values(), key=lambda peer: peer.failed))
        # A peer on our own LAN sees only our LAN address. But that peer is behind the same router as we are. If the
        # peer has a configured public address, that address is therefore our public address too.
        shared = (
            Endpoint(candidate.address, self._host.port)
            for peer in self._peers.values()
            for candidate in peer.member.configured
            if peer.rank is Rank.LAN and self._rank(candidate) is Rank.DIRECT
        )
        return list(dict.fromkeys(filter(None, seen)) or shared)[:2]

    def _own_candidates(self) -> tuple[Endpoint, ...]:
        public = self._public_endpoints()
        # Besides the public endpoints that peers have seen, offer each of our addresses with our own listen port. Our
        # router may leave the port number unchanged, or may have a port forwarding for it.
        addresses = [*(own.ip for own in self._host.local), *(candidate.address for candidate in public)]
        return tuple(dict.fromkeys([*public, *(Endpoint(address, self._host.port) for address in addresses)]))

    def _direct_candidates(self, peer: _MeshPeer) -> list[Endpoint]:
        """Return the endpoints at which the peer may be reachable without a relay.

        A private address is included only if the peer may be on our LAN, because a VPS must not send to private
        addresses.
        """
        member, local = peer.member, self._host.local
        same_nat = not {candidate.address for candidate in self._public_endpoints()}.isdisjoint(
            candidate.address for candidate in peer.offered
        )
        return [
            *member.configured,
            *(
                candidate
                for candidate in (*(Endpoint(address, member.port) for address in member.lan), *peer.offered)
                if all(candidate.address != own.ip for own in local)
                and (
                    same_nat or not is_private(candidate.address) or any(candidate.address in o.network for o in local)
                )
            ),
        ]

    def _better_candidates(self, peer: _MeshPeer) -> list[Endpoint]:
        return [candidate for candidate in self._direct_candidates(peer) if self._is_better(peer, candidate, inf)]

    def _fallbacks(self, peer: _MeshPeer) -> list[Endpoint]:
        direct = [*self._direct_candidates(peer), *filter(None, [peer.last_direct, peer.suggested])]
        if peer.unanswered < _MISSES_WITHOUT_RELAY:
            # Do not ping the peer's public IPv4 address yet, unless that address is configured. If the peer has not
            # just opened a hole in its router's NAT, our packet could block the port that the peer needs.
            direct = [
                candidate
                for candidate in direct
                if self._rank(candidate) is not Rank.DIRECT or candidate in peer.member.configured
            ]
        return [*direct, *peer.ping_sources, *self._relayed_candidates(peer)]

    def _relays(self) -> list[_MeshPeer]:
        return [peer for peer in self._peers.values() if peer.member.aliases is not None]

    def _relay_of(self, alias: Endpoint) -> _MeshPeer | None:
        return next((r for r in self._relays() if r.member.aliases and alias.address in r.member.aliases.network), None)

    def _nearest_relays(self, peer: _MeshPeer) -> list[_MeshPeer]:
        """Return the relays to try for `peer`: those with the shortest round trip among the relays that we reach
        directly.

        The result always includes the working relay whose name sorts first. This node and the peer then have at least
        one relay in common, and both open their firewalls for that relay.
        """
        usable = [
            relay for relay in self._relays() if relay is not peer and relay.current is not None and not relay.relayed
        ]
        usable.sort(key=lambda relay: (relay.failed, relay.member.name))
        return usable[:1] + sorted(usable[1:], key=lambda relay: (relay.failed, relay.rtt))[: _MAX_RELAYS - 1]

    def _relayed_candidates(self, peer: _MeshPeer) -> list[Endpoint]:
        aliases = (
            r.member.aliases.alias_for(peer.member.inner) for r in self._nearest_relays(peer) if r.member.aliases
        )
        return [Endpoint(alias, peer.member.port) for alias in aliases if alias is not None and peer.member.port]

    def _other_relays(self, peer: _MeshPeer) -> list[Endpoint]:
        return [candidate for candidate in self._relayed_candidates(peer) if peer.relayed and candidate != peer.current]

    def _can_use(self, peer: _MeshPeer, endpoint: Endpoint, now: float) -> bool:
        if not endpoint.port or now < peer.blocked_until.get(endpoint, -inf):
            return False
        if self._avoids(peer, endpoint):
            return False
        if not is_alias(endpoint.address):
            return self._is_usable(endpoint.address)
        relay = self._relay_of(endpoint)
        if relay is None or relay is peer or relay.relayed:
            return False
        return peer.member.aliases is None or (peer.direct_since == inf and now - relay.direct_since > _PONG_WITHIN_S)

    def _avoids(self, peer: _MeshPeer, endpoint: Endpoint | None) -> bool:
        return peer.avoids_ipv6 and endpoint is not None and self._rank(endpoint) is Rank.IPV6

    def _rank(self, endpoint: Endpoint) -> Rank:
        return endpoints.rank(endpoint.address, self._host.local)

    def _ping(
        self,
        peer: _MeshPeer,
        targets: Iterable[Endpoint | None],
        now: float,
        *,
        ttl: int = 0,
        keepalive: bool = False,
        confirms: bool = False,
        candidates: tuple[Endpoint, ...] | None = None,
        source: Address | None = None,
    ) -> None:
        for target in dict.fromkeys(targets):
            if target is not None and peer.member.port and self._can_use(peer, target, now):
                if not keepalive:
                    self._budget.spend(now)
                ping = Ping(name_hash(self._node), self._next_nonce(), keepalive=keepalive, candidates=candidates)
                self._pending[ping.nonce] = _PendingPing(
                    peer.member.name, target, now, confirms, candidates is not None
                )
                self.sends.append(
                    MeshDatagram(target, pack(ping, self._key, peer.member.name, self._path), ttl, source)
                )

    def _pong(
        self,
        peer: _MeshPeer,
        ping: Ping,
        target: Endpoint,
        local: Address | None,
        candidates: tuple[Endpoint, ...] | None,
    ) -> None:
        observed = target if self._rank(target) is Rank.DIRECT else None
        pong = Ping(name_hash(self._node), ping.nonce, pong=True, observed=observed, candidates=candidates)
        self.sends.append(
            MeshDatagram(target, pack(pong, self._key, peer.member.name, self._path, self._next_nonce()), source=local)
        )

    def _next_nonce(self) -> int:
        self._nonce += 1
        return self._nonce


def _usability_test(host: MeshHost) -> Callable[[Address], bool]:
    # Each peer adds forbidden networks, so without a cache every ping would cost more in a larger fleet.
    return lru_cache(maxsize=256)(partial(is_usable, forbidden=host.forbidden))

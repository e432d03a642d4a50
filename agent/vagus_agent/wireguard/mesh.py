"""Which endpoint each WireGuard peer gets: LAN, IPv6, direct through both routers, or a relay.

The store of truth is the device: WireGuard moves a peer's endpoint by itself to wherever its last packet came from.
Pings leave from WireGuard's own port, so they meet the same NAT mappings and firewalls, and never touch the traffic.

Invariants:
1. An endpoint that may carry traffic is replaced only by one that has just answered two pings.
2. No two relays are reached through each other, which would wrap a packet for ever. A pair with a relay at one end is
   never relayed on a guess, and its pings pass only a relay that has been direct for longer than a pong counts.
3. Only a fresh ping (`replay.py`) changes what we know of a peer, and only the endpoint in use learns our candidates.

    answering ─ping unanswered─► suspect ─`_MISSES` in a row─► failed ─another endpoint answers─► answering
        │                        (fallbacks are pinged too)      │
        │ at times, unless on the LAN: a round                   └─WireGuard is silent too─► guess the next one
        ▼
    exchange candidates ─► open our own router (short TTL) ─► ping theirs ─a better one answers─► answering

Call `configure`, `observe`, `receive`, and `poll` after each and at `deadline`; then take `sends`, `moves`, `resets`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from math import inf
from typing import Final, NamedTuple

from vagus_agent.config import Address, Network
from vagus_agent.wireguard import endpoints
from vagus_agent.wireguard.endpoints import Aliases, Interface, Rank
from vagus_agent.wireguard.peers import PeerState
from vagus_agent.wireguard.replay import Freshness, PingWindow
from vagus_protocol.discovery import Endpoint, Ping, counter_in, pack, unpack
from vagus_protocol.messages import Transport
from vagus_protocol.probe import name_hash

# Between pings of the endpoint in use. Routers forget an idle UDP flow after 30 s.
_IDLE_S, _BUSY_S = 20.0, 1.0
# One end pings for both: who hears a keepalive waits this many intervals.
_YIELD: Final = 1.15
# Unanswered pings after which an endpoint has failed, and the least time between them.
_MISSES, _RETRY_S = 3, 0.3
# After so many, no relay seems to help: public candidates are tried without a round. After so many, an idle peer is
# probably off, and is tried this seldom.
_MISSES_WITHOUT_RELAY, _MISSES_OFF, _OFF_S = 8, 30, 10.0
_PONG_WITHIN_S: Final = 5.0
# Between rounds; the last repeats. A router that tracks unsolicited packets frees their port after 30 s of silence.
_ROUNDS_S: Final = (3.0, 8.0, 35.0, 35.0, 35.0, 35.0, 70.0, 130.0, 300.0)
# TTL of the packet that opens our own router, round by round. It must die before the peer's router, which might give
# the port away; 3 and 4 pass two NATs in a row.
_TTLS: Final = (2, 2, 2, 2, 3, 4)
_PUNCHES: Final = 2
# A direct endpoint that failed sooner than this does not restart the rounds: each failure interrupts traffic.
_STABLE_S: Final = 60.0
# WireGuard acknowledges within 10 s, starts a new handshake after 15 s, and repeats that after 5 s.
_STALLED_S, _STALLS = 25.0, 3
_KEEPALIVE_BYTES: Final = 32
# For an endpoint that passes pings and no WireGuard, as behind a filter that knows the protocol. So many
# stalls in a row are not packet loss.
_BLOCKED_S, _BLOCKING_STALLS = 3600.0, 10
# WireGuard's keys expire this long after a handshake. The pause between resets doubles, from and to:
_SESSION_S, _RESET_S, _RESET_MAX_S = 180.0, 2.0, 300.0
_MAX_RELAYS: Final = 3
# Full-size probes lost in a row before relayed packets are fragmented, and before a pair gives up IPv6.
_LOST_TO_FRAGMENT, _LOST_TO_AVOID_IPV6 = 2, 4
# Another relay is nearer if it saves this share of the round trip, and this time.
_NEARER, _NEARER_S = 0.2, 0.005
# Packets in flight move an endpoint back. So it is set again this often, for so many round trips.
_PIN_EVERY_S, _PIN_TRIPS, _PIN_MAX_S = 0.01, 3, 1.0


class Member(NamedTuple):
    """A peer. `inner`: its tunnel address; `port`: its listen port, 0 if it takes no part in discovery and relaying;
    `configured`: its endpoint, resolved; `aliases`: if it relays."""

    name: str
    inner: IPv4Address | None
    port: int
    configured: tuple[Endpoint, ...] = ()
    lan: tuple[Address, ...] = ()
    aliases: Aliases | None = None


class Host(NamedTuple):
    """This node: its listen port, its addresses outside the tunnel, where no endpoint may be, whether it relays."""

    port: int
    local: tuple[Interface, ...] = ()
    forbidden: tuple[Network, ...] = ()
    relays: bool = False


class Send(NamedTuple):
    """`ttl` 0 and `source` None: the kernel's choice."""

    to: Endpoint
    data: bytes
    ttl: int = 0
    source: Address | None = None


class _Sent(NamedTuple):
    peer: str
    to: Endpoint
    at: float
    confirms: bool
    asks_candidates: bool


@dataclass(slots=True)
class _Peer:
    member: Member
    current: Endpoint | None = None
    since: float = -inf
    # Since when it has answered at direct endpoints without failing.
    direct_since: float = inf
    # Of `current`: pings since its last pong, and that pong's time and round trip.
    unanswered: int = 0
    answered_at: float = -inf
    rtt: float = 0.0
    next_ping: float = -inf
    # Its candidates: as it offered them, where its pings came from and when, and the last direct one that answered.
    offered: tuple[Endpoint, ...] = ()
    heard: dict[Endpoint, float] = field(default_factory=dict)
    last_direct: Endpoint | None = None
    blocked_until: dict[Endpoint, float] = field(default_factory=dict)
    # Its IPv6 endpoint has lost full-size packets.
    avoids_ipv6: bool = False
    pings: PingWindow = field(default_factory=PingWindow)
    # Its pongs have no counter, as in release 0.3.
    lacks_counter: bool = False
    # When we last pinged the source of a ping that may be a replay.
    challenged_at: float = -inf
    # Our own endpoint, as it sees it.
    observed: Endpoint | None = None
    rounds: int = 0
    round_at: float = -inf
    next_round: float = -inf
    round_repeated: bool = False
    punches: list[float] = field(default_factory=list)
    next_pin: float = inf
    pinned_until: float = -inf
    # WireGuard's counters, when they last changed, and since when and how often it has sent without receiving.
    sent: int = 0
    received: int = 0
    active_at: float = -inf
    stalled_since: float = inf
    stalls: int = 0
    busy: bool = False
    # The device's stamp of its last handshake, and when a reset is due unless there is another.
    handshake: int | None = None
    reset_at: float = inf
    reset_pause: float = _RESET_S

    @property
    def failed(self) -> bool:
        return self.current is None or self.unanswered > _MISSES

    @property
    def relayed(self) -> bool:
        return self.current is not None and endpoints.is_alias(self.current.address)

    @property
    def interval(self) -> float:
        return _BUSY_S if self.busy else _IDLE_S

    @property
    def deadline(self) -> float:
        if not self.member.port:
            return inf
        return min(self.next_ping, inf if self.unanswered else self.next_round, self.next_pin, *self.punches)

    def check(self, now: float) -> None:
        """Ping now, unless pings are frequent already."""
        if not self.unanswered:
            self.next_ping = min(self.next_ping, max(now, self.answered_at + _BUSY_S))
        elif self.unanswered > _MISSES_OFF:
            self.next_ping = min(self.next_ping, now + _RETRY_S)

    def restart_rounds(self, now: float) -> None:
        self.rounds, self.next_round = 0, max(now, self.round_at + 1.0)


class Mesh:
    def __init__(self, node: str, path: str, key: bytes, nonce: int, cached: Mapping[str, Endpoint]) -> None:
        """`nonce`: 63 random bits; `cached`: `last_direct` of an earlier run."""
        self.sends: list[Send] = []
        # peer → the endpoint to give it
        self.moves: dict[str, Endpoint] = {}
        # Peers of `moves` to remove and add again, which starts a handshake at once.
        self.resets: set[str] = set()
        # Whether packets to relays must be fragmented, because a line is too narrow for two WireGuard headers.
        self.fragments_relayed = False
        self._node, self._path, self._key, self._nonce, self._cached = node, path, key, nonce, cached
        self._host = Host(0)
        self._peers: dict[str, _Peer] = {}
        self._by_hash: dict[int, _Peer] = {}
        self._sent: dict[int, _Sent] = {}

    # --- results ---------------------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        return min((peer.deadline for peer in self._peers.values()), default=inf)

    @property
    def last_direct(self) -> dict[str, Endpoint]:
        return {name: peer.last_direct for name, peer in self._peers.items() if peer.last_direct is not None}

    @property
    def all_answer(self) -> bool:
        return not any(peer.failed for peer in self._peers.values())

    def transport(self, name: str) -> tuple[Transport | None, str]:
        """How the peer's packets go, and through which relay."""
        peer = self._peers.get(name)
        if peer is None or peer.current is None:
            return None, ""
        relay = self._relay_of(peer.current) if peer.relayed else None
        return self._rank(peer.current).transport, relay.member.name if relay is not None else ""

    def endpoint(self, name: str) -> Endpoint | None:
        peer = self._peers.get(name)
        return peer.current if peer is not None else None

    def is_relayed(self, name: str) -> bool:
        return self._peers[name].relayed

    def works_directly(self, name: str) -> bool:
        peer = self._peers.get(name)
        return peer is not None and not peer.relayed and not peer.failed and peer.stalled_since == inf

    # --- inputs ----------------------------------------------------------------------------------------------------

    def configure(self, host: Host, members: Iterable[Member], now: float) -> None:
        moved = (host.port, host.local) != (self._host.port, self._host.local)
        relays = [peer.member for peer in self._relays()]
        before, self._peers, self._host = self._peers, {}, host
        for member in members:
            peer = before.get(member.name) or _Peer(member, last_direct=self._cached.get(member.name))
            if peer.member != member:
                peer.member = member
                peer.check(now)
                peer.restart_rounds(now)
            self._peers[member.name] = peer
        self._by_hash = {name_hash(name): peer for name, peer in self._peers.items()}
        self.moves = {name: to for name, to in self.moves.items() if name in self._peers}
        if moved or relays != [peer.member for peer in self._relays()]:
            self._reconsider_all(now)

    def observe(self, states: Mapping[str, PeerState], busy: Collection[str], now: float) -> None:
        """The device's peers by name, about once a second. `busy`: those whose traffic is on this path."""
        # Relays first: the others' first guess needs their endpoints.
        for peer in sorted(self._peers.values(), key=lambda each: each.member.aliases is None):
            name = peer.member.name
            state = states.get(name) or PeerState()
            if state.endpoint != peer.current and name not in self.moves and peer.next_pin == inf:
                self._roamed(peer, state.endpoint, now)
            if name in busy and not peer.busy:
                peer.check(now)
            peer.busy = name in busy
            self._count(peer, state, now)
            if peer.current is None or (peer.stalls >= _STALLS and now - peer.stalled_since >= _STALLED_S):
                self._unstall(peer, now)
            self._ensure_session(peer, state.handshake, now)

    def lost_full_size(self, name: str, count: int, now: float) -> bool:
        """Make room for full-size packets, `count` of which the peer's endpoint has lost in a row.

        Returns whether anything changed. IPv4 needs 20 bytes less than IPv6, and often takes another route.
        """
        peer = self._peers.get(name)
        if peer is None or peer.current is None or not peer.member.port:
            return False
        if peer.relayed and count >= _LOST_TO_FRAGMENT and not self.fragments_relayed:
            self.fragments_relayed = True
            return True
        if self._rank(peer.current) is Rank.IPV6 and count >= _LOST_TO_AVOID_IPV6 and not peer.avoids_ipv6:
            # The peer's pings over IPv6 stay unanswered too, so it leaves as well, whichever release it runs.
            peer.avoids_ipv6 = True
            peer.check(now)
            peer.restart_rounds(now)
            return True
        return False

    def receive(self, data: bytes, source: Endpoint, local: Address | None, now: float) -> None:
        """A datagram that arrived at our address `local`."""
        ping = unpack(data, self._key, self._node, self._path)
        peer = self._by_hash.get(ping.sender) if ping is not None else None
        if ping is None or peer is None:
            return
        if ping.pong:
            self._on_pong(peer, ping, counter_in(data), source, now)
            return
        freshness = peer.pings.classify(ping.nonce, now)
        if freshness is Freshness.UNKNOWN and peer.lacks_counter and source == peer.current and not peer.failed:
            # An older peer cannot prove its count. Its address is the best evidence that we have.
            freshness = Freshness.FRESH
        if freshness is Freshness.FRESH:
            peer.pings.record(ping.nonce, now)
            if self._may_use(peer, source, now):
                self._on_ping(peer, ping, source, local, now)
            else:
                peer.check(now)
        elif freshness is Freshness.UNKNOWN and self._may_use(peer, source, now):
            self._on_unproven_ping(peer, ping, source, local, now)

    def poll(self, now: float) -> None:
        while self._sent and self._sent[oldest := next(iter(self._sent))].at < now - _PONG_WITHIN_S:
            del self._sent[oldest]
        for peer in self._peers.values():
            if now < peer.deadline:
                continue
            if now >= peer.next_ping:
                self._ping_current(peer, now)
            if now >= peer.next_round and not peer.unanswered:
                self._start_round(peer, now)
            if peer.punches and now >= peer.punches[0]:
                del peer.punches[0]
                self._ping(peer, [*self._upgrades(peer), *self._other_relays(peer)], now)
            if now >= peer.next_pin and peer.current is not None:
                self.moves[peer.member.name] = peer.current
                peer.next_pin = now + _PIN_EVERY_S if now < peer.pinned_until else inf

    # --- the endpoint in use ---------------------------------------------------------------------------------------

    def _ping_current(self, peer: _Peer, now: float) -> None:
        self._ping(peer, [peer.current], now, keepalive=not peer.unanswered and peer.answered_at >= peer.since)
        if peer.unanswered or peer.current is None:
            self._ping(peer, (each for each in self._fallbacks(peer) if each != peer.current), now)
        if peer.unanswered == 1:
            # Our own public address may have changed, and the next round needs the new one.
            for relay in self._nearest_relays(peer):
                relay.check(now)
        elif peer.unanswered == _MISSES_WITHOUT_RELAY:
            peer.blocked_until.clear()
            peer.avoids_ipv6 = False
        peer.unanswered += 1
        if peer.unanswered <= _MISSES:
            peer.next_ping = now + min(max(_RETRY_S, 1.5 * peer.rtt), _BUSY_S)
        else:
            peer.direct_since = inf
            peer.next_ping = now + (_OFF_S if peer.unanswered > _MISSES_OFF and not peer.busy else _BUSY_S)

    def _on_unproven_ping(self, peer: _Peer, ping: Ping, source: Endpoint, local: Address | None, now: float) -> None:
        """Answer without our addresses, and ask for proof. While the peer answers elsewhere, stay silent."""
        if source != peer.current and not peer.failed:
            return
        self._pong(peer, ping, source, local, None)
        if now - peer.challenged_at >= _BUSY_S:
            peer.challenged_at = now
            self._ping(peer, [source], now, source=local)

    def _on_ping(self, peer: _Peer, ping: Ping, source: Endpoint, local: Address | None, now: float) -> None:
        if ping.candidates is not None:
            # Not before our pong has made the peer open its router.
            self._on_candidates(peer, ping.candidates, now, punch_at=now + peer.rtt + _RETRY_S)
        asked = ping.candidates is not None and source == peer.current
        self._pong(peer, ping, source, local, self._own_candidates() if asked else None)
        if source != peer.current:
            if now - peer.heard.get(source, -inf) >= _BUSY_S:
                peer.heard = dict([*peer.heard.items()][-2:]) | {source: now}
                peer.check(now)
                if self._would_take(peer, source, inf):
                    self._ping(peer, [source], now)
        elif peer.unanswered:
            peer.check(now)
        elif ping.keepalive and not peer.member.configured:
            # A reachable peer is pinged in any case: its pongs say what our public address is.
            peer.next_ping = now + _YIELD * peer.interval

    def _on_pong(self, peer: _Peer, pong: Ping, counter: int | None, source: Endpoint, now: float) -> None:
        sent = self._sent.get(pong.nonce)
        if sent is None or (sent.peer, sent.to) != (peer.member.name, source):
            return
        del self._sent[pong.nonce]
        if counter is not None:
            peer.pings.record(counter, now)
        if pong.candidates is None:
            peer.lacks_counter = counter is None
        if not self._may_use(peer, source, now):
            peer.check(now)
            return
        if peer.member.configured and pong.observed not in (None, peer.observed):
            peer.observed = pong.observed
            self._reconsider_all(now)
        if pong.candidates is not None:
            peer.round_repeated = False
            self._on_candidates(peer, pong.candidates, now, punch_at=now)
        elif sent.asks_candidates:
            # The peer could not rule out a replay. It is asking for our counter now, so try once more.
            peer.round_repeated = not peer.round_repeated
            if peer.round_repeated:
                peer.next_round = min(peer.next_round, now + _BUSY_S)
        if source != peer.current:
            if not self._would_take(peer, source, now - sent.at):
                return
            if not sent.confirms:
                self._ping(peer, [source], now, confirms=True)
                return
            if (not peer.failed or self._avoids(peer, peer.current)) and now - peer.active_at <= 2 * _BUSY_S:
                peer.next_pin, peer.pinned_until = now, now + min(_PIN_TRIPS * peer.rtt, _PIN_MAX_S)
            self._move(peer, source, now)
        self._answered(peer, now - sent.at, now)

    def _answered(self, peer: _Peer, rtt: float, now: float) -> None:
        recovered = peer.failed
        peer.unanswered, peer.answered_at, peer.rtt, peer.next_ping = 0, now, rtt, now + peer.interval
        if not peer.relayed:
            peer.last_direct, peer.direct_since = peer.current, min(peer.direct_since, now)
        if recovered:
            peer.stalled_since = inf
            if peer.member.aliases is not None:
                self._reconsider_all(now)

    def _would_take(self, peer: _Peer, candidate: Endpoint, rtt: float) -> bool:
        if peer.current is None or peer.failed or self._rank(candidate) < self._rank(peer.current):
            return True
        # One end chooses among relays, and the other roams after it: their measurements could disagree for ever.
        return peer.relayed and self._node < peer.member.name and rtt < peer.rtt - max(_NEARER * peer.rtt, _NEARER_S)

    def _move(self, peer: _Peer, to: Endpoint, now: float) -> None:
        self.moves[peer.member.name] = to
        self._now_at(peer, to, now)

    def _roamed(self, peer: _Peer, to: Endpoint | None, now: float) -> None:
        left = None if peer.failed else peer.current
        self._now_at(peer, to, now)
        peer.unanswered, peer.next_ping = 0, now
        # Either the peer found it dead, or a late packet moved us back.
        self._ping(peer, [left], now)

    def _now_at(self, peer: _Peer, endpoint: Endpoint | None, now: float) -> None:
        if not peer.relayed and now - peer.since >= _STABLE_S:
            peer.restart_rounds(now)
        peer.current, peer.since, peer.stalled_since = endpoint, now, inf
        if peer.relayed or endpoint is None:
            peer.direct_since = inf

    def _count(self, peer: _Peer, state: PeerState, now: float) -> None:
        if state.received != peer.received:
            peer.active_at, peer.stalled_since = now, inf
            if peer.blocked_until and state.endpoint is not None:
                peer.blocked_until.pop(state.endpoint, None)
            if peer.relayed and peer.next_ping > now + _BUSY_S and not peer.unanswered and len(self._relays()) == 1:
                # An idle pair with no other relay to choose: the link's own probes keep it open, and pings add nothing.
                peer.next_ping = now + _IDLE_S
        elif state.sent > peer.sent + _KEEPALIVE_BYTES:
            peer.stalls = 1 if peer.stalled_since == inf else peer.stalls + 1
            peer.stalled_since = min(peer.stalled_since, now)
            # The first time, the reply may be on its way.
            if peer.stalls > 1 and not peer.unanswered:
                peer.check(now)
        peer.sent, peer.received = state.sent, state.received

    def _ensure_session(self, peer: _Peer, handshake: int, now: float) -> None:
        """Two handshakes that cross both fail. Under traffic both ends retry after exactly 5 s, and cross again,
        for minutes. So when pings pass and there is no session, one end breaks the rhythm."""
        if handshake != peer.handshake:
            peer.handshake, peer.reset_pause = handshake, _RESET_S
            peer.reset_at = now + (_SESSION_S if handshake else _RESET_S)
        name, answers = peer.member.name, peer.unanswered <= 1 and peer.answered_at >= peer.since
        if now >= peer.reset_at and answers and peer.current is not None and self._node < name:
            self.moves[name] = peer.current
            self.resets.add(name)
            peer.reset_at, peer.reset_pause = now + peer.reset_pause, min(2 * peer.reset_pause, _RESET_MAX_S)
            peer.handshake = peer.sent = peer.received = 0

    def _unstall(self, peer: _Peer, now: float) -> None:
        """WireGuard itself gets nothing through, so there is no traffic to lose."""
        if peer.current is not None and peer.member.port and not peer.failed:
            if peer.relayed:
                # The direct endpoint was not the cause.
                peer.blocked_until.clear()
            elif peer.stalls >= _BLOCKING_STALLS and self._relayed(peer):
                peer.blocked_until = {each: until for each, until in peer.blocked_until.items() if until > now}
                peer.blocked_until[peer.current], peer.stalled_since = now + _BLOCKED_S, inf
                peer.check(now)
            return
        # Without pongs, as from a peer whose agent is stopped or older, guesses take turns.
        guesses = [*peer.member.configured]
        if peer.member.aliases is None and not self._host.relays:
            guesses += sorted(self._relayed(peer))
        if guesses and guesses != [peer.current]:
            turn = guesses.index(peer.current) + 1 if peer.current in guesses else 0
            self._move(peer, guesses[turn % len(guesses)], now)

    def _reconsider_all(self, now: float) -> None:
        for peer in self._peers.values():
            peer.check(now)
            peer.restart_rounds(now)

    # --- rounds: looking for a better endpoint ---------------------------------------------------------------------

    def _start_round(self, peer: _Peer, now: float) -> None:
        self._count_round(peer, now)
        if peer.current is not None and self._rank(peer.current) is not Rank.LAN:
            self._ping(peer, [peer.current], now, candidates=self._own_candidates())
        if peer.member.configured and peer.current not in peer.member.configured:
            # It is reached over IPv6 or the LAN, where it does not see our public IPv4 address.
            self._ping(peer, peer.member.configured, now)

    def _count_round(self, peer: _Peer, now: float) -> None:
        """Both ends count a round, whoever starts it, so that both are silent between rounds."""
        if not peer.rounds or now - peer.round_at >= 2.0:
            peer.rounds += 1
        pause = _ROUNDS_S[min(peer.rounds, len(_ROUNDS_S)) - 1]
        peer.round_at, peer.next_round = now, now + pause * (1.0 if self._node < peer.member.name else _YIELD)

    def _on_candidates(self, peer: _Peer, candidates: tuple[Endpoint, ...], now: float, punch_at: float) -> None:
        if candidates != peer.offered:
            peer.offered, peer.rounds = candidates, 0
        self._count_round(peer, now)
        self._ping(peer, self._upgrades(peer), now, ttl=_TTLS[(peer.rounds - 1) % len(_TTLS)])
        peer.punches = [punch_at + turn * (peer.rtt + 2 * _RETRY_S) for turn in range(_PUNCHES)]

    # --- candidates ------------------------------------------------------------------------------------------------

    def _public(self) -> list[Endpoint]:
        """Where reachable nodes see us. A NAT that shows each another port cannot be punched: two are enough."""
        seen = (peer.observed for peer in sorted(self._peers.values(), key=lambda peer: peer.failed))
        # A reachable node in our own home does not see it, and has the same address.
        shared = (
            Endpoint(each.address, self._host.port)
            for peer in self._peers.values()
            for each in peer.member.configured
            if peer.current is not None and self._rank(peer.current) is Rank.LAN and self._rank(each) is Rank.DIRECT
        )
        return list(dict.fromkeys(filter(None, seen)) or shared)[:2]

    def _own_candidates(self) -> tuple[Endpoint, ...]:
        public = self._public()
        # Our own port too: a router keeps it where it is free, or forwards it.
        addresses = [*(own.ip for own in self._host.local), *(each.address for each in public)]
        return tuple(dict.fromkeys([*public, *(Endpoint(address, self._host.port) for address in addresses)]))

    def _direct(self, peer: _Peer) -> list[Endpoint]:
        """A private address is tried only where it may be a neighbour's: a VPS must not send there."""
        member, local = peer.member, self._host.local
        same_nat = not {each.address for each in self._public()}.isdisjoint(each.address for each in peer.offered)
        return [
            *member.configured,
            *(
                each
                for each in (*(Endpoint(address, member.port) for address in member.lan), *peer.offered)
                if all(each.address != own.ip for own in local)
                and (
                    same_nat or not endpoints.is_private(each.address) or any(each.address in o.network for o in local)
                )
            ),
        ]

    def _upgrades(self, peer: _Peer) -> list[Endpoint]:
        return [each for each in self._direct(peer) if self._would_take(peer, each, inf)]

    def _fallbacks(self, peer: _Peer) -> list[Endpoint]:
        direct = [*self._direct(peer), *filter(None, [peer.last_direct])]
        if peer.unanswered < _MISSES_WITHOUT_RELAY:
            # Outside a round, a packet to the peer's router could take the port that it needs.
            direct = [each for each in direct if self._rank(each) is not Rank.DIRECT or each in peer.member.configured]
        return [*direct, *peer.heard, *self._relayed(peer)]

    def _relays(self) -> list[_Peer]:
        return [peer for peer in self._peers.values() if peer.member.aliases is not None]

    def _relay_of(self, alias: Endpoint) -> _Peer | None:
        return next((r for r in self._relays() if r.member.aliases and alias.address in r.member.aliases.network), None)

    def _nearest_relays(self, peer: _Peer) -> list[_Peer]:
        """Of those that we reach directly. With the first by name, so that both ends have one in common and open their
        firewalls for it."""
        usable = [each for each in self._relays() if each is not peer and each.current is not None and not each.relayed]
        usable.sort(key=lambda each: (each.failed, each.member.name))
        return usable[:1] + sorted(usable[1:], key=lambda each: (each.failed, each.rtt))[: _MAX_RELAYS - 1]

    def _relayed(self, peer: _Peer) -> list[Endpoint]:
        found = (r.member.aliases.of(peer.member.inner) for r in self._nearest_relays(peer) if r.member.aliases)
        return [Endpoint(alias, peer.member.port) for alias in found if alias is not None and peer.member.port]

    def _other_relays(self, peer: _Peer) -> list[Endpoint]:
        return [each for each in self._relayed(peer) if peer.relayed and each != peer.current]

    def _may_use(self, peer: _Peer, endpoint: Endpoint, now: float) -> bool:
        if not endpoint.port or now < peer.blocked_until.get(endpoint, -inf):
            return False
        if self._avoids(peer, endpoint):
            return False
        if not endpoints.is_alias(endpoint.address):
            return endpoints.is_usable(endpoint.address, self._host.forbidden)
        relay = self._relay_of(endpoint)
        if relay is None or relay is peer or relay.relayed:
            return False
        return peer.member.aliases is None or (peer.direct_since == inf and now - relay.direct_since > _PONG_WITHIN_S)

    def _avoids(self, peer: _Peer, endpoint: Endpoint | None) -> bool:
        return peer.avoids_ipv6 and endpoint is not None and self._rank(endpoint) is Rank.IPV6

    def _rank(self, endpoint: Endpoint) -> Rank:
        return endpoints.rank(endpoint.address, self._host.local)

    def _ping(
        self,
        peer: _Peer,
        targets: Iterable[Endpoint | None],
        now: float,
        *,
        ttl: int = 0,
        keepalive: bool = False,
        confirms: bool = False,
        candidates: tuple[Endpoint, ...] | None = None,
        source: Address | None = None,
    ) -> None:
        for to in dict.fromkeys(targets):
            if to is not None and peer.member.port and self._may_use(peer, to, now):
                ping = Ping(name_hash(self._node), self._next_nonce(), keepalive=keepalive, candidates=candidates)
                self._sent[ping.nonce] = _Sent(peer.member.name, to, now, confirms, candidates is not None)
                self.sends.append(Send(to, pack(ping, self._key, peer.member.name, self._path), ttl, source))

    def _pong(
        self, peer: _Peer, ping: Ping, to: Endpoint, local: Address | None, candidates: tuple[Endpoint, ...] | None
    ) -> None:
        observed = to if self._rank(to) is Rank.DIRECT else None
        pong = Ping(name_hash(self._node), ping.nonce, pong=True, observed=observed, candidates=candidates)
        self.sends.append(
            Send(to, pack(pong, self._key, peer.member.name, self._path, self._next_nonce()), source=local)
        )

    def _next_nonce(self) -> int:
        self._nonce += 1
        return self._nonce

"""Simulates homes behind NAT routers in virtual time, with the real `Mesh` on every node.

Routers and host firewalls are modelled on Linux connection tracking. The WireGuard model follows a peer to a new
address and keeps traffic counters, but has no handshake.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from ipaddress import ip_address, ip_interface
from math import inf
from typing import NamedTuple

from sim.scheduler import Scheduler, SimProcess
from vagus_agent.base.kernel.entries import PeerState
from vagus_agent.failover.wireguard import endpoints
from vagus_agent.failover.wireguard.mesh import Mesh, MeshHost, MeshMember
from vagus_agent.links.budget import ProbeBudget
from vagus_agent.links.local_addresses import is_alias, is_private
from vagus_protocol.discovery import Endpoint

KEY = bytes(32)
FLOW_S = 30.0
# A Linux host keeps a flow for `STREAM_S` once it has carried packets both ways, for more than `_STREAM_AFTER_S`.
STREAM_S, _STREAM_AFTER_S = 120.0, 2.0


@dataclass(frozen=True)
class SiteSpec:
    """Describes a site and its router.

    With `hard`, the router picks a random public port for each destination. With `tracks`, an unsolicited incoming
    packet creates a NAT entry that blocks the public port it was sent to. With `forwards`, the router forwards a port
    to the first node. `hops` is the number of NATs in a row, 0 for a VPS. `delay` is the one-way delay to the internet,
    in seconds.
    """

    nodes: int = 1
    hops: int = 1
    hard: bool = False
    tracks: bool = False
    ipv6: bool = False
    forwards: bool = False
    delay: float = 0.02


VPS = SiteSpec(hops=0, delay=0.005)
CARRIER_GRADE = SiteSpec(hard=True, hops=2)


class Datagram(NamedTuple):
    source: Endpoint
    to: Endpoint
    payload: bytes | Sealed
    ttl: int = 64


class Sealed(NamedTuple):
    """A WireGuard packet.

    `inner` is its content: a datagram that a relay forwards between two other nodes, the send time of a test traffic
    packet, or None for a keepalive.
    """

    sender: str
    receiver: str
    inner: Datagram | float | None


class NatSite:
    def __init__(self, world, name, number, kind):
        self.world, self.name, self.kind = world, name, kind
        self.public = ip_address(f"198.18.{number}.1")
        self.nodes = []
        self.down_until = -inf
        # The NAT table. It maps (public port, remote) to (local endpoint or None for the router, time of last use).
        self.flows = {}

    def reboot(self, down_s=0.0, *, new_address=False):
        self.flows.clear()
        self.down_until = self.world.now + down_s
        self.public += new_address

    def outbound(self, packet):
        now = self.world.now
        if now < self.down_until or packet.ttl <= self.kind.hops:
            return None
        if not self.kind.hops or packet.to.address.version == 6:
            return packet
        self.flows = {key: flow for key, flow in self.flows.items() if now - flow[1] < FLOW_S}
        own = {remote: port for (port, remote), (local, _) in self.flows.items() if local == packet.source}
        port = own.get(packet.to, packet.source.port)
        if packet.to not in own and (self.kind.hard or (port, packet.to) in self.flows):
            port = self.world.rng.randrange(1024, 50000)
        self.flows[port, packet.to] = packet.source, now
        return packet._replace(source=Endpoint(self.public, port))

    def inbound(self, packet):
        now, key = self.world.now, (packet.to.port, packet.source)
        if now < self.down_until:
            return
        if self.kind.hops and packet.to.address.version == 4:
            local, used = self.flows.get(key, (None, -inf))
            if now - used >= FLOW_S:
                first = self.nodes[0]
                local = Endpoint(first.local[0].ip, first.port) if first.endpoint == packet.to else None
            if local is not None or self.kind.tracks:
                self.flows[key] = local, now
            if local is None:
                return
            packet = packet._replace(to=local)
        if packet.ttl > self.kind.hops:
            self.deliver(packet)

    def deliver(self, packet):
        for node in self.nodes:
            if any(own.ip == packet.to.address for own in node.local):
                node.receive(packet)


class NatNode:
    """A host with a default-deny firewall, a WireGuard device and an agent."""

    def __init__(self, world, site, name, number):
        self.world, self.site, self.name = world, site, name
        reachable = not site.kind.hops or (site.kind.forwards and not site.nodes)
        self.inner, self.port = ip_address(f"10.88.0.{number}"), 51820 if reachable else 52000 + number
        self.endpoint = Endpoint(site.public, self.port) if reachable else None
        self.aliases = endpoints.aliases(self.inner) if reachable else None
        self.local = (ip_interface(f"192.168.1.{10 + len(site.nodes)}/24" if site.kind.hops else site.public),)
        if site.kind.ipv6:
            self.local += (ip_interface(f"2001:db8:{site.public.packed[2]}::{number}/64"),)
        self.agent, self.mesh, self.timer = SimProcess(world.scheduler, name), None, inf
        self.powered, self.can_ping = False, True
        self.peers, self.flows, self.unacknowledged = {}, {}, {}
        # A copy of every address discovery packet that this node received. Tests replay them, as an eavesdropper could.
        self.recorded = []

    @property
    def member(self):
        lan = (self.local[0].ip,) if self.site.kind.hops else ()
        return MeshMember(self.name, self.inner, self.port, tuple(filter(None, [self.endpoint])), lan, self.aliases)

    def start(self):
        others = [node for node in self.world.nodes.values() if node is not self]
        if not self.powered:
            self.powered, self.flows, self.peers = True, {}, {node.name: PeerState() for node in others}
        self.agent.start()
        cached = self.mesh.last_direct if self.mesh else {}
        nonce, budget = self.world.rng.getrandbits(63), ProbeBudget(len(others))
        self.mesh, self.timer = Mesh(self.name, "backup", KEY, nonce, cached, budget), inf
        self.mesh.configure(
            MeshHost(self.port, self.local, relays=bool(self.aliases)), [node.member for node in others], self.world.now
        )
        self._observe()

    def power_off(self):
        self.agent.stop()
        self.powered = False

    def _observe(self):
        self.mesh.observe(self.peers, {b for a, b in self.world.streams if a == self.name}, self.world.now)
        self._step()
        self.agent.after(1.0, self._observe)

    def _step(self, timer=None):
        if timer == self.timer:
            self.timer = inf
        mesh = self.mesh
        mesh.poll(self.world.now)
        while mesh.resets:
            self.peers[mesh.resets.pop()] = PeerState()
        for name, endpoint in mesh.moves.items():
            self.peers[name] = self.peers[name]._replace(endpoint=endpoint)
        for send in mesh.sends if self.can_ping else ():
            self.world.pings += 1
            self._send(send.to, send.data, send.ttl or 64)
        mesh.moves, mesh.sends = {}, []
        if (due := mesh.deadline) < self.timer:
            self.timer = due
            self.agent.after(due - self.world.now + 1e-4, self._step, due)

    def seal(self, peer, inner):
        layers, payload = 0, inner
        while isinstance(payload, Datagram) and isinstance(payload.payload, Sealed):
            layers, payload = layers + 1, payload.payload.inner
        assert layers <= len(self.world.relays), "a packet is looping between relays"
        state = self.peers.get(peer)
        if self.powered and state.endpoint is not None:
            self.peers[peer] = state._replace(sent=state.sent + (32 if inner is None else 144))
            self.unacknowledged.pop(peer, None)
            self._send(state.endpoint, Sealed(self.name, peer, inner))

    def _send(self, to, payload, ttl=64):
        self._track(to, is_outgoing=True)
        if is_alias(to.address):
            [relay] = [node for node in self.world.relays if to.address in node.aliases.network]
            self.seal(relay.name, Datagram(Endpoint(self.inner, self.port), to, payload))
        elif own := next((interface for interface in self.local if interface.version == to.address.version), None):
            packet = Datagram(Endpoint(own.ip, self.port), to, payload, ttl)
            if to.address in own.network:
                self.world.scheduler.after(0.0003, self.site.deliver, packet)
            else:
                assert self.site.kind.hops or not is_private(to.address), "a VPS sends to a private address"
                self.world.route(self.site, packet)

    def _track(self, remote, *, is_outgoing):
        now = self.world.now
        began_at, directions, _ = self.flows[remote] if self._knows_flow(remote) else (now, set(), 0.0)
        is_stream = len(directions) == 2 and now - began_at > _STREAM_AFTER_S
        self.flows[remote] = began_at, directions | {is_outgoing}, now + (STREAM_S if is_stream else FLOW_S)

    def _knows_flow(self, remote):
        return remote in self.flows and self.world.now < self.flows[remote][2]

    def receive(self, packet):
        now, payload = self.world.now, packet.payload
        let_in = self.endpoint is not None or self._knows_flow(packet.source)
        if not (self.powered and let_in and packet.to.port == self.port):
            return
        self._track(packet.source, is_outgoing=False)
        if isinstance(payload, bytes):
            self.recorded.append(payload)
            if self.agent.running and self.can_ping:
                self.mesh.receive(payload, packet.source, packet.to.address, now)
                self._step()
        elif payload.receiver == self.name:
            state = self.peers[payload.sender]
            self.peers[payload.sender] = state._replace(
                endpoint=packet.source, received=state.received + 1, handshake=int(now) + 1
            )
            self._unsealed(payload.sender, payload.inner)

    def _unsealed(self, sender, inner):
        if inner is None:
            return
        self.unacknowledged.setdefault(sender, self.world.now)
        if isinstance(inner, float):
            self.world.arrived.setdefault((sender, self.name), []).append(inner)
        elif inner.to.address == self.inner:
            self.receive(inner)
        else:
            [to] = [
                node for node in self.world.nodes.values() if self.aliases.alias_for(node.inner) == inner.to.address
            ]
            source = Endpoint(self.aliases.alias_for(inner.source.address), inner.source.port)
            self.seal(to.name, Datagram(source, Endpoint(to.inner, inner.to.port), inner.payload))


class NatFleet:
    """A simulated fleet of sites. Site `a` has the nodes a1, a2 …, which all start within three seconds."""

    def __init__(self, seed, **kinds):
        self.scheduler, self.rng = Scheduler(), random.Random(seed)
        self.sites, self.nodes = {}, {}
        # `blocked` and `filtered` hold (from site, to site) tuples. Between `blocked` sites, all packets are dropped.
        # Between `filtered` sites, WireGuard packets are dropped but discovery pings pass.
        self.blocked, self.filtered = set(), set()
        self.loss, self.pings = 0.0, 0
        self.has_ipv4 = True
        # Send times of traffic packets, by (sender, receiver). `streams` lists all packets, and `arrived` only the
        # delivered packets.
        self.streams, self.arrived = {}, {}
        for name, kind in kinds.items():
            site = self.sites[name] = NatSite(self, name, len(self.sites) + 1, kind)
            for index in range(1, kind.nodes + 1):
                node = self.nodes[f"{name}{index}"] = NatNode(self, site, f"{name}{index}", len(self.nodes) + 1)
                site.nodes.append(node)
                self.scheduler.after(self.rng.uniform(0, 3), node.start)
        self.relays = [node for node in self.nodes.values() if node.aliases]
        self.scheduler.after(4.0, self._probe)
        self._acknowledge()

    @property
    def now(self):
        return self.scheduler.now

    def run(self, seconds):
        self.scheduler.run(self.now + seconds)

    def route(self, site, packet):
        if (packet := site.outbound(packet)) is None or self.rng.random() < self.loss:
            return
        address, ttl = packet.to.address, packet.ttl - site.kind.hops - 1
        if address.version == 4 and not self.has_ipv4:
            return
        for far in self.sites.values():
            if far is not site and (
                address == far.public or (far.kind.ipv6 and address in far.nodes[0].local[1].network)
            ):
                wire = site.name, far.name
                if (
                    ttl > 0
                    and wire not in self.blocked
                    and (wire not in self.filtered or isinstance(packet.payload, bytes))
                ):
                    self.scheduler.after(site.kind.delay + far.kind.delay, far.inbound, packet._replace(ttl=ttl))

    def _acknowledge(self):
        """Send a keepalive to each peer whose last packet has had no reply for 9 s, as WireGuard does."""
        for node in self.nodes.values():
            for peer in [peer for peer, at in node.unacknowledged.items() if self.now - at > 9.0]:
                node.seal(peer, None)
        self.scheduler.after(1.0, self._acknowledge)

    def _probe(self):
        """Send the rare probes that agents send over an idle standby path."""
        for node in self.nodes.values():
            for peer in node.peers:
                node.agent.after(self.rng.uniform(0, 54), node.seal, peer, -1.0)
        self.scheduler.after(54.0, self._probe)

    def stream(self, a, b, every_s=0.1):
        """Start a continuous stream of traffic in both directions between `a` and `b`."""

        def send(a, b):
            self.streams.setdefault((a, b), []).append(self.now)
            self.nodes[a].seal(b, self.now)
            self.scheduler.after(every_s * self.rng.uniform(0.5, 1.5), send, a, b)

        send(a, b)
        send(b, a)

    def lost(self, since):
        """Return the send times of the stream packets that were lost since `since`."""
        missing = (set(sent) - set(self.arrived.get(pair, ())) for pair, sent in self.streams.items())
        return sorted(at for times in missing for at in times if since <= at < self.now - 1.0)

    def dead_pairs(self):
        """Send one packet each way between all powered nodes, and return the pairs that lost one."""
        names, at = [name for name, node in self.nodes.items() if node.powered], self.now
        pairs = [(a, b) for a in names for b in names if a != b]
        for a, b in pairs:
            self.nodes[a].seal(b, at)
        self.run(1.0)
        return {tuple(sorted(pair)) for pair in pairs if at not in self.arrived.get(pair, ())}

    def transport(self, a, b):
        """Return how two nodes reach each other: "lan", "ipv6", "direct" or the relay's name.

        If the two directions differ, return both, joined by a slash.
        """
        transports = set()
        for near, far in ((self.nodes[a], self.nodes[b]), (self.nodes[b], self.nodes[a])):
            address = near.peers[far.name].endpoint.address
            direct = "lan" if near.site is far.site else "ipv6" if address.version == 6 else "direct"
            transports.add(next((node.name for node in self.relays if address in node.aliases.network), direct))
        return "/".join(sorted(transports))

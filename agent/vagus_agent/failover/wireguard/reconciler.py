"""Keeps one WireGuard interface in line with the fleet.

A reconciler repeats three steps. It reads the WireGuard device, gets the needed changes from `peers.py` and `mesh.py`,
and writes the changes to the device. It does nothing while the interface is missing or is not a WireGuard interface.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import socket
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from ipaddress import IPv4Address, ip_address
from math import inf
from time import monotonic
from typing import Final

from vagus_agent.base.kernel import wireguard
from vagus_agent.base.kernel.entries import PeerChange
from vagus_agent.base.kernel.host import interface_addresses
from vagus_agent.base.kernel.sources import source_for
from vagus_agent.base.kernel.wireguard import WireGuardDevice
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.base.settings.paths import offers_relay
from vagus_agent.config import KEEPALIVE_S, Address, Config, Network, PathConfig, Peer
from vagus_agent.failover.wireguard import endpoints, peers, relay
from vagus_agent.failover.wireguard.discovery import DiscoveryDriver
from vagus_agent.failover.wireguard.files import TunnelFiles
from vagus_agent.failover.wireguard.mesh import Mesh, MeshHost, MeshMember
from vagus_agent.failover.wireguard.peers import WantedPeer
from vagus_agent.failover.wireguard.relay_upkeep import RelayTable, sync_relay_routes
from vagus_agent.failover.wireguard.resolver import EndpointResolver
from vagus_agent.links.budget import ProbeBudget
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.local_addresses import (
    forbidden_networks,
    has_own_uplink,
    is_usable,
    local_addresses,
    overlay_sources,
)
from vagus_protocol.discovery import Endpoint
from vagus_protocol.messages import Transport
from vagus_protocol.usability import ALIVE
from vagus_runtime import threads

log = logging.getLogger("vagus")

# WireGuard follows a peer to a new endpoint without notice. After a ping from an endpoint that is not in use, the
# device is read often for this many seconds.
_ROAMING_S: Final = 5.0
# This address is never contacted. Looking up the route to it reveals our preferred IPv6 source address.
_ANY_IPV6: Final = ip_address("2000::1")

_FAULTS: Final = {
    "device": "cannot manage its WireGuard peers",
    "discovery": "cannot test direct endpoints (the agent needs CAP_NET_RAW: install this release's unit)",
    "relay": "cannot relay (the kernel needs the module nft_fwd_netdev)",
    "route": "cannot add the route to a relay",
}


class TunnelReconciler:
    def __init__(
        self,
        config: Config,
        path: PathConfig,
        probe_key: bytes,
        budget: ProbeBudget,
        files: TunnelFiles,
        on_restored: Callable[[list[str]], None],
        public_address: Callable[[str], Address | None],
        on_identity: Callable[[], None],
    ) -> None:
        self._on_identity = on_identity
        self._on_restored = on_restored
        self._public_address = public_address
        # `_index` is the interface index. `_present` holds the keys of the agent's peers that were on the interface at
        # the last read.
        self._index = 0
        self._present: set[str] = set()
        self._busy: Collection[str] = ()
        self.faults: dict[str, str] = {}
        self.relay = RelayTable(path)
        self._config, self._path, self._files = config, path, files
        self._in_file: Collection[str] = ()
        self._cached: dict[str, Endpoint] = {}
        self._mesh = Mesh(config.node, path.name, probe_key, secrets.randbits(63), self._cached, budget)
        self._resolver = EndpointResolver(self.survey_now)
        self._device: WireGuardDevice | None = None
        self._discovery = DiscoveryDriver(self._mesh, self._on_mesh_step, self._on_ping_source)
        self._endpoints_in_use: set[Endpoint | None] = set()
        # Results of the last `_survey`. `_members` has the peers that the agent manages, and maps each public key to
        # the peer's settings and allowed IPs. `_unmanaged` has the other peers, and maps each name to the peer's
        # transport (LAN, direct or relayed).
        self._members: dict[str, tuple[MeshMember, frozenset[Network]]] = {}
        self._unmanaged: dict[str, Transport] = {}
        self._own: IPv4Address | None = None
        self._routes: set[Network] = set()
        # The last message logged for each (peer, subject).
        self._logged: dict[tuple[str, str], str] = {}
        self._read_at = self._surveyed_at = -inf
        # The last configuration that `run` has finished applying to the interface, successfully or not.
        self._applied: Config | None = None
        self.timer = JobTimer()

    @property
    def is_applying(self) -> bool:
        return self._applied is not self._config

    def reconfigure(self, config: Config, path: PathConfig, in_file: Collection[str]) -> None:
        self._config, self._path, self._in_file = config, path, in_file
        self.survey_now()

    def set_busy(self, names: Collection[str]) -> None:
        self._busy = names
        if names:
            self.timer.hurry()

    def fit_packets(self, link: LinkMonitor, now: float) -> bool:
        mesh = self._mesh
        if (endpoint := mesh.endpoint(link.peer)) is None:
            return False
        if link.state not in ALIVE:
            # The endpoint may answer pings and still block WireGuard. Only the device's counters show that.
            self.timer.hurry()
        changed = link.set_endpoint((endpoint, mesh.fragments_relayed and mesh.is_relayed(link.peer)), now)
        if mesh.on_full_size_loss(link.peer, link.lost_by_size(now), now):
            link.wide.lost_at_endpoint = 0
            remedy = "fragmenting relayed packets" if mesh.is_relayed(link.peer) else "trying IPv4 and the relays"
            log.info("%s to %s: full-size packets to %s are lost; %s", link.path, link.peer, endpoint, remedy)
            self.survey_now()
        return changed

    def transport(self, peer: str) -> tuple[Transport | None, str]:
        if self._device is None:
            return None, ""
        return (self._unmanaged[peer], "") if peer in self._unmanaged else self._mesh.transport(peer)

    async def run(self, tasks: asyncio.TaskGroup) -> None:
        for name, text in self._files.endpoints.get(self._path.interface, {}).items():
            with suppress(ValueError):
                self._cached[name] = wireguard.parse_endpoint(text)
        try:
            while True:
                due = ticks.is_due(self._period.active_s, self._read_at, monotonic())
                config = self._config
                # Never read the device while a write is pending. The read could return an endpoint that `Mesh` has
                # already replaced. `Mesh` would then assume that the peer had returned to the old endpoint.
                with self._recording_fault("device"):
                    await self._write(await self._read(tasks) if due else [])
                self._applied = config
                await self.timer.wait(self._period, active=bool(self.faults or self._busy) or self._device is None)
        finally:
            self._discovery.close()

    def survey_now(self) -> None:
        self._read_at = self._surveyed_at = -inf
        self.timer.hurry()
        self.timer.wake()

    def _on_mesh_step(self) -> None:
        if self._mesh.moves or not self._mesh.all_answering:
            self.timer.hurry()
        if self._mesh.moves:
            self.timer.wake()

    def _on_ping_source(self, source: Endpoint) -> None:
        if source not in self._endpoints_in_use:
            self.timer.hurry(_ROAMING_S)

    @property
    def _period(self) -> periods.Period:
        if not self._has_managed_peers:
            return periods.UNMANAGED_TUNNEL_READ
        return periods.RELAY_READ if offers_relay(self._path) else periods.TUNNEL_READ

    @property
    def _has_managed_peers(self) -> bool:
        return any(self._path.name in peer.tunnels for peer in self._config.peers)

    async def _read(self, tasks: asyncio.TaskGroup) -> list[PeerChange]:
        interface, before = self._path.interface, self._device
        read_before, self._read_at = self._read_at, monotonic()
        state = self._device = await threads.run("wireguard", partial(wireguard.read, interface))
        if state is None:
            # The WireGuard device is gone. Stop answering pings, or the peers would assume that the tunnel works.
            self._discovery.close()
            self.faults.clear()
            self.relay.carried = ()
            return []
        if (index := socket.if_nametoindex(interface)) != self._index:
            # The interface was just created, so it has no peers or routes yet. Forget the old peers and routes.
            # Otherwise we would report that another program had removed them.
            self._index, self._routes, self._present, before = index, set(), set(), None
        if before is None or (before.key, before.port, before.mark) != (state.key, state.port, state.mark):
            self._on_identity()
        if (in_use := {peer.endpoint for peer in state.peers.values()}) != self._endpoints_in_use:
            self._endpoints_in_use = in_use
            self.timer.hurry()
        survey_s = periods.TUNNEL_SURVEY.active_s if self.timer.is_hurried else periods.TUNNEL_SURVEY.calm_s
        if self.faults or not self._mesh.all_answering:
            survey_s = periods.FAILING_TUNNEL_SURVEY_S
        due = ticks.is_due(survey_s, self._surveyed_at, monotonic())
        if before is None or before.peers.keys() != state.peers.keys() or due:
            self._surveyed_at = monotonic()
            await self._survey(state, tasks)
        elif ticks.is_due(self._period.calm_s, read_before, self._read_at) and (
            # The kernel announces the removal of a route, which hurries the timer.
            (self._routes and self.timer.is_hurried) or offers_relay(self._path)
        ):
            await self._reconcile_relays()
        states = {member.name: state.peers[key] for key, (member, _) in self._members.items() if key in state.peers}
        self._mesh.observe(states, self._busy, monotonic())
        self._discovery.step()
        keepalive_s = self._path.tunnel.keepalive_s if self._path.tunnel is not None else KEEPALIVE_S
        # A relayed peer needs no keepalive, because there is no NAT mapping to keep open.
        wanted = {
            key: WantedPeer(allowed, 0 if self._mesh.is_relayed(member.name) else keepalive_s)
            for key, (member, allowed) in self._members.items()
        }
        if removed := sorted(
            self._members[key][0].name for key in (self._present & wanted.keys()) - state.peers.keys()
        ):
            self._on_restored([f"WireGuard peer {name} on {interface}" for name in removed])
        self._present = wanted.keys() & state.peers.keys()
        return list(peers.plan_changes(state.peers, wanted, self._files.owned.get(interface, ())))

    async def _write(self, changes: Sequence[PeerChange]) -> None:
        moves, self._mesh.moves = self._mesh.moves, {}
        resets, self._mesh.resets = self._mesh.resets, set()
        if self._device is None:
            return
        by_key, removals = {change.key: change for change in changes}, []
        for key, (member, _) in self._members.items():
            # Remove and re-add peers only on an interface that vagus created. On other interfaces, a peer may have
            # settings that we cannot restore, such as a preshared key.
            if member.name in resets and self._path.tunnel is not None and key in self._device.peers:
                removals.append(PeerChange(key, remove=True))
                by_key[key] = PeerChange(key, self._device.peers[key].allowed, KEEPALIVE_S)
            if member.name in moves:
                by_key[key] = by_key.get(key, PeerChange(key))._replace(endpoint=moves[member.name])
        if by_key:
            self.timer.hurry()
            await threads.run("wireguard", partial(_apply_changes, self._path.interface, [*removals, *by_key.values()]))
        for change in changes:
            if change.remove:
                log.info("%s: removed WireGuard peer %s", self._path.interface, change.key)

    async def _survey(self, state: WireGuardDevice, tasks: asyncio.TaskGroup) -> None:
        """Refresh the state that rarely changes: the list of peers, this machine's addresses, routes and the relay."""
        config, path, in_file = self._config, self._path, self._in_file
        before = self._files.owned.get(path.interface, [])
        owned = peers.owned_keys(before, config.peers, in_file, path, state.peers) - {state.key}
        if sorted(owned) != before:
            # Save the list of our peers before adding a new peer. Otherwise, a crash could leave a peer that is not in
            # the list, and the agent would never remove that peer.
            self._files.owned[path.interface] = sorted(owned)
            await self._files.save()
        interfaces = await threads.run("wireguard", partial(interface_addresses, ()))
        self._own = endpoints.first_ipv4(item.ip for name, item in interfaces if name == path.interface)
        ipv6_source = source_for(_ANY_IPV6, state.mark)
        local = local_addresses(config, path, interfaces, 4)
        local += local_addresses(config, path, (item for item in interfaces if item[1].ip == ipv6_source), 6)
        host = MeshHost(state.port, tuple(local), forbidden_networks(config, path), offers_relay(path))
        self._discovery.overlay_sources = overlay_sources(path, interfaces)
        self._members, self._unmanaged = {}, {}
        for peer in config.peers:
            tunnel, allowed = peer.tunnels.get(path.name), peers.allowed_ips(peer, path)
            if tunnel is not None and tunnel.key in owned:
                inner = endpoints.first_ipv4(peer.via.get(path.name, ()))
                aliases = endpoints.aliases(inner) if inner and tunnel.relay and tunnel.endpoint else None
                configured = self._configured_endpoints(peer, host, state.mark, tasks)
                member = MeshMember(peer.name, inner, tunnel.port, configured, tunnel.lan, aliases)
                self._members[tunnel.key] = member, allowed | {aliases.network} if aliases else allowed
            elif endpoint := next((item.endpoint for item in state.peers.values() if item.allowed & allowed), None):
                self._unmanaged[peer.name] = endpoints.rank(endpoint.address, local).transport
        members = [member for member, _ in self._members.values()]
        self._mesh.configure(host, members, monotonic())
        if not has_own_uplink(config, path):
            for member in members:
                self._mesh.suggest(member.name, self._public_address(member.name))
        if members:
            self._files.endpoints[path.interface] = {
                name: str(endpoint) for name, endpoint in self._mesh.last_direct.items()
            }
            with self._recording_fault("discovery"):
                self._discovery.open(state.port, state.mark)
        else:
            self.faults.pop("discovery", None)
        for member in members:
            transport, relay_name = self._mesh.transport(member.name)
            if transport is not None:
                self._log(
                    logging.INFO, member.name, "transport", f"{transport} by {relay_name}" if relay_name else transport
                )
        await self._reconcile_relays()

    async def _reconcile_relays(self) -> None:
        path, own, members = self._path, self._own, [member for member, _ in self._members.values()]
        routes: set[Network] = {member.aliases.network for member in members if member.aliases}
        with self._recording_fault("route"):
            if own is not None and (routes or self._routes):
                mtu = relay.FRAGMENT_MTU if self._mesh.fragments_relayed else 0
                added = await threads.run(
                    "wireguard", partial(sync_relay_routes, path.interface, own, routes, self._routes - routes, mtu)
                )
                if lost := [f"relay route {network}" for network in added if network in self._routes]:
                    self._on_restored(lost)
                self._routes = routes
        if path.tunnel is not None:
            reach = endpoints.aliases(own).members if own is not None and offers_relay(path) else ()
            served = {
                candidate.name: candidate.inner
                for candidate in members
                if candidate.port and candidate.inner and candidate.inner in reach
            }
            with self._recording_fault("relay"):
                if await threads.run("wireguard", partial(self.relay.reconcile, own, served)):
                    self._on_restored([f"nftables table {relay.table_name(path.interface)}"])

    def _configured_endpoints(
        self, peer: Peer, host: MeshHost, mark: int, tasks: asyncio.TaskGroup
    ) -> tuple[Endpoint, ...]:
        text, usable = peer.tunnels[self._path.name].endpoint, []
        try:
            resolved = self._resolver.get(text, tasks, refresh=not self._mesh.works_directly(peer.name)) if text else ()
        except ValueError as error:
            self._log(logging.WARNING, peer.name, "endpoint", f"ignored: {error}; correct it in that node's settings")
            return ()
        for endpoint in resolved:
            source = source_for(endpoint.address, mark)
            if source in self._discovery.overlay_sources or not is_usable(endpoint.address, host.forbidden):
                reason = "it is a special address, or inside the network of a path, of the services or of the pods"
                self._log(
                    logging.WARNING, peer.name, f"endpoint {endpoint}", f"ignored: {reason}; set a public address"
                )
            elif source is not None:
                usable.append(endpoint)
        return tuple(usable)

    # --- logging -----------------------------------------------------------------------------------------------------

    @contextmanager
    def _recording_fault(self, fault: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            reason = error.strerror or str(error)
            if self._has_managed_peers and self.faults.get(fault) != reason:
                log.warning("%s: %s: %s", self._path.interface, _FAULTS[fault], reason)
                self.faults[fault] = reason
        else:
            self.faults.pop(fault, None)

    def _log(self, level: int, peer: str, subject: str, text: str) -> None:
        """Log a message if it differs from the last one for this peer and subject."""
        if self._logged.get((peer, subject)) != text:
            self._logged[peer, subject] = text
            log.log(level, "%s to %s: %s %s", self._path.name, peer, subject, text)


def _apply_changes(interface: str, changes: Sequence[PeerChange]) -> None:
    """Apply the peer changes to the WireGuard device.

    If the device rejects a change, apply the remaining changes anyway, and then raise the last error. A timeout is
    raised at once.
    """
    failed = None
    with wireguard.peers_lock(interface):
        for change in changes:
            try:
                wireguard.apply(interface, change)
            except TimeoutError:
                raise
            except OSError as error:
                failed = error
    if failed is not None:
        raise failed

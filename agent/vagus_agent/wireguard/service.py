"""Manages WireGuard in the running agent, with one `_Reconciler` for each path.

A reconciler repeats three steps. It reads the WireGuard device, gets the needed changes from `peers.py` and `mesh.py`,
and writes the changes to the device. It does nothing while the interface is missing or is not a WireGuard interface.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import socket
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from ipaddress import IPv4Address, ip_address
from math import inf
from time import monotonic
from typing import Final

from vagus_agent.config import KEEPALIVE_S, Address, Config, Network, PathConfig, Peer
from vagus_agent.kernel import wireguard
from vagus_agent.kernel.entries import PeerChange
from vagus_agent.kernel.host import interface_addresses
from vagus_agent.kernel.wireguard import WireGuardDevice
from vagus_agent.links.link import LinkMonitor
from vagus_agent.wireguard import endpoints, peers, relay
from vagus_agent.wireguard.mesh import Mesh, MeshHost, MeshMember
from vagus_agent.wireguard.peers import WantedPeer
from vagus_agent.wireguard.sockets import PingSockets, source_for
from vagus_protocol.discovery import Endpoint
from vagus_protocol.messages import Relayed, Transport
from vagus_runtime import checks, names, threads
from vagus_runtime.json_file import JsonFile

log = logging.getLogger("vagus")

_READ_INTERVAL_S: Final = 1.0
# Seconds between checks of this machine's addresses and routes. The longer interval applies while this node is not a
# relay, has no faults, and gets answers from all its peers.
_SURVEY_INTERVAL_S, _IDLE_SURVEY_INTERVAL_S = 5.0, 15.0
# The interval and timeout, in seconds, for resolving the host name of a peer that does not answer directly.
_RESOLVE_INTERVAL_S, _RESOLVE_TIMEOUT_S = 30.0, 20.0
# Seconds between saves of the endpoint cache. The interval is long to limit SD card wear.
_SAVE_INTERVAL_S: Final = 30.0
# Timeouts in seconds for loading and saving, so that a hung disk cannot block startup or the addition of a peer.
_LOAD_TIMEOUT_S, _SAVE_TIMEOUT_S = 10.0, 2.0
# Maximum seconds between attempts to install the relay's nftables table. Retries back off, because each attempt makes
# the kernel run modprobe.
_MAX_BACKOFF_S: Final = 60.0
# This address is never contacted. Looking up the route to it reveals our preferred IPv6 source address.
_ANY_IPV6: Final = ip_address("2000::1")

_FAULTS: Final = {
    "device": "cannot manage its WireGuard peers",
    "discovery": "cannot test direct endpoints (the agent needs CAP_NET_RAW: install this release's unit)",
    "relay": "cannot relay (the kernel needs the module nft_fwd_netdev)",
    "route": "cannot add the route to a relay",
}


class WireGuardService:
    def __init__(
        self,
        config: Config,
        probe_key: bytes,
        on_restored: Callable[[list[str]], None] = lambda _: None,
        public_address: Callable[[str], Address | None] = lambda _: None,
    ) -> None:
        """`public_address(peer)` returns the address on the internet at which Tailscale reaches the peer."""
        self._files = _TunnelFiles(config.state_dir)
        self._paths = {
            path.name: _Reconciler(config, path, probe_key, self._files, on_restored, public_address)
            for path in peers.wireguard_paths(config)
        }

    def reconfigure(self, config: Config, in_file: Collection[str]) -> None:
        """Apply a new configuration. `config` has all peers, and `in_file` names the peers from the settings file."""
        for path in peers.wireguard_paths(config):
            self._paths[path.name].reconfigure(config, path, frozenset(in_file))

    def survey_now(self) -> None:
        for reconciler in self._paths.values():
            reconciler.survey_now()

    def set_traffic(self, carriers: Mapping[str, str]) -> None:
        """Record which peers use each path. `carriers` maps each peer with traffic to the path that carries it."""
        for path, reconciler in self._paths.items():
            reconciler.busy = {peer for peer, carrier in carriers.items() if carrier == path}

    def fit_packets(self, links: Sequence[LinkMonitor], now: float) -> bool:
        """Check that full-size packets reach each peer, and work around the links that lose such packets.

        A full-size probe is scheduled whenever a peer's endpoint changes. If these probes are lost, the agent fragments
        relayed packets or avoids IPv6. Return whether any link now needs to be probed sooner.
        """
        changed = False
        for link in links:
            if link.path in self._paths:
                changed |= self._paths[link.path].fit_packets(link, now)
        return changed

    def transport(self, peer: str, path: str) -> tuple[Transport | None, str]:
        """Return how the path reaches the peer (None if unknown), and the name of the relay, if any."""
        return self._paths[path].transport(peer) if path in self._paths else (None, "")

    @property
    def relayed(self) -> tuple[Relayed, ...]:
        return tuple(entry for reconciler in self._paths.values() for entry in reconciler.relay.carried)

    @property
    def faults(self) -> dict[str, dict[str, str]]:
        """The current problems of each WireGuard path, as {path: {key of `_FAULTS`: the system's error message}}."""
        return {path: reconciler.faults for path, reconciler in self._paths.items()}

    async def run(self) -> None:
        await self._files.load()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._files.run())
            for reconciler in self._paths.values():
                tasks.create_task(reconciler.run(tasks))


class _TunnelFiles:
    """Saves two things for each interface: the keys of the peers that the agent manages, and their direct endpoints."""

    def __init__(self, directory: str) -> None:
        self.owned: dict[str, list[str]] = {}
        self.endpoints: dict[str, dict[str, str]] = {}
        self._owned = JsonFile(directory, "tunnel-peers.json", dict[str, list[str]])
        self._endpoints = JsonFile(directory, "tunnel-endpoints.json", dict[str, dict[str, str]])
        self._due, self._saved = asyncio.Event(), asyncio.Event()

    async def load(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_LOAD_TIMEOUT_S):
                self.owned = await threads.run("wireguard", self._owned.load)
                self.endpoints = await threads.run("wireguard", self._endpoints.load)

    async def save(self) -> None:
        self._saved.clear()
        self._due.set()
        await _wait_for_event(self._saved, _SAVE_TIMEOUT_S)

    async def run(self) -> None:
        while True:
            await _wait_for_event(self._due, _SAVE_INTERVAL_S)
            self._due.clear()
            # Ignore write errors here. The code that saves state.json already reports an unwritable disk.
            with suppress(OSError):
                await threads.run("wireguard", partial(self._owned.save, dict(self.owned)))
                await threads.run("wireguard", partial(self._endpoints.save, dict(self.endpoints)))
            self._saved.set()


class _RelayTable:
    """Installs and repairs the nftables table that makes this node a relay, and reads the table's counters.

    All methods block.
    """

    def __init__(self, path: PathConfig) -> None:
        self.carried: tuple[Relayed, ...] = ()
        self._path = path
        # The values that the last `reconcile` used for the table: the interface index, our tunnel address, and the
        # nodes that may use the relay. None until the first `reconcile` succeeds.
        self._installed: tuple[int, IPv4Address | None, Mapping[str, IPv4Address]] | None = None
        self._read_at = -inf
        self._error: OSError | None = None
        self._retry_at, self._backoff_s = -inf, _SURVEY_INTERVAL_S

    def reconcile(self, own: IPv4Address | None, members: Mapping[str, IPv4Address]) -> bool:
        """Install, update or remove the relay table. Return True if another program had removed it."""
        interface, now = self._path.interface, monotonic()
        wanted = socket.if_nametoindex(interface), own, members
        restored = False
        carried: tuple[Relayed, ...] = ()
        if own is None or len(members) < 2:
            if wanted != self._installed:
                relay.remove(interface)
        elif wanted != self._installed or (counts := relay.counters(interface, len(members))) is None:
            self._install(own, list(members.values()), now)
            restored = wanted == self._installed
        else:
            before, seconds = {entry.peer: entry.bytes for entry in self.carried}, now - self._read_at
            carried = tuple(
                Relayed(
                    path=self._path.name, peer=name, bytes=count, bps=max(count - before.get(name, 0), 0) // seconds
                )
                for name, count in zip(members, counts, strict=True)
                if count
            )
        self._installed, self._read_at, self.carried = wanted, now, carried
        return restored

    def _install(self, own: IPv4Address, members: Sequence[IPv4Address], now: float) -> None:
        self.carried = ()
        if self._error is not None and now < self._retry_at:
            raise OSError(*self._error.args)
        try:
            relay.install(self._path.interface, endpoints.aliases(own), members)
        except OSError as error:
            self._error, self._retry_at = error, now + self._backoff_s
            self._backoff_s = min(2 * self._backoff_s, _MAX_BACKOFF_S)
            raise
        self._error, self._backoff_s = None, _SURVEY_INTERVAL_S


class _EndpointResolver:
    """Validates and resolves the peers' configured endpoints, which are untrusted input from other nodes."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._resolved: dict[str, tuple[Endpoint, ...]] = {}
        self._resolved_at: dict[str, float] = {}

    def get(self, endpoint: str, tasks: asyncio.TaskGroup, *, refresh: bool) -> tuple[Endpoint, ...]:
        """Return the currently known addresses of `endpoint`. A host name is resolved in the background.

        Raises ValueError with a readable message if the endpoint is malformed.
        """
        checks.check_host_port(endpoint, "", _raise_invalid)
        with suppress(ValueError):
            return (wireguard.parse_endpoint(endpoint),)
        if endpoint not in self._resolved_at or (
            refresh and monotonic() - self._resolved_at[endpoint] >= _RESOLVE_INTERVAL_S
        ):
            self._resolved_at[endpoint] = monotonic()
            tasks.create_task(self._resolve(endpoint))
        return self._resolved.get(endpoint, ())

    async def _resolve(self, endpoint: str) -> None:
        host, _, port = endpoint.rpartition(":")
        try:
            addresses = map(ip_address, await names.resolve(host, _RESOLVE_TIMEOUT_S))
        except OSError as error:
            if self._resolved.get(endpoint) != ():
                log.warning("cannot resolve the WireGuard endpoint %s: %s", endpoint, error.strerror)
            # The lookup failed. Allow another lookup at once, because at boot DNS may start working within seconds.
            self._resolved[endpoint], self._resolved_at[endpoint] = (), -inf
            return
        # Keep the resolver's first address of each IP version. IPv4 comes first, because firewalls are more often open
        # for it.
        best = {address.version: Endpoint(address, int(port)) for address in reversed([*addresses])}
        self._resolved[endpoint] = tuple(best[version] for version in sorted(best))
        self._on_change()


class _Reconciler:
    def __init__(
        self,
        config: Config,
        path: PathConfig,
        probe_key: bytes,
        files: _TunnelFiles,
        on_restored: Callable[[list[str]], None],
        public_address: Callable[[str], Address | None],
    ) -> None:
        self._on_restored = on_restored
        self._public_address = public_address
        # `_index` is the interface index. `_present` holds the keys of the agent's peers that were on the interface at
        # the last read.
        self._index = 0
        self._present: set[str] = set()
        self.busy: Collection[str] = ()
        self.faults: dict[str, str] = {}
        self.relay = _RelayTable(path)
        self._config, self._path, self._files = config, path, files
        self._in_file: Collection[str] = ()
        self._cached: dict[str, Endpoint] = {}
        self._mesh = Mesh(config.node, path.name, probe_key, secrets.randbits(63), self._cached)
        self._resolver = _EndpointResolver(self.survey_now)
        self._device: WireGuardDevice | None = None
        self._sockets: PingSockets | None = None
        # Results of the last `_survey`. `_members` has the peers that the agent manages, and maps each public key to
        # the peer's settings and allowed IPs. `_unmanaged` has the other peers, and maps each name to the peer's
        # transport (LAN, direct or relayed).
        self._members: dict[str, tuple[MeshMember, frozenset[Network]]] = {}
        self._unmanaged: dict[str, Transport] = {}
        self._overlay_sources: frozenset[Address] = frozenset()
        self._routes: set[Network] = set()
        # The last message logged for each (peer, subject).
        self._logged: dict[tuple[str, str], str] = {}
        self._next_read = self._surveyed_at = -inf
        self._wake = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None

    def reconfigure(self, config: Config, path: PathConfig, in_file: Collection[str]) -> None:
        self._config, self._path, self._in_file = config, path, in_file
        self.survey_now()

    def fit_packets(self, link: LinkMonitor, now: float) -> bool:
        mesh = self._mesh
        if (endpoint := mesh.endpoint(link.peer)) is None:
            return False
        changed = link.set_endpoint((endpoint, mesh.fragments_relayed and mesh.is_relayed(link.peer)), now)
        if mesh.on_full_size_loss(link.peer, link.lost_by_size(now), now):
            link.wide_lost_at_endpoint = 0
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
                self._wake.clear()
                # Never read the device while a write is pending. The read could return an endpoint that `Mesh` has
                # already replaced. `Mesh` would then assume that the peer had returned to the old endpoint.
                with self._recording_fault("device"):
                    await self._write(await self._read(tasks) if monotonic() >= self._next_read else [])
                await _wait_for_event(self._wake, self._next_read - monotonic())
        finally:
            self._close()

    def survey_now(self) -> None:
        self._next_read = self._surveyed_at = -inf
        self._wake.set()

    @property
    def _has_managed_peers(self) -> bool:
        return any(self._path.name in peer.tunnels for peer in self._config.peers)

    async def _read(self, tasks: asyncio.TaskGroup) -> list[PeerChange]:
        interface, before = self._path.interface, self._device
        self._next_read = monotonic() + (_READ_INTERVAL_S if self._has_managed_peers else _RESOLVE_INTERVAL_S)
        state = self._device = await threads.run("wireguard", partial(wireguard.read, interface))
        if state is None:
            # The WireGuard device is gone. Stop answering pings, or the peers would assume that the tunnel works.
            self._close()
            self.faults.clear()
            self.relay.carried = ()
            return []
        if (index := socket.if_nametoindex(interface)) != self._index:
            # The interface was just created, so it has no peers or routes yet. Forget the old peers and routes.
            # Otherwise we would report that another program had removed them.
            self._index, self._routes, self._present, before = index, set(), set(), None
        idle = self._mesh.all_answering and not self.faults and not peers.offers_relay(self._path)
        due = monotonic() - self._surveyed_at >= (_IDLE_SURVEY_INTERVAL_S if idle else _SURVEY_INTERVAL_S)
        if before is None or before.peers.keys() != state.peers.keys() or due:
            self._surveyed_at = monotonic()
            await self._survey(state, tasks)
        states = {member.name: state.peers[key] for key, (member, _) in self._members.items() if key in state.peers}
        self._mesh.observe(states, self.busy, monotonic())
        self._step()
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
        own = endpoints.first_ipv4(item.ip for name, item in interfaces if name == path.interface)
        ipv6_source = source_for(_ANY_IPV6, state.mark)
        local = endpoints.local_addresses(config, path, interfaces, 4)
        local += endpoints.local_addresses(config, path, (item for item in interfaces if item[1].ip == ipv6_source), 6)
        host = MeshHost(state.port, tuple(local), endpoints.forbidden_networks(config, path), peers.offers_relay(path))
        self._overlay_sources = endpoints.overlay_sources(path, interfaces)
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
        if not endpoints.has_own_uplink(config, path):
            for member in members:
                self._mesh.suggest(member.name, self._public_address(member.name))
        if members:
            self._files.endpoints[path.interface] = {
                name: str(endpoint) for name, endpoint in self._mesh.last_direct.items()
            }
            self._open(state)
        else:
            self.faults.pop("discovery", None)
        for member in members:
            transport, relay_name = self._mesh.transport(member.name)
            if transport is not None:
                self._log(
                    logging.INFO, member.name, "transport", f"{transport} by {relay_name}" if relay_name else transport
                )
        await self._reconcile_relays(own, members)

    async def _reconcile_relays(self, own: IPv4Address | None, members: Sequence[MeshMember]) -> None:
        path = self._path
        routes: set[Network] = {member.aliases.network for member in members if member.aliases}
        with self._recording_fault("route"):
            if own is not None and (routes or self._routes):
                mtu = relay.FRAGMENT_MTU if self._mesh.fragments_relayed else 0
                added = await threads.run(
                    "wireguard", partial(_sync_relay_routes, path.interface, own, routes, self._routes - routes, mtu)
                )
                if lost := [f"relay route {network}" for network in added if network in self._routes]:
                    self._on_restored(lost)
                self._routes = routes
        if path.tunnel is not None:
            reach = endpoints.aliases(own).members if own is not None and peers.offers_relay(path) else ()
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
            if source in self._overlay_sources or not endpoints.is_usable(endpoint.address, host.forbidden):
                reason = "it is a special address, or inside the overlay, service, pod or backup network"
                self._log(
                    logging.WARNING, peer.name, f"endpoint {endpoint}", f"ignored: {reason}; set a public address"
                )
            elif source is not None:
                usable.append(endpoint)
        return tuple(usable)

    # --- pings -----------------------------------------------------------------------------------------------------

    def _open(self, state: WireGuardDevice) -> None:
        if self._sockets is None or (self._sockets.port, self._sockets.mark) != (state.port, state.mark):
            self._close()
            with self._recording_fault("discovery"):
                self._sockets = PingSockets(state.port, state.mark, self._on_datagram)

    def _close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._sockets is not None:
            self._sockets.close()
        self._sockets = None

    def _on_datagram(self, data: bytes, source: Endpoint, local: Address) -> None:
        self._mesh.receive(data, source, local, monotonic())
        self._step()

    def _step(self) -> None:
        self._mesh.poll(monotonic())
        sends, self._mesh.sends = self._mesh.sends, []
        if self._mesh.moves:
            self._wake.set()
        if self._sockets is None:
            return
        for send in sends:
            source = send.source or source_for(send.to.address, self._sockets.mark)
            # A ping to a relayed endpoint must go through the tunnel. Every other ping must stay outside all tunnels
            # and overlays. The source address shows which way the ping would go.
            if source is not None and (source in self._overlay_sources) == endpoints.is_alias(send.to.address):
                self._sockets.send(send.data, source, send.to, send.ttl)
        if self._timer is not None:
            self._timer.cancel()
        due = self._mesh.deadline
        self._timer = asyncio.get_running_loop().call_at(due, self._step) if due < inf else None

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
    for change in changes:
        try:
            wireguard.apply(interface, change)
        except TimeoutError:
            raise
        except OSError as error:
            failed = error
    if failed is not None:
        raise failed


def _sync_relay_routes(
    interface: str, source: IPv4Address, wanted: Collection[Network], stale: Collection[Network], mtu: int
) -> list[Network]:
    """Add routes into the tunnel for the `wanted` networks of relays, and remove the routes for the `stale` networks.

    Return the wanted networks that had no route before.
    """
    added = [network for network in wanted if relay.add_route(interface, network, source, mtu)]
    for network in stale:
        relay.remove_route(interface, network)
    return added


def _raise_invalid(_key: str, reason: str) -> None:
    raise ValueError(reason)


async def _wait_for_event(event: asyncio.Event, seconds: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(max(seconds, 0.0)):
            await event.wait()

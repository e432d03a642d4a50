"""Reads Tailscale's status for this node and its peers from the LocalAPI (HTTP on a Unix socket).

Tailscale's status does not show whether packets get through. `Online` only means that a peer is connected to
Tailscale's control server. An empty `CurAddr` can mean that the peer is relayed, or just that it is idle. vagus
therefore uses the status only as a hint, and relies on its own probes.
"""

from __future__ import annotations

import asyncio
import errno
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from ipaddress import ip_address, ip_network
from typing import Final

import msgspec
from msgspec import Struct

from vagus_agent import config
from vagus_agent.collectors import http
from vagus_agent.config import Address, Network
from vagus_agent.overlay.checks import (
    TailscaleActivity,
    TailscaleConnection,
    TailscalePeer,
    TailscaleSelf,
    TailscaleServices,
    TailscaleView,
)
from vagus_agent.overlay.devices import ListedDevice
from vagus_protocol.messages import Relay, Tailscale, Transport
from vagus_protocol.schemas import prepared

# Maximum response size in bytes. The status of a tailnet with thousands of nodes takes several MB.
MAX_RESPONSE_BYTES: Final = 8 << 20
# WireGuard drops a session 180 s after its handshake (Reject-After-Time), so an older session carries no traffic.
SESSION_S: Final = 180.0
# A tailscaled that hangs for long leaves its socket's queue full. asyncio takes the resulting EAGAIN for a connection
# in progress, and the first write then fails with ENOTCONN.
_QUEUE_FULL: Final = (errno.EAGAIN, errno.ENOTCONN)
# A key that expires within this many seconds is due now, because this node's clock may be a little late.
_DUE_S: Final = 5.0
_WEB_CLIENT_PORT: Final = 5252
_MAX_HEALTH: Final = 16
_MAX_TEXT: Final = 1024
_MAX_REGION: Final = 32
_MAX_NAME: Final = 64
_PRIVATE: Final = tuple(
    map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.0.0/16", "fc00::/7", "fe80::/10"))
)


class _PeerStatus(Struct, rename="pascal"):
    """The fields that we use from PeerStatus in Tailscale's ipn/ipnstate. Go encodes an empty list as null."""

    id: str = msgspec.field(name="ID", default="")
    host_name: str = ""
    dns_name: str = msgspec.field(name="DNSName", default="")
    os: str = msgspec.field(name="OS", default="")
    tailscale_ips: list[str] | None = msgspec.field(name="TailscaleIPs", default=None)
    allowed_ips: list[str] | None = msgspec.field(name="AllowedIPs", default=None)
    primary_routes: list[str] | None = None
    # The node's own endpoints. Tailscale sets this only for the local node.
    addrs: list[str] | None = None
    cur_addr: str = ""
    # The peer's home region among Tailscale's relays (DERP). It is set even if the peer is reached directly.
    relay: str = ""
    peer_relay: str = ""
    last_handshake: str = ""
    active: bool = False
    online: bool = False
    expired: bool = False
    rx_bytes: int = 0
    tx_bytes: int = 0
    key_expiry: str | None = None


class _TailnetStatus(Struct):
    has_magic_dns: bool = msgspec.field(name="MagicDNSEnabled", default=False)


class _LocalApiStatus(Struct, rename="pascal"):
    backend_state: str
    health: list[str] | None = None
    self: _PeerStatus | None = None
    peer: dict[str, _PeerStatus] | None = None
    exit_node_status: dict[str, object] | None = None
    current_tailnet: _TailnetStatus | None = None
    has_interface: bool = msgspec.field(name="TUN", default=False)


class _Prefs(Struct, rename="pascal"):
    """The fields that we use from Prefs in Tailscale's ipn package."""

    route_all: bool
    advertise_routes: list[str] | None = None
    run_ssh: bool = msgspec.field(name="RunSSH", default=False)
    run_web_client: bool = False
    shields_up: bool = False
    no_snat: bool = msgspec.field(name="NoSNAT", default=True)
    accepts_dns: bool = msgspec.field(name="CorpDNS", default=False)
    exit_node_id: str = msgspec.field(name="ExitNodeID", default="")
    exit_node_ip: str = msgspec.field(name="ExitNodeIP", default="")


class _ServeConfig(Struct, rename="pascal"):
    """ServeConfig from Tailscale's ipn package. `foreground` has the configs of running `tailscale serve` commands."""

    tcp: dict[int, msgspec.Raw] | None = msgspec.field(name="TCP", default=None)
    foreground: dict[str, _ServeConfig] | None = None
    # Tailscale Services by name. Their ports are on addresses of their own, and not on this node's.
    services: dict[str, msgspec.Raw] | None = None


class _PingResult(Struct, rename="pascal"):
    err: str


_decoder = msgspec.json.Decoder(prepared(_LocalApiStatus))

DevicesCallback = Callable[[tuple[ListedDevice, ...]], None]


class TailscaleProbe:
    """Queries tailscaled.

    `other_networks` maps each of the other paths to its IP networks. If Tailscale reaches a peer at an address in these
    networks, then Tailscale is running on top of the backup. `on_devices` is passed to `parse_status`.

    `hangs` is True if tailscaled had its socket open at the last read, but did not answer.
    """

    def __init__(
        self,
        tailscale: config.TailscaleConfig,
        other_networks: Mapping[str, Sequence[Network]],
        on_devices: DevicesCallback | None = None,
    ) -> None:
        self._config = tailscale
        self._on_devices = on_devices
        self.hangs = False
        self._other_networks = [network for networks in other_networks.values() for network in networks]

    async def read(
        self, peers: Mapping[str, Sequence[Address]], blocked: Sequence[Network] = ()
    ) -> tuple[Tailscale, dict[str, TailscaleConnection], dict[str, int]]:
        """Return Tailscale's state, how Tailscale reaches each peer, and the bytes exchanged with each peer.

        `peers` maps each peer's name to its service addresses. This method never raises. On failure, the returned state
        has `error` set and both dicts are empty.
        """
        path, self.hangs = self._config.socket, False
        try:
            async with asyncio.timeout(self._config.timeout_s):
                response = await get(path, "status")
        except TimeoutError:
            self.hangs = True
            return _error_result(f"{path}: tailscaled did not answer in {self._config.timeout_s:g} s")
        except (FileNotFoundError, ConnectionRefusedError):
            return _error_result(f"{path}: connection refused: is tailscaled running?")
        except OSError as error:
            self.hangs = error.errno in _QUEUE_FULL
            cause = "tailscaled accepts no more connections" if self.hangs else error.strerror or error
            return _error_result(f"{path}: {cause}")
        except http.HttpError as error:
            return _error_result(f"{path} {error}")
        return parse_status(response, peers, self._other_networks, time.time(), blocked, self._on_devices)


async def read_self(tailscale: config.TailscaleConfig) -> TailscaleSelf | None:
    """Return Tailscale's view of this node, or None if tailscaled does not answer or the answer cannot be parsed."""
    try:
        async with asyncio.timeout(tailscale.timeout_s):
            status = _decoder.decode(await get(tailscale.socket, "status?peers=false"))
            prefs = msgspec.json.decode(await get(tailscale.socket, "prefs"), type=prepared(_Prefs))
        own_status = status.self or _PeerStatus()
        return TailscaleSelf(
            state=status.backend_state[:_MAX_TEXT],
            key_left_s=_key_seconds_left(own_status, time.time()),
            advertised=_networks(prefs.advertise_routes),
            allowed=_networks(own_status.allowed_ips),
            accepts_routes=prefs.route_all,
        )
    except (OSError, http.HttpError, msgspec.MsgspecError, ValueError, RecursionError):
        return None


async def read_activity(tailscale: config.TailscaleConfig) -> TailscaleActivity | None:
    """Return tailscaled's state and its traffic with all devices, or None if tailscaled does not answer."""
    try:
        async with asyncio.timeout(tailscale.timeout_s):
            status = _decoder.decode(await get(tailscale.socket, "status"))
    except (OSError, http.HttpError, msgspec.MsgspecError, ValueError, RecursionError):
        return None
    key_left_s = _key_seconds_left(status.self or _PeerStatus(), time.time())
    received = sum(peer.rx_bytes for peer in (status.peer or {}).values())
    return TailscaleActivity(status.backend_state, key_left_s is not None and key_left_s <= 0, received)


async def read_view(tailscale: config.TailscaleConfig, peers: Mapping[str, Sequence[Address]]) -> TailscaleView | None:
    """Return what Tailscale reports about this node and `peers`, or None if tailscaled does not answer."""
    try:
        async with asyncio.timeout(tailscale.timeout_s):
            status = _decoder.decode(await get(tailscale.socket, "status"))
            prefs = msgspec.json.decode(await get(tailscale.socket, "prefs"), type=prepared(_Prefs))
    except (OSError, http.HttpError, msgspec.MsgspecError, ValueError, RecursionError):
        return None
    routes, found = _PeerRoutes((status.peer or {}).values()), {}
    for name, addresses in peers.items():
        if (peer := next(filter(None, map(routes.peer_for, addresses)), None)) is not None:
            relay = _connection(peer, (), (), time.time()).relay
            found[name] = TailscalePeer(peer.online, peer.expired, relay or Relay.IDLE)
    online = status.self is not None and status.self.online
    return TailscaleView(status.backend_state[:_MAX_TEXT], online, prefs.shields_up, _health(status), found)


async def read_services(tailscale: config.TailscaleConfig) -> TailscaleServices | None:
    """Return the services that tailscaled provides itself, such as SSH, or None if it does not answer."""
    try:
        async with asyncio.timeout(tailscale.timeout_s):
            prefs = msgspec.json.decode(await get(tailscale.socket, "prefs"), type=prepared(_Prefs))
            serve = None
            # This API endpoint is missing if Tailscale was built without `tailscale serve`.
            with suppress(http.HttpError):
                serve = msgspec.json.decode(
                    await get(tailscale.socket, "serve-config"), type=prepared(_ServeConfig | None)
                )
    except (OSError, http.HttpError, msgspec.MsgspecError, ValueError, RecursionError):
        return None
    configs = (serve, *(serve.foreground or {}).values()) if serve is not None else ()
    ports = {port for serve_config in configs for port in serve_config.tcp or () if 0 < port < 1 << 16}
    if prefs.run_web_client:
        ports.add(_WEB_CLIENT_PORT)
    hosted = frozenset(name[:_MAX_TEXT] for serve_config in configs for name in serve_config.services or ())
    return TailscaleServices(
        prefs.run_ssh,
        frozenset(ports),
        translates_subnets=not prefs.no_snat,
        hosted=hosted,
        accepts_dns=prefs.accepts_dns,
        accepts_routes=prefs.route_all,
        exit_node=prefs.exit_node_id or prefs.exit_node_ip,
    )


async def answers_ping(tailscale: config.TailscaleConfig, address: Address, kind: str = "TSMP") -> bool:
    """Return whether Tailscale reaches the device that it routes `address` to.

    The two tailscaleds exchange this ping inside their tunnel, so routes, firewalls and access rules do not affect it.
    The `kind` "disco" is a plain `tailscale ping`, which does not use the tunnel either.
    """
    try:
        async with asyncio.timeout(tailscale.timeout_s):
            response = await get(tailscale.socket, f"ping?ip={address}&type={kind}", method="POST")
        return not msgspec.json.decode(response, type=prepared(_PingResult)).err
    except (OSError, http.HttpError, msgspec.MsgspecError, ValueError, RecursionError):
        return False


async def get(path: str, resource: str, *, first_line: bool = False, method: str = "GET") -> bytes:
    """Return the body of a LocalAPI resource. Raises OSError and HttpError. The caller sets the timeout."""
    reader, writer = await asyncio.open_unix_connection(path)
    with http.aborting(writer):
        target = f"/localapi/v0/{resource}"
        response = await http.get(reader, writer, "local-tailscaled.sock", target, method=method)
        if response.status != 200:
            raise http.HttpError(f"returned {response.status}, expected 200")
        return await http.read_body(response, MAX_RESPONSE_BYTES, first_line=first_line)


def parse_status(
    status_json: bytes,
    peers: Mapping[str, Sequence[Address]],
    other_networks: Sequence[Network],
    wall: float,
    blocked: Sequence[Network] = (),
    on_devices: DevicesCallback | None = None,
) -> tuple[Tailscale, dict[str, TailscaleConnection], dict[str, int]]:
    """Return Tailscale's state, how Tailscale reaches each peer, and the bytes exchanged with each peer.

    `wall` is the current Unix time, which is needed to convert tailscaled's dates into durations.

    `blocked` lists the networks into which vagus does not let Tailscale send. Tailscale may still list a peer's
    endpoint in one of these networks. Such an endpoint cannot work, so the peer does not count as directly connected.

    `on_devices` receives the tailnet's devices, but only if Tailscale is running and logged in.

    If `status_json` is malformed, the returned state has `error` set. No exception is raised.
    """
    try:
        status = _decoder.decode(status_json)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        return _error_result(f"cannot parse tailscaled's status: {error}")
    state = Tailscale(
        backend_state=status.backend_state[:_MAX_TEXT],
        health=_health(status),
        key_expires_s=_key_seconds_left(status.self, wall) if status.self is not None else None,
        exit_node=status.exit_node_status is not None,
        offline=status.backend_state == "Running" and status.self is not None and not status.self.online,
    )
    if on_devices is not None and status.backend_state == "Running" and status.self and status.self.tailscale_ips:
        named = status.current_tailnet is not None and status.current_tailnet.has_magic_dns
        others = (_device(peer, wall, named=named) for peer in (status.peer or {}).values() if peer.id)
        on_devices((_device(status.self, wall, is_self=True, has_interface=status.has_interface), *others))
    connections: dict[str, TailscaleConnection] = {}
    carried: dict[str, int] = {}
    # A backend that is not running still lists its peers, but with stale data.
    if status.backend_state == "Running" and status.peer:
        routes, lans = _PeerRoutes(status.peer.values()), _lans(status.self or _PeerStatus())
        for name, addresses in peers.items():
            carrier = next((peer for address in addresses if (peer := routes.peer_for(address)) is not None), None)
            if carrier is not None:
                if (endpoint := _endpoint_address(carrier.cur_addr)) and any(
                    endpoint in network for network in blocked
                ):
                    carrier.cur_addr = ""
                connections[name] = replace(
                    _connection(carrier, other_networks, lans, wall), subnets=routes.subnets(carrier)
                )
                carried[name] = carrier.rx_bytes + carrier.tx_bytes
    return state, connections, carried


def _device(
    peer: _PeerStatus, wall: float, *, is_self: bool = False, named: bool = False, has_interface: bool = False
) -> ListedDevice:
    addresses = tuple(peer.tailscale_ips or ())
    # This node's own routes are left out, because it may be the subnet router for a peer that has no Tailscale.
    allowed = () if is_self else dict.fromkeys((*(peer.allowed_ips or ()), *(peer.primary_routes or ())))
    name = peer.host_name[:_MAX_NAME].lower()
    return ListedDevice(
        id=peer.id[:_MAX_NAME],
        name=name if name.isprintable() else "".join(filter(str.isprintable, name)),
        os=peer.os[:_MAX_NAME].lower(),
        addresses=addresses,
        routes=tuple(route for route in allowed if route.partition("/")[0] not in addresses),
        online=peer.online,
        expired=peer.expired,
        key_expiry=_parse_timestamp(peer.key_expiry or ""),
        is_due=(left_s := _key_seconds_left(peer, wall)) is not None and left_s <= _DUE_S,
        is_self=is_self,
        own_routes=tuple(peer.allowed_ips or ()) if is_self else (),
        dns_name=peer.dns_name[:_MAX_TEXT].rstrip(".").lower() if named else "",
        has_interface=has_interface,
    )


def _health(status: _LocalApiStatus) -> tuple[str, ...]:
    return tuple(text[:_MAX_TEXT] for text in (status.health or [])[:_MAX_HEALTH])


def _error_result(error: str) -> tuple[Tailscale, dict[str, TailscaleConnection], dict[str, int]]:
    return Tailscale(backend_state="", error=error[:_MAX_TEXT]), {}, {}


def _key_seconds_left(peer: _PeerStatus, wall: float) -> float | None:
    """Return the seconds until the node's key expires, or None if it never expires."""
    expiry = _parse_timestamp(peer.key_expiry or "")
    return None if expiry is None else expiry - wall


def _networks(texts: Iterable[str] | None) -> tuple[Network, ...]:
    return tuple(ip_network(text, strict=False) for text in texts or ())


def _lans(own_status: _PeerStatus) -> list[Network]:
    """Return the networks that count as LAN: the private ranges and this node's own IPv6 subnets.

    The IPv6 subnets are included because a peer on the same LAN may use its global IPv6 address.
    """
    addresses = filter(None, map(_endpoint_address, own_status.addrs or ()))
    return [
        *_PRIVATE,
        *(ip_network((address.packed, 64), strict=False) for address in addresses if address.version == 6),
    ]


def _connection(
    peer: _PeerStatus, other_networks: Sequence[Network], lans: Sequence[Network], wall: float
) -> TailscaleConnection:
    if peer.cur_addr:
        endpoint = _endpoint_address(peer.cur_addr)
        if endpoint is not None and any(endpoint in network for network in other_networks):
            return TailscaleConnection(Relay.RIDING_BACKUP)
        if endpoint is not None and any(endpoint in network for network in lans):
            return TailscaleConnection(Relay.DIRECT, Transport.LAN)
        return TailscaleConnection(Relay.DIRECT, Transport.DIRECT, public_address=endpoint)
    if peer.peer_relay:
        address = _endpoint_address(peer.peer_relay.partition(":vni:")[0])
        return TailscaleConnection(
            Relay.PEER_RELAY, Transport.RELAYED, f"peer relay {address or ''}"[:_MAX_TEXT].strip()
        )
    # `Active` only means that we are sending. A recent handshake shows that the peer answered.
    handshake = _parse_timestamp(peer.last_handshake)
    answered = handshake is not None and wall - handshake < SESSION_S
    if peer.active and answered:
        return TailscaleConnection(Relay.DERP, Transport.RELAYED, f"DERP {peer.relay[:_MAX_REGION]}".strip())
    return TailscaleConnection(Relay.IDLE)


class _PeerRoutes:
    """Finds the Tailscale peer to which Tailscale routes an address.

    Routes to a single address are compared as text. A tailnet can have thousands of them, and parsing them all would
    take too long.
    """

    def __init__(self, peers: Iterable[_PeerStatus]) -> None:
        self._hosts: dict[str, _PeerStatus] = {}
        self._networks: list[tuple[Network, _PeerStatus]] = []
        for peer in peers:
            for text in (*(peer.primary_routes or ()), *(peer.allowed_ips or ()), *(peer.tailscale_ips or ())):
                address, _, length = text.partition("/")
                if length in ("", "128" if ":" in text else "32"):
                    self._hosts.setdefault(address, peer)
                elif length != "0":
                    # Skip /0 routes: they mark an exit node and do not identify the owner of an address.
                    with suppress(ValueError):
                        self._networks.append((ip_network(text, strict=False), peer))
        self._networks.sort(key=lambda route: -route[0].prefixlen)

    def subnets(self, peer: _PeerStatus) -> tuple[Network, ...]:
        return tuple(network for network, owner in self._networks if owner is peer)

    def peer_for(self, address: Address) -> _PeerStatus | None:
        host = self._hosts.get(str(address))
        return host or next((peer for network, peer in self._networks if address in network), None)


def _endpoint_address(endpoint: str) -> Address | None:
    """Return the address of an endpoint such as "192.0.2.1:41641" or "[2001:db8::1]:41641", or None if invalid."""
    try:
        return ip_address(endpoint.rpartition(":")[0].strip("[]"))
    except ValueError:
        return None


def _parse_timestamp(date: str) -> float | None:
    """Convert an RFC 3339 date to Unix time. Return None if it is invalid or is Go's zero time."""
    try:
        when = datetime.fromisoformat(date)
    except ValueError:
        return None
    return when.timestamp() if when.tzinfo is not None and when.year > 1 else None

"""Reads this node's access rules from tailscaled. They are part of its *network map*, for which there are two sources:

- Up to Tailscale 1.102, any user gets the map in the first message of the LocalAPI's event stream.
- Later versions give the map only to root. The systemd unit vagus-netmap.socket then runs `tailscale debug netmap` for
  the agent, which gets no other privilege that way. The unit also shows when that map is outdated.

The LocalAPI's `debug-packet-filter-rules` is not used, because it can return outdated rules.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from ipaddress import ip_network
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct

from vagus_agent.collectors import http
from vagus_agent.config import TailscaleConfig
from vagus_agent.overlay import localapi
from vagus_agent.overlay.helper_watch import HelperWatch
from vagus_agent.overlay.policy import EVERYWHERE, AccessRule, DeviceIdentity, TailnetDevice, TailnetPolicy, parse_rule
from vagus_protocol.json_text import from_json
from vagus_runtime import threads

ROOT_SOCKET: Final = "/run/vagus-netmap.sock"
# The mask asks for the network map, without private keys.
_EVENT_STREAM: Final = "watch-ipn-bus?mask=24"
# Seconds to wait for the map. It can be large.
_MAP_TIMEOUT_S: Final = 10.0
# The same for `ROOT_SOCKET`, where a Pi Zero must first start three programs.
_HELPER_TIMEOUT_S: Final = 30.0


class PolicyReading(NamedTuple):
    """What tailscaled says about access. All fields are empty if it does not answer."""

    # None unless tailscaled is running and logged in.
    policy: TailnetPolicy | None = None
    # This is a local preference, so tailscaled knows it even without a policy.
    shields_up: bool = False
    # Why a running, logged-in tailscaled gave no policy.
    error: str = ""
    # The devices that are not quarantined.
    identities: tuple[DeviceIdentity, ...] = ()


class _Hostinfo(Struct, rename="pascal"):
    hostname: str = ""


class _Node(Struct, rename="pascal"):
    addresses: list[str] | None = None
    allowed_ips: list[str] | None = msgspec.field(name="AllowedIPs", default=None)
    cap_map: dict[str, msgspec.Raw] | None = None
    is_jailed: bool = False
    stable_id: str = msgspec.field(name="StableID", default="")
    hostinfo: _Hostinfo | None = None
    endpoints: list[str] | None = None


class _NetworkMap(Struct, rename="pascal"):
    """The fields that we use from NetworkMap in Tailscale's package netmap. Go encodes an empty list as null.

    The first three fields are required. If Tailscale renamed one, the map would otherwise seem to allow nothing.
    """

    self_node: _Node
    peers: list[_Node] | None
    packet_filter_rules: list[msgspec.Raw] | None
    # True if tailscaled has loaded the map from its own disk cache. The agent's saved rules may then be newer.
    cached: bool = False


class _BusMessage(Struct, rename="pascal"):
    net_map: _NetworkMap | None = None


class _BackendStatus(Struct, rename="pascal"):
    backend_state: str


class _AccessPrefs(Struct, rename="pascal"):
    advertise_routes: list[str] | None = None
    shields_up: bool = False


class _NoSource(Exception):
    """Neither source gave a network map."""


class PolicyReader:
    """Repeats the last reading while the root helper shows that its map is current, and calls `on_outdated` after."""

    def __init__(self, on_outdated: Callable[[], None], root_socket: str = ROOT_SOCKET) -> None:
        self._root_socket = root_socket
        self._watch = HelperWatch(on_outdated)
        self._reading = PolicyReading()

    async def read(self, tailscale: TailscaleConfig) -> PolicyReading:
        """Return this node's access rules. This method never raises."""
        with suppress(OSError, http.HttpError, msgspec.MsgspecError, ValueError):
            if await self._is_unchanged(tailscale):
                return self._reading
        self.forget()
        self._reading = await read_policy(tailscale, self._root_socket, self._watch)
        if self._reading.policy is None:
            self.forget()
        return self._reading

    async def _is_unchanged(self, tailscale: TailscaleConfig) -> bool:
        """Return whether the last reading still applies. This takes fewer requests than a new one."""
        if (policy := self._reading.policy) is None:
            return False
        # The preferences are local, so the helper does not see them change.
        prefs = await _read_prefs(tailscale)
        if self._watch.is_current:
            return (prefs.shields_up, _own_routes(prefs)) == (policy.shields_up, policy.routes)
        if (network_map := await _read_stream(tailscale)) is None or network_map.cached:
            return False
        return await threads.run("access", partial(_to_reading, network_map, prefs)) == self._reading

    def forget(self) -> None:
        """End the helper, so that the next reading gets a new map."""
        self._watch.stop()


async def read_policy(
    tailscale: TailscaleConfig, root_socket: str = ROOT_SOCKET, watch: HelperWatch | None = None
) -> PolicyReading:
    """Ask tailscaled for this node's access rules, and let `watch` follow the root helper. Never raises."""
    try:
        if not await _is_running(tailscale):
            return PolicyReading(shields_up=(await _read_prefs(tailscale)).shields_up)
        reading = await _read_while_running(tailscale, root_socket, watch)
        # Ask again, because a node that has just been logged out can have an empty map, or none.
        return reading if await _is_running(tailscale) else PolicyReading(shields_up=reading.shields_up)
    except (OSError, http.HttpError, msgspec.MsgspecError):
        return PolicyReading()


async def _read_while_running(tailscale: TailscaleConfig, root_socket: str, watch: HelperWatch | None) -> PolicyReading:
    reading = PolicyReading()
    try:
        prefs = await _read_prefs(tailscale)
        reading = PolicyReading(shields_up=prefs.shields_up)
        if (network_map := await _read_map(tailscale, root_socket, watch)).cached:
            return reading
        # A large tailnet has thousands of addresses, and parsing them must not delay the probes.
        return await threads.run("access", partial(_to_reading, network_map, prefs))
    except _NoSource as error:
        return reading._replace(error=str(error))
    except http.HttpError as error:
        return reading._replace(error=f"{tailscale.socket} {error}")
    except (msgspec.MsgspecError, ValueError) as error:
        return reading._replace(error=f"cannot parse tailscaled's answer: {error}")


async def _get(tailscale: TailscaleConfig, resource: str) -> bytes:
    async with asyncio.timeout(tailscale.timeout_s):
        return await localapi.get(tailscale.socket, resource)


async def _read_prefs(tailscale: TailscaleConfig) -> _AccessPrefs:
    return from_json(await _get(tailscale, "prefs"), _AccessPrefs)


async def _is_running(tailscale: TailscaleConfig) -> bool:
    return from_json(await _get(tailscale, "status?peers=false"), _BackendStatus).backend_state == "Running"


async def _read_stream(tailscale: TailscaleConfig) -> _NetworkMap | None:
    with suppress(OSError, http.HttpError, msgspec.MsgspecError):
        async with asyncio.timeout(_MAP_TIMEOUT_S):
            events = await localapi.get(tailscale.socket, _EVENT_STREAM, first_line=True)
        return from_json(events.partition(b"\n")[0], _BusMessage).net_map
    return None


async def _read_map(tailscale: TailscaleConfig, root_socket: str, watch: HelperWatch | None) -> _NetworkMap:
    if (network_map := await _read_stream(tailscale)) is not None:
        return network_map
    try:
        async with asyncio.timeout(_HELPER_TIMEOUT_S):
            reader, writer = await asyncio.open_unix_connection(root_socket)
            with http.aborting(writer):
                output = await http.read_body(reader, localapi.MAX_RESPONSE_BYTES)
                if watch is not None:
                    watch.start(writer.get_extra_info("socket").dup())
        return from_json(output, _NetworkMap)
    except TimeoutError:
        cause = f"did not answer in {_HELPER_TIMEOUT_S:g} s"
    except OSError as error:
        cause = f"cannot be opened ({error.strerror or error})"
    except http.HttpError as error:
        cause = str(error)
    except msgspec.MsgspecError as error:
        cause = f"sent no usable network map ({error})"
    raise _NoSource(f"tailscaled does not give its rules to the agent's user, and {root_socket} {cause}")


def _to_reading(network_map: _NetworkMap, prefs: _AccessPrefs) -> PolicyReading:
    identities = tuple(
        DeviceIdentity(
            peer.stable_id,
            peer.hostinfo.hostname.lower() if peer.hostinfo is not None else "",
            tuple(peer.addresses or ()),
            tuple(endpoint.rpartition(":")[0].strip("[]") for endpoint in peer.endpoints or ()),
        )
        for peer in network_map.peers or ()
        if peer.stable_id and not peer.is_jailed
    )
    return PolicyReading(_to_policy(network_map, prefs), prefs.shields_up, identities=identities)


@lru_cache(maxsize=1)
def _parse_rules(
    rules: tuple[bytes, ...], holders: tuple[tuple[str, tuple[str, ...]], ...]
) -> tuple[AccessRule | None, ...]:
    """Parse the rules' JSON. They rarely change, so the last result is cached."""
    return tuple(parse_rule(from_json(rule, object), dict(holders)) for rule in rules)


def _to_policy(network_map: _NetworkMap, prefs: _AccessPrefs) -> TailnetPolicy:
    holders: defaultdict[str, tuple[str, ...]] = defaultdict(tuple)
    for peer in network_map.peers or ():
        for capability in peer.cap_map or ():
            holders[capability] += tuple(peer.addresses or ())
    rules = _parse_rules(tuple(map(bytes, network_map.packet_filter_rules or ())), tuple(holders.items()))
    return TailnetPolicy(
        rules=tuple(rule for rule in rules if rule is not None and rule.sources and rule.targets),
        addresses=tuple(str(ip_network(text).network_address) for text in network_map.self_node.addresses or ()),
        routes=_own_routes(prefs),
        devices=tuple(map(_to_device, network_map.peers or ())),
        shields_up=prefs.shields_up,
        unknown_rules=sum(rule is None for rule in rules),
    )


def _own_routes(prefs: _AccessPrefs) -> tuple[str, ...]:
    # vagus never moves an exit node's traffic, so the backup does not need to admit it.
    return tuple(str(ip_network(text)) for text in prefs.advertise_routes or () if text not in EVERYWHERE)


def _to_device(node: _Node) -> TailnetDevice:
    own = node.addresses or []
    routes = tuple(text for text in node.allowed_ips or () if text not in own and text not in EVERYWHERE)
    return TailnetDevice(tuple(text.partition("/")[0] for text in own), routes, node.is_jailed)

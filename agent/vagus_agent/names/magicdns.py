"""Asks this node's tailscaled for the fleet's MagicDNS names."""

from __future__ import annotations

import socket
from collections.abc import Collection, Mapping
from contextlib import closing
from enum import Enum, auto
from http.client import HTTPConnection, HTTPException
from typing import Final

import msgspec
from msgspec import Struct

from vagus_agent.config import TailscaleConfig
from vagus_agent.names import hosts
from vagus_protocol.json_text import from_json

_MAX_RESPONSE_BYTES: Final = 8 << 20


class MagicDnsState(Enum):
    WORKING = auto()
    # tailscaled does not answer, or has no contact with its coordination server.
    UNKNOWN = auto()
    # tailscaled answers, but does not know the peers' names: it is down, is logged out or has forgotten its peers.
    WITHOUT_NAMES = auto()


class _NamedDevice(Struct, rename="pascal"):
    dns_name: str = msgspec.field(name="DNSName", default="")
    addresses: list[str] | None = msgspec.field(name="TailscaleIPs", default=None)
    online: bool = False

    @property
    def name(self) -> str:
        return self.dns_name.rstrip(".").lower()

    @property
    def address(self) -> str:
        """MagicDNS answers with the IPv4 address alone, if the device has one."""
        return min(self.addresses or [""], key=lambda each: ":" in each)


class _TailnetDns(Struct):
    suffix: str = msgspec.field(name="MagicDNSSuffix", default="")
    enabled: bool = msgspec.field(name="MagicDNSEnabled", default=False)


class _NamesStatus(Struct, rename="pascal"):
    backend_state: str
    current_tailnet: _TailnetDns | None = None
    self: _NamedDevice | None = None
    peer: dict[str, _NamedDevice] | None = None


class _DnsPrefs(Struct):
    accepts_dns: bool = msgspec.field(name="CorpDNS", default=False)


def read_names(
    config: TailscaleConfig, known: Mapping[str, str], routed: Collection[str]
) -> tuple[dict[str, str], MagicDnsState]:
    """Return the fleet's full names with their addresses. The `known` names stay while tailscaled cannot confirm them.

    `routed` holds the addresses that vagus routes, which select the devices that belong to the fleet.
    """
    try:
        status = from_json(_get(config, "status"), _NamesStatus)
        if status.backend_state != "Running":
            return dict(known), MagicDnsState.WITHOUT_NAMES
        accepts_dns = from_json(_get(config, "prefs"), _DnsPrefs).accepts_dns
    except (OSError, HTTPException, msgspec.MsgspecError):
        return dict(known), MagicDnsState.UNKNOWN
    if not accepts_dns:
        return {}, MagicDnsState.WORKING
    if status.self is None or not status.self.online:
        return dict(known), MagicDnsState.UNKNOWN
    if status.current_tailnet is None or not status.current_tailnet.enabled:
        return {}, MagicDnsState.WORKING
    # There are no routes until the agent has started, so keep to the same nodes until then.
    fleet = set(routed or known.values()) - {status.self.address}
    suffix, others = status.current_tailnet.suffix.lower(), (status.peer or {}).values()
    peers = [device for device in others if device.address in fleet]
    names = {each.name: each.address for each in (status.self, *peers) if hosts.is_valid(each.name, each.address)}
    lost = {}
    # A single missing peer has left the tailnet. If all are missing, the fault is in this node's tailscaled.
    if not peers:
        reused = {device.name for device in others}
        lost = {name: address for name, address in known.items() if address in fleet and name not in reused}
    names = {name: address for name, address in (lost | names).items() if name.partition(".")[2] == suffix}
    return names, MagicDnsState.WITHOUT_NAMES if lost else MagicDnsState.WORKING


def _get(config: TailscaleConfig, resource: str) -> bytes:
    with closing(HTTPConnection("local-tailscaled.sock")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(config.timeout_s)
        connection.sock.connect(config.socket)
        connection.request("GET", f"/localapi/v0/{resource}")
        with connection.getresponse() as response:
            if response.status != 200:
                raise HTTPException("tailscaled refused the request")
            return response.read(_MAX_RESPONSE_BYTES)

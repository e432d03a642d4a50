"""Reads flannel's files and devices, and binds its vxlan device to another interface.

All calls block briefly and may raise OSError.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final, NamedTuple

from vagus_agent.base.kernel import interfaces, netlink, wireguard
from vagus_agent.base.kernel.host import interface_addresses
from vagus_agent.base.kernel.netlink import ACK, DUMP, attribute, attributes, nested
from vagus_agent.config import Address, Network
from vagus_agent.links.pods import masquerading, pods
from vagus_agent.links.pods.pods import FlannelDevice, FlannelNetwork

# Constants from linux/rtnetlink.h, if_link.h and neighbour.h.
_NEW_LINK, _GET_LINK, _GET_NEIGHBOUR = 16, 18, 30
_NAME, _LINK_INFO, _ALIAS, _KIND, _DATA = 3, 18, 20, 1, 2
_VXLAN_LINK, _VXLAN_LOCAL, _VXLAN_LOCAL6 = 3, 4, 17
_DESTINATION, _MAC = 1, 2
_AF_BRIDGE: Final = 7
_LINK_HEAD: Final = struct.Struct("=4xi8x")
_NEIGHBOUR_HEAD: Final = struct.Struct("=B3xi4x")
_U32: Final = struct.Struct("=I")
# When vagus binds a device to lo, it sets the device's alias to this prefix plus the name of the original interface.
# vagus can then undo the change without a state file.
_REBOUND_ALIAS_PREFIX: Final = "vagus moved it from "
_DEVICE_PREFIX: Final = "flannel"
_MAX_FILE_BYTES: Final = 4096


class _Vxlan(NamedTuple):
    ifindex: int
    lower: int
    local: Address | None
    alias: str


def read_networks(directory: str) -> tuple[FlannelNetwork, ...]:
    """Return the pod networks from all of flannel's subnet files in `directory`."""
    networks: dict[Network, FlannelNetwork] = {}
    for file in sorted(Path(directory).glob("*.env")) if directory else ():
        if file.is_file():
            with suppress(FileNotFoundError), file.open(errors="replace") as text:
                networks |= {pod_network.network: pod_network for pod_network in pods.parse(text.read(_MAX_FILE_BYTES))}
    for network, pod_network in networks.items():
        if network.version == 6 and pod_network.masquerades:
            networks[network] = replace(pod_network, masquerades=masquerading.masquerades_ipv6(network, networks))
    device_by_address = {own.ip: name for name, own in interface_addresses(())} if networks else {}
    return tuple(_with_device(pod_network, device_by_address) for pod_network in networks.values())


def _with_device(network: FlannelNetwork, device_by_address: dict[Address, str]) -> FlannelNetwork:
    """Return `network` with its flannel device and this node's address filled in.

    flannel's device has the subnet's first address, and the pods' bridge has the second.
    """
    first, second = network.subnet[0], network.subnet[1]
    if (name := device_by_address.get(first, "")).startswith(_DEVICE_PREFIX):
        if (vxlan := _read_vxlan(name)) is not None:
            lower = socket.if_indextoname(vxlan.lower) if vxlan.lower else ""
            device = FlannelDevice(name, "vxlan", dict(_vxlan_remotes(vxlan, network.subnet)), vxlan.local, lower)
            return replace(network, device=device, address=first)
        if (tunnel := wireguard.read(name)) is not None:
            remotes = {
                peer.endpoint.address: subnet
                for peer in tunnel.peers.values()
                for subnet in peer.allowed
                if peer.endpoint is not None and pods.is_subnet_of(subnet, network.network)
            }
            return replace(network, device=FlannelDevice(name, "wireguard", remotes), address=first)
    return replace(network, address=second if second in device_by_address else None)


def _read_vxlan(name: str) -> _Vxlan | None:
    if interfaces.read_link(name) is None:
        return None
    [reply] = _request(_GET_LINK, ACK, _LINK_HEAD.pack(0), attribute(_NAME, name))
    link = dict(attributes(reply[_LINK_HEAD.size :]))
    info = dict(attributes(link.get(_LINK_INFO, b"")))
    if info.get(_KIND) != b"vxlan\0":
        return None
    data = dict(attributes(info[_DATA]))
    local = data.get(_VXLAN_LOCAL) or data.get(_VXLAN_LOCAL6)
    return _Vxlan(
        ifindex=_LINK_HEAD.unpack_from(reply)[0],
        lower=_U32.unpack(data.get(_VXLAN_LINK, bytes(4)))[0],
        local=ip_address(local) if local else None,
        alias=link.get(_ALIAS, b"").rstrip(b"\0").decode(errors="replace"),
    )


def _vxlan_remotes(vxlan: _Vxlan, own: Network) -> Iterator[tuple[Address, Network]]:
    """Yield the address and pod subnet of each remote node on a vxlan device.

    flannel creates two kernel entries for each remote node. A neighbour entry maps the subnet's first address to a MAC
    address. A forwarding entry maps the same MAC address to the node's address.
    """

    def by_mac(family: int) -> Iterator[tuple[bytes, Address]]:
        for reply in _request(_GET_NEIGHBOUR, DUMP, _NEIGHBOUR_HEAD.pack(family, 0)):
            if _NEIGHBOUR_HEAD.unpack_from(reply)[1] == vxlan.ifindex:
                entry = dict(attributes(reply[_NEIGHBOUR_HEAD.size :]))
                if _MAC in entry and _DESTINATION in entry:
                    yield entry[_MAC], ip_address(entry[_DESTINATION])

    nodes = dict(by_mac(_AF_BRIDGE))
    for mac, address in by_mac(socket.AF_INET if own.version == 4 else socket.AF_INET6):
        if mac in nodes:
            yield nodes[mac], ip_network((address, own.prefixlen), strict=False)


def rebound_devices() -> frozenset[str]:
    """Return the names of the flannel devices that vagus has bound to lo."""
    devices = ((name, _read_vxlan(name)) for _, name in socket.if_nameindex() if name.startswith(_DEVICE_PREFIX))
    return frozenset(name for name, vxlan in devices if vxlan and vxlan.alias.startswith(_REBOUND_ALIAS_PREFIX))


def rebind(name: str) -> None:
    """Bind the vxlan device `name` to lo. The device keeps its MTU, routes and forwarding entries."""
    if (vxlan := _read_vxlan(name)) is not None and vxlan.lower != interfaces.LOOPBACK:
        _bind(vxlan, interfaces.LOOPBACK, _REBOUND_ALIAS_PREFIX + socket.if_indextoname(vxlan.lower))


def restore_binding(name: str) -> None:
    """Bind the vxlan device `name` back to its original interface.

    If the original interface no longer exists, the device stays bound to lo. flannel replaces the device when flannel
    next starts.
    """
    if (vxlan := _read_vxlan(name)) is not None:
        original = interfaces.read_link(vxlan.alias.removeprefix(_REBOUND_ALIAS_PREFIX))
        _bind(vxlan, original.ifindex if original else vxlan.lower, "")


def _bind(vxlan: _Vxlan, lower: int, alias: str) -> None:
    info = nested(_LINK_INFO, attribute(_KIND, "vxlan"), nested(_DATA, attribute(_VXLAN_LINK, _U32.pack(lower))))
    _request(_NEW_LINK, ACK, _LINK_HEAD.pack(vxlan.ifindex), info, attribute(_ALIAS, alias.encode()))


def _request(command: int, flags: int, *parts: bytes) -> list[bytes]:
    return netlink.request(netlink.ROUTE, netlink.message(command, flags, *parts))

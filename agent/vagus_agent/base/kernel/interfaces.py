"""Manages interfaces, addresses and keep-out rules.

A keep-out rule is a routing rule that stops Tailscale from sending its own packets into a given network. Every function
here blocks briefly and may raise OSError.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Callable
from ipaddress import IPv4Interface, IPv6Interface, ip_address, ip_interface, ip_network
from typing import Final, NamedTuple

from vagus_agent.base.kernel import netlink, route_socket, rules
from vagus_agent.base.kernel.entries import KEEP_OUT_PRIORITY, Rule
from vagus_agent.base.kernel.netlink import ACK, CREATE, DUMP, EXCLUSIVE, REPLACE, attribute, attributes, nested
from vagus_agent.config import Network

InterfaceAddress = IPv4Interface | IPv6Interface
LOOPBACK: Final = 1

# Constants from linux/rtnetlink.h, if_link.h and if_addr.h.
_NEW_LINK, _DELETE_LINK, _GET_LINK = 16, 17, 18
_NEW_ADDRESS, _DELETE_ADDRESS, _GET_ADDRESS = 20, 21, 22
_NAME, _MTU, _LINK_INFO, _GSO_MAX_SEGS, _KIND, _UP = 3, 4, 18, 40, 1, 1
_ADDRESS, _LOCAL, _NO_DAD, _POINT_TO_POINT = 1, 2, 2, 0x10
_LINK_HEAD: Final = struct.Struct("=4xiII")
_ADDRESS_HEAD: Final = struct.Struct("=BBBxI")
_U32: Final = struct.Struct("=I")
_TAILSCALE_MARK, _TAILSCALE_MASK = 0x80000, 0xFF0000


class InterfaceRepair(NamedTuple):
    description: str
    apply: Callable[[], None]


class NetworkLink(NamedTuple):
    ifindex: int
    up: bool
    mtu: int
    is_tunnel: bool
    kind: bytes


def read_link(name: str) -> NetworkLink | None:
    try:
        [reply] = _request(_GET_LINK, ACK, _LINK_HEAD.pack(0, 0, 0), attribute(_NAME, name))
    except OSError as error:
        if error.errno == errno.ENODEV:
            return None
        raise
    index, flags, _ = _LINK_HEAD.unpack_from(reply)
    fields = dict(attributes(reply[_LINK_HEAD.size :]))
    (mtu,) = _U32.unpack(fields[_MTU])
    kind = dict(attributes(fields.get(_LINK_INFO, b""))).get(_KIND, b"").rstrip(b"\0")
    return NetworkLink(index, bool(flags & _UP), mtu, bool(flags & _POINT_TO_POINT), kind)


def add_link(name: str, kind: str) -> None:
    info = nested(_LINK_INFO, attribute(_KIND, kind))
    _request(_NEW_LINK, ACK | CREATE | EXCLUSIVE, _LINK_HEAD.pack(0, 0, 0), attribute(_NAME, name), info)


def remove_link(index: int) -> None:
    _request(_DELETE_LINK, ACK, _LINK_HEAD.pack(index, 0, 0))


def bring_up(index: int) -> None:
    _request(_NEW_LINK, ACK, _LINK_HEAD.pack(index, _UP, _UP))


def set_mtu(index: int, mtu: int) -> None:
    _request(_NEW_LINK, ACK, _LINK_HEAD.pack(index, 0, 0), attribute(_MTU, _U32.pack(mtu)))


def disable_batches(index: int) -> None:
    """Make the kernel pass packets to the interface one by one, without segmentation offload."""
    _request(_NEW_LINK, ACK, _LINK_HEAD.pack(index, 0, 0), attribute(_GSO_MAX_SEGS, _U32.pack(1)))


def addresses(index: int) -> list[InterfaceAddress]:
    found = []
    for reply in _request(_GET_ADDRESS, DUMP, bytes(_ADDRESS_HEAD.size)):
        family, length, _, owner = _ADDRESS_HEAD.unpack_from(reply)
        if owner == index and family in netlink.FAMILIES.values():
            fields = dict(attributes(reply[_ADDRESS_HEAD.size :]))
            found.append(ip_interface(f"{ip_address(fields.get(_LOCAL) or fields[_ADDRESS])}/{length}"))
    return found


def add_address(index: int, address: InterfaceAddress) -> None:
    _change_address(_NEW_ADDRESS, CREATE | REPLACE, index, address)


def remove_address(index: int, address: InterfaceAddress) -> None:
    _change_address(_DELETE_ADDRESS, 0, index, address)


def _change_address(command: int, flags: int, index: int, address: InterfaceAddress) -> None:
    head = _ADDRESS_HEAD.pack(
        netlink.FAMILIES[address.version], address.network.prefixlen, _NO_DAD if address.version == 6 else 0, index
    )
    _request(command, ACK | flags, head, attribute(_LOCAL, address.packed), attribute(_ADDRESS, address.packed))


def has_keep_out(network: Network, protocol: int = 0) -> bool:
    """Return whether the rule that keeps Tailscale's own packets out of `network` is installed."""
    return bool(_find_keep_outs(network, protocol))


def keep_outs(protocol: int) -> frozenset[Network]:
    """Return the networks that routing rules with this `protocol` number keep Tailscale's own packets out of."""
    return frozenset(network for network, rule in _installed_keep_outs() if rule.protocol == protocol)


def add_keep_out(network: Network, protocol: int = 0) -> None:
    # A `protocol` is passed only for the rules that keep Tailscale out of pod networks. These rules block only UDP,
    # because tailscaled may need TCP connections to a pod. Examples are `tailscale serve` and a headscale server in
    # the cluster.
    rule = Rule(
        network.version,
        KEEP_OUT_PRIORITY,
        table=0,
        mark=_TAILSCALE_MARK,
        mask=_TAILSCALE_MASK,
        protocol=protocol,
        action="prohibit",
        destination=str(network),
        ip_protocol=socket.IPPROTO_UDP if protocol else 0,
    )
    with route_socket.open_socket() as kernel:
        rules.add(kernel, rule)


def remove_keep_out(network: Network, protocol: int = 0) -> None:
    with route_socket.open_socket() as kernel:
        for rule in _find_keep_outs(network, protocol):
            rules.delete(kernel, rule)


def _find_keep_outs(network: Network, protocol: int) -> list[Rule]:
    """Return the keep-out rules for `network`. A `protocol` of 0 matches the rules of every program."""
    return [rule for target, rule in _installed_keep_outs() if target == network and protocol in (0, rule.protocol)]


def _installed_keep_outs() -> list[tuple[Network, Rule]]:
    identity = KEEP_OUT_PRIORITY, "prohibit", _TAILSCALE_MARK, _TAILSCALE_MASK
    with route_socket.open_socket() as kernel:
        return [
            (ip_network(rule.destination, strict=False), rule)
            for rule in rules.show(kernel)
            if rule.destination and (rule.priority, rule.action, rule.mark, rule.mask) == identity
        ]


def _request(command: int, flags: int, *parts: bytes) -> list[bytes]:
    return netlink.request(netlink.ROUTE, netlink.message(command, flags, *parts))

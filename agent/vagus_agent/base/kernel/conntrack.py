"""Accesses the kernel's connection tracking over netlink. All calls block, so run them in a thread."""

from __future__ import annotations

import errno
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from math import inf
from typing import Final, NamedTuple

from vagus_agent.base.kernel import netlink
from vagus_agent.base.kernel.entries import NatEntry
from vagus_agent.base.kernel.netlink import ACK, CREATE, DUMP, EXCLUSIVE, attribute, attributes, nested
from vagus_agent.base.kernel.raw_packets import IpPacket


class ConntrackError(Exception):
    """A conntrack operation failed. The message gives the reason."""


# Constants from linux/netfilter/nfnetlink_conntrack.h, nf_conntrack_common.h and nf_conntrack_tcp.h.
_NEW, _GET, _DELETE, _GET_STATISTICS = 0x100, 0x101, 0x102, 0x105
_ORIGINAL, _REPLY, _STATUS, _PROTOCOL_INFO, _NAT_SOURCE, _TIMEOUT, _MARK = 1, 2, 3, 4, 6, 7, 8
_ID, _NAT_DESTINATION, _ZONE, _STATUS_MASK = 12, 13, 18, 26
_TUPLE_ADDRESSES, _TUPLE_PROTOCOL = 1, 2
_PROTOCOL_NUMBER, _SOURCE_PORT, _DESTINATION_PORT = 1, 2, 3
_INFO_TCP, _TCP_STATE, _TCP_FLAGS_ORIGINAL, _TCP_FLAGS_REPLY = 1, 1, 4, 5
_NAT_PORTS, _NAT_MIN_PORT = 3, 1
# These attributes depend on the IP version.
_SOURCE_ADDRESS: Final = {4: 1, 6: 3}
_DESTINATION_ADDRESS: Final = {4: 2, 6: 4}
_NAT_MIN_ADDRESS: Final = {4: 1, 6: 4}
_SOURCE_NAT, _CONFIRMED_AND_ASSURED = 0x10, 0x0E
_ESTABLISHED: Final = b"\x03"
# Conntrack's TCP flags, followed by their mask. The flags permit SACK and turn off the checks of the TCP window. A
# recreated entry has not seen the handshake, so it does not know the window scale that those checks need.
_LIBERAL: Final = b"\x0a\x0a"
_REASONS: Final = {
    errno.EPERM: "not permitted: needs CAP_NET_ADMIN",
    # nfnetlink returns EINVAL if the conntrack subsystem is missing.
    **dict.fromkeys(
        (errno.EINVAL, errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT),
        "this kernel has no nf_conntrack_netlink",
    ),
}


class _End(NamedTuple):
    """One end of a connection. `port` is empty if the protocol has no ports."""

    address: bytes
    port: bytes


class TrackedConnection(NamedTuple):
    """A conntrack entry. `client` has connected to `service`. After NAT, `server` sees the client as `seen_as`."""

    version: int
    protocol: int
    client: _End
    service: _End
    server: _End
    seen_as: _End
    fields: dict[int, bytes]

    @property
    def addresses(self) -> NatEntry:
        return NatEntry(*(ip_address(end.address) for end in (self.client, self.seen_as, self.server)))

    @property
    def is_redirected(self) -> bool:
        """Whether the destination is translated (DNAT)."""
        return self.server != self.service

    @property
    def is_established_tcp(self) -> bool:
        tcp = dict(attributes(self.fields.get(_PROTOCOL_INFO, b""))).get(_INFO_TCP, b"")
        return dict(attributes(tcp)).get(_TCP_STATE) == _ESTABLISHED


def with_source_nat(version: int, max_bytes: float = inf) -> Iterator[TrackedConnection]:
    """Yield the connections whose source is translated, and stop after about `max_bytes` of data. Raises OSError."""
    wanted = (attribute(kind, _SOURCE_NAT.to_bytes(4)) for kind in (_STATUS, _STATUS_MASK))
    for reply in netlink.request(netlink.NETFILTER, _message(version, _GET, DUMP, *wanted), max_bytes=max_bytes):
        fields = dict(attributes(reply[4:]))
        # Kernels older than 5.15 ignore the filter and return all entries.
        if int.from_bytes(fields[_STATUS]) & _SOURCE_NAT:
            protocol, client, service = _parse_tuple(version, fields[_ORIGINAL])
            _, server, seen_as = _parse_tuple(version, fields[_REPLY])
            yield TrackedConnection(version, protocol, client, service, server, seen_as, fields)


def before_nat(packet: IpPacket) -> IpPacket:
    """Return an outgoing request with the addresses and ports that its program gave it. Its checksum is then wrong."""
    client, server = _End(packet.source, packet.segment[:2]), _End(packet.destination, packet.segment[2:4])
    key = _encode_tuple(packet.version, _REPLY, server, client, packet.protocol)
    # Without an entry, or without conntrack, nothing was translated.
    with suppress(OSError):
        [reply] = netlink.request(netlink.NETFILTER, _message(packet.version, _GET, ACK, key))
        _, client, server = _parse_tuple(packet.version, dict(attributes(reply[4:]))[_ORIGINAL])
    return IpPacket(client.address, server.address, packet.protocol, client.port + server.port + packet.segment[4:])


def recreate(connection: TrackedConnection) -> bool:
    """Replace an established TCP connection's entry with one that is not tied to an interface. Raises OSError.

    Return False if the connection has ended in the meantime.
    """
    version, fields = connection.version, connection.fields
    flags = attribute(_TCP_FLAGS_ORIGINAL, _LIBERAL) + attribute(_TCP_FLAGS_REPLY, _LIBERAL)
    successor = (
        _encode_tuple(version, _REPLY, connection.service, connection.client, socket.IPPROTO_TCP),
        _encode_nat(version, _NAT_SOURCE, connection.seen_as),
        _encode_nat(version, _NAT_DESTINATION, connection.server) if connection.is_redirected else b"",
        attribute(_STATUS, _CONFIRMED_AND_ASSURED.to_bytes(4)),
        *(attribute(kind, fields[kind]) for kind in (_TIMEOUT, _MARK) if kind in fields),
        nested(_PROTOCOL_INFO, nested(_INFO_TCP, attribute(_TCP_STATE, _ESTABLISHED), flags)),
    )
    create = _message(version, _NEW, CREATE | EXCLUSIVE | ACK, _key(connection), *successor)
    try:
        netlink.request(netlink.NETFILTER, _deletion(connection, flags=0), create)
    except (FileNotFoundError, FileExistsError):
        return False
    return True


def check() -> None:
    """Raise ConntrackError if conntrack entries cannot be deleted on this machine."""
    with _explaining_errors():
        netlink.request(netlink.NETFILTER, _message(4, _GET_STATISTICS, ACK))


def flush(peer_of: Callable[[NatEntry], str]) -> Counter[str]:
    """Delete selected conntrack entries of connections that use source NAT.

    `peer_of` is called for each such entry. It returns a peer's name to delete the entry, or "" to keep the entry.
    Return the number of deleted entries for each peer. Raises ConntrackError.
    """
    deleted: Counter[str] = Counter()
    with _explaining_errors():
        for connection in (connection for version in netlink.FAMILIES for connection in with_source_nat(version)):
            if peer := peer_of(connection.addresses):
                with suppress(FileNotFoundError):
                    netlink.request(netlink.NETFILTER, _deletion(connection, ACK))
                    deleted[peer] += 1
    return deleted


@contextmanager
def _explaining_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ConntrackError(_REASONS.get(error.errno or 0, str(error))) from error


def _deletion(connection: TrackedConnection, flags: int) -> bytes:
    # The ID protects a newer connection that has the same addresses and ports.
    return _message(connection.version, _DELETE, flags, _key(connection), attribute(_ID, connection.fields[_ID]))


def _key(connection: TrackedConnection) -> bytes:
    fields = connection.fields
    return nested(_ORIGINAL, fields[_ORIGINAL]) + (attribute(_ZONE, fields[_ZONE]) if _ZONE in fields else b"")


def _parse_tuple(version: int, data: bytes) -> tuple[int, _End, _End]:
    """Return the protocol, the source and the destination of one direction of a connection."""
    parts = dict(attributes(data))
    addresses, protocol = dict(attributes(parts[_TUPLE_ADDRESSES])), dict(attributes(parts[_TUPLE_PROTOCOL]))
    return (
        int.from_bytes(protocol[_PROTOCOL_NUMBER]),
        _End(addresses[_SOURCE_ADDRESS[version]], protocol.get(_SOURCE_PORT, b"")),
        _End(addresses[_DESTINATION_ADDRESS[version]], protocol.get(_DESTINATION_PORT, b"")),
    )


def _encode_tuple(version: int, kind: int, source: _End, destination: _End, protocol: int) -> bytes:
    addresses = (
        attribute(_SOURCE_ADDRESS[version], source.address),
        attribute(_DESTINATION_ADDRESS[version], destination.address),
    )
    ports = attribute(_SOURCE_PORT, source.port), attribute(_DESTINATION_PORT, destination.port)
    number = attribute(_PROTOCOL_NUMBER, bytes([protocol]))
    return nested(kind, nested(_TUPLE_ADDRESSES, *addresses), nested(_TUPLE_PROTOCOL, number, *ports))


def _encode_nat(version: int, kind: int, target: _End) -> bytes:
    ports = nested(_NAT_PORTS, attribute(_NAT_MIN_PORT, target.port))
    return nested(kind, attribute(_NAT_MIN_ADDRESS[version], target.address), ports)


def _message(version: int, command: int, flags: int, *parts: bytes) -> bytes:
    return netlink.message(command, flags, bytes([netlink.FAMILIES[version], 0, 0, 0]), *parts)

"""Lists the addresses that this machine has connections to, using sock_diag(7) like `ss` does.

Forwarded traffic, such as that of pods or a site's LAN, has no local socket and is not listed.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from vagus_agent.base.kernel import netlink, proc_sockets
from vagus_runtime.system_files import read, tcp_counters

# Constants from linux/sock_diag.h and linux/inet_diag.h.
_SOCK_DIAG_BY_FAMILY: Final = 20
# struct inet_diag_req_v2: family, protocol, extensions, states, and a socket ID that stays empty for a dump.
_REQUEST: Final = struct.Struct("=BBBxI48x")
# Socket state bits. A UDP socket counts as established once it is connected.
_ESTABLISHED, _SYN_SENT = 1 << 1, 1 << 2
# The states that count as a connection. SYN_RECV is left out, because peers test our ports with a single SYN, and such
# a test must not count as traffic.
_ACTIVE_STATES: Final = _ESTABLISHED | _SYN_SENT
# Offset of the remote address in inet_diag_msg. It follows four status bytes, two ports and the local address.
_REMOTE_OFFSET: Final = 24
# The idiag_timer value of a socket that is retransmitting. If another timer is running, the field idiag_retrans counts
# keepalives and window probes instead, which do not indicate loss.
_RETRANSMIT_TIMER: Final = 1
# Further fields of inet_diag_msg: both ports, and the socket's cookie (a unique ID) and user. The attributes follow.
_PORTS, _OWNER, _ATTRIBUTES_OFFSET = struct.Struct("!4xHH"), struct.Struct("=44x8s12xI"), 72
# The attribute INET_DIAG_INFO holds struct tcp_info. These fields are total_retrans, bytes_acked, bytes_received,
# segs_out and segs_in.
_INFO: Final = 2
_TCP_INFO: Final = struct.Struct("=100xI16xQQII")
_FAMILIES: Final[dict[int, int]] = {socket.AF_INET: 4, socket.AF_INET6: 16}
_MAPPED: Final = bytes(10) + b"\xff\xff"
# The older request for TCP sockets, with struct inet_diag_req. It lists both families in one pass over the kernel's
# table, and that pass is most of a query's cost.
_TCPDIAG_GETSOCK: Final = 18
_TCP_REQUEST: Final = struct.Struct("=52xI4x")
_TIME_WAIT: Final = 1 << 6
# The attribute INET_DIAG_REQ_BYTECODE holds a filter. Each operation has a code, and the bytes to skip if it is true
# and if it is false. A jump is always false. Reaching the filter's end accepts a socket, and passing it rejects one.
_FILTER, _JUMP, _REMOTE_MATCHES = 1, 1, 8
_OPERATION, _HOST_CONDITION, _ANY_PORT = struct.Struct("=BBH"), struct.Struct("=BB2xi"), -1
# An address takes up to 32 bytes, and an attribute holds 64 kB.
_MAX_FILTERED: Final = 2000
# The fields of inet_diag_msg that describe a connection: its state, and its ports and addresses.
_STATE_OFFSET, _ENDS = 1, slice(4, 40)
# These errors mean that the kernel lacks the protocol's sock_diag module, or lacks sock_diag altogether.
_UNSUPPORTED: Final = (errno.ENOENT, errno.EINVAL, errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT)

# The protocols that sock_diag has failed to list, such as UDP on a Raspberry Pi kernel. Their sockets are read from
# /proc/net from then on, because each failed query makes the kernel start modprobe.
_unsupported_protocols: set[int] = set()


def interface_totals() -> dict[str, int]:
    """Return the total bytes that each interface has received and sent.

    Raises OSError, ValueError or IndexError if /proc/net/dev is unreadable or malformed.
    """
    return {name: int(counts[0]) + int(counts[8]) for name, counts in _interface_counters()}


def sent_packets() -> dict[str, int]:
    """Return the number of packets that each interface has sent. Raises the same errors as `interface_totals`."""
    return {name: int(counts[9]) for name, counts in _interface_counters()}


def _interface_counters() -> Iterator[tuple[str, list[str]]]:
    """Yield each interface's eight receive and then its transmit counters. Both groups start with bytes and packets."""
    if (text := read("/proc/net/dev")) is None:
        raise OSError("cannot read /proc/net/dev")
    for line in text.splitlines()[2:]:
        name, *counts = line.replace(":", " ").split()
        yield name, counts


class TcpTotals(NamedTuple):
    """Counts over all TCP connections. They are much cheaper to read than the list of connections."""

    opened: int
    established: int
    retransmitted: int


def tcp_totals() -> TcpTotals:
    """Raises ValueError or LookupError if /proc/net/snmp is unreadable or malformed."""
    counts = tcp_counters(read("/proc/net/snmp") or "")
    opened = int(counts["ActiveOpens"]) + int(counts["PassiveOpens"])
    return TcpTotals(opened, int(counts["CurrEstab"]), int(counts["RetransSegs"]))


class SocketTraffic(NamedTuple):
    """A connection's totals in both directions. They are 0 if the kernel has no sock_diag."""

    cookie: bytes
    remote: bytes
    is_retransmitting: bool
    # The bytes of data, all segments, and the segments that this machine has sent again.
    payload: int
    segments: int
    retransmitted: int


def list_connections(selects: Callable[[int, int, int], bool]) -> tuple[dict[bytes, bool], list[SocketTraffic]]:
    """Return the remote addresses of this machine's connections in packed form, and the selected TCP sockets.

    The value for an address is True if a TCP connection to that address is retransmitting. Raises OSError if the kernel
    cannot list sockets.

    `selects` chooses sockets by their local port, remote port and user. These are left out of the remote addresses.
    """
    retransmitting: dict[bytes, bool] = {}
    selected = []
    for protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP):
        is_tcp = protocol == socket.IPPROTO_TCP
        for message in sockets(protocol, _ACTIVE_STATES, 1 << (_INFO - 1) if is_tcp else 0):
            family, _, timer, timeouts = message[:4]
            # A dual-stack server's IPv4 connections appear as IPv4-mapped IPv6 addresses.
            remote = message[_REMOTE_OFFSET : _REMOTE_OFFSET + _FAMILIES[family]].removeprefix(_MAPPED)
            is_retransmitting = timer == _RETRANSMIT_TIMER and timeouts > 0
            (local_port, remote_port), (cookie, user) = _PORTS.unpack_from(message), _OWNER.unpack_from(message)
            if is_tcp and selects(local_port, remote_port, user):
                selected.append(SocketTraffic(cookie, remote, is_retransmitting, *_totals(message)))
            else:
                retransmitting[remote] = retransmitting.get(remote, False) or is_retransmitting
    return retransmitting, selected


def remote_filter(addresses: Sequence[bytes]) -> bytes | None:
    """Return a filter for `matching_connections` that accepts these packed remote addresses, or None if too many."""
    if len(addresses) > _MAX_FILTERED:
        return None
    code = _OPERATION.pack(_JUMP, _OPERATION.size, 2 * _OPERATION.size)
    for address in addresses:
        family = socket.AF_INET if len(address) == _FAMILIES[socket.AF_INET] else socket.AF_INET6
        condition = _HOST_CONDITION.pack(family, 8 * len(address), _ANY_PORT) + address
        size = _OPERATION.size + len(condition)
        accept = _OPERATION.pack(_JUMP, _OPERATION.size, _OPERATION.size + len(code))
        code = _OPERATION.pack(_REMOTE_MATCHES, size, size + len(accept)) + condition + accept + code
    return netlink.attribute(_FILTER, code)


def matching_connections(socket_filter: bytes | None) -> frozenset[tuple[int, bytes]] | None:
    """Return the state and the ends of each open or recently closed TCP connection that the filter accepts.

    The kernel applies the filter, so this is cheaper than `list_connections`. Return None if there is no filter, or the
    kernel has no sock_diag. Raises OSError.
    """
    if socket_filter is None or socket.IPPROTO_TCP in _unsupported_protocols:
        return None
    request = _TCP_REQUEST.pack(_ACTIVE_STATES | _TIME_WAIT)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, netlink.SOCK_DIAG) as kernel:
        kernel.settimeout(1.0)
        kernel.send(netlink.message(_TCPDIAG_GETSOCK, netlink.DUMP, request, socket_filter))
        return frozenset((message[_STATE_OFFSET], message[_ENDS]) for message in netlink.replies(kernel))


def _totals(message: bytes) -> tuple[int, int, int]:
    info = dict(netlink.attributes(message[_ATTRIBUTES_OFFSET:])).get(_INFO, b"").ljust(_TCP_INFO.size, b"\0")
    retransmitted, acknowledged, received, segments_out, segments_in = _TCP_INFO.unpack_from(info)
    return acknowledged + received, segments_out + segments_in, retransmitted


def sockets(protocol: int, states: int, extensions: int = 0) -> Iterator[bytes]:
    """Yield an inet_diag_msg for each socket that is in one of `states`. Raises OSError.

    `states` and `extensions`, the further attributes to ask for, are bit masks.
    """
    if protocol not in _unsupported_protocols:
        try:
            yield from _query(protocol, states, extensions)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
            _unsupported_protocols.add(protocol)
        else:
            return
    yield from proc_sockets.sockets(protocol, states)


def _query(protocol: int, states: int, extensions: int) -> Iterator[bytes]:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, netlink.SOCK_DIAG) as kernel:
        kernel.settimeout(1.0)
        for family in _FAMILIES:
            request = _REQUEST.pack(family, protocol, extensions, states)
            kernel.send(netlink.message(_SOCK_DIAG_BY_FAMILY, netlink.DUMP, request))
            yield from netlink.replies(kernel)

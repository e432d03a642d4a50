"""Lists the addresses that this machine has connections to, using sock_diag(7) like `ss` does.

Forwarded traffic, such as that of pods or a site's LAN, has no local socket and is not listed.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from vagus_agent.kernel import netlink, proc_sockets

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
# These errors mean that the kernel lacks the protocol's sock_diag module, or lacks sock_diag altogether.
_UNSUPPORTED: Final = (errno.ENOENT, errno.EINVAL, errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT)

# The protocols that sock_diag has failed to list, such as UDP on a Raspberry Pi kernel. Their sockets are read from
# /proc/net from then on, because each failed query makes the kernel start modprobe.
_unsupported_protocols: set[int] = set()


def interface_totals() -> dict[str, int]:
    """Return the total bytes that each interface has received and sent.

    Raises OSError, ValueError or IndexError if /proc/net/dev is unreadable or malformed.
    """
    lines = [line.replace(b":", b" ").split() for line in _read_lines("/proc/net/dev")[2:]]
    # Each line has eight receive counters and then the transmit counters. The first counter of each group is the number
    # of bytes.
    return {name.decode(errors="replace"): int(counts[0]) + int(counts[8]) for name, *counts in lines}


class TcpTotals(NamedTuple):
    """Counts over all TCP connections. They are much cheaper to read than the list of connections."""

    opened: int
    established: int
    retransmitted: int


def tcp_totals() -> TcpTotals:
    """Raises OSError, ValueError or LookupError if /proc/net/snmp is unreadable or malformed."""
    names, values = (line.split() for line in _read_lines("/proc/net/snmp") if line.startswith(b"Tcp:"))
    counts = dict(zip(names, values, strict=True))
    opened = int(counts[b"ActiveOpens"]) + int(counts[b"PassiveOpens"])
    return TcpTotals(opened, int(counts[b"CurrEstab"]), int(counts[b"RetransSegs"]))


def _read_lines(path: str) -> list[bytes]:
    with open(path, "rb", buffering=0) as file:
        return file.read().splitlines()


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
            yield from _read_replies(kernel)


def _read_replies(kernel: socket.socket) -> Iterator[bytes]:
    while True:
        for reply in netlink.parse(kernel.recv(65536)):
            if reply.is_last:
                # If a kernel module is missing, the error arrives in the dump's final message.
                if reply.errno:
                    raise OSError(reply.errno, "the kernel lists no sockets")
                return
            yield reply.body

"""Lists the addresses that this machine has connections to, using sock_diag(7) like `ss` does.

Forwarded traffic, such as that of pods or a site's LAN, has no local socket and is not listed.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterator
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


def remote_addresses() -> dict[bytes, bool]:
    """Return the remote addresses of this machine's connections, in packed form.

    The value for an address is True if a TCP connection to that address is retransmitting. Raises OSError if the kernel
    cannot list sockets.
    """
    retransmitting: dict[bytes, bool] = {}
    for protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP):
        for message in sockets(protocol, _ACTIVE_STATES):
            family, _, timer, timeouts = message[:4]
            # A dual-stack server's IPv4 connections appear as IPv4-mapped IPv6 addresses.
            remote = message[_REMOTE_OFFSET : _REMOTE_OFFSET + _FAMILIES[family]].removeprefix(_MAPPED)
            retransmitting[remote] = retransmitting.get(remote, False) or (timer == _RETRANSMIT_TIMER and timeouts > 0)
    return retransmitting


def sockets(protocol: int, states: int) -> Iterator[bytes]:
    """Yield an inet_diag_msg for each socket that is in one of `states`, a bit mask. Raises OSError."""
    if protocol not in _unsupported_protocols:
        try:
            yield from _query(protocol, states)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
            _unsupported_protocols.add(protocol)
        else:
            return
    yield from proc_sockets.sockets(protocol, states)


def _query(protocol: int, states: int) -> Iterator[bytes]:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, netlink.SOCK_DIAG) as kernel:
        kernel.settimeout(1.0)
        for family in _FAMILIES:
            kernel.send(netlink.message(_SOCK_DIAG_BY_FAMILY, netlink.DUMP, _REQUEST.pack(family, protocol, 0, states)))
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

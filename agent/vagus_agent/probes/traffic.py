"""To which addresses this machine has connections now, by the kernel's socket tables (sock_diag(7), as `ss` asks it).

What is only forwarded through this machine, pods' packets or a site's, has no socket here.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterator
from typing import Final

from vagus_agent.probes import proc_sockets

# linux/netlink.h, linux/sock_diag.h, linux/inet_diag.h
_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLMSG_ERROR, _NLMSG_DONE = 2, 3
_REQUEST_DUMP: Final = 0x301
_HEADER: Final = struct.Struct("=IHHII")
# family, protocol, extensions, states, and a socket's id, which a dump leaves empty
_REQUEST: Final = struct.Struct("=BBBxI48x")
# Of a UDP socket, "established" is one that was connected.
_ESTABLISHED, _SYN_SENT = 1 << 1, 1 << 2
# Not half-open ones: a peer's probe of a port is no traffic.
_TALKING: Final = _ESTABLISHED | _SYN_SENT
# The far address in a socket's message, behind four bytes and two ports and our own address.
_FAR: Final = 24
# idiag_timer. Under the others, idiag_retrans counts keepalives and window probes, which are no sign of loss.
_RETRANSMIT_TIMER: Final = 1
_FAMILIES: Final[dict[int, int]] = {socket.AF_INET: 4, socket.AF_INET6: 16}
_MAPPED: Final = bytes(10) + b"\xff\xff"
# The kernel lacks the protocol's sock_diag module, or sock_diag altogether.
_UNSUPPORTED: Final = (errno.ENOENT, errno.EINVAL, errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT)

# Protocols that sock_diag cannot list. They are never queried again, because the kernel starts modprobe for every such
# query. Raspberry Pi kernels have no udp_diag.
_unsupported_protocols: set[int] = set()


def flows() -> dict[str, int]:
    """How many bytes each interface has carried, both ways. Raises OSError, ValueError, IndexError where /proc does not
    tell."""
    with open("/proc/net/dev", encoding="ascii", errors="replace") as file:
        lines = [line.partition(":") for line in file][2:]
    # Behind the name eight figures of what was received, then of what was sent: bytes come first.
    return {name.strip(): int(counts.split()[0]) + int(counts.split()[8]) for name, _, counts in lines}


def connected() -> dict[bytes, bool]:
    """The packed addresses of all far ends, and whether TCP is retransmitting to each. Raises OSError where the kernel
    cannot tell."""
    found: dict[bytes, bool] = {}
    for protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP):
        for message in sockets(protocol, _TALKING):
            family, _, timer, timeouts = message[:4]
            # A server that listens on IPv6 for both has its IPv4 connections there.
            far = message[_FAR : _FAR + _FAMILIES[family]].removeprefix(_MAPPED)
            found[far] = found.get(far, False) or (timer == _RETRANSMIT_TIMER and timeouts > 0)
    return found


def sockets(protocol: int, states: int) -> Iterator[bytes]:
    """An inet_diag_msg for each socket whose state's bit is in `states`. Raises OSError."""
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
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, _NETLINK_SOCK_DIAG) as kernel:
        kernel.settimeout(1.0)
        for family in _FAMILIES:
            request = _REQUEST.pack(family, protocol, 0, states)
            kernel.send(_HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _REQUEST_DUMP, 1, 0) + request)
            yield from _answers(kernel)


def _answers(kernel: socket.socket) -> Iterator[bytes]:
    while True:
        data = kernel.recv(65536)
        while len(data) >= _HEADER.size:
            length, kind, _, _, _ = _HEADER.unpack_from(data)
            if kind in (_NLMSG_DONE, _NLMSG_ERROR):
                # A dump reports a missing module in its final message.
                if code := -struct.unpack_from("=i", data, _HEADER.size)[0]:
                    raise OSError(code, "the kernel lists no sockets")
                return
            yield data[_HEADER.size : length]
            data = data[(length + 3) & ~3 :]

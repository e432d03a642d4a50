"""Sends a single TCP SYN over one path. The handshake is never completed, so the service sees no connection.

The SYN may leave over a standby path, while the reply arrives over the current path. An ordinary TCP socket that is
bound to the standby interface would ignore that reply, so this module uses raw sockets. The kernel knows nothing of the
connection and answers the reply with a reset. The reset makes the peer drop the half-open connection.
"""

from __future__ import annotations

import asyncio
import errno
import secrets
import socket
import struct
from typing import Final

from vagus_agent.base.kernel.raw_packets import IpPacket, attach_filter
from vagus_agent.failover.ports.proof import PortTarget, SynOutcome

_SYN, _RST, _ACK = 0x02, 0x04, 0x10
# The TCP header: ports, sequence number, acknowledgement, header length, flags, window, checksum, urgent pointer.
_TCP: Final = struct.Struct("!HHIIBBHHH")
# The TCP maximum segment size option. Some firewalls drop a SYN without it. The rules in
# `copies/requests.py` ignore a SYN that has only this option, so that no port test is sent again.
_MSS: Final = struct.pack("!BBH", 2, 4, 1220)


def is_permitted() -> bool:
    """Return whether this process has CAP_NET_RAW."""
    try:
        _raw_socket(socket.AF_INET).close()
    except PermissionError:
        return False
    return True


async def probe(target: PortTarget, interface: str, timeout_s: float) -> SynOutcome:
    """Send a SYN through `interface` and return the outcome. Raises OSError, for example if the interface is gone."""
    family = socket.AF_INET6 if ":" in target.address else socket.AF_INET
    with socket.socket(family) as reserved, _raw_socket(family) as receiver:
        reserved.bind((target.source, 0))
        own_port, sequence = reserved.getsockname()[1], secrets.randbits(31)
        _attach_port_filter(receiver, target.port, own_port)
        receiver.bind((target.source, 0))
        with _raw_socket(family) as sender:
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
            sender.bind((target.source, 0))
            try:
                sender.sendto(_segment(family, target, own_port, sequence), (target.address, 0))
            except PermissionError as error:
                if error.errno != errno.EPERM:
                    raise  # EACCES comes from a prohibit route, not from the firewall
                return SynOutcome.DENIED
        try:
            async with asyncio.timeout(timeout_s):
                return await _wait_for_reply(receiver, sequence)
        except TimeoutError:
            return SynOutcome.UNANSWERED


def _raw_socket(family: int) -> socket.socket:
    return socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_TCP)


def _attach_port_filter(receiver: socket.socket, from_port: int, to_port: int) -> None:
    """Attach a BPF filter that passes only packets from `from_port` to `to_port`.

    Without a filter, a raw socket receives all of the node's TCP traffic.
    """
    instructions = (
        (0xB1 if receiver.family == socket.AF_INET else 0x01, 0, 0, 0),  # X = IP header length, or 0 for IPv6
        (0x40, 0, 0, 0),  # A = source and destination port
        (0x15, 0, 1, from_port << 16 | to_port),
        (0x06, 0, 0, 128),  # accept the first 128 bytes
        (0x06, 0, 0, 0),
    )
    attach_filter(receiver, instructions)


def _segment(family: int, target: PortTarget, own_port: int, sequence: int) -> bytes:
    length = _TCP.size + len(_MSS)
    segment = _TCP.pack(own_port, target.port, sequence, 0, length // 4 << 4, _SYN, 64240, 0, 0) + _MSS
    source, destination = (socket.inet_pton(family, address) for address in (target.source, target.address))
    return IpPacket(source, destination, socket.IPPROTO_TCP, segment).with_checksum().segment


async def _wait_for_reply(receiver: socket.socket, sequence: int) -> SynOutcome:
    while True:
        data = await asyncio.get_running_loop().sock_recv(receiver, 128)
        if receiver.family == socket.AF_INET:
            data = data[(data[0] & 0xF) * 4 :]
        if len(data) >= _TCP.size:
            _, _, _, acknowledged, _, flags, *_ = _TCP.unpack_from(data)
            if flags & _ACK and flags & (_SYN | _RST) and acknowledged == sequence + 1:
                return SynOutcome.RESET if flags & _RST else SynOutcome.OPEN
        # Let other tasks run, because sock_recv does not yield while data is queued.
        await asyncio.sleep(0)

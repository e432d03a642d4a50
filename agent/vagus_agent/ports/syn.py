"""One half-open connection attempt over one path. The handshake is never completed, so the service sees nothing.

Raw sockets, because a TCP socket that is bound to the standby's interface ignores the reply, which arrives over the
current path. The kernel answers that reply with a reset, which frees the peer's state.
"""

from __future__ import annotations

import asyncio
import errno
import secrets
import socket
import struct
from array import array
from typing import Final

from vagus_agent.ports.proof import Outcome, Target

_SO_ATTACH_FILTER: Final = 26
_SYN, _RST, _ACK = 0x02, 0x04, 0x10
# ports, sequence number, acknowledgement, header length, flags, window, checksum, urgent pointer
_TCP: Final = struct.Struct("!HHIIBBHHH")
# Some firewalls drop a SYN without this option.
_MSS: Final = struct.pack("!BBH", 2, 4, 1220)


def permitted() -> bool:
    """Whether this process has CAP_NET_RAW."""
    try:
        _raw(socket.AF_INET).close()
    except PermissionError:
        return False
    return True


async def probe(target: Target, interface: str, timeout_s: float) -> Outcome:
    """Raises OSError, for example when the interface is gone."""
    family = socket.AF_INET6 if ":" in target.address else socket.AF_INET
    with socket.socket(family) as reserved, _raw(family) as receiver:
        reserved.bind((target.source, 0))
        own_port, sequence = reserved.getsockname()[1], secrets.randbits(31)
        _only(receiver, target.port, own_port)
        receiver.bind((target.source, 0))
        with _raw(family) as sender:
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
            sender.bind((target.source, 0))
            try:
                sender.sendto(_segment(family, target, own_port, sequence), (target.address, 0))
            except PermissionError as error:
                if error.errno != errno.EPERM:
                    raise  # a prohibit route
                return Outcome.DENIED
        try:
            async with asyncio.timeout(timeout_s):
                return await _reply(receiver, sequence)
        except TimeoutError:
            return Outcome.UNANSWERED


def _raw(family: int) -> socket.socket:
    return socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_TCP)


def _only(receiver: socket.socket, from_port: int, to_port: int) -> None:
    """Without a filter, a raw socket receives all of the node's TCP traffic."""
    instructions = (
        (0xB1 if receiver.family == socket.AF_INET else 0x01, 0, 0, 0),  # X = IP header length; IPv6 delivers none
        (0x40, 0, 0, 0),  # A = both ports
        (0x15, 0, 1, from_port << 16 | to_port),
        (0x06, 0, 0, 128),  # accept so many bytes
        (0x06, 0, 0, 0),
    )
    program = array("B", b"".join(struct.pack("HBBI", *one) for one in instructions))
    pointer = struct.pack("HP", len(instructions), program.buffer_info()[0])
    receiver.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, pointer)


def _segment(family: int, target: Target, own_port: int, sequence: int) -> bytes:
    length = _TCP.size + len(_MSS)

    def packed(checksum: int) -> bytes:
        return _TCP.pack(own_port, target.port, sequence, 0, length // 4 << 4, _SYN, 64240, checksum, 0) + _MSS

    addresses = socket.inet_pton(family, target.source) + socket.inet_pton(family, target.address)
    # The ones' complement sum of 16-bit words is the remainder modulo 0xFFFF.
    return packed(-(int.from_bytes(addresses + packed(0)) + socket.IPPROTO_TCP + length) % 0xFFFF)


async def _reply(receiver: socket.socket, sequence: int) -> Outcome:
    while True:
        data = await asyncio.get_running_loop().sock_recv(receiver, 128)
        if receiver.family == socket.AF_INET:
            data = data[(data[0] & 0xF) * 4 :]
        if len(data) >= _TCP.size:
            _, _, _, acknowledged, _, flags, *_ = _TCP.unpack_from(data)
            if flags & _ACK and flags & (_SYN | _RST) and acknowledged == sequence + 1:
                return Outcome.RESET if flags & _RST else Outcome.OPEN
        # sock_recv does not yield while data waits.
        await asyncio.sleep(0)

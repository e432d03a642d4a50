"""Receives the notifications of the rules that copy packets. They arrive as NFLOG messages."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from typing import Final, NamedTuple

from vagus_agent.base.kernel import netlink
from vagus_agent.base.kernel.netlink import attribute, attributes

# Constants from linux/netfilter/nfnetlink_log.h.
_SUBSYSTEM: Final = 4
_PACKET, _CONFIG = _SUBSYSTEM << 8, _SUBSYSTEM << 8 | 1
_CONFIG_COMMAND, _CONFIG_MODE, _CONFIG_TIMEOUT, _CONFIG_QUEUE_THRESHOLD = 1, 2, 4, 5
_BIND, _COPY_METADATA, _COPY_PACKET = 1, 1, 2
_MARK, _IN_INDEX, PAYLOAD, _PREFIX = 2, 4, 9, 10
_MAX_HELD: Final = 100


# The kinds of notification: the peer does not answer on the path, it fails to answer traffic that needs an answer,
# traffic of a pair that may sleep begins, or an IPv6 packet on the path was copied.
DOUBT, ANSWER_MISSING, FIRST_PACKET, IPV6_COPY = "?", "!", ">", "+"


class Notification(NamedTuple):
    kind: str
    peer: str
    path: str

    def to_text(self) -> str:
        """Return the prefix for the NFLOG message. It fits the kernel's limit of 127 bytes for any valid names."""
        return f"{self.peer}{self.kind}{self.path}"


class LoggedPacket(NamedTuple):
    group: int
    prefix: str
    data: bytes
    mark: int
    in_index: int


class LogSocket:
    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, netlink.NETFILTER)

    def subscribe(
        self, group: int, *, packet_bytes: int = 0, hold_ms: int = 0, is_new: bool = True, flags: int = 0
    ) -> None:
        """Receive the start of each packet of an NFLOG group, after the kernel has held it back for `hold_ms`."""
        options = (
            attribute(_CONFIG_COMMAND, bytes([_BIND])) if is_new else b"",
            attribute(
                _CONFIG_MODE, packet_bytes.to_bytes(4) + bytes([_COPY_PACKET if packet_bytes else _COPY_METADATA, 0])
            ),
            attribute(_CONFIG_TIMEOUT, (hold_ms // 10).to_bytes(4)),
            attribute(_CONFIG_QUEUE_THRESHOLD, (_MAX_HELD if hold_ms else 1).to_bytes(4)),
        )
        self._socket.send(netlink.message(_CONFIG, flags, group.to_bytes(4), *options))

    def fileno(self) -> int:
        return self._socket.fileno()

    def read_packets(self) -> Iterator[LoggedPacket]:
        """Yield the packets in the next datagram."""
        try:
            data = self._socket.recv(65536)
        except OSError:
            # The socket's buffer overflowed, or it is empty. The kernel repeats its notifications anyway.
            return
        for message in netlink.parse(data):
            if message.kind == _PACKET:
                fields = dict(attributes(message.body[4:]))
                prefix = fields.get(_PREFIX, b"").rstrip(b"\0").decode(errors="replace")
                numbers = (int.from_bytes(fields.get(kind, b"")) for kind in (_MARK, _IN_INDEX))
                yield LoggedPacket(int.from_bytes(message.body[2:4]), prefix, fields.get(PAYLOAD, b""), *numbers)

    def close(self) -> None:
        self._socket.close()


class NotificationSocket(LogSocket):
    def __init__(self, group: int) -> None:
        """Subscribe to an NFLOG group. Raises OSError if the kernel lacks NFLOG or another program uses the group."""
        super().__init__()
        try:
            self.subscribe(group, flags=netlink.ACK)
            list(netlink.replies(self._socket))
        except OSError as error:
            self.close()
            raise OSError(error.errno, f"NFLOG group {group}: {error.strerror}") from None

    def read(self) -> Iterator[Notification]:
        """Yield the notifications in the next datagram."""
        for packet in self.read_packets():
            kind = next((kind for kind in (DOUBT, ANSWER_MISSING, FIRST_PACKET) if kind in packet.prefix), IPV6_COPY)
            peer, _, path = packet.prefix.partition(kind)
            yield Notification(kind, peer, path)

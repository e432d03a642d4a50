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
_CONFIG_COMMAND, _CONFIG_MODE, _CONFIG_QUEUE_THRESHOLD = 1, 2, 5
_BIND, _COPY_METADATA = 1, 1
_PREFIX: Final = 10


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


class NotificationSocket:
    def __init__(self, group: int) -> None:
        """Subscribe to an NFLOG group. Raises OSError if the kernel lacks NFLOG or another program uses the group."""
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, netlink.NETFILTER)
        # Request no packet contents, and have each message sent at once.
        options = (
            attribute(_CONFIG_MODE, bytes(4) + bytes([_COPY_METADATA, 0])),
            attribute(_CONFIG_QUEUE_THRESHOLD, (1).to_bytes(4)),
        )
        try:
            bind = netlink.message(
                _CONFIG, netlink.ACK, group.to_bytes(4), attribute(_CONFIG_COMMAND, bytes([_BIND])), *options
            )
            self._socket.send(bind)
            list(netlink.replies(self._socket))
        except OSError as error:
            self.close()
            raise OSError(error.errno, f"NFLOG group {group}: {error.strerror}") from None

    def fileno(self) -> int:
        return self._socket.fileno()

    def read(self) -> Iterator[Notification]:
        """Yield the notifications in the next datagram."""
        try:
            data = self._socket.recv(65536)
        except OSError:
            # The socket's buffer overflowed, or it is empty. The kernel repeats its notifications anyway.
            return
        for message in netlink.parse(data):
            if message.kind == _PACKET:
                text = dict(attributes(message.body[4:])).get(_PREFIX, b"").rstrip(b"\0").decode(errors="replace")
                kind = next((kind for kind in (DOUBT, ANSWER_MISSING, FIRST_PACKET) if kind in text), IPV6_COPY)
                peer, _, path = text.partition(kind)
                yield Notification(kind, peer, path)

    def close(self) -> None:
        self._socket.close()

"""Sends the largest packets that the kernel allows. Uses only the standard library.

serve           replies to UDP datagrams with their length, and echoes TCP
send ADDRESS…   prints the addresses for which a full-size datagram or a 50 kB TCP echo failed
"""

from __future__ import annotations

import socket
import sys
import threading

PORT = 7000
_TRANSFER_BYTES = 50_000
_TIMEOUT_S = 3.0
# For each address family: the socket option level, the option that reads the route's MTU (from linux/in.h and
# linux/in6.h), and the combined size of the IP and UDP headers in bytes.
_MTU = {socket.AF_INET: (socket.IPPROTO_IP, 14, 28), socket.AF_INET6: (socket.IPPROTO_IPV6, 24, 48)}


def _answer_datagrams(sock: socket.socket) -> None:
    while True:
        data, source = sock.recvfrom(65536)
        sock.sendto(b"%d" % len(data), source)


def _echo(connection: socket.socket) -> None:
    with connection:
        connection.sendall(connection.makefile("rb").read(_TRANSFER_BYTES))


def serve() -> None:
    datagrams = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    datagrams.bind(("::", PORT))
    threading.Thread(target=_answer_datagrams, args=(datagrams,)).start()
    listener = socket.create_server(("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True)
    while True:
        threading.Thread(target=_echo, args=(listener.accept()[0],)).start()


def carries_full_packets(address: str) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    level, option, headers = _MTU[family]
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.settimeout(_TIMEOUT_S)
            sock.connect((address, PORT))
            size = sock.send(bytes(sock.getsockopt(level, option) - headers))
            if int(sock.recv(16)) != size:
                return False
        with socket.create_connection((address, PORT), _TIMEOUT_S) as connection:
            connection.sendall(bytes(_TRANSFER_BYTES))
            return len(connection.makefile("rb").read(_TRANSFER_BYTES)) == _TRANSFER_BYTES
    except OSError:
        return False


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve()
    print(*(address for address in sys.argv[2:] if not carries_full_packets(address)))

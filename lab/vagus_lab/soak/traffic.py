"""Exchanges datagrams with all peers, and logs each arrival as "TIME SENDER ROUTE". Standard library only.

Arguments: this node's name, the log file, a JSON map of nodes to addresses, and one of paths to interfaces.

ROUTE is "routed" for ordinary traffic. The other datagrams are forced through a path's interface, and count only if
they arrive on that interface. They show which paths work, whatever vagus believes.
"""

from __future__ import annotations

import itertools
import json
import socket
import struct
import sys
import threading
import time
from contextlib import suppress

ROUTED = "routed"
_PORT = 7100
_INTERVAL_S = 0.1
# The paths are tested in every third interval.
_PATHS_EVERY = 3
# The Linux value of IP_PKTINFO, which Python 3.11 does not define, and `struct in_pktinfo`.
_IP_PKTINFO = 8
_PKTINFO = struct.Struct("i4s4x")


def _send(sock: socket.socket, node: str, addresses: dict[str, str], interfaces: dict[str, str]) -> None:
    source = socket.inet_aton(addresses[node])
    for number in itertools.count():
        routes = (ROUTED,) if number % _PATHS_EVERY else (ROUTED, *interfaces)
        for route, peer in itertools.product(routes, addresses.keys() - {node}):
            # A fault may have removed the interface or the route. The peer's log then shows a gap.
            with suppress(OSError):
                index = 0 if route == ROUTED else socket.if_nametoindex(interfaces[route])
                control = [(socket.IPPROTO_IP, _IP_PKTINFO, _PKTINFO.pack(index, source))]
                sock.sendmsg([f"{node} {route}".encode()], control, socket.MSG_DONTWAIT, (addresses[peer], _PORT))
        time.sleep(_INTERVAL_S)


def main() -> None:
    node, file = sys.argv[1:3]
    addresses, interfaces = map(json.loads, sys.argv[3:])
    with socket.socket(type=socket.SOCK_DGRAM) as sock, open(file, "a", buffering=1) as log:
        sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        sock.bind(("", _PORT))
        threading.Thread(target=_send, args=(sock, node, addresses, interfaces), daemon=True).start()
        while True:
            data, [(_, _, info)], _, _ = sock.recvmsg(64, socket.CMSG_SPACE(_PKTINFO.size))
            sender, route = data.decode().split()
            with suppress(OSError):
                if route == ROUTED or _PKTINFO.unpack(info)[0] == socket.if_nametoindex(interfaces[route]):
                    log.write(f"{time.monotonic():.3f} {sender} {route}\n")


if __name__ == "__main__":
    main()

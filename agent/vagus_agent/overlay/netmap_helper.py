"""The root program of vagus-netmap@.service: `python -I -S netmap_helper.py TAILSCALE_SOCKET`.

Its standard output is a connection from the agent, from which it reads nothing. It prints Tailscale's network map and
ends the output. It then keeps the connection open for as long as that map is current, or until the agent closes it.

tailscaled announces no change of the access rules. But it counts the updates from its coordination server, and shows
that count to root. If it does not, the program exits at once, and the agent keeps asking periodically.

The program stays in memory, so it imports only a few small modules.
"""

import os
import select
import socket
import struct
import sys
import time

# Seconds between checks. With the agent's pause of 2 s between readings, a change arrives within `ACCESS_RULES_S`.
CHECK_S = 13.0
# The program ends after this many seconds in any case, because tailscaled also changes the map when a key expires.
LIFETIME_S = 600.0
_TIMEOUT_S = 2.0
_COUNTER = b"controlclient_map_response_map "
# struct ucred starts with the process ID.
_CREDENTIALS = struct.Struct("iII")


def count_updates(tailscale_socket: str) -> tuple[int, bytes] | None:
    """Return tailscaled's process ID and its count of updates, which a restart resets. Return None on any failure."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(_TIMEOUT_S)
            connection.connect(tailscale_socket)
            pid = _CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))[
                0
            ]
            connection.sendall(b"GET /localapi/v0/metrics HTTP/1.0\r\nHost: local-tailscaled.sock\r\n\r\n")
            with connection.makefile("rb") as response:
                _, found, rest = response.read().partition(b"\n" + _COUNTER)
    except OSError:
        return None
    return (pid, rest.partition(b"\n")[0]) if found else None


def read_map(tailscale_socket: str) -> bytes:
    """Return the output of `tailscale debug netmap`, which gives up after 5 s. Raises OSError."""
    reading, writing = os.pipe()
    with open(reading, "rb") as output:
        with open(writing, "wb"):
            command = ["tailscale", f"--socket={tailscale_socket}", "debug", "netmap"]
            child = os.posix_spawnp(command[0], command, os.environ, file_actions=[(os.POSIX_SPAWN_DUP2, writing, 1)])
        text = output.read()
    os.waitpid(child, 0)
    return text


def serve(agent: socket.socket, tailscale_socket: str, check_s: float = CHECK_S) -> None:
    """Send the map, and return when it may be outdated or the agent has left. Raises OSError."""
    ends_at = time.monotonic() + LIFETIME_S
    updates = count_updates(tailscale_socket)
    agent.sendall(text := read_map(tailscale_socket))
    if updates is None:
        return
    unconfirmed: int | None = hash(text)
    del text
    agent.shutdown(socket.SHUT_WR)
    # Without any event to wait for, poll reports only that the agent has closed the connection.
    hang_up = select.poll()
    hang_up.register(agent, 0)
    while not hang_up.poll(1000 * check_s) and time.monotonic() < ends_at:
        if count_updates(tailscale_socket) != updates:
            return
        # tailscaled counts an update before it applies it, so the map may have lacked the last counted one.
        if unconfirmed is not None and hash(read_map(tailscale_socket)) != unconfirmed:
            return
        unconfirmed = None


if __name__ == "__main__":
    serve(socket.socket(fileno=sys.stdout.fileno()), sys.argv[1])

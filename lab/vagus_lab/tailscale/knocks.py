"""Opens a new connection to each target twice a second, and prints those that work. Standard library only.

    knocks.py PORT TARGET…

Each line has the target, the address that answered, and the number of the half second on the monotonic clock.
"""

from __future__ import annotations

import contextlib
import socket
import sys
import threading
import time

INTERVAL_S = 0.5
# Seconds to wait for a connection. This ends an attempt before TCP would repeat its first packet.
_TIMEOUT_S = 0.9


def _knock(target: str, port: int) -> None:
    with contextlib.suppress(OSError), socket.create_connection((target, port), _TIMEOUT_S) as connection:
        sys.stdout.write(f"{target} {connection.getpeername()[0]} {int(time.monotonic() / INTERVAL_S)}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    while True:
        for name in sys.argv[2:]:
            threading.Thread(target=_knock, args=(name, int(sys.argv[1])), daemon=True).start()
        time.sleep(INTERVAL_S)

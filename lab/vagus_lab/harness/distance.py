"""Usage: distance.py SECONDS A B

Create the tap devices A and B, and forward frames between them with a delay of SECONDS.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

TUNSETIFF = 0x400454CA
TAP_WITHOUT_HEADER = 0x1002


def tap(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), TAP_WITHOUT_HEADER))
    return device


def main(seconds: float, tap_a: int, tap_b: int) -> None:
    in_flight: deque[tuple[float, int, bytes]] = deque()
    while True:
        wait = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
        for device in select.select([tap_a, tap_b], [], [], wait)[0]:
            with contextlib.suppress(OSError):  # The tap device has no more frames, or is down.
                while True:
                    frame = os.read(device, 65536)
                    in_flight.append((time.monotonic() + seconds, tap_b if device == tap_a else tap_a, frame))
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, device, frame = in_flight.popleft()
            with contextlib.suppress(OSError):
                os.write(device, frame)


main(float(sys.argv[1]), tap(sys.argv[2]), tap(sys.argv[3]))

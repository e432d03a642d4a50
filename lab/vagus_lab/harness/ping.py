"""A minimal ping for the lab. Arguments: address count interval_s timeout_s [source].

It prints one JSON object. "rtts" has the round-trip time of each ping in seconds, or null if there was no reply.
"errors" describes ICMP errors and failures to send.
"""

from __future__ import annotations

import json
import os
import select
import socket
import struct
import sys
import time

address, count, interval_s, timeout_s = sys.argv[1], int(sys.argv[2]), float(sys.argv[3]), float(sys.argv[4])
is_ipv6 = ":" in address
request, reply = (128, 129) if is_ipv6 else (8, 0)
ignored_types = {request, reply, *((133, 134, 135, 136, 143) if is_ipv6 else ())}
family, protocol = (socket.AF_INET6, socket.IPPROTO_ICMPV6) if is_ipv6 else (socket.AF_INET, socket.IPPROTO_ICMP)
rtts: list[float | None] = [None] * count
sent: list[float] = []
errors: list[str] = []


def checksum(data: bytes) -> int:
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    total = (total >> 16) + (total & 0xFFFF)
    return ~(total + (total >> 16)) & 0xFFFF


with socket.socket(family, socket.SOCK_RAW, protocol) as sock:
    if len(sys.argv) > 5:
        sock.bind((sys.argv[5], 0))
    own_ident = os.getpid() & 0xFFFF
    due = time.monotonic()
    while (now := time.monotonic()) < due + (interval_s if len(sent) < count else timeout_s) and None in rtts:
        if len(sent) < count and now >= due:
            head = struct.pack("!BBHHH", request, 0, 0, own_ident, len(sent))
            if not is_ipv6:  # The kernel computes the ICMPv6 checksum itself.
                head = struct.pack("!BBHHH", request, 0, checksum(head), own_ident, len(sent))
            sent.append(now)
            try:
                sock.sendto(head, (address, 0))
            except OSError as error:
                errors.append(f"send: {error.strerror}")
            due = now + interval_s
        remaining_s = (due if len(sent) < count else sent[-1] + timeout_s) - time.monotonic()
        if remaining_s <= 0 and len(sent) == count:
            break
        if select.select([sock], [], [], max(0.0, remaining_s))[0]:
            data, sender = sock.recvfrom(2048)
            data = data if is_ipv6 else data[(data[0] & 15) * 4 :]
            kind, code, _, ident, seq = struct.unpack("!BBHHH", data[:8])
            if kind == reply and ident == own_ident and seq < len(sent):
                rtts[seq] = time.monotonic() - sent[seq]
            elif kind not in ignored_types:
                errors.append(f"ICMP type {kind} code {code} from {sender[0]}")
print(json.dumps({"rtts": rtts, "errors": errors}))

"""A DNS server that resolves the names in `.example` to 127.0.0.1, and no others. Argument: its address."""

from __future__ import annotations

import socket
import struct
import sys

HEADER_SIZE = 12
NO_ERROR, NO_SUCH_NAME = 0x8180, 0x8183
TYPE_A = b"\0\1"
# A pointer to the question's name, type A, class IN, no caching, and the address.
ANSWER = struct.pack("!HHHIH4B", 0xC00C, 1, 1, 0, 4, 127, 0, 0, 1)

with socket.socket(type=socket.SOCK_DGRAM) as server:
    server.bind((sys.argv[1], 53))
    while True:
        query, client = server.recvfrom(512)
        question = query[HEADER_SIZE : query.index(0, HEADER_SIZE) + 5]
        exists = question[:-4].endswith(b"\7example\0")
        answers = int(exists and question[-4:-2] == TYPE_A)
        header = query[:2] + struct.pack("!5H", NO_ERROR if exists else NO_SUCH_NAME, 1, answers, 0, 0)
        server.sendto(header + question + ANSWER * answers, client)

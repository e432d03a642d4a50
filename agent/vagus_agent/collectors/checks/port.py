"""Checks that a TCP port accepts a connection, and keeps it open or sends a greeting."""

from __future__ import annotations

import asyncio
import re
import struct
from contextlib import suppress
from typing import Final

from vagus_agent.collectors.checks.run import CheckFailed, CheckRun
from vagus_protocol.checks import CheckTarget
from vagus_protocol.messages import CheckFailure

# The most seconds to wait for a proxy, such as docker-proxy, to find its service gone and close the connection.
_CLOSE_WAIT_S: Final = 1.0
_MYSQL_PORT: Final = 3306
# The first packet of MySQL and MariaDB: a length, the sequence number 0, the protocol 10 and the server's version.
_MYSQL_GREETING: Final = re.compile(rb"..\0\0\x0a\d[ -~]*\0", re.DOTALL)
# CLIENT_LONG_PASSWORD, CLIENT_PROTOCOL_41, CLIENT_SECURE_CONNECTION and CLIENT_PLUGIN_AUTH.
_MYSQL_CAPABILITIES: Final = 0x1 | 0x200 | 0x8000 | 0x80000
# A login as "vagus-check" with an empty password: the HandshakeResponse41 of MySQL's protocol.
_MYSQL_LOGIN: Final = (
    struct.pack("<IIB23x", _MYSQL_CAPABILITIES, 1 << 24, 33) + b"vagus-check\0\0mysql_native_password\0"
)
_MYSQL_OK, _MYSQL_ERROR, _MYSQL_QUIT = b"\0", b"\xff", b"\x01"
_MYSQL_MAX_ROUNDS: Final = 3


async def check_port(target: CheckTarget, run: CheckRun) -> None:
    async with run.connection(target) as (reader, writer):
        run.note_answer()
        # MySQL looks up the client's name before its greeting, which can take seconds.
        wait_s = run.left_s if target.port == _MYSQL_PORT else min(_CLOSE_WAIT_S, run.timeout_s / 10)
        try:
            greeting = await asyncio.wait_for(reader.read(1024), min(wait_s, 0.8 * run.left_s))
        except TimeoutError:
            # Most services wait for the client to speak first.
            return
        except ConnectionError:
            greeting = b""
        if not greeting:
            raise CheckFailed(CheckFailure.CLOSED, f"{run.where} accepted the connection, but closed it at once")
        if _MYSQL_GREETING.match(greeting):
            with suppress(OSError):
                async with asyncio.timeout(0.8 * run.left_s):
                    await _end_mysql_handshake(reader, writer)


async def _end_mysql_handshake(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """The server blocks a host after 100 unfinished handshakes. A refused login counts as finished."""
    writer.write(_mysql_packet(1, _MYSQL_LOGIN))
    for _ in range(_MYSQL_MAX_ROUNDS):
        reply = await reader.read(1024)
        if reply[4:5] in (b"", _MYSQL_ERROR):
            return
        if reply[4:5] == _MYSQL_OK:
            writer.write(_mysql_packet(0, _MYSQL_QUIT))
            return
        # The server asks for another method of authentication, which gets the empty password too.
        writer.write(_mysql_packet((reply[3] + 1) % 256, b""))


def _mysql_packet(sequence: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "little") + bytes([sequence]) + payload

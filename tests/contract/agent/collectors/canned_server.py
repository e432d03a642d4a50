"""Loopback servers for the tests of service checks."""

from __future__ import annotations

import asyncio
import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path


class CannedServer:
    """A loopback server that replies with `response` and records each client's address and request."""

    def __init__(self, response: bytes) -> None:
        self.response = response
        self.client_addresses: list[str] = []
        self.requests: list[bytes] = []
        self.port = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.client_addresses.append(writer.get_extra_info("peername")[0])
        try:
            if request := await reader.readline():
                self.requests.append(request + await reader.readline())
                writer.write(self.response)
                await writer.drain()
            if not self.response:
                await reader.read()
        except ConnectionError:
            pass
        finally:
            writer.close()


@asynccontextmanager
async def serving(
    response: bytes = b"", host: str = "127.0.0.1", context: ssl.SSLContext | None = None
) -> AsyncIterator[CannedServer]:
    server = CannedServer(response)
    async with await asyncio.start_server(server.serve, host, 0, ssl=context) as listener:
        server.port = listener.sockets[0].getsockname()[1]
        yield server


def http_response(status: str) -> bytes:
    return f"HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n".encode()


def self_signed(folder: Path) -> Path:
    """Create a self-signed certificate for 127.0.0.1."""
    result = subprocess.run(
        [
            *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"),
            *("-days", "2", "-subj", "/CN=web", "-addext", "subjectAltName=IP:127.0.0.1"),
            *("-keyout", str(folder / "web.key"), "-out", str(folder / "web.crt")),
        ],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    return folder / "web.crt"

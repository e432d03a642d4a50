"""Loopback servers for the tests of service checks."""

from __future__ import annotations

import asyncio
import ssl
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

# The bytes to send, or a function that returns them for a request.
Response = bytes | Callable[[bytes], bytes]


class CannedServer:
    """A loopback server that replies with `response` and records each client's address and request."""

    def __init__(self, response: Response) -> None:
        self.response = response
        self.client_addresses: list[str] = []
        self.requests: list[bytes] = []
        self.port = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.client_addresses.append(writer.get_extra_info("peername")[0])
        try:
            if request := await reader.readline():
                headers = await reader.readuntil(b"\r\n\r\n") if request.startswith(b"GET ") else b""
                self.requests.append(request + headers)
                writer.write(self.response(self.requests[-1]) if callable(self.response) else self.response)
                await writer.drain()
            if not self.response:
                await reader.read()
        except (ConnectionError, asyncio.IncompleteReadError):
            pass
        finally:
            writer.close()


@asynccontextmanager
async def serving(
    response: Response = b"", host: str = "127.0.0.1", context: ssl.SSLContext | None = None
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

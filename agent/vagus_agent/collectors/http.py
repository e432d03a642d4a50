"""Sends a minimal HTTP/1.1 GET request over an open connection. A full HTTP library would use more memory.

The caller sets the timeout. Protocol errors raise `HttpError`, and OSError is passed through.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_MAX_RESPONSES: Final = 8
_MAX_HEADER_BYTES: Final = 300 << 10


class HttpError(Exception):
    """The server's response is unusable.

    The message is a phrase such as "does not speak HTTP". The caller puts the server's address in front of it.
    """


@contextmanager
def aborting(writer: asyncio.StreamWriter) -> Iterator[None]:
    """Abort the connection on exit, even if cancelled. Nothing is left to send, so a graceful close is not needed."""
    try:
        yield
    finally:
        writer.transport.abort()


async def get(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    host: str,
    target: str,
    token: str = "",
    *,
    method: str = "GET",
) -> tuple[int, dict[str, str]]:
    """Send a request without a body, and return the response's status and headers. Header names are in lower case."""
    bearer = f"Authorization: Bearer {token}\r\n" if token else ""
    headers = f"Host: {host}\r\n{bearer}User-Agent: vagus-agent\r\nConnection: close\r\n"
    writer.write(f"{method} {target} HTTP/1.1\r\n{headers}\r\n".encode("ascii"))
    # Skip informational (1xx) responses, which precede the final one.
    for _ in range(_MAX_RESPONSES):
        data = bytearray()
        try:
            while not data.endswith((b"\n\r\n", b"\n\n")):
                data += await reader.readuntil(b"\n")
                if len(data) > _MAX_HEADER_BYTES:
                    raise HttpError("sent response headers that are too large")
        except asyncio.IncompleteReadError as error:
            raise HttpError(
                "does not speak HTTP" if data or error.partial else "closed the connection without a response"
            ) from None
        except asyncio.LimitOverrunError:
            raise HttpError("does not speak HTTP: the response headers never end") from None
        head = data.decode("latin-1").split("\n")
        version, rest = head[0].partition(" ")[::2]
        code = rest[:3]
        if not version.startswith("HTTP/1.") or not (code.isascii() and code.isdecimal() and len(code) == 3):
            raise HttpError("does not speak HTTP/1.1")
        if int(code) >= 200:
            fields = (line.partition(":") for line in head[1:])
            return int(code), {name.strip().lower(): value.strip() for name, _, value in fields}
    raise HttpError("sends only informational responses")


async def read_body(
    reader: asyncio.StreamReader, headers: dict[str, str], limit: int, *, first_line: bool = False
) -> bytes:
    """Read the response body after `get`. Raises HttpError if it exceeds `limit` bytes.

    The body may have a Content-Length, be chunked, or end when the connection closes. With `first_line`, the body is a
    stream that may never end, and reading stops once the result contains a complete line.
    """
    try:
        if headers.get("transfer-encoding", "").lower() == "chunked":
            return await _read_chunks(reader, limit, first_line)
        if "content-length" in headers:
            return await reader.readexactly(_parse_size(headers["content-length"], 10, limit))
    except asyncio.IncompleteReadError:
        raise HttpError("closed the connection during the response") from None
    except asyncio.LimitOverrunError:
        raise HttpError("sent a chunk without a length") from None
    data = bytearray()
    while part := await reader.read(1 << 16):
        data += part
        _parse_size(str(len(data)), 10, limit)
        if first_line and b"\n" in part:
            break
    return bytes(data)


async def _read_chunks(reader: asyncio.StreamReader, limit: int, first_line: bool) -> bytes:
    data = bytearray()
    # Trailers after the last chunk are not read, because the connection is closed anyway.
    while size := _parse_size(
        (await reader.readuntil(b"\r\n")).partition(b";")[0].decode("latin-1"), 16, limit - len(data)
    ):
        data += await reader.readexactly(size)
        await reader.readexactly(2)
        if first_line and b"\n" in data[-size:]:
            break
    return bytes(data)


def _parse_size(text: str, base: int, limit: int) -> int:
    try:
        size = int(text, base)
    except ValueError:
        size = -1
    if size < 0:
        raise HttpError(f"sent an invalid length: {text.strip()[:20]!r}")
    if size > limit:
        raise HttpError("sent a response that is too large")
    return size

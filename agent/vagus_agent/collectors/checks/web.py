"""Sends one GET with `http.client`, within fixed limits.

`http.client` blocks, and a thread for each hanging check would exceed the agent's limit on threads. So the event loop
moves the bytes, and `http.client` writes the request to memory and parses the response from there.
"""

from __future__ import annotations

import asyncio
import re
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse
from io import BytesIO
from typing import Any, Final, cast

from vagus_agent.collectors.checks.run import CheckFailed, CheckRun
from vagus_agent.collectors.checks.tls import CertificateRule
from vagus_protocol.checks import MAX_BODY_BYTES, MAX_HEADER_BYTES, CheckTarget
from vagus_protocol.messages import CheckFailure

# Some servers have their page only for clients that accept HTML, as browsers do.
_HEADERS: Final = {"User-Agent": "vagus-agent", "Accept": "text/html,*/*;q=0.8", "Connection": "close"}
_MAX_RESPONSES: Final = 8
_END_OF_HEAD: Final = re.compile(rb"\n\r?\n")
# `http.client` stops at the first malformed header and refuses more than 100, so it gets only those that a check uses.
_USED_HEADER: Final = re.compile(
    rb"^(?:location|set-cookie|server|content-(?:type|length|encoding)|transfer-encoding):[^\r\n]{0,8192}",
    re.IGNORECASE | re.MULTILINE,
)
_MAX_USED_HEADERS: Final = 64
# A body that is still arriving is decoded this often, in seconds. More chunks than this are not decoded, so that tiny
# chunks cannot keep the agent busy.
_DECODE_INTERVAL_S: Final = 0.5
_MAX_CHUNKS: Final = 2048


class _MemorySocket:
    def __init__(self, received: bytes = b"") -> None:
        self.sent = b""
        self._received = received

    def sendall(self, data: bytes) -> None:
        self.sent += data

    def makefile(self, _mode: str) -> BytesIO:
        return BytesIO(self._received)


def _parse(data: bytes) -> HTTPResponse:
    response = HTTPResponse(cast(Any, _MemorySocket(data)), method="GET")
    response.begin()
    return response


class WebResponse:
    """`ends` are the IP addresses of the server and of this node."""

    def __init__(self, head: bytes, rest: bytes, reader: asyncio.StreamReader, ends: tuple[str, str]) -> None:
        parsed = _parse(head)
        self.status, self.headers, self.ends = parsed.status, parsed.headers, ends
        self._head, self._body, self._reader = head, bytearray(rest), reader

    async def bodies(self, limit: int = MAX_BODY_BYTES) -> AsyncGenerator[bytes, None]:
        """Yield the body as far as it has arrived, until it is complete or has `limit` bytes."""
        while True:
            is_over = await self._receive(limit)
            body, is_complete = self._decode(limit)
            yield body
            if is_over or is_complete:
                return

    async def _receive(self, limit: int) -> bool:
        """Return whether nothing more will be read."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_DECODE_INTERVAL_S):
                while len(self._body) < limit and (part := await self._read()):
                    self._body += part
                return True
        return False

    async def _read(self) -> bytes:
        # Small servers often end a complete response with a reset.
        with suppress(ConnectionError):
            return await self._reader.read(1 << 16)
        return b""

    def _decode(self, limit: int) -> tuple[bytes, bool]:
        response, parts = _parse(self._head + self._body), list[bytes]()
        has_end = bool(response.chunked) or response.length is not None
        try:
            while len(parts) < _MAX_CHUNKS and (part := response.read1(limit)):
                parts.append(part)
            is_complete = has_end and not response.length
        except (HTTPException, ValueError):
            is_complete = False
        body = b"".join(parts)[:limit]
        # Small devices store their pages compressed, and send them so to every client.
        if self.headers.get("content-encoding", "").strip().lower() == "gzip":
            with suppress(zlib.error):
                body = zlib.decompressobj(zlib.MAX_WBITS | 16).decompress(body, limit)
        return body, is_complete


@asynccontextmanager
async def get(
    target: CheckTarget, run: CheckRun, rule: CertificateRule, headers: Mapping[str, str] = {}
) -> AsyncIterator[WebResponse]:
    """Yield the response once its headers have arrived. Raises `CheckFailed` or OSError."""
    client, memory = HTTPConnection(target.host, target.port), _MemorySocket()
    client.sock = memory
    client.request("GET", target.path, headers={"Host": target.host_header, **_HEADERS, **headers})
    async with rule.connection(target, run) if target.scheme == "https" else run.connection(target) as (reader, writer):
        if (peer := writer.get_extra_info("peername")) is None:
            raise ConnectionResetError
        ends = peer[0], writer.get_extra_info("sockname")[0]
        writer.write(memory.sent)
        try:
            response = WebResponse(*await _read_head(reader, run.where), reader, ends)
        except HTTPException:
            raise CheckFailed(CheckFailure.NOT_HTTP, f"{run.where} does not speak HTTP/1.1") from None
        run.note(status=response.status)
        run.note_answer()
        yield response


async def _read_head(reader: asyncio.StreamReader, where: str) -> tuple[bytes, bytes]:
    """Return the final response's status line with the headers that a check uses, and the bytes after the headers."""
    data = bytearray()
    for _ in range(_MAX_RESPONSES):
        searched = 0
        while (end := _END_OF_HEAD.search(data, searched, MAX_HEADER_BYTES)) is None:
            if not b"HTTP/".startswith(data[:5]):
                raise HTTPException
            if len(data) >= MAX_HEADER_BYTES:
                raise CheckFailed(CheckFailure.NOT_HTTP, f"{where} sent response headers that are too large")
            if not (part := await reader.read(1 << 16)):
                failure = CheckFailure.NOT_HTTP if data else CheckFailure.CLOSED
                raise CheckFailed(failure, f"{where} closed the connection without a {'whole ' * bool(data)}response")
            searched = max(len(data) - 2, 0)
            data += part
        head, data = bytes(data[: end.end()]), data[end.end() :]
        status_line = head.partition(b"\n")[0].rstrip()
        # Skip informational responses, such as 103 Early Hints. `http.client` skips only 100.
        if not re.match(rb"HTTP/\S+ +1\d\d\b", status_line):
            return b"\r\n".join((status_line, *_USED_HEADER.findall(head)[:_MAX_USED_HEADERS], b"", b"")), bytes(data)
    raise CheckFailed(CheckFailure.NOT_HTTP, f"{where} sends only informational responses")

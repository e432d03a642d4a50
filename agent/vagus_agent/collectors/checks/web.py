"""Sends the GET of a check, and reads the page within fixed limits."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Final

from vagus_agent.collectors import http
from vagus_agent.collectors.checks.run import CheckFailed, CheckRun
from vagus_agent.collectors.checks.tls import CertificateRule
from vagus_protocol.checks import MAX_BODY_BYTES, CheckTarget
from vagus_protocol.messages import CheckFailure

# Some servers have their page only for clients that accept HTML, as browsers do.
_HEADERS: Final = {"Accept": "text/html,*/*;q=0.8", "Accept-Encoding": "identity"}
# A body that is still arriving is searched this often, in seconds.
_SEARCH_INTERVAL_S: Final = 0.5
# The agent's other work gets a turn after this many bytes, which may be hundreds of chunks.
_READ_BYTES: Final = 4096
# With its framing, a body may be this many times its size. Chunks of one byte need six.
_MAX_FRAMING: Final = 8
# Small devices store their pages compressed, and send them so to every client. "deflate" may lack its zlib header.
_WINDOW_BITS: Final = {"gzip": (32 + zlib.MAX_WBITS,), "deflate": (32 + zlib.MAX_WBITS, -zlib.MAX_WBITS)}


@asynccontextmanager
async def get(
    target: CheckTarget,
    run: CheckRun,
    rule: CertificateRule,
    headers: Mapping[str, str] = {},
    admit: Callable[[tuple[str, str]], Awaitable[None]] | None = None,
) -> AsyncIterator[tuple[http.Response, tuple[str, str]]]:
    """Yield the response, and the IP addresses of the server and of this node. Raises `CheckFailed` or OSError.

    `admit` gets those addresses before anything is sent, and may raise.
    """
    async with rule.connection(target, run) if target.scheme == "https" else run.connection(target) as (reader, writer):
        if (peer := writer.get_extra_info("peername")) is None:
            raise ConnectionResetError
        ends = peer[0], writer.get_extra_info("sockname")[0]
        if admit is not None:
            await admit(ends)
        try:
            response = await http.get(reader, writer, target.host_header, target.path, {**_HEADERS, **headers})
        except http.HttpError as error:
            failure = CheckFailure.CLOSED if isinstance(error, http.NoResponse) else CheckFailure.NOT_HTTP
            raise CheckFailed(failure, f"{run.where} {error}") from None
        run.note(status=response.status)
        run.note_answer()
        yield response, ends


async def bodies(response: http.Response, limit: int = MAX_BODY_BYTES) -> AsyncGenerator[bytes, None]:
    """Yield the decompressed body as far as it has arrived, until it is complete or has `limit` bytes."""
    data, is_over = bytearray(), False
    while not is_over:
        with suppress(TimeoutError):
            async with asyncio.timeout(_SEARCH_INTERVAL_S):
                # Small servers often end a response with a reset, or send less than they have announced.
                with suppress(ConnectionError, http.HttpError):
                    while len(data) < limit and (part := await response.read(_READ_BYTES)):
                        data += part
                        if response.received > _MAX_FRAMING * limit:
                            break
                        await asyncio.sleep(0)
                is_over = True
        body = _decompress(bytes(data[:limit]), response.header("content-encoding"), limit)
        is_over |= len(body) == limit
        yield body


def _decompress(data: bytes, encoding: str, limit: int) -> bytes:
    for bits in _WINDOW_BITS.get(encoding.lower().removeprefix("x-"), ()):
        with suppress(zlib.error):
            return zlib.decompressobj(bits).decompress(data, limit)
    return data

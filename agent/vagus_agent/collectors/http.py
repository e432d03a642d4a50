"""Sends an HTTP/1.1 request over an open connection, and reads the response with h11.

The caller sets the timeout. Protocol errors raise `HttpError`, and OSError is passed through.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final

import h11

_HEADERS: Final = {"User-Agent": "vagus-agent", "Connection": "close"}
_MAX_RESPONSES: Final = 8
_MAX_HEADER_BYTES: Final = 300 << 10
_END_OF_HEAD: Final = re.compile(rb"\n\r?\n")
_STATUS_LINE: Final = re.compile(rb"HTTP/[01]\.\d[ \t]+([1-9]\d\d)\b")
# h11 rejects a whole response for one malformed or repeated header, where a browser shows the page. So h11 gets only
# the headers that the agent uses, and one header that says where the body ends.
_USED_HEADER: Final = re.compile(rb"(?im)^(?:location|set-cookie|content-(?:type|encoding)):[^\0\v\f\r\n]{0,8192}")
_MAX_USED_HEADERS: Final = 64
_CHUNKED: Final = re.compile(rb"(?im)^transfer-encoding:[ \t]*chunked")
_LENGTH: Final = re.compile(rb"(?im)^content-length:[ \t]*\d{1,18}\b")


class HttpError(Exception):
    """The server's response is unusable.

    The message is a phrase such as "does not speak HTTP". The caller puts the server's address in front of it.
    """


class NoResponse(HttpError):
    """The server closed the connection without sending anything."""


class Response:
    """A response whose headers have arrived. `received` counts the bytes that `read` has taken from the connection."""

    def __init__(self, parser: h11.Connection, reader: asyncio.StreamReader) -> None:
        head = parser.next_event()
        assert isinstance(head, h11.Response)
        self.status, self.received = head.status_code, 0
        self._parser, self._reader, self._headers = parser, reader, head.headers

    def header(self, name: str) -> str:
        """Return the first value of a header that matches `_USED_HEADER`, or ""."""
        return next(iter(self.get_all(name)), "")

    def get_all(self, name: str, _default: object = None) -> list[str]:
        return [value.decode("latin-1") for key, value in self._headers if key == name.lower().encode()]

    def info(self) -> Response:
        """`http.cookiejar` reads the headers with `info().get_all(name, [])`."""
        return self

    async def read(self, size: int) -> bytes:
        """Return the next part of the body, or b"" at its end. Nothing is lost if this is cancelled."""
        body = bytearray()
        while self._parser.their_state is h11.SEND_BODY:
            with suppress(h11.RemoteProtocolError):
                if isinstance(event := self._parser.next_event(), h11.Data):
                    body += event.data
                elif body:
                    break
                elif event is h11.NEED_DATA:
                    self._parser.receive_data(data := await self._reader.read(size))
                    self.received += len(data)
        if not body and self._parser.their_state is h11.ERROR:
            raise HttpError("sent an incomplete or malformed response")
        return bytes(body)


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
    headers: Mapping[str, str] = {},
    *,
    method: str = "GET",
) -> Response:
    """Send a request without a body, and wait for the headers of the final response."""
    parser = h11.Connection(h11.CLIENT)
    fields = [(key.encode(), text.encode("latin-1")) for key, text in {"Host": host, **_HEADERS, **headers}.items()]
    try:
        writer.write(parser.send(h11.Request(method=method, target=target, headers=fields)))
    except h11.LocalProtocolError:
        raise HttpError("cannot be asked: the URL has a character that HTTP does not allow") from None
    data = bytearray()
    for _ in range(_MAX_RESPONSES):
        head = await _take_head(reader, data)
        if (status := _STATUS_LINE.match(head)) is None:
            raise HttpError("does not speak HTTP/1.1")
        # Skip informational responses, such as 103 Early Hints.
        if int(status[1]) >= 200:
            framing = (_CHUNKED.findall(head) or _LENGTH.findall(head))[:1]
            lines = b"HTTP/1.1 " + status[1], *framing, *_USED_HEADER.findall(head)[:_MAX_USED_HEADERS]
            parser.receive_data(b"\r\n".join((*lines, b"", data)))
            return Response(parser, reader)
    raise HttpError("sends only informational responses")


async def _take_head(reader: asyncio.StreamReader, data: bytearray) -> bytes:
    """Add to `data` until it has a status line and all headers. Remove them from `data`, and return them."""
    searched = 0
    while (end := _END_OF_HEAD.search(data, searched, _MAX_HEADER_BYTES)) is None:
        if not b"HTTP/".startswith(data[:5]):
            raise HttpError("does not speak HTTP/1.1")
        if len(data) >= _MAX_HEADER_BYTES:
            raise HttpError("sent response headers that are too large")
        if not (part := await reader.read(4096)):
            raise (HttpError if data else NoResponse)(
                f"closed the connection without a {'whole response' if data else 'response'}"
            )
        searched = max(len(data) - 2, 0)
        data += part
    head, data[:] = bytes(data[: end.end()]), data[end.end() :]
    return head


async def read_body(source: Response | asyncio.StreamReader, limit: int, *, first_line: bool = False) -> bytes:
    """Read `source` to its end. Raises HttpError if it has more than `limit` bytes.

    With `first_line`, the source may never end, and reading stops once the result contains a complete line.
    """
    data = bytearray()
    while part := await source.read(1 << 16):
        data += part
        if len(data) > limit:
            raise HttpError("sent a response that is too large")
        if first_line and b"\n" in part:
            break
    return bytes(data)

"""Compresses answers. A large one is compressed piece by piece, so that the event loop can run in between."""

from __future__ import annotations

import asyncio
from typing import Final

from litestar.config.compression import CompressionConfig
from litestar.middleware.compression import CompressionMiddleware
from litestar.types import ASGIApp, Message, Receive, Scope, Send

# Compressing a piece of this size takes a few milliseconds.
PIECE_BYTES: Final = 128 * 1024
# Static files and the stream of changes are excluded. Their own routes compress the data once for all clients.
_CONFIG: Final = CompressionConfig("gzip", gzip_compress_level=4, exclude=["^/static/", "^/api/v1/stream$"])


def with_compression(app: ASGIApp) -> ASGIApp:
    async def in_pieces(scope: Scope, receive: Receive, send: Send) -> None:
        async def send_pieces(message: Message) -> None:
            if message["type"] != "http.response.body" or len(body := message["body"]) <= PIECE_BYTES:
                await send(message)
                return
            for end in range(PIECE_BYTES, len(body) + PIECE_BYTES, PIECE_BYTES):
                await asyncio.sleep(0)
                has_more = end < len(body) or message.get("more_body", False)
                await send({"type": "http.response.body", "body": body[end - PIECE_BYTES : end], "more_body": has_more})

        await app(scope, receive, send_pieces)

    return CompressionMiddleware(in_pieces, _CONFIG)

"""Adds HEAD support for uptime monitors: every GET route also answers HEAD with the same status and headers."""

from __future__ import annotations

import asyncio
from typing import Any

from litestar.types import ASGIApp, Message, Receive, Scope, Send


def with_head_support(app: ASGIApp) -> ASGIApp:
    """Wrap `app` so that it handles HEAD requests as GET. The server itself omits the response body."""

    async def wrapper(scope: Scope, receive: Receive, send: Send) -> None:
        if scope.get("method") != "HEAD":
            await app(scope, receive, send)
            return
        started = asyncio.Event()
        request_sent = False

        async def receive_wrapper() -> Any:
            """Simulate a client that sends an empty request, and disconnects once the response headers are sent.

            The disconnect stops a route that would otherwise stream forever.
            """
            nonlocal request_sent
            if not request_sent:
                request_sent = True
                return {"type": "http.request", "body": b"", "more_body": False}
            await started.wait()
            return {"type": "http.disconnect"}

        async def send_wrapper(message: Message) -> None:
            await send(message)
            if message["type"] == "http.response.start":
                started.set()

        await app({**scope, "method": "GET"}, receive_wrapper, send_wrapper)  # type: ignore[arg-type]

    return wrapper

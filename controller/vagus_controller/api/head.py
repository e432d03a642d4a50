"""Adds HEAD support for uptime monitors: every GET route also answers HEAD with the same status and headers."""

from __future__ import annotations

import asyncio
from typing import Any

from litestar.types import ASGIApp, Message, Receive, Scope, Send


def answering_head(app: ASGIApp) -> ASGIApp:
    """Wrap `app` so that it handles HEAD requests as GET. The server itself omits the response body."""

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        if scope.get("method") != "HEAD":
            await app(scope, receive, send)
            return
        started = asyncio.Event()
        asked = False

        async def ask() -> Any:
            """Return an empty request, then a disconnect once the response headers are sent, which ends any stream."""
            nonlocal asked
            if not asked:
                asked = True
                return {"type": "http.request", "body": b"", "more_body": False}
            await started.wait()
            return {"type": "http.disconnect"}

        async def tell(message: Message) -> None:
            await send(message)
            if message["type"] == "http.response.start":
                started.set()

        await app({**scope, "method": "GET"}, ask, tell)  # type: ignore[arg-type]

    return answer

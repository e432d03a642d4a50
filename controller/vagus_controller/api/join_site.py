"""Where a machine comes in that becomes a node: four answers, each to whoever has a line's secret, and nothing else.

GET  /SECRET                  the script that the line gives to sh
GET  /SECRET/release/FILE     a file of the release
POST /SECRET/claim            uses the line up: the machine's keys and settings
GET  /SECRET/state            how the new node is doing

Below /upgrade, nodes of the fleet fetch releases and orders: vagus_protocol/upgrades.py.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from time import monotonic
from typing import Any, Final

import msgspec

from vagus_controller.api.connections import authenticated
from vagus_controller.api.serving import listen, serve_until_cancelled
from vagus_controller.config import Join
from vagus_controller.joining.joiner import Claim, Joiner
from vagus_controller.records import Refused
from vagus_controller.upgrades import Upgrades
from vagus_protocol.upgrades import PATH as UPGRADE

log = logging.getLogger("vagus.joining")

_MAX_BODY: Final = 16 * 1024
_MAX_CONNECTIONS: Final = 100
_LOOK_EVERY_S: Final = 5.0
_LOOPBACK: Final = ("127.", "::1")
_BLOCK: Final = 1 << 18


class Site:
    """The ASGI application."""

    def __init__(self, joiner: Joiner, upgrades: Upgrades | None = None) -> None:
        self._joiner = joiner
        self._upgrades = upgrades or Upgrades()

    async def __call__(self, scope: Any, receive: Callable[..., Any], send: Callable[..., Any]) -> None:
        if scope["type"] != "http":
            return
        secret, _, what = scope["path"].strip("/").partition("/")
        try:
            status, content = await self._answer(scope, secret, what, receive)
        except Refused as refused:
            status, content = 409, str(refused).encode()
        except OSError as error:
            log.warning("cannot serve a joining node: %s", error)
            status, content = 503, b"the controller cannot read a file that this needs: its log says which"
        headers = [(b"content-type", b"application/octet-stream"), (b"content-length", str(len(content)).encode())]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        for start in range(0, len(content), _BLOCK):
            body = content[start : start + _BLOCK]
            await send({"type": "http.response.body", "body": body, "more_body": True})
        await send({"type": "http.response.body", "body": b""})

    async def _answer(self, scope: Any, secret: str, what: str, receive: Callable[..., Any]) -> tuple[int, bytes]:
        method = scope["method"]
        if secret == UPGRADE:
            return 200, await self._upgrade(scope, what, receive)
        if method == "GET" and what == "":
            return 200, self._joiner.script(secret).encode()
        if method == "GET" and what.startswith("release/"):
            file: Path = self._joiner.release_file(secret, what.removeprefix("release/"))
            authenticated(scope)
            return 200, await asyncio.to_thread(file.read_bytes)
        if method == "GET" and what == "state":
            return 200, msgspec.json.encode(self._joiner.progress(secret)._asdict())
        if method == "POST" and what == "claim":
            try:
                claim = msgspec.json.decode(await _body(receive), type=Claim)
            except msgspec.MsgspecError as error:
                return 400, f"invalid join request: {error}".encode()
            client, server = scope["client"][0], scope["server"][0]
            here = client.startswith(_LOOPBACK) or client == server
            return 200, self._joiner.claim(secret, claim, client, here=here)
        return 404, b"nothing is served here"

    async def _upgrade(self, scope: Any, what: str, receive: Callable[..., Any]) -> bytes:
        node, _, rest = what.partition("/")
        if scope["method"] == "POST":
            status = self._upgrades.hear(node, await _body(receive), monotonic())
            return self._upgrades.answer(node, status, await asyncio.to_thread(self._upgrades.offer), monotonic())
        token, _, name = rest.partition("/")
        self._upgrades.admit(node, token)
        authenticated(scope)
        return await asyncio.to_thread(self._upgrades.file, name)


async def _body(receive: Callable[..., Any]) -> bytes:
    body, more = b"", True
    while more:
        message = await receive()
        if message["type"] != "http.request":
            break
        body, more = body + message.get("body", b""), message.get("more_body", False)
        if len(body) > _MAX_BODY:
            raise Refused(f"a join request is limited to {_MAX_BODY} bytes")
    return body


async def serve_joining(joiner: Joiner, join: Join, upgrades: Upgrades | None = None) -> None:
    """Serves until it is cancelled; first waits for the certificate, which `vagus-controller provision` makes. Raises
    OSError when it cannot listen."""
    while True:
        if await asyncio.to_thread(Path(join.certificate_file).exists):
            break
        await asyncio.sleep(_LOOK_EVERY_S)
    await serve_until_cancelled(
        Site(joiner, upgrades),
        listen("new nodes", "join", join.host, join.port),
        connections=_MAX_CONNECTIONS,
        before_end=lambda: None,
        lifespan="off",
        ssl_certfile=join.certificate_file,
    )

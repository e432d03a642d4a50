"""The HTTPS site through which new machines join the fleet.

A new machine runs a one-line install command, the "join line". All four endpoints require the secret in that command.

    GET  /SECRET                  returns the script that the join line pipes to sh
    GET  /SECRET/release/FILE     returns a file of the release
    POST /SECRET/claim            uses up the secret, and returns the machine's keys and settings
    GET  /SECRET/state            returns the new node's progress

A shared line, which many machines use, has `POST /SECRET/check` too, and names the node in `GET /SECRET/state/NODE`.

Under /upgrade, existing nodes fetch releases and upgrade orders; see `vagus_protocol/upgrades.py`.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from pathlib import Path
from time import monotonic
from typing import IO, Any, Final

import msgspec
from msgspec.structs import replace

from vagus_controller.api.connections import connection_of, mark_authenticated
from vagus_controller.api.encoding import encoding_error
from vagus_controller.api.idle_connections import IdleConnections
from vagus_controller.api.serving import listen, serve_until_cancelled
from vagus_controller.config import JoinConfig
from vagus_controller.joining import tailnet_only
from vagus_controller.joining.joiner import Claim, Joiner
from vagus_controller.joining.shared_joiner import SharedClaim, SharedJoiner
from vagus_controller.models.records import Refused
from vagus_controller.upgrade.orders import Upgrades
from vagus_protocol.json_text import from_json
from vagus_protocol.upgrades import PATH as UPGRADE_PATH

log = logging.getLogger("vagus.joining")

_MAX_BODY_BYTES: Final = 16 * 1024
_MAX_CONNECTIONS: Final = 100
# A full server drops downloads only if they hold over half of its connections, so new machines stay well below that.
# One address cannot take all places. The other machines come back after `_RETRY_AFTER_S` seconds.
_MAX_DOWNLOADS, MAX_DOWNLOADS_PER_ADDRESS = 40, 32
_RETRY_AFTER_S: Final = 15
_CERTIFICATE_POLL_S: Final = 5.0
_LOOPBACK: Final = ("127.", "::1")
# Number of bytes read and sent at a time. A download holds only a few blocks in memory, however slow its client is.
_BLOCK_BYTES: Final = 1 << 16


class JoinSite:
    """The ASGI application that serves joining and upgrading nodes."""

    def __init__(
        self,
        joiner: Joiner,
        upgrades: Upgrades | None = None,
        shared: SharedJoiner | None = None,
        before_join: Callable[[], None] = lambda: None,
    ) -> None:
        self._before_join = before_join
        self._joiner = joiner
        self._shared = shared
        self._upgrades = upgrades or Upgrades()
        self.idle = IdleConnections(self._upgrades)
        # The client's address for each running download.
        self._downloads: list[str] = []

    async def __call__(self, scope: Any, receive: Callable[..., Any], send: Callable[..., Any]) -> None:
        if scope["type"] != "http":
            return
        secret, _, subpath = scope["path"].strip("/").partition("/")
        try:
            body = await _read_body(receive)
            if secret == UPGRADE_PATH and scope["method"] == "POST" and not encoding_error(scope, body):
                await self._answer_status(scope, subpath.partition("/")[0], body, send)
                return
            status, content = await self._handle(scope, secret, subpath, body)
        except Refused as refusal:
            status, content = 409, str(refusal).encode()
        except OSError as error:
            log.warning("cannot serve a joining node: %s", error)
            status, content = 503, b"the controller cannot read a file that this needs: its log says which"
        if isinstance(content, bytes):
            await _start_response(send, status, len(content))
            await send({"type": "http.response.body", "body": content})
        else:
            with content:
                # An upgrading agent cannot wait for its turn, and a rollout limits those downloads itself.
                await self._download(content, scope, receive, send, can_wait=secret != UPGRADE_PATH)

    async def _download(
        self, file: IO[bytes], scope: Any, receive: Callable[..., Any], send: Callable[..., Any], *, can_wait: bool
    ) -> None:
        client = scope["client"][0]
        is_full = len(self._downloads) >= _MAX_DOWNLOADS or self._downloads.count(client) >= MAX_DOWNLOADS_PER_ADDRESS
        if is_full and can_wait:
            reason = b"the controller is busy with the downloads of other machines: run the same line again later"
            await _start_response(send, 503, len(reason), (b"retry-after", b"%d" % _RETRY_AFTER_S))
            await send({"type": "http.response.body", "body": reason})
            return
        mark_authenticated(scope)
        self._downloads.append(client)
        try:
            await _stream_file(file, receive, send)
        finally:
            self._downloads.remove(client)

    async def _handle(self, scope: Any, secret: str, subpath: str, body: bytes) -> tuple[int, bytes | IO[bytes]]:
        if problem := encoding_error(scope, body):
            return 400, problem.encode()
        method = scope["method"]
        if secret == UPGRADE_PATH:
            return 200, await self._upgrade_file(subpath)
        self._before_join()
        if self._shared is not None and self._shared.has(secret):
            return await _handle_shared(self._shared, scope, secret, subpath, body)
        if method == "GET" and subpath == "":
            return 200, self._joiner.script(secret).encode()
        if method == "GET" and subpath.startswith("release/"):
            file: Path = self._joiner.release_file(secret, subpath.removeprefix("release/"))
            return 200, await asyncio.to_thread(_open, file)
        if method == "GET" and subpath == "state":
            return 200, msgspec.json.encode(self._joiner.progress(secret)._asdict())
        if method == "POST" and subpath == "claim":
            try:
                claim = from_json(body, Claim)
            except msgspec.MsgspecError as error:
                return 400, f"invalid join request: {error}".encode()
            client, server = scope["client"][0], scope["server"][0]
            is_local = client.startswith(_LOOPBACK) or client == server
            return 200, self._joiner.claim(secret, claim, client, is_local=is_local)
        return 404, b"nothing is served here"

    async def _answer_status(self, scope: Any, node: str, body: bytes, send: Callable[..., Any]) -> None:
        status = self._upgrades.receive_status(node, body, monotonic())
        offer = await asyncio.to_thread(self._upgrades.offer)
        connection = connection_of(scope) if self._upgrades.may_wait(node, status, monotonic()) else None
        is_held = connection is not None and self.idle.hold(node, connection.socket)
        answer = self._upgrades.answer(node, replace(status, can_wait=is_held), offer, monotonic())
        await _start_response(send, 200, len(answer))
        await send({"type": "http.response.body", "body": answer})
        if is_held and connection is not None and connection.transport is not None:
            # Free the TLS session without telling the node. The kernel already has the short answer.
            connection.transport.abort()

    async def _upgrade_file(self, subpath: str) -> IO[bytes]:
        node, _, rest = subpath.partition("/")
        token, _, name = rest.partition("/")
        self._upgrades.check_token(node, token)
        return await asyncio.to_thread(lambda: _open(self._upgrades.file(name)))


async def _handle_shared(
    shared: SharedJoiner, scope: Any, secret: str, subpath: str, body: bytes
) -> tuple[int, bytes | IO[bytes]]:
    client = scope["client"][0]
    action, _, name = subpath.partition("/")
    match scope["method"], action:
        case "GET", "":
            return 200, shared.script(secret, client).encode()
        case "GET", "release":
            file = shared.release_file(secret, name, client)
            return 200, await asyncio.to_thread(_open, file)
        case "GET", "state":
            return 200, msgspec.json.encode(shared.progress(secret, name, client)._asdict())
        case "POST", "check" | "claim":
            try:
                claim = from_json(body, SharedClaim)
            except msgspec.MsgspecError as error:
                return 400, f"invalid join request: {error}".encode()
            if action == "check":
                return 200, shared.check(secret, claim, client).encode()
            return 200, shared.claim(secret, claim, client)
    return 404, b"nothing is served here"


def _open(file: Path) -> IO[bytes]:
    return file.open("rb", buffering=0)


async def _start_response(send: Callable[..., Any], status: int, length: int, *more: tuple[bytes, bytes]) -> None:
    headers = [(b"content-type", b"application/octet-stream"), (b"content-length", str(length).encode()), *more]
    await send({"type": "http.response.start", "status": status, "headers": headers})


async def _stream_file(file: IO[bytes], receive: Callable[..., Any], send: Callable[..., Any]) -> None:
    """Send a file block by block. `send` waits while the connection's buffer is full."""
    remaining = os.fstat(file.fileno()).st_size
    await _start_response(send, 200, remaining)
    disconnected = asyncio.ensure_future(_wait_for_disconnect(receive))
    try:
        while remaining and not disconnected.done():
            block = await asyncio.to_thread(file.read, min(remaining, _BLOCK_BYTES))
            if not block:
                raise OSError("the file became shorter")
            remaining -= len(block)
            await send({"type": "http.response.body", "body": block, "more_body": True})
    except OSError as error:
        # It is too late to send an error status. The server will close the connection because the response is
        # incomplete, which tells the client that the download failed.
        log.warning("cannot serve a joining node: %s: %s", file.name, error)
    else:
        await send({"type": "http.response.body", "body": b""})
    finally:
        disconnected.cancel()


async def _wait_for_disconnect(receive: Callable[..., Any]) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass


async def _read_body(receive: Callable[..., Any]) -> bytes:
    body, more = b"", True
    while more:
        message = await receive()
        if message["type"] != "http.request":
            break
        body, more = body + message.get("body", b""), message.get("more_body", False)
        if len(body) > _MAX_BODY_BYTES:
            raise Refused(f"a join request is limited to {_MAX_BODY_BYTES} bytes")
    return body


async def serve_joining(
    joiner: Joiner,
    join: JoinConfig,
    upgrades: Upgrades | None = None,
    shared: SharedJoiner | None = None,
    before_join: Callable[[], None] = lambda: None,
) -> None:
    """Serve the join site until cancelled. Raises `OSError` if it cannot listen.

    Serving starts only once the certificate exists, which `vagus-controller provision` creates.
    """
    while True:
        if await asyncio.to_thread(Path(join.certificate_file).exists):
            break
        await asyncio.sleep(_CERTIFICATE_POLL_S)
    site = JoinSite(joiner, upgrades, shared, before_join)
    listener = listen("new nodes", "join", join.host, join.port)
    await serve_until_cancelled(
        site,
        listener._replace(clients=tailnet_only.CLIENTS) if tailnet_only.applies(join) else listener,
        max_connections=_MAX_CONNECTIONS,
        before_shutdown=site.idle.close_all,
        lifespan="off",
        ssl_certfile=join.certificate_file,
    )

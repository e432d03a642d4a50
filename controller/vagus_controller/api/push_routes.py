"""The URL to which a job reports its runs, in the forms that scripts for Healthchecks and Uptime Kuma use."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import parse_qsl

from litestar import Response, route
from litestar.exceptions import HTTPException
from litestar.handlers import HTTPRouteHandler

from vagus_controller.api.auth import ApiRequest
from vagus_controller.checks.push_inbox import PushInbox
from vagus_controller.core.checks.push_runs import Push
from vagus_controller.models.service_checks import PUSH_PATH

# Scripts send whole logs. A push counts even if its body is longer or slower than this, but the rest is not read.
_MAX_BODY_BYTES: Final = 100_000
_BODY_TIMEOUT_S: Final = 2.0
_MAX_MESSAGE_LENGTH: Final = 200
_MAX_EXIT_STATUS: Final = 255
_MILLISECONDS: Final = re.compile(r"\d{1,11}(\.\d*)?", re.ASCII)
# The colours of a terminal, and the characters that would make part of a message a command to copy.
_MARKUP: Final = re.compile(r"\x1b\[[0-9;]*[A-Za-z]|`")


def parse_push(action: str, query: Mapping[str, str]) -> Push | None:
    """Return None for /log, which says nothing about the run. Raises `HTTPException` for an unknown action."""
    if action == "log":
        return None
    if action in ("start", "fail"):
        return Push("start" if action == "start" else "failure")
    if re.fullmatch(r"[0-9]{1,3}", action) and int(action) <= _MAX_EXIT_STATUS:
        return Push("failure" if int(action) else "success", exit_status=int(action))
    if action:
        raise HTTPException(status_code=400, detail="the URL may end with /start, /fail, /log or a status up to /255")
    lasted_s = float(query["ping"]) / 1000 if _MILLISECONDS.fullmatch(query.get("ping", "")) else None
    return Push("success" if (query.get("status") or "up").lower() == "up" else "failure", lasted_s=lasted_s)


def as_message(text: str, token: str) -> str:
    """Return the end of a job's output as one line of plain text. Hide the token, which `set -x` would print."""
    end = _MARKUP.sub("", text[-10 * _MAX_MESSAGE_LENGTH :])
    line = " ".join("".join(each for each in end if each.isprintable() or each.isspace()).split()).replace(token, "…")
    return line if len(line) <= _MAX_MESSAGE_LENGTH else f"…{line[1 - _MAX_MESSAGE_LENGTH :]}"


async def _read_body(request: ApiRequest) -> str:
    body = bytearray()
    with suppress(TimeoutError):
        async with asyncio.timeout(_BODY_TIMEOUT_S):
            while len(body) < _MAX_BODY_BYTES and (event := await request.receive())["type"] == "http.request":
                body += event.get("body", b"")
                if not event.get("more_body"):
                    break
    return body[:_MAX_BODY_BYTES].decode(errors="replace")


async def _accept_any_body(_request: ApiRequest) -> None:
    """Take the place of the application's hook, which refuses a body that is long or not UTF-8."""


def push_routes(inbox: PushInbox | None) -> tuple[HTTPRouteHandler, ...]:
    @route(
        [PUSH_PATH + "{token:str}", PUSH_PATH + "{token:str}/{action:str}"],
        http_method=["GET", "POST", "PUT"],
        status_code=200,
        include_in_schema=False,
        before_request=_accept_any_body,
        opt={"public": True},
    )
    async def receive_push(request: ApiRequest) -> Response[str]:
        token = request.path_params["token"]
        if inbox is None or (check_id := inbox.find(token)) is None:
            raise HTTPException(status_code=404, detail="no check has this URL: copy the present one from its page")
        if not inbox.admit(check_id):
            detail = "a check accepts one request a second"
            raise HTTPException(status_code=429, detail=detail, headers={"Retry-After": "1"})
        query = dict(parse_qsl(request.scope["query_string"][:_MAX_BODY_BYTES].decode(errors="replace")))
        push, body = parse_push(request.path_params.get("action", ""), query), await _read_body(request)
        if push is not None:
            push = push._replace(message=as_message(query.get("msg") or body, token))
            inbox.receive(check_id, push, request.client.host if request.client else "")
        if query.keys().isdisjoint(("status", "msg", "ping")):
            return Response("OK", media_type="text/plain")
        return Response('{"ok":true}', media_type="application/json")

    return (receive_push,)

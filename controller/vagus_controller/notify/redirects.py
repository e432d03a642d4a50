"""Lets Apprise follow an HTTP redirect only if the notification survives it and no credential leaks.

Left alone, `requests` answers most redirects with an empty GET, and the 200 of a sign-in page then counts as a
delivery. Apprise can only turn all redirects off, so this module patches `requests`, which nothing else here uses.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, partial
from typing import Any, Final
from urllib.parse import SplitResult, parse_qsl, urlsplit

_KEEPS_BODY: Final = (307, 308)
_SIGN_IN: Final = re.compile(r"(?<![a-z])(?:log[-_]?[io]n|sign[-_]?in|sso|saml|o?auth(?:orize)?)(?![a-z])", re.I)
_WEB_PAGE: Final = re.compile(rb"<(?:!doctype|html|form)\b|password|\b(?:log|sign).?in\b", re.I)
_HARMLESS_HEADERS: Final = ("accept", "accept-encoding", "connection", "content-length", "content-type", "user-agent")
# These plugins keep their credentials in headers. Any other may put them into the body.
_PLAIN_BODY: Final = ("NotifyJSON", "NotifyForm", "NotifyXML", "NotifyNtfy")
# Google Apps Script runs a script, and then redirects to the script's output on this host.
_RESULT_HOST: Final = "script.googleusercontent.com"
_TO_SIGN_IN: Final = "to a sign-in page or another web page: let this URL pass without a sign-in, or use the final URL"

_is_body_secret: ContextVar[bool] = ContextVar("is_body_secret", default=True)


class RedirectRefused(Exception):
    """The message is free of secrets, so it names no URL."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(f"HTTP {status}, a redirect {reason}")


@contextmanager
def guarding(service: Any) -> Iterator[None]:
    """Raise `RedirectRefused` from the requests of this Apprise service that a redirect would spoil."""
    _patch_requests()
    is_plain = type(service).__name__ in _PLAIN_BODY and not getattr(service, "payload_extras", None)
    token = _is_body_secret.set(not is_plain)
    try:
        yield
    finally:
        _is_body_secret.reset(token)


@cache
def _patch_requests() -> None:
    from requests import Session

    rebuild_method = Session.rebuild_method

    def check_and_rebuild(session: Session, request: Any, response: Any) -> None:
        _prepare(request, response)
        rebuild_method(session, request, response)

    Session.rebuild_method = check_and_rebuild  # type: ignore[method-assign,assignment]


def _prepare(request: Any, redirect: Any) -> None:
    """Make the `request` that follows the response `redirect` safe, or raise `RedirectRefused`."""
    old, new, status = urlsplit(redirect.request.url), urlsplit(request.url), redirect.status_code
    if (old.scheme, new.scheme) == ("https", "http"):
        raise RedirectRefused(status, "from HTTPS to plain HTTP: correct the server, or use the final URL")
    if new.hostname != old.hostname:
        for name in [name for name in request.headers if name.lower() not in _HARMLESS_HEADERS]:
            del request.headers[name]
    # A request with neither body nor query carries no notification. Matrix finds its server that way.
    if not (request.body or old.query) or (new.hostname == _RESULT_HOST and status not in _KEEPS_BODY):
        return
    if _sign_in_words(new) - _sign_in_words(old):
        raise RedirectRefused(status, _TO_SIGN_IN)
    is_kept = status in _KEEPS_BODY if request.body else set(parse_qsl(old.query)) <= set(parse_qsl(new.query))
    if not is_kept:
        raise RedirectRefused(status, "that drops the notification: use the final URL, which must need no sign-in")
    if new.hostname != old.hostname and request.body and _is_body_secret.get():
        raise RedirectRefused(status, "to another host, which must not get the credentials: use the final URL")
    if (new.hostname, new.path.rstrip("/"), new.query) != (old.hostname, old.path.rstrip("/"), old.query):
        request.hooks = {"response": [*request.hooks["response"], partial(_refuse_web_page, status)]}


def _sign_in_words(url: SplitResult) -> set[str]:
    return set(_SIGN_IN.findall(f"{url.hostname}{url.path}"))


def _refuse_web_page(status: int, response: Any, **_options: object) -> None:
    is_html = "html" in response.headers.get("content-type", "html")
    if is_html and response.ok and not response.is_redirect and _WEB_PAGE.search(response.content):
        raise RedirectRefused(status, _TO_SIGN_IN)

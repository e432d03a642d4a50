"""Authenticates and authorises requests, by bearer token or by session cookie.

Every route requires authentication unless it sets `opt={"public": True}`. Viewers can read. Requests that change
something require the operator role, unless the route sets `opt={"viewer": True}`. A public route can ask
`is_signed_in` before it shows details.
"""

from __future__ import annotations

import errno
import logging
import os
import secrets
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

from litestar import Request
from litestar.datastructures import Cookie, Headers, State
from litestar.enums import ScopeType
from litestar.exceptions import HTTPException
from litestar.types import ASGIApp, Receive, Scope, Send

from vagus_controller.accounts.access import AccessManager, Identity
from vagus_controller.accounts.browsers import browser_name
from vagus_controller.accounts.files import MIN_TOKEN_LENGTH, token_file
from vagus_controller.api.connections import mark_authenticated
from vagus_controller.storage.state_file import FileCondition
from vagus_runtime import settings
from vagus_runtime.settings import ConfigError

ApiRequest = Request[object, object, State]

SESSION_COOKIE: Final = "vagus_session"
# Cookie that identifies a browser that has signed in before; see `accounts/throttle.py`.
DEVICE_COOKIE: Final = "vagus_device"
DEVICE_COOKIE_MAX_AGE_S: Final = 400 * 86400
# This header proves that a request comes from the vagus page. A page on another site can send a custom header only
# after a successful CORS preflight, and this server never approves a preflight.
PAGE_HEADER: Final = "x-vagus-request"
ACTOR_HEADER: Final = "x-vagus-who"
_MAX_ACTOR_LENGTH: Final = 64
_MAX_COOKIES: Final = 180
_API_PREFIXES: Final = ("/api/", "/metrics")
_SAFE_METHODS: Final = ("GET", "HEAD", "OPTIONS")


def load_token(file: str) -> str:
    """Return the bearer token in `file`. Raises `ConfigError`.

    A file that is missing, empty or damaged beyond repair is created with a random token and mode 0600.
    """
    path, stored = Path(file), token_file(file)
    is_damaged = stored.repair() in (FileCondition.LOST, FileCondition.RECOVERABLE)
    if is_damaged or not os.path.lexists(path) or (path.is_file() and not path.stat().st_size):
        token = secrets.token_urlsafe(32)
        try:
            stored.write(f"{token}\n".encode())
        except OSError as error:
            problem = f"{path}: cannot create http.token_file: {error.strerror}"
            if not is_damaged and error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise ConfigError([problem]) from None
            logging.getLogger("vagus").error(
                "%s; vagusctl needs it: free some space or check the disk, then restart", problem
            )
        return token
    token = settings.read_line(path, secret=True)
    if len(token) < MIN_TOKEN_LENGTH or not token.isascii() or not token.isprintable() or " " in token:
        raise ConfigError(
            [
                f"{path}: the token must be at least {MIN_TOKEN_LENGTH} ASCII characters without spaces; remove the "
                "file to generate a new token at the next start"
            ]
        )
    return token


class SiteOrigin:
    """Uses the web page's external URL to detect cross-site requests and to set the Secure flag of cookies."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self._host = parts.netloc
        self._secure = parts.scheme == "https"

    def is_secure(self, request: ApiRequest) -> bool:
        """Return whether the browser uses HTTPS.

        A proxy may forward an HTTPS request as plain HTTP. Such a request counts as secure if the page's external URL
        uses HTTPS and the Host header matches that URL.
        """
        return request.url.scheme == "https" or (self._secure and request.headers.get("host") == self._host)

    def is_cross_site(self, headers: Headers) -> bool:
        """Return whether the request came from a page on another site, according to the browser's headers.

        Over plain HTTP, browsers send no Sec-Fetch-Site header, so the Origin header is checked instead. The origin
        "null" counts as the same site. Browsers send "null" for our own forms, because our referrer policy is
        `no-referrer`.
        """
        site = headers.get("sec-fetch-site")
        if site is not None:
            return site not in ("same-origin", "none")
        origin = headers.get("origin")
        return origin not in (None, "null") and urlsplit(origin or "").netloc not in (headers.get("host"), self._host)

    def make_cookie(self, request: ApiRequest, key: str, value: str, max_age: int | None, path: str = "/") -> Cookie:
        """Build an HttpOnly cookie with SameSite=Lax.

        With Lax, the user stays signed in after following a link from a chat or an email, and after returning from an
        OpenID provider. The cookie alone does not authorise a request that changes something (see `AuthMiddleware`).
        """
        return Cookie(
            key=key,
            value=value,
            max_age=max_age,
            path=path,
            httponly=True,
            samesite="lax",
            secure=self.is_secure(request),
        )


def get_cookies(headers: Headers, key: str) -> list[str]:
    """Return all values of the cookie `key`. There can be several, because a parent domain can set the same cookie.

    This function parses the header itself. Other programs' cookies may be malformed, and `http.cookies` would stop at
    the first malformed cookie.
    """
    pairs = (pair.partition("=") for line in headers.getall("cookie", []) for pair in line.split(";"))
    return [value.strip(' "') for name, _, value in pairs if name.strip() == key][:_MAX_COOKIES]


def get_cookie(headers: Headers, key: str) -> str:
    """Return the first value of the cookie `key`, or "". Browsers send the cookie with the longest path first."""
    return next(iter(get_cookies(headers, key)), "")


def client_address(request: ApiRequest) -> str:
    """Return the client's address. For IPv6, return the /64 network, because one customer usually owns a whole /64."""
    host = request.client.host if request.client is not None else "?"
    return ":".join(host.split("%")[0].split(":")[:4]) + "::/64" if host.count(":") > 1 else host


def client_browser(request: ApiRequest) -> str:
    return browser_name(request.headers.get("user-agent", ""))


def get_identity(request: ApiRequest) -> Identity:
    caller: Identity = request.state.identity
    return caller


def is_signed_in(request: ApiRequest) -> bool:
    """Return whether a request to a public route has a valid token or session."""
    return request.state.authenticate() is not None


def can_see_accounts(request: ApiRequest) -> bool:
    """Return whether the caller may see other users' accounts and sign-ins, on any route."""
    return get_identity(request).role == "operator"


def require_manager(request: ApiRequest) -> Identity:
    """Return the caller's identity, or fail with 403 if the caller uses an API token.

    Otherwise, an attacker with a leaked API token could create a user or another token. The attacker would then keep
    access after the leaked token is revoked.
    """
    caller = get_identity(request)
    if caller.via == "token":
        raise HTTPException(
            status_code=403,
            detail="an API token cannot change accounts, notification channels or the heartbeat: sign in on the page, "
            "or use the token in http.token_file",
        )
    return caller


def _claimed_name(headers: Headers) -> str:
    claimed_name = "".join(char for char in headers.get(ACTOR_HEADER, "") if char.isprintable())[
        :_MAX_ACTOR_LENGTH
    ].strip()
    return claimed_name or "the API"


class AuthMiddleware:
    """Authenticates each request to a non-public route, and checks that the caller may make the request.

    The middleware stores three values in the request state. `identity` is the caller. `who` is the caller's name for
    the audit log. `still()` returns whether the caller is still signed in with the same role. Long-running responses
    call `still()` repeatedly.
    """

    def __init__(self, access: AccessManager, site: SiteOrigin) -> None:
        self._access = access
        self._site = site

    def __call__(self, app: ASGIApp) -> ASGIApp:
        async def guarded(scope: Scope, receive: Receive, send: Send) -> None:
            opt = scope["route_handler"].opt
            if opt.get("public"):
                scope["state"]["authenticate"] = self._make_authenticator(Headers.from_scope(scope))
            elif scope["type"] == ScopeType.HTTP:
                headers = Headers.from_scope(scope)
                authenticate = self._make_authenticator(headers)
                caller = authenticate()
                if caller is None:
                    await _reject_unauthenticated(scope, send)
                    return
                if scope["method"] not in _SAFE_METHODS:
                    self._authorize_change(caller, headers, opt)
                mark_authenticated(scope)
                scope["state"].update(identity=caller, who=caller.actor, still=lambda: authenticate() == caller)
            await app(scope, receive, send)

        return guarded

    def _make_authenticator(self, headers: Headers) -> Callable[[], Identity | None]:
        scheme, _, bearer = headers.get("authorization", "").partition(" ")
        if scheme:
            token, claimed_name = bearer.strip() if scheme.lower() == "bearer" else "", _claimed_name(headers)
            return lambda: self._access.authenticate_token(token, claimed_name)
        sessions = get_cookies(headers, SESSION_COOKIE)
        return lambda: next(filter(None, map(self._access.authenticate_session, sessions)), None)

    def _authorize_change(self, caller: Identity, headers: Headers, opt: dict[str, Any]) -> None:
        if caller.via == "session" and (PAGE_HEADER not in headers or self._site.is_cross_site(headers)):
            raise HTTPException(
                status_code=403,
                detail=f"requests with a session cookie must come from this site and include {PAGE_HEADER}",
            )
        if caller.role != "operator" and not opt.get("viewer"):
            raise HTTPException(status_code=403, detail=f"{caller.actor} is a viewer: this requires the operator role")


async def _reject_unauthenticated(scope: Scope, send: Send) -> None:
    """Reject an unauthenticated request: redirect a page request to the sign-in form, or answer 401."""
    path = scope["path"]
    if not path.startswith(_API_PREFIXES):
        query = scope["query_string"].decode("latin-1")
        target = path + (f"?{query}" if query else "")
        params = {} if target == "/" else {"next": target}
        if get_cookie(Headers.from_scope(scope), SESSION_COOKIE):
            params["over"] = "1"
        login_url = f"/login?{urlencode(params)}".rstrip("?").encode()
        headers = [(b"location", login_url), (b"content-length", b"0"), (b"cache-control", b"no-store")]
        await send({"type": "http.response.start", "status": 303, "headers": headers})
        await send({"type": "http.response.body", "body": b"", "more_body": False})
        return
    raise HTTPException(
        status_code=401,
        detail="authentication required: sign in on the page, or send `Authorization: Bearer TOKEN` with an "
        "API token or the token in the controller's http.token_file",
        headers={"WWW-Authenticate": "Bearer"},
    )

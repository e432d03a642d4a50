"""Routes for signing in to the web page and signing out."""

from __future__ import annotations

import html
from functools import partial
from typing import Final
from urllib.parse import quote

from litestar import get, post
from litestar.exceptions import HTTPException
from litestar.handlers import HTTPRouteHandler
from litestar.response import Response

from vagus_controller.accounts import root_link
from vagus_controller.accounts.access import (
    AccessManager,
    AccountsUnreadable,
    SignInSecrets,
    TooManyAttempts,
    WrongCredentials,
)
from vagus_controller.accounts.passwords import HasherBusy
from vagus_controller.accounts.sessions import STAY_S
from vagus_controller.api import auth
from vagus_controller.api.auth import ApiRequest, SiteOrigin
from vagus_controller.api.page import render_template
from vagus_controller.models.phrases import sentence
from vagus_controller.models.records import Refused
from vagus_controller.storage.state_file import SaveError

_MAX_FIELD_LENGTH: Final = 300
_EXPIRED_NOTE: Final = '<p class="note" role="status">Your session has expired. Sign in again to continue.</p>'
_DEAD_LINK: Final = "This link is used, too old or incomplete: run `sudo vagus-controller users sign-in-link` again."
_STAY_CHOICE: Final = '<label class="check"><input type="checkbox" name="stay"{}> Stay signed in on this device</label>'


def is_local_path(path: str) -> bool:
    """Return whether `path` is a safe redirect target, which no browser could interpret as another host."""
    return path.startswith("/") and path[1:2] not in ("/", "\\") and path.isascii() and path.isprintable()


def render_login_form(
    access: AccessManager,
    error_text: str = "",
    status_code: int = 200,
    *,
    oidc: str = "",
    next_path: str = "",
    expired: bool = False,
    stays: bool = False,
) -> Response[str]:
    """Render the sign-in page.

    `oidc` is the OpenID provider's name, or "" if there is none. `next_path` is the path to open after signing in.
    `expired` shows a note that the session has expired. `stays` ticks "Stay signed in".
    """
    next_path = next_path if is_local_path(next_path) else ""
    query = f"?next={quote(next_path, safe='')}" if next_path else ""
    methods = render_template(
        "login_password" if access.allows_passwords else "login_provider",
        oidc=f'<a class="button" href="/login/oidc{query}">Sign in with {html.escape(oidc)}</a>' if oidc else "",
        stay=_STAY_CHOICE.format(" checked" if stays else "") if access.may_stay else "",
    )
    text = render_template(
        "login",
        words=f'<p class="trouble" role="alert">{html.escape(error_text)}</p>'
        if error_text
        else _EXPIRED_NOTE
        if expired
        else "",
        methods=methods,
        next=html.escape(next_path),
    )
    return Response(text, media_type="text/html", status_code=status_code)


def signed_in_response(
    access: AccessManager,
    site: SiteOrigin,
    request: ApiRequest,
    secrets: SignInSecrets,
    next_path: str,
    session_s: float,
) -> Response[str]:
    for session in auth.get_cookies(request.headers, auth.SESSION_COOKIE):
        access.discard_session(session)
    cookies = [site.make_cookie(request, auth.SESSION_COOKIE, secrets.session, int(session_s))]
    if secrets.device:
        cookies.append(
            site.make_cookie(request, auth.DEVICE_COOKIE, secrets.device, auth.DEVICE_COOKIE_MAX_AGE_S, "/login")
        )
    location = next_path if is_local_path(next_path) else "/"
    return Response("", status_code=303, headers={"Location": location}, cookies=cookies)


def login_routes(access: AccessManager, site: SiteOrigin, session_s: float, oidc: str) -> tuple[HTTPRouteHandler, ...]:
    """Return the sign-in and sign-out routes. `oidc` is the OpenID provider's name, or "" if there is none."""

    def require_same_site(request: ApiRequest) -> None:
        if site.is_cross_site(request.headers):
            raise HTTPException(
                status_code=403, detail="this form was submitted from another site; open the sign-in page directly"
            )

    @get("/login", include_in_schema=False, sync_to_thread=False, opt={"public": True})
    def login_form(request: ApiRequest) -> Response[str]:
        query = request.query_params
        return render_login_form(access, oidc=oidc, next_path=query.get("next", ""), expired="over" in query)

    @post("/login", include_in_schema=False, opt={"public": True})
    async def login(request: ApiRequest) -> Response[str]:
        require_same_site(request)
        fields = await request.form()
        name, password, next_path = (_field_text(fields.get(key)) for key in ("user", "password", "next"))
        device = auth.get_cookie(request.headers, auth.DEVICE_COOKIE)
        stays = access.may_stay and "stay" in fields
        form_again = partial(render_login_form, access, oidc=oidc, next_path=next_path, stays=stays)
        try:
            secrets = await access.sign_in(
                name.strip(),
                password,
                auth.client_address(request),
                device,
                browser=auth.client_browser(request),
                stays=stays,
            )
        except Refused as error:
            return form_again(sentence(str(error)), 403)
        except AccountsUnreadable:
            error_text = (
                "Sign-in failed. The controller's accounts.json is damaged or unreadable, so your account may be "
                "missing. On the controller, `sudo vagusctl incidents` shows what to do."
            )
            return form_again(error_text, 403)
        except WrongCredentials as error:
            error_text = f"Wrong username or password. {error}".strip()
            return form_again(error_text, 403)
        except TooManyAttempts as error:
            response = form_again(f"{error}.".capitalize(), 429)
            response.headers["Retry-After"] = str(error.wait_s)
            return response
        except HasherBusy:
            return form_again("Too many sign-ins at once: try again.", 503)
        return signed_in_response(access, site, request, secrets, next_path, STAY_S if stays else session_s)

    @get(root_link.PATH, include_in_schema=False, sync_to_thread=False, opt={"public": True})
    def login_root(request: ApiRequest) -> Response[str]:
        code = request.query_params.get("code", "")
        secrets = access.sign_in_root(code, auth.client_address(request), auth.client_browser(request))
        if secrets is None:
            return render_login_form(access, _DEAD_LINK, 403, oidc=oidc)
        return signed_in_response(access, site, request, secrets, "/", session_s)

    @post("/logout", include_in_schema=False, opt={"public": True})
    async def logout(request: ApiRequest) -> Response[str]:
        require_same_site(request)
        response = Response("", status_code=303, headers={"Location": "/login"})
        try:
            await access.sign_out(auth.get_cookies(request.headers, auth.SESSION_COOKIE))
        except SaveError as error:
            response = render_login_form(access, sentence(str(error)), 503, oidc=oidc)
        response.set_cookie(site.make_cookie(request, auth.SESSION_COOKIE, "", 0))
        return response

    return (login_form, login, login_root, logout)


def _field_text(value: object) -> str:
    return value if isinstance(value, str) and len(value) <= _MAX_FIELD_LENGTH else ""

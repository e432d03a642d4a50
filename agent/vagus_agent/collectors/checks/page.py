"""Checks a URL as a browser would open it: with redirects and their cookies. The page's content stays on the node."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import aclosing, suppress
from functools import partial
from ipaddress import ip_address
from typing import Any, Final, cast
from urllib.parse import quote, unquote, urljoin

from vagus_agent.collectors import http
from vagus_agent.collectors.checks import web
from vagus_agent.collectors.checks.run import CheckFailed, CheckRun
from vagus_agent.collectors.checks.tls import CertificateRule
from vagus_protocol import checks
from vagus_protocol.checks import CheckTarget, InvalidCheck
from vagus_protocol.messages import CheckFailure, CheckHint, CheckOrder
from vagus_runtime import threads

# The file exists if the node's owner allows checks to search private pages for a text, and to log in to them. Only
# root can create it. The demos leave /etc alone, and give their agents another path.
CONSENT_FILE = os.environ.get("VAGUS_PRIVATE_PAGES_FILE", "/etc/vagus/read-private-pages")

_REDIRECTS: Final = (301, 302, 303, 307, 308)
_MAX_LOCATION_LENGTH: Final = 4096
# The pages that web servers and proxies show for a name that they do not know. They are within the first few kilobytes.
_DEFAULT_PAGE: Final = re.compile(
    rb"<title>\s*(Welcome to (nginx|OpenResty)|Default Site|Apache2 \w+ Default Page|Caddy works|Welcome page)"
    rb"|Welcome to (our server|your SWAG instance)|<h1>It works!</h1>"
)
_DEFAULT_PAGE_BYTES: Final = 4096


async def check_page(
    origin: CheckTarget, order: CheckOrder, run: CheckRun, login: Mapping[str, str], *, is_trial: bool
) -> None:
    target, redirects = origin, list[tuple[CheckTarget, http.Response]]()
    rule = CertificateRule(accepts_untrusted=order.accept_self_signed, pin=order.certificate)
    for _ in range(checks.MAX_REDIRECTS + 1):
        cookies = "; ".join(filter(None, (login.get("Cookie"), _cookie_header(redirects, target).get("Cookie"))))
        headers = {**login, "Cookie": cookies} if cookies else login
        admit = partial(_require_consent, "a login to a private service") if login else None
        async with web.get(target, run, rule, headers, admit) as (response, ends):
            location = response.header("location")
            if response.status == order.status or response.status not in _REDIRECTS or not location:
                _require_status(response.status, order.status, run.where)
                if origin.text:
                    await _require_text(response, ends, origin.text, run.where)
                elif is_trial and _is_another_server(origin, target):
                    run.note(hint=CheckHint.OTHER_SERVER.value)
                elif is_trial and await _is_default_page(response):
                    run.note(hint=CheckHint.DEFAULT_PAGE.value)
                return
            redirects.append((target, response))
        source, target = target, _redirect(target, location, origin)
        login = login if _keeps_login(source, target) else {}
        if _exposes_url(origin, target):
            raise CheckFailed(CheckFailure.BAD_REDIRECT, f"{origin} redirects its URL to another server without HTTPS")
        run.where, run.is_redirected = f"the redirect target of {origin}", True
    raise CheckFailed(CheckFailure.BAD_REDIRECT, f"{origin} redirects more than {checks.MAX_REDIRECTS} times")


def _require_status(status: int, expected: int | None, where: str) -> None:
    if expected is None and status >= 400:
        raise CheckFailed(CheckFailure.STATUS, f"{where} returned {status}")
    if expected is not None and status != expected:
        raise CheckFailed(CheckFailure.STATUS, f"{where} returned {status}, expected {expected}")


def _keeps_login(source: CheckTarget, target: CheckTarget) -> bool:
    """A login stays with its server, and follows only the usual redirect from http to https."""
    steps = (source.scheme, source.port), (target.scheme, target.port)
    return source.host == target.host and (steps[0] == steps[1] or steps == (("http", 80), ("https", 443)))


async def _require_consent(what: str, ends: tuple[str, str]) -> None:
    server, local = (ip_address(end.partition("%")[0]) for end in ends)
    if checks.is_private(server, local) and not await threads.run("checks", partial(os.path.exists, CONSENT_FILE)):
        reason = f"{what} needs the node's consent. To give it, run `{checks.CONSENT_COMMAND}` there"
        raise CheckFailed(CheckFailure.NOT_ALLOWED, reason)


async def _require_text(response: http.Response, ends: tuple[str, str], text: str, where: str) -> None:
    """Each answer to "does the page contain this?" reveals a bit of the page, so a private page needs consent."""
    await _require_consent("a text in a private page", ends)
    async with aclosing(web.bodies(response)) as bodies:
        async for body in bodies:
            if await threads.run("checks", partial(_contains, body, text, response.header("content-type"))):
                return
    is_cut = len(body) == checks.MAX_BODY_BYTES
    part = f"the first {checks.MAX_BODY_BYTES >> 10} KiB of its page" if is_cut else "its page"
    raise CheckFailed(CheckFailure.NO_TEXT, f"{where} answers, but the expected text is not in {part}")


def _contains(body: bytes, text: str, content_type: str) -> bool:
    """This takes up to 0.2 s. UTF-8 counts whatever charset the server names, because many name a wrong one."""
    if text.encode() in body:
        return True
    from html import unescape

    from w3lib import encoding

    pages = [encoding.html_to_unicode(content_type, body)[1]]
    if not (encoding.http_content_type_encoding(content_type) or encoding.html_body_declared_encoding(body)):
        # A small device's page has too little text for a good guess.
        pages.append(body.decode("cp1252", "replace"))
    return any(text in page or text in unescape(page) for page in pages)


def _exposes_url(origin: CheckTarget, target: CheckTarget) -> bool:
    """Return whether `target` repeats the path or the query of an https URL, which may be a token, without TLS.

    Port 80 of the same host is exempt: a service behind a proxy redirects there, and the proxy back to https.
    """
    if (origin.scheme, target.scheme) != ("https", "http") or (target.host, target.port) == (origin.host, 80):
        return False
    return any(part in unquote(target.path) for part in unquote(origin.path).split("?") if part.strip("/"))


def _is_another_server(origin: CheckTarget, final: CheckTarget) -> bool:
    """A redirect to https, or to the same name with or without "www.", stays with the service."""
    first, last = (each.host.removesuffix(".").removeprefix("www.") for each in (origin, final))
    return first != last or (origin.scheme == final.scheme and origin.port != final.port)


async def _is_default_page(response: http.Response) -> bool:
    async with aclosing(web.bodies(response, _DEFAULT_PAGE_BYTES)) as bodies:
        return bool(_DEFAULT_PAGE.search(await anext(bodies)))


def _redirect(target: CheckTarget, location: str, origin: CheckTarget) -> CheckTarget:
    url = ""
    with suppress(ValueError):
        url = urljoin(target.url, quote(location, safe="%/:?#[]@!$&'()*+,;=", encoding="latin-1"))
    is_usable = url.lower().startswith(("http://", "https://")) and len(url) <= _MAX_LOCATION_LENGTH
    found = checks.parse_target(url if is_usable else "")
    if not isinstance(found, InvalidCheck):
        return found
    if found.is_link_local:
        raise CheckFailed(CheckFailure.LINK_LOCAL, f"{origin} redirects to a link-local address, which is not allowed")
    raise CheckFailed(CheckFailure.BAD_REDIRECT, f"{origin} redirects to something other than a valid http(s) URL")


def _cookie_header(redirects: list[tuple[CheckTarget, http.Response]], target: CheckTarget) -> dict[str, str]:
    """Return the cookies that this run's redirects have set for `target`. Only a cookie loads the jar's 2 MB."""
    if not any(response.header("set-cookie") for _, response in redirects):
        return {}
    from http.cookiejar import CookieJar, DefaultCookiePolicy
    from urllib.request import Request

    jar = CookieJar(DefaultCookiePolicy(strict_ns_domain=DefaultCookiePolicy.DomainStrictNonDomain))
    for source, response in redirects:
        jar.extract_cookies(cast(Any, response), Request(source.url))
    jar.add_cookie_header(request := Request(target.url))
    return dict(request.header_items())

"""Checks a URL as a browser would open it: with redirects and their cookies. The page's content stays on the node."""

from __future__ import annotations

import os
import re
from contextlib import aclosing, suppress
from functools import partial
from ipaddress import ip_address
from typing import Final
from urllib.parse import quote, urljoin

from vagus_agent.collectors.checks import web
from vagus_agent.collectors.checks.run import CheckFailed, CheckRun
from vagus_agent.collectors.checks.tls import CertificateRule
from vagus_protocol import checks
from vagus_protocol.checks import CheckTarget, InvalidCheck
from vagus_protocol.messages import CheckFailure, CheckHint, CheckOrder
from vagus_runtime import threads

# The file exists if the node's owner allows checks to search private pages for a text. Only root can create it.
CONSENT_FILE = "/etc/vagus/read-private-pages"

_REDIRECTS: Final = (301, 302, 303, 307, 308)
_MAX_LOCATION_LENGTH: Final = 4096
# The pages that web servers and proxies show for a name that they do not know. They are within the first few kilobytes.
_DEFAULT_PAGE: Final = re.compile(
    rb"<title>\s*(Welcome to (nginx|OpenResty)|Default Site|Apache2 \w+ Default Page|Caddy works|Welcome page)"
    rb"|Welcome to (our server|your SWAG instance)|<h1>It works!</h1>"
)
_DEFAULT_PAGE_BYTES: Final = 4096


async def check_page(origin: CheckTarget, order: CheckOrder, run: CheckRun, *, is_trial: bool) -> None:
    target, cookies = origin, _Cookies()
    rule = CertificateRule(accepts_untrusted=order.accept_self_signed, pin=order.certificate)
    for _ in range(checks.MAX_REDIRECTS + 1):
        async with web.get(target, run, rule, cookies.header_for(target)) as response:
            location = response.headers.get("location", "").strip()
            if response.status == order.status or response.status not in _REDIRECTS or not location:
                _require_status(response.status, order.status, run.where)
                if origin.text:
                    await _require_text(response, origin.text, run.where)
                elif is_trial and _is_another_server(origin, target):
                    run.note(hint=CheckHint.OTHER_SERVER.value)
                elif is_trial and await _is_default_page(response):
                    run.note(hint=CheckHint.DEFAULT_PAGE.value)
                return
            cookies.store(target, response)
        target = _redirect(target, location, origin)
        run.where, run.is_redirected = f"the redirect target of {origin}", True
    raise CheckFailed(CheckFailure.BAD_REDIRECT, f"{origin} redirects more than {checks.MAX_REDIRECTS} times")


def _require_status(status: int, expected: int | None, where: str) -> None:
    if expected is None and status >= 400:
        raise CheckFailed(CheckFailure.STATUS, f"{where} returned {status}")
    if expected is not None and status != expected:
        raise CheckFailed(CheckFailure.STATUS, f"{where} returned {status}, expected {expected}")


async def _require_text(response: web.WebResponse, text: str, where: str) -> None:
    """Each answer to "does the page contain this?" reveals a bit of the page, so a private page needs consent."""
    server, local = (ip_address(end.partition("%")[0]) for end in response.ends)
    if checks.is_private(server, local) and not await threads.run("checks", partial(os.path.exists, CONSENT_FILE)):
        reason = f"a text in a private page needs the node's consent. To give it, run `{checks.CONSENT_COMMAND}` there"
        raise CheckFailed(CheckFailure.NOT_ALLOWED, reason)
    size = 0
    async with aclosing(response.bodies()) as bodies:
        async for body in bodies:
            if _contains(body, text, response.headers.get_content_charset() or ""):
                return
            size = len(body)
    # The framing of a chunked body also counts against the limit.
    part = (
        f"the first {checks.MAX_BODY_BYTES >> 10} KiB of its page" if size > checks.MAX_BODY_BYTES / 2 else "its page"
    )
    raise CheckFailed(CheckFailure.NO_TEXT, f"{where} answers, but the expected text is not in {part}")


def _contains(body: bytes, text: str, charset: str) -> bool:
    # Encode the text rather than decode the body, because the server names the codec, and some codecs are slow.
    for encoding in ("utf-8", charset or "cp1252"):
        with suppress(LookupError, ValueError):
            if text.encode(encoding) in body:
                return True
    if b"&" not in body:
        return False
    from html import unescape

    return text in unescape(body.decode(errors="replace"))


def _is_another_server(origin: CheckTarget, final: CheckTarget) -> bool:
    """A redirect to https, or to the same name with or without "www.", stays with the service."""
    first, last = (each.host.removesuffix(".").removeprefix("www.") for each in (origin, final))
    return first != last or (origin.scheme == final.scheme and origin.port != final.port)


async def _is_default_page(response: web.WebResponse) -> bool:
    async with aclosing(response.bodies(_DEFAULT_PAGE_BYTES)) as bodies:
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


class _Cookies:
    """The cookies of one run. `http.cookiejar` needs `urllib.request`, which is too large for the agent."""

    def __init__(self) -> None:
        # The value and the Secure flag by domain and name. A domain with a leading dot includes its subdomains.
        self._cookies: dict[tuple[str, str], tuple[str, bool]] = {}

    def store(self, target: CheckTarget, response: web.WebResponse) -> None:
        for line in response.headers.get_all("set-cookie", []):
            (name, _, value), *rest = (part.strip().partition("=") for part in line.split(";"))
            attributes = {key.lower(): text.lower() for key, _, text in rest}
            domain = f".{attributes.get('domain', '').removeprefix('.')}"
            is_shared = domain.count(".") > 1 and f".{target.host}".endswith(domain)
            self._cookies[domain if is_shared else target.host, name] = value, "secure" in attributes

    def header_for(self, target: CheckTarget) -> dict[str, str]:
        pairs = [
            f"{name}={value}"
            for (domain, name), (value, is_secure) in self._cookies.items()
            if (f".{target.host}".endswith(domain) if domain.startswith(".") else domain == target.host)
            and (target.scheme == "https" or not is_secure)
        ]
        return {"Cookie": "; ".join(pairs)} if pairs else {}

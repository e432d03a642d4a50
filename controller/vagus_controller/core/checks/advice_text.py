"""Says how to get from the result of a trial to a check that tests the service."""

from __future__ import annotations

from typing import Final, NamedTuple

from vagus_controller.models.service_checks import CheckOption
from vagus_protocol import checks
from vagus_protocol.checks import CheckTarget
from vagus_protocol.messages import CheckFailure, CheckHint, CheckOrder, Service


class TrialAdvice(NamedTuple):
    """`offer` is the option that would help. The page and vagusctl each show how to set it."""

    text: str = ""
    offer: CheckOption = ""


_OWN_PORT: Final = "the service's own address and port"
_NO_LOGIN: Final = "a URL that needs no login, such as its health page"
_HINTS: Final[dict[str, str]] = {
    CheckHint.OTHER_SERVER: (
        "The URL redirects to another server, which gave this answer. If that is a login portal, the check stays up "
        f"when the service dies. Check {_OWN_PORT}, or {_NO_LOGIN}"
    ),
    CheckHint.DEFAULT_PAGE: (
        "This is the default page of a web server or proxy, so the check stays up when the service dies. Check the "
        f"host name that the proxy knows, or {_OWN_PORT}"
    ),
}
_ADVICE: Final[dict[str, TrialAdvice]] = {
    CheckFailure.REFUSED: TrialAdvice(
        "The device is on, but nothing listens on this port. Correct the port, or start the service. If it listens "
        "only on localhost, check localhost from its own node"
    ),
    CheckFailure.NO_ADDRESS: TrialAdvice("Correct the name, or use the device's IP address"),
    CheckFailure.NO_TEXT: TrialAdvice(
        "Choose a text from the page's source, with the same capital letters. A check runs no scripts, and fills in "
        "no login form"
    ),
    CheckFailure.NO_RECORD: TrialAdvice("Ask for a name that this server knows, and let it answer the node's network"),
    CheckFailure.NOT_TLS: TrialAdvice("Correct the port, or use http:// instead of https://"),
    CheckFailure.UNTRUSTED_CERTIFICATE: TrialAdvice(
        "If the device has a valid certificate, use the name that it was issued for", "self-signed"
    ),
    CheckFailure.EXPIRED_CERTIFICATE: TrialAdvice("Renew the certificate, if the device allows that", "self-signed"),
    CheckFailure.CHANGED_CERTIFICATE: TrialAdvice("Make sure that this is still the same device", "certificate"),
    CheckFailure.BAD_REDIRECT: TrialAdvice(f"Use the URL at which a browser ends up, or {_NO_LOGIN}"),
    CheckFailure.LINK_LOCAL: TrialAdvice("Use another address of the device"),
}
_LOGIN_STATUSES: Final = (401, 403, 407)
_BAD_REQUEST, _NOT_FOUND, _SERVER_ERROR = 400, 404, 500
_GATEWAY_STATUSES: Final = (502, 503, 504)


def advise(order: CheckOrder, result: Service, *, has_other_homes: bool) -> TrialAdvice:
    """For a trial that has passed, this is a warning if the check would stay up without its service."""
    target = checks.parse_target(order.target)
    assert isinstance(target, CheckTarget)
    if result.ok:
        return _warn(order, target, result)
    if result.failure == CheckFailure.STATUS:
        return _advise_on_status(order, target, result.status or 0)
    if result.failure in (CheckFailure.CLOSED, CheckFailure.RESET, CheckFailure.NOT_HTTP):
        return TrialAdvice(_advise_on_broken_talk(target))
    if result.failure in (CheckFailure.TIMEOUT, CheckFailure.NO_ROUTE):
        return _advise_on_silence(order, target, result, has_other_homes)
    advice = _ADVICE.get(result.failure, TrialAdvice())
    if result.failure == CheckFailure.REFUSED and target.scheme == "tcp":
        return TrialAdvice(f"{advice.text}. A check cannot test a UDP port, such as WireGuard's")
    return advice


def _warn(order: CheckOrder, target: CheckTarget, result: Service) -> TrialAdvice:
    if result.hint in _HINTS:
        return TrialAdvice(_HINTS[result.hint], "text")
    if (order.status or 0) >= 300 and not target.text:
        return TrialAdvice(
            f"If a proxy sends this {order.status}, the check tests the proxy alone, and stays up when the service "
            f"dies. In that case check {_OWN_PORT}, or {_NO_LOGIN}"
        )
    return TrialAdvice()


def _advise_on_status(order: CheckOrder, target: CheckTarget, status: int) -> TrialAdvice:
    if status in _GATEWAY_STATUSES:
        return TrialAdvice("A proxy sends this while the service behind it is down. Start the service")
    if status >= _SERVER_ERROR:
        return TrialAdvice("The service has an error. Read its log")
    if status < _BAD_REQUEST:
        return TrialAdvice(f"Correct the expected status, {order.status}, or remove it")
    if status == _NOT_FOUND:
        return TrialAdvice(
            "Use the path of a page that exists, and the host name that a browser uses. A proxy also sends 404 for a "
            "service that is gone, so expecting it would prove nothing"
        )
    if status == _BAD_REQUEST and target.scheme == "http":
        return TrialAdvice("Use https:// if this port expects it, and the host name that a browser uses")
    if status in _LOGIN_STATUSES and order.login_id:
        return TrialAdvice(
            "Correct the password or the header. If the URL redirects to another server, that one gets no login, so "
            "use the URL at which a browser ends up"
        )
    page = f"{_NO_LOGIN}, or give the check a login" if status in _LOGIN_STATUSES else "a page that a browser can open"
    return TrialAdvice(
        f"Check {page}. Expecting {status} is right only if the service itself sends it: a proxy sends it even when "
        "the service is dead",
        "status",
    )


def _advise_on_broken_talk(target: CheckTarget) -> str:
    proxy = "A proxy such as Docker's does this while the service behind it is down"
    if target.scheme == "tcp":
        return f"{proxy}. If this port always closes at once, check another port, or ping://{_host(target)}"
    other = "https" if target.scheme == "http" else "http"
    return f"Use {other}:// if this port expects it, or check only the port, {target}. {proxy}"


def _advise_on_silence(order: CheckOrder, target: CheckTarget, result: Service, has_other_homes: bool) -> TrialAdvice:
    if result.hint == CheckHint.SLOW:
        if (order.timeout_s or checks.TIMEOUT_S) < checks.MAX_TIMEOUT_S:
            return TrialAdvice("The port is open, but the page is slow", "timeout")
        return TrialAdvice(f"The page is too slow. Check a faster one, or only the port, {target}")
    cause = "Check the address, and that the device is on"
    if result.failure == CheckFailure.TIMEOUT and target.scheme == "ping":
        cause += ". If it ignores pings, check one of its ports"
    elif result.failure == CheckFailure.TIMEOUT:
        cause += f". If ping://{_host(target)} is up, the port is wrong, or a firewall blocks it"
    return TrialAdvice(cause, "node" if has_other_homes else "")


def _host(target: CheckTarget) -> str:
    return str(target._replace(port=0))

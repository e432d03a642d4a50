"""Describes why a delivery failed, without the libraries' messages, which may contain a secret URL."""

from __future__ import annotations

import os
import re
import smtplib
import socket
import ssl
from collections.abc import Iterable, Iterator
from traceback import walk_tb
from typing import Final

from vagus_controller.notify.redirects import RedirectRefused
from vagus_controller.notify.resolver import RESOLVER

# How Apprise's plugins report an HTTP error, such as "Failed to send JSON POST notification: Not found., error=404."
_HTTP_ERROR: Final = re.compile(r"(?:.*?: (?P<why>.*?)|.*?)[.,:; ]*error=(?P<status>\d{3})\b.*", re.DOTALL)
# The functions of http.client, urllib3 and smtplib that wait for the answer to a request that has been sent. An
# exception's class does not show this: `requests` also reports a stalled TLS handshake as `ReadTimeout`.
_AWAITING_ANSWER: Final = {"getresponse", "_error_catcher", "data"}


def service_failure(warning: str) -> str:
    """Reword Apprise's warning about an HTTP error. Return any other warning as it is."""
    if (match := _HTTP_ERROR.fullmatch(warning)) is None:
        return warning
    return f"the service answered HTTP {match['status']}" + (f" ({match['why']})" if match["why"] else "")


def is_unanswered(error: BaseException | None) -> bool:
    """Return whether `error` is a timeout after the request was sent, so that the service may have acted on it."""
    causes = list(_causes(error))
    functions = {frame.f_code.co_name for each in causes for frame, _ in walk_tb(each.__traceback__)}
    return any(isinstance(each, TimeoutError) for each in causes) and not functions.isdisjoint(_AWAITING_ANSWER)


def network_failure(
    error: BaseException | None, timeout_s: float, hosts: Iterable[str], *, is_mail: bool = False
) -> str:
    """Return the reason for a failed connection to one of `hosts`, or "" if `error` has another cause."""
    for cause in _causes(error):
        if reason := _reason(cause, timeout_s, is_mail=is_mail):
            stale = any(map(RESOLVER.is_stale, hosts))
            return f"{reason} (DNS is failing, so vagus used the last known address)" if stale else reason
    return ""


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.exceptions[0] if isinstance(error, ExceptionGroup) else error.__cause__ or error.__context__


def _reason(error: BaseException, timeout_s: float, *, is_mail: bool) -> str:
    match error:
        case RedirectRefused():
            return str(error)
        case TimeoutError():
            return f"no response within {timeout_s:g} s"
        case ssl.SSLCertVerificationError():
            remedy = (
                f": use the name in the certificate, or skip the check: {_mail_option('verify=no')}" if is_mail else ""
            )
            return (
                f"the service's certificate is expired, issued for another name, or not trusted by this machine{remedy}"
            )
        case ssl.SSLError():
            return "TLS failed: check the URL's scheme and port"
        case socket.gaierror(errno=socket.EAI_AGAIN | socket.EAI_FAIL):
            return "the host name does not resolve, because DNS is failing on the controller's machine"
        case socket.gaierror():
            return "the host name does not resolve: check its spelling, and DNS on the controller's machine"
        case smtplib.SMTPException():
            return _mail_reason(error)
        case OSError(errno=int(number)):
            return os.strerror(number).lower()
        case ConnectionError():
            return "the service closed the connection without a response"
    return ""


def _mail_reason(error: smtplib.SMTPException) -> str:
    match error:
        case smtplib.SMTPAuthenticationError():
            return f"the mail server rejected the login or password (SMTP {error.smtp_code})"
        case smtplib.SMTPRecipientsRefused():
            return "the mail server rejected the recipient"
        case smtplib.SMTPSenderRefused():
            return f"the mail server rejected the sender (SMTP {error.smtp_code})"
        case smtplib.SMTPResponseException():
            return f"the mail server rejected the message (SMTP {error.smtp_code})"
        case smtplib.SMTPServerDisconnected():
            return "" if error.__context__ else "the mail server closed the connection"
    return (
        "the mail server does not offer STARTTLS or a password login on this port: try port 587, or port 465 with "
        f"mode=ssl. To send without encryption, {_mail_option('mode=insecure')}"
    )


def _mail_option(option: str) -> str:
    return f"add {option} to the URL, or choose it under Encryption on the page"

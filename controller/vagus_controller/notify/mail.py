"""Corrects three faults in how Apprise and `smtplib` send email. Neither library has options for them.

- Apprise reads `o'brien@example.org` as the name "o" and the address `brien@example.org`.
- `smtplib` cannot send a login or password that is not ASCII.
- `smtplib` looks up this machine's own name for its greeting, and so waits for DNS on every connection.
"""

from __future__ import annotations

import re
import smtplib
import threading
from base64 import b64encode
from typing import Any, Final

# An address with an apostrophe, after an optional name. Apprise expects these groups.
_WITH_APOSTROPHE: Final = re.compile(
    r"""(?:\s*"?(?P<name>[^<>"@]{0,128}?)"?[\s:<]{1,32})?(?P<label>)"""
    r"(?P<full_email>(?P<email>(?P<userid>[\w.+=-]{1,64}'[\w.+='-]{0,64})@(?P<domain>[\w.-]+)))\s*>?",
    re.ASCII,
)
_OWN_NAME_WAIT_S: Final = 1.0
_CONTINUE: Final = 334
_ACCEPTED: Final = 235

_smtp_init: Final = smtplib.SMTP.__init__
_smtp_login: Final = smtplib.SMTP.login


class _AddressPattern:
    def __init__(self, original: re.Pattern[str]) -> None:
        self._original = original

    def match(self, text: str) -> re.Match[str] | None:
        return _WITH_APOSTROPHE.fullmatch(text) or self._original.match(text)


def apply_corrections(apprise_parse: Any) -> None:
    """Patch `smtplib`, and the module `apprise.utils.parse`. Repeated calls change nothing."""
    if isinstance(pattern := getattr(apprise_parse, "GET_EMAIL_RE", None), re.Pattern):
        apprise_parse.GET_EMAIL_RE = _AddressPattern(pattern)
    smtplib.SMTP.__init__ = _init  # type: ignore[method-assign]
    smtplib.SMTP.login = _login  # type: ignore[method-assign]


def _init(
    self: smtplib.SMTP, host: str = "", port: int = 0, local_hostname: str | None = None, *args: Any, **kwargs: Any
) -> None:
    _smtp_init(self, host, port, local_hostname or _own_name(), *args, **kwargs)


def _own_name() -> str:
    """Return the name that `smtplib` greets with. If DNS is slow, return the name that it uses when DNS fails."""
    unconnected = smtplib.SMTP.__new__(smtplib.SMTP)
    lookup = threading.Thread(target=_smtp_init, args=(unconnected,), name="vagus-look-up", daemon=True)
    lookup.start()
    lookup.join(_OWN_NAME_WAIT_S)
    return getattr(unconnected, "local_hostname", "[127.0.0.1]")


def _login(self: smtplib.SMTP, user: str, password: str, *, initial_response_ok: bool = True) -> tuple[int, bytes]:
    """Log in with credentials in UTF-8, as RFC 4616 specifies."""
    if (user + password).isascii():
        return _smtp_login(self, user, password, initial_response_ok=initial_response_ok)
    self.ehlo_or_helo_if_needed()
    offered = self.esmtp_features.get("auth", "").upper().split()
    for method, answers in (("PLAIN", [f"\0{user}\0{password}"]), ("LOGIN", [user, password])):
        if method in offered:
            code, reply = self.docmd("AUTH", method)
            while code == _CONTINUE and answers:
                code, reply = self.docmd(b64encode(answers.pop(0).encode()).decode())
            if code != _ACCEPTED:
                raise smtplib.SMTPAuthenticationError(code, reply)
            return code, reply
    raise smtplib.SMTPNotSupportedError

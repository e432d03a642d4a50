"""Corrects three faults in how `smtplib` sends email. Neither it nor Apprise has options for them.

- `smtplib` cannot send a login or password that is not ASCII.
- `smtplib` looks up this machine's own name for its greeting, and so waits for DNS on every connection.
- Apprise counts a mail as failed for all its addresses if the server refuses one, such as a `cc`.
"""

from __future__ import annotations

import smtplib
import threading
from base64 import b64encode
from contextvars import ContextVar
from typing import Any, Final

from vagus_controller.notify.attempt import DeliveryAttempt

_OWN_NAME_WAIT_S: Final = 1.0
_CONTINUE: Final = 334
_ACCEPTED: Final = 235

_smtp_init: Final = smtplib.SMTP.__init__
_smtp_login: Final = smtplib.SMTP.login
_smtp_sendmail: Final = smtplib.SMTP.sendmail

# This thread's attempt, and the seconds for which it waits for the server to accept a mail.
_delivery: Final[ContextVar[tuple[DeliveryAttempt, float]]] = ContextVar("delivery")


def apply_corrections() -> None:
    """Patch `smtplib`. Repeated calls change nothing."""
    smtplib.SMTP.__init__ = _init  # type: ignore[method-assign]
    smtplib.SMTP.login = _login  # type: ignore[method-assign]
    smtplib.SMTP.sendmail = _sendmail  # type: ignore[method-assign,assignment]


def follow(service: Any, attempt: DeliveryAttempt) -> None:
    """Let `attempt` follow each address of the envelope instead of Apprise's mails."""
    del service.is_delivered, service.mark_delivered
    _delivery.set((attempt, service.socket_read_timeout))


def _sendmail(self: smtplib.SMTP, sender: str, addresses: list[str], message: str) -> dict[str, Any]:
    attempt, timeout_s = _delivery.get()
    if lacking := [address for address in addresses if not attempt.is_delivered(address)]:
        if self.sock is not None:
            self.sock.settimeout(timeout_s)
        refused = _smtp_sendmail(self, sender, lacking, message)
        for address in set(lacking) - set(refused):
            attempt.mark_delivered(address)
        if refused:
            raise smtplib.SMTPRecipientsRefused(refused)
    return {}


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

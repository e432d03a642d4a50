"""Tests email with unusual addresses and passwords, and the reasons for failures."""

from __future__ import annotations

from urllib.parse import quote

import pytest

from contract.mail_server import MailServer, mail_server
from vagus_controller.config import Channel
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_controller.notify.sender import AppriseSender

PASSWORD = "pässwört-鍵"
ALERT = Notification(channel="ops", incident=1, what="began", severity=Severity.CRITICAL, title="down", text="a cable")


def send(server: MailServer, to: str = "you@example.org", password: str = PASSWORD, mode: str = "insecure") -> str:
    url = f"mailto://me:{quote(password)}@127.0.0.1:{server.port}?from=me@example.org&to={quote(to)}&mode={mode}"
    return AppriseSender(30).send(Channel(name="ops", url=url), ALERT)


@pytest.mark.parametrize("address", ["o'brien@example.org", "pat.o'brien+pi@example.org", "me+pi@example.org"])
@pytest.mark.parametrize("form", ["{}", "Pat <{}>"])
def test_mail_goes_to_the_address_as_written(address: str, form: str) -> None:
    with mail_server(PASSWORD) as server:
        assert (send(server, form.format(address)), server.recipients) == ("", [address])


@pytest.mark.parametrize("method", ["PLAIN", "LOGIN"])
def test_password_need_not_be_ascii(method: str) -> None:
    with mail_server(PASSWORD, method) as server:
        assert not send(server)
        assert "rejected the login or password" in send(server, password="wröng")


def test_failure_names_what_the_server_refused() -> None:
    with mail_server(PASSWORD) as server:
        assert "rejected the recipient" in send(server, "nobody@example.org")
        assert "STARTTLS" in send(server, mode="starttls")

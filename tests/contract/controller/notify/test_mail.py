"""Tests email with unusual addresses and passwords, and the reasons for failures."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest

from contract.mail_server import MailServer, mail_server
from vagus_controller.config import Channel
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_controller.notify import encryption
from vagus_controller.notify.sender import AppriseSender, create_service
from vagus_lab.mosquitto import create_certificates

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


@pytest.fixture
def remote(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[MailServer]:
    """A mail server that counts as another machine, and offers STARTTLS with a trusted certificate."""
    certificates = create_certificates(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificates.ca))
    monkeypatch.setattr(encryption, "_is_loopback", lambda _host: False)
    with mail_server(PASSWORD) as server:
        server.starttls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.starttls.load_cert_chain(certificates.cert, certificates.key)
        yield server


def test_password_is_encrypted_although_the_url_says_mailto(remote: MailServer) -> None:
    assert (send(remote, mode=""), remote.logins, remote.recipients) == ("", [True], ["you@example.org"])


def test_server_without_tls_gets_the_password_only_if_the_url_opts_out(remote: MailServer) -> None:
    remote.starttls = None
    assert "add mode=insecure" in send(remote, mode="")
    assert remote.logins == []
    assert (send(remote, mode="insecure"), remote.logins) == ("", [False])


def test_untrusted_server_gets_the_password_only_if_the_url_opts_out(
    remote: MailServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SSL_CERT_FILE")
    assert "add verify=no" in send(remote, mode="")
    assert remote.logins == []
    assert (send(remote, mode="&verify=no"), remote.logins) == ("", [True])


@pytest.mark.parametrize(
    ("server", "mode"),
    [
        ("me:secret@example.org", "starttls"),
        ("example.org?user=me&pass=secret", "starttls"),
        ("me:secret@localhost?smtp=192.168.1.5&from=me@example.org", "starttls"),
        ("me:secret@example.org?smtp=localhost", "insecure"),
        ("me:secret@example.org?smtp=127.0.0.1", "insecure"),
        ("example.org?from=me@example.org", "insecure"),
    ],
)
def test_only_a_password_that_leaves_the_machine_needs_tls(server: str, mode: str) -> None:
    service = create_service(f"mailto://{server}")
    assert (service.secure_mode, service.port) == (mode, 25)


def test_public_services_get_their_passwords_over_https_and_an_own_server_as_its_url_says() -> None:
    assert create_service("ntfy://me:secret@ntfy.sh/topic").secure
    assert create_service("kavenegar://secret/15551234567").notify_url.startswith("https://")
    assert not create_service("ntfy://me:secret@192.168.1.5/topic").secure
    assert not create_service("gotify://nas.example.ts.net/secret").secure

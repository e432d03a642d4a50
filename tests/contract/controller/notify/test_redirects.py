"""Tests which HTTP redirects count as a delivery, and that credentials do not follow them."""

from __future__ import annotations

import http.server
import ssl
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from contract.webhook_receiver import SECRET, WebhookReceiver
from vagus_controller.config import Channel
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_controller.notify.sender import AppriseSender
from vagus_lab.mosquitto import create_certificates
from vagus_lab.polling import DEFAULT_TIMEOUT_S

ALERT = Notification(channel="ops", incident=1, what="began", severity=Severity.CRITICAL, title="down", text="a cable")
Redirect = Callable[..., str]


@pytest.fixture
def redirect(webhook: WebhookReceiver) -> Iterator[Redirect]:
    """Yield a function that starts a server, which redirects every request to `webhook`, and returns its address."""
    servers = []

    def start(status: int, path: str = "/new", host: str = "127.0.0.1", tls: ssl.SSLContext | None = None) -> str:
        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                self.rfile.read(int(self.headers.get("content-length", 0)))
                self.send_response(status)
                self.send_header("location", f"http://{host}:{webhook.server.server_port}{path}")
                self.end_headers()

            def do_GET(self) -> None:
                self.do_POST()

        servers.append(server := http.server.HTTPServer(("127.0.0.1", 0), Handler))
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        return f"127.0.0.1:{server.server_port}"

    yield start
    for server in servers:
        server.shutdown()
        server.server_close()


def send(url: str, address: str) -> str:
    failure = AppriseSender(DEFAULT_TIMEOUT_S).send(Channel(name="ops", url=url.format(address, SECRET)), ALERT)
    assert SECRET not in failure
    return failure


@pytest.mark.parametrize("status", [301, 302, 303])
@pytest.mark.parametrize("url", ["json://{}/{}", "form://{}/{}?method=GET", "ntfy://{}/{}", "gotify://{}/{}"])
def test_redirect_that_drops_the_notification_is_a_failure(redirect: Redirect, url: str, status: int) -> None:
    assert send(url, redirect(status)).startswith(f"HTTP {status}, a redirect")


@pytest.mark.parametrize(("path", "page"), [("/oauth2/sign_in", b""), ("/portal", b"<!DOCTYPE html><title>Welcome")])
def test_redirect_to_a_sign_in_page_is_a_failure_even_if_it_keeps_the_body(
    redirect: Redirect, webhook: WebhookReceiver, path: str, page: bytes
) -> None:
    webhook.reply = page
    assert "sign-in page" in send("json://{}/{}", redirect(307, path))


def test_sign_in_page_at_the_same_path_is_a_failure(redirect: Redirect, webhook: WebhookReceiver) -> None:
    webhook.reply = b"<!DOCTYPE html><title>Welcome"
    assert "sign-in page" in send("ntfy://{}/{}", redirect(307, "/?rd=ntfy"))


@pytest.mark.parametrize("status", [307, 308])
@pytest.mark.parametrize("url", ["json://{}/{}", "ntfy://{}/{}", "gotify://{}/{}"])
def test_redirect_that_keeps_the_notification_delivers_it(
    redirect: Redirect, webhook: WebhookReceiver, url: str, status: int
) -> None:
    assert send(url, redirect(status)) == ""
    assert [payload["title"] for payload in webhook.received] == ["down"]


def test_webhook_on_another_host_gets_the_notification_without_credentials(
    redirect: Redirect, webhook: WebhookReceiver
) -> None:
    assert send("json://me:{1}@{0}/hook?+X-Key={1}", redirect(308, host="localhost")) == ""
    assert [payload["title"] for payload in webhook.received] == ["down"]
    assert SECRET not in str(webhook.headers)
    assert "Authorization" not in webhook.headers[0]


@pytest.mark.parametrize("url", ["json://{}/hook?:key={}", "gotify://{}/{}"])
def test_body_that_may_hold_credentials_goes_to_no_other_host(
    redirect: Redirect, webhook: WebhookReceiver, url: str
) -> None:
    assert "another host" in send(url, redirect(307, host="localhost"))
    assert not webhook.request_count


def test_nothing_follows_a_redirect_to_plain_http(
    redirect: Redirect, webhook: WebhookReceiver, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    certificates = create_certificates(tmp_path)
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(certificates.ca))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificates.cert, certificates.key)
    assert "plain HTTP" in send("jsons://{}/{}", redirect(308, tls=tls))
    assert not webhook.request_count

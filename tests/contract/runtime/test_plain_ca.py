"""Tests every TLS client with a CA from a plain `openssl req -x509`, which Python 3.13 rejects by default."""

from __future__ import annotations

import asyncio
import socketserver
import ssl
import threading
from contextlib import contextmanager, suppress
from itertools import takewhile

import httpx2
import pytest

from vagus_agent.config import BrokerConfig, MqttConfig
from vagus_agent.uplink.client import try_login
from vagus_controller.config import Channel
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_controller.notify import apprise_tls, heartbeat
from vagus_controller.notify.sender import AppriseSender
from vagus_install import line
from vagus_install.machine import InstallError
from vagus_lab.mosquitto import Mosquitto, create_certificates
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_runtime.mqtt import BrokerUnreachable

NOTIFICATION = Notification(channel="ops", incident=1, what="began", severity=Severity.WARNING, title="a", text="b")
CREATE_DEFAULT_CONTEXT = ssl.create_default_context


@pytest.fixture(autouse=True)
def python_defaults(monkeypatch):
    """Undo the process-wide change for Apprise, on which no other client may depend."""
    monkeypatch.setattr(ssl, "create_default_context", CREATE_DEFAULT_CONTEXT)
    apprise_tls.allow_plain_cas.cache_clear()


@pytest.fixture(scope="module")
def own(tmp_path_factory):
    return create_certificates(tmp_path_factory.mktemp("own"))


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    return create_certificates(tmp_path_factory.mktemp("other"))


def answer_http(connection, lines):
    headers = dict(header.lower().split(b" ", 1) for header in takewhile(b"\r\n".__ne__, lines))
    lines.read(int(headers.get(b"content-length:", 0)))
    connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nOK")


def answer_smtp(connection, lines):
    connection.sendall(b"220 ready\r\n")
    for command in lines:
        if command.upper().startswith(b"DATA"):
            connection.sendall(b"354 go on\r\n")
            list(takewhile(b".\r\n".__ne__, lines))
        connection.sendall(b"250 ok\r\n")


@contextmanager
def serving(certificates, host, answer):
    """Answer one TLS connection, and yield the server's address."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates.cert, certificates.key)

    def handle(plain, *_):
        with suppress(OSError), context.wrap_socket(plain, server_side=True) as tls, tls.makefile("rb") as lines:
            answer(tls, lines)

    with socketserver.TCPServer((host, 0), handle) as server:
        server.timeout = DEFAULT_TIMEOUT_S
        thread = threading.Thread(target=server.handle_request, daemon=True)
        thread.start()
        yield f"{host}:{server.server_address[1]}"
        thread.join()


def notify(url):
    return AppriseSender(DEFAULT_TIMEOUT_S).send(Channel(name="ops", url=url), NOTIFICATION) == ""


def send_webhook(address):
    return notify(f"jsons://{address}")


def send_mail(address):
    return notify(f"mailtos://{address}?mode=ssl&from=a@vagus.example&to=b@vagus.example")


def send_heartbeat(address):
    with suppress(httpx2.ConnectError):
        return asyncio.run(heartbeat._ping(f"https://{address}", heartbeat._load_http_client.__wrapped__())) == ""
    return False


def join(address):
    line.PARAMETERS["url"] = f"https://{address}"
    with suppress(InstallError):
        return line.request("release") == b"OK"
    return False


@pytest.mark.parametrize("client", [send_webhook, send_mail, send_heartbeat, join])
def test_client_accepts_the_ca_and_still_verifies_chain_and_name(client, own, other, monkeypatch):
    for variable in ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"):
        monkeypatch.setenv(variable, str(own.ca))
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(line, "PARAMETERS", {"ca": own.ca.read_text()})
    accepted = []
    for certificates, host in ((own, "127.0.0.1"), (other, "127.0.0.1"), (own, "127.0.0.2")):
        with serving(certificates, host, answer_smtp if client is send_mail else answer_http) as address:
            accepted.append(client(address))
    assert accepted == [True, False, False]


def test_join_script_reaches_its_own_machine_without_the_proxy(own, monkeypatch):
    with socketserver.TCPServer(("127.0.0.1", 0), None, bind_and_activate=False) as closed:
        closed.server_bind()
        monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{closed.server_address[1]}")
        monkeypatch.setenv("no_proxy", "")
        monkeypatch.setattr(line, "PARAMETERS", {"ca": own.ca.read_text(), "loopback": True})
        with serving(own, "127.0.0.1", answer_http) as address:
            assert join(address)


def test_broker_login_accepts_the_ca_and_still_verifies_chain_and_name(own, other):
    def log_in(ca, host, port):
        broker = BrokerConfig(host=host, port=int(port), tls=True)
        try_login(MqttConfig(brokers=(broker,), ca_file=str(ca)), broker, "test", DEFAULT_TIMEOUT_S)

    with Mosquitto(tls=own) as mosquitto:
        log_in(own.ca, "127.0.0.1", mosquitto.port)
        with pytest.raises(BrokerUnreachable, match="TLS failed"):
            log_in(other.ca, "127.0.0.1", mosquitto.port)
    with serving(own, "127.0.0.2", answer_http) as address, pytest.raises(BrokerUnreachable, match="mismatch"):
        log_in(own.ca, *address.split(":"))

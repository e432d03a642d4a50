"""Tests deliveries while DNS hangs or fails. A fake replaces the system's resolver, and all servers are on loopback."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from contract.mail_server import mail_server
from contract.tls_server import openssl
from contract.webhook_receiver import WebhookReceiver
from vagus_controller.config import Channel, HeartbeatConfig
from vagus_controller.notify import heartbeat, resolver
from vagus_controller.notify.dispatcher import Dispatcher
from vagus_controller.notify.hosts import service_hosts
from vagus_controller.notify.resolver import RESOLVER
from vagus_controller.notify.sender import create_service
from vagus_lab.polling import until

NAME = "push.example"
HANGS = "hangs"
FAULTS = [HANGS, socket.EAI_AGAIN, socket.EAI_NONAME]
# Adds a channel, and returns a function that sends a notification and returns the failure, or "".
AddChannel = Callable[[str], Callable[[], str]]


class FakeDns:
    """Resolves every name to `address`, unless `fault` is set. `file` holds the addresses that vagus has saved."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.address = "127.0.0.1"
        self.fault: str | int | None = None
        self.released = threading.Event()
        self._real = resolver._system_getaddrinfo

    def getaddrinfo(self, host: str, *args: Any) -> Any:
        if host.startswith("127."):
            return self._real(host, *args)
        if self.fault == HANGS:
            self.released.wait(120)
        if self.fault:
            raise socket.gaierror(self.fault, "lookup failed")
        return self._real(self.address, *args)

    def getfqdn(self, _name: str = "") -> str:
        if self.fault == HANGS:
            self.released.wait(120)
        return "controller.example"

    def fail_once_saved(self, fault: str | int, name: str = NAME) -> None:
        until(lambda: self.file.exists() and name in self.file.read_text(), "the address is saved")
        self.fault = fault

    def restart_vagus(self) -> None:
        RESOLVER.__init__()
        RESOLVER.keep_in(self.file)


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[FakeDns]:
    fake = FakeDns(tmp_path / resolver.FILE_NAME)
    monkeypatch.setattr(resolver, "_system_getaddrinfo", fake.getaddrinfo)
    monkeypatch.setattr(socket, "getfqdn", fake.getfqdn)
    for scheme in ("http", "https", "all"):
        monkeypatch.delenv(f"{scheme}_proxy", raising=False)
        monkeypatch.delenv(f"{scheme}_proxy".upper(), raising=False)
    fake.file.write_text('{"damaged')
    fake.restart_vagus()
    yield fake
    fake.released.set()
    until(lambda: not RESOLVER._lookups, "the lookups end")
    RESOLVER.__init__()


@pytest.fixture
def add_channel(dns: FakeDns) -> Iterator[AddChannel]:
    dispatcher = Dispatcher((), lambda: None, lambda _sent: None)
    dispatcher.start()

    def send() -> str:
        result = dispatcher.test("ops").result(60)
        return "" if result.delivered else result.detail

    def add(url: str) -> Callable[[], str]:
        dispatcher.reconfigure([Channel(name="ops", url=url)])
        return send

    yield add
    dispatcher.stop()


@pytest.fixture
def tls(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[ssl.SSLContext]:
    """Yield a server's context with a trusted certificate for `NAME`."""
    key, certificate = tmp_path / "key.pem", tmp_path / "certificate.pem"
    openssl(
        *("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=test"),
        *("-addext", f"subjectAltName=DNS:{NAME}", "-keyout", key, "-out", certificate),
    )
    for variable in ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"):
        monkeypatch.setenv(variable, str(certificate))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    heartbeat._load_http_client.cache_clear()
    yield context
    heartbeat._load_http_client.cache_clear()


@pytest.fixture
def https(tls: ssl.SSLContext) -> Iterator[WebhookReceiver]:
    receiver = WebhookReceiver(tls)
    yield receiver
    receiver.stop()


@pytest.mark.parametrize("fault", FAULTS)
def test_first_notification_arrives_after_a_restart_without_dns(
    dns: FakeDns, add_channel: AddChannel, https: WebhookReceiver, fault: str | int
) -> None:
    send = add_channel(f"jsons://{NAME}:{https.server.server_port}/hook")
    dns.fail_once_saved(fault)
    dns.restart_vagus()
    assert (send(), https.request_count) == ("", 1)


def test_certificate_is_verified_without_dns(dns: FakeDns, add_channel: AddChannel, https: WebhookReceiver) -> None:
    send = add_channel(f"jsons://other.example:{https.server.server_port}/hook")
    dns.fail_once_saved(socket.EAI_AGAIN, "other.example")
    failure = send()
    assert "certificate" in failure
    assert "last known address" in failure
    assert not https.request_count


@pytest.mark.parametrize(("name", "arrives"), [(NAME, True), ("other.example", False)])
def test_first_heartbeat_needs_a_valid_certificate_but_no_dns(
    dns: FakeDns, https: WebhookReceiver, name: str, arrives: bool
) -> None:
    sender = heartbeat.HeartbeatSender(time.time)
    sender.reconfigure(HeartbeatConfig(url=f"https://{name}:{https.server.server_port}/ping"))
    dns.fail_once_saved(HANGS, name)
    sender.tick(0, working=True)
    asyncio.run(sender.test())
    assert (https.request_count, "certificate" in sender.view.failure) == (arrives, not arrives)


def test_email_arrives_without_dns(dns: FakeDns, add_channel: AddChannel, tls: ssl.SSLContext) -> None:
    with mail_server(tls=tls) as server:
        send = add_channel(f"mailtos://example.org:{server.port}?smtp={NAME}&mode=ssl&from=me@example.org")
        dns.fail_once_saved(HANGS)
        assert (send(), server.recipients) == ("", ["me@example.org"])


def test_syslog_message_arrives_without_dns(dns: FakeDns, add_channel: AddChannel) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        server.settimeout(60)
        send = add_channel(f"rsyslog://{NAME}:{server.getsockname()[1]}")
        dns.fail_once_saved(socket.EAI_AGAIN)
        assert not send()
        assert b"ops works" in server.recv(1000)


def test_new_address_replaces_the_known_one(dns: FakeDns, add_channel: AddChannel, webhook: WebhookReceiver) -> None:
    dns.address = "127.0.0.2"
    send = add_channel(webhook.url.replace("127.0.0.1", NAME))
    assert send() == "connection refused"
    dns.address = "127.0.0.1"
    assert not send()


@pytest.mark.parametrize("fault", FAULTS)
def test_name_that_never_resolved_is_reported_as_a_dns_failure(
    dns: FakeDns, add_channel: AddChannel, monkeypatch: pytest.MonkeyPatch, fault: str | int
) -> None:
    if fault == HANGS:
        monkeypatch.setattr(resolver, "_UNKNOWN_WAIT_S", 0.1)
    dns.fault = fault
    assert ("spelling" if fault == socket.EAI_NONAME else "DNS is failing") in add_channel(f"json://{NAME}")()


@pytest.mark.usefixtures("dns")
@pytest.mark.parametrize(
    ("url", "host"),
    [
        ("ntfy://secret", "ntfy.sh"),
        ("ntfy://nas/secret?mode=private", "nas"),
        ("tgram://123:secret/456", "api.telegram.org"),
        ("discord://123/secret", "discord.com"),
        ("slack://secret/secret/secret", "hooks.slack.com"),
        ("pover://secret@secret", "api.pushover.net"),
        ("psafers://secret", "www.pushsafer.com"),
        ("mailto://me:secret@gmail.com", "smtp.gmail.com"),
        ("matrixs://me:secret@chat.example/#ops", "chat.example"),
        ("mqtt://broker.example/secret", "broker.example"),
    ],
)
def test_host_is_known_in_advance_and_no_secret_is_looked_up(url: str, host: str) -> None:
    hosts = service_hosts(create_service(url))
    assert host in hosts
    assert "secret" not in str(hosts)

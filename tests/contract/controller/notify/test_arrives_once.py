"""Tests that each target gets a notification once, although another target refuses it or the service is slow."""

from __future__ import annotations

import json
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from contract.controller.notify.dispatcher_harness import DispatcherHarness, make_harness, make_notification
from contract.controller_process import CtlController
from contract.mail_server import MailServer, mail_server
from contract.webhook_receiver import WebhookReceiver
from vagus_controller.config import Channel
from vagus_controller.notify import dispatcher
from vagus_controller.notify.attempt import DeliveryAttempt
from vagus_controller.notify.sender import AppriseSender, create_service
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until
from vagus_lab.ports import free_port

__all__ = ["make_harness"]

MakeHarness = Callable[..., DispatcherHarness]
OWNER, PARTNER = "owner@example.org", "partner@example.org"
TELEGRAM = "tgram://123456789:abcdefg_hijklmnop"


@pytest.fixture(autouse=True)
def _no_rate_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("apprise.URLBase.throttle", lambda *_args, **_options: None)


@pytest.fixture
def mail() -> Iterator[MailServer]:
    with mail_server() as server:
        yield server


@pytest.fixture
def attempts(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Return a function that waits until a channel has begun three more attempts, even if they send nothing."""
    made: list[DeliveryAttempt] = []
    monkeypatch.setattr(dispatcher, "DeliveryAttempt", lambda *args: made.append(DeliveryAttempt(*args)) or made[-1])

    def wait() -> None:
        wanted = len(made) + 3
        until(lambda: len(made) >= wanted, "more attempts")

    return wait


def mail_url(server: MailServer, recipients: str = f"to={OWNER},{PARTNER}") -> str:
    return f"mailto://127.0.0.1:{server.port}?from=vagus@example.org&{recipients}"


@pytest.mark.parametrize(
    "recipients",
    [f"to={OWNER},{PARTNER}", f"to={OWNER}&cc={PARTNER}", f"to={PARTNER}&bcc={OWNER}"],
    ids=["to", "cc", "bcc"],
)
def test_only_the_refused_mail_recipient_is_retried(
    mail: MailServer, make_harness: MakeHarness, recipients: str
) -> None:
    mail.refused = {PARTNER}
    harness = make_harness(Channel(name="ops", url=mail_url(mail, recipients)))
    harness.dispatcher.send([make_notification()])
    until(lambda: harness.view.failed >= 3, "it is retried")
    assert (
        harness.view.failure
        == f"the mail server rejected the recipient (affects {PARTNER}; the others got the message)"
    )
    assert harness.view.last_sent_at is not None
    mail.refused = set()
    until(lambda: not harness.view.waiting, "the other recipient has it")
    assert mail.mails == [(OWNER, "incident 1 began"), (PARTNER, "incident 1 began")]
    assert (harness.view.state, len(harness.sent)) == ("works", 1)


@pytest.mark.parametrize(
    ("url", "field", "targets", "name"),
    [
        (f"{TELEGRAM}/1001/-1002/1003", "chat_id", [-1002, 1001, 1003], "-1002"),
        ("ntfy://{}/first/family-k7Qx2mZp/last?mode=private", "topic", ["family-k7Qx2mZp", "first", "last"], "fam…mZp"),
    ],
    ids=["telegram", "ntfy"],
)
def test_only_the_refused_chat_or_topic_is_retried(
    webhook: WebhookReceiver,
    make_harness: MakeHarness,
    monkeypatch: pytest.MonkeyPatch,
    url: str,
    field: str,
    targets: list[object],
    name: str,
) -> None:
    monkeypatch.setattr(type(create_service(f"{TELEGRAM}/1")), "notify_url", webhook.http_url)
    webhook.rejects, webhook.reply = json.dumps(targets[0]).encode(), b'{"ok": true}'
    harness = make_harness(Channel(name="ops", url=url.format(f"127.0.0.1:{webhook.server.server_port}")))
    harness.dispatcher.send([make_notification()])
    until(lambda: harness.view.failed >= 3, "it is retried")
    assert harness.view.failure.endswith(f"(affects {name}; the others got the message)")
    assert "k7Qx2mZp" not in harness.view.failure
    webhook.rejects = b""
    until(lambda: not harness.view.waiting, "the last target has it")
    assert sorted(payload[field] for payload in webhook.received) == targets


def test_only_the_missing_part_of_a_split_message_is_retried(
    webhook: WebhookReceiver, make_harness: MakeHarness
) -> None:
    webhook.rejects = b"bbbb"
    harness = make_harness(Channel(name="ops", url=f"{webhook.url}?overflow=split"))
    text = "\n".join(letter * 30_000 for letter in "abc")
    harness.dispatcher.send([make_notification(text=text, at=harness.wall)])
    until(lambda: harness.view.failed >= 3, "it is retried")
    harness.wall += 3600
    webhook.rejects = b""
    until(lambda: not harness.view.waiting, "all parts have arrived")
    letters = Counter("".join(payload["message"] for payload in webhook.received).replace("\n", ""))
    assert letters == dict.fromkeys("abc", 30_000)


def test_refused_recipient_neither_delays_nor_displaces_later_alerts(
    mail: MailServer, make_harness: MakeHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    for pause in ("_RETRY_S", "_MAX_RETRY_S", "_IN_ORDER_S"):
        monkeypatch.setattr(dispatcher, pause, 3600)
    monkeypatch.setattr(dispatcher, "_MAX_WAITING", 3)
    mail.refused = {PARTNER}
    harness = make_harness(Channel(name="ops", url=mail_url(mail)))
    for batch in ((1, 2, 3), (4, 5)):
        assert harness.dispatcher.send(map(make_notification, batch)) == [], "a dropped alert would cause a summary"
        until(lambda batch=batch: len(harness.sent) == batch[-1], "the owner has all alerts")
    assert mail.mails == [(OWNER, f"incident {number} began") for number in range(1, 6)]


@pytest.mark.parametrize("remedy", ["remove the recipient", "wait a day"])
def test_retries_for_a_refused_recipient_end_without_a_second_copy(
    mail: MailServer, make_harness: MakeHarness, remedy: str
) -> None:
    mail.refused = {PARTNER}
    harness = make_harness(Channel(name="ops", url=mail_url(mail)))
    harness.dispatcher.send([make_notification()])
    until(lambda: harness.sent, "the owner has it")
    if remedy == "wait a day":
        harness.wall += 86_401
    else:
        harness.dispatcher.reconfigure([Channel(name="ops", url=mail_url(mail, f"to={OWNER}"))])
    until(lambda: not harness.view.waiting, "the retries end")
    assert (len(mail.mails), harness.view.state == "fails") == (1, remedy == "wait a day")


def test_unanswered_alert_is_repeated_twice_and_once_more_when_the_service_answers(
    webhook: WebhookReceiver, make_harness: MakeHarness, attempts: Callable[[], None]
) -> None:
    webhook.mode = "hangs"
    harness = make_harness(Channel(name="ops", url=f"{webhook.url}?rto=1"))
    harness.dispatcher.send([make_notification()])
    for passed_s, copies in ((0, 1), (30, 2), (599, 2), (1, 3), (36_000, 3)):
        harness.wall += passed_s
        attempts()
        until(lambda copies=copies: webhook.request_count >= copies, "the copy has been read")
        assert (webhook.request_count, harness.view.state) == (copies, "fails")
    assert "no response within 1 s, so the message may or may not have arrived" in harness.view.failure
    webhook.mode = "takes"
    harness.dispatcher.send([make_notification(2)])
    until(lambda: not harness.view.waiting, "both have arrived")
    assert [payload["title"] for payload in webhook.received] == ["incident 2 began", "incident 1 began"]


def test_mail_that_is_confirmed_too_late_reaches_each_recipient_once(
    mail: MailServer, make_harness: MakeHarness, attempts: Callable[[], None]
) -> None:
    mail.delay_s = 60
    harness = make_harness(Channel(name="ops", url=f"{mail_url(mail)}&rto=1"))
    harness.dispatcher.send([make_notification()])
    until(lambda: len(mail.mails) >= 2, "both have it")
    attempts()
    assert sorted(recipient for recipient, _ in mail.mails) == [OWNER, PARTNER]
    assert "may or may not have arrived" in harness.view.failure


@pytest.mark.parametrize("url", ["json://{}", "jsons://{}", "mailto://{}?from=a@example.org&to=b@example.org"])
def test_alert_that_was_never_sent_is_retried_without_limit(make_harness: MakeHarness, url: str) -> None:
    """A refused connection, a TLS handshake that stalls, and a mail server that never greets."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        port = free_port() if url.startswith("json:") else silent.getsockname()[1]
        url = url.format(f"127.0.0.1:{port}")
        harness = make_harness(Channel(name="ops", url=f"{url}{'&' if '?' in url else '?'}cto=0.1&rto=0.1"))
        harness.dispatcher.send([make_notification()])
        until(lambda: harness.view.failed >= 6, "it is retried")
        assert [each.progress for each in harness.dispatcher.unsent()] == [None]


@pytest.mark.parametrize(
    ("options", "timeouts"),
    [("", (15, 30)), ("rto=90", (15, 90)), ("cto=2&rto=3", (2, 3)), ("cto=60", (60, 60)), ("rto=soon", (15, 30))],
)
def test_url_sets_its_own_timeouts(options: str, timeouts: tuple[float, float]) -> None:
    assert create_service(f"json://example.org/?{options}").request_timeout == timeouts


def test_mail_server_has_the_read_timeout_to_accept_a_mail(mail: MailServer) -> None:
    mail.delay_s = 3
    channel = Channel(name="ops", url=mail_url(mail, f"to={OWNER}&cto=2&rto=60"))
    assert AppriseSender(1).send(channel, make_notification()) == ""


@pytest.mark.slow
def test_notify_test_waits_for_a_slow_service(broker: Mosquitto, webhook: WebhookReceiver, tmp_path: Path) -> None:
    controller = CtlController(broker, tmp_path)
    controller.write_settings("")
    controller.start()
    try:
        controller.ctl("notify", "add", "ops", stdin=webhook.url)
        webhook.delay_s = 12
        assert "delivered in" in controller.ctl("notify", "test", "ops")
    finally:
        controller.stop(crash=True)


@pytest.mark.slow
def test_restarted_controller_retries_only_the_refused_recipient(
    broker: Mosquitto, mail: MailServer, tmp_path: Path
) -> None:
    controller = CtlController(broker, tmp_path)
    # A damaged file causes an alert without any wait.
    (tmp_path / "node-profiles.json").write_text("{damaged")
    (url := tmp_path / "url").touch(mode=0o600)
    url.write_text(mail_url(mail))
    controller.write_settings(f'[[notify.channel]]\nname = "ops"\nurl_file = "{url}"\n')
    mail.refused = {PARTNER}
    controller.start()
    try:
        until(lambda: f"affects {PARTNER}" in controller.log, lambda: controller.log)
        assert PARTNER in controller.ctl("notify", "channels")
        controller.stop()
        mail.refused = set()
        controller.start()
        until(lambda: len(mail.mails) >= 2, lambda: controller.log)
    finally:
        controller.stop(crash=True)
    assert [recipient for recipient, subject in mail.mails if subject == mail.mails[0][1]] == [OWNER, PARTNER]

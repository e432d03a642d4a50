"""Tests that a long notification becomes one message that its service accepts."""

from __future__ import annotations

import json
from typing import Any

import apprise
import pytest

from contract.webhook_receiver import WebhookReceiver
from vagus_controller.config import Channel
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_controller.notify.limits import fit_message
from vagus_controller.notify.sender import AppriseSender, create_service
from vagus_lab.polling import DEFAULT_TIMEOUT_S

TITLE = "[home] critical: full disk on berlin"
IMPACT = "Impact: Programs cannot save data."
WARNING = "Do not restart the etcd members that are still running."
LINK = "https://vagus.example/incidents/1"
DISCORD = "discord://123456/abcdef"
TELEGRAM = "tgram://123456789:abcdefg_hijklmnop/100"
NAMES = ["media", "写真と動画", "🎬🎬🎬🎬", "<a>&_*.b"]


def long_text(name: str) -> str:
    commands = " ".join(f"Run `du -xh /tank/{name}{number}`." for number in range(400))
    return f"{IMPACT}\nTo do: {commands} {WARNING}\nDetails: {name * 900}\n{LINK}"


def utf16_units(text: str) -> int:
    return len(text.encode("utf-16-le")) // 2


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize(
    ("url", "field", "size", "limit"),
    [
        (DISCORD, "content", utf16_units, 2000),
        (TELEGRAM, "text", utf16_units, 4096),
        (f"{TELEGRAM}?format=markdown&mdv=2", "text", utf16_units, 4096),
        ("ntfy://HOST/topic?mode=private", "message", lambda text: len(text.encode()), 4096),
    ],
    ids=["discord", "telegram", "telegram-markdown", "ntfy"],
)
def test_long_notification_arrives_as_one_message(
    webhook: WebhookReceiver, monkeypatch: pytest.MonkeyPatch, url: str, field: str, size: Any, limit: int, name: str
) -> None:
    for scheme in ("tgram", "discord"):
        apprise.NotificationManager().load_modules()
        monkeypatch.setattr(apprise.NotificationManager()[scheme], "notify_url", webhook.http_url)
    channel = Channel(name="ops", url=url.replace("HOST", f"127.0.0.1:{webhook.server.server_port}"))
    notification = Notification(
        channel="ops", incident=1, what="began", severity=Severity.CRITICAL, title=TITLE, text=long_text(name)
    )
    assert AppriseSender(DEFAULT_TIMEOUT_S).send(channel, notification) == ""
    [message] = webhook.received
    assert limit / 2 < size(message[field]) <= limit
    shown = json.dumps(message).replace("\\\\", "")
    assert all(part in shown for part in (TITLE, IMPACT, WARNING, LINK))
    assert message[field].count("`") % 2 == 0


def test_message_is_within_the_limits_that_apprise_knows_for_each_service() -> None:
    checked = 0
    apprise.NotificationManager().load_modules()
    for plugin in apprise.NotificationManager().plugins():
        # Each plugin needs other credentials, so copy its limits to a bare service. A few depend on the credentials.
        names = ("body_maxlen", "title_maxlen", "body_max_line_count", "notify_format")
        limits = {name: getattr(plugin, name) for name in names}
        if any(isinstance(limit, property) for limit in limits.values()):
            continue
        service = type(plugin.__name__, (apprise.NotifyBase,), limits)()
        [sent] = service._build_send_calls(**fit_message(service, TITLE, long_text("<é>")))
        assert len(sent["title"]) <= max(service.title_maxlen, 0), plugin
        assert len(sent["title"] + sent["body"]) <= service.body_maxlen, plugin
        text = f"{sent['title']} {sent['body']}".replace("\\", "")
        assert "full disk on berlin" in text, plugin
        assert service.body_maxlen < 140 or LINK in text, plugin
        checked += 1
    assert checked > 150


def test_message_that_fits_is_not_changed() -> None:
    body = f"{'写' * 1800}\n{LINK}"
    assert fit_message(create_service(DISCORD), TITLE, body)["body"].split() == body.split()


def test_title_that_is_too_long_for_its_field_starts_the_body() -> None:
    title = f"{TITLE}, {'and more, ' * 30}and the end"
    message = fit_message(create_service("json://127.0.0.1"), title, LINK)
    assert len(message["title"]) <= 250
    assert message["title"].startswith(TITLE)
    assert message["body"] == f"{title}\n{LINK}"


def test_channel_that_asks_for_several_messages_gets_the_whole_text() -> None:
    assert fit_message(create_service("json://127.0.0.1?overflow=split"), TITLE, "x" * 40_000)["body"] == "x" * 40_000


@pytest.mark.parametrize(
    ("url", "mention"),
    [
        (DISCORD, "@everyone"),
        (DISCORD, "@&1234"),
        ("matrix://user:password@127.0.0.1/#ops", "@room"),
        ("gchat://workspace/key/token", "<users/all>"),
    ],
)
def test_name_mentions_nobody(url: str, mention: str) -> None:
    message = fit_message(create_service(url), f"{mention}.service failed", f"Check <{mention}>.")
    assert mention not in message["title"] + message["body"]

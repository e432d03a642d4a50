"""Tests the content that Apprise sends to local mail and chat servers, and its access to local files."""

from __future__ import annotations

import asyncio
import email.policy
import html
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import takewhile
from pathlib import Path
from typing import Any

import apprise
import httpx2
import pytest
from markdown_it import MarkdownIt

from contract.webhook_receiver import WebhookReceiver
from support.settings_under_test import make_settings_store
from vagus_controller.config import Channel
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_controller.notify.sender import LOCAL_FILE_ERROR, AppriseSender, create_service, reads_files
from vagus_lab.polling import DEFAULT_TIMEOUT_S

TITLE = "[home] warning: load at <i>R&D</i> *lab*"
LINK = "https://my-vagus.example/incidents/1"
TEXT = f"Cause: <u>x</u> &amp; __init__ [a](b) `c` ~~d~~ \\* <!channel> @everyone\n- one\n1. two\n# three\n===\n{LINK}"
NOTIFICATION = Notification(channel="ops", incident=1, what="began", severity=Severity.WARNING, title=TITLE, text=TEXT)
TELEGRAM = "tgram://123456789:abcdefg_hijklmnop/100"
DISCORD = "discord://123456/abcdef"
SLACK = "slack://T1JJ3T3L2/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7FQ"


def send(url: str) -> None:
    assert AppriseSender(DEFAULT_TIMEOUT_S).send(Channel(name="ops", url=url), NOTIFICATION) == ""


@pytest.fixture
def chat(webhook: WebhookReceiver, monkeypatch: pytest.MonkeyPatch) -> WebhookReceiver:
    """Redirect the chat services that have fixed addresses to the local webhook."""
    for scheme, setting in (("tgram", "notify_url"), ("discord", "notify_url"), ("slack", "webhook_url")):
        apprise.NotificationManager().load_modules()
        monkeypatch.setattr(apprise.NotificationManager()[scheme], setting, webhook.http_url)
    webhook.reply = b"ok"
    return webhook


def rendered_text(markup: str) -> str:
    """Return the text that a reader sees when this HTML is rendered."""
    lines = re.sub(r"<br ?/?>|</h1>", "\n", re.sub(r"[\r\n\u200b]", "", markup))
    return html.unescape(re.sub(r"<.*?>", "", lines))


def receive_mail(server: socket.socket) -> Any:
    client, _ = server.accept()
    with client, client.makefile("rb") as lines:
        client.sendall(b"220 ready\r\n")
        for line in lines:
            if line.upper().startswith(b"DATA"):
                client.sendall(b"354 go on\r\n")
                data = b"".join(takewhile(b".\r\n".__ne__, lines))
            client.sendall(b"250 ok\r\n")
    return email.message_from_bytes(data, policy=email.policy.default)


@pytest.mark.parametrize(("option", "subtype"), [("", "plain"), ("&format=html", "html")])
def test_email_keeps_the_text_and_its_line_breaks(option: str, subtype: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        server.settimeout(DEFAULT_TIMEOUT_S)
        received = pool.submit(receive_mail, server)
        send(f"mailto://127.0.0.1:{server.getsockname()[1]}?from=a@vagus.example&to=b@vagus.example{option}")
    body = received.result().get_body()
    assert (received.result()["subject"], body.get_content_subtype()) == (TITLE, subtype)
    assert (rendered_text(body.get_content()) if option else body.get_content()).splitlines() == TEXT.splitlines()


def test_telegram_message_is_escaped_in_html_and_markdown(chat: WebhookReceiver) -> None:
    send(TELEGRAM)
    send(f"{TELEGRAM}?format=markdown&mdv=2")
    as_html, as_markdown = (payload["text"] for payload in chat.received)
    assert re.findall("<.*?>", as_html) == ["<b>", "</b>"]
    assert rendered_text(as_html.replace("\n", "<br>")) == f"{TITLE}\n{TEXT}"
    # Telegram rejects messages that contain unescaped reserved characters outside of markup.
    assert re.findall(r"[][_*()~`>#+=|{}.!-]", re.sub(r"\\.", "", as_markdown)) == ["*", "*"]
    assert re.sub(r"\\(.)|\u200b| +$", r"\1", as_markdown, flags=re.MULTILINE).endswith(TEXT)


@pytest.mark.parametrize(
    ("url", "field"),
    [
        (DISCORD, "content"),
        ("mmost://HOST/token", "text"),
        ("rocket://web/token@HOST/#ops?avatar=no", "text"),
        ("gotify://HOST/token?format=markdown", "message"),
    ],
)
def test_markdown_services_display_the_text_literally(chat: WebhookReceiver, url: str, field: str) -> None:
    send(url.replace("HOST", f"127.0.0.1:{chat.server.server_port}"))
    sent = chat.received[0][field]
    rendered = rendered_text(MarkdownIt().enable("strikethrough").render(sent))
    assert rendered.endswith(TEXT)
    assert TITLE in chat.received[0].get("title", rendered)
    assert LINK in sent
    assert "@everyone" not in sent


def test_slack_message_is_html_escaped_and_has_markdown_turned_off(chat: WebhookReceiver) -> None:
    send(SLACK)
    assert chat.received[0]["mrkdwn"] is False
    assert chat.received[0]["attachments"][0]["text"] == html.escape(TEXT, quote=False)


MAIL = "mailto://127.0.0.1?from=a@vagus.example&pgp=encrypt"
# URL prefixes that make Apprise read a local file, keyed by plugin module.
FILE_READING_URLS = {
    "discord": [f"{DISCORD}?template=", f"{DISCORD}?TEMPL%41TE=file://", "guilded://123456/abcdef?template="],
    "telegram": [f"{TELEGRAM}?template="],
    "slack": [f"{SLACK}?template="],
    "workflows": ["workflow://127.0.0.1/flow/signature?template="],
    "fcm": ["fcm://project/device?keyfile="],
    "vapid": ["vapid://a@vagus.example?keyfile=", "vapid://a@vagus.example?subfile="],
    "email": [f"{MAIL}&pgppub=", f"{MAIL}&pgpprv=", f"{MAIL.replace('mailto', 'deltachat')}&pgppub="],
}


def test_list_of_apprise_plugins_that_read_local_files_is_complete() -> None:
    """Fails if a new Apprise version has a plugin that reads files and is missing from `FILE_READING_URLS`."""
    plugins = Path(apprise.__file__).with_name("plugins")
    file_readers = (
        file for file in plugins.rglob("*.py") if re.search(r"Apprise(Attachment|P..Controller)\(", file.read_text())
    )
    assert {file.relative_to(plugins).parts[0].removesuffix(".py") for file in file_readers} == {
        "base",
        *FILE_READING_URLS,
    }


def test_api_rejects_channel_urls_that_reference_local_files(
    client: httpx2.Client, webhook: WebhookReceiver, tmp_path: Path
) -> None:
    client.post("/api/v1/notifications", json={"name": "old", "url": webhook.url}).raise_for_status()
    file = tmp_path / "named"
    for url in (f"{prefix}{file}" for prefixes in FILE_READING_URLS.values() for prefix in prefixes):
        assert LOCAL_FILE_ERROR in client.post("/api/v1/notifications", json={"name": "new", "url": url}).text, url
        assert LOCAL_FILE_ERROR in client.put("/api/v1/notifications/old", json={"url": url}).text, url
    assert not file.exists()
    assert not reads_files("sendgrid://key:a@vagus.example?template=d-1234")
    assert client.post("/api/v1/notifications", json={"name": "new", "url_file": str(file)}).status_code == 400


def test_only_urls_from_the_settings_file_may_read_local_files(chat: WebhookReceiver, tmp_path: Path) -> None:
    """A channel added through the API is checked again when it sends.

    Release 0.2 let the API store some URLs that read local files, and restoring a backup can bring them back.
    """
    (tmp_path / "template").write_text('{"content": "from the template"}')
    url, settings = f"{DISCORD}?template={tmp_path}/template", make_settings_store(tmp_path)
    asyncio.run(settings.add_channel(Channel(name="ops", url=url), who="ann"))
    assert LOCAL_FILE_ERROR in AppriseSender(DEFAULT_TIMEOUT_S).send(settings.channel("ops"), NOTIFICATION)
    assert not chat.request_count
    send(url)
    assert chat.received[0]["content"] == "from the template"


@pytest.mark.slow
def test_common_services_load_only_their_own_plugins_and_others_still_work() -> None:
    common = [TELEGRAM, DISCORD, "ntfys://topic", "mailtos://me:secret@example.org", "JSON://127.0.0.1"]
    script = f"""
import apprise
from vagus_controller.notify.sender import create_service
for url in {[*common, SLACK, TELEGRAM]}:
    create_service(url)
    print(len(apprise.NotificationManager()))
"""
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    counts = list(map(int, result.stdout.split()))
    assert (counts[:5], result.stderr) == ([1, 2, 3, 4, 5], "")
    assert counts[5] > 100


@pytest.mark.parametrize(
    ("url", "attribute", "expected"),
    [
        # The page saves these, and has done so in every release.
        (
            "mailtos://me:pw@m.example/a%40b.example?from=me%252Bpi%2540b.example",
            "from_addr",
            (False, "me+pi@b.example"),
        ),
        ("ntfys://n.example/pis?mode=private&token=a%252Fb%253D", "token", "a/b="),
        ("jsons://h.example/?-a%255B%255D=1%25262%252541&-b=c", "params", {"a[]": "1&2%41", "b": "c"}),
        # Users type these URLs themselves, with each option encoded once.
        ("mailtos://me:pw@m.example?from=me%2Bpi%40b.example", "from_addr", (False, "me+pi@b.example")),
        ("mailtos://m.example?user=me&pass=100%2541", "password", "100%41"),
        ("mailtos://me:100%2541@m.example", "password", "100%41"),
    ],
)
def test_encoded_options_keep_their_value(url: str, attribute: str, expected: object) -> None:
    assert getattr(create_service(url), attribute) == expected

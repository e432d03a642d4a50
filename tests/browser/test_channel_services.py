"""Tests that Apprise understands what the user typed into each service's fields."""

from __future__ import annotations

from typing import Any

import pytest
from playwright.sync_api import Page, expect

from browser.axe import serious_violations
from browser.site_harness import SiteHarness
from contract.mail_server import mail_server
from vagus_controller.notify.sender import channel_url, create_service

PASSWORD = "p@ss: /?#&+%41é"
MAIL = {"Recipient": "me+pi@example.org", "SMTP server": "mail.example", "Login": "a@b.example", "Password": PASSWORD}
# The service, its fields, and the attributes of the resulting Apprise plugin.
VALID: list[tuple[str, dict[str, str], dict[str, Any]]] = [
    ("ntfy", {"Topic": " my_pis "}, {"host": "ntfy.sh", "secure": True, "topics": ["my_pis"]}),
    (
        "ntfy",
        {"Topic": "pis", "Server": "http://192.0.2.1:81/", "Access token": "tk_abc"},
        {"host": "192.0.2.1", "port": 81, "secure": False, "token": "tk_abc"},
    ),
    ("Telegram", {"Bot token": "123:a-B_c", "Chat ID": "-100"}, {"bot_token": "123:a-B_c", "targets": [(-100, None)]}),
    (
        "Discord",
        {"Webhook URL": "https://discord.com/api/webhooks/123/a-B_c?thread_id=7"},
        {"webhook_id": "123", "webhook_token": "a-B_c", "thread_id": "7"},
    ),
    (
        "Email",
        MAIL,
        {"user": "a@b.example", "password": PASSWORD, "port": 587, "targets": [(False, "me+pi@example.org")]},
    ),
    (
        "Email",
        MAIL | {"SMTP server": "smtp.gmail.com:465", "Login": "me"},
        {"smtp_host": "smtp.gmail.com", "port": 465, "secure_mode": "ssl", "user": "me", "verify_certificate": True},
    ),
    (
        "Email",
        MAIL | {"Recipient": "o'brien@example.org", "Sender": "d'arcy+pi@example.org"},
        {"targets": [(False, "o'brien@example.org")], "from_addr": (False, "d'arcy+pi@example.org")},
    ),
    (
        "Email",
        MAIL | {"Encryption": "on, any certificate (verify=no)"},
        {"secure_mode": "starttls", "verify_certificate": False, "password": PASSWORD},
    ),
    (
        "Webhook",
        {"Webhook URL": "https://me:p%40ss@hook.example/a/b/?Key=1%262%2541&method=x"},
        {"password": "p@ss", "fullpath": "/a/b/", "method": "POST", "params": {"Key": "1&2%41", "method": "x"}},
    ),
    ("Other", {"Apprise URL": "gotify://push.example/abc"}, {"host": "push.example", "token": "abc"}),
]
# In each case, the first field is the invalid one.
INVALID = [
    ("ntfy", {"Topic": "a/b"}),
    ("ntfy", {"Server": "https://ntfy.example/pis", "Topic": "pis"}),
    ("Telegram", {"Bot token": "abc", "Chat ID": "1"}),
    ("Discord", {"Webhook URL": "https://discord.com/channels/1/2"}),
    ("Email", MAIL | {"Recipient": "me"}),
    ("Email", MAIL | {"Recipient": "a/b@example.org"}),
    ("Email", MAIL | {"Recipient": "jörg@example.org"}),
    ("Email", {"Password": "", "Login": "me", "Recipient": "me@example.org", "SMTP server": "mail.example"}),
    ("Webhook", {"Webhook URL": "http://["}),
]


@pytest.fixture
def settings_page(page: Page, site: SiteHarness) -> Page:
    page.route("**/notifications/test", lambda route: route.fulfill(json={"delivered": True}))
    site.open(page, "/settings")
    return page


def add_channel(page: Page, name: str, service: str, fields: dict[str, str]) -> None:
    page.get_by_role("button", name="Add channel").click()
    form = page.locator("#channel-form")
    form.get_by_label("Name").fill(name)
    form.get_by_label("Service").select_option(service)
    for label, value in fields.items():
        field = form.get_by_label(label)
        (field.select_option if label == "Encryption" else field.fill)(value)
    form.get_by_role("button", name="Save and send a test").click()


def test_fields_reach_apprise_unchanged(settings_page: Page, site: SiteHarness) -> None:
    for number, (service, fields, expected) in enumerate(VALID):
        add_channel(settings_page, name := f"channel-{number}", service, fields)
        expect(settings_page.get_by_text(f"{name}: test sent.")).to_be_visible()
        plugin = create_service(channel_url(site.settings.channel(name)))
        assert {key: getattr(plugin, key) for key in expected} == expected


def test_error_names_the_invalid_field(settings_page: Page, site: SiteHarness) -> None:
    for service, fields in INVALID:
        add_channel(settings_page, "phone", service, fields)
        expect(settings_page.locator("#channel-form .trouble")).to_contain_text(f"{next(iter(fields))}: ")
    assert not site.settings.config.notify.channel
    assert serious_violations(settings_page) == []


def test_mail_reaches_a_home_relay_without_login_or_tls(page: Page, site: SiteHarness) -> None:
    site.open(page, "/settings")
    with mail_server() as relay:
        fields = {"Recipient": "me@example.org", "SMTP server": f"127.0.0.1:{relay.port}"}
        add_channel(page, "relay", "Email", fields | {"Encryption": "off (mode=insecure)"})
        expect(page.get_by_text("relay: test sent.")).to_be_visible()
    assert (relay.recipients, relay.logins) == (["me@example.org"], [])

"""Tests how a typed target and a change become a stored check."""

from __future__ import annotations

import pytest

from vagus_controller.models.service_checks import StoredCheck
from vagus_controller.settings.check_definition import ascii_target, with_changes
from vagus_protocol.checks import CheckTarget, parse_target, split_text, with_text

PIN = "a" * 64
NAS = StoredCheck(target=with_text("https://nas/a", "Sign in"), accept_self_signed=True, certificate=PIN)


@pytest.mark.parametrize(
    ("typed", "stored"),
    [
        (" http://faß.example:81/web ui/ü?q=ä%20 ", "http://xn--fa-hia.example:81/web%20ui/%C3%BC?q=%C3%A4%20"),
        ("küche.lan:22", "xn--kche-0ra.lan:22"),
        ("ping://küche.lan", "ping://xn--kche-0ra.lan"),
        ("dns://[fd00::2]:53/küche.lan?type=AAAA", "dns://[fd00::2]:53/xn--kche-0ra.lan?type=AAAA"),
        (with_text("http://küche.lan", "ü"), "text+http://xn--kche-0ra.lan#%C3%BC"),
    ],
)
def test_target_is_stored_as_a_browser_sends_it(typed: str, stored: str) -> None:
    assert ascii_target(typed) == ascii_target(stored) == stored
    assert isinstance(parse_target(stored), CheckTarget)


@pytest.mark.parametrize(
    ("fields", "url", "text", "pin"),
    [
        ({"public": True}, "https://nas/a", "Sign in", PIN),
        ({"text": ""}, "https://nas/a", "", PIN),
        ({"target": "https://NAS:443/b"}, "https://NAS:443/b", "Sign in", PIN),
        ({"target": "https://other/"}, "https://other/", "Sign in", ""),
        ({"target": "https://other/", "certificate": "b" * 64}, "https://other/", "Sign in", "b" * 64),
        ({"accept_self_signed": False}, "https://nas/a", "Sign in", ""),
    ],
)
def test_change_keeps_the_text_and_keeps_the_pin_for_the_same_server(fields, url, text, pin) -> None:
    after = with_changes(NAS, fields)
    assert (*split_text(after.target), after.certificate) == (url, text, pin)

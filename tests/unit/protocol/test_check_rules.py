"""Tests the rules for the name and the target of a check that the controller orders."""

from __future__ import annotations

from ipaddress import ip_address

import pytest

from vagus_protocol.checks import (
    CheckTarget,
    is_private,
    parse_target,
    revision,
    split_text,
    validate,
    with_text,
)
from vagus_protocol.messages import CheckOrder


@pytest.mark.parametrize(
    ("target", "endpoint"),
    [
        ("192.168.1.1:53", CheckTarget("tcp", "192.168.1.1", 53)),
        ("[fd00::1]:22", CheckTarget("tcp", "fd00::1", 22)),
        ("http://NAS", CheckTarget("http", "nas", 80, "/")),
        ("http://[::1]:81", CheckTarget("http", "::1", 81, "/")),
        ("https://nas.example.org/a?b=c#d", CheckTarget("https", "nas.example.org", 443, "/a?b=c")),
    ],
)
def test_target_is_a_url_or_a_host_with_a_port(target: str, endpoint: CheckTarget) -> None:
    assert parse_target(target) == endpoint
    assert validate(CheckOrder(name="Küche NAS 2", target=target)) is None


@pytest.mark.parametrize(
    "target",
    [
        *("", "nas", "nas:", "nas:0", "nas:65536", "nas:80/x", ":80", "http://", "http://[::1", "http://a..b/"),
        *("ftp://nas/", "tcp://nas:1", "file:///etc/passwd", "http://user:secret@nas/", "http://nas/\r\nX: y"),
        *("http://nas/a b", "http://näs/", "http://nas\\@other/", "http://nas/" + "a" * 300),
        *("169.254.1.1:80", "http://169.254.1.1./", "http://2851995905/", "http://0xa9fe0101/", "http://169.254.257/"),
        *("http://0251.0376.1.1/", "http://[fe80::1]/", "[fe80::1%eth0]:80", "http://[::ffff:169.254.1.1]/"),
        *("http://[::a9fe:101]/", "http://[64:ff9b::a9fe:101]/", "http://[2002:a9fe:101::]/", "[fd00:ec2::254]:80"),
    ],
)
def test_malformed_and_link_local_targets_are_refused(target: str) -> None:
    problem = validate(CheckOrder(name="nas", target=target))
    assert problem is not None
    assert problem.field == "target"
    assert "secret" not in problem.message


@pytest.mark.parametrize("name", ["", " nas", "nas ", "a/b", "a*", "a\nb", "nas\n", "<b>", "a" * 64])
def test_invalid_name_is_refused(name: str) -> None:
    problem = validate(CheckOrder(name=name, target="nas:80"))
    assert problem is not None
    assert problem.field == "name"


@pytest.mark.parametrize(("target", "status"), [("nas:80", 200), ("http://nas/", 101), ("http://nas/", 600)])
def test_expected_status_needs_a_url_and_a_final_status(target: str, status: int) -> None:
    problem = validate(CheckOrder(name="nas", target=target, status=status))
    assert problem is not None
    assert problem.field == "status"


def test_revision_changes_with_the_definition() -> None:
    orders = [CheckOrder(name="nas", target="https://nas/", accept_self_signed=accept) for accept in (True, False)]
    assert revision(orders[0]) != revision(orders[1])


@pytest.mark.parametrize("name", ["Mum's NAS", "Pi-hole (DNS)", "माँ का सर्वर", "خانه\u200cها", "R&D #2 🎬"])
def test_name_may_be_in_any_script(name: str) -> None:
    order = CheckOrder(name=name, target="nas:80")
    assert validate(order) is None


@pytest.mark.parametrize(
    "fields",
    [
        {"target": "https://nas/#a", "status": 401, "accept_self_signed": True},
        {"target": "ping://nas"},
        {"target": "DNS://[fd00::2]:5353/_ldap._tcp.lan?type=SRV"},
        {"target": with_text("http://nas/", "a#b 100 % ü")},
        {"target": "nas:80", "timeout_s": 30.0},
        {"target": "https://nas/", "certificate": "0" * 64},
    ],
)
def test_each_kind_and_option_is_valid(fields: dict) -> None:
    assert validate(CheckOrder(name="nas", **fields)) is None


def test_text_survives_in_the_target() -> None:
    assert split_text(with_text("http://nas/?a=b#old", "a#b 100 % ü")) == ("http://nas/?a=b", "a#b 100 % ü")


@pytest.mark.parametrize(
    "fields",
    [
        *({"target": each} for each in ("ping://nas:80", "ping://nas/x", "ping://224.0.0.1", "ping://[ff02::1]")),
        *({"target": each} for each in ("dns://nas", "dns://nas/a..b", "dns://nas/a?type=ANY", "text+http://nas/")),
        *({"target": with_text("http://nas/", each)} for each in ("a\nb", "a" * 101)),
        *({"target": with_text(each, "a")} for each in ("nas:80", "ping://nas")),
        *({"target": "nas:80", "timeout_s": each} for each in (0.0, 31.0, float("nan"))),
        {"target": "ping://nas", "status": 200},
        {"target": "https://nas/", "certificate": "abc"},
    ],
)
def test_invalid_kind_or_option_is_refused(fields: dict) -> None:
    assert validate(CheckOrder(name="nas", **fields)) is not None


@pytest.mark.parametrize(
    ("server", "local", "expected"),
    [
        *((each, "192.168.1.3", True) for each in ("127.0.0.1", "10.43.0.1", "192.168.1.1", "100.101.1.2")),
        *((each, "fd00::3", True) for each in ("::1", "fd7a:115c:a1e0::1", "::ffff:10.0.0.1", "64:ff9b::a00:1")),
        ("203.0.113.5", "203.0.113.5", True),
        ("2001:db8:1:2::20", "2001:db8:1:1::3", True),
        ("2001:db8:2::20", "2001:db8:1:1::3", False),
        ("203.0.113.5", "192.168.1.3", False),
    ],
)
def test_node_lan_and_tailnet_are_private(server: str, local: str, expected: bool) -> None:
    assert is_private(ip_address(server), ip_address(local)) == expected


@pytest.mark.parametrize(
    ("query", "name"),
    [
        ("192.168.1.20?type=ptr", "20.1.168.192.in-addr.arpa"),
        ("::1?type=PTR", "1" + ".0" * 31 + ".ip6.arpa"),
        ("20.1.168.192.in-addr.arpa?type=PTR", "20.1.168.192.in-addr.arpa"),
    ],
)
def test_reverse_lookup_takes_an_address(query: str, name: str) -> None:
    target = parse_target(f"dns://192.168.1.2/{query}")
    assert isinstance(target, CheckTarget)
    assert target.question == (name, "PTR")


@pytest.mark.parametrize(
    ("target", "remedy"),
    [
        ("ann:secret@nas:22", "Only an http(s) URL"),
        ("udp://nas:51820", "ping://"),
        (with_text("nas:22", "SSH"), "Remove the text"),
    ],
)
def test_target_that_cannot_be_checked_gets_a_remedy(target: str, remedy: str) -> None:
    problem = validate(CheckOrder(name="nas", target=target))
    assert problem is not None
    assert remedy in problem.message

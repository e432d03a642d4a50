"""Tests the rules for the name and the target of a check that the controller orders."""

from __future__ import annotations

import pytest

from vagus_protocol.checks import CheckTarget, parse_target, revision, validate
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

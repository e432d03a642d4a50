"""Tests that a check's login reaches its own server, and nobody else, against servers on loopback."""

import asyncio

import pytest

from contract.agent.collectors.canned_server import http_response, serving
from contract.agent.collectors.check_network import confined_network, redirect
from vagus_agent.collectors.checks import page
from vagus_agent.collectors.checks.ordered import run_order
from vagus_protocol import check_login
from vagus_protocol.messages import CheckFailure, CheckOrder

KEY = bytes(range(32))
LOGIN = check_login.encrypt(["x-api-key: s3cret", "Cookie: own=s3cret", "user-agent: mine"], KEY, "one")


@pytest.fixture(autouse=True)
def network(monkeypatch):
    yield from confined_network(monkeypatch)


@pytest.fixture(autouse=True)
def consent(tmp_path, monkeypatch):
    (file := tmp_path / "consent").touch()
    monkeypatch.setattr(page, "CONSENT_FILE", str(file))
    return file


def visit(location="", key=KEY):
    """Check a server that redirects once, and return the result and all requests. {0} and {1} are the two ports."""
    requests, ports = [], []

    def answer(request):
        requests.append(request)
        is_first = len(requests) == 1 and location
        return redirect(location.format(*ports)) if is_first else http_response("200 OK")

    async def main():
        async with serving(answer) as own, serving(answer) as other:
            ports.extend((own.port, other.port))
            order = CheckOrder(name="web", target=f"http://127.0.0.1:{own.port}/", login_id="one", login=LOGIN)
            return await run_order(order, "id", node_key=key)

    return asyncio.run(main()), [each for each in requests if each]


def test_login_follows_a_redirect_on_its_own_server_with_the_new_cookies():
    result, (first, second) = visit("/next\r\nSet-Cookie: session=1")
    assert result.ok
    assert b"\r\nX-Api-Key: s3cret\r\n" in first
    assert first.lower().count(b"user-agent") == 1
    assert b"\r\nCookie: own=s3cret; session=1\r\n" in second


@pytest.mark.parametrize("location", ["http://127.0.0.1:{1}/", "http://other.example:{0}/"])
def test_login_does_not_follow_to_another_host_or_port(network, location):
    network.names["other.example"] = ["127.0.0.1"]
    result, (_, second) = visit(location)
    assert result.ok
    assert b"s3cret" not in second


def test_private_service_gets_no_request_without_the_nodes_consent(consent):
    consent.unlink()
    result, requests = visit()
    assert (result.failure, requests) == (CheckFailure.NOT_ALLOWED, [])


def test_another_nodes_key_cannot_read_the_login():
    result, requests = visit(key=bytes(32))
    assert (result.failure, requests) == (CheckFailure.NOT_ALLOWED, [])

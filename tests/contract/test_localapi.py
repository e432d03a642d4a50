"""Tests the Tailscale probe against an HTTP server on a real Unix socket, with valid and broken responses."""

from __future__ import annotations

import asyncio
import json
import tempfile
from collections.abc import Iterator
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from vagus_agent import config
from vagus_agent.overlay.checks import Connection, Own, Services
from vagus_agent.overlay.localapi import MAX_ANSWER, TailscaleProbe, own, services
from vagus_protocol.messages import Relay, Tailscale

PEERS = {"pi-2": (ip_address("10.118.0.2"),)}
STATUS = json.dumps(
    {
        "BackendState": "Running",
        "Health": ["a warning"],
        "Peer": {"nodekey:1": {"AllowedIPs": ["10.118.0.2/32"], "CurAddr": "10.9.0.2:41641"}},
    }
).encode()


@pytest.fixture
def path() -> Iterator[str]:
    # Use a short directory, because a Unix socket path is limited to 107 bytes.
    with tempfile.TemporaryDirectory(prefix="vagus-") as folder:
        yield str(Path(folder) / "tailscaled.sock")


async def ask(path: str, answer: bytes | None, *, hold: bool = False) -> tuple[Tailscale, dict[str, Connection], bytes]:
    """Run the probe against a server that sends `answer`, and return its results and the raw request.

    If `answer` is None, no server listens. `hold` keeps the connection open after the response.
    """
    requests: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            requests.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(answer or b"")
            await writer.drain()
            if hold:
                await reader.read()
        except ConnectionError:
            pass
        finally:
            writer.close()

    probe = TailscaleProbe(
        config.Tailscale(socket=path, timeout_s=0.5), {"backup": (ip_network("10.9.0.0/24"),), "lte": ()}
    )
    if answer is None:
        told, relays, _ = await probe.read(PEERS)
    else:
        async with await asyncio.start_unix_server(serve, path):
            told, relays, _ = await probe.read(PEERS)
    return told, relays, b"".join(requests)


def with_length(body: bytes, head: bytes = b"HTTP/1.1 200 OK\r\n") -> bytes:
    return head + b"Content-Length: %d\r\n\r\n" % len(body) + body


def chunked(body: bytes) -> bytes:
    half = len(body) // 2
    chunks = b"".join(b"%x;ext=1\r\n%s\r\n" % (len(part), part) for part in (body[:half], body[half:]))
    return b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n"


@pytest.mark.parametrize(
    ("answer", "hold"),
    [
        (with_length(STATUS), True),
        (with_length(STATUS, b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n"), True),
        (chunked(STATUS), True),
        (b"HTTP/1.0 200 OK\r\n\r\n" + STATUS, False),
    ],
)
def test_status_is_read_with_every_kind_of_http_body_framing(path: str, answer: bytes, hold: bool) -> None:
    told, relays, request = asyncio.run(ask(path, answer, hold=hold))
    assert told == Tailscale(backend_state="Running", health=("a warning",))
    assert relays == {"pi-2": Connection(Relay.RIDING_BACKUP)}
    lines = request.split(b"\r\n")
    assert lines[0] == b"GET /localapi/v0/status HTTP/1.1"
    assert b"Host: local-tailscaled.sock" in lines
    assert not any(line.lower().startswith((b"origin", b"referer")) for line in lines)


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (None, "connection refused: is tailscaled running?"),
        (b"", "closed the connection without a response"),
        (b"SSH-2.0-OpenSSH_9.2\r\n", "does not speak HTTP"),
        (b"nonsense\r\n\r\n", "does not speak HTTP/1.1"),
        (b"x" * 200_000, "the response headers never end"),
        (with_length(b"access denied", b"HTTP/1.1 403 Forbidden\r\n"), "returned 403, expected 200"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n{", "during the response"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: -5\r\n\r\n{", "an invalid length"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (MAX_ANSWER + 1), "a response that is too large"),
        (
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n" % (MAX_ANSWER + 1),
            "a response that is too large",
        ),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", "an invalid length"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1" * 200_000, "a chunk without a length"),
        (b"HTTP/1.0 200 OK\r\n\r\n" + b" " * (MAX_ANSWER + 1), "a response that is too large"),
        (with_length(b'{"BackendState": 1}'), "cannot parse"),
    ],
)
def test_each_localapi_failure_gives_a_descriptive_error(path: str, answer: bytes | None, words: str) -> None:
    told, relays, _ = asyncio.run(ask(path, answer))
    assert told.backend_state == ""
    assert words in told.error
    assert relays == {}


@pytest.mark.parametrize("answer", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n{"])
def test_silent_tailscaled_causes_a_timeout_error(path: str, answer: bytes) -> None:
    told, _, _ = asyncio.run(ask(path, answer, hold=True))
    assert told.error == f"{path}: tailscaled did not answer in 0.5 s"


def test_regular_file_at_socket_path_is_reported_as_error(path: str) -> None:
    Path(path).touch()
    told, _, _ = asyncio.run(ask(path, None))
    assert told.error.startswith(path)


# Shortened responses of tailscaled 1.102.
SELF = {
    "AllowedIPs": ["100.64.0.1/32", "fd7a:115c:a1e0::1/128", "10.118.0.1/32"],
    "KeyExpiry": "2020-01-01T00:00:00Z",
}
PREFS = {"RouteAll": False, "AdvertiseRoutes": ["10.118.0.1/32", "fd76::1/128"], "NetfilterMode": 2}


async def ask_of_itself(path: str, answers: dict[bytes, bytes]) -> Own | None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        target = (await reader.readuntil(b"\r\n\r\n")).split()[1]
        writer.write(with_length(answers[target]) if target in answers else b"HTTP/1.1 404 Not Found\r\n\r\n")
        writer.close()

    async with await asyncio.start_unix_server(serve, path):
        return await own(config.Tailscale(socket=path, timeout_s=0.5))


def test_own_tailscale_state_is_read_from_status_and_prefs(path: str) -> None:
    status = json.dumps({"BackendState": "Running", "Self": SELF}).encode()
    answers = {b"/localapi/v0/status?peers=false": status, b"/localapi/v0/prefs": json.dumps(PREFS).encode()}
    found = asyncio.run(ask_of_itself(path, answers))
    assert found is not None
    assert (found.state, found.accepts) == ("Running", False)
    assert found.key_left_s is not None
    assert found.key_left_s < 0
    assert [str(each) for each in found.advertised] == PREFS["AdvertiseRoutes"]
    assert [str(each) for each in found.allowed] == SELF["AllowedIPs"]


@pytest.mark.parametrize("prefs", [None, b"[]", b"{}", b"\xff", b'{"RouteAll": true, "AdvertiseRoutes": ["x"]}'])
def test_own_tailscale_state_is_unknown_without_valid_prefs(path: str, prefs: bytes | None) -> None:
    answers = {b"/localapi/v0/status?peers=false": b'{"BackendState": "Running"}'}
    answers |= {b"/localapi/v0/prefs": prefs} if prefs is not None else {}
    assert asyncio.run(ask_of_itself(path, answers)) is None
    assert asyncio.run(own(config.Tailscale(socket=path))) is None


@pytest.mark.parametrize(
    ("prefs", "serve_config", "expected"),
    [
        ({}, "null", Services()),
        ({"RunSSH": True, "NoSNAT": False}, None, Services(ssh=True, translates_subnets=True)),
        (
            {"RunWebClient": True},
            '{"TCP": {"443": {"HTTPS": true}}, "Foreground": {"a1": {"TCP": {"80": {"HTTP": true}}}}}',
            Services(served_ports=frozenset({80, 443, 5252})),
        ),
        ({}, '{"TCP": {"https": {}}}', None),
    ],
    ids=["nothing", "built-without-serve", "serve", "malformed"],
)
def test_ports_that_tailscaled_serves_itself_are_found(path, prefs, serve_config, expected):
    async def serve(reader, writer):
        request = await reader.readuntil(b"\r\n\r\n")
        body = json.dumps({"RouteAll": False, **prefs}) if b"/prefs " in request else serve_config
        status = "404 Not Found" if body is None else "200 OK"
        writer.write(f"HTTP/1.1 {status}\r\nContent-Length: {len(body or '')}\r\n\r\n{body or ''}".encode())
        writer.close()

    async def read():
        async with await asyncio.start_unix_server(serve, path):
            return await services(config.Tailscale(socket=path))

    assert asyncio.run(read()) == expected

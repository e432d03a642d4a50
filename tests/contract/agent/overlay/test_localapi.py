"""Tests the Tailscale probe against an HTTP server on a real Unix socket, with valid and broken responses."""

from __future__ import annotations

import asyncio
import json
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import TypeVar

import pytest

from vagus_agent import config
from vagus_agent.overlay.checks import (
    TailscaleConnection,
    TailscalePeer,
    TailscaleSelf,
    TailscaleServices,
    TailscaleView,
)
from vagus_agent.overlay.localapi import MAX_RESPONSE_BYTES, TailscaleProbe, read_self, read_services, read_view
from vagus_protocol.messages import Relay, Tailscale

T = TypeVar("T")
PEERS = {"pi-2": (ip_address("10.118.0.2"),)}
STATUS = json.dumps(
    {
        "BackendState": "Running",
        "Health": ["a warning"],
        "Peer": {"nodekey:1": {"AllowedIPs": ["10.118.0.2/32"], "CurAddr": "10.9.0.2:41641"}},
    }
).encode()


@pytest.fixture
def socket_path() -> Iterator[str]:
    # Use a short directory, because a Unix socket path is limited to 107 bytes.
    with tempfile.TemporaryDirectory(prefix="vagus-") as folder:
        yield str(Path(folder) / "tailscaled.sock")


async def run_probe(
    socket_path: str, response: bytes | None, *, hold: bool = False, timeout_s: float = 60
) -> tuple[Tailscale, dict[str, TailscaleConnection], bytes]:
    """Run the probe against a server that sends `response`, and return its results and the raw request.

    If `response` is None, no server listens. `hold` keeps the connection open after the response.
    """
    requests: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            requests.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(response or b"")
            await writer.drain()
            if hold:
                await reader.read()
        except ConnectionError:
            pass
        finally:
            writer.close()

    probe = TailscaleProbe(
        config.TailscaleConfig(socket=socket_path, timeout_s=timeout_s),
        {"backup": (ip_network("10.9.0.0/24"),), "lte": ()},
    )
    if response is None:
        status, relays, _ = await probe.read(PEERS)
    else:
        async with await asyncio.start_unix_server(serve, socket_path):
            status, relays, _ = await probe.read(PEERS)
    return status, relays, b"".join(requests)


def with_length(body: bytes, head: bytes = b"HTTP/1.1 200 OK\r\n") -> bytes:
    return head + b"Content-Length: %d\r\n\r\n" % len(body) + body


def chunked(body: bytes) -> bytes:
    half = len(body) // 2
    chunks = b"".join(b"%x;ext=1\r\n%s\r\n" % (len(part), part) for part in (body[:half], body[half:]))
    return b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n"


@pytest.mark.parametrize(
    ("response", "hold"),
    [
        (with_length(STATUS), True),
        (with_length(STATUS, b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n"), True),
        (chunked(STATUS), True),
        (b"HTTP/1.0 200 OK\r\n\r\n" + STATUS, False),
    ],
)
def test_tailscale_status_is_read_with_every_kind_of_http_body_framing(
    socket_path: str, response: bytes, hold: bool
) -> None:
    status, relays, request = asyncio.run(run_probe(socket_path, response, hold=hold))
    assert status == Tailscale(backend_state="Running", health=("a warning",))
    assert relays == {"pi-2": TailscaleConnection(Relay.RIDING_BACKUP)}
    lines = request.split(b"\r\n")
    assert lines[0] == b"GET /localapi/v0/status HTTP/1.1"
    assert b"Host: local-tailscaled.sock" in lines
    assert not any(line.lower().startswith((b"origin", b"referer")) for line in lines)


CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (None, "connection refused: is tailscaled running?"),
        (b"", "closed the connection without a response"),
        (b"SSH-2.0-OpenSSH_9.2\r\n", "does not speak HTTP"),
        (b"nonsense\r\n\r\n", "does not speak HTTP/1.1"),
        pytest.param(b"x" * 200_000, "does not speak HTTP/1.1", id="no line end"),
        (b"HTTP/1.1 403 Forbidden\nContent-Length: 0\n\n", "returned 403"),
        pytest.param(b"HTTP/1.1 403 No\r\n" + b"Set-Cookie: a\r\n" * 6000 + b"\r\n", "returned 403", id="90 kB"),
        pytest.param(b"HTTP/1.1 200 OK\r\n" + b"Set-Cookie: a\r\n" * 30_000, "are too large", id="450 kB"),
        (with_length(b"access denied", b"HTTP/1.1 403 Forbidden\r\n"), "returned 403, expected 200"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n{", "incomplete or malformed"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: -5\r\n\r\n{", "cannot parse"),
        pytest.param(with_length(b" " * (MAX_RESPONSE_BYTES + 1)), "a response that is too large", id="large"),
        (CHUNKED + b"zz\r\n", "incomplete or malformed"),
        pytest.param(CHUNKED + b"1" * 200_000, "incomplete or malformed", id="endless chunk length"),
        pytest.param(b"HTTP/1.0 200 OK\r\n\r\n" + b" " * (MAX_RESPONSE_BYTES + 1), "is too large", id="endless"),
        (with_length(b'{"BackendState": 1}'), "cannot parse"),
    ],
)
def test_each_failure_to_query_tailscaled_gives_a_descriptive_error(
    socket_path: str, response: bytes | None, expected: str
) -> None:
    status, relays, _ = asyncio.run(run_probe(socket_path, response))
    assert status.backend_state == ""
    assert expected in status.error
    assert relays == {}


@pytest.mark.parametrize("response", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n{"])
def test_silent_tailscaled_causes_a_timeout_error(socket_path: str, response: bytes) -> None:
    status, _, _ = asyncio.run(run_probe(socket_path, response, hold=True, timeout_s=0.5))
    assert status.error == f"{socket_path}: tailscaled did not answer in 0.5 s"


def test_regular_file_at_socket_path_is_reported_as_error(socket_path: str) -> None:
    Path(socket_path).touch()
    status, _, _ = asyncio.run(run_probe(socket_path, None))
    assert status.error.startswith(socket_path)


# Shortened responses of tailscaled 1.102.
SELF = {
    "AllowedIPs": ["100.64.0.1/32", "fd7a:115c:a1e0::1/128", "10.118.0.1/32"],
    "KeyExpiry": "2020-01-01T00:00:00Z",
}
PREFS = {"RouteAll": False, "AdvertiseRoutes": ["10.118.0.1/32", "fd76::1/128"], "NetfilterMode": 2}


async def query_tailscaled(
    socket_path: str, responses: dict[bytes, bytes], read: Callable[[config.TailscaleConfig], Awaitable[T]]
) -> T:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        target = (await reader.readuntil(b"\r\n\r\n")).split()[1]
        writer.write(with_length(responses[target]) if target in responses else b"HTTP/1.1 404 Not Found\r\n\r\n")
        writer.close()

    async with await asyncio.start_unix_server(serve, socket_path):
        return await read(config.TailscaleConfig(socket=socket_path, timeout_s=30))


async def read_own_state(socket_path: str, responses: dict[bytes, bytes]) -> TailscaleSelf | None:
    return await query_tailscaled(socket_path, responses, read_self)


def test_tailscales_view_of_the_peers_is_read_from_tailscaled(socket_path: str) -> None:
    peers = {
        "a": {"TailscaleIPs": ["100.64.0.2"], "Online": True, "CurAddr": "192.0.2.2:41641"},
        "b": {"PrimaryRoutes": ["100.64.0.3/32"], "Expired": True},
    }
    status = {"BackendState": "Running", "Self": {"Online": True}, "Health": ["no DERP"], "Peer": peers}
    responses = {
        b"/localapi/v0/status": json.dumps(status).encode(),
        b"/localapi/v0/prefs": json.dumps(PREFS | {"ShieldsUp": True}).encode(),
    }
    read = partial(read_view, peers={f"pi{number}": [ip_address(f"100.64.0.{number}")] for number in (2, 3, 4)})
    assert asyncio.run(query_tailscaled(socket_path, responses, read)) == TailscaleView(
        state="Running",
        online=True,
        shields_up=True,
        health=("no DERP",),
        peers={"pi2": TailscalePeer(online=True, relay=Relay.DIRECT), "pi3": TailscalePeer(online=False, expired=True)},
    )
    assert asyncio.run(query_tailscaled(socket_path, {}, read)) is None


def test_nodes_own_tailscale_state_is_read_from_tailscaled(socket_path: str) -> None:
    status = json.dumps({"BackendState": "Running", "Self": SELF}).encode()
    responses = {b"/localapi/v0/status?peers=false": status, b"/localapi/v0/prefs": json.dumps(PREFS).encode()}
    state = asyncio.run(read_own_state(socket_path, responses))
    assert state is not None
    assert (state.state, state.accepts_routes) == ("Running", False)
    assert state.key_left_s is not None
    assert state.key_left_s < 0
    assert [str(network) for network in state.advertised] == PREFS["AdvertiseRoutes"]
    assert [str(network) for network in state.allowed] == SELF["AllowedIPs"]


@pytest.mark.parametrize("prefs", [None, b"[]", b"{}", b"\xff", b'{"RouteAll": true, "AdvertiseRoutes": ["x"]}'])
def test_nodes_own_tailscale_state_is_unknown_if_its_preferences_cannot_be_read(
    socket_path: str, prefs: bytes | None
) -> None:
    responses = {b"/localapi/v0/status?peers=false": b'{"BackendState": "Running"}'}
    responses |= {b"/localapi/v0/prefs": prefs} if prefs is not None else {}
    assert asyncio.run(read_own_state(socket_path, responses)) is None
    assert asyncio.run(read_self(config.TailscaleConfig(socket=socket_path))) is None


@pytest.mark.parametrize(
    ("prefs", "serve_config", "expected"),
    [
        ({}, "null", TailscaleServices()),
        ({"RunSSH": True, "NoSNAT": False}, None, TailscaleServices(ssh=True, translates_subnets=True)),
        (
            {"RunWebClient": True},
            '{"TCP": {"443": {"HTTPS": true}}, "Foreground": {"a1": {"TCP": {"80": {"HTTP": true}}}}}',
            TailscaleServices(served_ports=frozenset({80, 443, 5252})),
        ),
        ({}, '{"Services": {"svc:web": {"TCP": {"443": {}}}}}', TailscaleServices(hosted=frozenset({"svc:web"}))),
        ({}, '{"TCP": {"https": {}}}', None),
    ],
    ids=["nothing", "built-without-serve", "serve", "services", "malformed"],
)
def test_agent_finds_the_ports_on_which_tailscaled_runs_its_own_services(socket_path, prefs, serve_config, expected):
    async def serve(reader, writer):
        request = await reader.readuntil(b"\r\n\r\n")
        body = json.dumps({"RouteAll": False, **prefs}) if b"/prefs " in request else serve_config
        status = "404 Not Found" if body is None else "200 OK"
        writer.write(f"HTTP/1.1 {status}\r\nContent-Length: {len(body or '')}\r\n\r\n{body or ''}".encode())
        writer.close()

    async def read():
        async with await asyncio.start_unix_server(serve, socket_path):
            return await read_services(config.TailscaleConfig(socket=socket_path))

    assert asyncio.run(read()) == expected

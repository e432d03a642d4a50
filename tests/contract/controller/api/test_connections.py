"""Tests how the web server handles idle and slow clients."""

from __future__ import annotations

import time
from contextlib import ExitStack
from email.utils import parsedate_to_datetime
from ipaddress import ip_network
from pathlib import Path

import httpx2
import pytest
from msgspec.structs import replace

from contract.api_harness import TOKEN, ApiServer
from contract.idle_clients import idle_clients, is_closed
from vagus_controller.api import connections, serving
from vagus_lab.polling import until
from vagus_protocol import tailscale

UNFINISHED = {
    "nothing": b"",
    "headers": b"GET /healthz HTTP/1.1\r\nHost: x\r\n",
    "body": b"POST /login HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n"
    b"Content-Length: 99\r\n\r\nu",
    "second request": b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\nGET /",
}


@pytest.mark.parametrize("sent", UNFINISHED)
def test_idle_connections_do_not_lock_out_other_clients(
    api_server: ApiServer, client: httpx2.Client, sent: str, caplog: pytest.LogCaptureFixture
) -> None:
    with (
        client.stream("GET", "/api/v1/stream") as stream,
        idle_clients(api_server.port, 1, source="127.0.0.2") as (slow,),
        idle_clients(api_server.port, 350, UNFINISHED[sent]) as idle,
    ):
        assert client.get("/api/v1/fleet").status_code == 200
        until(lambda: sum(map(is_closed, idle)) >= 50, "the server holds no more than its limit")
        slow.sendall(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n")
        assert slow.recv(12) == b"HTTP/1.1 200"
        api_server.publish("event", api_server.record_event("pi-osaka", "still streaming"))
        assert any("still streaming" in line for line in stream.iter_lines())
    assert not [record.message for record in caplog.records if record.levelname == "ERROR"]


def test_responses_on_a_kept_connection_are_dated_and_do_not_wait_for_an_acknowledgement(client: httpx2.Client) -> None:
    client.get("/healthz")
    started = time.time()
    responses = [client.get("/healthz") for _ in range(20)]
    # Linux delays an acknowledgement by 40 ms. A busy machine delays only some of the responses.
    assert min(response.elapsed.total_seconds() for response in responses) < 0.04
    assert int(started) <= parsedate_to_datetime(responses[-1].headers["date"]).timestamp() <= time.time()


def test_tailnet_listener_serves_only_clients_in_the_tailnet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A part of the loopback network stands for the tailnet."""
    for module in (tailscale, serving):
        monkeypatch.setattr(module, "TAILSCALE_RANGES", (ip_network("127.0.0.8/29"),))
    server = ApiServer(tmp_path / "vagus.db")
    url = f"http://127.0.0.9:{server.port}"
    server._http = replace(server._http, url=url)

    def get(base: str, source: str) -> int:
        with httpx2.Client(transport=httpx2.HTTPTransport(local_address=source), trust_env=False) as client:
            return client.get(f"{base}/login").status_code

    with server:
        assert get(server.url, "127.0.0.1") == get(url, "127.0.0.10") == 200
        with pytest.raises(httpx2.TransportError):
            get(url, "127.0.0.2")
        with pytest.raises(httpx2.ConnectError):
            get(f"http://127.0.0.11:{server.port}", "127.0.0.10")


def test_tailnet_listener_needs_no_address_and_survives_a_taken_port(caplog: pytest.LogCaptureFixture) -> None:
    [listener] = serving.listen_on_tailnet("192.0.2.1", 0)
    with listener.socket:
        assert serving.listen_on_tailnet(*listener.socket.getsockname()) == []
    assert "check http.url" in caplog.text


def test_idle_authenticated_connections_do_not_block_new_requests(api_server: ApiServer, client: httpx2.Client) -> None:
    request = f"GET /api/v1/me HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\r\n".encode()
    with idle_clients(api_server.port, 350, request):
        assert client.get("/api/v1/fleet").status_code == 200


def test_only_a_limited_number_of_large_unfinished_requests_are_kept_open(api_server: ApiServer) -> None:
    with idle_clients(
        api_server.port, connections.MAX_LARGE_REQUESTS + 5, UNFINISHED["headers"] + b"Cookie: " + b"x" * 70_000
    ) as idle:
        until(lambda: sum(map(is_closed, idle)) >= 5, "the oldest are dropped")
        assert not all(map(is_closed, idle))


def test_unfinished_requests_time_out_but_event_streams_do_not(
    api_server: ApiServer, client: httpx2.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    with client.stream("GET", "/api/v1/stream") as stream, ExitStack() as stack:
        idle = [stack.enter_context(idle_clients(api_server.port, 1, sent))[0] for sent in UNFINISHED.values()]
        monkeypatch.setattr(connections, "REQUEST_TIMEOUT_S", 0.5)
        until(lambda: all(map(is_closed, idle)), "all have expired")
        api_server.publish("event", api_server.record_event("pi-osaka", "still streaming"))
        assert any("still streaming" in line for line in stream.iter_lines())

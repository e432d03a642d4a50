"""Tests that the lab's polling helpers retry a refusal, but fail at once when the controller has a bug."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from vagus_lab.api_client import ServerError
from vagus_lab.fleet import fleet, start_operation, until
from vagus_lab.harness import Lab

WAITS = [lambda lab: until(lambda: fleet(lab)), lambda lab: start_operation(lab, "plans", {})]


@pytest.fixture
def statuses() -> list[int]:
    """The statuses of the server's next responses."""
    return []


@pytest.fixture
def lab(statuses: list[int]) -> Iterator[Lab]:
    """Yield a lab without hosts, whose controller is a web server that answers with `statuses`."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response(statuses.pop(0))
            self.end_headers()
            self.wfile.write(b'{"detail": "the reason"}')

        def do_POST(self) -> None:
            self.do_GET()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        lab = Lab.__new__(Lab)
        lab.urls, lab.token = {"controller": f"http://127.0.0.1:{server.server_port}"}, "token"
        yield lab
        server.shutdown()


@pytest.mark.parametrize("wait", WAITS, ids=["until", "start_operation"])
def test_refusal_is_retried_but_status_500_is_not(lab: Lab, statuses: list[int], wait: Callable[[Lab], object]) -> None:
    statuses += [409, 503, 500, 200]
    with pytest.raises(ServerError, match="the reason"):
        wait(lab)
    assert statuses == [200]

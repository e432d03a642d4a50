"""Usage: local_clients.py scrape | connect

Generate a host's local traffic until the process is stopped. `scrape` reads node_exporter's metrics over one
connection, as Prometheus does. `connect` opens and closes connections on loopback, as a kubelet's health checks do.
"""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Iterator
from http.client import HTTPConnection
from typing import Final

SCRAPE_S: Final = 15.0
CONNECT_S: Final = 2.0
_EXPORTER_ADDRESS: Final = "127.0.0.1:9100"
EXPORTER_COMMAND: Final = (
    "prometheus-node-exporter",
    f"--web.listen-address={_EXPORTER_ADDRESS}",
    "--no-collector.systemd",
)


def _every(period_s: float) -> Iterator[None]:
    started_at = time.monotonic()
    while True:
        yield
        time.sleep(period_s - (time.monotonic() - started_at) % period_s)


def scrape() -> None:
    exporter = HTTPConnection(_EXPORTER_ADDRESS, timeout=60)
    for _ in _every(SCRAPE_S):
        try:
            exporter.request("GET", "/metrics", headers={"Accept-Encoding": "gzip"})
            exporter.getresponse().read()
        except ConnectionRefusedError:  # node_exporter is still starting.
            exporter.close()


def connect() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        for _ in _every(CONNECT_S):
            with socket.create_connection(server.getsockname()) as client, server.accept()[0] as accepted:
                client.sendall(b"ping")
                accepted.sendall(accepted.recv(4))
                client.recv(4)


if __name__ == "__main__":
    {"scrape": scrape, "connect": connect}[sys.argv[1]]()

"""Runs ordered checks in tests, and keeps their connections on loopback."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Any

import pytest

from contract.agent.collectors.canned_server import http_response
from vagus_agent.collectors.checks.ordered import run_order
from vagus_protocol.messages import CheckOrder, Service


class Network:
    """Answers lookups from `names`, and records each connection. Only those to loopback are really opened."""

    def __init__(self) -> None:
        self.names: dict[str, list[str]] = {}
        self.lookups: list[str] = []
        self.connections: list[str] = []
        self.dns_works = threading.Event()
        self.dns_works.set()
        self._open = asyncio.open_connection

    def getaddrinfo(self, host: bytes, *_: Any, **__: Any) -> list[Any]:
        self.lookups.append(host.decode())
        self.dns_works.wait(30)
        if host.decode() not in self.names:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(0, 0, 0, "", (address, 0)) for address in self.names[host.decode()]]

    async def open_connection(self, host: str, port: int, **options: Any) -> Any:
        self.connections.append(host)
        if not ip_address(host).is_loopback:
            raise ConnectionRefusedError
        return await self._open(host, port, **options)


def confined_network(monkeypatch: pytest.MonkeyPatch) -> Iterator[Network]:
    network = Network()
    monkeypatch.setattr(socket, "getaddrinfo", network.getaddrinfo)
    monkeypatch.setattr(asyncio, "open_connection", network.open_connection)
    yield network
    network.dns_works.set()


async def run(target: str, *, is_trial: bool = False, **fields: Any) -> Service:
    return await run_order(CheckOrder(name="web", target=target, **fields), "id", is_trial=is_trial)


def redirect(location: str) -> bytes:
    return http_response(f"302 Found\r\nLocation: {location}")

"""Tests host name resolution when DNS is slow or failing."""

from __future__ import annotations

import asyncio
import socket
import threading

import pytest

from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_runtime import names


def test_cached_addresses_are_used_when_dns_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    addresses, dns_up, lookups = ["127.0.0.2", "127.0.0.1"], threading.Event(), []

    def resolve(host: str) -> list[str]:
        lookups.append(host)
        assert dns_up.wait(DEFAULT_TIMEOUT_S)
        if not addresses:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return list(addresses)

    monkeypatch.setattr(names, "_getaddrinfo", resolve)
    with socket.create_server(("127.0.0.1", 0)) as broker:

        def connect(within_s: float = DEFAULT_TIMEOUT_S) -> str:
            with names.connect("broker.example", broker.getsockname()[1], within_s) as session:
                return str(session.getpeername()[0])

        for _ in range(2):
            with pytest.raises(socket.gaierror, match="no DNS server responds"):
                connect(0.2)
        assert lookups == ["broker.example"]  # both attempts share one lookup
        dns_up.set()
        assert connect() == "127.0.0.1"  # The name resolves to 127.0.0.2 first, but nothing listens there.
        dns_up.clear()
        assert connect(1.0) == "127.0.0.1"
        assert asyncio.run(names.resolve("broker.example", 0.2)) == addresses
        addresses.clear()
        dns_up.set()
        with pytest.raises(socket.gaierror, match="not known"):
            connect()


def test_many_concurrent_lookups_use_at_most_eight_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """systemd limits the agent to 64 threads in total."""
    before, max_threads = threading.active_count(), 0

    def resolve(host: str) -> list[str]:
        nonlocal max_threads
        max_threads = max(max_threads, threading.active_count() - before)
        return [f"192.0.2.{host.partition('.')[0]}"]

    async def resolve_all() -> list[names.Addresses]:
        return await asyncio.gather(*(names.resolve(f"{number}.example", 5.0) for number in range(80)))

    monkeypatch.setattr(names, "_getaddrinfo", resolve)
    assert asyncio.run(resolve_all()) == [[f"192.0.2.{number}"] for number in range(80)]
    assert max_threads <= 8

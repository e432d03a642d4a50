"""Tests host name resolution when DNS is slow or failing."""

from __future__ import annotations

import asyncio
import socket
import threading

import pytest

from vagus_lab.polling import PATIENCE_S
from vagus_runtime import names


def test_hanging_dns_times_out_and_cached_addresses_are_used(monkeypatch: pytest.MonkeyPatch) -> None:
    addresses, answers, questions = ["127.0.0.2", "127.0.0.1"], threading.Event(), []

    def ask(host: str) -> list[str]:
        questions.append(host)
        assert answers.wait(PATIENCE_S)
        if not addresses:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return list(addresses)

    monkeypatch.setattr(names, "_ask", ask)
    with socket.create_server(("127.0.0.1", 0)) as broker:

        def reached(within_s: float = PATIENCE_S) -> str:
            with names.connect("broker.example", broker.getsockname()[1], within_s) as session:
                return str(session.getpeername()[0])

        for _ in range(2):
            with pytest.raises(socket.gaierror, match="no DNS server responds"):
                reached(0.2)
        assert questions == ["broker.example"]  # both attempts share one lookup
        answers.set()
        assert reached() == "127.0.0.1"  # nothing listens on the first address
        answers.clear()
        assert reached(1.0) == "127.0.0.1"
        assert asyncio.run(names.look_up("broker.example", 0.2)) == addresses
        addresses.clear()
        answers.set()
        with pytest.raises(socket.gaierror, match="not known"):
            reached()


def test_many_concurrent_lookups_use_at_most_eight_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """systemd limits the agent to 64 threads in total."""
    before, most = threading.active_count(), 0

    def ask(host: str) -> list[str]:
        nonlocal most
        most = max(most, threading.active_count() - before)
        return [f"192.0.2.{host.partition('.')[0]}"]

    async def all_at_once() -> list[names.Addresses]:
        return await asyncio.gather(*(names.look_up(f"{number}.example", 5.0) for number in range(80)))

    monkeypatch.setattr(names, "_ask", ask)
    assert asyncio.run(all_at_once()) == [[f"192.0.2.{number}"] for number in range(80)]
    assert most <= 8

"""Tests the check of the controller's internet connection, against a server on loopback."""

from __future__ import annotations

import asyncio
import socket

from vagus_controller.notify.internet import InternetCheck, on_the_internet
from vagus_controller.notify.resolver import DeliveryResolver

# A connection to this address has another source address, so its server does not count as this machine.
REMOTE = "127.0.0.2"


def _check(server, address=REMOTE):
    results, port = [], server.getsockname()[1]
    hosts = {"ntfy.example": [address]}
    check = InternetCheck(lambda: hosts, lambda *_: True, lambda test: results.append(test.is_online), [port])
    return check, results


def test_server_that_stops_answering_shows_that_the_machine_is_offline():
    with socket.create_server((REMOTE, 0)) as server:
        check, results = _check(server)
        asyncio.run(check.check())
    asyncio.run(check.check())
    assert results == [True, False]


def test_result_counts_machines_and_says_whether_their_names_still_resolve():
    hosts = {"ntfy.example": [REMOTE], "beat.example": [REMOTE], "mail.example": ["127.0.0.3"]}
    results = []
    with socket.create_server((REMOTE, 0)) as first, socket.create_server(("127.0.0.3", first.getsockname()[1])):
        check = InternetCheck(lambda: hosts, lambda *_: False, results.append, [first.getsockname()[1]])
        asyncio.run(check.check())
    asyncio.run(check.check())
    assert [(each.is_online, each.servers, each.resolves) for each in results] == [(True, 2, None), (False, 2, False)]


def test_server_that_a_channel_names_by_its_address_is_tested_without_a_lookup(monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", socket.getaddrinfo)
    names, results = DeliveryResolver(), []
    names.watch([REMOTE])
    with socket.create_server((REMOTE, 0)) as server:
        check = InternetCheck(names.known, lambda *_: False, results.append, [server.getsockname()[1]])
        asyncio.run(check.check())
    asyncio.run(check.check())
    assert [(each.is_online, each.resolves) for each in results] == [(True, None), (False, True)]


def test_server_that_has_never_answered_proves_nothing():
    with socket.create_server((REMOTE, 0)) as server:
        check, results = _check(server)
    asyncio.run(check.check())
    assert results == []


def test_server_on_the_same_machine_proves_nothing():
    with socket.create_server(("127.0.0.1", 0)) as server:
        check, results = _check(server, "127.0.0.1")
        asyncio.run(check.check())
    assert results == []


def test_healthy_fleet_causes_only_the_first_connection():
    async def tick(times, *, is_wanted):
        for now in times:
            check.tick(now, is_wanted=is_wanted)
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    with socket.create_server((REMOTE, 0)) as server:
        check, results = _check(server)
        asyncio.run(tick(range(0, 4000, 10), is_wanted=False))
        assert results == [True]
        asyncio.run(tick(range(4000, 4010), is_wanted=True))
    assert results == [True] * 3


def test_servers_on_a_lan_or_the_tailnet_are_not_used():
    local = ("127.0.0.1", "::1", "192.168.1.5", "100.101.0.3", "fd7a:115c:a1e0::3", "169.254.0.1", "damaged")
    hosts = {address: [address] for address in (*local, "203.0.113.9")} | {"mixed": ["203.0.113.9", "10.0.0.1"]}
    assert list(on_the_internet(hosts)) == ["203.0.113.9"]

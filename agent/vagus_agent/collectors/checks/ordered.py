"""Runs a check that the controller has ordered, once.

The controller chooses the target, and the target chooses its redirects, so neither is trusted. Each name is looked up
once, and packets go only to an address that has passed the rules. The kernel chooses the source address.
"""

from __future__ import annotations

import asyncio
import socket
from ipaddress import ip_address
from typing import Final

from vagus_agent.collectors.checks.datagrams import check_dns, check_ping
from vagus_agent.collectors.checks.port import check_port
from vagus_agent.collectors.checks.run import MAX_ADDRESSES, CheckFailed, CheckRun
from vagus_agent.config import Address
from vagus_protocol import check_login, checks
from vagus_protocol.checks import InvalidCheck
from vagus_protocol.messages import CheckFailure, CheckOrder, Service
from vagus_runtime import threads

# A lookup cannot be cancelled, and keeps its thread while it hangs. systemd allows the agent 64 threads.
_MAX_LOOKUPS: Final = 16
_lookups: dict[str, asyncio.Task[list[Address]]] = {}


async def run_order(order: CheckOrder, order_id: str, *, is_trial: bool = False, node_key: bytes = b"") -> Service:
    """This never raises. A trial also looks for signs that the answer does not come from the service itself."""
    result = Service(name=order.name[: checks.MAX_NAME_LENGTH], ok=False, order=order_id)
    run = CheckRun(result, order.timeout_s or checks.TIMEOUT_S, _allowed_addresses, checks.LOOKUPS_S)
    return await run.finish(_check(order, run, is_trial, node_key))


async def _check(order: CheckOrder, run: CheckRun, is_trial: bool, node_key: bytes) -> None:
    target = checks.validate(order) or checks.parse_target(order.target)
    if isinstance(target, InvalidCheck):
        raise CheckFailed(CheckFailure.LINK_LOCAL if target.is_link_local else CheckFailure.INVALID, target.message)
    run.where = str(target)
    if target.is_web:
        # A node that checks no URL saves the memory of the HTTP client.
        from vagus_agent.collectors.checks.page import check_page

        await check_page(target, order, run, _login_of(order, node_key), is_trial=is_trial)
    else:
        await {"tcp": check_port, "dns": check_dns, "ping": check_ping}[target.scheme](target, run)


def _login_of(order: CheckOrder, node_key: bytes) -> dict[str, str]:
    try:
        return check_login.decrypt(order.login, node_key, order.login_id) if order.login_id else {}
    except ValueError:
        # The order was saved before the node got a new key. That says nothing about the service.
        raise CheckFailed(CheckFailure.NOT_ALLOWED, "it waits for the controller to send the login again") from None


async def _allowed_addresses(host: str) -> list[Address]:
    """Skip link-local addresses, which mDNS often returns beside the usual ones."""
    try:
        addresses = [ip_address(host)]
    except ValueError:
        addresses = await _look_up(host)
    allowed = [address for address in addresses if not (checks.is_link_local(address) or address.is_multicast)]
    # Try both IP versions, and IPv4 last, so that a failure names the address that most likely should work.
    ipv6, ipv4 = ([address for address in allowed if address.version == version] for version in (6, 4))
    return (ipv6[:1] + ipv4 if ipv4 else ipv6)[:MAX_ADDRESSES]


async def _look_up(host: str) -> list[Address]:
    """This uses neither the threads nor the cache of `vagus_runtime.names`, which the broker's name depends on."""
    while host not in _lookups and len(_lookups) >= _MAX_LOOKUPS:
        await asyncio.wait(_lookups.values(), return_when=asyncio.FIRST_COMPLETED)
    if host not in _lookups:
        _lookups[host] = asyncio.create_task(threads.run("check-look-up", lambda: _getaddrinfo(host)))
        _lookups[host].add_done_callback(lambda done: _forget(host, done))
    return await asyncio.shield(_lookups[host])


def _forget(host: str, lookup: asyncio.Task[list[Address]]) -> None:
    del _lookups[host]
    if not lookup.cancelled():
        # asyncio logs an error that nobody has retrieved, as happens after a timeout.
        lookup.exception()


def _getaddrinfo(host: str) -> list[Address]:
    found = socket.getaddrinfo(host.encode(), None, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(ip_address(each[4][0]) for each in found))

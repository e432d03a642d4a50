"""Runs a check that the controller has ordered, once.

The controller chooses the target, and the target chooses its redirects, so neither is trusted. Each name is looked up
once, and the connection goes to an address that has passed the rules. The kernel chooses the source address, because a
router or a NAS has no route back to the node's service address.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import Final
from urllib.parse import quote, urljoin

from vagus_agent.collectors import http
from vagus_agent.collectors.service_request import CheckFailed, CheckRun, tls_context
from vagus_agent.config import Address
from vagus_protocol import checks
from vagus_protocol.checks import CheckTarget, InvalidCheck
from vagus_protocol.messages import CheckFailure, CheckOrder, Service
from vagus_runtime import threads

_REDIRECTS: Final = (301, 302, 303, 307, 308)
_MAX_LOCATION_LENGTH: Final = 4096
# A name may have addresses that do not work, such as IPv6 on an IPv4 line. This many are tried in turn.
_MAX_ADDRESSES: Final = 3
# A lookup cannot be cancelled, and keeps its thread while it hangs. systemd allows the agent 64 threads.
_MAX_LOOKUPS: Final = 16
_lookups: dict[str, asyncio.Task[list[Address]]] = {}


async def run_order(order: CheckOrder, order_id: str, timeout_s: float = checks.TIMEOUT_S) -> Service:
    """This never raises, and returns within `timeout_s`."""
    run = CheckRun("", Service(name=order.name[: checks.MAX_NAME_LENGTH], ok=False, order=order_id))
    return await run.finish(_follow(order, run, timeout_s), timeout_s)


async def _follow(order: CheckOrder, run: CheckRun, timeout_s: float) -> float:
    origin = checks.validate(order) or checks.parse_target(order.target)
    if isinstance(origin, InvalidCheck):
        raise CheckFailed(CheckFailure.LINK_LOCAL if origin.is_link_local else CheckFailure.INVALID, origin.message)
    endpoint, run.where, latency_s = origin, str(origin), 0.0
    for _ in range(checks.MAX_REDIRECTS + 1):
        addresses = await _allowed_addresses(endpoint.host, run.where, timeout_s / 2)
        started = asyncio.get_running_loop().time()
        status, location = await _request(endpoint, addresses, order, run, timeout_s / 4)
        latency_s += asyncio.get_running_loop().time() - started
        if status is None or status == order.status:
            return latency_s
        if status not in _REDIRECTS or not location:
            if order.status is None and status < 400:
                return latency_s
            expected = "" if order.status is None else f", expected {order.status}"
            raise CheckFailed(CheckFailure.STATUS, f"{run.where} returned {status}{expected}")
        endpoint = _redirect(endpoint, location, origin)
        run.where, run.is_redirected = f"the redirect target of {origin}", True
    raise CheckFailed(CheckFailure.BAD_REDIRECT, f"{origin} redirects more than {checks.MAX_REDIRECTS} times")


def _redirect(endpoint: CheckTarget, location: str, origin: CheckTarget) -> CheckTarget:
    url = ""
    with suppress(ValueError):
        encoded = quote(location, safe="%/:?#[]@!$&'()*+,;=", encoding="latin-1")
        url = urljoin(f"{endpoint.scheme}://{endpoint}{endpoint.path}", encoded)
    is_usable = url.lower().startswith(("http://", "https://")) and len(url) <= _MAX_LOCATION_LENGTH
    target = checks.parse_target(url if is_usable else "")
    if not isinstance(target, InvalidCheck):
        return target
    if target.is_link_local:
        raise CheckFailed(CheckFailure.LINK_LOCAL, f"{origin} redirects to a link-local address, which is not allowed")
    raise CheckFailed(CheckFailure.BAD_REDIRECT, f"{origin} redirects to something other than a valid http(s) URL")


async def _request(
    endpoint: CheckTarget, addresses: Sequence[Address], order: CheckOrder, run: CheckRun, connect_s: float
) -> tuple[int | None, str]:
    """Return the status, which is None for a TCP check, and the Location header."""
    context = tls_context(verify=not order.accept_self_signed) if endpoint.scheme == "https" else None
    connect = partial(run.connect, port=endpoint.port, host=endpoint.host, context=context)
    for address in addresses[:-1]:
        try:
            reader, writer = await asyncio.wait_for(connect(address), connect_s)
            break
        except ssl.SSLError:
            raise
        except OSError:
            continue
    else:
        reader, writer = await connect(addresses[-1])
    with http.aborting(writer):
        if endpoint.scheme == "tcp":
            return None, ""
        return await run.get(reader, writer, endpoint.host_header, endpoint.path)


async def _allowed_addresses(host: str, where: str, timeout_s: float) -> list[Address]:
    """Skip link-local addresses, which mDNS often returns beside the usual ones."""
    try:
        addresses = [ip_address(host)]
    except ValueError:
        addresses = await _look_up(host, timeout_s)
    allowed = [address for address in addresses if not checks.is_link_local(address)]
    if not allowed:
        raise CheckFailed(CheckFailure.LINK_LOCAL, f"{where} has only a link-local address, which is not allowed")
    # Try both IP versions, and IPv4 last, so that a failure names the address that most likely should work.
    ipv6, ipv4 = ([address for address in allowed if address.version == version] for version in (6, 4))
    return (ipv6[:1] + ipv4 if ipv4 else ipv6)[:_MAX_ADDRESSES]


async def _look_up(host: str, timeout_s: float) -> list[Address]:
    """This uses neither the threads nor the cache of `vagus_runtime.names`, which the broker's name depends on."""
    try:
        async with asyncio.timeout(timeout_s):
            while host not in _lookups and len(_lookups) >= _MAX_LOOKUPS:
                await asyncio.wait(_lookups.values(), return_when=asyncio.FIRST_COMPLETED)
            if host not in _lookups:
                _lookups[host] = asyncio.create_task(threads.run("check-look-up", lambda: _getaddrinfo(host)))
                _lookups[host].add_done_callback(lambda done: _forget(host, done))
            return await asyncio.shield(_lookups[host])
    except TimeoutError:
        raise socket.gaierror(socket.EAI_AGAIN, "no DNS server responds") from None


def _forget(host: str, lookup: asyncio.Task[list[Address]]) -> None:
    del _lookups[host]
    if not lookup.cancelled():
        # asyncio logs an error that nobody has retrieved, as happens after a timeout.
        lookup.exception()


def _getaddrinfo(host: str) -> list[Address]:
    found = socket.getaddrinfo(host.encode(), None, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(ip_address(each[4][0]) for each in found))

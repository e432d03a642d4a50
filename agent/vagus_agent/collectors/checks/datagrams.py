"""Checks that a device answers a ping, or that a name server answers a query. A lost packet is sent again."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from ipaddress import ip_address

from vagus_agent.base.kernel.ping import Pinger
from vagus_agent.collectors.checks.run import RESEND_S, CheckFailed, CheckRun
from vagus_agent.config import Address
from vagus_protocol.checks import CheckTarget
from vagus_protocol.messages import CheckFailure


async def check_ping(target: CheckTarget, run: CheckRun) -> None:
    await _try_addresses(target, run, partial(_ping, run))


async def check_dns(target: CheckTarget, run: CheckRun) -> None:
    from vagus_agent.collectors.checks.records import require_record

    await _try_addresses(target, run, partial(require_record, target, run))


async def _try_addresses(target: CheckTarget, run: CheckRun, attempt: Callable[[Address], Awaitable[None]]) -> None:
    *others, last = await run.addresses_of(target.host)
    for address in others:
        try:
            async with asyncio.timeout(run.timeout_s / 4):
                return await attempt(address)
        except OSError:
            continue
    run.note(address=str(last))
    return await attempt(last)


async def _ping(run: CheckRun, address: Address) -> None:
    answered = asyncio.Event()

    def on_reply(sender: Address) -> None:
        if sender == address:
            answered.set()

    try:
        pinger = Pinger(ip_address("0.0.0.0" if address.version == 4 else "::"), on_reply)
    except PermissionError:
        raise CheckFailed(CheckFailure.NOT_ALLOWED, "the agent lacks CAP_NET_RAW, which a ping needs") from None
    with closing(pinger):
        while not answered.is_set():
            sent = asyncio.get_running_loop().time()
            pinger.send(address)
            with suppress(TimeoutError):
                async with asyncio.timeout(RESEND_S):
                    await answered.wait()
        run.note(latency_s=round(asyncio.get_running_loop().time() - sent, 6))

"""Checks that a device answers a ping, or that a name server answers a query. A lost packet is sent again."""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from ipaddress import ip_address
from typing import Final

from vagus_agent.collectors.checks.run import CheckFailed, CheckRun
from vagus_agent.config import Address
from vagus_agent.kernel.ping import Pinger
from vagus_protocol.checks import DNS_TYPES, CheckTarget
from vagus_protocol.messages import CheckFailure

# Seconds between two packets. A reply to any of them counts.
_RESEND_S: Final = 1.0
# The flags of a DNS header; see RFC 1035, section 4.1.1.
_IS_RESPONSE, _IS_TRUNCATED, _WANTS_RECURSION, _RESPONSE_CODE = 0x8000, 0x0200, 0x0100, 0xF
_DNS_ERRORS: Final = {
    0: "has no such record",
    2: "could not look up the name (SERVFAIL)",
    3: "does not know the name (NXDOMAIN)",
    5: "refused the query (REFUSED)",
}


async def check_ping(target: CheckTarget, run: CheckRun) -> None:
    await _try_addresses(target, run, partial(_ping, run))


async def check_dns(target: CheckTarget, run: CheckRun) -> None:
    await _try_addresses(target, run, partial(_query, target, run))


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
                async with asyncio.timeout(_RESEND_S):
                    await answered.wait()
        run.note(latency_s=round(asyncio.get_running_loop().time() - sent, 6))


async def _query(target: CheckTarget, run: CheckRun, address: Address) -> None:
    name, kind = target.question
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.removesuffix(".").split("."))
    query_id, question = os.urandom(2), labels + struct.pack("!x2H", DNS_TYPES[kind], 1)
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    with socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as server:
        server.connect((str(address), target.port))
        while True:
            server.send(query_id + struct.pack("!5H", _WANTS_RECURSION, 1, 0, 0, 0) + question)
            with suppress(TimeoutError):
                async with asyncio.timeout(_RESEND_S):
                    flags, answers = await _receive_reply(server, query_id)
                break
    run.note_answer()
    code = flags & _RESPONSE_CODE
    # A reply is truncated only if it has more records than a datagram holds.
    if code or not (answers or flags & _IS_TRUNCATED):
        raise CheckFailed(CheckFailure.NO_RECORD, f"{run.where} {_DNS_ERRORS.get(code, f'returned DNS error {code}')}")


async def _receive_reply(server: socket.socket, query_id: bytes) -> tuple[int, int]:
    """Return the reply's flags and its number of answers. The answers themselves are not read."""
    while True:
        reply = await asyncio.get_running_loop().sock_recv(server, 512)
        with suppress(struct.error):
            reply_id, flags, _, answers = struct.unpack_from("!2s3H", reply)
            if reply_id == query_id and flags & _IS_RESPONSE:
                return flags, answers
        # `sock_recv` does not yield while datagrams are waiting, so a flood would otherwise block the agent.
        await asyncio.sleep(0.01)

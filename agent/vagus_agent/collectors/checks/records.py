"""Asks a name server for a record. Only a node with a DNS check loads this module, because dnspython takes 5 MB."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from typing import Any, Final

import dns.asyncbackend
import dns.exception
import dns.flags
import dns.message
from dns import asyncquery
from dns.rcode import Rcode

from vagus_agent.collectors.checks.run import RESEND_S, CheckFailed, CheckRun
from vagus_agent.config import Address
from vagus_protocol.checks import CheckTarget
from vagus_protocol.messages import CheckFailure

_ERRORS: Final = {
    Rcode.NOERROR: "has no such record",
    Rcode.SERVFAIL: "could not look up the name (SERVFAIL)",
    Rcode.NXDOMAIN: "does not know the name (NXDOMAIN)",
    Rcode.REFUSED: "refused the query (REFUSED)",
}


async def require_record(target: CheckTarget, run: CheckRun, address: Address) -> None:
    query, backend = dns.message.make_query(*target.question), dns.asyncbackend.get_backend("asyncio")
    to: dict[str, Any] = {"where": str(address), "port": target.port, "ignore_trailing": True, "backend": backend}
    family, reply = socket.AF_INET if address.version == 4 else socket.AF_INET6, None
    # Only a connected socket notices a closed port. A reply with another ID or question is ignored.
    async with await backend.make_socket(family, socket.SOCK_DGRAM, destination=(str(address), target.port)) as udp:
        while reply is None:
            try:
                async with asyncio.timeout(RESEND_S):
                    reply = await asyncquery.udp(query, sock=udp, raise_on_truncation=True, ignore_errors=True, **to)
            except TimeoutError:
                continue
            except dns.message.Truncated as truncated:
                reply = truncated.message()
    if reply.flags & dns.flags.TC and not _has_record(reply):
        try:
            reply = await asyncquery.tcp(query, **to)
        except (OSError, EOFError, dns.exception.DNSException):
            reason = f"{run.where} sent a truncated reply without the record, and no usable reply over TCP"
            raise CheckFailed(CheckFailure.NO_RECORD, reason) from None
    run.note_answer()
    if not _has_record(reply):
        error = _ERRORS.get(reply.rcode(), f"returned DNS error {reply.rcode():d}")
        raise CheckFailed(CheckFailure.NO_RECORD, f"{run.where} {error}")


def _has_record(reply: dns.message.Message) -> bool:
    """Return whether the name, or the end of its chain of aliases, has a record of the wanted type."""
    with suppress(dns.exception.DNSException):
        if isinstance(reply, dns.message.QueryMessage) and reply.rcode() == Rcode.NOERROR:
            return bool(reply.resolve_chaining().answer)
    return False

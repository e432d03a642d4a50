"""Keeps the time limits of one run of a check, opens its connections, and turns the outcome into a result."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from msgspec.structs import replace

from vagus_agent.config import Address
from vagus_protocol.checks import CheckTarget
from vagus_protocol.messages import CheckFailure, CheckHint, Service

# A name may have addresses that do not work, such as IPv6 on an IPv4 line. This many are tried in turn.
MAX_ADDRESSES: Final = 3
_REASON_LENGTH: Final = 300
# OpenSSL's X509_V_ERR_CERT_HAS_EXPIRED.
_EXPIRED: Final = 10

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]

# Seconds between two packets of a ping or a query. A reply to any of them counts.
RESEND_S: Final = 1.0


class CheckFailed(Exception):
    """A service check failed. The message gives the reason."""

    def __init__(self, failure: CheckFailure, reason: str) -> None:
        super().__init__(reason)
        self.failure = failure


@dataclass(slots=True)
class CheckRun:
    """One run of a check. `result` collects the facts, and `where` names the server in a reason.

    `look_up(host)` returns the addresses that may be tried. Lookups have their own limit, `lookups_s`, and count
    neither against `timeout_s` nor as response time: a slow name server is not the service's fault.
    `source_for(address)` returns the address to connect from, or None to let the kernel choose.
    """

    result: Service
    timeout_s: float
    look_up: Callable[[str], Awaitable[list[Address]]]
    lookups_s: float
    source_for: Callable[[Address], Address | None] = lambda _: None
    where: str = ""
    is_redirected: bool = False
    _is_connected: bool = False
    _addresses: dict[str, list[Address]] = field(default_factory=dict)
    _deadline: asyncio.Timeout = field(init=False)

    async def finish(self, steps: Awaitable[None]) -> Service:
        """Await `steps`, which raise unless the check passes. This never raises."""
        try:
            async with asyncio.timeout(self.timeout_s) as self._deadline:
                await steps
        except CheckFailed as error:
            failure, reason = error.failure, str(error)
        except TimeoutError:
            failure, reason = CheckFailure.TIMEOUT, f"no answer from {self.where} in {self.timeout_s:g} s"
            self.note(hint=CheckHint.SLOW.value if self._is_connected else "")
        except Exception as error:
            # Whatever a server makes a parser raise, the check must go on, or its last result would stand for ever.
            failure, reason = _describe_error(error, self.where)
        else:
            return replace(self.result, ok=True, address="")
        return replace(self.result, failure=failure.value, reason=reason[:_REASON_LENGTH], latency_s=None)

    @property
    def left_s(self) -> float:
        return (self._deadline.when() or 0.0) - asyncio.get_running_loop().time()

    def note(self, **facts: Any) -> None:
        self.result = replace(self.result, **facts)

    def note_answer(self) -> None:
        """Take the time so far as the response time."""
        self.note(latency_s=round(max(self.timeout_s - self.left_s, 0.0), 6))

    async def addresses_of(self, host: str) -> list[Address]:
        if host not in self._addresses:
            self._addresses[host] = await self._look_up_on_own_time(host)
        if not self._addresses[host]:
            reason = f"{self.where} has only a link-local or multicast address, which is not allowed"
            raise CheckFailed(CheckFailure.LINK_LOCAL, reason)
        return self._addresses[host]

    async def _look_up_on_own_time(self, host: str) -> list[Address]:
        clock = asyncio.get_running_loop().time
        left_s, started = self.left_s, clock()
        if self._deadline.expired():
            raise TimeoutError
        self._deadline.reschedule(None)
        try:
            async with asyncio.timeout(self.lookups_s):
                return await self.look_up(host)
        except TimeoutError:
            raise socket.gaierror(socket.EAI_AGAIN, "no DNS server responds") from None
        finally:
            self.lookups_s -= clock() - started
            self._deadline.reschedule(clock() + left_s)

    @asynccontextmanager
    async def connection(self, target: CheckTarget, context: ssl.SSLContext | None = None) -> AsyncIterator[Streams]:
        """Connect to the first of the target's addresses that answers."""
        self._is_connected = False
        reader, writer = await self._connect(target)
        try:
            if context is not None:
                await writer.start_tls(context, server_hostname=target.host.removesuffix("."))
            self._is_connected = True
            yield reader, writer
        finally:
            writer.transport.abort()

    async def _connect(self, target: CheckTarget) -> Streams:
        *others, last = await self.addresses_of(target.host)
        for address in others:
            try:
                async with asyncio.timeout(self.timeout_s / 4):
                    return await self._open(address, target.port)
            except OSError:
                continue
        return await self._open(last, target.port)

    async def _open(self, address: Address, port: int) -> Streams:
        if not self.is_redirected:
            self.note(address=str(address))
        source = self.source_for(address)
        return await asyncio.open_connection(str(address), port, local_addr=source and (str(source), 0))


def _describe_error(error: Exception, where: str) -> tuple[CheckFailure, str]:
    """Leave out the error's own text, which may repeat a name or an address from a redirect."""
    if isinstance(error, ConnectionRefusedError):
        return CheckFailure.REFUSED, f"{where} refused the connection"
    if isinstance(error, ConnectionError):
        return CheckFailure.RESET, f"{where} reset the connection"
    if isinstance(error, ssl.SSLCertVerificationError):
        is_expired = error.verify_code == _EXPIRED
        failure = CheckFailure.EXPIRED_CERTIFICATE if is_expired else CheckFailure.UNTRUSTED_CERTIFICATE
        return failure, f"{where}: its certificate is not accepted: {error.verify_message.partition(',')[0]}"
    if isinstance(error, ssl.SSLError):
        return CheckFailure.NOT_TLS, f"{where} does not speak TLS as expected: {error.reason}"
    if isinstance(error, socket.gaierror):
        return CheckFailure.NO_ADDRESS, f"{where}: no address found for this name: {error.strerror}"
    if not isinstance(error, OSError) or not error.errno:
        return CheckFailure.OTHER, f"{where}: the connection failed ({type(error).__name__})"
    text = os.strerror(error.errno)
    if error.errno in (errno.ENETUNREACH, errno.EHOSTUNREACH):
        return CheckFailure.NO_ROUTE, f"no route to {where}"
    if error.errno == errno.EADDRNOTAVAIL:
        return CheckFailure.OTHER, f"{where}: this node's service address is not on any interface ({text})"
    return CheckFailure.OTHER, f"{where}: {text}"

"""Makes the connection and the request of a service check, and turns their outcome into a result."""

from __future__ import annotations

import asyncio
import errno
import functools
import os
import socket
import ssl
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from vagus_agent.collectors import http
from vagus_agent.collectors.clock import read_clocks
from vagus_agent.config import Address
from vagus_protocol.messages import CheckFailure, Service
from vagus_runtime import certificates, tls
from vagus_runtime.text import UnusableFile

_REASON_LENGTH: Final = 300
# OpenSSL's X509_V_ERR_CERT_HAS_EXPIRED.
_EXPIRED: Final = 10


class CheckFailed(Exception):
    """A service check failed. The message gives the reason."""

    def __init__(self, failure: CheckFailure, reason: str) -> None:
        super().__init__(reason)
        self.failure = failure


@dataclass(slots=True)
class CheckRun:
    """One run of a check. `where` names the server in a reason, and `result` collects the facts."""

    where: str
    result: Service
    is_redirected: bool = False

    async def finish(self, steps: Awaitable[float], timeout_s: float) -> Service:
        """Await `steps`, which return the latency. This never raises, and returns within `timeout_s`."""
        try:
            async with asyncio.timeout(timeout_s):
                latency_s = await steps
        except CheckFailed as error:
            failure, reason = error.failure, str(error)
        except http.HttpError as error:
            failure, reason = CheckFailure.NOT_HTTP, f"{self.where} {error}"
        except TimeoutError:
            failure, reason = CheckFailure.TIMEOUT, f"no answer from {self.where} in {timeout_s:g} s"
        except (OSError, ValueError) as error:
            failure, reason = _describe_error(error, self.where)
        else:
            return replace(self.result, ok=True, latency_s=round(latency_s, 6), address="")
        return replace(self.result, failure=failure.value, reason=reason[:_REASON_LENGTH])

    async def connect(
        self, address: Address, port: int, host: str, context: ssl.SSLContext | None, local: Address | None = None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """`host` is the name that the certificate must have. `local` is the address to connect from."""
        if not self.is_redirected:
            self.result = replace(self.result, address=str(address))
        reader, writer = await asyncio.open_connection(
            str(address),
            port,
            local_addr=None if local is None else (str(local), 0),
            ssl=context,
            server_hostname=None if context is None else host.removesuffix("."),
        )
        if (session := writer.get_extra_info("ssl_object")) is not None:
            self._note_certificate(session)
        return reader, writer

    def _note_certificate(self, session: ssl.SSLObject) -> None:
        """Only the first certificate counts, because a redirect may lead to somebody else's server."""
        if self.result.certificate_expires_s is None and (period := certificates.validity(session)):
            begins, ends = period
            left_s = round(ends - read_clocks()[0])
            self.result = replace(self.result, certificate_expires_s=left_s, certificate_lifetime_s=ends - begins)

    async def get(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, host: str, path: str
    ) -> tuple[int, str]:
        """Return the status and the Location header. The body is never read."""
        status, headers = await http.get(reader, writer, host, path)
        self.result = replace(self.result, status=status)
        return status, headers.get("location", "")


@functools.cache
def tls_context(ca_file: str = "", *, verify: bool = True) -> ssl.SSLContext:
    """Return a TLS context. It is cached, because loading the system's CA certificates takes about 10 ms."""
    if not verify:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context
    try:
        return tls.context(ca_file)
    except UnusableFile as error:
        raise CheckFailed(CheckFailure.INVALID, f"ca_file: {error}") from None


def _describe_error(error: OSError | ValueError, where: str) -> tuple[CheckFailure, str]:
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

"""Finds out when the server, CA and client certificates of a TLS connection expire.

This module does not verify certificates, because it must be able to read expired certificates too. Skipping
verification is safe, because no data is sent after the handshake.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Final, Literal, NamedTuple, Protocol

from vagus_runtime import names, threads, tls
from vagus_runtime.text import UnusableFile

# A certificate expires "soon" if it has less time left than this. The controller warns 14 days before the expiry. The
# extra day ensures that the controller learns of the certificate in time.
EXPIRES_SOON_S: Final = 15 * 86_400.0
CHECK_INTERVAL_S: Final = 3600.0
# The minimum time between two checks, in seconds. This limits the checks when a client keeps reconnecting.
_MIN_INTERVAL_S: Final = 10.0
_TIMEOUT_S: Final = 5.0


class TlsFiles(Protocol):
    """The paths of a client's TLS files. A path is "" if that file is not configured."""

    @property
    def ca_file(self) -> str: ...
    @property
    def cert_file(self) -> str: ...
    @property
    def key_file(self) -> str: ...


class Expiry(NamedTuple):
    """The expiry of one certificate.

    `where` is HOST:PORT or a file. `at` is a Unix timestamp. `names` are a server's subject alternative names.
    """

    role: Literal["server", "ca", "client"]
    where: str
    at: float
    names: tuple[tuple[str, str], ...] = ()

    @property
    def left_s(self) -> float:
        return self.at - time.time()


class _CertificateFields(NamedTuple):
    subject: object
    issuer: object
    not_after: float


def server_expiries(host: str, port: int, files: TlsFiles, timeout_s: float) -> list[Expiry]:
    """Return the expiry of the server's certificate, and the earliest expiry among the CAs in its chain.

    The list is empty if the server presents no certificate. This call blocks.
    """
    where = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    try:
        chain = [certificate.get_info() for certificate in _fetch_chain(host, port, files, timeout_s)]
        served = [_fields(certificate) for certificate in chain]
    except (OSError, ValueError):
        return []
    if not served:
        return []
    expiries = [Expiry("server", where, served[0].not_after, chain[0].get("subjectAltName", ()))]
    trusted = _read(files.ca_file, _authorities)
    ca = min(_issuers(served, trusted), key=lambda certificate: certificate.not_after, default=None)
    if ca is not None:
        expiries.append(Expiry("ca", files.ca_file if ca in trusted else where, ca.not_after))
    return expiries


def client_expiries(files: TlsFiles) -> list[Expiry]:
    return [Expiry("client", files.cert_file, found.not_after) for found in _read(files.cert_file, _first_certificate)]


class CertificateMonitor:
    """Checks when a TLS client's own certificates and its servers' certificates expire.

    The check runs every hour, or every `recheck_s` while a certificate is about to expire. The monitor opens a new
    connection for each check. An existing connection would still show the old certificate after a renewal.
    """

    def __init__(self, servers: Iterable[tuple[str, int]], files: TlsFiles, recheck_s: float) -> None:
        self._servers = tuple(servers)
        self._files = files
        self._recheck_s = recheck_s
        self._server_expiries: list[Expiry] = []
        self._expiries: Sequence[Expiry] = ()
        self._due = asyncio.Event()

    def expiring(self) -> list[Expiry]:
        """Return the certificates that expire soon or have expired."""
        return [expiry for expiry in self._expiries if expiry.left_s < EXPIRES_SOON_S]

    def check_soon(self) -> None:
        """Request a check. Call this on each connect and disconnect, because the server may have a new certificate."""
        self._due.set()

    async def run(self) -> None:
        while True:
            self._due.clear()
            if self._servers:
                self._expiries = await threads.run("certificates", self._check)
            await asyncio.sleep(_MIN_INTERVAL_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._recheck_s if self.expiring() else CHECK_INTERVAL_S):
                    await self._due.wait()

    def _check(self) -> list[Expiry]:
        served = [
            expiry for host, port in self._servers for expiry in server_expiries(host, port, self._files, _TIMEOUT_S)
        ]
        # If any server address answered, drop all earlier results, even for the addresses that did not answer. Several
        # addresses may lead to the same server, so an old result could show a certificate that has since been renewed.
        self._server_expiries = served or self._server_expiries
        return list(dict.fromkeys((*self._server_expiries, *client_expiries(self._files))))


def _fetch_chain(host: str, port: int, files: TlsFiles, timeout_s: float) -> list[Any]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if files.cert_file:
        # Present the client certificate if possible. The server's certificate can be read without it, but the server
        # would then log a failed handshake.
        with (
            suppress(OSError, UnusableFile),
            tls.pem(files.cert_file) as certificate,
            tls.pem(files.key_file or files.cert_file) as key,
        ):
            context.load_cert_chain(certificate, key, password="")
    with (
        names.connect(host, port, timeout_s) as plain,
        tls.wrap(context, plain, host, handshake=False) as connection,
    ):
        # Ignore handshake errors: a server that refuses the client certificate has already presented its own.
        with suppress(OSError):
            connection.do_handshake()
        # `get_unverified_chain` is public only in Python 3.13 and later.
        return list(connection._sslobj.get_unverified_chain() or ())  # type: ignore[attr-defined]


def _issuers(served: list[_CertificateFields], trusted: list[_CertificateFields]) -> list[_CertificateFields]:
    """Return the chain of CAs that issued the server's certificate.

    Unrelated CAs in a bundle are left out. If a CA was renewed, only its newest certificate counts.
    """
    chain = served[:1]
    while chain[-1].issuer != chain[-1].subject:
        name = chain[-1].issuer
        candidates = [certificate for certificate in trusted if certificate.subject == name]
        candidates = candidates or [certificate for certificate in served if certificate.subject == name]
        issuer = max(candidates, key=lambda certificate: certificate.not_after, default=None)
        if issuer is None or issuer in chain:
            break
        chain.append(issuer)
    return chain[1:]


def _read(file: str, decode: Callable[[str], list[Any]]) -> list[_CertificateFields]:
    """Return the certificates in `file`, or an empty list if the file is unusable.

    No error is reported here, because the code that opens the real connection reports it.
    """
    if file:
        with suppress(OSError, ValueError), tls.pem(file) as clean:
            return [_fields(certificate) for certificate in decode(clean)]
    return []


def _authorities(file: str) -> list[Any]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(file)
    return context.get_ca_certs()


def _first_certificate(file: str) -> list[Any]:
    # The public functions of `ssl` decode a file's certificate only if it is a CA.
    return [ssl._ssl._test_decode_cert(file)]  # type: ignore[attr-defined]


def _fields(certificate: dict[str, Any]) -> _CertificateFields:
    not_after = ssl.cert_time_to_seconds(certificate["notAfter"])
    return _CertificateFields(certificate["subject"], certificate["issuer"], float(not_after))


def validity(session: Any) -> tuple[float, float] | None:
    """Return the Unix times at which a TLS server's certificate becomes valid and expires, or None if unreadable."""
    with suppress(OSError, ValueError):
        for certificate in session._sslobj.get_unverified_chain() or ():
            info = certificate.get_info()
            return float(ssl.cert_time_to_seconds(info["notBefore"])), _fields(info).not_after
    return None

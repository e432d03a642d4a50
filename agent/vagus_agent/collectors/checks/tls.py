"""Decides whether a check accepts a server's certificate, and notes when the certificate expires."""

from __future__ import annotations

import functools
import hashlib
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final

from vagus_agent.collectors.checks.run import CheckFailed, CheckRun, Streams
from vagus_agent.collectors.clock import read_clocks
from vagus_protocol.checks import CheckTarget
from vagus_protocol.messages import CheckFailure
from vagus_runtime import certificates, tls
from vagus_runtime.text import UnusableFile

# OpenSSL's SSL_OP_LEGACY_SERVER_CONNECT, which Python names only since 3.12.
_LEGACY_SERVER_CONNECT: Final = 0x4
# A CA's certificate with at most this lifetime is renewed by a program: Caddy does so twice a day.
_RENEWED_WITHIN_S: Final = 100 * 86_400
# Half of a fingerprint, in hexadecimal digits. Nobody can forge a certificate that matches these 128 bits.
_HALF: Final = 32


@dataclass(slots=True)
class CertificateRule:
    """Which certificates one run accepts.

    `pin` is the `fingerprint` of the first TLS server. If that server redirects to one with another untrusted
    certificate, such as a login portal, the pin joins the first halves of both fingerprints. With `accepts_untrusted`
    and no pin, the run finds the pin. The result's `certificate` is the pin that fits the servers of this run.
    """

    ca_file: str = ""
    accepts_untrusted: bool = False
    pin: str = ""
    # Only this server's expiry is watched, because a redirect may lead to somebody else's server.
    _first: str = ""
    _may_extend_pin: bool = False
    _has_second: bool = False

    @asynccontextmanager
    async def connection(self, target: CheckTarget, run: CheckRun) -> AsyncIterator[Streams]:
        """Connect to an https target. Nothing is sent to a server whose certificate is not accepted."""
        is_first_hop, self._first = not self._first, self._first or str(target)
        is_watched = self._first == str(target)
        if self.accepts_untrusted:
            async with run.connection(target, _unverified_context()) as streams:
                seen = fingerprint(streams[1].get_extra_info("ssl_object"))
                if is_first_hop:
                    run.note(certificate=seen)
                    self._may_extend_pin, self.pin = not self.pin, self.pin or seen
                if is_second := not is_watched and seen[:_HALF] == self.pin[_HALF:]:
                    run.note(certificate=run.result.certificate[:_HALF] + seen[:_HALF])
                if is_second or seen[:_HALF] == self.pin[:_HALF]:
                    yield _noting_expiry(streams, run) if is_watched else streams
                    return
        # A valid certificate needs no pin, so a pinned one may be replaced with it.
        async with AsyncExitStack() as stack:
            try:
                streams = await stack.enter_async_context(run.connection(target, _verifying_context(self.ca_file)))
            except (ssl.SSLError, ConnectionResetError) as error:
                if not self.accepts_untrusted:
                    if isinstance(error, ssl.SSLCertVerificationError) or not await _has_old_tls(target, run):
                        raise
                    reason = f"{run.where}: its certificate is not accepted: its TLS is too old to prove who answers"
                    raise CheckFailed(CheckFailure.UNTRUSTED_CERTIFICATE, reason) from None
                if is_watched or not self._may_extend_pin:
                    reason = f"{run.where} has another certificate than the one that was accepted"
                    raise CheckFailed(CheckFailure.CHANGED_CERTIFICATE, reason) from None
                if self._has_second:
                    reason = f"{self._first} redirects through more than two untrusted certificates"
                    raise CheckFailed(CheckFailure.BAD_REDIRECT, reason) from None
                self._has_second, self.pin = True, self.pin[:_HALF] + seen[:_HALF]
                streams = await stack.enter_async_context(self.connection(target, run))
            yield _noting_expiry(streams, run) if is_watched else streams


async def _has_old_tls(target: CheckTarget, run: CheckRun) -> bool:
    """Repeat a failed handshake with old protocols allowed, and send nothing after it."""
    async with run.connection(target, _unverified_context()) as (_, writer):
        return bool(writer.get_extra_info("ssl_object").version() != "TLSv1.3")


def _noting_expiry(streams: Streams, run: CheckRun) -> Streams:
    if period := certificates.validity(streams[1].get_extra_info("ssl_object")):
        begins, ends = period
        run.note(certificate_expires_s=round(ends - read_clocks()[0]), certificate_lifetime_s=ends - begins)
    return streams


def fingerprint(session: Any) -> str:
    """Return the SHA-256 of the server's certificate.

    A certificate that a CA renews automatically is identified by its issuer and its names, so that a renewal is no
    change.
    """
    data = session.getpeercert(binary_form=True) or b""
    begins, ends = certificates.validity(session) or (0.0, float("inf"))
    if ends - begins <= _RENEWED_WITHIN_S:
        # `get_unverified_chain` is public only in Python 3.13 and later.
        fields = session._sslobj.get_unverified_chain()[0].get_info()
        if fields["issuer"] != fields["subject"]:
            issuer = dict(pair for part in fields["issuer"] for pair in part)
            authority = issuer.get("organizationName") or issuer.get("commonName")
            data = repr((authority, fields["subject"], sorted(fields.get("subjectAltName", ())))).encode()
    return hashlib.sha256(data).hexdigest()


@functools.cache
def _unverified_context() -> ssl.SSLContext:
    """Printers and routers keep the TLS that they were sold with. A newer server still gets the newest version."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
    return _with_old_ciphers(context, security_level=0)


@functools.cache
def _verifying_context(ca_file: str) -> ssl.SSLContext:
    """The context is cached, because loading the system's CA certificates takes about 10 ms.

    It keeps the system's security level. The level that allows TLS 1.0 also trusts certificates that can be forged,
    such as those signed with MD5.
    """
    try:
        context = tls.context(ca_file)
    except UnusableFile as error:
        raise CheckFailed(CheckFailure.INVALID, f"ca_file: {error}") from None
    return _with_old_ciphers(context, context.security_level)


def _with_old_ciphers(context: ssl.SSLContext, security_level: int) -> ssl.SSLContext:
    """Like a browser, accept servers without forward secrecy or secure renegotiation."""
    context.set_ciphers(f"DEFAULT:!aNULL:!eNULL:@SECLEVEL={security_level}")
    context.options |= _LEGACY_SERVER_CONNECT
    return context

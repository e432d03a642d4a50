"""Creates TLS client contexts and sockets, and explains TLS errors.

The PEM files that users provide are cleaned up first. OpenSSL silently skips a certificate whose first line starts
with a byte-order mark or whitespace, so a CA bundle with a byte-order mark would lose its first certificate.
"""

from __future__ import annotations

import os
import socket
import ssl
import time
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from vagus_runtime import redaction, text
from vagus_runtime.text import UnusableFile

_PEM_MARKER: Final = b"-----BEGIN "
# OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED.
_NOT_YET_VALID: Final = 9
_EXPIRED: Final = 10
_SET_CLOCK: Final = "set the clock (sudo timedatectl set-ntp true)"


def memory_file() -> int:
    """Return the descriptor of a new file that never reaches a disk, and so may hold a private key."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("pem")
    # A Python that was built against an old C library, such as conda's, lacks the function.
    return os.open("/dev/shm", os.O_TMPFILE | os.O_RDWR, 0o600)


@contextmanager
def pem(file: str) -> Iterator[str]:
    """Yield the path of a cleaned copy of `file` for OpenSSL, or `file` itself if it is clean. Raises UnusableFile."""
    data, _ = text.read(file, text.MAX_BUNDLE_BYTES)
    # Comments between certificates may be in any encoding.
    clean = "\n".join(map(text.trimmed, text.decode(data, "replace").split("\n"))).encode()
    if _PEM_MARKER not in clean:
        raise UnusableFile(
            "is not a PEM file (-----BEGIN …): convert a DER file with `openssl x509 -inform der -in FILE -out NEW`"
        )
    if clean == data:
        yield file
        return
    descriptor = memory_file()
    try:
        with open(descriptor, "wb", closefd=False) as copy:
            copy.write(clean)
        yield f"/proc/self/fd/{descriptor}"
    finally:
        os.close(descriptor)


def context(ca_file: str = "", cert_file: str = "", key_file: str = "") -> ssl.SSLContext:
    """Create a TLS client context. Without `ca_file`, it trusts the system's CAs.

    Raises UnusableFile with a message that names the file.
    """
    with ExitStack() as files:

        def pem_path(file: str) -> str | None:
            try:
                return files.enter_context(pem(file)) if file else None
            except UnusableFile as error:
                raise UnusableFile(f"{redaction.file_name(file)} {error}") from None

        try:
            ssl_context = ssl.create_default_context(cafile=pem_path(ca_file))
        except ssl.SSLError as error:
            raise UnusableFile(f"{ca_file} contains no readable certificate ({error.reason})") from None
        if cert_file:
            key = pem_path(key_file) or pem_path(cert_file)
            try:
                # Without `password`, OpenSSL would prompt for a passphrase on the terminal and block.
                ssl_context.load_cert_chain(pem_path(cert_file) or "", key, password=_no_passphrase)
            except ssl.SSLError as error:
                mismatch = error.reason == "KEY_VALUES_MISMATCH"
                problem = "do not match" if mismatch else f"cannot be used ({error.reason or error})"
                raise UnusableFile(f"{cert_file} and {key_file or 'the key in it'} {problem}") from None
            except _PassphraseRequired:
                raise UnusableFile(
                    f"{key_file or cert_file} is protected by a passphrase: remove it with `openssl pkey -in FILE "
                    "-out NEW`"
                ) from None
    return allow_plain_cas(ssl_context)


def allow_plain_cas(ssl_context: ssl.SSLContext) -> ssl.SSLContext:
    """Make the context accept a CA from a plain `openssl req -x509`, and return the context.

    Since Python 3.13, certificates must have extensions such as the key usage, which that command leaves out. An
    upgrade of the operating system would then cut a fleet off from its broker. The chain, the dates, the name and all
    extensions that are present are still verified.
    """
    ssl_context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return ssl_context


def wrap(
    ssl_context: ssl.SSLContext, plain: socket.socket, host: str | bytes, *, handshake: bool = True
) -> ssl.SSLSocket:
    """Wrap a connected socket like `SSLContext.wrap_socket`, and close the connection if that fails."""
    try:
        return ssl_context.wrap_socket(plain, server_hostname=host, do_handshake_on_connect=handshake)
    except OSError as error:
        # If the server has already reset the connection, Debian 12's Python raises an error without closing the new
        # socket (CPython gh-113280). That socket owns the file descriptor, and only the traceback refers to it.
        for frame, _ in traceback.walk_tb(error.__traceback__):
            if isinstance(unfinished := frame.f_locals.get("self"), ssl.SSLSocket):
                unfinished.close()
        raise


class _PassphraseRequired(Exception):
    pass


def _no_passphrase() -> str:
    raise _PassphraseRequired


def reason(error: ssl.SSLError) -> str:
    return getattr(error, "verify_message", "") or error.reason or str(error)


def clock_hint(error: ssl.SSLError) -> str:
    """Return advice if a certificate was rejected because of its dates, otherwise "".

    A machine without a clock battery may have the wrong time and reject valid certificates.
    """
    code = getattr(error, "verify_code", 0)
    shown = time.strftime("%Y-%m-%d %H:%M", time.gmtime())
    if code == _NOT_YET_VALID:
        return (
            f"this machine's clock is behind: it shows {shown} UTC, when the certificate was not yet valid; "
            f"{_SET_CLOCK}"
        )
    if code == _EXPIRED:
        return (
            f"the certificate has expired according to this machine's clock ({shown} UTC); if the clock is wrong, "
            f"{_SET_CLOCK}, otherwise renew the certificate"
        )
    return ""

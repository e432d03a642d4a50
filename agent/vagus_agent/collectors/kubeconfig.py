"""Reads a kubeconfig with one cluster and one user, as written by k3s, kubeadm or `kubectl config view --minify`.

Each key appears only once in such a file, so it can be parsed line by line without a YAML library.
"""

from __future__ import annotations

import base64
import os
import re
import ssl
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from vagus_runtime import certificates, text, tls
from vagus_runtime.text import UnusableFile

_PEM_KEYS: Final = ("certificate-authority", "client-certificate", "client-key")
_KEYS: Final = "|".join(("server", "tls-server-name", "token", *_PEM_KEYS, *(f"{key}-data" for key in _PEM_KEYS)))
# A value in quotes, or a plain one. That ends at a comment, at the end of its line, or at a separator of flow style.
_VALUE: Final = r"""(?:"([^"\n]*)"|'([^'\n]*)'|(\S.*?)(?=[ \t]+#|[ \t]*(?:,\s|\}|$)))"""
# Matches a comment, or an entry in block or flow style.
_ENTRY: Final = re.compile(rf"""(?:^|[ \t])#.*|(?:^[ \t-]*|[{{,][ \t]*)"?({_KEYS})"?:[ \t]+{_VALUE}""", re.MULTILINE)
# The systemd drop-ins examples/k3s.conf and kubeadm.conf pass the kubeconfig to the agent. If the file does not exist,
# they pass this text as its content.
_MISSING: Final = "missing"
_MINIFY_HINT: Final = "`kubectl config view --minify --flatten` writes a suitable file"


class ApiAccess(NamedTuple):
    """Connection details for the API server. The server's certificate must be valid for the host name `name`."""

    host: str
    port: int
    name: str
    context: ssl.SSLContext
    token: str
    # The expiry of the client certificate, if there is one.
    expiries: tuple[certificates.Expiry, ...] = ()


class PemFiles(NamedTuple):
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""


def load(file: Path) -> ApiAccess:
    """Load a kubeconfig. This call blocks. On failure, it raises `UnusableFile` with the file's name in the message.

    A kubeconfig may refer to certificate and key files. These files are first looked up in the kubeconfig's own
    directory, because systemd puts all credentials into one directory.
    """
    try:
        return _build_access(file, _parse_entries(text.decode(text.read(file)[0])))
    except UnusableFile as error:
        raise UnusableFile(f"{file} {error}") from None


def _parse_entries(content: str) -> dict[str, str]:
    if content == _MISSING:
        raise UnusableFile(
            "did not exist when the agent started; restart the agent once the cluster runs on this node, or delete "
            "its drop-in from /etc/systemd/system/vagus-agent.service.d if the cluster was uninstalled"
        )
    entries: dict[str, str] = {}
    for key, *spellings in _ENTRY.findall(content):
        if key in entries:
            raise UnusableFile(f"has more than one cluster or user; {_MINIFY_HINT}")
        if key:
            entries[key] = "".join(spellings)
    return entries


def _build_access(file: Path, entries: dict[str, str]) -> ApiAccess:
    if "server" not in entries:
        raise UnusableFile(f"names no server; {_MINIFY_HINT}")
    try:
        url = urlsplit(entries["server"])
        host, port = (url.hostname or "").encode("idna").decode(), url.port or 443
    except ValueError:
        host = ""
    if not host or url.scheme != "https" or url.path.strip("/"):
        raise UnusableFile("has a server that is not of the form https://HOST:PORT")
    token = entries.get("token", "")
    if not re.fullmatch("[!-~]*", token):
        raise UnusableFile("has a token with spaces or non-ASCII characters")
    with ExitStack() as stack:
        authority, certificate, key = (_pem_file(file, entries, pem_key, stack) for pem_key in _PEM_KEYS)
        if not certificate and not token:
            raise UnusableFile("has neither a client certificate nor a token; credential plugins are not supported")
        try:
            context = tls.context(authority, certificate, key)
        except UnusableFile as error:
            raise UnusableFile(f"has an unusable certificate or key: {error}") from None
        found = certificates.client_expiries(PemFiles(cert_file=certificate))
        expiries = tuple(expiry._replace(where=file.name) for expiry in found)
    # Python 3.13 enables strict X.509 checks. kubectl is not that strict, so a working cluster's CA may fail the
    # checks.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return ApiAccess(host, port, entries.get("tls-server-name") or host, context, token, expiries)


def _pem_file(file: Path, entries: dict[str, str], key: str, stack: ExitStack) -> str:
    if data := entries.get(f"{key}-data"):
        memory = stack.enter_context(os.fdopen(tls.memory_file(), "wb", buffering=0))
        try:
            memory.write(base64.b64decode(data, validate=True))
        except ValueError:
            raise UnusableFile(f"has a {key}-data that is not base64") from None
        return f"/proc/self/fd/{memory.fileno()}"
    if not (named := entries.get(key)):
        return ""
    sibling = file.parent / os.path.basename(named)
    return str(sibling if os.path.exists(sibling) else file.parent / named)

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

from vagus_runtime import text, tls
from vagus_runtime.text import Unusable

_PEM: Final = ("certificate-authority", "client-certificate", "client-key")
_KEYS: Final = "|".join(("server", "tls-server-name", "token", *_PEM, *(f"{key}-data" for key in _PEM)))
_ENTRY: Final = re.compile(rf"""^[ \t-]*"?({_KEYS})"?:[ \t]+(?:"([^"\n]*)"|'([^'\n]*)'|(\S+))""", re.MULTILINE)
# The placeholder content that examples/k3s.conf and kubeadm.conf pass when the kubeconfig does not exist.
_MISSING: Final = "missing"
_MINIFY: Final = "`kubectl config view --minify --flatten` writes a suitable file"


class Access(NamedTuple):
    """Connection details for the API server. `name` is the host name that its certificate must match."""

    host: str
    port: int
    name: str
    context: ssl.SSLContext
    token: str


def load(file: Path) -> Access:
    """Load a kubeconfig. This call blocks, and raises Unusable with the file's name.

    Referenced files are first looked up next to the kubeconfig, because systemd puts all credentials into one
    directory.
    """
    try:
        return _access(file, _entries(text.decode(text.read(file)[0])))
    except Unusable as error:
        raise Unusable(f"{file} {error}") from None


def _entries(content: str) -> dict[str, str]:
    if content == _MISSING:
        raise Unusable(
            "did not exist when the agent started; restart the agent once the cluster runs on this node, or delete "
            "its drop-in from /etc/systemd/system/vagus-agent.service.d if the cluster was uninstalled"
        )
    found: dict[str, str] = {}
    for key, *spellings in _ENTRY.findall(content):
        if key in found:
            raise Unusable(f"has more than one cluster or user; {_MINIFY}")
        found[key] = "".join(spellings)
    return found


def _access(file: Path, entries: dict[str, str]) -> Access:
    if "server" not in entries:
        raise Unusable(f"names no server; {_MINIFY}")
    try:
        url = urlsplit(entries["server"])
        host, port = (url.hostname or "").encode("idna").decode(), url.port or 443
    except ValueError:
        host = ""
    if not host or url.scheme != "https" or url.path.strip("/"):
        raise Unusable("has a server that is not of the form https://HOST:PORT")
    token = entries.get("token", "")
    if not re.fullmatch("[!-~]*", token):
        raise Unusable("has a token with spaces or non-ASCII characters")
    with ExitStack() as stack:
        authority, certificate, key = (_pem_file(file, entries, each, stack) for each in _PEM)
        if not certificate and not token:
            raise Unusable("has neither a client certificate nor a token; credential plugins are not supported")
        try:
            context = tls.context(authority, certificate, key)
        except Unusable as error:
            raise Unusable(f"has an unusable certificate or key: {error}") from None
    # Python 3.13 enables strict X.509 checks. kubectl does not apply them, so a cluster's CA may not pass them.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return Access(host, port, entries.get("tls-server-name") or host, context, token)


def _pem_file(file: Path, entries: dict[str, str], key: str, stack: ExitStack) -> str:
    if data := entries.get(f"{key}-data"):
        memory = stack.enter_context(os.fdopen(os.memfd_create(key), "wb", buffering=0))
        try:
            memory.write(base64.b64decode(data, validate=True))
        except ValueError:
            raise Unusable(f"has a {key}-data that is not base64") from None
        return f"/proc/self/fd/{memory.fileno()}"
    if not (named := entries.get(key)):
        return ""
    beside = file.parent / os.path.basename(named)
    return str(beside if os.path.exists(beside) else file.parent / named)

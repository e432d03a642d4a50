"""Finds this machine's etcd member, a client certificate for it, and kubeadm's credentials.

Only root's files are trusted, because any user can start a process named etcd.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from typing import Final, Literal
from urllib.parse import urlsplit

from vagus_install import k3s
from vagus_install.machine import ETCD_COPY, KUBEADM_DROP_IN, UNITS, Etcd
from vagus_install.record import Record
from vagus_install.system import System

_SCHEDULER: Final = "/etc/kubernetes/scheduler.conf"
_KUBEADM: Final = "/etc/kubernetes/pki/etcd"
_DEBIAN: Final = "/etc/default/etcd"
_ASSIGNMENT: Final = re.compile(r"""(?m)^[ \t]*(ETCD_\w+)=["']?([^"'\s]*)""")


def etcd(system: System) -> Etcd | None:
    """Return the etcd member installed on this machine, even if it is not running, or None."""
    found = k3s.find(system)
    server = f"{found.data_dir}/server" if found and found.server and not found.problem else ""
    if server and os.path.isdir(system.path(f"{server}/db/etcd/member")):
        tls = f"{server}/tls/etcd"
        return _with_pems(system, Etcd("k3s"), f"{tls}/server-ca.crt", f"{tls}/client.crt", f"{tls}/client.key")
    client = f"{_KUBEADM}/healthcheck-client"
    if system.path(f"{client}.crt").exists():
        return _with_pems(system, Etcd("kubeadm"), f"{_KUBEADM}/ca.crt", f"{client}.crt", f"{client}.key")
    if system.glob(f"{UNITS}/*.wants/etcd.service") and (text := system.read(_DEBIAN)) is not None:
        return _debians(system, dict(_ASSIGNMENT.findall(text)))
    if found and found.server and found.problem:
        # k3s's data disk is missing but may return. Keep monitoring the member, so that it is reported as down.
        return _with_pems(system, Etcd("k3s"), *map(ETCD_COPY.format, ("ca", "cert", "key")))
    return None


def answers(port: int = 2379) -> bool:
    """Return whether an etcd without TLS is listening on this machine."""
    connection = HTTPConnection("127.0.0.1", port, timeout=2)
    try:
        connection.request("GET", "/version")
        return b'"etcdserver"' in connection.getresponse().read(1024)
    except (OSError, HTTPException):
        return False
    finally:
        connection.close()


def kubeadm_drop_in(system: System, kept: Record) -> Literal["keep", "remove", "restore"]:
    """Decide whether to keep, remove or restore the kubeadm.conf drop-in, which only users install.

    A customized drop-in is always kept.
    """
    text = system.read(KUBEADM_DROP_IN)
    if system.path(_SCHEDULER).exists():
        return "restore" if text is None and kept.kubeadm_drop_in_removed else "keep"
    lines = [line for line in (text or "").splitlines() if line and not line.startswith("#")]
    shipped = ["[Service]", f"LoadCredential=kubeconfig:{_SCHEDULER}", "SetCredential=kubeconfig:missing"]
    return "remove" if lines == shipped else "keep"


def _debians(system: System, options: dict[str, str]) -> Etcd | None:
    listens = (options.get("ETCD_LISTEN_CLIENT_URLS") or "http://localhost:2379").split(",")
    if plain := sorted((url for url in listens if url.startswith("http://")), key=lambda url: "//127." not in url):
        url = plain[0]
    else:
        # Use the advertised URL, because etcd's certificate is issued for that name.
        url = (options.get("ETCD_ADVERTISE_CLIENT_URLS") or listens[0]).split(",")[0]
    with suppress(ValueError):
        parts = urlsplit(url)
        if parts.hostname and parts.port:
            host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(parts.hostname, parts.hostname)
            found = Etcd("debian", f"{f'[{host}]' if ':' in host else host}:{parts.port}")
            if plain:
                return found
            cert, key, ca = (options.get(f"ETCD_{name}_FILE", "") for name in ("CERT", "KEY", "TRUSTED_CA"))
            # With a trusted CA, etcd requires a client certificate. Use etcd's own, the only one that is sure to exist.
            return _with_pems(system, found, ca, cert, key) if ca else _with_pems(system, found, cert)
    return None


def _with_pems(system: System, found: Etcd, *files: str) -> Etcd | None:
    ca, cert, key = (*(system.read(file) or "" for file in files), "", "")[:3]
    whole = all("-----END " in pem for pem in (ca, cert, key)[: len(files)])
    return found._replace(ca=ca, cert=cert, key=key) if whole else None

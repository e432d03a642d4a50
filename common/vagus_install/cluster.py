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
from vagus_install.machine import ETCD_COPY, KUBEADM_DROP_IN, UNITS, LocalEtcd
from vagus_install.record import InstallRecord
from vagus_install.system import LocalSystem

_SCHEDULER_CONF: Final = "/etc/kubernetes/scheduler.conf"
_KUBEADM_PKI: Final = "/etc/kubernetes/pki/etcd"
_DEBIAN_DEFAULTS: Final = "/etc/default/etcd"
_ASSIGNMENT: Final = re.compile(r"""(?m)^[ \t]*(ETCD_\w+)=["']?([^"'\s]*)""")


def find_etcd(system: LocalSystem) -> LocalEtcd | None:
    """Return the etcd member installed on this machine, even if it is not running, or None."""
    install = k3s.find(system)
    server = f"{install.data_dir}/server" if install and install.server and not install.problem else ""
    if server and os.path.isdir(system.path(f"{server}/db/etcd/member")):
        tls = f"{server}/tls/etcd"
        return _with_pems(system, LocalEtcd("k3s"), f"{tls}/server-ca.crt", f"{tls}/client.crt", f"{tls}/client.key")
    client = f"{_KUBEADM_PKI}/healthcheck-client"
    if system.path(f"{client}.crt").exists():
        return _with_pems(system, LocalEtcd("kubeadm"), f"{_KUBEADM_PKI}/ca.crt", f"{client}.crt", f"{client}.key")
    if system.glob(f"{UNITS}/*.wants/etcd.service") and (text := system.read(_DEBIAN_DEFAULTS)) is not None:
        return _debian_etcd(system, dict(_ASSIGNMENT.findall(text)))
    if install and install.server and install.problem:
        # k3s is installed but its files are missing, perhaps because a disk is not mounted. Keep monitoring its etcd
        # member, so that the member is reported as down.
        return _with_pems(system, LocalEtcd("k3s"), *map(ETCD_COPY.format, ("ca", "cert", "key")))
    return None


def has_plain_etcd(port: int = 2379) -> bool:
    """Return whether an etcd without TLS is listening on this machine."""
    connection = HTTPConnection("127.0.0.1", port, timeout=2)
    try:
        connection.request("GET", "/version")
        return b'"etcdserver"' in connection.getresponse().read(1024)
    except (OSError, HTTPException):
        return False
    finally:
        connection.close()


def kubeadm_drop_in_action(system: LocalSystem, installed: InstallRecord) -> Literal["keep", "remove", "restore"]:
    """Decide whether to keep, remove or restore kubeadm.conf, the systemd drop-in that gives the agent a kubeconfig.

    Users install this drop-in themselves. vagus removes it when the kubeadm cluster is gone from this machine, and
    restores it when the cluster returns. A drop-in that the user has customized is always kept.
    """
    text = system.read(KUBEADM_DROP_IN)
    if system.path(_SCHEDULER_CONF).exists():
        return "restore" if text is None and installed.kubeadm_drop_in_removed else "keep"
    lines = [line for line in (text or "").splitlines() if line and not line.startswith("#")]
    shipped = ["[Service]", f"LoadCredential=kubeconfig:{_SCHEDULER_CONF}", "SetCredential=kubeconfig:missing"]
    return "remove" if lines == shipped else "keep"


def _debian_etcd(system: LocalSystem, options: dict[str, str]) -> LocalEtcd | None:
    listen_urls = (options.get("ETCD_LISTEN_CLIENT_URLS") or "http://localhost:2379").split(",")
    if plain := sorted((url for url in listen_urls if url.startswith("http://")), key=lambda url: "//127." not in url):
        url = plain[0]
    else:
        # Use the advertised URL instead of the listen URL, because etcd's certificate is issued for the advertised host
        # name.
        url = (options.get("ETCD_ADVERTISE_CLIENT_URLS") or listen_urls[0]).split(",")[0]
    with suppress(ValueError):
        parts = urlsplit(url)
        if parts.hostname and parts.port:
            host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(parts.hostname, parts.hostname)
            member = LocalEtcd("debian", f"{f'[{host}]' if ':' in host else host}:{parts.port}")
            if plain:
                return member
            cert, key, ca = (options.get(f"ETCD_{name}_FILE", "") for name in ("CERT", "KEY", "TRUSTED_CA"))
            # If etcd is configured with a trusted CA, it requires a client certificate. Use etcd's server certificate
            # as the client certificate, because it may be the only certificate on this machine.
            return _with_pems(system, member, ca, cert, key) if ca else _with_pems(system, member, cert)
    return None


def _with_pems(system: LocalSystem, member: LocalEtcd, *files: str) -> LocalEtcd | None:
    ca, cert, key = (*(system.read(file) or "" for file in files), "", "")[:3]
    complete = all("-----END " in pem for pem in (ca, cert, key)[: len(files)])
    return member._replace(ca=ca, cert=cert, key=key) if complete else None

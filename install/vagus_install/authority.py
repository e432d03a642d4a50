"""Creates the fleet's certificate authority and certificates with openssl. Keys and certificates are PEM strings.

Certificates are valid from the year 2000, because a Raspberry Pi has no clock battery and boots with an old date. They
stay valid for decades, because nobody would renew them. A short lifetime would also not stop someone who has stolen the
CA key, since that key can issue new certificates.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import shutil
import subprocess
from base64 import b64encode
from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from vagus_install.machine import InstallError
from vagus_install.names import is_address, is_host

# A dict with the entries "key" and "certificate".
KeyPair = dict[str, str]

_VALIDITY_OPTIONS: Final = ("-startdate", "20000101000000Z", "-enddate", "20991231235959Z")
_OPENSSL_CONFIG: Final = """\
[req]
distinguished_name = names
[ca]
default_ca = vagus
[vagus]
database = index
serial = serial
new_certs_dir = .
default_md = sha256
policy = names
[names]
commonName = supplied
[authority]
basicConstraints = critical, CA:true, pathlen:0
keyUsage = critical, keyCertSign, cRLSign
subjectKeyIdentifier = hash
[server]
basicConstraints = critical, CA:false
keyUsage = critical, digitalSignature
extendedKeyUsage = serverAuth
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
subjectAltName = {names}
"""


def require(hosts: Iterable[str] = ()) -> None:
    """Raise InstallError unless openssl is installed and all `hosts` are valid certificate names."""
    for host in hosts:
        if not is_host(host.removeprefix("*.")):
            raise InstallError(f"{host!r} is neither an address nor a host name")
    if shutil.which("openssl") is None:
        raise InstallError("openssl is not installed: sudo apt-get install openssl")


def create_ca() -> KeyPair:
    return _issue("vagus broker authority", ["localhost"], None)


def issue_server_certificate(ca: Mapping[str, str], hosts: Iterable[str], key: str = "") -> KeyPair:
    """Issue a server certificate for `hosts`. It reuses `key` if given, and otherwise gets a new key."""
    return _issue("vagus broker", list(dict.fromkeys(map(canonical, hosts))), ca, key)


def pinned_pem(ca: Mapping[str, str], host: str, old: str = "") -> str:
    """Return one PEM file with a certificate, its key, and the hash of its public key (the pin).

    The one-line command that adds a node contains the pin, and uses it to verify the controller. The key from the `old`
    file is reused, so the pin stays the same.
    """
    old_key = re.search(r"-----BEGIN ([A-Z ]*PRIVATE KEY)-----.*?-----END \1-----\n", old, re.DOTALL)
    issued = issue_server_certificate(ca, [host], old_key[0] if old_key else "")
    pin = b64encode(hashlib.sha256(_openssl("pkey -pubout -outform DER", issued["key"])).digest()).decode()
    return f"# For curl --pinnedpubkey: sha256//{pin}\n{issued['certificate']}{issued['key']}"


def certificate_hosts(certificate: str) -> list[str]:
    """Return the host names and addresses in a certificate, or an empty list if it cannot be parsed."""
    try:
        output = _openssl("x509 -noout -text", certificate).decode()
    except InstallError:
        return []
    return [canonical(host) for host in re.findall(r"(?:DNS|IP Address):([^,\s]+)", output)]


def has_issued(ca: Path, certificate: str) -> bool:
    try:
        _openssl("verify -no-CApath -CAfile", certificate, str(ca))
    except InstallError:
        return False
    return True


def canonical(host: str) -> str:
    return str(ip_address(host)) if is_address(host) else host.lower()


def _issue(subject: str, hosts: list[str], ca: Mapping[str, str] | None, key: str = "") -> KeyPair:
    """Issue a certificate, self-signed if `ca` is None. No private key is written to disk."""
    require(hosts)
    key = key or _openssl("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256", "").decode()
    names = ", ".join(f"{'IP' if is_address(host) else 'DNS'}:{host}" for host in hosts)
    with TemporaryDirectory(prefix="vagus-") as work_dir:
        files = {"settings": _OPENSSL_CONFIG.format(names=names), "index": "", "serial": f"01{secrets.token_hex(16)}\n"}
        for name, text in (files | {"ca": ca["certificate"] if ca else ""}).items():
            Path(work_dir, name).write_text(text)
        _openssl("req -config settings -new -key /dev/stdin -out request -subj", key, f"/CN={subject}", folder=work_dir)
        signing_options = "-cert ca -extensions server" if ca else "-selfsign -extensions authority"
        command = f"ca -config settings -batch -notext -keyfile /dev/stdin -in request {signing_options}"
        certificate = _openssl(command, ca["key"] if ca else key, *_VALIDITY_OPTIONS, folder=work_dir).decode()
    return {"key": key, "certificate": certificate}


def _openssl(command: str, stdin_text: str, *extra_args: str, folder: str | None = None) -> bytes:
    argv = ["openssl", *command.split(), *extra_args]
    result = subprocess.run(argv, input=stdin_text.encode(), cwd=folder, capture_output=True, check=False, timeout=600)
    if result.returncode != 0:
        raise InstallError(f"openssl {argv[1]}: {os.fsdecode(result.stderr).strip()}")
    return result.stdout

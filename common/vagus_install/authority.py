"""Creates the fleet's certificate authority and certificates. Keys and certificates are PEM strings.

Certificates are valid from the year 2000, because a Raspberry Pi has no clock battery and boots with an old date. They
stay valid for decades, because nobody would renew them. A short lifetime would also not stop someone who has stolen the
CA key, since that key can issue new certificates.

The functions import cryptography themselves, because it would add 9 MB to the running controller.
"""

from __future__ import annotations

import hashlib
from base64 import b64encode
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from ipaddress import ip_address
from typing import Any, Final

from vagus_install.machine import InstallError
from vagus_install.names import is_address, is_host

# A dict with the entries "key" and "certificate".
KeyPair = dict[str, str]

_VALID_FROM: Final = datetime(2000, 1, 1)
_VALID_UNTIL: Final = datetime(2099, 12, 31, 23, 59, 59)


def require(hosts: Iterable[str]) -> None:
    """Raise InstallError unless all `hosts` are valid certificate names."""
    for host in hosts:
        if not is_host(host.removeprefix("*.")):
            raise InstallError(f"{host!r} is neither an address nor a host name")


def create_ca() -> KeyPair:
    return _issue("vagus broker authority", [], None)


def issue_server_certificate(ca: Mapping[str, str], hosts: Iterable[str], key: str = "") -> KeyPair:
    """Issue a server certificate for `hosts`. It reuses `key` if given, and otherwise gets a new key."""
    issued = _issue("vagus broker", list(dict.fromkeys(map(canonical, hosts))), ca, key)
    if not has_issued(ca["certificate"], issued["certificate"]):
        raise InstallError("the CA's key and certificate do not match: restore both from a backup")
    return issued


def pinned_pem(ca: Mapping[str, str], host: str, old: str = "") -> str:
    """Return one PEM file with a certificate, its key, and the hash of its public key (the pin).

    The one-line command that adds a node contains the pin, and uses it to verify the controller. The key from the `old`
    file is reused, so the pin stays the same.
    """
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    issued = issue_server_certificate(ca, [host], old if "PRIVATE KEY-----" in old else "")
    public_key = _load_key(issued["key"]).public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    pin = b64encode(hashlib.sha256(public_key).digest()).decode()
    return f"# For curl --pinnedpubkey: sha256//{pin}\n{issued['certificate']}{issued['key']}"


def load_certificates(text: str) -> list[Any]:
    """Return the certificates in a PEM file, or an empty list if it cannot be parsed."""
    from cryptography import x509

    with suppress(ValueError):
        return x509.load_pem_x509_certificates(text.encode())
    return []


def certificate_hosts(certificate: str) -> list[str]:
    """Return the host names and addresses in a certificate, or an empty list if it cannot be parsed."""
    from cryptography import x509

    with suppress(IndexError, ValueError, x509.ExtensionNotFound):
        names = load_certificates(certificate)[0].extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return [canonical(str(name.value)) for name in names if isinstance(name, x509.DNSName | x509.IPAddress)]
    return []


def has_issued(ca: str, chain: str, index: int = 0) -> bool:
    """Return whether `ca` contains the certificate at `index` in `chain`, or its direct issuer."""
    from cryptography.exceptions import InvalidSignature

    for issuer in load_certificates(ca):
        with suppress(IndexError, ValueError, TypeError, InvalidSignature):
            if (certificate := load_certificates(chain)[index]) != issuer:
                certificate.verify_directly_issued_by(issuer)
            return True
    return False


def canonical(host: str) -> str:
    return str(ip_address(host)) if is_address(host) else host.lower()


def _load_key(key: str, description: str = "the certificate's key") -> Any:
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    try:
        return load_pem_private_key(key.encode(), None)
    except (ValueError, TypeError):
        raise InstallError(f"{description} is damaged or has a passphrase: restore it from a backup") from None


def _issue(subject: str, hosts: list[str], ca: Mapping[str, str] | None, key: str = "") -> KeyPair:
    """Issue a server's certificate, or a self-signed CA if `ca` is None."""
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    require(hosts)
    private = _load_key(key) if key else ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, subject)])
    is_ca = ca is None
    # A server's key signs handshakes, and a CA's key signs certificates and revocation lists.
    usage = x509.KeyUsage(not is_ca, False, False, False, False, is_ca, is_ca, False, False)
    serial = x509.random_serial_number()
    builder = (
        x509.CertificateBuilder(None, name, private.public_key(), serial, _VALID_FROM, _VALID_UNTIL)
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(private.public_key()), critical=False)
    )
    signer, issuer = private, name
    if ca is not None:
        if not (authorities := load_certificates(ca["certificate"])):
            raise InstallError("the CA's certificate is damaged: restore it from a backup")
        signer, issuer = _load_key(ca["key"], "the CA's key"), authorities[0].subject
        names = [x509.IPAddress(ip_address(host)) if is_address(host) else x509.DNSName(host) for host in hosts]
        builder = (
            builder.add_extension(x509.ExtendedKeyUsage([x509.oid.ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
        )
    return {
        "key": private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
        "certificate": builder.issuer_name(issuer).sign(signer, SHA256()).public_bytes(Encoding.PEM).decode(),
    }

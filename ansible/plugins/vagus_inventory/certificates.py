"""Checks the broker's certificate with the `cryptography` package, which Ansible depends on."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from vagus_install.authority import canonical, certificate_hosts, has_issued, load_certificates


def validate(certificate: str, key: str, ca: str, hosts: Iterable[str], now: datetime) -> list[str]:
    """Return the problems with a user-supplied broker certificate for `hosts`. Each names the variable to fix."""
    errors = []
    if not (chain := load_certificates(certificate)):
        errors.append("vagus_broker_certificate_file: contains no PEM certificate")
    if not load_certificates(ca):
        errors.append("vagus_broker_ca_file: contains no PEM certificate")
    try:
        private_key = load_pem_private_key(key.encode(), None)
    except TypeError:
        errors.append("vagus_broker_key_file: is encrypted, but the broker cannot prompt for a passphrase")
    except (ValueError, UnsupportedAlgorithm):
        errors.append("vagus_broker_key_file: contains no PEM key")
    if errors:
        return errors
    leaf = chain[0]
    if private_key.public_key() != leaf.public_key():
        errors.append("vagus_broker_key_file: does not match vagus_broker_certificate_file")
    if leaf.not_valid_after_utc <= now:
        errors.append(f"vagus_broker_certificate_file: expired on {leaf.not_valid_after_utc:%Y-%m-%d}")
    if not has_issued(ca, certificate, -1):
        errors.append(
            "vagus_broker_ca_file: did not sign vagus_broker_certificate_file or the last certificate of its chain"
        )
    names = sorted_hosts(certificate_hosts(certificate))
    if missing := [host for host in sorted_hosts(hosts) if not any(_matches_host(name, host) for name in names)]:
        errors.append(
            f"vagus_broker_certificate_file: does not cover {', '.join(missing)}, where agents or controllers reach "
            f"the broker; it covers {', '.join(names) or 'nothing'}"
        )
    return errors


def _matches_host(name: str, host: str) -> bool:
    """Return whether a certificate name matches `host`. A leading wildcard matches exactly one label."""
    return name == host or (name.startswith("*.") and host.partition(".")[2] == name[2:])


def sorted_hosts(hosts: Iterable[str]) -> list[str]:
    return sorted({canonical(host) for host in hosts})

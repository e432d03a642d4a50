"""Builds the agent's reports about certificates.

A report shows when the certificate expires, and whether the certificate is valid for this node's service address.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.config import MqttConfig
from vagus_protocol.messages import Certificate, Report
from vagus_runtime.certificates import CertificateMonitor, Expiry


class BrokerCertificates(Component):
    """Watches the certificates of the agent's MQTT connections."""

    def __init__(self, settings: MqttConfig) -> None:
        brokers = [(broker.host, broker.port) for broker in settings.brokers if broker.tls]
        self.monitor = CertificateMonitor(brokers, settings, recheck_s=300.0)

    async def run(self) -> None:
        await self.monitor.run()

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, certificates=tuple(map(to_report, self.monitor.expiring())))


def to_report(expiry: Expiry, host: str = "", wanted: Sequence[str] = ()) -> Certificate:
    """Build the report for one certificate.

    A server certificate must be valid for the DNS name `host` or for an address in `wanted`. Otherwise, the report's
    field `missing` holds the address that should be added.
    """
    unnamed = missing_address(expiry.names, host, wanted) if expiry.role == "server" else ""
    return Certificate(role=expiry.role, where=expiry.where, expires_s=expiry.left_s, missing=unnamed)


def missing_address(names: Iterable[Any], host: str, wanted: Sequence[str]) -> str:
    """Return an address that must be added to a certificate, or "" if the certificate needs no change.

    The certificate needs no change if it is valid for `host` or for any address in `wanted`. Otherwise the result is
    the first address in `wanted`. `names` holds the certificate's subject alternative names, in the format of Python's
    `ssl` module.
    """
    addresses: set[IPv4Address | IPv6Address] = set()
    for kind, name in names:
        if kind == "DNS" and name.lower() in (host.lower(), f"*.{host.lower().partition('.')[2]}"):
            return ""
        if kind == "IP Address":
            with suppress(ValueError):
                addresses.add(ip_address(name.strip()))
    return "" if not wanted or any(ip_address(address) in addresses for address in wanted) else wanted[0]

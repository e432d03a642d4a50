"""Text about expiring certificates and how to renew them."""

from __future__ import annotations

import math
from typing import Final

from vagus_controller.core.detect.certificates.facts import ExpiringCertificate, ExpiryStage
from vagus_controller.models.labels import node_label
from vagus_controller.models.phrases import count
from vagus_protocol.durations import seconds

VALID: Final = "no MQTT certificate expires soon"

_DAY_S: Final = 86_400.0
# Maps (service, role) to two text templates: the name of the certificate, and how to renew it.
_CERTIFICATES: Final = {
    ("broker", "server"): (
        "the certificate of the MQTT broker at {where}",
        "renew the broker's certificate, and restart the broker",
    ),
    ("broker", "ca"): (
        "the CA certificate of the MQTT broker ({where} on {node})",
        "renew the CA certificate, and replace it on the broker and in mqtt.ca_file of the controller and every node",
    ),
    ("broker", "client"): (
        "the MQTT client certificate of {node} ({where})",
        "renew mqtt.cert_file on {node}, and restart {unit} there",
    ),
    ("etcd", "server"): (
        "the certificate of {node} at {where}",
        "renew the certificate of {node} at {where}, and restart etcd (k3s renews its certificates when it restarts)",
    ),
    ("etcd", "ca"): (
        "etcd's CA certificate on {node} ({where})",
        "renew etcd's CA certificate, then restart etcd and vagus-agent one member at a time",
    ),
    ("etcd", "client"): (
        "the etcd client certificate of {node} ({where})",
        "renew etcd.cert_file on {node}, and restart vagus-agent there",
    ),
}


def describe(certificate: ExpiringCertificate) -> str:
    name, _ = _texts(certificate)
    match certificate.stage:
        case ExpiryStage.EXPIRING:
            return f"{name} expires in {_days(certificate.left_s)}"
        case ExpiryStage.EXPIRED:
            return f"{name} expired {_days(-certificate.left_s)} ago"
        case ExpiryStage.WRONG_CLOCK:
            age = _days(-certificate.left_s)
            return f"{name} expired {age} ago according to that node's clock, which is probably wrong"


def brief(certificate: ExpiringCertificate) -> str:
    """Return a short description of an expiring certificate, worded so that it stays true as time passes."""
    name, _ = _texts(certificate)
    if certificate.stage is ExpiryStage.EXPIRING:
        return f"{name} expires within {count(math.ceil(certificate.left_s / _DAY_S), 'day')}"
    return f"{name} has expired" + (
        " according to a clock that is probably wrong" if certificate.stage is ExpiryStage.WRONG_CLOCK else ""
    )


def remedy(certificate: ExpiringCertificate) -> str:
    if certificate.stage is ExpiryStage.WRONG_CLOCK:
        return (
            f"set the clock of {node_label(certificate.node or '') or 'the controller'} with "
            "`sudo timedatectl set-ntp true`"
        )
    return _texts(certificate)[1]


def with_remedy(certificate: ExpiringCertificate) -> str:
    return f"{describe(certificate)}: {remedy(certificate)}"


def _texts(certificate: ExpiringCertificate) -> tuple[str, str]:
    name, fix = _CERTIFICATES.get((certificate.service, certificate.role), _CERTIFICATES[certificate.service, "server"])
    values = {"where": certificate.where, "node": node_label(certificate.node or "") or "the controller"}
    values["unit"] = "vagus-agent" if certificate.node else "vagus-controller"
    return name.format_map(values), fix.format_map(values)


def _days(value: float) -> str:
    return f"{value / _DAY_S:.0f} days" if value >= 2 * _DAY_S else seconds(value)

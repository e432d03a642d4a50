"""Text about expiring certificates and how to renew them."""

from __future__ import annotations

import math
from typing import Final

from vagus_controller.core.detect.certificates.facts import Expiring, Stage
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import count

VALID: Final = "no MQTT certificate expires soon"

_DAY_S: Final = 86_400.0
# Maps (service, role) to text templates for the certificate's name and its remedy.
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
        "renew mqtt.cert_file on {node}, and restart vagus there",
    ),
    ("etcd", "server"): (
        "the certificate of {node} at {where}",
        "{node}: renew the certificate at {where}, and restart etcd (k3s renews its certificates when it restarts)",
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


def describe(found: Expiring) -> str:
    name, _ = _texts(found)
    match found.stage:
        case Stage.EXPIRING:
            return f"{name} expires in {_days(found.left_s)}"
        case Stage.EXPIRED:
            return f"{name} expired {_days(-found.left_s)} ago"
        case Stage.WRONG_CLOCK:
            return f"{name} expired {_days(-found.left_s)} ago according to that node's clock, which is probably wrong"


def brief(found: Expiring) -> str:
    """Return a short description of an expiring certificate, worded so that it stays true as time passes."""
    name, _ = _texts(found)
    if found.stage is Stage.EXPIRING:
        return f"{name} expires within {count(math.ceil(found.left_s / _DAY_S), 'day')}"
    return f"{name} has expired" + (
        " according to a clock that is probably wrong" if found.stage is Stage.WRONG_CLOCK else ""
    )


def remedy(found: Expiring) -> str:
    if found.stage is Stage.WRONG_CLOCK:
        return f"{found.node or 'the controller'}: set its clock (timedatectl set-ntp true)"
    return _texts(found)[1]


def with_remedy(found: Expiring) -> str:
    return f"{describe(found)}: {remedy(found)}"


def _texts(found: Expiring) -> tuple[str, str]:
    name, fix = _CERTIFICATES.get((found.service, found.role), _CERTIFICATES[found.service, "server"])
    values = {"where": found.where, "node": found.node or "the controller"}
    return name.format_map(values), fix.format_map(values)


def _days(value: float) -> str:
    return f"{value / _DAY_S:.0f} days" if value >= 2 * _DAY_S else seconds(value)

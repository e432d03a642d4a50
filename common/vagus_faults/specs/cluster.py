"""Checks what a cluster needs from a machine: a disk that is fast enough for etcd, and valid certificates."""

from __future__ import annotations

import math
from collections.abc import Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from vagus_faults.etcd_disk import SlowEtcdDisk
from vagus_faults.observation import Observation
from vagus_faults.spec import AT_ONCE, NOT_READY, FaultSpec, Timing, always
from vagus_protocol import health
from vagus_protocol.durations import duration
from vagus_protocol.phrases import count
from vagus_protocol.severity import Severity

CERTIFICATE_FAULTS: Final = ("expiring-certificate", "expired-certificate")
_DAY_S: Final = 86_400.0
_BOOT_S: Final = 600.0


class ClusterCertificate(NamedTuple):
    role: str
    where: str
    days_left: int


def _slow_etcd_disk(seen: Observation) -> Iterator[tuple[str, SlowEtcdDisk]]:
    watch = seen.trends.etcd_disk
    if watch is not None and watch.finding and (watch.is_confirmed or seen.is_open("slow-etcd-disk", "etcd-disk")):
        yield "etcd-disk", watch.finding


def _certificate(seen: Observation, *, expired: bool) -> Iterator[tuple[str, ClusterCertificate]]:
    """A node's clock can be years ahead after a boot, so the controller's clock decides."""
    clock, offset = seen.report.clock, seen.around.wall_offset
    ahead_s = 0.0 if clock is None or offset is None else clock - seen.now - offset
    for each in (seen.report.cluster_certificates or ())[:1]:
        left_s = math.inf if each.expires_s is None else each.expires_s + ahead_s
        if left_s < health.CERTIFICATE_NOTICE_S and (left_s <= 0) == expired:
            yield "certificates", ClusterCertificate(each.role, each.where, math.ceil(left_s / _DAY_S))


def _is_unread(seen: Observation, _subject: str) -> bool:
    """After a boot, the agent may have looked for k3s before it started, and looks again within five minutes."""
    return seen.report.cluster_certificates is None or (seen.system is not None and 0 < seen.system.uptime_s < _BOOT_S)


def _name(certificate: ClusterCertificate) -> str:
    if certificate.role == "client":
        return "the client certificate in the agent's kubeconfig"
    return f"the {'CA ' if certificate.role == 'ca' else ''}certificate at {certificate.where}"


def _renewal(certificate: ClusterCertificate) -> str:
    if certificate.role == "ca":
        return "rotate the cluster's CA certificate, which a restart does not renew"
    return (
        "run `sudo systemctl try-restart 'k3s*'`, which renews it. Restart only one server at a time. Without k3s, "
        "use your cluster's tool" + (". Then restart vagus-agent" if certificate.role == "client" else "")
    )


SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        code="slow-etcd-disk",
        find=_slow_etcd_disk,
        facts=SlowEtcdDisk,
        fixed_subject="etcd-disk",
        is_hidden=lambda seen, _: seen.system is None or not seen.system.disk_io,
        timing=Timing(hold_s=0.0, clear_s=health.DISK_STALLS_WITHIN_S),
        title="the disk of {node} is too slow for etcd",
        recovery="the disk of {node} no longer delays etcd",
        detail=lambda disk: f"requests to {disk.device} take up to {duration(disk.latency_s)}",
        impact="etcd's writes can time out, and it can lose its leader",
        remedy=lambda _: "move etcd's data to an SSD, or stop other heavy writes to that disk",
    ),
    FaultSpec(
        code="expired-certificate",
        find=partial(_certificate, expired=True),
        facts=ClusterCertificate,
        fixed_subject="certificates",
        is_hidden=_is_unread,
        timing=AT_ONCE,
        severity=Severity.CRITICAL,
        stage_of="expiring-certificate",
        title="a Kubernetes certificate has expired on {node}",
        recovery="no Kubernetes certificate on {node} is expired",
        detail=lambda certificate: f"it is {_name(certificate)}",
        impact="new connections that use it fail",
        remedy=_renewal,
        explains=dict.fromkeys(("kubernetes-api-failure", NOT_READY), always),
        has_late_effects=True,
    ),
    FaultSpec(
        code="expiring-certificate",
        find=partial(_certificate, expired=False),
        facts=ClusterCertificate,
        fixed_subject="certificates",
        is_hidden=_is_unread,
        timing=AT_ONCE,
        title="a Kubernetes certificate expires soon on {node}",
        recovery="no Kubernetes certificate on {node} expires soon",
        detail=lambda certificate: f"{_name(certificate)} expires within {count(certificate.days_left, 'day')}",
        impact="new connections that use it will then fail",
        remedy=_renewal,
    ),
)

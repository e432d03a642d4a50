"""The limits and terms of a machine's health that the table in `machine/specs` shares with other modules."""

from __future__ import annotations

import re
import zlib
from fnmatch import fnmatchcase
from typing import Final

from vagus_protocol.messages import System, Unread, UnreadCause

DEFAULT_DISK_USED: Final = 0.9
# Temperature limit in °C if none is configured. A Raspberry Pi's firmware starts to throttle the CPU at this
# temperature. The temperature itself must be checked, because a Pi 5 does not report throttling.
DEFAULT_LIMIT_C: Final = 80.0
# Below this signal strength in dBm, Wi-Fi is unreliable.
_WEAK_WIFI_DBM: Final = -70
# A machine is waiting if it loses this share of its time.
LOST_SHARE: Final = 0.5
# A disk is too slow for etcd if it stalls for the first number of seconds twice within the second.
DISK_STALL_S: Final = 2.0
DISK_STALLS_WITHIN_S: Final = 2 * 3600.0
# Seconds before the expiry of a Kubernetes certificate at which vagus warns.
CERTIFICATE_NOTICE_S: Final = 14 * 86_400.0
# A disk is idle if it is busy for less than this share of the time.
_IDLE_DISK: Final = 0.2
# The load average shows waiting tasks if it exceeds the busy cores by this much. A smaller difference can be noise.
_WAITING_TASKS: Final = 1.5
# A machine thrashes if all its tasks wait for memory for this share of the time.
_MEMORY_PRESSURE: Final = 0.25
# Without pressure statistics, it thrashes if it is waiting with less than this share and these bytes available.
_SCARCE_SHARE, _SCARCE_BYTES = 0.1, 400 << 20

# These units fail on healthy machines: a port has no cable, a download fails, or optional hardware is absent. A failed
# upgrade of vagus is reported by the upgrade itself.
_HARMLESS_UNITS: Final = (
    "*-wait-online*.service",
    *("fwupd-refresh.service", "motd-news.service", "apt-daily.service", "man-db.service"),
    *("hciuart.service", "bthelper@*.service", "openipmi.service", "nvmf-autoconnect.service"),
    "vagus-upgrade.service",
)

# The reasons for an unread mount point that show that nothing is mounted there, or that the file system is broken.
NOT_MOUNTED: Final = (UnreadCause.NOT_MOUNTED, "ENOENT")
BROKEN: Final = ("EIO", "ESTALE", "EUCLEAN")
CRASHED: Final = "ENOTCONN"
_NOT_BLIND: Final = (*NOT_MOUNTED, *BROKEN, CRASHED, UnreadCause.HANGS, UnreadCause.UNUSED)
_ESCAPE: Final = re.compile(rb"\\x([0-9a-f]{2})")

ETCD: Final = "etcd"
K3S: Final = "k3s"
UNWATCHED_IMPACTS: Final = {
    ETCD: "a lost quorum would go unnoticed",
    K3S: "a NotReady Node or a failed Service would go unnoticed",
}
UNWATCHED_REMEDY: Final = (
    "run `sudo vagus-agent setup`, or `site.yml` if you use Ansible. If that does not help, see "
    "docs/reference/cluster.md#unwatched-clusters"
)


def weak_wifi_advice(signal_dbm: float | None) -> str:
    """Return a sentence without its full stop, or "" unless the signal is weak."""
    if signal_dbm is None or signal_dbm >= _WEAK_WIFI_DBM:
        return ""
    return f"The Wi-Fi signal was weak, at {signal_dbm:.0f} dBm, so move the node closer to the access point"


def is_harmless_unit(name: str) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in _HARMLESS_UNITS)


def service_digest(name: str) -> int:
    """Return a short stand-in for a Kubernetes Service's "NAMESPACE/NAME", so that a report can list all of them."""
    return zlib.crc32(name.encode())


def is_blind_spot(entry: Unread) -> bool:
    return entry.cause not in _NOT_BLIND


def is_thrashing(system: System) -> bool:
    if system.psi_memory is not None and system.psi_memory.full is not None:
        return system.psi_memory.full >= _MEMORY_PRESSURE
    available = system.memory_available_bytes
    if available is None or available >= min(_SCARCE_SHARE * (system.memory_bytes or 0), _SCARCE_BYTES):
        return False
    # Reclaiming pages and swapping to zram count as system time.
    return (system.cpu_iowait or 0.0) + (system.cpu_system or 0.0) >= LOST_SHARE


def is_losing_cpu(system: System) -> bool:
    return (system.cpu_steal or 0.0) >= LOST_SHARE


def are_disks_idle(system: System) -> bool:
    return bool(system.disk_io) and all(disk.busy is not None and disk.busy < _IDLE_DISK for disk in system.disk_io)


def is_waiting_for_disk(system: System) -> bool:
    # Some kernels count a program that sleeps in io_uring as waiting for I/O. Unlike the tasks that wait for network
    # storage, such a program does not add to the load average.
    running = ((system.cpu_user or 0.0) + (system.cpu_system or 0.0)) * system.cores
    if are_disks_idle(system) and system.load1 - running < _WAITING_TASKS:
        return False
    pressure = system.psi_io.full if system.psi_io is not None else None
    return max(system.cpu_iowait or 0.0, pressure or 0.0) >= LOST_SHARE


def mount_point(unit: str) -> str:
    """Return the path that a mount unit is named after; see systemd-escape(1)."""
    path = "/" + unit.removesuffix(".mount").replace("-", "/").strip("/")
    return _ESCAPE.sub(lambda match: bytes([int(match[1], 16)]), path.encode()).decode(errors="replace")

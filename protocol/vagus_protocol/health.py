"""The limits, terms and advice with which both the controller and `vagus-agent doctor` judge a machine's health."""

from __future__ import annotations

import re
import zlib
from fnmatch import fnmatchcase
from shlex import quote
from typing import Final

from vagus_protocol.messages import System, Unread, UnreadCause

DEFAULT_DISK_USED: Final = 0.9
# A disk is nearly full, or full, from this used share, unless it still has this many bytes free.
LOW_DISK: Final = DEFAULT_DISK_USED, 20 << 30
FULL_DISK: Final = 0.99, 256 << 20
# A disk is out of inodes from this used share.
NO_INODES: Final = 0.999
# The conntrack table is nearly full from this used share.
CONNTRACK_USED: Final = 0.9
# Temperature limit in °C if none is configured. A Raspberry Pi's firmware starts to throttle the CPU at this
# temperature. The temperature itself must be checked, because a Pi 5 does not report throttling.
DEFAULT_LIMIT_C: Final = 80.0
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

ETCD_DISK_REMEDY: Final = "move etcd's data to an SSD, or stop other heavy writes to that disk"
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
SYSTEMD_REMEDY: Final = "run `sudo apt-get install -y dbus && sudo systemctl start dbus`"
# With systemd-resolved, /etc/resolv.conf lists only a local address, and the second file has the real servers.
LIST_NAME_SERVERS: Final = "grep -s ^nameserver /etc/resolv.conf /run/systemd/resolve/resolv.conf"
_CONNTRACK_MAX: Final = "net.netfilter.nf_conntrack_max"
# Debian lacks the conntrack tool, and apt may be unable to connect until the table has room.
CONNTRACK_REMEDY: Final = (
    f"run `sudo sysctl {_CONNTRACK_MAX}=$((2 * $(sudo sysctl -n {_CONNTRACK_MAX})))` to double the table until the "
    "next boot. Then `sudo apt-get install -y conntrack && sudo conntrack -L | tail` shows what fills it"
)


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


def raid_remedy(command: str, *, is_rebuilding: bool) -> str:
    """ZFS does not show a rebuild, during which removing the wrong disk loses all data."""
    if is_rebuilding:
        return f"leave all disks connected until the rebuild ends. `{command}` shows its progress"
    return f"run `{command}`. Unless it shows a rebuild, check the lost disk's cable and power, or replace that disk"


def certificate_name(role: str, where: str) -> str:
    if role == "client":
        return "the client certificate in the agent's kubeconfig"
    return f"the {'CA ' * (role == 'ca')}certificate at {where}"


def certificate_remedy(role: str) -> str:
    if role == "ca":
        return "rotate the cluster's CA certificate, which a restart does not renew"
    return (
        "run `sudo systemctl try-restart 'k3s*'`, which renews it. Without k3s, use your cluster's tool"
        + ". Then restart vagus-agent" * (role == "client")
    )


def explain_blind_spot(entry: Unread) -> tuple[str, str]:
    """Return why the agent cannot read a mount or a file, and the remedy."""
    if directory := entry.closed_directory:
        return (
            f"the agent may not enter {directory}",
            f"run `sudo apt-get install -y acl && sudo setfacl -m u:vagus-agent:x {quote(directory)}`",
        )
    match entry.cause:
        case "EACCES":
            return "the agent may not read it", "mount it elsewhere too, or add `allow_other` if it is a FUSE mount"
        case UnreadCause.PRIVATE_TMP:
            return (
                "the agent has private temporary directories",
                "mount it elsewhere, or set `PrivateTmp=no` with `sudo systemctl edit vagus-agent`",
            )
        case UnreadCause.BAD_NAME:
            return "its name is too long, or is not UTF-8", "rename the mount point"
        case UnreadCause.NO_VALUE:
            return "the agent gets no value from it", f"run `sudo -u vagus-agent cat {quote(entry.what)}` to see why"
        case UnreadCause.UNMATCHED:
            return (
                "a btrfs mount matches no disk there, so its errors and missing disks are unknown",
                "run `findmnt -t btrfs`, and mount each file system by its UUID or its device's real name",
            )
        case UnreadCause.UNREADABLE:
            return "the agent cannot read this file", f"run `sudo chmod a+r {quote(entry.what)}`"
    return f"reading it fails with {entry.cause}", f"run `sudo -u vagus-agent df {quote(entry.what)}` to see why"

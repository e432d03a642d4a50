"""Finds the DNS servers that may pass the entries of /etc/hosts on to other machines.

dnsmasq and Pi-hole read the file once, when they start. A server therefore also counts while it is not running.
"""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

from msgspec import Struct

from vagus_agent.base.kernel import proc_sockets
from vagus_agent.collectors.mounts import parse_mountinfo
from vagus_agent.names.hosts import DNS_PORT, HOSTS_FILE

# The settings of servers that read the hosts file by default. The program dnsmasq alone proves nothing, because
# NetworkManager brings it to every Raspberry Pi.
_SETTINGS: Final = ("etc/dnsmasq.conf", "etc/pihole", "opt/AdGuardHome")
# The programs that read the hosts file again on SIGHUP, and those that notice a change by themselves.
_RELOADABLE: Final = ("dnsmasq", "pihole-FTL")
_SELF_RELOADING: Final = ("AdGuardHome", "coredns")
# Podman gives each container a copy of the host's file, at a path with this ending.
_PODMAN_COPY: Final = "/userdata/hosts"
# A server counts until it has been gone for this many seconds of one boot. A day covers a late start and a repair.
FORGET_AFTER_S: Final = 86400.0


class SeenServer(Struct, frozen=True):
    """A server that has run on this machine. Once it is gone, the fields hold the boot and its monotonic time."""

    boot: str = ""
    gone_since: float = 0.0


class _MountedPath(NamedTuple):
    device: str
    source: PurePosixPath
    target: PurePosixPath


def is_installed(root: Path) -> bool:
    return any(os.path.lexists(root / path) for path in _SETTINGS)


def remember(seen: SeenServer | None, boot: str, now: float, *, is_running: bool) -> SeenServer | None:
    if is_running:
        return SeenServer()
    if seen is not None and seen.boot != boot:
        return SeenServer(boot, now)
    return seen if seen is not None and now - seen.gone_since < FORGET_AFTER_S else None


def serving_processes(proc: Path, hosts_file: Path) -> list[Path]:
    """Return the processes that can read the hosts file, and whose network namespace has a DNS server.

    A container with its own network and its own hosts file, such as Kubernetes' CoreDNS, does not count.
    """
    own_network, location = _network(proc / "self"), _locate(hosts_file, proc / "self")
    has_server: dict[int, bool] = {}
    found = []
    for process in proc.glob("[0-9]*"):
        # The process may end at any moment.
        with suppress(OSError):
            if (network := _network(process)) not in has_server:
                has_server[network] = _has_server(process)
            if has_server[network] and (network == own_network or _shares(process, location)):
                found.append(process)
    return found


def hosts_copies(proc: Path, processes: list[Path]) -> Iterator[Path]:
    """Yield the files that the servers among these processes have mounted as /etc/hosts, by their paths on the host.

    Docker and Kubernetes copy the host's file for a container that uses the host's network.
    """
    for process in _named(processes, (*_RELOADABLE, *_SELF_RELOADING)):
        with suppress(OSError):
            for copy in (mount for mount in _mounts(process) if str(mount.target) == HOSTS_FILE):
                for mount in _mounts(proc / "self"):
                    if mount.device == copy.device and copy.source.is_relative_to(mount.source):
                        yield Path(mount.target / copy.source.relative_to(mount.source))
                        break


def reload(processes: list[Path]) -> None:
    """Make the servers among these processes read their hosts files again."""
    for process in _named(processes, _RELOADABLE):
        with suppress(OSError):
            os.kill(int(process.name), signal.SIGHUP)


def _named(processes: list[Path], names: tuple[str, ...]) -> Iterator[Path]:
    for process in processes:
        with suppress(OSError):
            if (process / "comm").read_text(errors="replace").strip() in names:
                yield process


def _network(process: Path) -> int:
    """Identify the process's network namespace. Unlike ns/net, this file needs no privilege."""
    return (process / "net/udp").stat().st_ino


def _has_server(process: Path) -> bool:
    """Return whether other machines can reach a socket on the DNS port. A local cache passes nothing on."""
    endpoints = proc_sockets.local_endpoints(socket.IPPROTO_UDP, str(process))
    return any(port == DNS_PORT and not _is_loopback(address) for address, port in endpoints)


def _is_loopback(packed: bytes) -> bool:
    address = ip_address(packed)
    return (address.ipv4_mapped or address if isinstance(address, IPv6Address) else address).is_loopback


def _mounts(process: Path) -> Iterator[_MountedPath]:
    for mount in parse_mountinfo((process / "mountinfo").read_text(errors="replace")).values():
        # A container keeps the old file if an editor replaces it, and gets the new one at its next start.
        source = PurePosixPath(mount.root.removesuffix("//deleted"))
        yield _MountedPath(mount.device, source, PurePosixPath(mount.point))


def _locate(file: Path, process: Path) -> _MountedPath | None:
    """Return the file's device, and its path within that file system."""
    path = PurePosixPath(file.resolve())
    above = [mount for mount in _mounts(process) if path.is_relative_to(mount.target)]
    mount = max(reversed(above), key=lambda each: len(each.target.parts), default=None)
    return mount and _MountedPath(mount.device, mount.source / path.relative_to(mount.target), path)


def _shares(process: Path, file: _MountedPath | None) -> bool:
    # The last mount at each target hides the earlier ones. A mount elsewhere, such as a monitor's /host, is not read.
    mounts = {str(mount.target): mount for mount in _mounts(process)}
    mount = mounts.get(HOSTS_FILE) or mounts.get("/etc") or mounts.get("/")
    if file is None or mount is None:
        return True
    is_same = mount.device == file.device and file.source.is_relative_to(mount.source)
    return is_same or str(mount.source).endswith(_PODMAN_COPY)

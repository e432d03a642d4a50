"""Reads this host's addresses, interfaces and systemd units, and runs read-only programs. All calls block."""

from __future__ import annotations

import os
import socket
import subprocess
import threading
from collections.abc import Callable, Container, Sequence
from ipaddress import IPv4Interface, IPv6Interface, ip_address, ip_interface
from pathlib import Path
from typing import Final

import psutil

from vagus_agent.base.kernel import interfaces
from vagus_agent.config import Address, Config

# Seconds to wait for an external program. These programs either finish quickly or hang.
_TIMEOUT_S: Final = 5.0
_RUNNING_UNIT_PREFIX: Final = "/run/systemd/units/invocation:"


def interface_addresses(excluded: Container[str]) -> list[tuple[str, IPv4Interface | IPv6Interface]]:
    """Return (device, address with prefix length) for each local address, skipping the devices in `excluded`."""
    found = []
    for device, addresses in psutil.net_if_addrs().items():
        for entry in addresses:
            if entry.family in (socket.AF_INET, socket.AF_INET6) and device not in excluded:
                length = int(ip_address(entry.netmask)).bit_count() if entry.netmask else ""
                found.append((device, ip_interface(f"{entry.address.partition('%')[0]}/{length}".rstrip("/"))))
    return found


def address_devices(config: Config) -> dict[str, frozenset[str]]:
    """Map each of this node's service addresses to the interfaces that have it."""
    devices_by_address: dict[str, set[str]] = {str(own): set() for own in config.addresses}
    for device, addresses in psutil.net_if_addrs().items():
        for address in addresses:
            plain = address.address.partition("%")[0]
            if plain in devices_by_address:
                devices_by_address[plain].add(device)
    return {address: frozenset(devices) for address, devices in devices_by_address.items()}


def read_mtu(interface: str) -> int | None:
    return None if (link := interfaces.read_link(interface)) is None else link.mtu


def is_tunnel(interface: str) -> bool:
    """Return whether the interface is a point-to-point tunnel, such as WireGuard or Nebula."""
    return (link := interfaces.read_link(interface)) is not None and link.is_tunnel


def missing_modules(names: Sequence[str], root: Path = Path("/")) -> list[str] | None:
    """Return the modules in `names` that the running kernel neither contains nor can load.

    Return None if the kernel's lists of modules cannot be read, as in a container or after a kernel upgrade.
    """
    folder = root / "lib/modules" / os.uname().release
    try:
        listed = "".join((folder / name).read_text(errors="replace") for name in ("modules.dep", "modules.builtin"))
    except OSError:
        return None
    return [name for name in names if f"/{name}.ko" not in listed]


def address_units(config: Config) -> dict[str, str]:
    """Map each of this node's service addresses to the systemd unit that adds it to `lo`.

    One-line and manual installs use the unit `vagus-address@`. Ansible uses `vagus-addresses`.
    """
    return {str(own): unit for own in config.addresses for unit in _address_units(own) if is_unit_in_use(unit)}


def is_address_unit_running(own: Address) -> bool:
    return any(os.path.lexists(f"{_RUNNING_UNIT_PREFIX}{unit}.service") for unit in _address_units(own))


def _address_units(own: Address) -> tuple[str, ...]:
    return f"vagus-address@{own}", "vagus-addresses"


def is_unit_in_use(unit: str) -> bool:
    """Return whether a systemd service is enabled or running. Checks symlinks, so it needs no privileges."""
    links = ("/etc/systemd/system/multi-user.target.wants/", _RUNNING_UNIT_PREFIX)
    return any(os.path.lexists(f"{link}{unit}.service") for link in links)


def command_output(*command: str, keep: Callable[[str], bool] = bool) -> list[str] | None:
    """Run a program and return the output lines that `keep` accepts.

    Return None if the program is missing, fails or times out. The output is read line by line, because the firewall
    rules of a k3s node take megabytes.
    """
    try:
        with subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            errors="replace",
        ) as child:
            timer = threading.Timer(_TIMEOUT_S, child.kill)
            timer.start()
            try:
                assert child.stdout is not None
                lines = [line.rstrip("\n") for line in child.stdout if keep(line)]
                child.wait()
            finally:
                timer.cancel()
    except OSError:
        return None
    return lines if child.returncode == 0 else None

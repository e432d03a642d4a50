"""An anonymous network namespace that exists only while it is held open, so tests leave nothing behind."""

from __future__ import annotations

import ctypes
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from vagus_lab.polling import until

_CLONE_NEWNET = 0x40000000
_IFA_F_NODAD, _RTF_LOCAL = 0x02, 0x80000000
libc = ctypes.CDLL(None, use_errno=True)


def check_errno(result: int, call_name: str) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), f"{call_name}: {os.strerror(ctypes.get_errno())} (these tests need root)")


class Netns:
    """A new network namespace with loopback up. Sockets opened under `inside()` stay in the namespace."""

    def __init__(self) -> None:
        original = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        try:
            check_errno(libc.unshare(_CLONE_NEWNET), "unshare")
            try:
                self._fd = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
            finally:
                check_errno(libc.setns(original, 0), "setns")
        finally:
            os.close(original)
        self.ip("link set lo up")

    @property
    def path(self) -> str:
        """Return the namespace's path for `nsenter --net=` and `ip link … netns`."""
        return f"/proc/{os.getpid()}/fd/{self._fd}"

    @contextmanager
    def inside(self) -> Iterator[None]:
        """Move the current thread into the namespace for the duration of the block. Other threads are unaffected."""
        original = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        try:
            check_errno(libc.setns(self._fd, 0), "setns")
            try:
                yield
            finally:
                check_errno(libc.setns(original, 0), "setns")
        finally:
            os.close(original)

    def run(self, *command: str) -> str:
        result = subprocess.run(
            ["nsenter", f"--net={self.path}", *command], capture_output=True, text=True, timeout=20, check=False
        )
        assert result.returncode == 0, f"{' '.join(command)}: {result.stderr or result.stdout}"
        if any("nodad" in argument for argument in command):
            self.wait_for_addresses()
        return result.stdout

    def wait_for_addresses(self) -> None:
        until(lambda: not self._unrouted_addresses(), self._unrouted_addresses)

    def _unrouted_addresses(self) -> set[str]:
        """Return the `nodad` addresses that cannot receive yet. The kernel adds their local routes a moment later."""
        with self.inside():
            addresses, routes = (
                [line.split() for line in Path("/proc/thread-self/net", name).read_text().splitlines()]
                for name in ("if_inet6", "ipv6_route")
            )
        local = {route[0] for route in routes if int(route[8], 16) & _RTF_LOCAL}
        return {address[0] for address in addresses if int(address[4], 16) & _IFA_F_NODAD} - local

    def ip(self, *lines: str) -> str:
        """Run `ip` in the namespace once per line, and return the combined output."""
        return "".join(self.run("ip", *line.split()) for line in lines)

    def sysctl(self, name: str, value: object) -> None:
        self.run("sysctl", "-qw", f"{name}={value}")

    def socket(self, family: int, kind: int = socket.SOCK_STREAM) -> socket.socket:
        with self.inside():
            return socket.socket(family, kind)

    def close(self) -> None:
        os.close(self._fd)

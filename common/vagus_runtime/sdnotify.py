"""Implements systemd's notification protocol; see sd_notify(3) and sd_watchdog_enabled(3).

docs/contributing/decisions/0002-dependencies.md explains why vagus does not use a library from PyPI for this.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping


class Notifier:
    """Reports the service's state to systemd.

    The methods never raise or block. They do nothing if the variable NOTIFY_SOCKET is not set.
    """

    def __init__(self, environ: Mapping[str, str]) -> None:
        address = environ.get("NOTIFY_SOCKET", "")
        # The address is either a path, or a name in the abstract socket namespace. systemd marks an abstract name with
        # a leading "@", but the kernel expects a leading NUL.
        self._address = "\0" + address[1:] if address.startswith("@") else address
        self.watchdog_interval_s = _watchdog_interval_s(environ)
        """Seconds between calls of `watchdog()`, which is half of systemd's timeout. None if the watchdog is off."""

    def ready(self) -> None:
        self._send("READY=1")

    def reloading(self, now: float) -> None:
        """Report that the settings are being reloaded, until `ready` is called. `now` is in monotonic seconds."""
        self._send(f"RELOADING=1\nMONOTONIC_USEC={int(now * 1_000_000)}")

    def status(self, text: str) -> None:
        """Show `text` as one line in `systemctl status`."""
        self._send("STATUS=" + " ".join(text.split()))

    def watchdog(self) -> None:
        self._send("WATCHDOG=1")

    def set_watchdog_timeout(self, timeout_s: float) -> None:
        """Replace the unit's WatchdogSec until the service is restarted."""
        self._send(f"WATCHDOG_USEC={int(timeout_s * 1_000_000)}")

    def extend_timeout(self, timeout_s: float) -> None:
        """Allow the current start or stop at least `timeout_s` more seconds."""
        self._send(f"EXTEND_TIMEOUT_USEC={int(timeout_s * 1_000_000)}")

    def stopping(self) -> None:
        self._send("STOPPING=1")

    def _send(self, message: str) -> None:
        if not self._address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
                sender.sendto(message.encode(errors="replace"), socket.MSG_DONTWAIT, self._address)
        except (OSError, ValueError):
            # The socket has no listener or its queue is full. A lost notification must never stop the service; systemd
            # decides what to do about missed watchdog messages.
            return


def _watchdog_interval_s(environ: Mapping[str, str]) -> float | None:
    microseconds = environ.get("WATCHDOG_USEC", "")
    if not (microseconds.isascii() and microseconds.isdigit() and 0 < len(microseconds) < 20) or int(microseconds) == 0:
        return None
    # Child processes inherit the watchdog variables, so check that they refer to this process.
    if environ.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
        return None
    return int(microseconds) / 2 / 1_000_000

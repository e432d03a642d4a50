"""A fake of the systemd notification socket, where a service reports its status."""

from __future__ import annotations

import contextlib
import signal
import socket
import subprocess
from pathlib import Path


class NotifySocket:
    """Receives a service's `sd_notify` messages.

    Start the service with the variables in `environ`. Waiting longer than `timeout_s` for a message raises
    `TimeoutError`.
    """

    def __init__(self, folder: Path, timeout_s: float) -> None:
        address = str(folder / "notify")
        self.environ = {"NOTIFY_SOCKET": address}
        self._timeout_s = timeout_s
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(address)
        self._socket.settimeout(timeout_s)

    def close(self) -> None:
        self._socket.close()

    def wait_for(self, text: str) -> str:
        """Read notifications until one contains `text`, and return that one."""
        while text not in (message := self._socket.recv(4096).decode()):
            pass
        return message

    def drain(self) -> str:
        """Return all unread notifications. The socket's queue is short, and new messages are lost once it is full."""
        messages = []
        self._socket.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            while message := self._socket.recv(4096):
                messages.append(message.decode())
        self._socket.settimeout(self._timeout_s)
        return "\n".join(messages)

    def reload(self, service: subprocess.Popen[bytes]) -> None:
        """Send SIGHUP and wait until the service reports that the reload is complete."""
        self.drain()
        service.send_signal(signal.SIGHUP)
        self.wait_for("RELOADING=1")
        self.wait_for("READY=1")

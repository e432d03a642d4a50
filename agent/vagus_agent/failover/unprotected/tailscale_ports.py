"""Finds the TCP ports that tailscaled serves itself, and checks for an SSH server besides Tailscale SSH.

tailscaled handles the packets for these ports before the kernel sees them, so the kernel has no socket for such a
connection. After a move, the packets arrive over the backup and reach the kernel. The kernel then resets the
connection.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from vagus_agent.failover.ports import usage
from vagus_agent.overlay.checks import TailscaleServices
from vagus_protocol.messages import MAX_UNPROTECTED_ITEMS, Unprotected, UnprotectedCode

SSH_PORT: Final = 22
_SSH_SETTINGS: Final = (
    "etc/ssh/sshd_config",
    "etc/ssh/sshd_config.d/*.conf",
    "etc/systemd/system/ssh.socket.d/*.conf",
    "etc/default/dropbear",
)
_PORT_SETTING: Final = re.compile(
    r"""^\s*(?:Port[\s=]+|ListenAddress[\s=]+\S+:|ListenStream=(?:\S+:)?|DROPBEAR_PORT=)["']?(\d{1,5})["']?\s*(?:#.*)?$""",
    re.IGNORECASE | re.MULTILINE,
)


def intercepted(services: TailscaleServices) -> frozenset[int]:
    """Return the TCP ports that tailscaled serves itself, including the SSH port if Tailscale SSH is on."""
    return services.served_ports | ({SSH_PORT} if services.ssh else set())


def findings(services: TailscaleServices, root: Path = Path("/")) -> Iterator[Unprotected]:
    """Yield the findings about Tailscale SSH and `tailscale serve`. This call blocks, and may raise OSError."""
    if services.ssh:
        has_other_login = not usage.public_ports().isdisjoint(_ssh_ports(root))
        yield Unprotected(code=UnprotectedCode.TAILSCALE_SSH if has_other_login else UnprotectedCode.TAILSCALE_SSH_ONLY)
    if ports := sorted(services.served_ports)[:MAX_UNPROTECTED_ITEMS]:
        yield Unprotected(code=UnprotectedCode.TAILSCALE_SERVE, ports=tuple(ports))
    if names := sorted(services.hosted)[:MAX_UNPROTECTED_ITEMS]:
        yield Unprotected(code=UnprotectedCode.TAILSCALE_SERVICE, networks=tuple(names))


def _ssh_ports(root: Path) -> set[int]:
    """Return the ports on which OpenSSH or Dropbear may listen."""
    ports = {SSH_PORT}
    for pattern in _SSH_SETTINGS:
        for file in root.glob(pattern):
            with suppress(OSError):
                ports.update(map(int, _PORT_SETTING.findall(file.read_text(errors="replace"))))
    return ports

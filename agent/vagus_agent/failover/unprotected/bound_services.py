"""Finds the servers that answer only on the primary path's interface. After a move, their traffic uses another one.

All calls block, and may raise OSError.
"""

from __future__ import annotations

import re
import socket
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatch
from ipaddress import IPv6Address
from pathlib import Path
from typing import Final

from vagus_agent.base.kernel import interfaces
from vagus_agent.base.kernel.connections import sockets
from vagus_agent.config import Config
from vagus_protocol.messages import MAX_UNPROTECTED_ITEMS, Unprotected, UnprotectedCode

# The state of a server's socket, from linux/tcp_states.h. A UDP socket that is not connected counts as closed.
_SERVER_STATES: Final = {socket.IPPROTO_TCP: 1 << 10, socket.IPPROTO_UDP: 1 << 7}
# From struct inet_diag_msg: the family, the local port and address, and the interface that the socket is bound to.
_MESSAGE: Final = struct.Struct("=B3x2s2x16s16xI")
# Pi-hole contains dnsmasq. Each program is listed with the settings files that it reads by default.
_DNSMASQ_SETTINGS: Final = {
    "dnsmasq": ("etc/dnsmasq.conf", "etc/dnsmasq.d/*"),
    "pihole-FTL": ("etc/pihole/dnsmasq.conf", "etc/dnsmasq.d/*"),
}
_INTERFACE_OPTION: Final = re.compile(r"^\s*(?:(?:--)?interface\s*=|-i\s)\s*([^\s#]+)", re.MULTILINE)


def findings(config: Config) -> Iterator[Unprotected]:
    primary, *standbys = dict.fromkeys(path.interface for path in config.paths)
    if not standbys:
        return
    if (link := interfaces.read_link(primary)) is not None and (ports := sorted(_ports_bound_to(link.ifindex))):
        yield Unprotected(code=UnprotectedCode.BOUND_SERVICE, ports=tuple(ports[:MAX_UNPROTECTED_ITEMS]))
    if dnsmasq_ignores(standbys, primary):
        yield Unprotected(code=UnprotectedCode.BOUND_DNSMASQ)


def _ports_bound_to(interface_index: int) -> set[int]:
    ports = set()
    for protocol, states in _SERVER_STATES.items():
        for message in sockets(protocol, states):
            family, port, address, index = _MESSAGE.unpack_from(message)
            # A link-local address always belongs to one interface, and no peer uses it.
            if index == interface_index and not (family == socket.AF_INET6 and IPv6Address(address).is_link_local):
                ports.add(int.from_bytes(port))
    return ports


def dnsmasq_ignores(standbys: Sequence[str], primary: str, root: Path = Path("/")) -> bool:
    """Return whether a running dnsmasq answers on `primary`, but not on one of `standbys`.

    dnsmasq listens on all interfaces and filters the queries by itself, so only its options show this.
    """
    for patterns in _dnsmasq_interfaces(root):
        served = [name for name in (primary, *standbys) if any(fnmatch(name, pattern) for pattern in patterns)]
        if primary in served and len(served) <= len(standbys):
            return True
    return False


def _dnsmasq_interfaces(root: Path) -> Iterator[list[str]]:
    """Yield the `interface` options of each running dnsmasq."""
    for name_file in root.glob("proc/[0-9]*/comm"):
        # The process may end at any moment.
        with suppress(OSError):
            if (settings := _DNSMASQ_SETTINGS.get(name_file.read_text(errors="replace").strip())) is None:
                continue
            text = name_file.with_name("cmdline").read_text(errors="replace").replace("\0", "\n")
            for file in (file for pattern in settings for file in root.glob(pattern)):
                with suppress(OSError):
                    text += "\n" + file.read_text(errors="replace")
            yield [name for option in _INTERFACE_OPTION.findall(text) for name in option.split(",")]

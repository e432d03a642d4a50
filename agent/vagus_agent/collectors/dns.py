"""Checks that programs on this node can look up public names.

Every agent runs this, and dnspython would add 5 MB. So this module reads the header of one fixed query's reply itself.
"""

from __future__ import annotations

import os
import socket
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import periods
from vagus_agent.base.schedule.timer import JobTimer
from vagus_protocol.messages import Report
from vagus_runtime import threads
from vagus_runtime.system_files import name_servers

# The name is reserved, and is never contacted. Its final dot keeps the resolver from trying the search domains.
_NAME: Final = "example.com."
# A query for the name's IPv4 address, without the two bytes of its ID; see RFC 1035, section 4.1.
_QUERY: Final = struct.pack("!5H", 0x0100, 1, 0, 0, 0) + b"\x07example\x03com\x00" + struct.pack("!2H", 1, 1)
# The flags that mark a response and a truncated one, and hold the response code; and their values in a whole reply.
_FLAGS, _NO_ERROR, _NO_SUCH_NAME = 0x820F, 0x8000, 0x8003
# Like the C library, ask at most three servers, and wait this many seconds for each.
_MAX_SERVERS: Final = 3
_TIMEOUT_S: Final = 5.0


class DnsProbe(Component):
    """`works` is None until a lookup has ended, and on a node whose DNS has never worked, such as an offline one."""

    def __init__(self, state_dir: str, resolv_conf: str = "/etc/resolv.conf", port: int = 53) -> None:
        self._resolv_conf = Path(resolv_conf)
        self._port = port
        self._has_worked = Path(state_dir, "dns-has-worked")
        self.timer = JobTimer()
        self.works: bool | None = None

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, dns=self.works)

    def set_frugal(self, *, frugal: bool) -> None:
        self.timer.limit(periods.FRUGAL_DNS_LOOKUP if frugal else periods.UNLIMITED)

    async def run(self) -> None:
        while True:
            self.timer.clear()
            self.works = await threads.run("dns", self.look_up)
            await self.timer.wait(periods.DNS_LOOKUP, active=self.works is False)

    def look_up(self) -> bool | None:
        """Return the new value of `works`. This call blocks, for up to a minute if no name server answers."""
        answered = self.gets_answer()
        if self.works is None:
            with suppress(OSError):
                if self._has_worked.exists():
                    return answered
                if answered:
                    self._has_worked.touch()
            return answered or None
        return answered

    def has_worked(self) -> bool:
        """Return whether an agent has ever looked up a name on this node."""
        return os.path.exists(self._has_worked)

    def gets_answer(self) -> bool:
        try:
            socket.getaddrinfo(_NAME.encode(), None, socket.AF_INET)
        except OSError as error:
            # A server that filters the name has answered too. But systemd-resolved and other NSS modules also report a
            # server's failure as an unknown name, so ask the servers which it is.
            is_unknown = error.errno in (socket.EAI_NONAME, socket.EAI_NODATA)
            return is_unknown and any(_filters_name(server, self._port) for server in self._name_servers())
        return True

    def _name_servers(self) -> list[str]:
        return name_servers(self._resolv_conf)[:_MAX_SERVERS] or ["127.0.0.1"]


def _filters_name(server: str, port: int) -> bool:
    """Return whether the server replies that the name has no address."""
    query_id = os.urandom(2)
    try:
        family, kind, _, _, address = socket.getaddrinfo(
            server.encode(), port, type=socket.SOCK_DGRAM, flags=socket.AI_NUMERICHOST
        )[0]
        with socket.socket(family, kind) as connection:
            connection.settimeout(_TIMEOUT_S)
            connection.connect(address)
            connection.send(query_id + _QUERY)
            reply_id, flags, _, answers = struct.unpack_from("!2s3H", reply := connection.recv(512))
    except (OSError, struct.error):
        return False
    is_reply = reply_id == query_id and reply[12:].lower().startswith(_QUERY[10:])
    return is_reply and (flags & _FLAGS == _NO_SUCH_NAME or (flags & _FLAGS == _NO_ERROR and not answers))

"""Checks that programs on this node can look up public names."""

from __future__ import annotations

import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from vagus_agent.schedule import periods
from vagus_agent.schedule.timer import JobTimer
from vagus_runtime import threads

# The name is reserved, and is never contacted. Its final dot keeps the resolver from trying the search domains.
_NAME: Final = "example.com."


class DnsProbe:
    """`works` is None until a lookup has ended, and on a node whose DNS has never worked, such as an offline one."""

    def __init__(self, state_dir: str) -> None:
        self._has_worked = Path(state_dir, "dns-has-worked")
        self.timer = JobTimer()
        self.works: bool | None = None

    async def run(self) -> None:
        while True:
            self.timer.clear()
            self.works = await threads.run("dns", self.look_up)
            await self.timer.wait(periods.DNS_LOOKUP, active=self.works is False)

    def look_up(self) -> bool | None:
        """Return the new value of `works`. This call blocks, for up to a minute if no name server answers."""
        answered = _gets_answer()
        if self.works is None:
            with suppress(OSError):
                if self._has_worked.exists():
                    return answered
                if answered:
                    self._has_worked.touch()
            return answered or None
        return answered


def _gets_answer() -> bool:
    try:
        socket.getaddrinfo(_NAME.encode(), None, socket.AF_INET)
    except OSError as error:
        # A server that filters the name has answered too.
        return error.errno in (socket.EAI_NONAME, socket.EAI_NODATA)
    return True

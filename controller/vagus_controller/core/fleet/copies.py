"""Tracks the packet copies that one node reports."""

from __future__ import annotations

from typing import NamedTuple

from vagus_protocol.messages import Copies, PeerCopies, Report


class Rescue(NamedTuple):
    """Packets of a pair that arrived only as copies. `at` is the monotonic time of the report that counted them."""

    pair: tuple[str, str]
    packets: int
    at: float


class CopyCounters:
    """The latest `Copies` message of one node, and the growth of its counters.

    `peers` keeps a peer's last entry while the node's copies are turned off. The agent may continue from these counts
    when they are turned on again.
    """

    __slots__ = ("_session", "latest", "peers")

    def __init__(self) -> None:
        self.latest: Copies | None = None
        self.peers: dict[str, PeerCopies] = {}
        self._session: str | None = None

    def observe(self, report: Report, now: float) -> list[Rescue]:
        """Store the report's counters, and return the packets that were rescued since the previous report.

        The first report from each run of the agent returns nothing, because the age of its counts is unknown.
        """
        is_first = report.session != self._session
        if not is_first and report.copies == self.latest:
            return []
        self._session, self.latest = report.session, report.copies
        entries = {entry.peer: entry for entry in report.copies.peers} if report.copies is not None else {}
        previous = self.peers
        if entries or is_first:
            self.peers = entries
        if is_first:
            return []
        rescues = []
        for peer, entry in entries.items():
            before = previous[peer].rescued if peer in previous else 0
            # A counter that has decreased was reset.
            if packets := entry.rescued - before if entry.rescued >= before else entry.rescued:
                rescues.append(Rescue((min(report.node, peer), max(report.node, peer)), packets, now))
        return rescues

"""Combines the reports of several nodes, for faults that one node's report cannot show or place."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Final

from vagus_faults.check_results import CheckResults, Holders
from vagus_faults.clocks import FleetClock
from vagus_faults.cluster_faults import ClusterFaults
from vagus_faults.key_expiries import KeyExpiries
from vagus_protocol.messages import Report, Stalls

# Network stalls are reported only if there are at least this many per minute. Fewer can happen by chance.
_MIN_STALLS: Final = 4


class FleetFindings:
    def __init__(self, is_reporting: Callable[[str, float], bool], holders: Holders) -> None:
        self.clock = FleetClock()
        self.cluster_faults = ClusterFaults(is_reporting)
        self.checks = CheckResults(is_reporting, holders)
        self.holders = holders
        self._is_reporting = is_reporting
        self.key_expiries = KeyExpiries(is_reporting)
        # For each server that the fleet shares, the nodes that cannot reach it, in the order in which they lost it.
        # The values are the seconds for which each node has been listed in the fault of another.
        self._cut_off: defaultdict[str, dict[str, float]] = defaultdict(dict)
        self._on_wifi: set[str] = set()
        # Network stalls by reporting node and then by peer.
        self._stalls: dict[str, dict[str, Stalls]] = {}

    def observe(self, report: Report) -> None:
        node = report.node
        if report.system is not None and report.system.wifi:
            self._on_wifi.add(node)
        else:
            self._on_wifi.discard(node)
        if stalls := {entry.peer: entry for entry in report.stalls if entry.count >= _MIN_STALLS}:
            self._stalls[node] = stalls
        else:
            self._stalls.pop(node, None)

    def on_agent_stopped(self, node: str) -> None:
        self._stalls.pop(node, None)

    def sharing(
        self, server: str, node: str, now: float, step_s: float, *, is_lost: bool, is_open: bool
    ) -> tuple[str, ...]:
        """Record whether `node` has lost a server that the fleet shares. Return all such nodes if it was the first.

        The first node gets the fault, so that one failed server causes one incident. `is_open` is true if `node`
        already has that fault.
        """
        affected = self._cut_off[server]
        if not is_lost:
            affected.pop(node, None)
            return ()
        if is_open and node not in affected:
            affected = self._cut_off[server] = {node: 0.0, **affected}
        affected.setdefault(node, 0.0)
        reporting = (name for name in affected if self._is_reporting(name, now))
        if next(reporting) == node:
            return node, *reporting
        affected[node] += step_s
        return ()

    def waited_s(self, server: str, node: str) -> float:
        """Return for how many seconds `node` has lacked the server while the fault belonged to another node."""
        return self._cut_off[server].get(node, 0.0)

    def stalls_caused_by(self, node: str) -> dict[str, Stalls]:
        """Return the network stalls that are blamed on `node`, by peer.

        Both nodes of a pair see the same stalls. If only one of them is on Wi-Fi, that node is blamed. Otherwise the
        node that has stalls with more peers is blamed.
        """
        stalls = self._stalls_by_peer(node)
        return {peer: each for peer, each in stalls.items() if (self._rank(node), node) > (self._rank(peer), peer)}

    def _stalls_by_peer(self, node: str) -> dict[str, Stalls]:
        of_peers = {peer: reported[node] for peer, reported in self._stalls.items() if node in reported}
        return of_peers | self._stalls.get(node, {})

    def _rank(self, node: str) -> tuple[bool, int]:
        return node in self._on_wifi, len(self._stalls_by_peer(node))

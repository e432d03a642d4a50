"""Compares what a node reaches with what its twin reaches, which has Tailscale but no vagus."""

from __future__ import annotations

import re
import time
from bisect import bisect
from collections import Counter

from vagus_lab.fleet import until
from vagus_lab.tailscale import flows, knocks

# Seconds for which the node may miss a target that the twin reaches. The slowest case is a return from a backup that
# drops the target's traffic:
#   5 s  Tailscale repeats a lost handshake, so the node's tailscaled may reconnect that much later than the twin's.
#   4 s  A link that is down gets its next probe.
#   1 s  Four more replies bring the link up.
#   6 s  The agent leaves the move to the controller.
#   2 s  The agent reviews its paths with the next report.
#   2 s  A connection attempt ends, and the next one starts.
BOUND_S = 20.0


class TwinComparison:
    def __init__(self, node, twin, targets):
        """`targets` maps each name or address to the address that must answer."""
        self._targets = targets
        self._logs = [host.python(knocks.__file__, flows.PORT, *targets, name="knocks").log for host in (node, twin)]
        self.until_both_reach_everything()
        self._start = _now()

    def until_both_reach_everything(self):
        since = _now()

        def missing():
            return [
                (log.parent.name, target)
                for log in self._logs
                for target, times in self._successes(log, since).items()
                if not times
            ]

        until(lambda: not missing(), lambda: f"no new connection: {missing()}", every_s=0.5)

    def assert_no_worse(self):
        """Fail if the twin reached a target for more than `BOUND_S` between two of the node's connections to it."""
        node, twin = (self._successes(log, self._start) for log in self._logs)
        missed_s = {}
        for target in self._targets:
            by_gap = Counter(bisect(node[target], at) for at in set(twin[target]).difference(node[target]))
            missed_s[target] = max(by_gap.values(), default=0) * knocks.INTERVAL_S
        print("seconds for which only the twin connected:", missed_s)
        assert max(missed_s.values()) <= BOUND_S, missed_s

    def _successes(self, log, since):
        found = {target: set() for target in self._targets}
        for target, address, at in re.findall(r"(?m)^(\S+) (\S+) (\d+)\n", log.read_text()):
            if address == self._targets[target] and int(at) > since:
                found[target].add(int(at))
        return {target: sorted(times) for target, times in found.items()}


def _now():
    return int(time.monotonic() / knocks.INTERVAL_S)

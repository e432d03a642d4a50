"""Finds etcd members that run as a separate cluster under the same cluster ID.

`etcd --force-new-cluster` and `k3s server --cluster-reset` keep the cluster ID, and drop all other members from the
member list. If those members keep running, there are two clusters.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from vagus_protocol.messages import Etcd

# Member lists may disagree for this many seconds, as they do between two polls after a member was added or removed.
_DISAGREEMENT_S: Final = 30.0


class SecessionWatch:
    def __init__(self) -> None:
        self._since: float | None = None

    @property
    def has_disagreement(self) -> bool:
        return self._since is not None

    def check(self, reports: Mapping[str, Etcd], now: float) -> set[str]:
        """Return the nodes of the smaller cluster if there are two. `reports` holds each node's current report."""
        running = {node: etcd for node, etcd in reports.items() if etcd.answering and etcd.member_id}
        for etcd in running.values():
            listed = {member.id for member in etcd.members}
            outside = {node for node, other in running.items() if other.member_id not in listed}
            if etcd.read_s is not None and listed and outside:
                self._since = now if self._since is None else self._since
                smaller: set[str] = min(outside, running.keys() - outside, key=len)
                return smaller if now - self._since >= _DISAGREEMENT_S else set()
        self._since = None
        return set()

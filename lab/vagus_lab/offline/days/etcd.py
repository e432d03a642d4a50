"""A model of etcd that knows only its leader and its term. Elections take no time."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from vagus_protocol.messages import Etcd, EtcdMember


class ModelledEtcd:
    def __init__(self, members: Sequence[str]) -> None:
        self._members = {name: EtcdMember(id=f"{name}-id", name=name) for name in members}
        self._working: Collection[str] = members
        self._leader, self._term = next(iter(members), ""), 1
        self._lost_at = 0.0

    def embed_in_k3s(self) -> None:
        """Name the members as k3s does."""
        self._members = {name: EtcdMember(id=each.id, name=f"{name}-3f2a91bc") for name, each in self._members.items()}

    def set_working(self, nodes: Collection[str], now: float) -> None:
        """Set the nodes whose member runs and has a network."""
        self._working = [name for name in self._members if name in nodes]
        if 2 * len(self._working) <= len(self._members):
            self._leader, self._lost_at = "", now if self._leader else self._lost_at
        elif self._leader not in self._working:
            self.elect()

    def elect(self) -> None:
        if 2 * len(self._working) > len(self._members):
            self._term += 1
            candidates = [name for name in self._working if name != self._leader]
            self._leader = candidates[self._term % len(candidates)]

    def status(self, node: str, now: float) -> Etcd | None:
        if node not in self._members:
            return None
        if node not in self._working:
            return Etcd(answering=False, reason="connection refused", absence="gone", fault="refused")
        return Etcd(
            answering=True,
            member_id=self._members[node].id,
            leader_id=self._members[self._leader].id if self._leader else "",
            term=self._term,
            members=tuple(self._members.values()),
            read_s=0.002 if self._leader else None,
            read_error="" if self._leader else "etcdserver: no leader",
            reads_failing_s=None if self._leader else now - self._lost_at,
        )

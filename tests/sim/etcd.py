"""Simulates etcd's leader election over the simulated routes and wires. It has no log and no data.

Two members are connected if packets pass both ways, over each kernel's current route and in time for etcd's timers. A
leader that reaches no majority for an election timeout steps down, and a member that reaches a majority is elected. The
model advances only when queried, which agents do every two seconds.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from sim.network import SimNetwork
from sim.scheduler import Scheduler
from vagus_protocol.messages import Etcd, EtcdMember

_ELECTION_S: Final = 1.0
# Limits on round-trip loss and round-trip time. Beyond them, a leader's heartbeats arrive too late.
_MAX_LOSS: Final = 0.2
_MAX_RTT_S: Final = 0.4


class SimEtcd:
    """A simulated etcd cluster. Empty `members` means that the fleet has no etcd.

    `route(a, b)` returns the path over which a's kernel routes to b, or "" if there is none.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        network: SimNetwork,
        members: tuple[str, ...],
        route: Callable[[str, str], str],
        rng: random.Random,
    ) -> None:
        self.members = members
        self.stopped: set[str] = set()
        self.leader = ""
        self._term = 0
        self._unconfirmed_since: float | None = None
        # The time at which the cluster lost its leader, or None while it has one.
        self.lost_since: float | None = None
        # Maps each member whose reads fail to the time of the first failure.
        self._failing_since: dict[str, float] = {}
        self._scheduler, self._network, self._route, self._rng = scheduler, network, route, rng
        self._member_list = tuple(EtcdMember(id=f"{name}-id", name=name) for name in members)

    def facts(self, node: str) -> Etcd | None:
        """Return the status of the node's etcd member, or None if the node has no member."""
        if node not in self.members:
            return None
        self._advance()
        now = self._scheduler.now
        failing_since = self._failing_since.pop(node, now)
        if node in self.stopped:
            return Etcd(answering=False, reason="connection refused", absence="gone", fault="refused")
        if self.leader and (node == self.leader or self._connected(node, self.leader)):
            return Etcd(
                answering=True,
                member_id=f"{node}-id",
                leader_id=f"{self.leader}-id",
                term=self._term,
                members=self._member_list,
                read_s=0.002,
            )
        self._failing_since[node] = failing_since
        return Etcd(
            answering=True,
            member_id=f"{node}-id",
            term=self._term,
            members=self._member_list,
            read_error="no answer from 127.0.0.1:2379 in 2 s",
            reads_failing_s=now - failing_since,
        )

    @property
    def has_quorum(self) -> bool:
        return bool(self.leader) and self._has_majority(self.leader)

    @property
    def churned(self) -> bool:
        """Whether the leader has changed often enough to justify a warning about frequent elections."""
        return self._term > 3

    def _advance(self) -> None:
        now = self._scheduler.now
        if self.leader and self._has_majority(self.leader):
            self._unconfirmed_since = None
            return
        if self._unconfirmed_since is None:
            self._unconfirmed_since = now
        if now - self._unconfirmed_since < _ELECTION_S:
            return
        candidates = [name for name in self.members if self._has_majority(name)]
        self.leader = self._rng.choice(candidates) if candidates else ""
        if candidates:
            self._term += 1
            self._unconfirmed_since = self.lost_since = None
        elif self.lost_since is None:
            self.lost_since = now

    def _has_majority(self, name: str) -> bool:
        """Return whether the member reaches a majority, counting itself."""
        if name in self.stopped:
            return False
        reachable = sum(other == name or self._connected(name, other) for other in self.members)
        return reachable > len(self.members) // 2

    def _connected(self, a: str, b: str) -> bool:
        if a in self.stopped or b in self.stopped:
            return False
        out_path, back_path = self._route(a, b), self._route(b, a)
        network = self._network
        if not (out_path and back_path and network.carries(a, b, out_path) and network.carries(b, a, back_path)):
            return False
        out_wire, back_wire = network.wires[a, b, out_path], network.wires[b, a, back_path]
        return (1 - out_wire.loss) * (
            1 - back_wire.loss
        ) >= 1 - _MAX_LOSS and out_wire.delay + back_wire.delay <= _MAX_RTT_S

"""Test helpers: three etcd members and a controller that sends notifications, in virtual time."""

from __future__ import annotations

from typing import Any

from sim.engine.engine_harness import NODES
from sim.engine.incidents.paging_harness import PagingHarness
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Etcd, EtcdMember

STOPPED = Etcd(answering=False, absence="gone", fault="refused", reason="127.0.0.1:2379 refused the connection")
TIMED_OUT: dict[str, Any] = {"read_s": None, "read_error": "no answer from 127.0.0.1:2379 in 2 s"}
NO_LEADER = TIMED_OUT | {"leader_id": ""}
K3S: dict[str, Any] = {"heartbeat_s": 0.5, "election_s": 5.0}
# Member names as k3s makes them, with a random suffix. Agents of release 0.3 do not report etcd's timers under k3s, so
# the controller recognises k3s by these names.
K3S_NAMES: dict[str, Any] = {"members": tuple(EtcdMember(id=f"id-{name}", name=f"{name}-3f2a91bc") for name in NODES)}


class EtcdHarness(PagingHarness):
    """Three etcd members that start healthy. The fields in `defaults` are part of every member's report."""

    def __init__(self, defaults: dict[str, Any]) -> None:
        super().__init__()
        self.defaults = defaults
        self.set("abc")
        self.run(6)

    def set(self, nodes: str, **changes: Any) -> None:
        for node in nodes:
            self.add_report_fields(node, etcd=build.member(node, *set(NODES) - {node}, **self.defaults | changes))

    def add_report_fields(self, node: str, **fields: Any) -> None:
        """Add these fields to the node's reports from now on."""
        self.extra.setdefault(node, {}).update(fields)

    def stop_etcd(self, nodes: str) -> None:
        for node in nodes:
            self.add_report_fields(node, etcd=STOPPED)

    def seconds_until_lost(self, max_s: float) -> float | None:
        start = self.now
        while self.now - start < max_s:
            self.run(0.5)
            if self.engine.quorum_verdict.state == "lost":
                return self.now - start
        return None

"""Test helper: a fleet whose agents stop and restart with other versions, as seen through the API."""

from __future__ import annotations

from typing import Any

import msgspec

from sim.engine.engine_harness import NODES, ControllerHarness
from vagus_controller.models.records import CauseView, IncidentBrief, Severity
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build

OLD, NEW = "0.1.0", "0.2.0"


class RolloutHarness(ControllerHarness):
    """Three nodes on version 0.1.0 under a real controller core.

    `start_counts` counts each agent's starts, and `stopped` holds the agents that are not running.
    """

    def __init__(self, **failover: Any) -> None:
        self.start_counts = dict.fromkeys(NODES, 1)
        self.versions = dict.fromkeys(NODES, OLD)
        self.stopped: set[str] = set()
        self.incidents: list[IncidentBrief] = []
        super().__init__(**failover)

    def receive(self, node: str, leaf: Any, message: Any) -> None:
        changes: dict[str, Any] = {"session": f"{node}-s{self.start_counts[node]}"}
        if leaf == "presence" and message.online:
            changes["version"] = self.versions[node]
        super().receive(node, leaf, msgspec.structs.replace(message, **changes))

    def report(self, *nodes: str) -> None:
        running = [node for node in nodes or NODES if node not in self.stopped]
        if running:
            super().report(*running)

    def answer(self, *nodes: str) -> None:
        super().answer(*(node for node in nodes or NODES if node not in self.stopped))

    def stop(self, node: str) -> None:
        self.stopped.add(node)
        self.receive(node, "presence", build.goodbye(node))

    def start(self, saved: bytes = b"", session: str = "s1", node: str = "", version: str = NEW) -> None:
        if not node:
            super().start(saved, session)
            return
        self.stopped.discard(node)
        self.start_counts[node] += 1
        self.versions[node] = version
        self.receive(node, "presence", build.presence(node, *(peer for peer in NODES if peer != node)))

    def upgrade(self, *nodes: str, version: str = NEW, seconds: float = 3.0) -> None:
        for node in nodes:
            self.stop(node)
        self.run(1)
        for node in nodes:
            self.start(node=node, version=version)
        self.run(seconds)

    def open_incident(self, number: int, title: str) -> None:
        cause = CauseView(kind="liveness", scope="node", target="c", path="")
        brief = IncidentBrief(
            id=number,
            title=title,
            severity=Severity.CRITICAL,
            at=0.0,
            age_s=9.0,
            cause=cause,
            did="",
            troubles=1,
            acknowledged_by="",
        )
        self.incidents.append(brief)

    @property
    def api_snapshot(self) -> dict[str, Any]:
        """The fleet, plans and drills as the API would return them, after a JSON round trip."""
        snapshot = EngineSnapshot(self.engine, self.now).full_view()
        view = msgspec.structs.replace(snapshot, incidents=tuple(self.incidents), version=OLD)
        responses = {
            "fleet": view,
            "plans": self.engine.plans.views(self.now),
            "drills": self.engine.drills.views(self.now),
        }
        decoded: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(responses))
        return decoded

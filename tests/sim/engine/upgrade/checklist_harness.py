"""A real controller core with its checklist, whose nodes report the releases and steps that a test gives them."""

from __future__ import annotations

from typing import Any

from sim.engine.engine_harness import NODES, ControllerHarness
from vagus_controller.upgrade.checklist import Checklist
from vagus_lab.offline import messages as build

OLD, NEW = "0.9.0", "0.10.0"
UNDECIDED: dict[str, Any] = {"steps": ("watch-containers",)}


class ChecklistHarness:
    """Starts as a fleet whose controller was just upgraded from `OLD`, while its nodes still run that release."""

    def __init__(self) -> None:
        self.controller = ControllerHarness()
        self.saved: bytes | None = None
        self.start(NEW)
        for node in NODES:
            self.run_node(node, OLD)

    def start(self, version: str, *, first_start: bool = False) -> None:
        self.controller.engine.version = version
        self.checklist = Checklist(self.controller.engine, self._save, is_settled=lambda: True, joined_by_line=tuple)
        self.checklist.restore(self.saved, first_start=first_start)

    def _save(self, state: bytes) -> None:
        self.saved = state

    def run_node(self, node: str, version: str, **report: Any) -> None:
        self.controller.seq += 1
        self.controller.receive(node, "presence", build.presence(node, version=version))
        self.controller.receive(node, "report", build.report(node, self.controller.seq, **report))

    def steps(self) -> dict[str, tuple[str, ...]]:
        return {step.code: step.nodes for step in self.checklist.view().steps}

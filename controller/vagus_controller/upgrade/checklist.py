"""Shows the steps that are left after an upgrade, and remembers which of them the owner has dismissed."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.state import ControllerState
from vagus_controller.models.records import Refused
from vagus_controller.models.upgrades import UpgradeStepsView
from vagus_controller.upgrade.steps import StepFleet, StepNode, remaining_steps
from vagus_controller.upgrade.steps_text import describe
from vagus_protocol.json_text import from_json
from vagus_protocol.upgrade_steps import UpgradeStepCode

ALL_STEPS: Final = "all"


class _SavedChecklist(msgspec.Struct, frozen=True):
    first_version: str = ""
    # Maps each dismissed step to the controller's release at that time. The next upgrade shows the step again.
    dismissed: dict[str, str] = {}


class Checklist:
    """`save` receives each change to store. `is_settled()` is true once the broker has sent its retained messages."""

    def __init__(
        self,
        engine: ControllerState,
        save: Callable[[bytes], None],
        *,
        is_settled: Callable[[], bool],
        joined_by_line: Callable[[], Collection[str]],
    ) -> None:
        self._engine = engine
        self._save = save
        self._is_settled = is_settled
        self._joined_by_line = joined_by_line
        self._saved = _SavedChecklist(engine.version)

    def restore(self, saved: bytes | None, *, first_start: bool) -> None:
        """Continue from the `saved` state. A controller that has run before without one comes from an older release."""
        try:
            self._saved = from_json(saved or b"{}", _SavedChecklist)
        except msgspec.MsgspecError:
            self._saved = _SavedChecklist()
        if saved is None and first_start:
            self._set(_SavedChecklist(self._engine.version))

    def view(self) -> UpgradeStepsView:
        engine, version = self._engine, self._engine.version
        states = list(engine.fleet.nodes.values())
        # A new fleet has no steps that depend on reports, so do not decode them.
        is_upgraded = self._saved.first_version != version
        fleet = StepFleet(
            version,
            self._saved.first_version,
            [_step_node(state, with_report=is_upgraded) for state in states],
            offers_release=engine.config.join is not None,
        )
        joined = set(self._joined_by_line())
        steps = (step for step in remaining_steps(fleet) if self._saved.dismissed.get(step.code) != version)
        unchecked = [state for state in states if is_upgraded and not _has_checked(state, version)]
        is_waiting = any(state.presence is not None and state.presence.online for state in unchecked)
        return UpgradeStepsView(
            steps=tuple(describe(step, version, joined) for step in steps),
            unchecked=tuple(sorted(state.name for state in unchecked)),
            is_complete=self._is_settled() and not is_waiting,
        )

    def dismiss(self, code: str) -> None:
        """Hide a step until the next upgrade. `ALL_STEPS` hides those that are shown now. Raises `Refused`."""
        known = [each.value for each in UpgradeStepCode]
        if code not in (*known, ALL_STEPS):
            raise Refused(f"there is no step {code[:40]!r}; expected {ALL_STEPS} or one of {', '.join(known)}")
        codes = [step.code for step in self.view().steps] if code == ALL_STEPS else [code]
        self._set(replace(self._saved, dismissed=self._saved.dismissed | dict.fromkeys(codes, self._engine.version)))

    def _set(self, saved: _SavedChecklist) -> None:
        self._saved = saved
        self._save(msgspec.json.encode(saved, order="deterministic"))


def _step_node(state: NodeState, *, with_report: bool) -> StepNode:
    if state.presence is None:
        return StepNode(state.name, "")
    report = state.report if with_report else None
    return StepNode(state.name, state.presence.version, report)


def _has_checked(state: NodeState, version: str) -> bool:
    """Return whether the node's steps are known. An agent that has just started has not finished its own checks."""
    presence = state.presence
    if presence is None or not presence.version or (report := state.report) is None:
        return False
    is_running_checks = presence.version == version and not presence.monitor_only and report.unprotected is None
    return report.session == presence.session and not is_running_checks

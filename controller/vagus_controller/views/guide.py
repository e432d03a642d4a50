"""Tracks a new fleet's progress through its first steps, which the web page and `vagusctl status` show as a guide.

A step stays done once it was done, so the guide does not return when a channel fails or is removed later.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.core.fleet import monitoring
from vagus_controller.core.state import ControllerState
from vagus_controller.models.guide import GuideStep, GuideView, StepCode
from vagus_controller.models.views import ChannelView, HeartbeatView
from vagus_controller.views.guide_text import STEPS
from vagus_protocol.tolerance import from_later_json

_MIN_NODES: Final = 2
# A fleet that only monitors gets these steps when its failover is turned on.
_FAILOVER_STEPS: Final = ("drill", "survival")


class _GuideProgress(msgspec.Struct, frozen=True):
    done: frozenset[str] = frozenset()
    closed: bool = False


class Guide:
    """The guide's progress. It is closed until `restore` is called. `save` receives each change to store."""

    def __init__(self, save: Callable[[bytes], None] = lambda _state: None) -> None:
        self._save = save
        self._progress = _GuideProgress(closed=True)
        self._leads = False
        self._has_nodes = False
        self._steps: tuple[GuideStep, ...] = STEPS

    def restore(self, saved: bytes | None, *, first_start: bool) -> None:
        """Continue from the `saved` progress. Without one, open the guide only on the controller's first start."""
        if saved is None:
            self._set(_GuideProgress(closed=not first_start))
            return
        try:
            self._progress = from_later_json(saved, _GuideProgress)
        except msgspec.MsgspecError:
            self.close()

    def observe(self, engine: ControllerState, channels: Iterable[ChannelView], heartbeat: HeartbeatView) -> None:
        """Mark the steps that the fleet's current state shows to be done."""
        if self._progress.closed:
            return
        self._leads = engine.leadership.leads
        skipped = _FAILOVER_STEPS if monitoring.covers_every_pair(engine.fleet) else ()
        self._steps = tuple(step for step in STEPS if step.code not in skipped)
        self._has_nodes = sum(node.report_at is not None for node in engine.fleet.nodes.values()) >= _MIN_NODES
        if self._has_nodes:
            self._complete("nodes")
        if any(channel.sent for channel in channels):
            self._complete("channel")
        if heartbeat.state == "works":
            self._complete("heartbeat")
        if any(drill.ok for drill in engine.drills.last.values()):
            self._complete("drill")

    def on_survival_read(self) -> None:
        """Record that a user has read the forecast. A forecast for a single node says nothing, and does not count."""
        if self._has_nodes:
            self._complete("survival")

    def close(self) -> None:
        self._set(replace(self._progress, closed=True))

    def view(self) -> GuideView:
        steps = tuple(replace(step, done=step.code in self._progress.done) for step in self._steps)
        active = self._leads and not self._progress.closed and not all(step.done for step in steps)
        return GuideView(active=active, steps=steps, next=next((s for s in steps if active and not s.done), None))

    def _complete(self, code: StepCode) -> None:
        done = self._progress.done | {code}
        self._set(_GuideProgress(done, self._progress.closed or all(step.code in done for step in STEPS)))

    def _set(self, progress: _GuideProgress) -> None:
        if progress != self._progress:
            self._progress = progress
            self._save(msgspec.json.encode(progress, order="deterministic"))

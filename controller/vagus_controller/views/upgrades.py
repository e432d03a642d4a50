"""What the API shows of upgrades."""

from __future__ import annotations

from typing import Literal

from vagus_controller.records import View
from vagus_protocol.upgrades import State


class FollowerView(View, frozen=True, kw_only=True):
    """A node that takes orders, by its own last report."""

    name: str
    state: State


class RolloutView(View, frozen=True, kw_only=True):
    """`lines`: the last ones that `vagusctl upgrade` printed."""

    state: Literal["running", "done", "failed"]
    lines: tuple[str, ...]


class UpgradesView(View, frozen=True, kw_only=True):
    """`version`: of the release that the controller offers; empty when there is none. `nodes`: those that allow remote
    upgrades, and have asked for orders within the last minute. `complete_in_s`: after a start of the controller, some
    may be missing for so long. `rollout`: the last one that this controller ran since its start."""

    version: str
    nodes: tuple[FollowerView, ...]
    complete_in_s: float = 0.0
    rollout: RolloutView | None = None

"""What the API shows of upgrades."""

from __future__ import annotations

from vagus_controller.records import View
from vagus_protocol.upgrades import State


class FollowerView(View, frozen=True, kw_only=True):
    """A node that takes orders, by its own last report."""

    name: str
    state: State


class UpgradesView(View, frozen=True, kw_only=True):
    """`version`: of the release that the controller offers; empty when there is none. `nodes`: those that allow remote
    upgrades, and have asked for orders within the last minute. `complete_in_s`: after a start of the controller, some
    may be missing for so long."""

    version: str
    nodes: tuple[FollowerView, ...]
    complete_in_s: float = 0.0

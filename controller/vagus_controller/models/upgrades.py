"""The API's response types for upgrades."""

from __future__ import annotations

from typing import Literal

from vagus_controller.models.records import View
from vagus_protocol.upgrades import State


class FollowerView(View, frozen=True, kw_only=True):
    """A node that allows remote upgrades, with the upgrade state that it last reported."""

    name: str
    state: State


class RolloutView(View, frozen=True, kw_only=True):
    """The progress of an upgrade rollout. `lines` holds the latest output of `vagusctl upgrade`."""

    state: Literal["running", "done", "failed"]
    lines: tuple[str, ...]


class UpgradesView(View, frozen=True, kw_only=True):
    """The release that the controller offers for upgrades, and the nodes that can be upgraded.

    `version` is the offered release, or "" if there is none. `nodes` lists the nodes that allow remote upgrades and
    have polled the controller within the last minute. Just after the controller starts, some nodes have not polled yet.
    `complete_in_s` is the number of seconds until the list is complete. `rollout` is the latest rollout since this
    controller started.
    """

    version: str
    nodes: tuple[FollowerView, ...]
    complete_in_s: float = 0.0
    rollout: RolloutView | None = None

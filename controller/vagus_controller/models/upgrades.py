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

    The nodes in `waiting` missed the rollout, and upgrade when they return. Those in `forgetful` lost an upgrade at
    their next boot, and are upgraded only by name.
    """

    version: str
    nodes: tuple[FollowerView, ...]
    complete_in_s: float = 0.0
    rollout: RolloutView | None = None
    waiting: tuple[str, ...] = ()
    forgetful: tuple[str, ...] = ()


class UpgradeStepView(View, frozen=True, kw_only=True):
    """A step that an upgrade has left for the owner. `code` names the step, and later releases may add more.

    `text` says what to do, and where to run the shell command `command`. `alternative` is another way to do the step,
    or "". `nodes` lists the nodes that the step concerns.
    """

    code: str
    nodes: tuple[str, ...]
    text: str
    command: str
    alternative: str = ""


class UpgradeStepsView(View, frozen=True, kw_only=True):
    """The steps that are neither done nor dismissed, most urgent first.

    The nodes in `unchecked` have not reported, so their steps are unknown. `is_complete` is false while the controller
    still expects such a report, as it does just after its start.
    """

    steps: tuple[UpgradeStepView, ...] = ()
    unchecked: tuple[str, ...] = ()
    is_complete: bool = True

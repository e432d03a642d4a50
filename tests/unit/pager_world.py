"""Test helper that covers the way from node reports to notifications, with default settings and in virtual time."""

from __future__ import annotations

from typing import Any

import msgspec

from unit.brain_world import NODES, Floor
from vagus_controller.config import Notify
from vagus_controller.core.engine import TICK_S
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.core.incidents.notifications import Notice, Notices
from vagus_controller.models.records import Severity
from vagus_controller.views.snapshot import summary
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON, channel


class Pager(Floor):
    """A controller core with incidents and one notification channel.

    `extra` holds additional fields for each node's reports. Nodes in `mute` do not report, and nodes in `stopped` have
    shut down cleanly.
    """

    def __init__(self, **failover: Any) -> None:
        self.extra: dict[str, dict[str, Any]] = {}
        self.mute: set[str] = set()
        self.stopped: set[str] = set()
        self.notices: list[Notice] = []
        super().__init__(**failover)

    def connect(self) -> None:
        brain = self.brain
        self.incidents = Incidents(
            brain.fleet, brain.failover, brain.members, lambda above: above + 1, dict, brain.quorum.missing
        )
        self.outbox.verdicts = self.incidents.verdicts  # type: ignore[method-assign, assignment]
        self._channels = Notices(Notify(channel=(channel(),)), brain.failover.windows, brain.fleet.site_of, "test", "")
        super().connect()

    def say(self, node: str, leaf: Any, message: Any) -> None:
        if leaf == "presence":
            super().say(node, leaf, build.goodbye(node) if node in self.stopped else message)
        elif node not in self.mute | self.stopped:
            extra = self.extra.get(node, {}) if leaf == "report" else {}
            super().say(node, leaf, msgspec.structs.replace(message, **extra))

    def stop(self, *nodes: str) -> None:
        self.stopped.update(nodes)
        for node in nodes:
            self.say(node, "presence", None)

    def revive(self, node: str) -> None:
        self.stopped.discard(node)
        self.say(node, "presence", build.presence(node, *(peer for peer in NODES if peer != node)))

    def restart(self) -> None:
        incidents, channels = self.incidents.saved(self.now), self._channels.saved(self.now)
        self.start(self.brain.saved(self.now), f"s{self.seq}")
        assert not self.incidents.restore(incidents, self.now)
        self._channels.restore(channels, self.incidents.every(self.now), self.now)

    def run(self, seconds: float, *, answering: bool = True) -> None:
        for _ in range(round(seconds / TICK_S)):
            self.now += TICK_S
            wall = NOON + self.now
            self.report()
            self.brain.tick(self.now, wall)
            self.notices += self._channels.tick(self.incidents.tick(self.now, wall), self.now, wall, leads=True)

    def wait(self, seconds: float) -> list[str]:
        """Run for `seconds` and return the title and text of each notification sent in that time."""
        before = len(self.notices)
        self.run(seconds)
        return [f"{each.title}\n{each.text}" for each in self.notices[before:]]

    @property
    def summary(self) -> tuple[str, Severity]:
        return summary(self.brain, self.now)

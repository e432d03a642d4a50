"""Test helper that turns node reports into notifications in virtual time."""

from __future__ import annotations

from typing import Any

import msgspec

from sim.engine.engine_harness import NODES, ControllerHarness
from vagus_controller.config import NotifyConfig
from vagus_controller.core.engine import TICK_S
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_controller.views.snapshot import summary
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON, channel


class PagingHarness(ControllerHarness):
    """A controller core with one notification channel.

    `extra` holds additional fields for each node's reports. Nodes in `mute` do not report, and nodes in `stopped` have
    shut down cleanly.
    """

    channels = (channel(),)

    def __init__(self, **failover: Any) -> None:
        self.extra: dict[str, dict[str, Any]] = {}
        self.mute: set[str] = set()
        self.stopped: set[str] = set()
        super().__init__(**failover)

    def start(self, saved: bytes = b"", session: str = "s1") -> None:
        self.config = msgspec.structs.replace(self.config, notify=NotifyConfig(channel=self.channels))
        super().start(saved, session)

    @property
    def incidents(self) -> Incidents:
        return self.engine.incidents.tracker

    @property
    def notifications(self) -> list[Notification]:
        return self.outbox.notifications

    def receive(self, node: str, leaf: Any, message: Any) -> None:
        if leaf == "presence":
            super().receive(node, leaf, build.goodbye(node) if node in self.stopped else message)
        elif node not in self.mute | self.stopped:
            extra = self.extra.get(node, {}) if leaf == "report" else {}
            super().receive(node, leaf, msgspec.structs.replace(message, **extra))

    def stop(self, *nodes: str) -> None:
        self.stopped.update(nodes)
        for node in nodes:
            self.receive(node, "presence", None)

    def revive(self, node: str) -> None:
        self.stopped.discard(node)
        self.receive(node, "presence", build.presence(node, *(peer for peer in NODES if peer != node)))

    def restart(self) -> None:
        self.engine.incidents.save(self.now, final=True)
        self.start(self.engine.dump_state(self.now), f"s{self.seq}")
        assert not self.engine.incidents.restore(self.outbox.incident_state, self.now)

    def run(self, seconds: float, *, answering: bool = True) -> None:
        for _ in range(round(seconds / TICK_S)):
            self.now += TICK_S
            self.report()
            self.engine.tick(self.now, NOON + self.now)

    def collect_notifications(self, seconds: float) -> list[str]:
        """Run for `seconds` and return the title and text of each notification sent in that time."""
        before = len(self.notifications)
        self.run(seconds)
        return [f"{notification.title}\n{notification.text}" for notification in self.notifications[before:]]

    @property
    def summary(self) -> tuple[str, Severity]:
        return summary(self.engine, self.now)

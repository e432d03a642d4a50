"""Test helpers: a running `Dispatcher` with short timeouts and pauses."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from vagus_controller.config import Channel
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_controller.models.views import ChannelView
from vagus_controller.notify import dispatcher
from vagus_controller.notify.dispatcher import Dispatcher


class DispatcherHarness:
    def __init__(self, *channels: Channel, start: bool = True) -> None:
        self.persisted = 0
        self.sent: list[Notification] = []
        # The dispatcher's wall clock, which only the test advances.
        self.wall = 1_800_000_000.0
        self.dispatcher = Dispatcher(channels, self.persist, self.sent.append, timeout_s=2.0, clock=lambda: self.wall)
        if start:
            self.dispatcher.start()

    def persist(self) -> None:
        self.persisted += 1

    @property
    def view(self) -> ChannelView:
        return self.dispatcher.views(lambda _: "")[0]


@pytest.fixture
def make_harness(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., DispatcherHarness]]:
    monkeypatch.setattr(dispatcher, "_RETRY_S", 0.05)
    monkeypatch.setattr(dispatcher, "_MAX_RETRY_S", 0.2)
    harnesses: list[DispatcherHarness] = []

    def make(*channels: Channel) -> DispatcherHarness:
        harnesses.append(DispatcherHarness(*channels))
        return harnesses[-1]

    yield make
    for harness in harnesses:
        harness.dispatcher.stop()


def make_notification(incident: int = 1, stage: str = "began", **changes: Any) -> Notification:
    fields: dict[str, Any] = {"title": f"incident {incident} {stage}", "text": "Cause: a cable", "channel": "ops"}
    fields |= {"severity": Severity.CRITICAL, "what": stage, "incident": incident}
    return Notification(**(fields | changes))

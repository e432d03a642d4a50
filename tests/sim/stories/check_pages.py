"""Lets a story read the pages of its checks. The controller samples, saves and restores them as the daemon does."""

from __future__ import annotations

import io
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace
from rich.console import Console

from sim.stories.network_story import NetworkStory
from sim.stories.services import Services
from vagus_controller.checks.listing import CheckListing
from vagus_controller.core.checks.status import CheckOptions
from vagus_controller.core.engine import Engine
from vagus_controller.ctl.check_why import print_check
from vagus_controller.models.service_checks import StoredCheck
from vagus_protocol.messages import Report, Service


class ServicesWithPages(Services):
    def __init__(self, story: NetworkStory, node: str, targets: dict[str, str]) -> None:
        self._controller, self._node = story.fleet.controller, node
        self._checks = {name: StoredCheck(target=target, pinned=False) for name, target in targets.items()}
        self._engine: Engine | None = None
        self._latest: dict[str, tuple[Service, ...]] = {}
        self._controller.on_tick = self._tick
        super().__init__(story, node, targets)

    def _tick(self) -> None:
        story, checks = self._story, self._checks
        if (engine := story.engine) is not None and engine is not self._engine:
            orders = [check.order(name) for name, check in checks.items()]
            engine.checks.set({self._node: orders}, {name: CheckOptions(name, pinned=False) for name in checks})
            ids = {name: name for name in checks}
            store: Any = SimpleNamespace(checks=checks, ids=ids, get=checks.get, pin_certificates=lambda _: None)
            uptime, self._engine = self._controller._state.check_uptime, engine
            self._listing = CheckListing(engine, store, uptime, lambda: story.clocks[0], lambda: story.clocks[1])
        self._listing.tick()

    def _with_results(self, complete: Callable[[Report], Report], report: Report) -> Report:
        if self._story.engine is not self._engine:
            # A node keeps its checks until the controller has read them from its disk.
            return replace(complete(report), services=self._latest.get(report.node, ()))
        report = super()._with_results(complete, report)
        self._latest[report.node] = report.services
        return report

    def read_page(self, name: str) -> None:
        """Write what `vagusctl why` prints into the transcript."""
        [view] = self._listing.with_history("24h", shows_targets=False, only=name)
        events = [each for each in reversed(self._controller.events) if each.subject == view.subject]
        out = io.StringIO()
        print_check(Console(file=out, width=100, color_system=None, _environ={}), self._listing.detail(view, events))
        self._story._write("CHECK", *out.getvalue().splitlines())

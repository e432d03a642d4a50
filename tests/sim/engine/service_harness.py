"""A fleet whose nodes run the checks that they are ordered to run, against modelled services."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlsplit

from msgspec.structs import replace

from sim.engine.engine_harness import NODES
from sim.engine.health_harness import HealthHarness
from vagus_controller.core.checks.status import CheckOptions
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON
from vagus_protocol.checks import revision
from vagus_protocol.messages import CheckFailure, CheckOrder, Presence, Service

LAN = {"a": "192.168.1.2", "b": "192.168.1.3", "c": "192.168.1.4"}


class ServiceFleet(HealthHarness):
    """Node a is the usual node of the checks. The nodes share one home, apart from those in `elsewhere`.

    `failures` holds the failure of each check by its name, or by the node and its name. `fields` holds further fields
    of each passing result, and `reports` those of each report.
    """

    def __init__(self, targets: dict[str, str], elsewhere: str = "", **options: Any) -> None:
        self.orders = {name: CheckOrder(name=name, target=target) for name, target in targets.items()}
        self.options = {name: CheckOptions(name, **{"pinned": False} | options) for name in targets}
        self.elsewhere = elsewhere
        self.failures: dict[str | tuple[str, str], CheckFailure] = {}
        self.fields: dict[str, dict[str, Any]] = {}
        self.reports: dict[str, Any] = {}
        self.off: set[str] = set()
        super().__init__()
        assert self.wait(400) == []

    def connect(self) -> None:
        self.save()
        super().connect()

    def save(self) -> None:
        self.engine.checks.set({"a": list(self.orders.values())}, self.options)

    def receive(self, node: str, leaf: Any, message: Any) -> None:
        if isinstance(message, Presence) and message.online:
            site = "cabin" if node in self.elsewhere else "home"
            message = replace(message, lan=(LAN[node],), site=site, accepts_checks=True)
        super().receive(node, leaf, message)

    def switch_off(self, *nodes: str) -> None:
        """Switch these nodes off, and all others on."""
        self.off = set(nodes)
        pairs = {"--".join(sorted((node, peer))) for node in nodes for peer in NODES if peer != node}
        self.dead = {(pair, path) for pair in pairs for path in build.PATHS}

    def wait(self, seconds: float) -> list[Notification]:
        return self.live(seconds, self._report)

    def _report(self, node: str, _elapsed_s: float) -> dict[str, Any] | None:
        orders = self.engine.checks.for_node(node).orders or ()
        return (
            None if node in self.off else {"services": tuple(self._run(node, each) for each in orders)} | self.reports
        )

    def _run(self, node: str, order: CheckOrder) -> Service:
        result = Service(name=order.name, ok=True, order=revision(order), **self.fields.get(order.name, {}))
        if not (failure := self.failures.get((node, order.name)) or self.failures.get(order.name)):
            return result
        host = urlsplit(order.target).hostname or ""
        address = "" if failure == CheckFailure.NO_ADDRESS else host
        return replace(result, ok=False, failure=failure, address=address, reason=f"{host}: {failure}")

    @property
    def wall(self) -> int:
        return round(NOON + self.now)

    @property
    def states(self) -> list[tuple[str, str]]:
        return [(each.node, each.state) for each in self.engine.checks.statuses(self.now)]

    @property
    def page(self) -> EngineSnapshot:
        return EngineSnapshot(self.engine, self.now, incidents=self.engine.incidents.tracker.briefs(self.now))

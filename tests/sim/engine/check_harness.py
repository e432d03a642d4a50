"""A fleet of three nodes with the owner's checks, and the results that its nodes report."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from sim.engine.health_harness import Fault, HealthHarness
from vagus_controller.core.checks.status import CheckState
from vagus_controller.core.notifications.notification import Notification
from vagus_protocol.checks import revision
from vagus_protocol.messages import CheckFailure, CheckOrder, Presence, Service

LAN = {"a": "192.168.1.2", "b": "192.168.1.3", "c": "192.168.1.4"}


class CheckFleet(HealthHarness):
    """Three nodes in one home. Node a runs the `orders`."""

    def __init__(self, *orders: CheckOrder, **presence: Any) -> None:
        self.orders, self.presence = orders, {"site": "home", "accepts_checks": True} | presence
        super().__init__()
        assert self.live(200, results(*map(passing, orders))) == []

    def connect(self) -> None:
        self.engine.checks.set({"a": self.orders})
        super().connect()

    def receive(self, node: str, leaf: Any, message: Any) -> None:
        if isinstance(message, Presence) and message.online:
            message = replace(message, lan=(LAN[node],), **self.presence)
        super().receive(node, leaf, message)

    def set(self, *orders: CheckOrder) -> None:
        self.orders = orders
        self.engine.checks.set({"a": orders})

    @property
    def states(self) -> list[CheckState]:
        return [each.state for each in self.engine.checks.statuses(self.now)]


def passing(order: CheckOrder, **fields: Any) -> Service:
    return Service(name=order.name, ok=True, order=revision(order), latency_s=0.01, **fields)


def failing(order: CheckOrder, failure: CheckFailure = CheckFailure.REFUSED) -> Service:
    address = order.target.removeprefix("http://").partition(":")[0]
    reason = f"{address} refused the connection"
    return Service(name=order.name, ok=False, order=revision(order), failure=failure, address=address, reason=reason)


def results(*services: Service, silent: str = "", **of_b: Any) -> Fault:
    return lambda node, _: None if node == silent else {"a": {"services": services}, "b": of_b}.get(node, {})


def about_checks(sent: list[Notification]) -> list[Notification]:
    return [each for each in sent if each.faults and all("check:" in key for key in each.faults)]

"""Adds the owner's checks to a story. Each node runs what the controller has ordered, against modelled services."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from sim.stories.long_story import LongStory
from sim.stories.network_story import NetworkStory
from sim.stories.story import DAY, MINUTE
from vagus_controller.core.checks.reach import Reach, reach_of
from vagus_controller.core.checks.status import CheckOptions
from vagus_protocol import checks
from vagus_protocol.messages import CheckFailure, CheckOrder, Report, Service

NAS: Final = "192.168.1.20"
_OUTSIDE: Final = "203.0.113.80"
_CERTIFICATE_LIFETIME_S: Final = 90.0 * DAY


class Services:
    """`targets` has the checks by name, and `node` is their usual node. A name in home.example leads to the NAS.

    The addresses in `off` do not answer, and the checks in `stopped` are refused. A proxy answers those in
    `unavailable` with an error. All HTTPS servers have one certificate, which expires at `certificate_ends_s`
    of the story's time.
    """

    def __init__(self, story: NetworkStory | LongStory, node: str, targets: dict[str, str]) -> None:
        self.off: set[str] = set()
        self.stopped: set[str] = set()
        self.unavailable: set[str] = set()
        self.certificate_ends_s = 60.0 * DAY
        self._story = story
        self._names = list(targets)
        # A node keeps its orders while the controller is off.
        self._orders: dict[str, Sequence[CheckOrder] | None] = {}
        # The time of each check's next run and its last result, by the node and the check's name.
        self._runs: dict[tuple[str, str], tuple[float, Service | None]] = {}
        for agent in story.fleet.agents.values():
            agent.complete_report = partial(self._with_results, agent.complete_report)
        orders = [CheckOrder(name=name, target=target) for name, target in targets.items()]
        options = {name: CheckOptions(name, pinned=False) for name in targets}
        story.configure(lambda engine: engine.checks.set({node: orders}, options))
        story.tell(f"The owner adds checks, which run on {node}: {', '.join(map(' at '.join, targets.items()))}")
        story.wait(2 * MINUTE)

    def _with_results(self, complete: Callable[[Report], Report], report: Report) -> Report:
        report, now = complete(report), self._story.elapsed_s
        if self._story.engine is not None:
            self._orders[report.node] = self._story.engine.checks.for_node(report.node).orders
        results = []
        for order in self._orders.get(report.node) or ():
            # A node spreads its checks over their interval.
            first_at = now + checks.INTERVAL_S * self._names.index(order.name) / len(self._names)
            due_at, result = self._runs.get((report.node, order.name), (first_at, None))
            if now >= due_at:
                due_at, result = now + checks.INTERVAL_S, self._run(order, report)
            self._runs[report.node, order.name] = due_at, result
            results += [result] if result else []
        return replace(report, services=tuple(results))

    def _run(self, order: CheckOrder, report: Report) -> Service:
        target = checks.parse_target(order.target)
        assert isinstance(target, checks.CheckTarget)
        is_name = reach_of(target.host) is not Reach.LAN
        address = NAS if target.host.endswith(".home.example") else _OUTSIDE if is_name else target.host
        result = Service(name=order.name, ok=False, order=checks.revision(order), address=address)
        if is_name and not report.dns:
            reason = f"{target}: no address found for this name: Temporary failure in name resolution"
            return replace(result, failure=CheckFailure.NO_ADDRESS, reason=reason, address="")
        if address in self.off or (address == _OUTSIDE and report.node in self._story.fleet._offline_since):
            return replace(result, failure=CheckFailure.TIMEOUT, reason=f"no answer from {target} in 10 s")
        if order.name in self.stopped:
            return replace(result, failure=CheckFailure.REFUSED, reason=f"{target} refused the connection")
        if order.name in self.unavailable:
            return replace(result, failure=CheckFailure.STATUS, status=503, reason=f"{target} answered with HTTP 503")
        if target.scheme == "https":
            left_s = self.certificate_ends_s - self._story.elapsed_s
            result = replace(result, certificate_expires_s=left_s, certificate_lifetime_s=_CERTIFICATE_LIFETIME_S)
        return replace(result, ok=True, address="", latency_s=0.02)

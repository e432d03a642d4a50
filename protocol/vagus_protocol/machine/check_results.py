"""Combines the results of all nodes' service checks, and decides which node each failing check counts against."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_protocol.machine.check_names import file_check_id
from vagus_protocol.messages import CheckFailure, LinkState, Report, Service

# An agent has run each check from its agent.toml within this many seconds of its start.
_FIRST_RESULTS_S: Final = 150.0


class CheckContext(NamedTuple):
    """What the controller knows about one node's checks, apart from the node's report.

    `orders` has the revisions of all ordered checks by node and ID. It is None until the stored checks are read.
    `hosts` maps the IDs of failing checks to the nodes that host their targets. `explained` names the failing checks
    that another failure explains. `is_accepted` is the node's `Presence.accepts_checks`.
    """

    orders: Mapping[str, Mapping[str, str]] | None = None
    hosts: Mapping[str, str] = {}
    explained: Collection[str] = ()
    is_accepted: bool | None = None
    # The IDs of the ordered checks by name.
    ids: Mapping[str, str] = {}

    def ordered(self, node: str) -> Mapping[str, str] | None:
        return None if self.orders is None else self.orders.get(node, {})

    def id_of(self, result: Service) -> str:
        return self.ids.get(result.name, result.name) if result.order else file_check_id(result.name)


class FailingCheck(NamedTuple):
    """`source` is the node that runs the check, and `host` is the target's node, if known.

    `name` is the check's ID. `order` and `target` are as in `Service`. `is_local` is true if the target is known to be
    on the fault's own node.
    """

    name: str
    source: str
    reason: str
    order: str = ""
    target: str = ""
    failure: str = ""
    host: str = ""
    is_local: bool = False


class _Source(NamedTuple):
    results: list[Service]
    context: CheckContext
    # Whether a check from agent.toml that has no result by now does not exist.
    is_complete: bool
    # The failing checks that nothing explains, each with the node that it counts against.
    failing: list[tuple[str, FailingCheck]]


class CheckResults:
    """`holder(source, name, host)` returns the node that has an open fault for that check, or "".

    `removed` names the nodes that have left the fleet, and so cannot report that a check passes again.
    """

    def __init__(self, is_reporting: Callable[[str, float], bool], holder: Callable[[str, str, str], str]) -> None:
        self.removed: set[str] = set()
        self._is_reporting = is_reporting
        self._holder = holder
        self._sources: dict[str, _Source] = {}
        # For each node, the nodes whose checks have counted against it.
        self._checked_by: defaultdict[str, set[str]] = defaultdict(set)

    def observe(self, report: Report, context: CheckContext, watched_s: float, now: float) -> None:
        node, ordered = report.node, context.ordered(report.node)
        self.removed.discard(node)
        results = [
            replace(each, name=context.id_of(each))
            for each in report.services
            if not each.order or ordered is None or ordered.get(context.id_of(each)) == each.order
        ]
        failing = [
            self._place(node, each, each.peer or context.hosts.get(each.name, ""), now)
            for each in results
            if not (each.ok or each.name in context.explained or is_unreachable(report, each.peer))
        ]
        self._sources[node] = _Source(results, context, watched_s >= _FIRST_RESULTS_S, failing)
        for owner, _ in failing:
            self._checked_by[owner].add(node)

    def _place(self, source: str, result: Service, host: str, now: float) -> tuple[str, FailingCheck]:
        """A check counts against its target's node if that node reports. An open fault stays where it is."""
        is_lookup = result.failure == CheckFailure.NO_ADDRESS and not result.peer
        owner = host if self._is_reporting(host, now) and not is_lookup else source
        owner = self._holder(source, result.name, host) or owner
        is_local = bool(result.failure) and owner == host and not is_lookup
        facts = result.reason, result.order, result.target, result.failure, host if result.failure else host or owner
        return owner, FailingCheck(result.name, source, *facts, is_local)

    def failing(self, node: str, now: float) -> Iterator[FailingCheck]:
        """Yield each failing check that counts against `node`, its own checks first."""
        for source in sorted(self._checked_by.get(node, ()), key=lambda source: (source != node, source)):
            if self._is_reporting(source, now):
                yield from (check for owner, check in self._sources[source].failing if owner == node)

    def results(self, node: str) -> list[Service]:
        """Return the node's latest results, named by ID, without those of changed or removed orders."""
        return self._sources[node].results if node in self._sources else []

    def may_fail(self, check: FailingCheck, now: float) -> bool:
        """Return False only if the check is seen to pass."""
        results = [each.ok for each in self.results(check.source) if each.name == check.name]
        return not (self._is_reporting(check.source, now) and results and all(results))

    def is_gone(self, source: str, name: str, order: str, target: str, context: CheckContext) -> bool:
        """Return whether a check was removed, or passes only since it was changed. `source` may be silent."""
        if order and (ordered := context.ordered(source)) is not None and name not in ordered:
            return True
        if (known := self._sources.get(source)) is None:
            return source in self.removed
        if results := [each for each in known.results if each.name == name]:
            is_changed = bool(order or target) and all((each.order, each.target) != (order, target) for each in results)
            return is_changed and all(each.ok for each in results)
        return not known.context.is_accepted if order else known.is_complete


def is_unreachable(report: Report, peer: str) -> bool:
    links = [link for link in report.links if link.peer == peer]
    in_use = [link for link in links if link.current] or links
    return bool(in_use) and all(link.state is LinkState.DOWN for link in in_use)

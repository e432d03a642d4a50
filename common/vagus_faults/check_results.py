"""Combines the results of all nodes' service checks, and decides which node holds each check's fault.

A fault belongs to the target's node if that is known and reports, and otherwise to the node that runs the check. An
open fault stays where it is, so it keeps its incident when another node takes over the check.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_faults.check_names import CHECK_PREFIX, file_check_id
from vagus_protocol.messages import CheckFailure, LinkState, Report, Service

FAILING_CHECK: Final = "failing-check"
EXPIRING_CERTIFICATE: Final = "expiring-https-certificate"
# The `failure` of a push check whose job has been unseen for too long.
UNKNOWN_JOB: Final = "unknown-job"
# After these failures, the target's device may be off or cut off.
NO_ANSWER: Final = (CheckFailure.TIMEOUT, CheckFailure.NO_ROUTE)
# Checks that begin to fail within this many seconds of each other may have one cause.
TOGETHER_S: Final = 120.0
# An agent has run each check from its agent.toml within this many seconds of its start.
_FIRST_RESULTS_S: Final = 150.0

# Yields each node that has an open fault with this code and subject, and the fault's facts.
Holders = Callable[[str, str], Iterator[tuple[str, object]]]


class CheckNote(NamedTuple):
    """What the controller knows about a failing check or an expiring certificate, apart from the result."""

    is_critical: bool = False
    # The other node that has tried the check, and its result.
    second: str = ""
    passes_second: bool = False
    address: str = ""
    # The same text for checks that fail at the same device, port or name server, and those that began together.
    group: str = ""
    together: tuple[str, ...] = ()
    # Whether the link to the target's node is down, and whether that node belongs to the cluster.
    is_cut_off: bool = False
    is_in_cluster: bool = False
    is_name_server: bool = False
    # The names of all checks that find this certificate, if there are several.
    same_certificate: tuple[str, ...] = ()


_NO_NOTE: Final = CheckNote()


class CheckContext(NamedTuple):
    """What the controller knows about one node's checks, apart from the node's report. The keys are the checks' IDs.

    `orders` has the revisions of all ordered checks by the node that runs them. It is None until the stored checks are
    read. `hosts` has the nodes that host the targets of failing checks. The failures of the `unseen` checks say nothing
    about their services. `is_accepted` is the node's `Presence.accepts_checks`.
    """

    orders: Mapping[str, Mapping[str, str]] | None = None
    hosts: Mapping[str, str] = {}
    unseen: Collection[str] = ()
    is_accepted: bool | None = None
    notes: Mapping[str, CheckNote] = {}
    # The IDs of the ordered checks by name.
    ids: Mapping[str, str] = {}
    # The names of the checks that nobody can run, by their usual node.
    unwatched: Mapping[str, tuple[str, ...]] = {}
    # The controller's monotonic time since which each failing check has failed.
    failing_since: Mapping[str, float] = {}

    def ordered(self, node: str) -> Mapping[str, str] | None:
        return None if self.orders is None else self.orders.get(node, {})

    def runner(self, check_id: str) -> str:
        return next((node for node, own in (self.orders or {}).items() if check_id in own), "")

    def id_of(self, result: Service) -> str:
        return self.ids.get(result.name, result.name) if result.order else file_check_id(result.name)

    def counted(self, report: Report) -> Iterator[Service]:
        """Leave out the results of changed or removed orders, and those that the node gives as a second node."""
        ordered = self.ordered(report.node)
        for each in report.services:
            if is_evidence(each) and (not each.order or ordered is None or ordered.get(self.id_of(each)) == each.order):
                yield each


class FailingCheck(NamedTuple):
    """`name` is the check's ID. `source` is the node that runs the check, and `host` is the target's node, if known.

    `order` and `target` are as in `Service`. `is_local` is true if the target is known to be on the fault's own node.
    A push check has no `source`.
    """

    name: str
    source: str
    reason: str
    order: str = ""
    target: str = ""
    failure: str = ""
    host: str = ""
    is_local: bool = False
    note: CheckNote = _NO_NOTE


class FoundCertificate(NamedTuple):
    result: Service
    # The seconds until it expires, by the controller's clock.
    left_s: float
    note: CheckNote


class _Source(NamedTuple):
    # The results, with the check's ID as their name.
    results: list[Service]
    context: CheckContext
    # Whether a check from agent.toml that has no result by now does not exist.
    is_complete: bool
    # Each of these comes with the node that holds its fault.
    failing: list[tuple[str, FailingCheck]]
    certificates: list[tuple[str, FoundCertificate]]


class CheckResults:
    """`removed` names the nodes that have left the fleet, and so cannot report that a check passes again."""

    def __init__(self, is_reporting: Callable[[str, float], bool], holders: Holders) -> None:
        self.removed: set[str] = set()
        self._holders = holders
        self._is_reporting = is_reporting
        self._sources: dict[str, _Source] = {}
        # The node that is to hold each fault that has no natural place.
        self._claims: dict[str, str] = {}
        # For each node, the nodes whose checks have counted against it.
        self._checked_by: defaultdict[str, set[str]] = defaultdict(set)

    def observe(
        self, report: Report, context: CheckContext, watched_s: float, now: float, wall_offset: float | None = None
    ) -> None:
        node = report.node
        self.removed.discard(node)
        results = [replace(each, name=context.id_of(each)) for each in context.counted(report)]
        failing = [
            self._place(node, each, context, now)
            for each in results
            if not (each.ok or each.name in context.unseen or is_unreachable(report, each.peer))
        ]
        # A node's clock can be wrong, so the controller's clock decides.
        ahead_s = 0.0 if report.clock is None or wall_offset is None else report.clock - now - wall_offset
        certificates = [
            (
                self._certificate_holder(node, each),
                FoundCertificate(each, each.certificate_expires_s + ahead_s, context.notes.get(each.name, _NO_NOTE)),
            )
            for each in results
            if each.certificate_expires_s is not None
        ]
        self._sources[node] = _Source(results, context, watched_s >= _FIRST_RESULTS_S, failing, certificates)
        for owner, _ in (*failing, *certificates):
            self._checked_by[owner].add(node)

    def _place(self, source: str, result: Service, context: CheckContext, now: float) -> tuple[str, FailingCheck]:
        host = result.peer or context.hosts.get(result.name, "")
        is_lookup = result.failure == CheckFailure.NO_ADDRESS and not result.peer
        holders = (
            (node, facts)
            for node, facts in self._holders(FAILING_CHECK, CHECK_PREFIX + result.name)
            if node == host
            or getattr(facts, "source", node) == source
            or (result.order and getattr(facts, "order", ""))
        )
        owner, earlier = next(holders, (host if self._is_reporting(host, now) and not is_lookup else source, None))
        note = context.notes.get(result.name, _NO_NOTE)
        is_new = now - context.failing_since.get(result.name, now) < _FIRST_RESULTS_S
        if is_new and isinstance(earlier, FailingCheck) and earlier.source == source:
            # After a restart, the second node is chosen again, and its result cannot be compared yet.
            note = note._replace(second=earlier.note.second, passes_second=earlier.note.passes_second)
        is_local = bool(result.failure) and owner == host and not is_lookup
        facts = result.reason, result.order, result.target, result.failure, host if result.failure else host or owner
        return owner, FailingCheck(result.name, source, *facts, is_local, note)

    def _certificate_holder(self, source: str, result: Service) -> str:
        holders = self._holders(EXPIRING_CERTIFICATE, CHECK_PREFIX + result.name) if result.order else ()
        return next((node for node, facts in holders if getattr(facts, "order", "")), source)

    def _sources_of(self, node: str, now: float) -> Iterator[_Source]:
        for source in sorted(self._checked_by.get(node, ()), key=lambda source: (source != node, source)):
            if self._is_reporting(source, now):
                yield self._sources[source]

    def failing(self, node: str, now: float) -> Iterator[FailingCheck]:
        """Yield each failing check that counts against `node`, its own checks first."""
        return (check for source in self._sources_of(node, now) for owner, check in source.failing if owner == node)

    def failing_s(self, check: FailingCheck, now: float) -> float:
        """Return for how long the check has failed. The node that holds its fault may report much later."""
        return now - self._sources[check.source].context.failing_since.get(check.name, now)

    def certificates(self, node: str, now: float) -> Iterator[FoundCertificate]:
        return (each for source in self._sources_of(node, now) for owner, each in source.certificates if owner == node)

    def failing_names(self, now: float) -> Iterator[str]:
        """Yield the ID of each check that fails anywhere in the fleet."""
        sources = (source for node, source in self._sources.items() if self._is_reporting(node, now))
        return (check.name for source in sources for _, check in source.failing)

    def claims(self, node: str, code: str, subject: str, now: float) -> bool:
        """Return whether `node` is to hold a fault that any node could hold. The first node that asks gets it."""
        if not self._is_reporting(self._claims.get(subject, ""), now):
            self._claims[subject] = node
        return node == next((holder for holder, _ in self._holders(code, subject)), self._claims[subject])

    def results(self, node: str) -> list[Service]:
        return self._sources[node].results if node in self._sources else []

    def may_fail(self, check: FailingCheck, context: CheckContext, now: float) -> bool:
        """Return False only if the check is seen to pass."""
        source = (check.order and context.runner(check.name)) or check.source
        results = [each.ok for each in self.results(source) if each.name == check.name]
        return not (self._is_reporting(source, now) and results and all(results))

    def is_gone(self, source: str, name: str, order: str, target: str, context: CheckContext) -> bool:
        """Return whether a check was removed, or passes only since it was changed. `source` may be silent."""
        if order and context.orders is not None and not (source := context.runner(name)):
            return True
        if (known := self._sources.get(source)) is None:
            return source in self.removed and not order
        if results := [each for each in known.results if each.name == name]:
            is_changed = bool(order or target) and all((each.order, each.target) != (order, target) for each in results)
            return is_changed and all(each.ok for each in results)
        return not order and known.is_complete


def is_evidence(result: Service) -> bool:
    """Return False if the node has not run the check, so that the result says nothing about the service."""
    return result.failure != CheckFailure.NOT_ALLOWED


def is_unreachable(report: Report, peer: str) -> bool:
    links = [link for link in report.links if link.peer == peer]
    in_use = [link for link in links if link.current] or links
    return bool(in_use) and all(link.state is LinkState.DOWN for link in in_use)

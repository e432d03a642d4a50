"""Holds the checks and trials that each node should run, and matches the nodes' results with them.

The orders travel in each node's `Desired` message. A result counts only if it names the revision of the present order.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from vagus_controller.core.assessment.problem import Assessment
from vagus_controller.core.checks import text
from vagus_controller.core.checks.causes import find_cause
from vagus_controller.core.checks.hosts import find_host
from vagus_controller.core.checks.status import CheckCause, CheckOptions, CheckState, CheckStatus
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.moves.assignments import NodeChecks
from vagus_controller.models.records import Refused
from vagus_protocol import checks
from vagus_protocol.machine.check_names import use_check_names
from vagus_protocol.machine.check_results import CheckContext
from vagus_protocol.messages import CheckOrder, CheckTrial, Report, Service

# Seconds that a node gets for a trial, including the wait behind its other checks and for its next report.
_TRIAL_S: Final = 2 * checks.TIMEOUT_S
# Seconds for which a trial's result can be fetched.
_KEEP_TRIAL_S: Final = 60.0


@dataclass(slots=True)
class _PendingTrial:
    node: str
    order: CheckTrial
    started_at: float
    is_open: bool = True
    result: Service | None = None


class _FailingResult(NamedTuple):
    since: float
    host: str
    cause: CheckCause | None


class FleetChecks:
    """`can_publish()` says whether this controller leads. `publish(node)` sends the node's orders if they changed."""

    def __init__(
        self,
        fleet: Fleet,
        removed: Collection[str],
        session: str,
        can_publish: Callable[[], bool],
        publish: Callable[[str], object],
    ) -> None:
        self._fleet = fleet
        self._removed = removed
        self._session = session
        self._can_publish = can_publish
        self._publish = publish
        # Each node's orders by their revision, or None until the stored checks have been read.
        self._orders: dict[str, dict[str, CheckOrder]] | None = None
        self._by_name: dict[str, dict[str, str]] | None = None
        self._ids: dict[str, str] = {}
        # The names by ID. A removed check keeps its entry, because its incident is still to be closed.
        self._names: dict[str, str] = {}
        use_check_names(self._names)
        # The nodes that have or had orders. They need a `Desired` message even if they have no peers.
        self._involved: set[str] = set()
        self._trials: dict[str, _PendingTrial] = {}
        self._trial_count = 0
        # The failing checks by node and name.
        self._failures: dict[str, dict[str, _FailingResult]] = {}

    # --- orders ------------------------------------------------------------------------------------------------------

    def set(self, orders: Mapping[str, Sequence[CheckOrder]], options: Mapping[str, CheckOptions] = {}) -> None:
        """Replace all checks. Until the first call, the nodes keep the checks that they have."""
        self._ids = {name: each.id for name, each in options.items()}
        self._names.update({each.id: name for name, each in options.items()})
        self._orders = {node: {checks.revision(each): each for each in own} for node, own in orders.items() if own}
        self._by_name = {
            node: {self._ids.get(each.name, each.name): key for key, each in own.items()}
            for node, own in self._orders.items()
        }
        self._involved.update(self._orders)
        for node in sorted(self._involved):
            self._send(node)

    def for_node(self, node: str) -> NodeChecks:
        if node in self._removed:
            return NodeChecks((), (), node in self._involved)
        orders = None if self._orders is None else tuple(self._orders.get(node, {}).values())
        trials = tuple(each.order for each in self._trials.values() if each.node == node and each.is_open)
        return NodeChecks(orders, trials, node in self._involved)

    def revisions(self, node: str) -> Mapping[str, CheckOrder] | None:
        """Return a node's orders by their revision, or None if they are not known yet."""
        return None if self._orders is None else self._orders.get(node, {})

    def on_report(self, report: Report) -> None:
        node = report.node
        for result in report.check_trials:
            trial = self._trials.get(result.order)
            if trial is not None and trial.node == node and trial.is_open:
                trial.result, trial.is_open = result, False
                self._send(node)
        if node not in self._involved and any(result.order for result in report.services):
            # The node still runs checks that were removed before this controller started.
            self._involved.add(node)
            self._send(node)

    def on_removed(self, node: str) -> None:
        if node in self._involved:
            self._send(node)

    def _send(self, node: str) -> None:
        if self._can_publish():
            self._publish(node)

    # --- trials ------------------------------------------------------------------------------------------------------

    def start_trial(self, node: str, order: CheckOrder, now: float) -> str:
        """Ask `node` to run a check once, and return the trial's ID. Raises `Refused`."""
        if problem := checks.validate(order):
            raise Refused(problem.message)
        if not self._can_publish():
            raise Refused(text.STANDBY)
        if obstacle := self.obstacle(node, now):
            raise Refused(text.describe_state(obstacle, node))
        if len(self.for_node(node).trials) >= checks.MAX_TRIALS:
            raise Refused(text.too_many_trials(node))
        presence = self._fleet.nodes[node].presence
        assert presence is not None
        self._trial_count += 1
        trial = CheckTrial(id=f"{self._session}-{self._trial_count}", session=presence.session, check=order)
        self._trials[trial.id] = _PendingTrial(node, trial, now)
        self._involved.add(node)
        self._publish(node)
        return trial.id

    def trial_result(self, trial_id: str, now: float) -> Service | None:
        """Return None while the trial runs. Raises `Refused` if no result will come."""
        if (trial := self._trials.get(trial_id)) is None:
            raise Refused(text.UNKNOWN_TRIAL)
        if trial.result is None and now - trial.started_at >= _TRIAL_S:
            raise Refused(text.unanswered(trial.node))
        return trial.result

    def tick(self, now: float) -> None:
        for trial_id, trial in list(self._trials.items()):
            if trial.is_open and now - trial.started_at >= _TRIAL_S:
                trial.is_open = False
                self._send(trial.node)
            if now - trial.started_at >= _KEEP_TRIAL_S:
                del self._trials[trial_id]

    # --- results -----------------------------------------------------------------------------------------------------

    def obstacle(self, node: str, now: float) -> CheckState | None:
        """Return why a node cannot run ordered checks now, or None if it can."""
        state = self._fleet.nodes.get(node)
        if state is None or node in self._removed:
            return CheckState.NO_NODE
        if state.presence is None or state.lost_connection or not self._fleet.sight(state, now).has_evidence:
            return CheckState.UNSEEN
        return {True: None, False: CheckState.REFUSED, None: CheckState.TOO_OLD}[state.presence.accepts_checks]

    def statuses(self, now: float) -> list[CheckStatus]:
        """Return the state of every check, including those from agent.toml."""
        reporting = (name for name, state in self._fleet.nodes.items() if state.report and state.report.services)
        nodes = sorted({*(self._orders or ()), *reporting})
        return [self._with_cause(status) for node in nodes for status in self._of_node(node, now)]

    def host_of(self, target: str, source: str = "") -> str:
        """Return the node that has the address or name in `target`, or ""."""
        endpoint = checks.parse_target(target)
        return "" if isinstance(endpoint, checks.InvalidCheck) else find_host(self._fleet, endpoint.host, source)

    def context(
        self, report: Report, assessment: Assessment, is_in_cluster: Callable[[str], bool], now: float
    ) -> CheckContext:
        """Find the host and the cause of each failing check in a report."""
        node, orders = report.node, self.revisions(report.node)
        before, failures = self._failures.pop(node, {}), {}
        for result in (each for each in report.services if not each.ok):
            order = (orders or {}).get(result.order)
            host = result.peer or find_host(self._fleet, result.address, node)
            host = host or self.host_of(result.target if order is None else order.target, node)
            since = before[result.name].since if result.name in before else now
            cause = find_cause(result, host, since, report, assessment, is_in_cluster=is_in_cluster(host))
            failures[result.name] = _FailingResult(since, host, cause)
        if failures:
            self._failures[node] = failures
        presence = self._fleet.nodes[node].presence
        ids = {each.name: CheckContext(ids=self._ids).id_of(each) for each in report.services}
        return CheckContext(
            orders=self._by_name,
            ids=self._ids,
            hosts={ids[name]: each.host for name, each in failures.items()},
            explained=[ids[name] for name, each in failures.items() if each.cause],
            is_accepted=True if presence is None else presence.accepts_checks,
        )

    def _with_cause(self, status: CheckStatus) -> CheckStatus:
        failure = self._failures.get(status.node, {}).get(status.name) if status.state is CheckState.DOWN else None
        return status if failure is None else status._replace(host=failure.host, cause=failure.cause)

    def _of_node(self, node: str, now: float) -> Iterator[CheckStatus]:
        state, obstacle = self._fleet.nodes.get(node), self.obstacle(node, now)
        results = state.report.services if state is not None and state.report is not None else ()
        by_revision = {result.order: result for result in results if obstacle is None}
        for revision, order in (self.revisions(node) or {}).items():
            result = by_revision.get(revision)
            yield CheckStatus(node, order.name, order.target, order, obstacle or _state_of(result), result)
        for result in (each for each in results if not each.order and obstacle is not CheckState.NO_NODE):
            if obstacle is CheckState.UNSEEN:
                yield CheckStatus(node, result.name, result.target, None, obstacle, None)
            else:
                yield CheckStatus(node, result.name, result.target, None, _state_of(result), result)


def _state_of(result: Service | None) -> CheckState:
    return CheckState.PENDING if result is None else CheckState.UP if result.ok else CheckState.DOWN

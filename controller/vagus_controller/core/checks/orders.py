"""Holds the checks and trials that each node should run, and matches the nodes' results with them.

The orders travel in each node's `Desired` message. A result counts only if it names the revision of the present order.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from msgspec import structs

from vagus_controller.core.checks import text
from vagus_controller.core.checks.hosts import find_host
from vagus_controller.core.checks.pushes import PushChecks
from vagus_controller.core.checks.results import FleetResults, NodeResults
from vagus_controller.core.checks.runners import Runners, RunningCheck
from vagus_controller.core.checks.status import CheckOptions, CheckState, CheckStatus
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.moves.assignments import NodeChecks
from vagus_controller.models.records import Refused
from vagus_controller.models.service_checks import CheckLogin
from vagus_faults.check_names import file_check_id, use_check_names
from vagus_faults.check_results import CheckContext, is_evidence
from vagus_protocol import check_login, checks
from vagus_protocol.messages import CheckOrder, CheckTrial, Report, Service

# Seconds that a node gets for a trial besides its timeout: for lookups, its other checks and its next report.
_TRIAL_MARGIN_S: Final = checks.LOOKUPS_S + 8.0
# Seconds for which a trial's result can be fetched.
_KEEP_TRIAL_S: Final = 90.0
# Seconds between two looks at who should run each check.
_REVIEW_S: Final = 5.0
# In these states, no node reports a fault of its own about not running the check.
_UNWATCHED: Final = (CheckState.UNSEEN, CheckState.NO_NODE, CheckState.OUT_OF_REACH)


@dataclass(slots=True)
class _PendingTrial:
    node: str
    order: CheckTrial
    started_at: float
    is_open: bool = True
    result: Service | None = None

    def is_overdue(self, now: float) -> bool:
        return now - self.started_at >= (self.order.check.timeout_s or checks.TIMEOUT_S) + _TRIAL_MARGIN_S


class CheckSurroundings(NamedTuple):
    """What the checks need from the rest of the engine.

    `can_publish()` says whether this controller leads. `publish(node)` sends the node's orders if they changed.
    `on_set()` is called when the owner's checks have changed. `Runners` explains `is_trusted`.
    `key_of(node)` returns the key that only that node and the controllers have.
    """

    can_publish: Callable[[], bool]
    publish: Callable[[str], object]
    on_set: Callable[[], object]
    is_trusted: Callable[[str], bool]
    is_in_cluster: Callable[[str], bool]
    key_of: Callable[[str], bytes]


class FleetChecks:
    def __init__(self, fleet: Fleet, removed: Collection[str], session: str, around: CheckSurroundings) -> None:
        self._fleet = fleet
        self._removed = removed
        self._session = session
        self._can_publish, self._publish, self._on_set = around.can_publish, around.publish, around.on_set
        self._key_of = around.key_of
        self.pushes = PushChecks(fleet)
        self._options: Mapping[str, CheckOptions] = {}
        self._runners = Runners(fleet, self._can_run, around.is_trusted)
        self._results = FleetResults(fleet, around.is_in_cluster)
        self._running: dict[str, RunningCheck] = {}
        # The revisions of the checks that count from each node, by ID. None until the stored checks have been read.
        self._revisions: dict[str, dict[str, str]] | None = None
        # Each node's orders, including those that it runs as a second node.
        self._orders: dict[str, tuple[CheckOrder, ...]] = {}
        self._ids: dict[str, str] = {}
        # The names by ID. A removed check keeps its entry, because its incident is still to be closed.
        self._names: dict[str, str] = {}
        use_check_names(self._names)
        # The nodes that have or had orders. They need a `Desired` message even if they have no peers.
        self._involved: set[str] = set()
        self._trials: dict[str, _PendingTrial] = {}
        self._trial_count = 0
        self._review_at = 0.0
        # The names of the checks that nobody can run, by their usual node.
        self._unwatched: dict[str, tuple[str, ...]] = {}

    # --- orders ------------------------------------------------------------------------------------------------------

    def set(self, orders: Mapping[str, Sequence[CheckOrder]], options: Mapping[str, CheckOptions] = {}) -> None:
        """Replace all checks, which are listed by their usual node. Until the first call, the nodes keep theirs.

        A push check has only `options`.
        """
        self._options = options
        self.pushes.set(options)
        self._names.update({each.id: name for name, each in options.items()})
        before, self._running = self._running, {}
        for node, order in ((node, order) for node, own in orders.items() for order in own):
            own = options.get(order.name) or CheckOptions(order.name)
            target = checks.parse_target(order.target)
            host = "" if isinstance(target, checks.InvalidCheck) else target.host
            check = self._running[own.id] = RunningCheck(order, own, checks.revision(order), host, node, node)
            old, place = before.get(own.id), (node, host, own.pinned, own.login)
            if old and (old.usual, old.host, old.options.pinned, old.options.login) == place:
                self._running[own.id] = replace(old, order=order, options=own, revision=check.revision)
        self._ids = {check.order.name: key for key, check in self._running.items()}
        self._names.update({key: name for name, key in self._ids.items()})
        self._review_at, self._unwatched = 0.0, {}
        self._distribute()
        self._on_set()

    @property
    def options(self) -> Mapping[str, CheckOptions]:
        """The options of each check, by its name."""
        return {each.order.name: each.options for each in self._running.values()} | dict(self._options)

    def _distribute(self) -> None:
        self._revisions, self._orders = {}, {}
        for key, check in self._running.items():
            self._revisions.setdefault(check.node, {})[key] = check.revision
        # A node runs only its first orders if it has too many, so its own come first.
        own_first = sorted(self._running.values(), key=lambda check: check.node != check.usual)
        seconds = ((check.second, check) for check in own_first if check.second)
        for node, check in (*((check.node, check) for check in own_first), *seconds):
            self._orders[node] = (*self._orders.get(node, ()), check.order)
        self._involved.update(self._orders)
        for node in sorted(self._involved):
            self._send(node)

    def _review(self, now: float) -> None:
        self._review_at = now + _REVIEW_S
        for check in self._running.values():
            for node in filter(None, (check.node, check.second)):
                if (result := self._result_of(check, node)) is not None:
                    (check.refused_by.discard if is_evidence(result) else check.refused_by.add)(node)
        if self._runners.update(self._running.values(), now):
            self._distribute()
        self._unwatched = {}
        for key, check in self._running.items():
            state = self._state_of(key, check.node, self._result_of(check), now)
            # A check that goes from one refusal to the next is not being run either.
            if state in _UNWATCHED or (state is CheckState.PENDING and check.refused_by):
                self._unwatched[check.usual] = (*self._unwatched.get(check.usual, ()), check.order.name)

    def _can_run(self, node: str, now: float) -> bool:
        return self.obstacle(node, now) is None

    def for_node(self, node: str) -> NodeChecks:
        if node in self._removed:
            return NodeChecks((), (), node in self._involved)
        orders = None if self._revisions is None else self._orders.get(node, ())
        if orders and any(each.login_id for each in orders):
            usable = (each for each in orders if self.can_log_in(node) or not each.login_id)
            orders = tuple(self._with_login(each, self._options[each.name].login, node) for each in usable)
        trials = tuple(each.order for each in self._trials.values() if each.node == node and each.is_open)
        return NodeChecks(orders, trials, node in self._involved)

    def can_log_in(self, node: str) -> bool:
        state = self._fleet.nodes.get(node)
        return (
            state is not None and state.presence is not None and state.presence.check_level >= check_login.LOGIN_LEVEL
        )

    def _with_login(self, order: CheckOrder, login: CheckLogin | None, node: str) -> CheckOrder:
        if login is None:
            return order
        return structs.replace(order, login=check_login.encrypt(login.headers, self._key_of(node), login.id))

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

    def heirs(self, now: float) -> dict[str, str]:
        """Ask this before the restart that follows a removal, which forgets where the removed node was."""
        return self._runners.heirs(self._running.values(), self._removed, now)

    def _send(self, node: str) -> None:
        if self._can_publish():
            self._publish(node)

    # --- trials ------------------------------------------------------------------------------------------------------

    def start_trial(self, node: str, order: CheckOrder, now: float, login: CheckLogin | None = None) -> str:
        """Ask `node` to run a check once, and return the trial's ID. Raises `Refused`."""
        if problem := checks.validate(order):
            raise Refused(problem.message)
        if not self._can_publish():
            raise Refused(text.STANDBY)
        if obstacle := self.obstacle(node, now):
            raise Refused(text.describe_state(obstacle, node))
        if login and not self.can_log_in(node):
            raise Refused(text.describe_state(CheckState.TOO_OLD, node))
        if len(self.for_node(node).trials) >= checks.MAX_TRIALS:
            raise Refused(text.too_many_trials(node))
        presence = self._fleet.nodes[node].presence
        assert presence is not None
        self._trial_count += 1
        order = self._with_login(order, login, node)
        trial = CheckTrial(id=f"{self._session}-{self._trial_count}", session=presence.session, check=order)
        self._trials[trial.id] = _PendingTrial(node, trial, now)
        self._involved.add(node)
        self._publish(node)
        return trial.id

    def trial_result(self, trial_id: str, now: float) -> Service | None:
        """Return None while the trial runs. Raises `Refused` if no result will come."""
        if (trial := self._trials.get(trial_id)) is None:
            raise Refused(text.UNKNOWN_TRIAL)
        if trial.result is None and trial.is_overdue(now):
            raise Refused(text.unanswered(trial.node))
        return trial.result

    def tick(self, now: float) -> None:
        if self._running and now >= self._review_at:
            self._review(now)
        for trial_id, trial in list(self._trials.items()):
            if trial.is_open and trial.is_overdue(now):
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
        found = [
            self._status(key, check.node, check.order, self._result_of(check), now)
            for key, check in self._running.items()
        ]
        for node, state in self._fleet.nodes.items():
            own = state.report.services if state.report is not None and node not in self._removed else ()
            found += (self._status(file_check_id(each.name), node, None, each, now) for each in own if not each.order)
        return [*found, *self.pushes.statuses()]

    def down(self, now: float) -> list[str]:
        """Return the names of the checks that are down."""
        if not any(own.failed for own in self._results.by_node.values()):
            return []
        return sorted({status.name for status in self.statuses(now) if status.state is CheckState.DOWN})

    def host_of(self, target: str, source: str = "") -> str:
        """Return the node that has the address or name in `target`, or ""."""
        endpoint = checks.parse_target(target)
        return "" if isinstance(endpoint, checks.InvalidCheck) else find_host(self._fleet, endpoint.host, source)

    def context(self, report: Report, now: float) -> CheckContext:
        """Follow the results in a report, and return what the table of faults needs to know about them."""
        node, presence = report.node, self._fleet.nodes[report.node].presence
        is_accepted = True if presence is None else presence.accepts_checks
        context = CheckContext(
            orders=self._revisions,
            ids=self._ids,
            is_accepted=is_accepted,
            unwatched=self._unwatched,
        )
        if not (report.services or node in self._results.by_node):
            return context
        results = {context.id_of(each): each for each in context.counted(report)}
        self._results.observe(report, results, self._running, now)
        own = self._results.by_node.get(node) or NodeResults()
        for key, result in results.items():
            if result.order and (check := self._running.get(key)):
                check.failing_since = own.failed[key].since if key in own.failed else None
                check.passed_from.update([node] if result.ok else [])
                check.second_failed_at = -math.inf if result.ok else check.second_failed_at
        current = [each for each in self._results.by_node if self.obstacle(each, now) not in _UNWATCHED]
        return context._replace(
            hosts={key: run.host for key, run in own.failed.items()},
            failing_since={key: run.since for key, run in own.failed.items() if not run.result.peer},
            unseen=own.blind,
            notes=self._results.notes(report, self._running, current, now),
        )

    def _result_of(self, check: RunningCheck, node: str = "") -> Service | None:
        state = self._fleet.nodes.get(node or check.node)
        results = state.report.services if state is not None and state.report is not None else ()
        return next((each for each in results if each.order == check.revision), None)

    def _state_of(self, key: str, node: str, result: Service | None, now: float) -> CheckState:
        obstacle = self.obstacle(node, now)
        # An agent that accepts no orders still runs the checks from its agent.toml.
        if obstacle and (obstacle in _UNWATCHED or result is None or result.order):
            return obstacle
        if result is None and key in self._running and self._running[key].options.login and not self.can_log_in(node):
            return CheckState.TOO_OLD
        if result is None or result.ok:
            return CheckState.PENDING if result is None else CheckState.UP
        if not is_evidence(result):
            return CheckState.NOT_ALLOWED
        own = self._results.by_node.get(node)
        return own.blind[key][0] if own is not None and key in own.blind else CheckState.DOWN

    def _status(self, key: str, node: str, order: CheckOrder | None, result: Service | None, now: float) -> CheckStatus:
        source, state = order or result, self._state_of(key, node, result, now)
        assert source is not None
        is_seen = state in (CheckState.UP, CheckState.DOWN, CheckState.NOT_ALLOWED)
        status = CheckStatus(node, source.name, source.target, order, state, result if is_seen else None)
        own = self._results.by_node.get(node)
        if state is CheckState.UP and own is not None and key in own.recovered_at:
            return status._replace(since=own.recovered_at[key])
        if state is not CheckState.DOWN or own is None or key not in own.failed:
            return status
        check = self._running[key] if order else None
        second = self._result_of(check, check.second) if check and check.second else None
        passes_from = check.second if check and second and second.ok else ""
        return status._replace(host=own.failed[key].host, passes_from=passes_from, since=own.failed[key].since)

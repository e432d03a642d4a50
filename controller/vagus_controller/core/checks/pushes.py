"""Follows the jobs of all push checks, and turns their failures into verdicts.

A job's URL leads to one controller, so only the controller that received its latest push can find a run missed. The
others copy that controller's findings, and count a run as unseen if none arrive. A push check has no node, so its
fault is a `failing-check` of the node "".
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from msgspec import Struct

from vagus_controller.core.checks.hosts import find_host
from vagus_controller.core.checks.push_runs import DOWN, FAULTS, JobRuns, Push, RunState
from vagus_controller.core.checks.push_text import describe_runs
from vagus_controller.core.checks.reach import Reach, reach_of
from vagus_controller.core.checks.status import CheckOptions, CheckState, CheckStatus
from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_controller.core.detect.machine.fault import IGNORED, RECOVERED, REMOVED, MachineFault
from vagus_controller.core.detect.subject import NodeFault, as_fault
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.sight import Sight
from vagus_controller.models.push_schedule import next_due
from vagus_controller.models.records import Severity
from vagus_controller.models.service_checks import PUSH_TARGET, PushSchedule
from vagus_faults.check_names import CHECK_PREFIX
from vagus_faults.check_results import FAILING_CHECK, UNKNOWN_JOB, CheckNote, FailingCheck, is_unreachable
from vagus_faults.specs import BY_CODE
from vagus_protocol.messages import CheckOrder, Service

_REVIEW_S: Final = 1.0
# If the controller stalls or its clock jumps by more than this many seconds, it may have lost a push.
_GAP_S: Final = 15.0
# Seconds that another controller gets to share a push or its absence.
_SHARING_S: Final = 90.0
# A push from outside gets this many more seconds, in which the controller would notice that its own line is down.
_LINE_S: Final = 150.0
# A push is saved and shared at once if the previous one is at least this many seconds old, or if it changes the state.
_RARE_S: Final = 600.0


class SavedPushes(Struct, frozen=True):
    """The jobs by their checks' IDs. They include every push until the Unix time `watched_at`."""

    watched_at: float = 0.0
    jobs: dict[str, JobRuns] = {}


@dataclass(slots=True)
class _Job:
    order: CheckOrder
    options: CheckOptions
    schedule: PushSchedule
    # The Unix time since which its pushes cannot arrive.
    blind_since: float = math.inf
    # The monotonic time of the latest change of its state.
    since: float | None = None


class PushChecks:
    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        # By the check's ID. None until the stored checks have been read.
        self._jobs: dict[str, _Job] | None = None
        self._runs: dict[str, JobRuns] = {}
        self._faults: dict[str, Verdict] = {}
        self._watched_at, self._reviewed_at = 0.0, -math.inf
        # `revision` counts all changes. `news` counts those that must be saved and shared at once.
        self.revision = self.news = 0

    def set(self, options: Mapping[str, CheckOptions]) -> None:
        """Replace the push checks. `options` has all checks by name."""
        before = self._jobs or {}
        self._jobs = {
            each.id: _Job(CheckOrder(name=name, target=PUSH_TARGET), each, each.push)
            for name, each in options.items()
            if each.push
        }
        for key, old in before.items():
            if job := self._jobs.get(key):
                job.blind_since, job.since = old.blind_since, old.since
            else:
                self._runs.pop(key, None)

    def runs(self, check_id: str) -> JobRuns | None:
        return self._runs.get(check_id)

    def receive(self, check_id: str, push: Push, address: str, now: float, wall: float) -> None:
        """Record a push that came from the IP address `address`."""
        if (job := (self._jobs or {}).get(check_id)) is None:
            return
        runs = self._runs_of(job, wall)
        state, is_rare = runs.state, wall - runs.ended_at >= _RARE_S
        runs.receive(push, wall)
        node = find_host(self._fleet, address)
        # A job that gets through while its node is away does not depend on that node's agent.
        runs.controller, runs.node = self._fleet.config.name, "" if self._is_away(node, now) else node
        runs.is_remote = not runs.node and reach_of(address) in (Reach.TAILNET, Reach.INTERNET)
        job.blind_since, job.since = math.inf, job.since if runs.state is state else now
        self.revision += 1
        self.news += is_rare or runs.state is not state

    def tick(self, now: float, wall: float | None, machines: MachineDetector, *, is_connected: bool) -> list[Verdict]:
        """Return the verdicts that have changed. `machines` has the rules that ignore faults."""
        if wall is None or self._jobs is None or now - self._reviewed_at < _REVIEW_S:
            return []
        elapsed_s, line = now - self._reviewed_at, self._fleet.line
        has_gap = elapsed_s > _GAP_S or abs(wall - self._watched_at - elapsed_s) > _GAP_S
        is_blind = has_gap or not is_connected or line.is_in_doubt or line.explains_failures(now)
        away: dict[str, bool] = {}
        for job in self._jobs.values():
            runs = self._runs_of(job, wall)
            if runs.state in DOWN:
                continue
            if wall < self._watched_at - _GAP_S:
                runs.set_clock_back(wall)
            if runs.node not in away:
                away[runs.node] = self._is_away(runs.node, now)
            self._review(job, runs, now, wall, is_blind=is_blind, is_away=away[runs.node])
        self._watched_at, self._reviewed_at = wall, now
        faulty = [key for key in self._jobs if self._runs[key].state in FAULTS]
        changed = (self._judge(key, now, machines) for key in dict.fromkeys((*self._faults, *faulty)))
        return list(filter(None, changed))

    def _review(self, job: _Job, runs: JobRuns, now: float, wall: float, *, is_blind: bool, is_away: bool) -> None:
        is_copy = runs.controller not in ("", self._fleet.config.name)
        if is_blind or is_away or is_copy:
            job.blind_since = min(job.blind_since, max(self._watched_at, runs.pushed_at))
            runs.note_gap(job.blind_since, wall)
        else:
            job.blind_since = math.inf
        if wall >= runs.deadline + _LINE_S * runs.is_remote + _SHARING_S * is_copy:
            state = runs.state
            runs.expire(wall, is_explained=is_away)
            self.revision += 1
            if runs.state is not state:
                job.since, self.news = now, self.news + 1

    def _runs_of(self, job: _Job, wall: float) -> JobRuns:
        if (runs := self._runs.get(job.options.id)) is None:
            runs = self._runs[job.options.id] = JobRuns(schedule=job.schedule, due_at=next_due(job.schedule, wall))
        elif runs.schedule != job.schedule:
            runs.reschedule(job.schedule, wall)
            self.revision, self.news = self.revision + 1, self.news + 1
        return runs

    def _is_away(self, node: str, now: float) -> bool:
        """Return whether a node is silent, or cut off from the controller's machine."""
        if (state := self._fleet.nodes.get(node)) is None:
            return False
        sight = self._fleet.sight(state, now)
        if state.lost_connection or state.stopped_cleanly or sight in (Sight.SILENT, Sight.STOPPED):
            return True
        return state.report is not None and is_unreachable(state.report, self._fleet.config.name)

    # --- results -----------------------------------------------------------------------------------------------------

    def _judge(self, key: str, now: float, machines: MachineDetector) -> Verdict | None:
        about, before = NodeFault("", FAILING_CHECK, CHECK_PREFIX + key), self._faults.get(key)
        job, runs = (self._jobs or {}).get(key), self._runs.get(key)
        if job is None or runs is None or runs.state not in FAULTS or machines.ignores("", about.name, FAILING_CHECK):
            state = runs.state if job and runs else RunState.NEW
            ending = IGNORED if state in FAULTS else RECOVERED if state is RunState.OK else REMOVED
            describe = fault_text.recovery if ending == RECOVERED else fault_text.title_of
            ended = Verdict("machine", about, ending, Severity.OK, describe(FAILING_CHECK, "", about.name), (), now)
            return ended if self._faults.pop(key, None) else None
        # The words are costly, and change only with these.
        stamp = f"{job.order.name} {job.options.critical} {runs.state} {runs.ended_at}"
        if before and isinstance(before.facts, MachineFault) and getattr(before.facts.facts, "order", "") == stamp:
            return None
        spec, failure = BY_CODE[FAILING_CHECK], UNKNOWN_JOB if runs.state is RunState.UNKNOWN else runs.state.value
        facts = FailingCheck(key, "", describe_runs(runs), stamp, failure=failure, note=CheckNote(job.options.critical))
        title, remedy = fault_text.title(spec, "", about.name, facts), fault_text.remedy(spec, "", facts)
        fault = MachineFault(node="", spec=spec, subject=about.name, facts=facts, brief=title, remedy=remedy)
        severity = Severity.CRITICAL if job.options.critical and runs.state in DOWN else Severity.WARNING
        since = before.since if before else job.since or now
        self._faults[key] = Verdict("machine", about, spec.code, severity, fault_text.describe(fault), (), since, fault)
        return self._faults[key]

    def adopt(self, restored: Iterable[Verdict]) -> None:
        """Watch the faults of restored incidents, so that they end if their job has recovered or its check is gone."""
        for verdict in restored:
            if verdict.kind == "machine" and not (fault := as_fault(verdict.about)).node:
                self._faults[fault.name.removeprefix(CHECK_PREFIX)] = verdict

    def statuses(self) -> Iterator[CheckStatus]:
        for key, job in (self._jobs or {}).items():
            name, runs = job.order.name, self._runs.get(key)
            if runs is None or not runs.pushed_at:
                yield CheckStatus("", name, PUSH_TARGET, job.order, CheckState.NO_PUSH, None)
                continue
            is_up = runs.state is RunState.OK
            state = CheckState.UP if is_up else CheckState.DOWN if runs.state in DOWN else CheckState.UNSEEN_PUSH
            result = Service(name=name, ok=is_up, latency_s=runs.lasted_s, reason="" if is_up else describe_runs(runs))
            yield CheckStatus("", name, PUSH_TARGET, job.order, state, result, since=job.since)

    # --- saving and sharing ------------------------------------------------------------------------------------------

    def snapshot(self) -> SavedPushes:
        jobs = {key: runs for key, runs in self._runs.items() if self._jobs is None or key in self._jobs}
        return SavedPushes(self._watched_at, jobs)

    def restore(self, saved: SavedPushes) -> None:
        self._watched_at, self._runs = saved.watched_at, dict(saved.jobs)

    def merge(self, sender: str, shared: SavedPushes) -> None:
        """Copy the later pushes that another controller knows of, and its findings about the jobs that push to it."""
        for key, theirs in shared.jobs.items():
            own = self._runs.get(key)
            pushed_at = own.pushed_at if own else 0.0
            if theirs.pushed_at > pushed_at or (theirs.pushed_at == pushed_at and theirs.controller == sender):
                self._runs[key] = theirs
                self.news += own is None or own.state is not theirs.state

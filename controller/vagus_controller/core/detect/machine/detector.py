"""Runs the table of faults on each node's reports, and gives every fault a verdict of its own."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from vagus_controller.config import HealthRule
from vagus_controller.core.detect.machine import text
from vagus_controller.core.detect.machine.fault import (
    IGNORED,
    RECOVERED,
    REMOVED,
    WELL,
    MachineFault,
    fault_id,
)
from vagus_controller.core.detect.machine.rules import rules_of
from vagus_controller.core.detect.machine.tracker import FaultRecord, FaultTracker
from vagus_controller.core.detect.machine.variants import covering
from vagus_controller.core.detect.subject import NodeFault, as_fault
from vagus_controller.core.detect.thresholds import NO_THRESHOLDS, Thresholds
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.models.records import Severity, rank
from vagus_faults.check_names import CHECK_PREFIX
from vagus_faults.check_results import EXPIRING_CERTIFICATE, FAILING_CHECK, FailingCheck
from vagus_faults.fleet_findings import FleetFindings
from vagus_faults.observation import ClaimRefusal, Observation, RepairNote, Surroundings
from vagus_faults.oom import EPISODE_S, ETCD, SERVICE
from vagus_faults.rules import NodeRules
from vagus_faults.spec import FaultSpec
from vagus_faults.specs import BY_CODE, SPECS, hardware, network
from vagus_faults.specs.memory import OutOfMemory
from vagus_faults.specs.tailscale import BROKEN_TAILSCALE
from vagus_faults.trends import SavedTrends, Trends
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import ActiveServices, Report, System, Timer, Workload

_NOTHING_KNOWN: Final = Surroundings()
_OF_SERVICES: Final = (BY_CODE[FAILING_CHECK], BY_CODE[EXPIRING_CERTIFICATE])
_POSITION: Final = {spec: index for index, spec in enumerate(SPECS)}


class _Machine:
    def __init__(self) -> None:
        self.trends = Trends()
        self.tracker = FaultTracker()
        # The latest verdict on each fault, by the fault's ID, the most serious first.
        self.verdicts: dict[str, Verdict] = {}
        # Whether an earlier controller process had reports from the node.
        self.was_known = False
        # What the table of faults saw in the latest report.
        self.seen: Observation | None = None

    @property
    def has_reported(self) -> bool:
        return self.trends.reported_at is not None


class MachineDetector:
    def __init__(
        self,
        thresholds: Thresholds = NO_THRESHOLDS,
        rules: tuple[HealthRule, ...] = (),
        site_of: Callable[[str], str] = lambda _node: "",
    ) -> None:
        self._thresholds = thresholds
        self._site_of = site_of
        self._machines: defaultdict[str, _Machine] = defaultdict(_Machine)
        self._findings = FleetFindings(self._is_reporting, self._holders)
        self._refusals: Mapping[str, Sequence[ClaimRefusal]] = {}
        self._updates: list[Verdict] = []
        # The number of nodes that have joined the fleet since this process started.
        self.joined = 0
        self.reconfigure(rules)

    def reconfigure(self, rules: tuple[HealthRule, ...]) -> None:
        self._rules = rules
        self._rules_cache: dict[tuple[str, str], NodeRules] = {}

    # --- results -----------------------------------------------------------------------------------------------------

    def pop_updates(self) -> list[Verdict]:
        """Return the verdicts that changed since the last call."""
        updates, self._updates = self._updates, []
        return updates

    def verdicts(self, node: str) -> Collection[Verdict]:
        """Return a verdict for each of the node's faults, the most serious first. Its facts are a `MachineFault`."""
        return self._machines[node].verdicts.values() if node in self._machines else ()

    def ignored(self, node: str) -> list[tuple[Verdict, str]]:
        """Return a verdict for each of the node's ignored faults, with the name of the rule that ignores it."""
        return [(_verdict(node, each, None), each.ignored_by(self.rules(node))) for each in self._ignored(node)]

    def ignores(self, node: str, subject: str, variant: str) -> bool:
        return self.rules(node).ignores(subject, covering(variant))

    def last_seen(self, node: str) -> Observation | None:
        """Return what the table of faults saw in the node's latest report."""
        return self._machines[node].seen if node in self._machines else None

    def is_hidden(self, node: str, code: str, subject: str) -> bool:
        """Return whether the node's latest report could not have shown that fault, as with an unreadable sensor."""
        seen = self.last_seen(node)
        return seen is not None and all(spec.is_hidden(seen, subject) for spec in SPECS if spec.code == code)

    def clearing(self) -> Iterator[Verdict]:
        """Yield the faults whose condition has gone, and that will end at that time unless it returns."""
        for machine in (each for each in self._machines.values() if each.verdicts):
            stages = _leading_stages(machine.tracker.records.values())
            yield from (verdict for name, verdict in machine.verdicts.items() if stages[name].absent_s)

    def count_ignored(self, node: str) -> int:
        return len(self._ignored(node))

    def _ignored(self, node: str) -> list[FaultRecord]:
        """Leave out a fault while a worse stage of it is reported."""
        if (machine := self._machines.get(node)) is None or not machine.tracker.ignored:
            return []
        stages = _leading_stages(record for record in machine.tracker.ignored.values() if record.is_fault)
        return [
            record
            for name, record in stages.items()
            if name not in machine.verdicts or rank(machine.verdicts[name].severity) <= rank(record.severity)
        ]

    def rules(self, node: str) -> NodeRules:
        key = node, self._site_of(node)
        if key not in self._rules_cache:
            self._rules_cache[key] = rules_of(self._rules, *key)
        return self._rules_cache[key]

    def active_services(self, node: str) -> ActiveServices | None:
        return self._machines[node].trends.units.active if node in self._machines else None

    def timers(self, node: str) -> tuple[Timer, ...] | None:
        units = self._machines[node].trends.units if node in self._machines else None
        return units.timers if units is not None and units.knows_timers else None

    def workloads(self, node: str) -> tuple[Workload, ...] | None:
        return self._machines[node].trends.workloads.listed if node in self._machines else None

    def temperature_limit(self, node: str, system: System) -> float:
        return hardware.temperature_limit(self._thresholds.for_node(node), system)

    # --- inputs ------------------------------------------------------------------------------------------------------

    def on_report(self, node: str, report: Report, now: float, around: Surroundings = _NOTHING_KNOWN) -> None:
        machine = self._machines[node]
        if not (machine.has_reported or machine.was_known):
            machine.tracker.joined_at = now
            self.joined += 1
        machine.trends.observe(report, now)
        self._findings.observe(report)
        self._findings.checks.observe(report, around.checks, machine.trends.watched_s, now, around.wall_offset)
        for service in report.services:
            if service.peer in self._machines:
                self._machines[service.peer].trends.oom.track(SERVICE + service.name, now, running=service.ok)
        self._run(SPECS, report, around, machine.trends.step_s, now)
        self._follow_checks_of_silent_nodes(node, around, machine.trends.step_s, now)

    def set_refusals(self, refusals: Mapping[str, Sequence[ClaimRefusal]], now: float) -> None:
        """Update the refused claims. This does not wait for a report, because a refused node may have no broker."""
        before, self._refusals = self._refusals, refusals
        for node in sorted(before.keys() | refusals.keys()):
            if before.get(node) != refusals.get(node):
                self._run((network.REFUSED_ADDRESS,), Report.empty(node), _NOTHING_KNOWN, 0.0, now)

    def on_presence(self, state: NodeState | None, now: float) -> None:
        """Forget a node's running measurements when its agent shuts down. Its faults stay until the next report."""
        if state is not None and state.stopped_cleanly and state.name in self._machines:
            self._findings.on_agent_stopped(state.name)
            self._machines[state.name].trends.oom.on_agent_stopped()

    def reword(self) -> None:
        """Describe the present faults again, because a node's label or a check's name has changed."""
        for node, machine in self._machines.items():
            for name, old in machine.verdicts.items():
                if isinstance(fault := old.facts, MachineFault):
                    remedy = text.remedy(fault.spec, node, fault.facts, fault.repair, fault.more_remedy)
                    fault = replace(
                        fault, brief=text.title(fault.spec, node, fault.subject, fault.facts), remedy=remedy
                    )
                    if (reason := text.describe(fault)) != old.reason:
                        machine.verdicts[name] = replace(old, reason=reason, facts=fault)
                        self._updates.append(machine.verdicts[name])

    def _is_reporting(self, node: str, now: float) -> bool:
        return node in self._machines and self._machines[node].trends.is_current(now)

    def _holders(self, code: str, subject: str) -> Iterator[tuple[str, object]]:
        for node, machine in self._machines.items():
            record = machine.tracker.records.get((code, subject)) or machine.tracker.ignored.get((code, subject))
            if record and record.is_fault:
                yield node, record.facts

    def _follow_checks_of_silent_nodes(self, source: str, around: Surroundings, step_s: float, now: float) -> None:
        """A silent node keeps the open faults of its checks, so the node that runs them now must advance them."""
        own = around.checks.ordered(source) or ()
        for node, machine in self._machines.items() if own else ():
            if machine.tracker.records and not machine.trends.is_current(now):
                held = (subject.removeprefix(CHECK_PREFIX) for _, subject in machine.tracker.faults)
                if any(around.checks.runner(each) == source for each in held):
                    self._run(_OF_SERVICES, Report.empty(node), around, step_s, now)

    def _run(
        self, specs: Sequence[FaultSpec[Any]], report: Report, around: Surroundings, step_s: float, now: float
    ) -> None:
        node = report.node
        machine = self._machines[node]
        # Restored faults have no verdict yet, and may end with the node's first report.
        before = _leading_stages(machine.tracker.records.values())
        seen = Observation(
            report=report,
            now=now,
            around=around,
            limits=self._thresholds.for_node(node),
            rules=self.rules(node),
            trends=machine.trends,
            fleet=self._findings,
            refusals=self._refusals.get(node, ()),
            faults=machine.tracker.faults,
        )
        if specs is SPECS:
            machine.seen = seen
        dropped = machine.tracker.update(seen, specs, step_s)
        after = _leading_stages(machine.tracker.records.values())
        previous = machine.verdicts
        repair = machine.seen.around.repair if machine.seen is not None else None
        machine.verdicts = {name: _verdict(node, record, previous.get(name), repair) for name, record in after.items()}
        self._updates += [verdict for name, verdict in machine.verdicts.items() if verdict is not previous.get(name)]
        for name, record in before.items():
            if name not in after:
                self._updates.append(_ending(node, record, dropped.get(name, RECOVERED if after else WELL), now))

    # --- saving and restoring state ----------------------------------------------------------------------------------

    def dump_state(self, now: float) -> bytes:
        """Return what takes long to learn: the usual CPU jobs and the history of the disks."""
        known = {node: each for node, each in self._machines.items() if each.was_known or each.has_reported}
        return msgspec.json.encode({node: machine.trends.save(now) for node, machine in known.items()})

    def restore(self, state: bytes, now: float) -> str:
        """Restore the result of `dump_state`. If it is corrupt, restore nothing and return the error."""
        try:
            nodes = from_json(state, dict[str, SavedTrends])
        except msgspec.MsgspecError as error:
            return str(error)
        for node, saved in nodes.items():
            self._machines[node].trends.restore(saved, now)
            self._machines[node].was_known = True
        return ""

    def open_faults(self, *, ignored: bool = False) -> Iterator[tuple[str, FaultRecord]]:
        """Yield the reported or the `ignored` faults to save, each with its node."""
        for node, machine in self._machines.items():
            records = (machine.tracker.ignored if ignored else machine.tracker.records).values()
            yield from ((node, record) for record in records if record.is_fault and record.facts is not None)

    def restore_fault(self, node: str, fault: FaultRecord) -> None:
        self._machines[node].tracker.records[fault.spec.code, fault.subject] = fault
        self._machines[node].was_known = True

    def restore_ignored(self, node: str, fault: FaultRecord) -> None:
        self._machines[node].tracker.ignored[fault.spec.code, fault.subject] = fault

    def adopt(self, restored: Iterable[Verdict]) -> None:
        """Watch the faults of restored incidents, so that they end even if the faults themselves were not saved."""
        for verdict in restored:
            is_removed = any((each.key, each.state) == (verdict.key, REMOVED) for each in self._updates)
            # The fault of a push check has no node.
            if verdict.kind != "machine" or is_removed or not verdict.subject:
                continue
            fault = as_fault(verdict.about)
            rows = (spec for spec in SPECS if spec.code == verdict.state)
            spec = min(rows, key=lambda row: row.severity is not verdict.severity, default=None)
            if spec is None or spec.family != fault.family:
                # Only a newer release knows this fault.
                self._updates.append(replace(verdict, state=IGNORED, severity=Severity.OK))
            elif fault.id not in _leading_stages(self._machines[fault.node].tracker.records.values()):
                self.restore_fault(fault.node, FaultRecord(spec, fault.name, None, verdict.since, is_fault=True))

    def retain(self, nodes: Collection[str]) -> None:
        """Forget every node that is not in `nodes`. The saved state may include nodes that have left the fleet."""
        for node in self._machines.keys() - set(nodes):
            del self._machines[node]
        facts = (record.facts for _, record in (*self.open_faults(), *self.open_faults(ignored=True)))
        self._findings.checks.removed = {each.source for each in facts if isinstance(each, FailingCheck)} - {*nodes}


def _leading_stages(records: Iterable[FaultRecord]) -> dict[str, FaultRecord]:
    """Return the worst stage of each fault by the fault's ID, the most serious first, and then the newest."""
    shown = (record for record in records if record.severity is not Severity.OK)
    stages: dict[str, FaultRecord] = {}
    for record in sorted(shown, key=lambda each: (-rank(each.severity), _POSITION[each.spec], -each.began_at)):
        stages.setdefault(fault_id(record.spec, record.subject), record)
    return stages


def _verdict(node: str, record: FaultRecord, previous: Verdict | None, repair: RepairNote | None = None) -> Verdict:
    """Return the verdict on a fault, or `previous` itself if nothing has changed."""
    spec, subject = record.spec, record.subject
    # A consequence, such as failing DNS, mentions only a planned restart. Its cause explains why there is none.
    is_cause = spec.code == BROKEN_TAILSCALE
    if repair is not None and not (spec.ends_with_repair and (is_cause or repair.is_planned)):
        repair = None
    if previous is not None and isinstance(old := previous.facts, MachineFault):
        is_same = (old.spec, old.facts, old.is_hidden, old.repair) == (spec, record.facts, record.is_hidden, repair)
        is_same = is_same and old.more_remedy == record.more_remedy
        if is_same and (previous.severity, old.risen_from) == (record.severity, record.risen_from):
            return previous
    fault = MachineFault(
        node=node,
        spec=spec,
        subject=subject,
        facts=record.facts,
        at_joining=record.at_joining,
        is_hidden=record.is_hidden,
        risen_from=record.risen_from,
        brief=text.title(spec, node, subject, record.facts),
        remedy=text.remedy(spec, node, record.facts, repair, record.more_remedy),
        more_remedy=record.more_remedy,
        repair=repair,
        awaiting_restart=(node,) if is_cause and repair and repair.is_planned else (),
        unrepaired=(node,) if is_cause and repair and repair.is_held_back else (),
    )
    about = NodeFault(node, spec.family, subject)
    return Verdict("machine", about, spec.code, record.severity, text.describe(fault), (), record.began_at, fault)


def _ending(node: str, record: FaultRecord, state: str, now: float) -> Verdict:
    describe = text.recovery if state in (WELL, RECOVERED) else text.title_of
    reason = describe(record.spec.code, node, record.subject)
    about = NodeFault(node, record.spec.family, record.subject)
    # An OOM kill is a moment that stays on show for a while. If it has killed etcd, it lasts until etcd is back.
    is_moment = isinstance(record.facts, OutOfMemory) and ETCD not in record.facts.victims
    gone_at = max(now - record.absent_s - EPISODE_S * is_moment, record.began_at)
    if isinstance(record.facts, FailingCheck) and record.absent_s:
        # A check's result holds until its next run, as in its list of outages.
        gone_at = record.absent_at
    return Verdict("machine", about, state, Severity.OK, reason, (), gone_at)

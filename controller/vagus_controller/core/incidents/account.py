"""The account of what is wrong now: one entry for each cause. The page and `vagusctl` only select from it.

Each incident with an ongoing problem has an entry, even if it is too new to be announced or an operator has resolved
it. The problems that no incident may hold yet, such as those in a grace period, are grouped and worded in the same way.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

from msgspec.structs import replace

from vagus_controller.core.assessment.problem import ALERTING, Assessment, FleetProblem, Key, classify_verdict
from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.detect.liveness.detector import LivenessDetector
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents import account_text as text
from vagus_controller.core.incidents import remarks
from vagus_controller.core.incidents.entries import Entry, entry_of, members, place_of, with_ids
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.incidents.shared import SharedFault
from vagus_controller.core.incidents.shared_text import describe_shared
from vagus_controller.core.skipping import Results
from vagus_controller.models.records import Severity, rank
from vagus_faults.check_results import FAILING_CHECK

# An entry is worded again after this many seconds, for the inputs that are not compared, such as the nodes' labels.
_REWORD_S: Final = 30.0
# In a large fleet, a fault gets one entry for all its nodes if at least this many incidents have it.
_MIN_SHARED: Final = 3
# The controller may learn of an etcd election up to this many seconds before it detects the fault that caused it.
_VERDICT_LAGS_S: Final = 15.0
_REPORTING: Final = (LivenessState.FRESH, LivenessState.LATE)
# Among equally severe entries, these kinds come first.
_FIRST: Final = {kind: index for index, kind in enumerate(("controller", "quorum", "liveness", "link", "move", "load"))}


class AccountSources(Protocol):
    """The parts of the engine that the account reads."""

    fleet: Fleet
    failover: FailoverPolicy
    liveness: LivenessDetector
    machines: MachineDetector
    quorum: QuorumDetector
    quorum_verdict: Verdict
    observer: Verdict
    started: float

    @property
    def assessment(self) -> Assessment: ...


class Account(NamedTuple):
    """The entries, the most severe first, and those that explain the state of each pair."""

    entries: tuple[Entry, ...]
    by_pair: dict[Pair, list[Entry]]


class Accountant:
    """Builds the account when it is first read after a tick. Only an incident that has changed is worded again."""

    def __init__(
        self, sources: AccountSources, tracker: Incidents, fixes_for: Callable[[IncidentReport], Sequence[str]]
    ) -> None:
        self._sources = sources
        self._tracker = tracker
        self._fixes_for = fixes_for
        self._account: Results[None, Account] = Results()
        self._entries: Results[Incident, Entry] = Results()
        self._previews: Results[None, list[Incident]] = Results()

    def read(self, now: float) -> Account:
        # A check's fault lasts a little longer than its failure, but the page already shows the check as up.
        passing = {each.key for each in self._sources.machines.clearing() if each.state == FAILING_CHECK}
        inputs = self._tracker.revision, self._sources.observer, dict(self._sources.failover.intents), passing
        if (account := self._account.get(None, inputs, now)) is None:
            account = Account(tuple(with_ids(self._build(passing, now))), {})
            for entry in account.entries:
                for pair in entry.affected:
                    account.by_pair.setdefault(pair, []).append(entry)
            self._account.keep(None, inputs, now + _REWORD_S, account)
        return account

    def _build(self, passing: set[Key], now: float) -> list[Entry]:
        sources, tracker = self._sources, self._tracker
        if (observer := sources.observer).state != "connected":
            # All that the controller knows about the fleet is out of date.
            return [replace(remarks.no_contact(observer), incident=tracker.incident_of(observer.key))]
        if not sources.fleet.nodes:
            return []
        incidents = dict.fromkeys((*tracker.ongoing(), *self._preview(now)))
        self._entries.retain(incidents.__contains__)
        entries = [self._entry(each, passing, now) for each in incidents]
        if tracker.is_large_fleet:
            entries = list(self._share(entries, {each.record.id for each in incidents if each.record.acknowledged_by}))
        entries += remarks.of_fleet(
            sources.fleet, sources.failover, {p for each in entries for p in each.affected}, now
        )
        entries.sort(key=lambda each: (_FIRST.get(each.kind, len(_FIRST)), -each.pairs, each.targets))
        present = {each.cause for each in incidents}
        entries += (self._dormant(each, now, has_returned=each.cause in present) for each in tracker.between())
        return self._with_etcd(sorted(entries, key=lambda each: -rank(each.severity)), now)

    def _preview(self, now: float) -> list[Incident]:
        """Return a passing incident for each cause of the problems that no incident holds."""
        sources = self._sources
        problems: dict[Key, FleetProblem] = {
            each.key: FleetProblem.of(each)
            for node, liveness in sources.liveness.verdicts.items()
            for each in (sources.machines.verdicts(node) if liveness.state in _REPORTING else [liveness])
            if each.kind == "liveness" or each.severity is Severity.INFO
        }
        problems |= sources.assessment.problems
        hindered, cause_of = set(sources.failover.links.hindered()), self._tracker.cause_of
        new = [each for each in problems.values() if cause_of(each.key) is None and _is_news(each, hindered)]
        inputs = tuple((each.key, each.verdict.state, each.rating, each.verdict.facts.outline) for each in new)
        if (incidents := self._previews.get(None, inputs, now)) is None:
            incidents = self._tracker.preview(new, now)
            self._previews.keep(None, inputs, now + _REWORD_S, incidents)
        return incidents

    def _entry(self, incident: Incident, passing: set[Key], now: float) -> Entry:
        record, sources = incident.record, self._sources
        troubles = [
            (each.state, each.measured, each.rated.rating, each.facts.outline) for each in incident.active_troubles()
        ]
        texts = record.title, record.called, record.did, incident.series.times, passing & incident.troubles.keys()
        inputs = record.id, record.state, texts, troubles, sources.assessment.traffic_flows, len(sources.fleet.nodes)
        if (entry := self._entries.get(incident, inputs, now)) is None:
            report = self._tracker.present(incident, now)
            left = {name: each for name, each in report.faults.items() if each.key not in passing}
            report = replace(report, faults=left or report.faults)
            entry = entry_of(report, incident.began, sources.fleet, self._fixes_for(report))
            entry = entry if left else replace(entry, text=incident.past_tense(entry.title))
            self._entries.keep(incident, inputs, now + _REWORD_S, entry)
        return entry

    def _share(self, entries: Iterable[Entry], acknowledged: set[int]) -> Iterator[Entry]:
        groups: dict[SharedFault | None, list[Entry]] = defaultdict(list)
        for entry in sorted(entries, key=lambda each: each.nodes):
            groups[entry.shared if entry.scope == "node" else None].append(entry)
        for fault, same in groups.items():
            if fault is None or len(same) < _MIN_SHARED:
                yield from same
                continue
            advice = {node: each.advice_by_node.get(node, each.advice) for each in same for node in each.nodes}
            nodes = tuple(advice)
            title = text.shared(describe_shared(fault, nodes), nodes)
            # The entry counts as acknowledged only if all of its incidents are.
            numbers = filter(None, (each.incident for each in same))
            yield replace(
                same[0],
                title=title,
                text=title,
                targets=nodes,
                nodes=nodes,
                pairs=sum(each.pairs for each in same),
                incident=min(numbers, key=acknowledged.__contains__, default=None),
                advice_by_node=advice,
                health_ids=tuple(name for each in same for name in each.health_ids),
                began=min(each.began or 0.0 for each in same),
                affected=frozenset().union(*(each.affected for each in same)),
            )

    def _dormant(self, incident: Incident, now: float, *, has_returned: bool) -> Entry:
        """Describe a recurring fault between two occurrences."""
        brief, fleet = incident.brief(now), self._sources.fleet
        scope, targets = place_of(brief.cause)
        # A node that is not reporting may have the fault right now.
        nodes = incident.cause.parts if scope == "pair" else members(fleet, scope, targets)
        states = map(self._sources.liveness.verdicts.get, nodes)
        is_absent = all(each is not None and each.state == LivenessState.FRESH for each in states)
        is_absent = is_absent and not has_returned and not (brief.cause.kind == "controller" and fleet.line.is_down)
        title = text.heading(brief.title, fleet.nodes)
        return Entry(
            kind="incident",
            severity=brief.severity,
            title=title,
            text=text.absent(title) if is_absent else title,
            advice=brief.advice or text.see_incident(brief.id),
            scope=scope,
            targets=targets,
            incident=brief.id,
            dormant=True,
            began=incident.opened,
        )

    def _with_etcd(self, entries: list[Entry], now: float) -> list[Entry]:
        """Make the first fault that hit traffic say whether etcd kept its leader, once the reports can show that."""
        sources, verdict = self._sources, self._sources.quorum_verdict
        first = next((each for each in entries if each.hit_traffic and each.severity in ALERTING), None)
        if first is None or first.began is None or verdict.state != "healthy" or verdict.severity in ALERTING:
            return entries
        changed_at, seen_from = sources.quorum.leader_changed_at, first.began - _VERDICT_LAGS_S
        has_elected = changed_at is not None and changed_at >= seen_from
        was_watched = sources.started < seen_from and verdict.since < first.began
        if has_elected or (was_watched and now - first.began >= sources.quorum.election_timers.election_visible_s):
            entries[entries.index(first)] = replace(first, text=text.with_leader(first.text, is_new=has_elected))
        return entries


def _is_news(problem: FleetProblem, hindered: set[Pair]) -> bool:
    """Return whether a problem outside the incidents is news. A link is not if its node's agent is only starting."""
    verdict = problem.verdict
    if verdict.kind not in ("link", "stuck"):
        return True
    is_failing = verdict.state in UNUSABLE or verdict.link.pair in hindered or classify_verdict(verdict) == "bad"
    return is_failing and problem.severity in ALERTING and not problem.is_masked

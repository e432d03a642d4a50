"""Rates the verdicts by their effect on the fleet.

Most problems keep their detector's severity. A link or a pair is critical exactly if traffic is lost, whatever the
cause. The exception is a link that an unreachable node masks, because that node's problem is rated already.
A monitored pair that carries only probes loses no traffic, and is critical only as evidence that a node is isolated.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from vagus_controller.core.assessment.isolation import Isolation
from vagus_controller.core.assessment.kinds import CONTROLLER_KINDS, SELF_REPORTED, row_of
from vagus_controller.core.assessment.outages import OutageClocks
from vagus_controller.core.assessment.problem import (
    Assessment,
    FleetProblem,
    Key,
    PairTraffic,
    classify_verdict,
    nodes_of,
)
from vagus_controller.core.assessment.reboots import CleanReboots
from vagus_controller.core.assessment.traffic import ARRIVING, LOSING, PairImpact, PairImpacts
from vagus_controller.core.detect.link.status import DEAD, UNUSABLE, Condition
from vagus_controller.core.detect.liveness.evidence import unwitnessed_since
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.subject import as_link
from vagus_controller.core.detect.verdict import LinkFacts, Verdict
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import AgentGap
from vagus_controller.models.records import Severity, rank

NOT_REPORTING: Final = (LivenessState.DOWN, LivenessState.OFFLINE, LivenessState.UNKNOWN, LivenessState.CUT_OFF)
# The states of a node that answers no probes, the most certain first.
_FAILS_PROBES: Final = (LivenessState.DOWN, LivenessState.DUPLICATE, LivenessState.OFFLINE, LivenessState.UNKNOWN)
# All peers notice within this many seconds of each other that a node has become unreachable.
_NOTICED_WITHIN_S: Final = 30.0


class Assessor:
    """Collects the verdicts, which the detectors pass on only when they change, and keeps the latest assessment."""

    def __init__(self, fleet: Fleet, failover: FailoverPolicy, reboots: CleanReboots | None = None) -> None:
        self.current = Assessment()
        # The keys of the verdicts that a clean reboot explains.
        self.planned: set[Key] = set()
        self._reboots = reboots
        self._fleet = fleet
        self._failover = failover
        self._verdicts: dict[Key, Verdict] = {}
        self._impacts = PairImpacts(fleet, failover)
        self._isolation = Isolation(fleet, failover.links)
        self._clocks = OutageClocks(fleet)
        self._topology = fleet.topology
        self._passed_on = self.current.problems

    @property
    def is_calm(self) -> bool:
        """Whether every verdict is OK, or only a remark about a machine. The assessment then stays empty."""
        return all(
            each.kind in ("load", "machine") and classify_verdict(each) != "bad" for each in self._verdicts.values()
        )

    def update(self, verdicts: Iterable[Verdict], now: float) -> None:
        for verdict in verdicts:
            if verdict.severity is Severity.OK:
                self._verdicts.pop(verdict.key, None)
            else:
                self._verdicts[verdict.key] = verdict
        if self._topology != self._fleet.topology:
            self._topology = self._fleet.topology
            self._verdicts = {key: each for key, each in self._verdicts.items() if not is_removed(self._fleet, key)}
            self._impacts.prune()
        self.current = self._assess(now)

    def pop_changes(self, reported: Iterable[Verdict], held: Container[Key] = ()) -> list[FleetProblem]:
        """Return the `reported` verdicts with their ratings, and the other problems that have changed since last time.

        `held` has the keys of the verdicts that a grace period holds back.
        """
        before, problems = self._passed_on, self.current.problems
        self._passed_on = problems
        unrated = (key for key in before if key not in problems and key in self._verdicts)
        changes = {key: replace(before[key], is_rated=False) for key in unrated}
        changes |= {key: each for key, each in problems.items() if each != before.get(key)}
        changes |= {each.key: problems.get(each.key) or FleetProblem.of(each, is_rated=False) for each in reported}
        return [replace(each, is_expected=True) if key in held else each for key, each in changes.items()]

    def _assess(self, now: float) -> Assessment:
        verdicts, fleet, previous = self._verdicts, self._fleet, self.current
        bad = [verdict for verdict in verdicts.values() if classify_verdict(verdict) == "bad"]
        self.planned = self._reboots.explained(bad, now) if self._reboots is not None else set()
        if (own := verdicts.get(("controller", fleet.config.name))) is not None and own.state != "connected":
            # Without contact, only the controller's own problems and a reported loss of quorum are certain.
            certain = (each for each in bad if each.kind in CONTROLLER_KINDS or each.state == "lost")
            problems = _dated(map(FleetProblem.of, certain), previous, now)
            self._clocks.date(problems, previous.problems, {}, now)
            return Assessment(problems, unconfirmed=previous.unconfirmed)
        liveness = {each.subject: each for each in bad if each.kind == "liveness"}
        absent = {node for node, verdict in liveness.items() if verdict.state in NOT_REPORTING}
        pairs = {as_link(subject).pair for kind, subject in verdicts if kind in ("link", "stuck")}
        impacts = {
            pair: self._impacts.measure(verdicts, pair, now)
            for pair in pairs
            if not self._failover.links.is_hidden(fleet, pair)
        }
        # Listing what nobody can probe withdraws any earlier claim about its traffic.
        unprobed = [
            verdict
            for key, verdict in verdicts.items()
            if key[0] in ("link", "stuck") and verdict.state == Condition.UNKNOWN
            if key[0] == "stuck" or _lacks_agent(verdict) or absent.issuperset(nodes_of(key))
        ]
        # A link that is still coming up opens no incident, but it keeps the headline from saying "All is well".
        starting = [each for each in verdicts.values() if isinstance(each.facts, LinkFacts) and each.facts.starting]
        self._isolation.update(impacts, {node for node, each in liveness.items() if each.state in _FAILS_PROBES}, now)
        problems = _dated(_rate([*bad, *unprobed, *starting], absent, impacts, self._isolation), previous, now)
        _date_dead_nodes(problems, fleet)
        for key, problem in problems.items():
            if liveness and problem.traffic is not None and not problem.isolated:
                problems[key] = _with_mask(problem, problems, fleet)
        self._clocks.date(problems, previous.problems, impacts, now)
        problems |= {key: replace(problems[key], is_planned=True) for key in self.planned & problems.keys()}
        doubtful = (
            key for key in verdicts if key[0] == "liveness" and not monitoring.is_peripheral(fleet, str(key[1]))
        )
        traffic_flows = (
            all(_loses_nothing(fleet, pair, impact) for pair, impact in impacts.items())
            and not any(problem.is_outage for key, problem in problems.items() if row_of(key[0]).loses_traffic)
            and all(key in problems and not problems[key].is_outage for key in doubtful)
        )
        unconfirmed = frozenset(pair for pair, impact in impacts.items() if impact.traffic not in ARRIVING)
        return Assessment(problems, traffic_flows, frozenset(_cut_off_pairs(problems)), unconfirmed)


def is_removed(fleet: Fleet, key: Key) -> bool:
    """Return whether `key` names a link or pair that the fleet does not have."""
    if key[0] not in ("link", "stuck"):
        return False
    pair, path = as_link(key[1])
    return not fleet.has(pair) or (path != "" and path not in fleet.paths_of(pair))


def _lacks_agent(verdict: Verdict) -> bool:
    return isinstance(verdict.facts, LinkFacts) and verdict.facts.lacks_agent


def _loses_nothing(fleet: Fleet, pair: Pair, impact: PairImpact) -> bool:
    if impact.traffic is PairTraffic.UNKNOWN and impact.is_witness_pair:
        return not monitoring.has_traffic(fleet, pair)
    return impact.traffic in ARRIVING and not impact.cut_by_move


def _cut_off_pairs(problems: Mapping[Key, FleetProblem]) -> Iterator[Pair]:
    for (_, subject), problem in problems.items():
        if (problem.in_use or problem.traffic is PairTraffic.LOST) and problem.verdict.state in UNUSABLE:
            is_node_down = bool(problem.masked_by) and problems["liveness", problem.masked_by].is_outage
            is_unmeasured = problem.traffic in (PairTraffic.UNKNOWN, PairTraffic.IDLE)
            if problem.traffic in LOSING or problem.isolated or (is_unmeasured and is_node_down):
                yield as_link(subject).pair


def _rate(
    verdicts: list[Verdict], absent: set[str], impacts: Mapping[Pair, PairImpact], isolation: Isolation
) -> Iterator[FleetProblem]:
    for verdict in verdicts:
        if verdict.kind in ("link", "stuck"):
            impact = impacts.get(verdict.link.pair, PairImpact(PairTraffic.UNKNOWN, frozenset(), ()))
            yield _rate_link(verdict, impact, isolation)
        elif verdict.kind not in SELF_REPORTED or verdict.subject not in absent:
            yield FleetProblem.of(verdict)


def _rate_link(verdict: Verdict, impact: PairImpact, isolation: Isolation) -> FleetProblem:
    in_use = verdict.link.path in impact.paths_in_use
    left_primary = isinstance(verdict.facts, LinkFacts) and bool(verdict.facts.lost_in_a_move) and not in_use
    cut = impact.cut_by_move if left_primary or verdict.state == "forwarding-cut" else ()
    is_dead = verdict.state in DEAD and impact.traffic in (PairTraffic.LOST, PairTraffic.IDLE)
    unreached = tuple(node for node in nodes_of(verdict.key) if node in isolation.unreached) if is_dead else ()
    isolated = tuple(node for node in unreached if node in isolation.isolated)
    is_outage = bool(cut or isolated) or (
        impact.traffic in LOSING and (verdict.state in UNUSABLE or verdict.state == "stuck")
    )
    severity = Severity.WARNING if _lacks_agent(verdict) else min(verdict.severity, Severity.WARNING, key=rank)
    return FleetProblem(
        verdict=verdict,
        severity=Severity.CRITICAL if is_outage else severity,
        since=verdict.since,
        is_outage=is_outage,
        traffic=impact.traffic,
        in_use=in_use,
        cut_by_move=cut,
        unreached=unreached,
        isolated=isolated,
        is_evidence=impact.is_witness_pair and impact.traffic not in LOSING,
    )


def fails_probes(node: Verdict, link: Verdict) -> bool:
    """Return whether the state of an end or relay is enough to make the link's probes fail."""
    # A dead link of a stopped agent is known to be down even without that agent.
    is_pinged = node.state == LivenessState.OFFLINE and link.state in DEAD and node.subject in nodes_of(link.key)
    return node.state in _FAILS_PROBES and not is_pinged


def _with_mask(problem: FleetProblem, problems: Mapping[Key, FleetProblem], fleet: Fleet) -> FleetProblem:
    """Rate a link no higher than an end or relay that answers no probes, unless it loses traffic of its own."""
    facts, ends = problem.verdict.facts, nodes_of(problem.key)
    nodes = (*ends, *(facts.relays if isinstance(facts, LinkFacts) else ()))
    liveness = filter(None, (problems.get(("liveness", node)) for node in nodes))
    if not (silent := [each for each in liveness if fails_probes(each.verdict, problem.verdict)]):
        return problem
    node = min(silent, key=lambda each: (each.key[1] not in ends, _FAILS_PROBES.index(each.verdict.state), each.since))
    name, state = node.verdict.subject, node.verdict.state
    # Traffic that was lost before the node failed is still the link's own loss.
    has_lost_with_it = not problem.is_outage or (node.is_outage and problem.since >= node.since)
    is_away = state == LivenessState.DUPLICATE or (state == LivenessState.DOWN and has_lost_with_it)
    if name in ends:
        is_masked = is_away or not problem.is_outage
    else:
        # A relay keeps forwarding without its agent, and the traffic that other pairs lose is their own loss.
        is_restarting = fleet.nodes[name].agent_gap is AgentGap.RESTARTING
        is_masked = problem.is_masked or ((is_away or is_restarting) and not problem.is_outage)
    severity = min(problem.severity, node.severity, Severity.WARNING, key=rank)
    return replace(problem, severity=severity, masked_by=name) if is_masked else problem


def _dated(problems: Iterable[FleetProblem], previous: Assessment, now: float) -> dict[Key, FleetProblem]:
    dated = {}
    for problem in problems:
        before = previous.problems.get(problem.key)
        since = before.since if before is not None and _stage(before) == _stage(problem) else now
        dated[problem.key] = replace(problem, since=since)
    return dated


def _stage(problem: FleetProblem) -> tuple[bool, str]:
    return problem.is_outage, classify_verdict(problem.verdict)


def _date_dead_nodes(problems: dict[Key, FleetProblem], fleet: Fleet) -> None:
    """Date each unreachable node by the links that failed with it."""
    links = defaultdict(list)
    for problem in problems.values():
        if problem.traffic is PairTraffic.IDLE or (problem.traffic is PairTraffic.LOST and problem.is_outage):
            for node in nodes_of(problem.key):
                links[node].append(problem)
    for (kind, _), outage in problems.items():
        if kind != "liveness" or not outage.is_outage or outage.verdict.state != LivenessState.DOWN:
            continue
        node, starts, noticed_from = outage.verdict.subject, [outage.since], outage.verdict.since - _NOTICED_WITHIN_S
        report_at = (fleet.nodes[node].report_at if links[node] else None) or 0.0
        if lost := [link for link in links[node] if link.traffic is PairTraffic.LOST]:
            last = max(lost, key=lambda link: (link.in_use, link.since))
            starts += (link.since for link in lost if link.since >= max(last.since, report_at) - _NOTICED_WITHIN_S)
        idle = (link.verdict.since for link in links[node] if link.traffic is PairTraffic.IDLE)
        starts += (since for since in idle if since >= max(report_at, noticed_from))
        # If a node's witnesses failed with it, no link dates the outage. Its first missing report does.
        if (missed_at := unwitnessed_since(fleet, node)) is not None:
            starts.append(max(missed_at, noticed_from))
        problems[kind, node] = replace(outage, since=min(starts))

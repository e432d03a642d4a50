"""Rates the verdicts by their effect on the fleet.

Most problems keep their detector's severity. A link or a pair is critical exactly if traffic is lost, whatever the
cause. The exception is a link to a node that is unreachable, for which the node's problem speaks.
A monitored pair that carries only probes loses no traffic, and is critical only as evidence that a node is isolated.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from vagus_controller.core.assessment.isolation import Isolation
from vagus_controller.core.assessment.outages import OutageClocks
from vagus_controller.core.assessment.problem import (
    SELF_REPORTED,
    Assessment,
    FleetProblem,
    Key,
    PairTraffic,
    classify_verdict,
    nodes_of,
    parse_link,
)
from vagus_controller.core.assessment.traffic import ARRIVING, LOSING, PairImpact, PairImpacts
from vagus_controller.core.detect.link.status import DEAD, UNUSABLE, Condition
from vagus_controller.core.detect.liveness.evidence import unwitnessed_since
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.verdict import LinkFacts, Verdict
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import AgentGap
from vagus_controller.models.records import Severity, rank

NOT_REPORTING: Final = (LivenessState.DOWN, LivenessState.OFFLINE, LivenessState.UNKNOWN, LivenessState.CUT_OFF)
# The states of a node that explain why its probes fail, best explanation first.
_FAILS_PROBES: Final = (LivenessState.DOWN, LivenessState.DUPLICATE, LivenessState.OFFLINE, LivenessState.UNKNOWN)
# All peers notice within this many seconds of each other that a node has become unreachable.
_NOTICED_WITHIN_S: Final = 30.0


class Assessor:
    """Collects the verdicts, which the detectors pass on only when they change, and keeps the latest assessment."""

    def __init__(self, fleet: Fleet, failover: FailoverPolicy) -> None:
        self.current = Assessment()
        self._fleet = fleet
        self._failover = failover
        self._verdicts: dict[Key, Verdict] = {}
        self._impacts = PairImpacts(fleet, failover)
        self._isolation = Isolation(fleet, failover.links)
        self._clocks = OutageClocks(fleet)
        self._topology = fleet.topology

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
        self.current = assess(
            self._verdicts, self._fleet, self._failover, self._impacts, self._isolation, self._clocks, self.current, now
        )


def is_removed(fleet: Fleet, key: Key) -> bool:
    """Return whether `key` names a link or pair that the fleet does not have."""
    if key[0] not in ("link", "stuck"):
        return False
    pair, path = parse_link(key[1])
    return not fleet.has(pair) or (path != "" and path not in fleet.paths_of(pair))


def assess(
    verdicts: Mapping[Key, Verdict],
    fleet: Fleet,
    failover: FailoverPolicy,
    traffic: PairImpacts,
    isolation: Isolation,
    clocks: OutageClocks,
    previous: Assessment,
    now: float,
) -> Assessment:
    """Return the fleet's problems. `verdicts` holds those that are not OK, and `previous` supplies only start times."""
    bad = [verdict for verdict in verdicts.values() if classify_verdict(verdict) == "bad"]
    if ("controller", fleet.config.name) in verdicts:
        # Without contact, only the controller's own problems and a reported loss of quorum are certain.
        certain = (each for each in bad if each.kind in ("controller", "store", "certificate") or each.state == "lost")
        problems = _dated(map(FleetProblem.of, certain), previous, now)
        clocks.date(problems, previous.problems, {}, now)
        return Assessment(problems, unconfirmed=previous.unconfirmed)
    liveness = {each.subject: each for each in bad if each.kind == "liveness"}
    absent = {node for node, verdict in liveness.items() if verdict.state in NOT_REPORTING}
    pairs = {parse_link(subject)[0] for kind, subject in verdicts if kind in ("link", "stuck")}
    impacts = {
        pair: traffic.measure(verdicts, pair, now) for pair in pairs if not failover.links.is_hidden(fleet, pair)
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
    isolation.update(impacts, {node for node, each in liveness.items() if each.state in _FAILS_PROBES}, now)
    problems = _dated(_rate([*bad, *unprobed, *starting], absent, impacts, isolation), previous, now)
    _link_causes(problems, fleet)
    for key, problem in problems.items():
        if liveness and problem.traffic is not None and not problem.isolated:
            problems[key] = _with_node_cause(problem, problems, fleet)
    clocks.date(problems, previous.problems, impacts, now)
    doubtful = (key for key in verdicts if key[0] == "liveness" and not monitoring.is_peripheral(fleet, key[1]))
    traffic_flows = (
        all(_loses_nothing(fleet, pair, impact) for pair, impact in impacts.items())
        and not any(problem.is_outage for key, problem in problems.items() if key[0] == "pods")
        and all(key in problems and not problems[key].is_outage for key in doubtful)
    )
    unconfirmed = frozenset(pair for pair, impact in impacts.items() if impact.traffic not in ARRIVING)
    return Assessment(problems, traffic_flows, frozenset(_cut_off_pairs(problems)), unconfirmed)


def _lacks_agent(verdict: Verdict) -> bool:
    return isinstance(verdict.facts, LinkFacts) and verdict.facts.lacks_agent


def _loses_nothing(fleet: Fleet, pair: Pair, impact: PairImpact) -> bool:
    if impact.traffic is PairTraffic.UNKNOWN and impact.is_witness_pair:
        return not monitoring.has_traffic(fleet, pair)
    return impact.traffic in ARRIVING and not impact.cut_by_move


def _cut_off_pairs(problems: Mapping[Key, FleetProblem]) -> Iterator[Pair]:
    for (_, subject), problem in problems.items():
        if (problem.in_use or problem.traffic is PairTraffic.LOST) and problem.verdict.state in UNUSABLE:
            is_node_down = problem.cause is not None and problems[problem.cause].is_outage
            is_unmeasured = problem.traffic in (PairTraffic.UNKNOWN, PairTraffic.IDLE)
            if problem.traffic in LOSING or problem.isolated or (is_unmeasured and is_node_down):
                yield parse_link(subject)[0]


def _rate(
    verdicts: list[Verdict], absent: set[str], impacts: Mapping[Pair, PairImpact], isolation: Isolation
) -> Iterator[FleetProblem]:
    for verdict in verdicts:
        if verdict.kind in ("link", "stuck"):
            impact = impacts.get(parse_link(verdict.subject)[0], PairImpact(PairTraffic.UNKNOWN, frozenset(), ()))
            yield _rate_link(verdict, impact, isolation)
        elif verdict.kind not in SELF_REPORTED or verdict.subject not in absent:
            yield FleetProblem.of(verdict)


def _rate_link(verdict: Verdict, impact: PairImpact, isolation: Isolation) -> FleetProblem:
    in_use = parse_link(verdict.subject)[1] in impact.paths_in_use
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
        implied=verdict.state == Condition.UNKNOWN,
        traffic=impact.traffic,
        in_use=in_use,
        cut_by_move=cut,
        unreached=unreached,
        isolated=isolated,
        is_evidence=impact.is_witness_pair and impact.traffic not in LOSING,
    )


def _with_node_cause(problem: FleetProblem, problems: Mapping[Key, FleetProblem], fleet: Fleet) -> FleetProblem:
    """Blame a link's problem on an end that answers no probes, or else on such a relay."""
    facts, ends = problem.verdict.facts, nodes_of(problem.key)
    nodes = (*ends, *(facts.relays if isinstance(facts, LinkFacts) else ()))
    liveness = filter(None, (problems.get(("liveness", node)) for node in nodes))
    candidates = [each for each in liveness if each.verdict.state in _FAILS_PROBES]
    if problem.verdict.state in DEAD:
        # The link is known to be down even without the agent, so a stopped agent does not explain it.
        candidates = [
            each for each in candidates if each.verdict.state != LivenessState.OFFLINE or each.key[1] not in ends
        ]
    if not candidates:
        return problem
    best = min(
        candidates, key=lambda each: (each.key[1] not in ends, _FAILS_PROBES.index(each.verdict.state), each.since)
    )
    cause, node = best.verdict, fleet.nodes[best.key[1]]
    # If the traffic was lost before the node failed, the node is not the cause.
    is_down = cause.state == LivenessState.DOWN and (
        not problem.is_outage or (best.is_outage and problem.since >= best.since)
    )
    is_away = is_down or cause.state == LivenessState.DUPLICATE
    if cause.subject in ends:
        implied = is_away or not problem.is_outage
    else:
        # A relay keeps forwarding without its agent, and its absence does not imply that other pairs lose traffic.
        implied = problem.implied or ((is_away or node.agent_gap is AgentGap.RESTARTING) and not problem.is_outage)
    severity = min(problem.severity, cause.severity, Severity.WARNING, key=rank) if implied else problem.severity
    return replace(problem, severity=severity, cause=("liveness", cause.subject), implied=implied)


def _dated(problems: Iterable[FleetProblem], previous: Assessment, now: float) -> dict[Key, FleetProblem]:
    dated = {}
    for problem in problems:
        before = previous.problems.get(problem.key)
        since = before.since if before is not None and _stage(before) == _stage(problem) else now
        dated[problem.key] = replace(problem, since=since)
    return dated


def _stage(problem: FleetProblem) -> tuple[bool, str]:
    return problem.is_outage, classify_verdict(problem.verdict)


def _link_causes(problems: dict[Key, FleetProblem], fleet: Fleet) -> None:
    """Date each unreachable node by the links that failed with it, and blame a NotReady Node on lost traffic."""
    lost = defaultdict(list)
    for problem in problems.values():
        for node in nodes_of(problem.key) if problem.traffic is PairTraffic.LOST and problem.is_outage else ():
            lost[node].append(problem)
    for node, links in lost.items():
        last = max(links, key=lambda link: (link.in_use, link.since))
        outage = problems.get(("liveness", node))
        if outage is not None and outage.is_outage and outage.verdict.state == LivenessState.DOWN:
            earliest = max(last.since, fleet.nodes[node].report_at or 0.0) - _NOTICED_WITHIN_S
            starts = [outage.since, *(link.since for link in links if link.since >= earliest)]
            problems[outage.key] = replace(outage, since=min(starts))
        if (kubelet := problems.get(("kubelet", node))) is not None:
            problems[kubelet.key] = replace(kubelet, cause=last.key)
    for link in [each.verdict for each in problems.values() if each.traffic is PairTraffic.IDLE]:
        for node in nodes_of(link.key):
            outage = problems.get(("liveness", node))
            if outage is not None and outage.is_outage and outage.verdict.state == LivenessState.DOWN:
                earliest = max(fleet.nodes[node].report_at or 0.0, outage.verdict.since - _NOTICED_WITHIN_S)
                if earliest <= link.since < outage.since:
                    problems[outage.key] = replace(outage, since=link.since)
    # If a node's witnesses failed with it, no link dates the outage. Its first missing report does.
    for key, problem in problems.items():
        is_down = key[0] == "liveness" and problem.is_outage and problem.verdict.state == LivenessState.DOWN
        if is_down and (missed_at := unwitnessed_since(fleet, key[1])) is not None:
            earliest = max(missed_at, problem.verdict.since - _NOTICED_WITHIN_S)
            problems[key] = replace(problem, since=min(problem.since, earliest))

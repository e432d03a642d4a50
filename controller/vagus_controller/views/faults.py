"""Arranges the assessment's problems into the lines ("faults") that the page and `vagusctl status` show.

Problems with a common cause share a line, such as all the links of a node whose Tailscale has died. A line is as severe
as its worst problem. This module rates nothing itself: a line without a problem, such as a pause, is only information.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Literal, NamedTuple

from vagus_controller.core.assessment import advice_text
from vagus_controller.core.assessment.conditions import KUBERNETES_KINDS
from vagus_controller.core.assessment.places import Group, Grouping, pair_by_pair
from vagus_controller.core.assessment.problem import ALERTING, FleetProblem, PairTraffic, parse_link
from vagus_controller.core.detect.kubernetes import text as kubernetes
from vagus_controller.core.detect.link.status import DEAD, UNUSABLE, Condition
from vagus_controller.core.detect.link.tailnet_text import connect_pair
from vagus_controller.core.detect.link.text import obstacles
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.quorum.facts import VoterStatus
from vagus_controller.core.detect.verdict import Lockout, QuorumFacts, Verdict, lockouts_of
from vagus_controller.core.engine import Engine
from vagus_controller.core.failover.guards import GuardName
from vagus_controller.core.fleet import access, access_text, monitoring
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.unprotected import lost_in_a_move, unproven_ends
from vagus_controller.models.records import SEVERITY_ORDER, FaultScope, IncidentBrief, Severity, worst
from vagus_controller.models.views import FaultKind, FaultView
from vagus_controller.views import faults_text as text
from vagus_protocol.messages import LinkState

# The controller may learn of an etcd election before it detects the fault that caused the election. A fault is
# therefore also blamed for an election that was seen up to this many seconds before the fault began.
_VERDICT_LAGS_S: Final = 15.0
_MAX_TARGETS: Final = 200
_MAX_INCIDENTS: Final = 20
_MAX_IN_SUMMARY: Final = 3
# With these statuses, no agent reports on the etcd member, so the member itself may well answer.
_UNREPORTED: Final = (
    VoterStatus.NO_AGENT,
    VoterStatus.AGENT_STOPPED,
    VoterStatus.AGENT_STARTING,
    VoterStatus.AGENT_SILENT,
)


class _FaultDraft(NamedTuple):
    """A fault while it is being assembled.

    `started_at` is a monotonic time. `cut_pairs` lists the pairs whose traffic is lost. `etcd` is text about etcd's
    state, to be appended to the fault's description.
    """

    kind: FaultKind
    problems: Sequence[FleetProblem]
    wording: text.FaultText
    scope: FaultScope = "fleet"
    targets: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    started_at: float | None = None
    path: str = ""
    pairs: int = 0
    hit_traffic: bool = False
    cut_pairs: Sequence[Pair] = ()
    etcd: str = ""
    # Set if the line stands for a whole incident, which then gives it its severity.
    incident: IncidentBrief | None = None

    @property
    def severity(self) -> Severity:
        if self.incident is not None:
            return self.incident.severity
        return worst((Severity.INFO, *(problem.severity for problem in self.problems)))


def find_faults(
    engine: Engine, now: float, at: float = 0.0, incidents: Sequence[IncidentBrief] = ()
) -> tuple[FaultView, ...]:
    """Return the current faults, most severe first. `at` is a Unix timestamp, used for maintenance windows."""
    if engine.observer.state != "connected":
        wording = text.controller(engine.observer, engine.certificates.verdict)
        draft = _FaultDraft("controller", [FleetProblem.of(engine.observer)], wording, started_at=engine.observer.since)
        return (_view(engine, draft, now),)
    if not engine.fleet.nodes:
        return ()
    links = _LinkFaults(engine, now, at)
    drafts = [
        *_absent_nodes(engine, links.lost_relays),
        *links.faults(),
        *_machine_faults(engine, now),
        *_settings_faults(engine, at),
    ]
    drafts += _cluster_faults(engine)
    # Problems with access rules can last for months, so they come after any other fault of the same severity.
    drafts = [*_with_etcd(engine, _worst_first(drafts), now), *_access_faults(engine)]
    return tuple(_view(engine, draft, now) for draft in _worst_first(_with_incidents(engine, drafts, incidents, now)))


def headline(engine: Engine, faults: Sequence[FaultView]) -> tuple[str, Severity]:
    """Return a one-line summary of the fleet's health, and its severity."""
    if faults:
        return text.summary([fault.text for fault in faults[:_MAX_IN_SUMMARY]]), faults[0].severity
    if not engine.fleet.nodes:
        return text.NO_NODES, Severity.UNKNOWN
    return text.all_healthy(
        len(engine.fleet.nodes), len(engine.fleet.pairs()), engine.quorum_verdict.state
    ), Severity.OK


def gone_nodes(engine: Engine) -> set[str]:
    """Return the nodes that are down or offline. Dead links to these nodes do not indicate a network problem."""
    return {
        name
        for name, verdict in engine.liveness.verdicts.items()
        if verdict.state in (LivenessState.DOWN, LivenessState.OFFLINE)
    }


def is_silent(engine: Engine, name: str, now: float) -> bool:
    """Return whether the node's next report is overdue. A node that has never reported does not count as silent."""
    state = engine.fleet.nodes.get(name)
    return (
        state is not None and state.report_at is not None and now - state.report_at > engine.fleet.silent_after(state)
    )


def _problems(engine: Engine, kind: str, subjects: Iterable[str]) -> list[FleetProblem]:
    return list(filter(None, (engine.assessment.problems.get((kind, subject)) for subject in subjects)))


def _incidents(engine: Engine, fault: _FaultDraft) -> Iterator[int]:
    return filter(None, (engine.incidents.tracker.incident_of(problem.key) for problem in fault.problems))


def _worst_first(drafts: list[_FaultDraft]) -> list[_FaultDraft]:
    return sorted(drafts, key=lambda draft: -SEVERITY_ORDER.index(draft.severity))


def _view(engine: Engine, fault: _FaultDraft, now: float) -> FaultView:
    return FaultView(
        kind=fault.kind,
        severity=fault.severity,
        title=fault.wording.cause,
        text=text.sentence(fault.wording, fault.etcd),
        advice=fault.wording.advice,
        label=fault.wording.label,
        scope=fault.scope,
        targets=fault.targets[:_MAX_TARGETS],
        nodes=fault.nodes,
        path=fault.path,
        pairs=fault.pairs,
        since_s=None if fault.started_at is None else max(now - fault.started_at, 0.0),
        incident=fault.incident.id if fault.incident else next(_incidents(engine, fault), None),
    )


# --- nodes -----------------------------------------------------------------------------------------------------------


def _by_state(verdicts: Iterable[Verdict]) -> Iterable[list[Verdict]]:
    same = defaultdict(list)
    for verdict in sorted(verdicts, key=lambda each: (-SEVERITY_ORDER.index(each.severity), each.subject)):
        same[verdict.state].append(verdict)
    return same.values()


def _node_fault(engine: Engine, kind: FaultKind, verdicts: Sequence[Verdict], wording: text.FaultText) -> _FaultDraft:
    nodes = tuple(verdict.subject for verdict in verdicts)
    return _FaultDraft(
        kind,
        _problems(engine, kind, nodes),
        wording,
        "node",
        nodes,
        nodes,
        min(map(engine.incidents.tracker.started_at, verdicts)),
        hit_traffic=verdicts[0].state == LivenessState.DOWN,
    )


def _absent_nodes(engine: Engine, lost_relays: Counter[str]) -> Iterator[_FaultDraft]:
    site_of = engine.fleet.site_of
    absent_verdicts = (
        verdict
        for verdict in engine.liveness.verdicts.values()
        if verdict.state not in (LivenessState.FRESH, LivenessState.LATE)
    )
    for same in _by_state(absent_verdicts):
        sizes, absent = Counter(map(site_of, engine.fleet.nodes)), Counter(site_of(verdict.subject) for verdict in same)
        sites = tuple(sorted(site for site, number in absent.items() if site and 1 < number == sizes[site]))
        whole = [verdict for verdict in same if site_of(verdict.subject) in sites]
        rest = [verdict for verdict in same if site_of(verdict.subject) not in sites]
        parts: tuple[tuple[FaultScope, tuple[str, ...], list[Verdict]], ...] = (
            ("site", sites, whole),
            ("node", tuple(verdict.subject for verdict in rest), rest),
        )
        for scope, targets, verdicts in parts:
            if verdicts:
                relayed = sum(lost_relays[verdict.subject] for verdict in verdicts)
                fault = _node_fault(engine, "liveness", verdicts, text.liveness(scope, targets, verdicts, relayed))
                causes = {problem.key for problem in fault.problems}
                implied = (
                    each for each in engine.assessment.problems.values() if each.implied and each.cause in causes
                )
                # A node whose first report is still awaited has no problem yet, but its state is unknown.
                problems = [*(fault.problems or map(FleetProblem.of, verdicts)), *implied]
                yield fault._replace(problems=problems, scope=scope, targets=targets, pairs=relayed)


def _machine_faults(engine: Engine, now: float) -> Iterator[_FaultDraft]:
    gone = gone_nodes(engine)

    def current(verdicts: Iterable[Verdict]) -> Iterator[Verdict]:
        return (each for each in verdicts if each.subject not in gone and not is_silent(engine, each.subject, now))

    for same in _by_state(current(each for each in engine.load.verdicts.values() if each.severity in ALERTING)):
        yield _node_fault(engine, "load", same, text.load(same))
    for same in _by_state(
        current(each for each in engine.machines.verdicts.values() if each.severity is not Severity.OK)
    ):
        yield _node_fault(engine, "machine", same, text.machine(same))
    if drift := list(engine.assessment.of_kind("drift")):
        nodes = tuple(problem.verdict.subject for problem in drift)
        yield _FaultDraft("drift", drift, text.drift(nodes, drift[0].verdict), "node", nodes, nodes)


def _cluster_faults(engine: Engine) -> Iterator[_FaultDraft]:
    for kind, label in kubernetes.LABEL.items():
        if same := [difference for difference in engine.cluster.differences if difference.kind is kind]:
            nodes = tuple(difference.node for difference in same)
            wording = text.FaultText(kubernetes.headline(same), kubernetes.remedy(same[0]), label=label)
            yield _FaultDraft(
                "cluster", _problems(engine, KUBERNETES_KINDS[kind], nodes), wording, "node", nodes, nodes
            )


def _access_faults(engine: Engine) -> Iterator[_FaultDraft]:
    gone = gone_nodes(engine)
    present = (state for name, state in engine.fleet.nodes.items() if name not in gone)
    for problem, reports in access.find_problems(present).items():
        problems = _problems(engine, "access", reports) if problem.severity in ALERTING else []
        cause, detail, advice, label = access_text.describe(problem, reports)
        wording = text.FaultText(cause, advice, label=label, detail=detail)
        yield _FaultDraft("machine", problems, wording, "node", tuple(reports), tuple(reports))


def _settings_faults(engine: Engine, at: float) -> Iterator[_FaultDraft]:
    if (certificates := engine.certificates.verdict).severity is not Severity.OK:
        yield _FaultDraft("certificate", list(engine.assessment.of_kind("certificate")), text.certificate(certificates))
    pauses = [(each.scope, each.target) for each in engine.pauses.active]
    windows = [(each.scope, each.target) for each in engine.failover.windows.open(at)]
    if pauses or windows:
        yield _FaultDraft("pause", (), text.paused(pauses, windows))


# --- links -----------------------------------------------------------------------------------------------------------


class _LinkFaults:
    """Groups the problems of the fleet's links into faults.

    When a relay node goes offline, the pairs that it relayed lose a path. `lost_relays` maps each offline relay node to
    the number of these pairs.
    """

    def __init__(self, engine: Engine, now: float, at: float) -> None:
        self._engine, self._now, self._at = engine, now, at
        self._gone = gone_nodes(engine)
        self._grouping = Grouping(self._present_pairs, engine.fleet.site_of)
        self.lost_relays: Counter[str] = Counter()
        # Maps (path, link state) to the affected pairs.
        self._troubles: dict[tuple[str, str], list[Pair]] = defaultdict(list)
        # The pairs that have no usable path.
        self._lost: set[Pair] = set()
        self._explained: set[Pair] = set()
        # The pairs that the tailnet's access rules do not connect.
        self._hidden: list[Pair] = []
        # The problems of each pair by path. The path "" holds a problem of the pair itself.
        self._problems: dict[Pair, dict[str, FleetProblem]] = defaultdict(dict)
        for problem in engine.assessment.of_kind("link", "stuck"):
            pair, path = parse_link(problem.verdict.subject)
            if not problem.implied:
                self._problems[pair][path] = problem
            elif path and problem.cause is not None and problem.cause[1] not in pair:
                self.lost_relays[problem.cause[1]] += 1
                self._explained.add(pair)
        for pair in dict.fromkeys((*engine.links.dead(), *engine.links.hindered())):
            self._classify(pair)

    def _problems_of(self, group: Group, path: str | None) -> list[FleetProblem]:
        """Return the problems that a line about `path` stands for. None means all paths."""
        return [
            problem
            for pair in group.pairs
            for own, problem in sorted(self._problems[pair].items(), key=lambda item: item[0] != path)
            if problem.verdict.state != "unfit" and (path in (None, own) or not own or pair in self._lost)
        ]

    def _present_pairs(self) -> list[Pair]:
        return [pair for pair in self._engine.fleet.pairs() if self._gone.isdisjoint(pair)]

    def _classify(self, pair: Pair) -> None:
        engine = self._engine
        paths = engine.fleet.paths_of(pair)
        problems = self._problems[pair]
        verdicts = {path: problems[path].verdict for path in paths if path in problems}
        unusable = {path: verdict for path, verdict in verdicts.items() if verdict.state in UNUSABLE}
        if unusable:
            self._explained.add(pair)
        elif engine.links.is_hidden(engine.fleet, pair) and self._gone.isdisjoint(pair):
            self._explained.add(pair)
            self._hidden.append(pair)
        if unusable and len(unusable) == len(paths) and any(each.is_outage for each in problems.values()):
            self._lost.add(pair)
            return
        for path, verdict in unusable.items():
            is_unanswered = len(unusable) == len(paths)
            state = Condition.UP if is_unanswered else Condition.DOWN if verdict.state in DEAD else verdict.state
            self._troubles[path, state].append(pair)
        if not unusable and (doubtful := [path for path, verdict in verdicts.items() if verdict.severity in ALERTING]):
            serious = (Condition.RIDING_BACKUP, Condition.UNPROVEN)
            path = next((path for path in doubtful if verdicts[path].state in serious), doubtful[0])
            state = verdicts[path].state
            self._troubles[path, state if state in serious else Condition.UP].append(pair)

    def faults(self) -> Iterator[_FaultDraft]:
        engine, groups = self._engine, self._grouping.groups
        yield from self._failures()
        moved = [pair for pair, intent in engine.failover.intents.items() if intent.origin != "default"]
        for group in groups([pair for pair in moved if self._is_unexplained(pair) and self._is_moved(pair)]):
            primary = engine.fleet.paths_of(group.pairs[0])[0]
            is_up = all(engine.failover.good_for_s(pair, primary, self._now) is not None for pair in group.pairs)
            traffic = self._traffic(group.pairs, primary)
            wording = text.on_backup(group.scope, group.targets, primary, traffic, primary_is_up=is_up)
            started_at = min(engine.failover.intents[pair].since for pair in group.pairs)
            cut = [each for each in self._problems_of(group, primary) if each.cut_by_move]
            yield self._fault("move", cut, wording, group)._replace(started_at=started_at, path=primary)
        for group in groups(list(filter(self._is_unexplained, engine.failover.recommended()))):
            yield self._fault(
                "approval", self._problems_of(group, None), text.approval(group.scope, group.targets), group
            )
        single = (pair for pair in engine.fleet.pairs() if len(engine.fleet.paths_of(pair)) < 2)
        for group in groups([pair for pair in single if not monitoring.covers_pair(engine.fleet, pair)]):
            yield self._fault("single-path", (), text.single_path(group.scope, group.targets), group)
        if self._hidden:
            group = pair_by_pair(self._hidden)
            wording = text.hidden(group.targets, connect_pair(engine.fleet, group.pairs[0]))
            yield self._fault("single-path", (), wording, group)

    def _failures(self) -> Iterator[_FaultDraft]:
        """Yield one fault for each group of failing links with a common cause, such as one node or one site.

        Pairs that have lost every path are grouped first. If such a pair shares no cause with the others, it may join a
        group of pairs whose primary path is down. Any pairs that are still left form one last fault.
        """
        groups, lost = self._grouping.groups, set(self._lost)
        for group in groups(lost):
            if group.scope != "pair":
                lost -= set(group.pairs)
                yield self._link_fault(group, "", Condition.DOWN)
        for (path, state), pairs in self._troubles.items():
            also = [pair for pair in lost if state == Condition.DOWN and self._engine.fleet.paths_of(pair)[0] == path]
            for group in groups([*pairs, *also]):
                if group.scope != "pair":
                    lost -= set(group.pairs)
                    yield self._link_fault(group, path, state)
                elif own := [pair for pair in group.pairs if pair not in lost]:
                    yield self._link_fault(pair_by_pair(own), path, state)
        if lost:
            yield self._link_fault(pair_by_pair(sorted(lost)), "", Condition.DOWN)

    def _failed_at(self, pair: Pair, paths: Sequence[str]) -> float:
        """Return the time at which the pair's links on `paths` failed.

        The times that the agents report are preferred, because the controller's own timestamp can be too late. The
        controller resets its timestamp when it reclassifies a link from "down" to "direct but dead". That state means
        that the link is down although Tailscale reports a direct connection.
        """
        engine = self._engine
        ends = [engine.fleet.link(node, peer, path) for node, peer in (pair, pair[::-1]) for path in paths]
        down = [end.at - end.link.since_s for end in ends if end is not None and end.link.state is LinkState.DOWN]
        verdicts = (engine.links.verdicts[pair, path] for path in paths)
        return max(down or map(engine.incidents.tracker.started_at, verdicts))

    def _is_unexplained(self, pair: Pair) -> bool:
        return pair not in self._explained and self._gone.isdisjoint(pair) and self._engine.fleet.has(pair)

    def _is_moved(self, pair: Pair) -> bool:
        paths = self._engine.fleet.paths_of(pair)
        return bool(paths) and self._engine.failover.intents[pair].path != paths[0]

    def _uses_blocked_path(self, pair: Pair) -> bool:
        path = self._engine.failover.intent(self._engine.fleet, pair).path
        verdict = self._engine.links.verdicts.get((pair, path))
        return verdict is not None and verdict.state == Condition.BLOCKED

    def _fault(
        self, kind: FaultKind, problems: Sequence[FleetProblem], wording: text.FaultText, group: Group
    ) -> _FaultDraft:
        nodes = _members(self._engine, group.scope, group.targets)
        return _FaultDraft(kind, problems, wording, group.scope, group.targets, nodes, pairs=len(group.pairs))

    def _link_fault(self, group: Group, path: str, state: str) -> _FaultDraft:
        engine, first = self._engine, group.pairs[0]
        paths = engine.fleet.paths_of(first)
        started_at = self._failed_at(first, [path] if path else paths)
        links = (engine.links.status(engine.fleet, first, each, self._now) for each in ([path] if path else paths))
        obstacle = next(filter(None, map(obstacles, links)), "")
        tailscale = path == paths[0] and any(self._runs_tailscale(node) for node in first)
        is_down = state == Condition.DOWN
        is_wide = is_down and group.scope in ("node", "site", "fleet")
        ports = {
            name: end.public_ports[path]
            for name, end in engine.fleet.nodes.items()
            if is_wide and path in end.public_ports
        }
        check = text.link_check(group.pairs, obstacle, tailscale=tailscale and is_down, public_ports=ports)
        traffic = self._traffic(group.pairs if state in UNUSABLE else [], path)
        lockouts = self._lockouts(group.pairs, paths[0]) if path in ("", paths[0]) else []
        wording = text.link(group.scope, group.targets, path, state, len(group.pairs), traffic, check, lockouts)
        if not path and group.scope == "node" and engine.fleet.nodes.keys().isdisjoint(group.targets):
            wording = text.unreported(group.targets, len(group.pairs))
        elif not path and all(map(self._uses_blocked_path, group.pairs)):
            wording = text.only_blocked_path(group.scope, group.targets, wording.advice)
        fault = self._fault("link", self._problems_of(group, path or None), wording, group)
        lost = any(each.traffic in (PairTraffic.LOST, PairTraffic.PARTLY_LOST) for each in fault.problems)
        return fault._replace(
            started_at=started_at,
            path=path,
            hit_traffic=bool(lost or traffic.moved),
            cut_pairs=group.pairs if lost else (),
        )

    def _lockouts(self, pairs: Sequence[Pair], path: str) -> list[Lockout]:
        verdicts = filter(None, (self._engine.links.verdicts.get((pair, path)) for pair in pairs))
        return sorted({lockout for verdict in verdicts for lockout in lockouts_of(verdict.facts)})

    def _runs_tailscale(self, node: str) -> bool:
        state = self._engine.fleet.nodes.get(node)
        return state is not None and state.report is not None and state.report.tailscale is not None

    def _traffic(self, pairs: list[Pair], path: str) -> text.TrafficSummary:
        """Count how many of `pairs` have left the failing `path`, are moving, or are stuck on it."""
        engine = self._engine
        intents = {pair: engine.failover.intent(engine.fleet, pair) for pair in pairs}
        problems = {pair: problem for pair in pairs if (problem := self._problems[pair].get(path)) is not None}
        # The assessment is from the last tick, and a move may have begun since then.
        unmoved = self._lost.intersection(pairs) | {
            pair
            for pair, problem in problems.items()
            if problem.in_use and (intents[pair].path == path or (pair in self._explained and problem.is_outage))
        }
        waiting = {pair: engine.failover.waiting(pair) for pair in sorted(unmoved - self._lost)}
        holds = list(filter(None, waiting.values()))
        stuck = sum(
            pair in self._lost or bool(waiting[pair]) or problems[pair].traffic is PairTraffic.LOST for pair in unmoved
        )
        moved = {
            pair: intent
            for pair, intent in intents.items()
            if pair not in unmoved and intent.origin != "default" and intent.path != path
        }
        failback: Literal["auto", "operator", "resume"] = "auto"
        if all(intent.origin == "operator" for intent in moved.values()):
            failback = "operator"
        elif self._is_paused({node for pair in moved for node in pair}):
            failback = "resume"
        return text.TrafficSummary(
            moved=Counter(intent.path for intent in moved.values()),
            moving=len(unmoved) - stuck,
            stuck=stuck,
            blocker=advice_text.blocked(holds[0]) if holds else "",
            failback=failback,
            flows=all(problem.traffic is PairTraffic.FLOWS for problem in problems.values()),
            needs_approval=0 < stuck == sum(hold.kind == "recommend" for hold in holds),
            paused=0 < stuck == sum(hold.guard is GuardName.PAUSE for hold in holds),
            lost=[
                each
                for pair, intent in moved.items()
                for each in lost_in_a_move(engine.fleet, pair)
                if each.finding.path in ("", intent.path)
            ],
            unproven=not engine.assessment.traffic_flows or any(unproven_ends(engine.fleet, pair) for pair in moved),
        )

    def _is_paused(self, nodes: set[str]) -> bool:
        engine = self._engine
        held = [(each.scope, each.target) for each in engine.pauses.active]
        held += [(each.scope, each.target) for each in engine.failover.windows.open(self._at)]
        return any(scope == "fleet" or not nodes.isdisjoint(_members(engine, scope, (name,))) for scope, name in held)


def _members(engine: Engine, scope: str, targets: tuple[str, ...]) -> tuple[str, ...]:
    """Return the nodes that `targets` covers: the named nodes, or all nodes at the named sites.

    The result is empty unless `scope` is "node" or "site".
    """
    if scope == "site":
        return tuple(sorted(node for node in engine.fleet.nodes if engine.fleet.site_of(node) in targets))
    return targets if scope == "node" else ()


# --- etcd and incidents ----------------------------------------------------------------------------------------------


def _with_etcd(engine: Engine, drafts: list[_FaultDraft], now: float) -> list[_FaultDraft]:
    """Add etcd's state to the faults.

    If one of the faults caused an etcd problem, the problem is merged into that fault. Otherwise the etcd problem
    becomes a separate fault. If etcd is healthy, only the first fault that affected traffic mentions etcd.
    """
    verdict, voters = engine.quorum_verdict, engine.quorum.findings.voters
    working = tuple(each.node or each.name for each in voters if each.etcd is not None)
    missing = tuple(each.node or each.name for each in voters if each.etcd is None and not each.excused)
    etcd = text.EtcdSummary(
        verdict.state,
        len(voters),
        working,
        missing,
        sum(each.condition == "reads" for each in voters),
        unreported=tuple(each.node or each.name for each in voters if each.status in _UNREPORTED),
        replaced=tuple(each.node or each.name for each in voters if each.status is VoterStatus.OTHER_MEMBER),
    )
    if verdict.severity in (Severity.OK, Severity.INFO):
        first = next((each for each in drafts if each.hit_traffic and each.severity in ALERTING), None)
        if (
            first is None
            or first.started_at is None
            or (first.cut_pairs and not _election_would_show(engine, first.started_at, now))
        ):
            return drafts
        leader = _leader_since(engine, first.started_at, now)
        outcome = text.etcd_outcome(etcd._replace(leader=leader))
        is_contrast = leader != "elected" and (first.kind == "liveness" or bool(first.cut_pairs))
        wording = first.wording._replace(conjunction="but" if is_contrast else "and")
        return [each._replace(wording=wording, etcd=outcome) if each is first else each for each in drafts]

    def explains(fault: _FaultDraft) -> bool:
        if isinstance(verdict.facts, QuorumFacts) and (verdict.facts.finding_leads or verdict.facts.impact):
            return False
        if missing:
            return fault.kind == "liveness" and gone_nodes(engine) >= set(missing) <= set(fault.nodes)
        return verdict.state == "lost" and any(set(pair) <= set(working) for pair in fault.cut_pairs)

    problems = list(engine.assessment.of_kind("quorum"))
    cause = next(filter(explains, drafts), None)
    if cause is None or not (outcome := text.etcd_outcome(etcd)):
        silent = tuple(
            node
            for node in missing
            if node in engine.fleet.nodes.keys() - gone_nodes(engine) and verdict.state != "unknown"
        )
        started_at = engine.incidents.tracker.started_at(verdict)
        return [
            _FaultDraft("quorum", problems, text.quorum(verdict, etcd), "fleet", (), silent, started_at),
            *drafts,
        ]
    wording = cause.wording._replace(advice=f"{cause.wording.advice} {text.etcd_advice(etcd)}".rstrip())
    joined = cause._replace(problems=[*cause.problems, *problems], wording=wording, etcd=outcome)
    return [joined, *(each for each in drafts if each is not cause)]


def _leader_since(engine: Engine, started_at: float, now: float) -> Literal["", "kept", "elected"]:
    changed_at = engine.quorum.leader_changed_at
    if changed_at is not None and changed_at >= started_at - _VERDICT_LAGS_S:
        return "elected"
    witnessed = started_at - engine.started > _VERDICT_LAGS_S and engine.quorum_verdict.since < started_at
    return "kept" if witnessed and _election_would_show(engine, started_at, now) else ""


def _election_would_show(engine: Engine, started_at: float, now: float) -> bool:
    """Return whether enough time has passed since `started_at` for an etcd election to appear in the reports."""
    return now - started_at >= engine.quorum.election_timers.election_visible_s


def _with_incidents(
    engine: Engine, drafts: list[_FaultDraft], incidents: Sequence[IncidentBrief], now: float
) -> list[_FaultDraft]:
    """Add a line for each open incident that no line shows yet, such as a lossy link or a fault on a silent node."""
    shown = {number for draft in drafts if draft.kind != "approval" for number in _incidents(engine, draft)}
    missing = (each for each in incidents if each.troubles and each.id not in shown)
    for brief in [each for each in missing if each.cause.state != "needs-approval"][:_MAX_INCIDENTS]:
        cause = brief.cause
        scope: FaultScope = "fleet" if cause.scope == "apart" else cause.scope
        targets = (cause.target,) if scope != "fleet" else ()
        nodes = _members(engine, scope, targets)
        pairs = [pair for pair in engine.fleet.pairs() if "--".join(pair) in targets or {*pair} & {*nodes}]
        if cause.kind == "link" and brief.did:
            # The incident's text already says that the traffic moved.
            drafts = [each for each in drafts if each.problems or (each.kind, each.targets) != ("move", targets)]
        wording = text.incident(brief, pairs, engine.fleet.nodes)
        started_at = now - brief.age_s
        drafts = [
            *drafts,
            _FaultDraft("incident", (), wording, scope, targets, nodes, started_at, cause.path, incident=brief),
        ]
    return drafts

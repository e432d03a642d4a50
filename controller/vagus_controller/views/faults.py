"""Lists the fleet's current problems as one fault per cause, most severe first.

A fault absorbs the symptoms that it explains: an offline node covers its links and its etcd member, and a node's dead
overlay covers all its pairs. Incidents group troubles in the same way but after a delay, whereas faults follow the
verdicts immediately.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Literal, NamedTuple

from vagus_controller.core.detect.kubernetes import text as kubernetes
from vagus_controller.core.detect.link.status import DEAD, UNUSABLE, Condition
from vagus_controller.core.detect.link.text import obstacles
from vagus_controller.core.detect.liveness.facts import State
from vagus_controller.core.detect.verdict import RANK, LinkFacts, QuorumFacts, Verdict
from vagus_controller.core.engine import Brain
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.models.records import FaultScope, IncidentBrief, Severity
from vagus_controller.models.views import FaultKind, FaultView
from vagus_controller.views import faults_text as text
from vagus_controller.views.grouping import Group, Grouping, pair_by_pair
from vagus_protocol.messages import LinkState

# Seconds by which an etcd election may be seen before the verdict on the fault that caused it.
_VERDICT_LAGS_S: Final = 15.0
_MOST_TARGETS: Final = 200
_MOST_INCIDENTS: Final = 20
_IN_SUMMARY: Final = 3
_BAD: Final = (Severity.WARNING, Severity.CRITICAL)


class _Fault(NamedTuple):
    """A fault while it is being assembled.

    `began` is a monotonic time. `dark` lists the pairs whose traffic is lost. `etcd` is a clause about etcd's state.
    """

    kind: FaultKind
    severity: Severity
    words: text.Words
    scope: FaultScope = "fleet"
    targets: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    began: float | None = None
    path: str = ""
    pairs: int = 0
    hit_traffic: bool = False
    dark: Sequence[Pair] = ()
    etcd: str = ""
    incident: int | None = None


def faults(brain: Brain, now: float, at: float = 0.0, incidents: Sequence[IncidentBrief] = ()) -> tuple[FaultView, ...]:
    """Return the current faults, most severe first. `at` is a Unix timestamp, used for maintenance windows."""
    if brain.observer.state != "connected":
        words = text.controller(brain.observer, brain.certificates.verdict)
        return (_view(_Fault("controller", brain.observer.severity, words, began=brain.observer.since), now),)
    if not brain.fleet.nodes:
        return ()
    links = _Links(brain, now, at)
    found = [*_absent_nodes(brain, links.lost_relays), *links.faults(), *_machines(brain), *_settings(brain, at)]
    found += _cluster(brain)
    found = _with_incidents(brain, _with_etcd(brain, _worst_first(found), now), incidents, now)
    return tuple(_view(each, now) for each in _worst_first(found))


def headline(brain: Brain, found: Sequence[FaultView]) -> tuple[str, Severity]:
    """Return a one-line summary of the fleet's health, and its severity."""
    if found:
        return text.summary([each.text for each in found[:_IN_SUMMARY]]), found[0].severity
    if not brain.fleet.nodes:
        return text.NO_NODES, Severity.UNKNOWN
    return text.all_well(len(brain.fleet.nodes), len(brain.fleet.pairs()), brain.quorum_verdict.state), Severity.OK


def gone_nodes(brain: Brain) -> set[str]:
    """Return the nodes that are down or offline. Their dead links are no evidence of a network problem."""
    return {name for name, each in brain.liveness.verdicts.items() if each.state in (State.DOWN, State.OFFLINE)}


def _worst(severities: Iterable[Severity]) -> Severity:
    return max(severities, key=RANK.index)


def _worst_first(found: list[_Fault]) -> list[_Fault]:
    return sorted(found, key=lambda each: -RANK.index(each.severity))


def _view(fault: _Fault, now: float) -> FaultView:
    return FaultView(
        kind=fault.kind,
        severity=fault.severity,
        title=fault.words.cause,
        text=text.sentence(fault.words, fault.etcd),
        advice=fault.words.advice,
        label=fault.words.label,
        scope=fault.scope,
        targets=fault.targets[:_MOST_TARGETS],
        nodes=fault.nodes,
        path=fault.path,
        pairs=fault.pairs,
        since_s=None if fault.began is None else max(now - fault.began, 0.0),
        incident=fault.incident,
    )


# --- nodes -----------------------------------------------------------------------------------------------------------


def _by_state(verdicts: Iterable[Verdict]) -> Iterable[list[Verdict]]:
    same = defaultdict(list)
    for verdict in sorted(verdicts, key=lambda each: (-RANK.index(each.severity), each.subject)):
        same[verdict.state].append(verdict)
    return same.values()


def _of_nodes(kind: FaultKind, verdicts: Sequence[Verdict], words: text.Words) -> _Fault:
    nodes = tuple(each.subject for each in verdicts)
    return _Fault(
        kind,
        verdicts[0].severity,
        words,
        "node",
        nodes,
        nodes,
        min(each.since for each in verdicts),
        hit_traffic=verdicts[0].state == State.DOWN,
    )


def _absent_nodes(brain: Brain, lost_relays: Counter[str]) -> Iterator[_Fault]:
    site_of = brain.fleet.site_of
    away = (each for each in brain.liveness.verdicts.values() if each.state not in (State.FRESH, State.LATE))
    for same in _by_state(away):
        sizes, absent = Counter(map(site_of, brain.fleet.nodes)), Counter(site_of(each.subject) for each in same)
        sites = tuple(sorted(site for site, number in absent.items() if site and 1 < number == sizes[site]))
        whole = [each for each in same if site_of(each.subject) in sites]
        rest = [each for each in same if site_of(each.subject) not in sites]
        parts: tuple[tuple[FaultScope, tuple[str, ...], list[Verdict]], ...] = (
            ("site", sites, whole),
            ("node", tuple(each.subject for each in rest), rest),
        )
        for scope, targets, verdicts in parts:
            if verdicts:
                relayed = sum(lost_relays[each.subject] for each in verdicts)
                fault = _of_nodes("liveness", verdicts, text.liveness(scope, targets, verdicts, relayed))
                yield fault._replace(scope=scope, targets=targets, pairs=relayed)


def _machines(brain: Brain) -> Iterator[_Fault]:
    gone = gone_nodes(brain)
    for same in _by_state(
        each for node, each in brain.load.verdicts.items() if each.severity in _BAD and node not in gone
    ):
        yield _of_nodes("load", same, text.load(same))
    for same in _by_state(each for each in brain.machines.verdicts.values() if each.severity is not Severity.OK):
        yield _of_nodes("machine", same, text.machine(same))
    drift = {
        name: state.observed.drift[0]
        for name, state in brain.fleet.nodes.items()
        if state.observed is not None and state.observed.drift and name not in gone
    }
    if nodes := tuple(sorted(drift)):
        yield _Fault("drift", Severity.WARNING, text.drift(nodes, drift[nodes[0]]), "node", nodes, nodes)


def _cluster(brain: Brain) -> Iterator[_Fault]:
    for kind, label in kubernetes.LABEL.items():
        if same := [each for each in brain.cluster.differences if each.kind is kind]:
            nodes = tuple(each.node for each in same)
            words = text.Words(kubernetes.headline(same), kubernetes.remedy(same[0]).replace("`", ""), label=label)
            yield _Fault("cluster", same[0].severity, words, "node", nodes, nodes)


def _settings(brain: Brain, at: float) -> Iterator[_Fault]:
    if (certificates := brain.certificates.verdict).severity is not Severity.OK:
        yield _Fault("certificate", certificates.severity, text.certificate(certificates))
    pauses = [(each.scope, each.target) for each in brain.pauses.standing]
    windows = [(each.scope, each.target) for each in brain.failover.windows.open(at)]
    if pauses or windows:
        yield _Fault("pause", Severity.INFO, text.paused(pauses, windows))


# --- links -----------------------------------------------------------------------------------------------------------


class _Links:
    """Groups the problems of the fleet's links into faults.

    `lost_relays` maps each offline node to the number of other pairs that lost a path which it relayed.
    """

    def __init__(self, brain: Brain, now: float, at: float) -> None:
        self._brain, self._now, self._at = brain, now, at
        self._gone = gone_nodes(brain)
        self._grouping = Grouping(self._present, brain.fleet.site_of)
        self.lost_relays: Counter[str] = Counter()
        # Maps (path, link state) to the affected pairs.
        self._troubles: dict[tuple[str, str], list[Pair]] = defaultdict(list)
        # The pairs that have no usable path.
        self._lost: set[Pair] = set()
        self._explained: set[Pair] = set()
        for pair in dict.fromkeys((*brain.links.dead(), *brain.links.hindered())):
            if self._gone.isdisjoint(pair):
                self._classify(pair)

    def _present(self) -> list[Pair]:
        return [pair for pair in self._brain.fleet.pairs() if self._gone.isdisjoint(pair)]

    def _classify(self, pair: Pair) -> None:
        brain = self._brain
        paths = brain.fleet.paths_of(pair)
        verdicts = {path: found for path in paths if (found := brain.links.verdicts.get((pair, path))) is not None}
        unusable = {path: each for path, each in verdicts.items() if each.state in UNUSABLE}
        if unusable:
            self._explained.add(pair)
        if unusable and len(unusable) == len(paths):
            self._lost.add(pair)
            return
        for path, verdict in unusable.items():
            relays = self._gone.intersection(verdict.facts.relays if isinstance(verdict.facts, LinkFacts) else ())
            if relays and brain.failover.intent(brain.fleet, pair).path != path:
                self.lost_relays[min(relays)] += 1
            else:
                self._troubles[path, Condition.DOWN if verdict.state in DEAD else verdict.state].append(pair)
        if not unusable and (doubtful := [path for path, each in verdicts.items() if each.severity in _BAD]):
            grave = (Condition.RIDING_BACKUP, Condition.UNPROVEN)
            path = next((path for path in doubtful if verdicts[path].state in grave), doubtful[0])
            state = verdicts[path].state
            self._troubles[path, state if state in grave else Condition.UP].append(pair)

    def faults(self) -> Iterator[_Fault]:
        brain, groups = self._brain, self._grouping.groups
        yield from self._failures()
        moved = [pair for pair, intent in brain.failover.intents.items() if intent.origin != "default"]
        for group in groups([pair for pair in moved if self._is_unexplained(pair) and self._is_moved(pair)]):
            primary = brain.fleet.paths_of(group.pairs[0])[0]
            words = text.on_backup(group.scope, group.targets, primary, self._traffic(group.pairs, primary))
            began = min(brain.failover.intents[pair].since for pair in group.pairs)
            yield self._fault("move", Severity.INFO, words, group)._replace(began=began, path=primary)
        for group in groups(list(filter(self._is_unexplained, brain.failover.recommended()))):
            yield self._fault("approval", Severity.WARNING, text.approval(group.scope, group.targets), group)
        for group in groups([pair for pair in brain.fleet.pairs() if len(brain.fleet.paths_of(pair)) < 2]):
            yield self._fault("single-path", Severity.INFO, text.single_path(group.scope, group.targets), group)

    def _failures(self) -> Iterator[_Fault]:
        """Yield one fault for each group of failing links with a common cause.

        Pairs without any usable path are first grouped with each other. The remaining ones may join a group of pairs
        whose primary path is down.
        """
        groups, lost = self._grouping.groups, set(self._lost)
        for group in groups(lost):
            if group.scope != "pair":
                lost -= set(group.pairs)
                yield self._trouble(group, "", Condition.DOWN)
        for (path, state), pairs in self._troubles.items():
            also = [pair for pair in lost if state == Condition.DOWN and self._brain.fleet.paths_of(pair)[0] == path]
            for group in groups([*pairs, *also]):
                if group.scope != "pair":
                    lost -= set(group.pairs)
                    yield self._trouble(group, path, state)
                elif own := [pair for pair in group.pairs if pair not in lost]:
                    yield self._trouble(pair_by_pair(own), path, state)
        if lost:
            yield self._trouble(pair_by_pair(sorted(lost)), "", Condition.DOWN)

    def _began(self, pair: Pair, paths: Sequence[str]) -> float:
        """Return when a pair's links failed, preferring the times that the agents report.

        A verdict's own start time resets when "down" turns into "direct but dead".
        """
        brain = self._brain
        ends = [brain.fleet.link(node, peer, path) for node, peer in (pair, pair[::-1]) for path in paths]
        down = [end.at - end.link.since_s for end in ends if end is not None and end.link.state is LinkState.DOWN]
        return max(down) if down else max(brain.links.verdicts[pair, path].since for path in paths)

    def _is_unexplained(self, pair: Pair) -> bool:
        return pair not in self._explained and self._gone.isdisjoint(pair) and self._brain.fleet.has(pair)

    def _is_moved(self, pair: Pair) -> bool:
        paths = self._brain.fleet.paths_of(pair)
        return bool(paths) and self._brain.failover.intents[pair].path != paths[0]

    def _fault(self, kind: FaultKind, severity: Severity, words: text.Words, group: Group) -> _Fault:
        nodes = _members(self._brain, group.scope, group.targets)
        return _Fault(kind, severity, words, group.scope, group.targets, nodes, pairs=len(group.pairs))

    def _trouble(self, group: Group, path: str, state: str) -> _Fault:
        brain, first = self._brain, group.pairs[0]
        paths = brain.fleet.paths_of(first)
        began = self._began(first, [path] if path else paths)
        links = (brain.links.judge(brain.fleet, first, each, self._now) for each in ([path] if path else paths))
        obstacle = next(filter(None, map(obstacles, links)), "")
        tailscale = path == paths[0] and any(self._runs_tailscale(node) for node in first)
        check = text.link_check(group.scope, group.targets, path, obstacle, tailscale=tailscale)
        traffic = self._traffic(group.pairs if state in UNUSABLE else [], path)
        words = text.link(group.scope, group.targets, path, state, len(group.pairs), traffic, check)
        lost = not path or traffic.stuck or (traffic.moving and state != Condition.DOWN)
        fault = self._fault("link", Severity.CRITICAL if lost else Severity.WARNING, words, group)
        return fault._replace(
            began=began, path=path, hit_traffic=bool(lost or traffic.moved), dark=group.pairs if lost else ()
        )

    def _runs_tailscale(self, node: str) -> bool:
        state = self._brain.fleet.nodes.get(node)
        return state is not None and state.report is not None and state.report.tailscale is not None

    def _traffic(self, pairs: list[Pair], path: str) -> text.Traffic:
        """Count how many of `pairs` have left the failing `path`, are moving, or are stuck on it."""
        brain = self._brain
        intents = {pair: brain.failover.intent(brain.fleet, pair) for pair in pairs}
        still = {pair for pair, intent in intents.items() if intent.path == path or pair in self._lost}
        holds = [told for pair in sorted(still - self._lost) if (told := brain.failover.waiting(pair)) is not None]
        stuck = len(holds) + len(still & self._lost)
        moved = {pair: intent for pair, intent in intents.items() if pair not in still and intent.origin != "default"}
        failback: Literal["auto", "operator", "resume"] = "auto"
        if all(intent.origin == "operator" for intent in moved.values()):
            failback = "operator"
        elif self._is_paused({node for pair in moved for node in pair}):
            failback = "resume"
        return text.Traffic(
            moved=Counter(intent.path for intent in moved.values()),
            moving=len(still) - stuck,
            stuck=stuck,
            blocker=(holds[0].brief or holds[0].reason) if holds else "",
            awaits_approval=bool(holds) and holds[0].kind == "recommend",
            failback=failback,
        )

    def _is_paused(self, nodes: set[str]) -> bool:
        brain = self._brain
        held = [(each.scope, each.target) for each in brain.pauses.standing]
        held += [(each.scope, each.target) for each in brain.failover.windows.open(self._at)]
        return any(scope == "fleet" or not nodes.isdisjoint(_members(brain, scope, (name,))) for scope, name in held)


def _members(brain: Brain, scope: str, targets: tuple[str, ...]) -> tuple[str, ...]:
    """Return the nodes that a fault with this scope and these targets is attributed to."""
    if scope == "site":
        return tuple(sorted(node for node in brain.fleet.nodes if brain.fleet.site_of(node) in targets))
    return targets if scope == "node" else ()


# --- etcd and incidents ----------------------------------------------------------------------------------------------


def _with_etcd(brain: Brain, found: list[_Fault], now: float) -> list[_Fault]:
    """Add etcd's state to the faults.

    An etcd problem is merged into the fault that caused it, or becomes a fault of its own. A healthy etcd is mentioned
    once, in the first fault that affected traffic.
    """
    verdict, voters = brain.quorum_verdict, brain.quorum.findings.voters
    working = tuple(each.node or each.name for each in voters if each.etcd is not None)
    missing = tuple(each.node or each.name for each in voters if each.etcd is None and not each.excused)
    etcd = text.Etcd(verdict.state, len(voters), working, missing)
    if verdict.severity in (Severity.OK, Severity.INFO):
        first = next((each for each in found if each.hit_traffic and each.severity in _BAD), None)
        if first is None or first.began is None or (first.dark and not _election_would_show(brain, first.began, now)):
            return found
        outcome = text.etcd_outcome(etcd._replace(leader=_leader_since(brain, first.began, now)))
        return [each._replace(etcd=outcome) if each is first else each for each in found]

    def explains(fault: _Fault) -> bool:
        if isinstance(verdict.facts, QuorumFacts) and verdict.facts.finding_leads:
            return False
        if missing:
            return fault.kind == "liveness" and gone_nodes(brain) >= set(missing) <= set(fault.nodes)
        return verdict.state == "lost" and any(set(pair) <= set(working) for pair in fault.dark)

    cause = next(filter(explains, found), None)
    if cause is None or not (outcome := text.etcd_outcome(etcd)):
        silent = tuple(
            node
            for node in missing
            if node in brain.fleet.nodes.keys() - gone_nodes(brain) and verdict.state != "unknown"
        )
        return [
            _Fault("quorum", verdict.severity, text.quorum(verdict, etcd), "fleet", (), silent, verdict.since),
            *found,
        ]
    words = cause.words._replace(advice=f"{cause.words.advice} {text.etcd_advice(etcd)}".rstrip())
    joined = cause._replace(severity=_worst((cause.severity, verdict.severity)), words=words, etcd=outcome)
    return [joined, *(each for each in found if each is not cause)]


def _leader_since(brain: Brain, began: float, now: float) -> Literal["", "kept", "elected"]:
    changed_at = brain.quorum.leader_changed_at
    if changed_at is not None and changed_at >= began - _VERDICT_LAGS_S:
        return "elected"
    witnessed = began - brain.started > _VERDICT_LAGS_S and brain.quorum_verdict.since < began
    return "kept" if witnessed and _election_would_show(brain, began, now) else ""


def _election_would_show(brain: Brain, began: float, now: float) -> bool:
    """Return whether the reports would show by now if a fault that began at `began` had cost etcd its leader."""
    return now - began >= brain.quorum.election_timers.election_shows_s


def _with_incidents(brain: Brain, found: list[_Fault], incidents: Sequence[IncidentBrief], now: float) -> list[_Fault]:
    """Link faults to their incidents, and add a fault for each incident that has none, such as a lossy link."""
    found = list(found)
    for brief in [each for each in incidents if each.troubles][:_MOST_INCIDENTS]:
        cause = brief.cause
        scope: FaultScope = "fleet" if cause.scope == "apart" else cause.scope
        targets = (cause.target,) if scope != "fleet" else ()
        nodes = _members(brain, scope, targets)
        same = [index for index, each in enumerate(found) if _stands_for(each, brief)]
        exact = [index for index in same if {*targets, *nodes} & {*found[index].targets, *found[index].nodes}]
        for index in exact or same:
            found[index] = found[index]._replace(incident=found[index].incident or brief.id)
        if not same:
            words = text.incident(brief)
            found.append(
                _Fault("incident", brief.severity, words, scope, targets, nodes, now - brief.age_s, incident=brief.id)
            )
    return found


def _stands_for(fault: _Fault, brief: IncidentBrief) -> bool:
    cause = brief.cause
    match cause.kind:
        case "link" if cause.state in (*UNUSABLE, Condition.UNPROVEN, Condition.RIDING_BACKUP, Condition.UP):
            return fault.kind in ("link", "liveness", "move")
        case "link":
            return fault.kind == "link" and cause.target in fault.targets
        case "stuck":
            return cause.state != "unfit" and bool(fault.dark)
        case "quorum":
            return fault.kind == "quorum" or bool(fault.etcd)
        case "machine" if cause.scope == "fleet":
            return fault.kind == "certificate" and bool(cause.target)
    return fault.kind == cause.kind or (cause.kind == "liveness" and fault.kind == "link")

"""Arranges the problems of links into lines of the page's list of faults, and says what became of the traffic."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal

from vagus_controller.core.assessment import advice_text
from vagus_controller.core.assessment.places import MIN_SCOPE_SHARE, Place
from vagus_controller.core.assessment.problem import ALERTING, FleetProblem, PairTraffic, parse_link
from vagus_controller.core.detect.link.status import ANSWERING, DEAD, UNUSABLE, Condition
from vagus_controller.core.detect.link.tailnet_text import (
    check_relays,
    connect_pair,
    keys_expired,
    lockout_remedy,
    renew_keys,
    restart_tailscaled,
    unlisted_remedy,
)
from vagus_controller.core.detect.link.text import obstacles
from vagus_controller.core.detect.verdict import LinkFacts, expired_keys, lockouts_of
from vagus_controller.core.engine import Engine
from vagus_controller.core.failover.guards import GuardName
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.access import locking_ends
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.unprotected import lost_in_a_move, unproven_ends
from vagus_controller.core.incidents.scopes import LOSSY_PAIRS
from vagus_controller.models.phrases import sentence
from vagus_controller.models.views import FaultKind
from vagus_controller.views import faults_text as text
from vagus_controller.views.fault_draft import FaultDraft, gone_nodes, members
from vagus_controller.views.pair_groups import Group, Grouping, as_groups, pair_by_pair
from vagus_protocol.messages import LinkState


class LinkFaults:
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
            if not problem.is_masked:
                self._problems[pair][path] = problem
            elif path and problem.masked_by not in ("", *pair):
                self.lost_relays[problem.masked_by] += 1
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
            is_unanswered = len(unusable) == len(paths) and problems[path].traffic is not PairTraffic.IDLE
            state = Condition.UP if is_unanswered else Condition.DOWN if verdict.state in DEAD else verdict.state
            self._troubles[path, state].append(pair)
        if not unusable and (doubtful := [path for path, verdict in verdicts.items() if verdict.severity in ALERTING]):
            serious = (Condition.RIDING_BACKUP, Condition.UNPROVEN)
            path = next((path for path in doubtful if verdicts[path].state in serious), doubtful[0])
            state = verdicts[path].state
            self._troubles[path, state if state in serious else Condition.UP].append(pair)

    def faults(self) -> Iterator[FaultDraft]:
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

    def _failures(self) -> Iterator[FaultDraft]:
        """Yield the failing links under the places that `core/incidents` blames for them, or else pair by pair."""
        paths_of = self._engine.fleet.paths_of
        troubles = defaultdict(list, {line: list(pairs) for line, pairs in self._troubles.items()})
        cut_off, others = self._by_place(self._lost, "", Condition.DOWN)
        for group in as_groups(cut_off, []):
            yield self._link_fault(group, "", Condition.DOWN)
        # The paths of such a pair may have different causes.
        for pair in others:
            for path in paths_of(pair):
                troubles[path, Condition.DOWN].append(pair)
        unplaced = set(others)
        for (path, state), pairs in troubles.items():
            by_place, rest = self._by_place(pairs, path, state)
            unplaced -= {pair for own in by_place.values() for pair in own if paths_of(pair)[0] == path}
            for group in as_groups(by_place, [pair for pair in rest if pair not in self._lost]):
                yield self._link_fault(group, path, state)
        if unplaced:
            yield self._link_fault(pair_by_pair(sorted(unplaced)), "", Condition.DOWN)

    def _by_place(self, pairs: Iterable[Pair], path: str, state: str) -> tuple[dict[Place, list[Pair]], list[Pair]]:
        """Sort the pairs by the place that is blamed for `path`, or for all paths. Also return the other pairs.

        A place stays blamed while it recovers. The pairs that are left do not stand for the whole place.
        """
        by_place: dict[Place, list[Pair]] = defaultdict(list)
        others: list[Pair] = []
        for pair in sorted(pairs):
            places = {
                self._blamed_place(pair, each) for each in ([path] if path else self._engine.fleet.paths_of(pair))
            }
            place = places.pop() if len(places) == 1 else None
            (by_place[place] if place is not None else others).append(pair)
        for place, own in list(by_place.items()):
            if len(own) < MIN_SCOPE_SHARE * (len(own) + self._count_working(place, own, path, state)):
                others += by_place.pop(place)
        return by_place, others

    def _blamed_place(self, pair: Pair, path: str) -> Place | None:
        # While a node waits for its agent, its links are in no incident.
        if unreported := [node for node in pair if node not in self._engine.fleet.nodes]:
            return "node", unreported[0]
        cause = self._engine.incidents.tracker.cause_of(("link", f"{pair[0]}--{pair[1]}/{path}"))
        if cause is None or cause.scope == "pair" or cause.scope == "apart" or cause == LOSSY_PAIRS:
            return None
        if cause.is_expired_keys:
            verdict = self._engine.links.verdicts.get((pair, path))
            return next((("node", node) for node in expired_keys([verdict.facts] if verdict else [])), None)
        is_blamed = cause.target in pair if cause.scope == "node" else cause.kind == "link"
        return (cause.scope, cause.target) if is_blamed else None

    def _count_working(self, place: Place, failing: list[Pair], path: str, state: str) -> int:
        """Count the place's other pairs that are seen to be better off on `path`, or on any path."""
        engine, working = self._engine, 0
        for pair in set(self._grouping.members(place)).difference(failing):
            links = (
                engine.links.verdicts.get((pair, each)) for each in ([path] if path else engine.fleet.paths_of(pair))
            )
            answering = (each for each in links if each is not None and each.state in ANSWERING)
            working += any(state == Condition.DOWN or each.severity not in ALERTING for each in answering)
        return working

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
    ) -> FaultDraft:
        nodes = members(self._engine, group.scope, group.targets)
        return FaultDraft(kind, problems, wording, group.scope, group.targets, nodes, pairs=len(group.pairs))

    def _link_fault(self, group: Group, path: str, state: str) -> FaultDraft:
        engine, first = self._engine, group.pairs[0]
        traffic = self._traffic(group.pairs if state in UNUSABLE else [], path)
        wording = self._wording(group, path, state, traffic)
        if not path and group.scope == "node" and engine.fleet.nodes.keys().isdisjoint(group.targets):
            wording = text.unreported(group.targets, len(group.pairs))
        elif not path and all(map(self._uses_blocked_path, group.pairs)):
            wording = text.only_blocked_path(group.scope, group.targets, wording.advice)
        elif not path and any(
            self._count_working((group.scope, each), group.pairs, "", state) for each in group.targets or [""]
        ):
            wording = text.mostly_cut_off(group.scope, group.targets, wording)
        fault = self._fault("link", self._problems_of(group, path or None), wording, group)
        lost = any(
            each.isolated or each.traffic in (PairTraffic.LOST, PairTraffic.PARTLY_LOST) for each in fault.problems
        )
        by_node = {}
        if group.scope == "node" and len(group.targets) > 1:
            for node in engine.fleet.nodes.keys() & group.targets:
                own = Group("node", (node,), [pair for pair in group.pairs if node in pair])
                by_node[node] = self._wording(own, path, state, traffic, only=node).advice
        return fault._replace(
            started_at=self._failed_at(first, [path] if path else engine.fleet.paths_of(first)),
            path=path,
            hit_traffic=bool(lost or traffic.moved),
            cut_pairs=group.pairs if lost else (),
            advice_by_node=dict(sorted(by_node.items())),
        )

    def _wording(
        self, group: Group, path: str, state: str, traffic: text.TrafficSummary, *, only: str = ""
    ) -> text.FaultText:
        """Describe the group's failing links. With `only`, the advice is about that node alone."""
        engine, first = self._engine, group.pairs[0]
        paths = engine.fleet.paths_of(first)
        links = (engine.links.status(engine.fleet, first, each, self._now) for each in ([path] if path else paths))
        tailscale = path == paths[0] and any(self._runs_tailscale(node) for node in first)
        is_down = state == Condition.DOWN
        is_wide = is_down and group.scope in ("node", "site", "fleet")
        ports = {
            name: end.public_ports[path]
            for name, end in engine.fleet.nodes.items()
            if is_wide and path in end.public_ports
        }
        verdicts = (engine.links.verdicts.get((pair, paths[0])) for pair in group.pairs if path in ("", paths[0]))
        facts = [verdict.facts for verdict in verdicts if verdict is not None and isinstance(verdict.facts, LinkFacts)]
        hung = sorted({node for each in facts for node in each.hung_tailscaled if only in ("", node)})
        forgetful = sorted({node for each in facts for node in each.forgetful_tailscaled if only in ("", node)})
        trafficless = sorted({node for each in facts for node in each.trafficless_tailscaled if only in ("", node)})
        relays = sorted({relay for each in facts for relay in each.failed_relays})
        stuck = restart_tailscaled(engine.fleet, hung, forgetful, trafficless)
        if not stuck and all(each.failed_relays for each in facts):
            stuck = check_relays(relays)
        diagnoses = (obstacles(link, only, without=hung if link.path == paths[0] else ()) for link in links)
        obstacle = next(filter(None, diagnoses), "")
        lockouts = sorted({lockout for each in facts for lockout in lockouts_of(each) if only in ("", lockout.node)})
        suspects = [(only, only)] if only else group.pairs
        check = text.link_check(suspects, obstacle, stuck, tailscale=tailscale and is_down, public_ports=ports)
        fleet = self._engine.fleet
        keys = expired_keys(facts)
        if len(keys) > 1 and keys == [each.node for each in lockouts]:
            check = f"{renew_keys(keys)}."
            return text.link("node", keys, path, state, len(group.pairs), traffic, check, lockouts, keys_expired(keys))
        if lockouts:
            check = " ".join(sentence(lockout_remedy(fleet, each), [each.node]) for each in lockouts[:3])
        elif not stuck and (unlisted := next(filter(None, (unlisted_remedy(fleet, pair) for pair in group.pairs)), "")):
            check = f"{unlisted}."
        return text.link(group.scope, group.targets, path, state, len(group.pairs), traffic, check, lockouts)

    def _runs_tailscale(self, node: str) -> bool:
        state = self._engine.fleet.nodes.get(node)
        return state is not None and state.report is not None and state.report.tailscale is not None

    def _traffic(self, pairs: list[Pair], path: str) -> text.TrafficSummary:
        """Count how many of `pairs` have left the failing `path`, are moving, or are stuck on it."""
        engine = self._engine
        monitored = {pair for pair in pairs if monitoring.covers_pair(engine.fleet, pair)}
        pairs = [pair for pair in pairs if pair not in monitored]
        intents = {pair: engine.failover.intent(engine.fleet, pair) for pair in pairs}
        problems = {pair: problem for pair in pairs if (problem := self._problems[pair].get(path)) is not None}
        # The assessment is from the last tick, and a move may have begun since then.
        unmoved = self._lost.intersection(pairs) | {
            pair
            for pair, problem in problems.items()
            if (problem.in_use and (intents[pair].path == path or (pair in self._explained and problem.is_outage)))
            or (problem.traffic is PairTraffic.LOST and locking_ends(engine.fleet, pair))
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
            monitored=len(monitored),
            monitored_lost=len(monitored & self._lost),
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
        return any(scope == "fleet" or not nodes.isdisjoint(members(engine, scope, (name,))) for scope, name in held)

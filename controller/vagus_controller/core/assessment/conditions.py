"""Creates verdicts for the problems that no detector states as one.

These are pairs that wait or lose traffic because of a move, disagreements with Kubernetes, changed routes, and access
rules that do not apply to the backup.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from vagus_controller.core.assessment import conditions_text as text
from vagus_controller.core.assessment.kinds import NODE_CONDITIONS, SPECIAL_KINDS, row_of
from vagus_controller.core.assessment.problem import ALERTING, Key
from vagus_controller.core.assessment.traffic import cut_by_move
from vagus_controller.core.detect.kubernetes.detector import KubernetesDetector
from vagus_controller.core.detect.machine.fault import REMOVED
from vagus_controller.core.detect.subject import LinkId, Subject, as_link
from vagus_controller.core.detect.verdict import Facts, Verdict, next_verdict
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet import access
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.skipping import Results
from vagus_controller.models.records import Severity

# Two differences have no kind: an unreachable node has a verdict already, and a Node without an agent is only news.
KUBERNETES_KINDS: Final = {each: kind for kind, row in SPECIAL_KINDS.items() for each in row.differences}
# After a gap in the evidence, such as a restart of the agent or the controller, a node's condition may take this many
# seconds to be found again. It does not end before then.
_REDISCOVERY_S: Final = 60.0


class Conditions:
    def __init__(self, fleet: Fleet, failover: FailoverPolicy, cluster: KubernetesDetector) -> None:
        self._fleet = fleet
        self._failover = failover
        self._cluster = cluster
        # The latest verdict on each condition that has not ended, and when the evidence for one was last missing.
        self._verdicts: dict[Key, Verdict] = {}
        self._unobserved_at: dict[Key, float] = {}
        # The peers that each node's pods could not reach.
        self._pod_peers: dict[str, tuple[str, ...]] = {}
        # Whether no node reports changed routes or a problem with its access rules.
        self._nodes_are_well: Results[None, bool] = Results()

    def evaluate(
        self, unfit: Mapping[Pair, str], restored: Collection[Verdict], now: float, unconfirmed: Collection[Pair] = ()
    ) -> list[Verdict]:
        """Return the verdicts that have changed.

        `unfit` says why pairs failed their last drill. `restored` holds the problems that a previous run left open.
        `unconfirmed` holds the pairs whose traffic is not known to arrive.
        """
        for verdict in restored:
            if verdict.kind in ("stuck", *NODE_CONDITIONS):
                self._verdicts[verdict.key] = verdict
                self._unobserved_at[verdict.key] = now
        found: dict[Key, Verdict] = {}
        for verdict in (*self._of_pairs(unfit, now), *self._of_nodes(now)):
            found.setdefault(verdict.key, verdict)
        for key, previous in self._verdicts.items():
            if key not in found:
                found[key] = self._when_not_found(previous, unconfirmed, now)
        changed = [verdict for key, verdict in found.items() if verdict is not self._verdicts.get(key)]
        self._verdicts = {key: verdict for key, verdict in found.items() if verdict.severity is not Severity.OK}
        self._unobserved_at = {key: at for key, at in self._unobserved_at.items() if key in self._verdicts}
        return changed

    def _verdict(
        self, kind: str, subject: Subject, state: str, severity: Severity, facts: Facts, now: float, reason: str = ""
    ) -> Verdict:
        previous = self._verdicts.get((kind, subject))
        return next_verdict(previous, kind, subject, state, severity, reason or facts.brief, (), now, facts)

    def _when_not_found(self, previous: Verdict, unconfirmed: Collection[Pair], now: float) -> Verdict:
        """End a condition if it would have been found, and otherwise call it unknown."""
        kind, subject = key = previous.kind, previous.about
        if kind == "stuck":
            # A pair also stops waiting for a move when its nodes fall silent, which is no recovery.
            pair = as_link(subject).pair
            links = (self._failover.links.verdicts.get((pair, path)) for path in self._fleet.paths_of(pair))
            is_failing = pair in unconfirmed and any(link and link.severity is not Severity.OK for link in links)
            is_unknown = previous.state in ("stuck", "unknown") and is_failing
        else:
            if not self._is_observed(kind, previous.subject, now):
                self._unobserved_at[key] = now
            is_unknown = now - self._unobserved_at.get(key, -math.inf) < _REDISCOVERY_S
        if is_unknown:
            return self._verdict(kind, subject, "unknown", Severity.UNKNOWN, Facts(), now, text.UNKNOWN)
        state = REMOVED if self._has_vanished(kind, previous.subject) else "well"
        return self._verdict(kind, subject, state, Severity.OK, Facts(), now, text.ended(previous.state))

    def _has_vanished(self, kind: str, node: str) -> bool:
        """Return whether a condition has ended only because its Node was deleted, or its feature was turned off."""
        if kind == "access":
            return (report := self._fleet.nodes[node].report) is None or report.access is None
        if not row_of(kind).differences or not self._cluster.current:
            return False
        peers = self._pod_peers.get(node, ()) if row_of(kind).loses_traffic else ()
        return node not in self._cluster.nodes or (bool(peers) and self._cluster.nodes.keys().isdisjoint(peers))

    def _is_observed(self, kind: str, node: str, now: float) -> bool:
        fleet = self._fleet
        reporters = (node, *self._pod_peers.get(node, ())) if row_of(kind).loses_traffic else (node,)
        if not all(name in fleet.nodes and fleet.is_fresh(fleet.nodes[name], now) for name in reporters):
            return False
        if row_of(kind).loses_traffic:
            # The detector ignores the pods of a Node that is not Ready.
            return all(self._cluster.nodes[name].ready for name in reporters if name in self._cluster.nodes)
        return self._cluster.current or not row_of(kind).differences

    def _of_pairs(self, unfit: Mapping[Pair, str], now: float) -> Iterator[Verdict]:
        """Yield the conditions of pairs, the most serious first."""
        failover = self._failover

        def verdict(pair: Pair, state: str, severity: Severity, facts: Facts, reason: str = "") -> Verdict:
            return self._verdict("stuck", LinkId(pair), state, severity, facts, now, reason)

        for pair in failover.stuck():
            is_unseen = (pair, failover.intent(self._fleet, pair).path) in failover.links.unseen
            if not is_unseen and (waiting := failover.waiting(pair)) is not None:
                yield verdict(pair, "stuck", Severity.CRITICAL, text.stuck(waiting), waiting.reason)
        for pair, intent in failover.intents.items():
            cut = () if intent.drill else cut_by_move(self._fleet, pair, frozenset([intent.path]))
            if cut and not self._has_bad_link(pair, self._fleet.paths_of(pair)[:1]):
                yield verdict(pair, "forwarding-cut", Severity.CRITICAL, text.forwarding_cut(cut[0]))
        for pair, failure in unfit.items():
            yield verdict(pair, "unfit", Severity.WARNING, Facts(brief=failure), text.failed_drill(failure))
        for pair in failover.recommended():
            # The incident of a bad link asks for the approval itself.
            if not self._has_bad_link(pair, self._fleet.paths_of(pair)) and (waiting := failover.waiting(pair)):
                yield verdict(pair, "needs-approval", Severity.WARNING, Facts(), waiting.reason)

    def _has_bad_link(self, pair: Pair, paths: Collection[str]) -> bool:
        verdicts = (self._failover.links.verdicts.get((pair, path)) for path in paths)
        return any(verdict is not None and verdict.severity in ALERTING for verdict in verdicts)

    def _of_nodes(self, now: float) -> Iterator[Verdict]:
        for each in self._cluster.differences:
            if (kind := KUBERNETES_KINDS.get(each.kind)) is not None:
                if row_of(kind).loses_traffic:
                    self._pod_peers[each.node] = each.subjects
                yield self._verdict(kind, each.node, each.kind.value, each.severity, text.difference(each), now)
        nodes, inputs = self._fleet.nodes, self._fleet.state_inputs
        if self._nodes_are_well.get(None, inputs, now):
            return
        has_drift = any(state.observed is not None and state.observed.drift for state in nodes.values())
        problems = access.find_problems(nodes.values())
        is_well = not (has_drift or any(problem.severity in ALERTING for problem in problems))
        self._nodes_are_well.keep(None, inputs, math.inf, is_well)
        if is_well:
            return
        for name, state in nodes.items():
            if state.observed is not None and state.observed.drift and not state.stopped_cleanly:
                facts = text.drift(name, state.observed.drift[0])
                yield self._verdict("drift", name, "routes-changed", Severity.WARNING, facts, now)
        running = (state for state in nodes.values() if not state.stopped_cleanly)
        for problem, reports in access.find_problems(running).items():
            for name in reports if problem.severity in ALERTING else ():
                facts, reason = text.access(problem, name, reports[name])
                yield self._verdict("access", name, problem.value, problem.severity, facts, now, reason)

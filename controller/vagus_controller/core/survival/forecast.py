"""Builds the "would it survive?" forecast. `prediction.py` predicts the outcomes, and this module adds the text."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from vagus_controller.core.failover import guards_text
from vagus_controller.core.failover.policy import Paths
from vagus_controller.core.failover.policy_text import unproven
from vagus_controller.core.fleet import access, access_text, monitoring, unprotected_text
from vagus_controller.core.fleet.access import locking_ends
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.unprotected import HARMLESS, UNPROVEN, UnprotectedAt
from vagus_controller.core.state import ControllerState
from vagus_controller.core.survival import evidence, prediction, text
from vagus_controller.core.survival.prediction import Answer, Loss, LossCause, Prediction
from vagus_controller.models.records import Severity
from vagus_controller.models.survival import NO_ETCD, NO_PODS, RemainingView, RiskView, ScenarioView, SurvivalView

# The severity of each answer to "would the fleet survive?". The order matters: the worst answer comes first.
_SEVERITY: Final[dict[Answer, Severity]] = {
    "no": Severity.CRITICAL,
    "partly": Severity.WARNING,
    "unknown": Severity.UNKNOWN,
    "yes": Severity.OK,
}
_QUORUM: Final = {True: Severity.OK, False: Severity.CRITICAL, None: Severity.UNKNOWN}


class Forecast:
    """Predicts which single failures the fleet would survive.

    The constructor copies all the data that the forecast needs from the controller's core. `view` can therefore run in
    another thread. `broker` and `evaluated` are as for `evidence.gather`.
    """

    def __init__(
        self, engine: ControllerState, now: float, broker: str = "", evaluated: Mapping[Pair, Paths] | None = None
    ) -> None:
        fleet, failover, evaluated = engine.fleet, engine.failover, evaluated or {}
        self._evidence = evidence.gather(engine, now, broker, evaluated)
        self._blind = not fleet.connected or engine.observer.state != "connected"
        self._has_heartbeat = engine.config.heartbeat is not None
        self._monitored = {name for name in fleet.nodes if monitoring.covers_node(fleet, name)}
        self._has_failover = not monitoring.covers_fleet(fleet)
        self._monitors_etcd = bool(engine.quorum.findings.voters)
        self._quorum_lost = engine.quorum_verdict.state == "lost"
        self._without_agent = [node.name for name, node in engine.cluster.nodes.items() if name not in fleet.nodes]
        self._access = access.find_problems(fleet.nodes.values())
        reports = (state.report for state in fleet.nodes.values() if state.report and state.report.tailscale)
        self._pod_backends = {network.backend for report in reports for network in report.pods} - {"unknown"}
        self._details: dict[tuple[Pair, Loss], str] = {}
        self._blockers: dict[Pair, str] = {}
        situation = engine.situation(now)
        for pair, connection in self._evidence.pairs.items():
            if connection.held:
                guard = failover.blocking_guard(fleet, situation, pair, now)
                self._details[pair, Loss(LossCause.HELD)] = guards_text.brief(guard) if guard else text.RECOMMEND
                self._blockers[pair] = guard.name if guard else ""
            if not all(link.proven for link in connection.links):
                for path, candidate in (evaluated.get(pair) or failover.candidates(fleet, pair, now)).items():
                    closed = evidence.closed_ends(fleet, pair, path)
                    detail = access_text.closed(closed) if closed else unproven(candidate)
                    if closed and locking_ends(fleet, pair):
                        detail = access_text.LOCKED_OUT
                    self._details[pair, Loss(LossCause.UNPROVEN, path)] = detail

    def view(self) -> SurvivalView:
        snapshot = self._evidence
        watched = any(all(snapshot.nodes[name].reports for name in pair) for pair in snapshot.pairs)
        if self._blind or not watched:
            summary = text.BLIND if self._blind and snapshot.nodes else text.NO_PAIRS
            return SurvivalView(answer="unknown", severity=Severity.UNKNOWN, summary=summary)
        outcomes = [prediction.predict(snapshot, failure) for failure in prediction.failures(snapshot)]
        answer = min((each.answer for each in outcomes), key=list(_SEVERITY).index)
        # The summary and the severity rate what the owner wants protected. `answer` still counts every node.
        ratings = [self._rating(each) for each in outcomes]
        rating = min(ratings, key=list(_SEVERITY).index)
        worst = [text.subject(each.failure) for each, own in zip(outcomes, ratings, strict=True) if own == rating]
        summary = text.NO_QUORUM if self._quorum_lost and answer == "no" else text.summary(rating, worst)
        is_by_choice = rating == "yes" != answer
        severity = Severity.INFO if is_by_choice else _SEVERITY[rating]
        outages = list(self._present_outages())
        return SurvivalView(
            answer=answer,
            severity=Severity.WARNING if outages and rating == "yes" else severity,
            summary=" ".join((*outages, text.ONLY_MONITORED_LOST if is_by_choice else summary)),
            scenarios=tuple(map(self._scenario, outcomes)),
            notes=tuple(self._notes()),
        )

    def _present_outages(self) -> Iterator[str]:
        """Describe each primary path that is unusable between nodes that report."""
        snapshot = self._evidence
        primaries = {
            pair: connection.links[0]
            for pair, connection in snapshot.pairs.items()
            if connection.links and all(snapshot.nodes[name].reports for name in pair)
        }
        for path in sorted({link.path for link in primaries.values() if link.unusable}):
            down = [pair for pair, link in primaries.items() if link.unusable and link.path == path]
            yield text.already_down(path, down, len(primaries))

    def _lost_by_choice(self, outcome: Prediction) -> set[Pair]:
        """Return the pairs that would be cut off because one of their nodes is only monitored."""
        without_backup = (pair for pair, loss in outcome.lost.items() if loss.cause is LossCause.NO_BACKUP)
        return {pair for pair in without_backup if not self._monitored.isdisjoint(pair)}

    def _rating(self, outcome: Prediction) -> Answer:
        """Return the answer for the nodes that fail over. A monitored node that runs pods still counts."""
        chosen = {pair for pair in self._lost_by_choice(outcome) if self._evidence.pairs[pair].pods is None}
        if outcome.answer != "partly" or not chosen:
            return outcome.answer
        lost = {pair: loss for pair, loss in outcome.lost.items() if pair not in chosen}
        return replace(outcome, lost=lost).answer

    def _notes(self) -> Iterator[str]:
        snapshot = self._evidence
        if silent := [name for name, node in snapshot.nodes.items() if not node.reports]:
            yield text.silent(silent)
        unchecked = [name for name, node in snapshot.nodes.items() if node.reports and node.unprotected is None]
        if unchecked := [name for name in unchecked if name not in self._monitored]:
            yield unprotected_text.not_checked(unchecked)
        yield from (access_text.describe(problem, reports).paragraph for problem, reports in self._access.items())
        if self._without_agent:
            yield text.without_agent(self._without_agent)
        if all(each.pods in (None, "unsupported") for each in snapshot.pairs.values()):
            yield NO_PODS
        if not self._monitors_etcd:
            yield text.LABELLED_ETCD if snapshot.members else NO_ETCD
        if "" in (snapshot.broker, *snapshot.controllers):
            yield text.outside(broker=not snapshot.broker, controller="" in snapshot.controllers)

    def _scenario(self, outcome: Prediction) -> ScenarioView:
        failure, quorum = outcome.failure, outcome.quorum
        with_pods = [pair for pair in outcome.lost if self._evidence.pairs[pair].pods is not None]
        members = None
        if quorum is not None:
            severity, label = _QUORUM[quorum.survives], text.quorum(quorum, already_lost=self._quorum_lost)
            members = RemainingView(left=quorum.left, total=quorum.voters, severity=severity, text=label)
        is_by_choice = self._rating(outcome) == "yes" != outcome.answer
        return ScenarioView(
            kind=failure.kind,
            name=failure.name,
            title=text.title(failure),
            nodes=tuple(sorted(failure.nodes)),
            answer=outcome.answer,
            severity=Severity.INFO if is_by_choice else _SEVERITY[outcome.answer],
            verdict=text.ONLY_MONITORED_VERDICT if is_by_choice else text.VERDICT[outcome.answer],
            pairs=_remaining(outcome.pairs - len(outcome.lost), outcome.pairs),
            pods=_remaining(outcome.pod_pairs_left, outcome.pod_pairs) if outcome.pod_pairs else None,
            quorum=members,
            quorum_kept=quorum.survives if quorum is not None else None,
            controlled=outcome.controlled,
            lost_pairs=_names(list(outcome.lost)),
            lost_pod_pairs=_names(sorted((*with_pods, *outcome.pods_lost))),
            risks=tuple(self._risks(outcome)),
        )

    def _risks(self, outcome: Prediction) -> Iterator[RiskView]:
        if not outcome.nodes_left:
            yield _risk("all-nodes-lost", Severity.CRITICAL, text.no_nodes())
            return
        if (quorum := outcome.quorum) is not None and not quorum.survives:
            code = "quorum-unknown" if quorum.survives is None else "quorum-lost"
            yield _risk(code, _QUORUM[quorum.survives], text.no_quorum(outcome, quorum))
        if outcome.api_server_lost:
            yield _risk("api-server-lost", Severity.CRITICAL, text.no_api_server())
        by_loss: dict[tuple[Loss, bool], list[Pair]] = {}
        chosen = self._lost_by_choice(outcome)
        for pair, loss in (*outcome.lost.items(), *outcome.pods_lost.items()):
            if pair not in chosen:
                by_loss.setdefault((loss, self._is_cut_off(pair)), []).append(pair)
        for (loss, already), pairs in by_loss.items():
            detail, node = self._details.get((pairs[0], loss), ""), self._node_with_risk(pairs[0], loss.subject)
            advice = text.loss(loss, pairs, detail, node, self._blockers.get(pairs[0], ""), already=already)
            yield _risk(loss.cause, Severity.WARNING, advice, pairs)
        if chosen and self._has_failover:
            names = sorted(self._monitored.intersection(name for pair in chosen for name in pair))
            yield _risk(LossCause.NO_BACKUP, Severity.INFO, text.monitored_nodes(names), sorted(chosen))
        elif chosen:
            yield _risk(LossCause.NO_BACKUP, Severity.WARNING, text.only_monitored(sorted(chosen)), sorted(chosen))
        if reset := outcome.pods_reset:
            node = self._node_with_risk(reset[0], prediction.RESETS_PODS)
            yield _risk("pods-reset", Severity.WARNING, text.pods_reset(reset, node), reset)
        yield from _unprotected_risks(outcome)
        if outcome.failure.kind == "path" and outcome.pod_pairs_left and self._pod_backends:
            yield _risk("k3s-start", Severity.INFO, text.k3s_start(vpn_auth="tailscale" in self._pod_backends))
        if outcome.exposed:
            yield _risk("backup-lost", Severity.INFO, text.exposed(outcome.exposed), outcome.exposed)
        if not outcome.controlled:
            broker = self._evidence.broker in outcome.failure.nodes
            yield _risk(
                "controller-lost", Severity.INFO, text.uncontrolled(broker=broker, has_heartbeat=self._has_heartbeat)
            )

    def _is_cut_off(self, pair: Pair) -> bool:
        connection = self._evidence.pairs[pair]
        return any(link.unusable and link.path == connection.in_use for link in connection.links)

    def _node_with_risk(self, pair: Pair, pod_risk: str) -> str:
        return max(pair, key=lambda name: pod_risk in self._evidence.nodes[name].pod_risks)


def _unprotected_risks(outcome: Prediction) -> Iterator[RiskView]:
    """Yield one risk for each kind of traffic that a move would cut.

    A problem that many nodes share is therefore listed only once.
    """
    by_kind: dict[tuple[str, str], list[UnprotectedAt]] = {}
    for located in sorted(outcome.unprotected, key=lambda located: (located.finding.code in HARMLESS, located.node)):
        by_kind.setdefault((located.finding.code, unprotected_text.names_cause(located.finding)), []).append(located)
    for (code, _), findings in by_kind.items():
        severity = Severity.INFO if code in HARMLESS else Severity.UNKNOWN if code in UNPROVEN else Severity.WARNING
        pairs = sorted({pair for located in findings for pair in outcome.unprotected[located]})
        yield _risk(
            code,
            severity,
            text.Advice(unprotected_text.describe_all(findings), unprotected_text.remedy(findings[0])),
            pairs,
        )


def _names(pairs: Sequence[Pair]) -> tuple[str, ...]:
    return tuple(map("--".join, pairs))


def _risk(code: str, severity: Severity, advice: text.Advice, pairs: Sequence[Pair] = ()) -> RiskView:
    return RiskView(code=code, severity=severity, text=advice.text, remedy=advice.remedy, pairs=_names(pairs))


def _remaining(left: int, total: int) -> RemainingView:
    severity = Severity.OK if left == total else Severity.WARNING if left else Severity.CRITICAL
    return RemainingView(left=left, total=total, severity=severity, text=text.remaining(left, total))

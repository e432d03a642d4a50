"""Builds the "would it survive?" forecast by adding text to the outcomes that `prediction.py` predicts."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from vagus_controller.core.engine import Brain
from vagus_controller.core.failover import guards_text
from vagus_controller.core.failover.policy_text import unproven
from vagus_controller.core.fleet import unprotected_text
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.unprotected import HARMLESS, UNPROVEN, UnprotectedAt
from vagus_controller.core.survival import evidence, prediction, text
from vagus_controller.core.survival.prediction import Answer, Cause, Loss, Outcome
from vagus_controller.models.records import Severity
from vagus_controller.models.survival import RemainingView, RiskView, ScenarioView, SurvivalView

# The severity of each answer. The order matters: the worst answer comes first.
_SEVERITY: Final[dict[Answer, Severity]] = {
    "no": Severity.CRITICAL,
    "partly": Severity.WARNING,
    "unknown": Severity.UNKNOWN,
    "yes": Severity.OK,
}
_QUORUM: Final = {True: Severity.OK, False: Severity.CRITICAL, None: Severity.UNKNOWN}


class Forecast:
    """Predicts which single failures the fleet would survive.

    The constructor copies everything it needs from the controller's core, so that `view` can run in another thread.
    """

    def __init__(self, brain: Brain, now: float, broker: str = "") -> None:
        fleet, failover = brain.fleet, brain.failover
        self._evidence = evidence.gather(brain, now, broker)
        self._blind = not fleet.connected or brain.observer.state != "connected"
        self._tailscale = any(each.report is not None and each.report.tailscale for each in fleet.nodes.values())
        self._monitors_etcd = bool(brain.quorum.findings.voters)
        self._without_agent = [node.name for name, node in brain.cluster.nodes.items() if name not in fleet.nodes]
        self._details: dict[tuple[Pair, Loss], str] = {}
        situation = brain.situation(now)
        for pair, connection in self._evidence.pairs.items():
            if connection.held:
                guard = failover.forbidden(fleet, situation, pair, now)
                self._details[pair, Loss(Cause.HELD)] = guards_text.brief(guard) if guard else text.RECOMMEND
            if not all(link.proven for link in connection.links):
                for path, candidate in failover.candidates(fleet, pair, now).items():
                    self._details[pair, Loss(Cause.UNPROVEN, path)] = unproven(candidate)

    def view(self) -> SurvivalView:
        known = self._evidence
        watched = any(all(known.nodes[name].reports for name in pair) for pair in known.pairs)
        if self._blind or not watched:
            summary = text.BLIND if self._blind and known.nodes else text.NO_PAIRS
            return SurvivalView(answer="unknown", severity=Severity.UNKNOWN, summary=summary)
        outcomes = [prediction.predict(known, failure) for failure in prediction.failures(known)]
        answer = min((each.answer for each in outcomes), key=list(_SEVERITY).index)
        worst = [text.subject(each.failure, tailscale=self._tailscale) for each in outcomes if each.answer == answer]
        return SurvivalView(
            answer=answer,
            severity=_SEVERITY[answer],
            summary=text.summary(answer, worst),
            scenarios=tuple(map(self._scenario, outcomes)),
            notes=tuple(self._notes()),
        )

    def _notes(self) -> Iterator[str]:
        known = self._evidence
        if silent := [name for name, node in known.nodes.items() if not node.reports]:
            yield text.silent(silent)
        if unchecked := [name for name, node in known.nodes.items() if node.reports and node.unprotected is None]:
            yield unprotected_text.not_checked(unchecked)
        if self._without_agent:
            yield text.without_agent(self._without_agent)
        if all(each.pods is None for each in known.pairs.values()):
            yield text.NO_PODS
        if not self._monitors_etcd:
            yield text.LABELLED_ETCD if known.members else text.NO_ETCD
        if "" in (known.broker, *known.controllers):
            yield text.BROKER_OUTSIDE

    def _scenario(self, outcome: Outcome) -> ScenarioView:
        failure, quorum = outcome.failure, outcome.quorum
        with_pods = [pair for pair in outcome.lost if self._evidence.pairs[pair].pods is not None]
        members = None
        if quorum is not None:
            severity, words = _QUORUM[quorum.kept], text.quorum(quorum)
            members = RemainingView(left=quorum.left, total=quorum.voters, severity=severity, text=words)
        return ScenarioView(
            kind=failure.kind,
            name=failure.name,
            title=text.title(failure, tailscale=self._tailscale),
            nodes=tuple(sorted(failure.nodes)),
            answer=outcome.answer,
            severity=_SEVERITY[outcome.answer],
            verdict=text.VERDICT[outcome.answer],
            pairs=_remaining(outcome.pairs - len(outcome.lost), outcome.pairs),
            pods=_remaining(outcome.pod_pairs_left, outcome.pod_pairs) if outcome.pod_pairs else None,
            quorum=members,
            quorum_kept=quorum.kept if quorum is not None else None,
            controlled=outcome.controlled,
            lost_pairs=_names(list(outcome.lost)),
            lost_pod_pairs=_names(sorted((*with_pods, *outcome.pods_lost))),
            risks=tuple(self._risks(outcome)),
        )

    def _risks(self, outcome: Outcome) -> Iterator[RiskView]:
        if not outcome.nodes_left:
            yield _risk("all-nodes-lost", Severity.CRITICAL, text.no_nodes())
            return
        if (quorum := outcome.quorum) is not None and not quorum.kept:
            code = "quorum-unknown" if quorum.kept is None else "quorum-lost"
            yield _risk(code, _QUORUM[quorum.kept], text.no_quorum(outcome, quorum))
        if outcome.api_server_lost:
            yield _risk("api-server-lost", Severity.CRITICAL, text.no_api_server())
        by_loss: dict[Loss, list[Pair]] = {}
        for pair, loss in (*outcome.lost.items(), *outcome.pods_lost.items()):
            by_loss.setdefault(loss, []).append(pair)
        for loss, pairs in by_loss.items():
            detail, node = self._details.get((pairs[0], loss), ""), self._end_with(pairs[0], loss.subject)
            yield _risk(loss.cause, Severity.WARNING, text.loss(loss, pairs, detail, node), pairs)
        if reset := outcome.pods_reset:
            node = self._end_with(reset[0], prediction.RESETS_PODS)
            yield _risk("pods-reset", Severity.WARNING, text.pods_reset(reset, node), reset)
        yield from _unprotected_risks(outcome)
        if outcome.exposed:
            yield _risk("backup-lost", Severity.INFO, text.exposed(outcome.exposed), outcome.exposed)
        if not outcome.controlled:
            broker = self._evidence.broker in outcome.failure.nodes
            yield _risk("controller-lost", Severity.INFO, text.uncontrolled(broker=broker))

    def _end_with(self, pair: Pair, pod_risk: str) -> str:
        return max(pair, key=lambda name: pod_risk in self._evidence.nodes[name].pod_risks)


def _unprotected_risks(outcome: Outcome) -> Iterator[RiskView]:
    """Yield one risk for each kind of finding, so that a setting that all nodes share does not fill the page."""
    by_code: dict[str, list[UnprotectedAt]] = {}
    for each in sorted(outcome.unprotected, key=lambda each: (each.finding.code in HARMLESS, each.node)):
        by_code.setdefault(each.finding.code, []).append(each)
    for code, found in by_code.items():
        severity = Severity.INFO if code in HARMLESS else Severity.UNKNOWN if code in UNPROVEN else Severity.WARNING
        pairs = sorted({pair for each in found for pair in outcome.unprotected[each]})
        yield _risk(
            code, severity, text.Advice(unprotected_text.describe_all(found), unprotected_text.remedy(found[0])), pairs
        )


def _names(pairs: Sequence[Pair]) -> tuple[str, ...]:
    return tuple(map("--".join, pairs))


def _risk(code: str, severity: Severity, advice: text.Advice, pairs: Sequence[Pair] = ()) -> RiskView:
    return RiskView(code=code, severity=severity, text=advice.text, remedy=advice.remedy, pairs=_names(pairs))


def _remaining(left: int, total: int) -> RemainingView:
    severity = Severity.OK if left == total else Severity.WARNING if left else Severity.CRITICAL
    return RemainingView(left=left, total=total, severity=severity, text=text.remaining(left, total))

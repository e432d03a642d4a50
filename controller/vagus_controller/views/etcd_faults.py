"""Adds etcd's state to the page's list of faults."""

from __future__ import annotations

from typing import Final, Literal

from vagus_controller.core.assessment.problem import ALERTING
from vagus_controller.core.detect.quorum.facts import VoterStatus
from vagus_controller.core.detect.verdict import QuorumFacts
from vagus_controller.core.engine import Engine
from vagus_controller.models.records import Severity
from vagus_controller.views import faults_text as text
from vagus_controller.views.fault_draft import FaultDraft, gone_nodes

# The controller may learn of an etcd election before it detects the fault that caused the election. A fault is
# therefore also blamed for an election that was seen up to this many seconds before the fault began.
_VERDICT_LAGS_S: Final = 15.0
# With these statuses, no agent reports on the etcd member, so the member itself may well answer.
_UNREPORTED: Final = (
    VoterStatus.OUT_OF_SIGHT,
    VoterStatus.NO_AGENT,
    VoterStatus.AGENT_STOPPED,
    VoterStatus.AGENT_STARTING,
    VoterStatus.NOT_INSTALLED,
    VoterStatus.AGENT_SILENT,
)


def with_etcd(engine: Engine, drafts: list[FaultDraft], now: float) -> list[FaultDraft]:
    """Add etcd's state to the faults.

    If one of the faults caused an etcd problem, the problem is merged into that fault. Otherwise the etcd problem
    becomes a separate fault. If etcd is healthy, only the first fault that affected traffic mentions etcd.
    """
    etcd = _summary(engine)
    if engine.quorum_verdict.severity in (Severity.OK, Severity.INFO):
        return _with_healthy_etcd(engine, drafts, etcd, now)
    cause = next((each for each in drafts if _explains(engine, each, etcd)), None)
    if cause is None or not (outcome := text.etcd_outcome(etcd)):
        return [_quorum_fault(engine, etcd), *drafts]
    advice = text.etcd_advice(etcd)
    wording = cause.wording._replace(advice=f"{cause.wording.advice} {advice}".rstrip())
    by_node = {node: f"{own} {advice}".rstrip() for node, own in cause.advice_by_node.items()}
    problems = [*cause.problems, *engine.assessment.of_kind("quorum")]
    joined = cause._replace(problems=problems, wording=wording, etcd=outcome, advice_by_node=by_node)
    return [joined, *(each for each in drafts if each is not cause)]


def _summary(engine: Engine) -> text.EtcdSummary:
    voters, facts = engine.quorum.findings.voters, engine.quorum_verdict.facts
    return text.EtcdSummary(
        engine.quorum_verdict.state,
        len(voters),
        working=tuple(each.node or each.name for each in voters if each.etcd is not None),
        missing=tuple(each.node or each.name for each in voters if each.etcd is None and not each.excused),
        readers=sum(each.condition == "reads" for each in voters),
        unreported=tuple(each.node or each.name for each in voters if each.status in _UNREPORTED),
        doubt=facts.doubt if isinstance(facts, QuorumFacts) else "",
        replaced=tuple(each.node or each.name for each in voters if each.status is VoterStatus.OTHER_MEMBER),
    )


def _with_healthy_etcd(
    engine: Engine, drafts: list[FaultDraft], etcd: text.EtcdSummary, now: float
) -> list[FaultDraft]:
    """Make the first fault that affected traffic say that etcd has survived it, once the reports can show that."""
    first = next((each for each in drafts if each.hit_traffic and each.severity in ALERTING), None)
    if first is None or first.started_at is None:
        return drafts
    if first.cut_pairs and not _election_would_show(engine, first.started_at, now):
        return drafts
    leader = _leader_since(engine, first.started_at, now)
    outcome = text.etcd_outcome(etcd._replace(leader=leader))
    is_contrast = leader != "elected" and (first.kind == "liveness" or bool(first.cut_pairs))
    wording = first.wording._replace(conjunction="but" if is_contrast else "and")
    return [each._replace(wording=wording, etcd=outcome) if each is first else each for each in drafts]


def _explains(engine: Engine, fault: FaultDraft, etcd: text.EtcdSummary) -> bool:
    """Return whether `fault` has the cause that the incidents found for etcd's problem, and says all about it."""
    facts, cause_of = engine.quorum_verdict.facts, engine.incidents.tracker.cause_of
    if cause_of(engine.quorum_verdict.key) not in (None, *(cause_of(each.key) for each in fault.problems)):
        return False
    if isinstance(facts, QuorumFacts) and (facts.finding_leads or (facts.impact and facts.doubt != "majority")):
        return False
    if etcd.missing:
        return fault.kind == "liveness" and gone_nodes(engine) >= set(etcd.missing) <= set(fault.nodes)
    return etcd.state == "lost" and any(set(pair) <= set(etcd.working) for pair in fault.cut_pairs)


def _quorum_fault(engine: Engine, etcd: text.EtcdSummary) -> FaultDraft:
    verdict, present = engine.quorum_verdict, engine.fleet.nodes.keys() - gone_nodes(engine)
    silent = tuple(node for node in etcd.missing if node in present and verdict.state != "unknown")
    problems = list(engine.assessment.of_kind("quorum"))
    started_at = engine.incidents.tracker.started_at(verdict)
    return FaultDraft("quorum", problems, text.quorum(verdict, etcd), "fleet", (), silent, started_at)


def _leader_since(engine: Engine, started_at: float, now: float) -> Literal["", "kept", "elected"]:
    changed_at = engine.quorum.leader_changed_at
    if changed_at is not None and changed_at >= started_at - _VERDICT_LAGS_S:
        return "elected"
    was_watched = started_at - engine.started > _VERDICT_LAGS_S and engine.quorum_verdict.since < started_at
    return "kept" if was_watched and _election_would_show(engine, started_at, now) else ""


def _election_would_show(engine: Engine, started_at: float, now: float) -> bool:
    """Return whether enough time has passed since `started_at` for an etcd election to appear in the reports."""
    return now - started_at >= engine.quorum.election_timers.election_visible_s

"""Arranges the assessment's problems into the lines ("faults") that the page and `vagusctl status` show.

Problems with a common cause share a line, such as all the links of a node whose Tailscale has died. A line is as severe
as its worst problem. This module rates nothing itself: a line without a problem, such as a pause, is only information.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Final

from vagus_controller.core.assessment.conditions import KUBERNETES_KINDS
from vagus_controller.core.assessment.problem import ALERTING, FleetProblem, parse_link
from vagus_controller.core.checks.text import are_down
from vagus_controller.core.detect.kubernetes import text as kubernetes
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.machine import text as machine_text
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import Engine
from vagus_controller.core.fleet import access, access_text
from vagus_controller.core.fleet.sight import Sight
from vagus_controller.models.records import SEVERITY_ORDER, FaultScope, IncidentBrief, Severity
from vagus_controller.models.views import FaultKind, FaultView
from vagus_controller.views import faults_text as text
from vagus_controller.views.dormant_faults import dormant_faults, is_dormant, place_of
from vagus_controller.views.etcd_faults import with_etcd
from vagus_controller.views.fault_draft import FaultDraft, gone_nodes, members
from vagus_controller.views.link_faults import LinkFaults
from vagus_controller.views.service_faults import is_elsewhere, service_faults
from vagus_controller.views.size_faults import size_faults

_MAX_TARGETS: Final = 200
_MAX_INCIDENTS: Final = 20
_MAX_IN_SUMMARY: Final = 3
# In a large fleet, a machine's fault gets one line for all its nodes if at least this many have it.
_MIN_SHARED: Final = 3


def find_faults(
    engine: Engine, now: float, at: float = 0.0, incidents: Sequence[IncidentBrief] = ()
) -> tuple[FaultView, ...]:
    """Return the current faults, most severe first. `at` is a Unix timestamp, used for maintenance windows."""
    if engine.observer.state != "connected":
        return (_view(engine, _controller_fault(engine), now),)
    if not engine.fleet.nodes:
        return ()
    links = LinkFaults(engine, now, at)
    drafts = [
        *([_controller_fault(engine)] if engine.observer.severity in ALERTING else ()),
        *_absent_nodes(engine, links.lost_relays),
        *links.faults(),
        *_machine_faults(engine, now),
        *service_faults(engine),
        *_settings_faults(engine, at),
    ]
    drafts += _cluster_faults(engine)
    # Problems with access rules can last for months, so they come after any other fault of the same severity.
    drafts = [*with_etcd(engine, _worst_first(drafts), now), *_access_faults(engine), *size_faults(engine, now)]
    drafts = _worst_first([*_with_incidents(engine, drafts, incidents, now), *dormant_faults(engine, incidents, now)])
    acknowledged = {each.id for each in incidents if each.acknowledged_by}
    return tuple(_view(engine, draft, now, acknowledged) for draft in drafts)


def headline(engine: Engine, faults: Sequence[FaultView], now: float) -> tuple[str, Severity]:
    """Return a one-line summary of the fleet's health, and its severity."""
    ignored = sum(map(engine.machines.count_ignored, engine.fleet.nodes))
    if faults:
        return text.summary([fault.text for fault in faults[:_MAX_IN_SUMMARY]], ignored), faults[0].severity
    if not engine.fleet.nodes:
        return text.NO_NODES, Severity.UNKNOWN
    if down := engine.checks.down(now):
        # These checks have not failed for long enough to be a fault, or a rule ignores them.
        return text.summary([are_down(down)], ignored), Severity.INFO
    pairs = len(engine.fleet.pairs())
    return text.all_healthy(len(engine.fleet.nodes), pairs, engine.quorum_verdict.state, ignored), Severity.OK


def is_silent(engine: Engine, name: str, now: float) -> bool:
    """Return whether the node has stopped reporting. A node that has never reported does not count as silent."""
    state = engine.fleet.nodes.get(name)
    return state is not None and engine.fleet.sight(state, now) in (Sight.SILENT, Sight.STOPPED)


def _controller_fault(engine: Engine) -> FaultDraft:
    wording = text.controller(engine.observer, engine.certificates.verdict)
    return FaultDraft("controller", [FleetProblem.of(engine.observer)], wording, started_at=engine.observer.since)


def _problems(engine: Engine, kind: str, subjects: Iterable[str]) -> list[FleetProblem]:
    return list(filter(None, (engine.assessment.problems.get((kind, subject)) for subject in subjects)))


def _incidents(engine: Engine, problems: Iterable[FleetProblem]) -> Iterator[int]:
    return filter(None, (engine.incidents.tracker.incident_of(problem.key) for problem in problems))


def _worst_first(drafts: list[FaultDraft]) -> list[FaultDraft]:
    return sorted(drafts, key=lambda draft: -SEVERITY_ORDER.index(draft.severity))


def _view(engine: Engine, fault: FaultDraft, now: float, acknowledged: Container[int] = ()) -> FaultView:
    # A line about one path also has the problems of a cut-off pair's other path, which may have another cause.
    on_path = [each for each in fault.problems if fault.path and parse_link(each.key[1])[1] == fault.path]
    # Likewise, a line about silent nodes also has their links.
    own = on_path or [each for each in fault.problems if each.key[0] == fault.kind == "liveness"]
    # A line with several incidents counts as acknowledged only if all of them are.
    incident = min(_incidents(engine, own or fault.problems), key=acknowledged.__contains__, default=None)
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
        incident=fault.incident.id if fault.incident else incident,
        advice_by_node=dict(fault.advice_by_node) if len(fault.nodes) > 1 else {},
        dormant=fault.incident is not None and is_dormant(fault.incident),
        health_ids=fault.health_ids,
    )


# --- nodes -----------------------------------------------------------------------------------------------------------


def _by_state(verdicts: Iterable[Verdict]) -> Iterable[list[Verdict]]:
    same = defaultdict(list)
    for verdict in sorted(verdicts, key=lambda each: (-SEVERITY_ORDER.index(each.severity), each.subject)):
        same[verdict.state].append(verdict)
    return same.values()


def _node_fault(engine: Engine, kind: FaultKind, verdicts: Sequence[Verdict], wording: text.FaultText) -> FaultDraft:
    nodes = tuple(verdict.subject for verdict in verdicts)
    return FaultDraft(
        kind,
        _problems(engine, kind, nodes),
        wording,
        "node",
        nodes,
        nodes,
        min(map(engine.incidents.tracker.started_at, verdicts)),
        hit_traffic=verdicts[0].state == LivenessState.DOWN,
    )


def _absent_nodes(engine: Engine, lost_relays: Counter[str]) -> Iterator[FaultDraft]:
    site_of = engine.fleet.homes.of
    present = (LivenessState.FRESH, LivenessState.LATE)
    absent = [verdict for verdict in engine.liveness.verdicts.values() if verdict.state not in present]
    if not absent:
        return
    sizes = Counter(map(site_of, engine.fleet.nodes))
    causes = {verdict.subject: engine.incidents.tracker.cause_of(verdict.key) for verdict in absent}
    failed = {cause.target for cause in causes.values() if cause is not None and cause.scope == "site"}
    # A node that has an incident of its own is not part of its site's failure.
    apart = {node for node, cause in causes.items() if cause is not None and cause[1:3] == ("node", node)}
    for same in _by_state(absent):
        together = [verdict for verdict in same if verdict.subject not in apart]
        counts = Counter(site_of(verdict.subject) for verdict in together)
        sites = sorted(site for site in failed if counts[site] > 1)
        # Sites that have failed completely share a line. Each other site needs its own, to say how many nodes it lost.
        whole = tuple(site for site in sites if counts[site] >= sizes[site])
        for targets in filter(None, (whole, *((site,) for site in sites if site not in whole))):
            verdicts = [verdict for verdict in together if site_of(verdict.subject) in targets]
            yield _absence(engine, "site", targets, verdicts, lost_relays, sizes[targets[0]])
        if rest := [verdict for verdict in same if verdict.subject in apart or site_of(verdict.subject) not in sites]:
            yield _absence(engine, "node", tuple(verdict.subject for verdict in rest), rest, lost_relays)


def _absence(
    engine: Engine,
    scope: FaultScope,
    targets: tuple[str, ...],
    verdicts: Sequence[Verdict],
    lost_relays: Counter[str],
    site_size: int = 0,
) -> FaultDraft:
    relayed = sum(lost_relays[verdict.subject] for verdict in verdicts)
    fault = _node_fault(engine, "liveness", verdicts, text.liveness(scope, targets, verdicts, relayed, site_size))
    nodes = {problem.verdict.subject for problem in fault.problems}
    masked = (each for each in engine.assessment.problems.values() if each.masked_by in nodes)
    # A node whose first report is still awaited has no problem yet, but its state is unknown.
    problems = [*(fault.problems or map(FleetProblem.of, verdicts)), *masked]
    by_node = {}
    for verdict in verdicts:
        place = engine.fleet.homes.of(verdict.subject) if scope == "site" else verdict.subject
        by_node[verdict.subject] = text.liveness(scope, (place,), [verdict]).advice
    return fault._replace(problems=problems, scope=scope, targets=targets, pairs=relayed, advice_by_node=by_node)


def _machine_faults(engine: Engine, now: float) -> Iterator[FaultDraft]:
    gone = gone_nodes(engine)

    def current(verdicts: Iterable[Verdict]) -> Iterator[Verdict]:
        return (each for each in verdicts if each.subject not in gone and not is_silent(engine, each.subject, now))

    for same in _by_state(current(each for each in engine.load.verdicts.values() if each.severity in ALERTING)):
        by_node = {verdict.subject: text.load([verdict]).advice for verdict in same}
        yield _node_fault(engine, "load", same, text.load(same))._replace(advice_by_node=by_node)
    verdicts = current(each for node in sorted(engine.fleet.nodes) for each in engine.machines.verdicts(node))
    verdicts = (each for each in verdicts if not is_elsewhere(each))
    for same in _same_faults(verdicts) if engine.incidents.tracker.is_large_fleet else ([each] for each in verdicts):
        nodes, ids = tuple(each.subject for each in same), tuple(each.key[1] for each in same)
        by_node = {x.subject: machine_text.advice(x.facts) for x in same if isinstance(x.facts, MachineFault)}
        since = min(each.since for each in same)
        draft = FaultDraft(
            "machine", _problems(engine, "machine", ids), text.machine(same), "node", nodes, nodes, since
        )
        yield draft._replace(advice_by_node=by_node, health_ids=ids)
    if drift := list(engine.assessment.of_kind("drift")):
        nodes = tuple(problem.verdict.subject for problem in drift)
        wording = text.drift(nodes, drift[0].verdict)
        by_node = {problem.verdict.subject: problem.verdict.facts.remedy for problem in drift}
        yield FaultDraft("drift", drift, wording, "node", nodes, nodes, advice_by_node=by_node)


def _same_faults(verdicts: Iterable[Verdict]) -> Iterator[list[Verdict]]:
    """Yield the machines' faults in groups that share a line."""
    groups = defaultdict(list)
    for each in verdicts:
        assert isinstance(each.facts, MachineFault)
        groups[each.facts.spec.title, each.facts.subject, each.state, each.severity].append(each)
    for same in groups.values():
        yield from [same] if len(same) >= _MIN_SHARED else ([each] for each in same)


def _cluster_faults(engine: Engine) -> Iterator[FaultDraft]:
    for kind, label in kubernetes.LABEL.items():
        if same := [difference for difference in engine.cluster.differences if difference.kind is kind]:
            nodes = tuple(difference.node for difference in same)
            wording = text.FaultText(kubernetes.headline(same), kubernetes.remedy(same[0]), label=label)
            problems = _problems(engine, KUBERNETES_KINDS[kind], nodes)
            by_node = {difference.node: kubernetes.remedy(difference) for difference in same}
            yield FaultDraft("cluster", problems, wording, "node", nodes, nodes, advice_by_node=by_node)


def _access_faults(engine: Engine) -> Iterator[FaultDraft]:
    gone = gone_nodes(engine)
    present = (state for name, state in engine.fleet.nodes.items() if name not in gone)
    for problem, reports in access.find_problems(present).items():
        problems = _problems(engine, "access", reports) if problem.severity in ALERTING else []
        cause, detail, advice, label = access_text.describe(problem, reports)
        wording = text.FaultText(cause, advice, label=label, detail=detail)
        by_node = {node: access_text.describe(problem, {node: report}).advice for node, report in reports.items()}
        yield FaultDraft("machine", problems, wording, "node", tuple(reports), tuple(reports), advice_by_node=by_node)


def _settings_faults(engine: Engine, at: float) -> Iterator[FaultDraft]:
    if (certificates := engine.certificates.verdict).severity is not Severity.OK:
        yield FaultDraft("certificate", list(engine.assessment.of_kind("certificate")), text.certificate(certificates))
    pauses = [(each.scope, each.target) for each in engine.pauses.active]
    windows = [(each.scope, each.target) for each in engine.failover.windows.open(at)]
    if pauses or windows:
        yield FaultDraft("pause", (), text.paused(pauses, windows))


# --- incidents -------------------------------------------------------------------------------------------------------


def _with_incidents(
    engine: Engine, drafts: list[FaultDraft], incidents: Sequence[IncidentBrief], now: float
) -> list[FaultDraft]:
    """Add a line for each open incident that no line shows yet, such as a lossy link or a fault on a silent node."""
    shown = {number for draft in drafts if draft.kind != "approval" for number in _incidents(engine, draft.problems)}
    missing = (each for each in incidents if each.troubles and each.id not in shown)
    for brief in [each for each in missing if each.cause.state != "needs-approval"][:_MAX_INCIDENTS]:
        cause = brief.cause
        scope, targets = place_of(cause) if cause.scope != "fleet" else (cause.scope, ())
        nodes = members(engine, scope, targets)
        pairs = [pair for pair in engine.fleet.pairs() if "--".join(pair) in targets or {*pair} & {*nodes}]
        if cause.kind == "link" and brief.did:
            # The incident's text already says that the traffic moved.
            drafts = [each for each in drafts if each.problems or (each.kind, each.targets) != ("move", targets)]
        wording = text.incident(brief, pairs, engine.fleet.nodes)
        started_at = now - brief.age_s
        drafts = [
            *drafts,
            FaultDraft("incident", (), wording, scope, targets, nodes, started_at, cause.path, incident=brief),
        ]
    return drafts

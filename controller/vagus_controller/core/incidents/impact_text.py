"""Describes what an incident breaks. Every claim about traffic comes from the assessment, never from the cause."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from vagus_controller.core.assessment.kinds import CONTROLLER_KINDS, NODE_CONDITIONS, SPECIAL_KINDS, row_of
from vagus_controller.core.assessment.problem import PairTraffic, nodes_of
from vagus_controller.core.detect.verdict import LinkFacts, QuorumFacts, lockouts_of
from vagus_controller.core.fleet import unprotected_text
from vagus_controller.core.incidents.incident_text import describe_cause, link_problem, quorum_name
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.core.incidents.scopes import own_cause
from vagus_controller.models.labels import node_labels, split_sentences
from vagus_controller.models.phrases import join_limited, limit_lines, pair_name, path_name, sentence
from vagus_controller.models.records import Severity

_CANNOT_CHECK: Final = "vagus cannot check this at the moment, so the problem may continue"
_BROKEN: Final = {
    "blocked": "new connections fail on the blocked ports for {}",
    "black-hole": "large packets are lost for {}, so connections hang",
    "diverted": "the traffic of {} takes a route that vagus does not control, and may be lost",
}
# Maps a problem's (kind, state) to the text that describes its effect, most serious first. "" matches any state.
_EFFECTS: Final = {
    **{(kind, state): effect for kind in CONTROLLER_KINDS for state, effect in row_of(kind).effects.items()},
    ("liveness", "unknown"): "the state of {} is unknown",
    ("liveness", "cut off"): "other nodes still reach {}, but vagus gets no reports from there",
    ("quorum", "unknown"): "etcd may accept no writes",
    **{(kind, state): effect for kind in NODE_CONDITIONS for state, effect in row_of(kind).effects.items()},
    ("load", ""): "services may be slow while the load is high",
    ("quorum", ""): "etcd works, but may not survive another failure",
    ("controller", "connected"): "the nodes cannot reach the internet, and notifications may be delayed",
    ("controller", ""): "this controller cannot see the fleet. The agents still fail over on their own",
    ("stuck", "needs-approval"): "the traffic stays on its current path",
    ("stuck", ""): "this pair might not be able to fail over",
}


def impact(view: IncidentReport) -> str:
    """Describe what the incident currently breaks, the most serious effect first."""
    return sentences(view, *_effects(view)) if view.faults else "The problem has already cleared."


def sentences(view: IncidentReport, *clauses: str) -> str:
    """Turn the clauses that are not empty into sentences, in which the incident's node names keep their case."""
    keys = [fault.key for fault in view.faults.values()] + view.listed_keys()
    names = {name for key in keys for name in nodes_of(key) or (str(key[1]),)}
    return " ".join(sentence(clause, names) for clause in clauses if clause)


def _effects(view: IncidentReport) -> list[str]:
    """Return a clause for each current effect of the incident, the most serious first."""
    faults = [fault for fault in view.faults.values() if fault.measured]
    if not faults:
        return [_CANNOT_CHECK]
    serious = [*_of_etcd(view), *_of_nodes(view, faults), *_of_traffic(view, faults)]
    unreached = [f"the other nodes cannot reach {join_limited(node_labels(view.unreached))}"] if view.unreached else []
    if serious or any(fault.isolated for fault in faults):
        return [*serious, *unreached]
    return [_lesser_effect(view, faults), *unreached]


def etcd_facts(view: IncidentReport) -> QuorumFacts:
    """Return the incident's facts about etcd, which are empty if etcd is not involved."""
    return next((fault.facts for fault in view.faults.values() if isinstance(fault.facts, QuorumFacts)), QuorumFacts())


def is_locked_out(view: IncidentReport) -> bool:
    """Return whether the peers refuse a node's traffic, so that a move has achieved nothing."""
    return any(each.is_refused for fault in view.faults.values() for each in lockouts_of(fault.facts))


def link_facts(faults: Iterable[IncidentFault]) -> Iterator[LinkFacts]:
    return (fault.facts for fault in faults if isinstance(fault.facts, LinkFacts))


def unproven_ends(faults: Iterable[IncidentFault]) -> list[str]:
    return sorted({node for facts in link_facts(faults) for node in facts.unproven_ends})


def subjects(faults: Iterable[IncidentFault], kind: str, state: str = "") -> list[str]:
    return sorted(fault.subject for fault in faults if fault.kind == kind and state in ("", fault.state))


def _pairs(faults: Iterable[IncidentFault]) -> str:
    return join_limited(sorted({pair_name(fault.link.pair) for fault in faults}))


def _of_etcd(view: IncidentReport) -> Iterator[str]:
    if view.quorum_lost:
        yield "etcd accepts no writes"
    if impact := etcd_facts(view).impact:
        yield impact


def _of_nodes(view: IncidentReport, faults: list[IncidentFault]) -> Iterator[str]:
    critical = [fault for fault in faults if fault.severity is Severity.CRITICAL]
    if down := subjects(critical, "liveness", "node down"):
        yield f"{join_limited(node_labels(down))} cannot be reached on any path"
    if duplicates := subjects(faults, "liveness", "duplicate"):
        yield f"vagus cannot tell apart the machines that report as {join_limited(duplicates)}"
    for kind, row in SPECIAL_KINDS.items():
        if row.loses_traffic and (nodes := subjects(faults, kind)):
            yield row.effects[""].format(join_limited(node_labels(nodes)))
    booting = [node for node in subjects(faults, "liveness", "node down") if node not in down]
    stopped = [*subjects(faults, "liveness", "offline"), *booting]
    if unprotected := [node for node in stopped if node not in view.monitored]:
        yield f"the traffic of {join_limited(node_labels(unprotected))} cannot fail over"
    if unchecked := [node for node in stopped if node in view.monitored]:
        yield f"vagus cannot check the health of {join_limited(node_labels(unchecked))}"


def _of_traffic(view: IncidentReport, faults: list[IncidentFault]) -> Iterator[str]:
    links = [fault for fault in faults if fault.traffic is not None and not fault.is_obvious]
    partial = [each for each in links if each.traffic is PairTraffic.PARTLY_LOST]
    named = [each for each in partial if each.state == "diverted" or (each.in_use and each.state in _BROKEN)]
    for state, template in _BROKEN.items():
        if pairs := _pairs(fault for fault in named if fault.state == state):
            yield template.format(pairs)
    if partial and not named:
        yield f"some traffic is lost for {_pairs(partial)}"
    if pairs := _pairs(fault for fault in links if fault.traffic is PairTraffic.LOST):
        yield f"no traffic gets through for {pairs}"
    yield from limit_lines(list(dict.fromkeys(map(unprotected_text.lost, view.lost))), 3)
    if pairs := _pairs(fault for fault in links if fault.traffic is PairTraffic.MOVING):
        yield f"a failover is under way for {pairs}"
    if pairs := _pairs(fault for fault in links if fault.traffic is PairTraffic.UNKNOWN):
        yield f"vagus cannot tell whether traffic gets through for {pairs}"


def _lesser_effect(view: IncidentReport, faults: list[IncidentFault]) -> str:
    links, etcd = [fault for fault in faults if fault.kind == "link"], etcd_facts(view)
    if links and view.cause.kind == "link":
        return _of_working_pairs(view, links)
    if etcd.oom_killed:
        return f"etcd works without {join_limited(node_labels(etcd.oom_killed))}, and tolerates fewer failures"
    if subjects(faults, "quorum", "healthy") or etcd.finding_leads:
        return "etcd has a problem that will not clear by itself"
    if view.cause.kind == "quorum" and subjects(faults, "quorum", "at-risk") and etcd.brief and not etcd.leader_changes:
        return etcd.brief
    for (kind, state), effect in _EFFECTS.items():
        if names := subjects(faults, kind, state):
            return effect.format(join_limited(node_labels(names)))
    return _of_working_pairs(view, links) if links else ""


def _of_working_pairs(view: IncidentReport, links: Sequence[IncidentFault]) -> str:
    """Describe faulty links of pairs whose traffic arrives.

    "No traffic is lost" reads as a claim about everything. It needs evidence for the whole fleet, and the agents must
    have checked that all connections can use the new path.
    """
    if all(not view.monitored.isdisjoint(fault.link.pair) for fault in links):
        if idle := _pairs(fault for fault in links if fault.traffic is PairTraffic.IDLE):
            return f"probes fail for {idle}, but vagus has seen no other traffic there"
        if any(fault.is_obvious or fault.grade != "impaired" for fault in links):
            return f"vagus cannot fully check the connection of {_pairs(links)}"
    # The links of a node that is away belong to that node's incident.
    if not (links := [fault for fault in links if not fault.is_obvious]):
        return _CANNOT_CHECK
    if any(each.in_use and each.grade == "impaired" for each in links):
        return "connections may be slow"
    if all(each.grade == "impaired" for each in links):
        return "the traffic takes another path. If that path fails, connections may be slow"
    if nodes := unproven_ends(links):
        return (
            f"the nodes reach each other, but there is no other path to fail over to. Some connections of "
            f"{join_limited(node_labels(nodes))} may not have survived the move; run `sudo vagus-agent doctor` there"
        )
    if view.traffic_flows:
        return "no traffic is lost, but only one working path is left"
    return f"only one working path is left for {_pairs(links)}. Traffic between other nodes may be lost"


def consequences(view: IncidentReport) -> list[str]:
    """Describe the faults that the title may leave out. The impact covers stuck pairs."""
    if view.cause.kind == "controller":
        # The other problems are only what the controller saw as it lost or regained contact.
        return []
    faults = [each for each in view.faults.values() if not (each.is_cause or each.is_obvious or each.kind == "stuck")]
    return [*view.other_links, *describe_faults(faults)]


def describe_faults(faults: Sequence[IncidentFault]) -> Iterator[str]:
    """Describe each fault in a clause. Links or pairs with the same problem share one clause."""
    links = Counter((each.link.path, link_problem(each.state)) for each in faults if each.kind == "link")
    stuck = len(subjects(faults, "stuck", "stuck"))
    for fault in faults:
        cause = own_cause(fault.key)
        if fault.kind == "quorum":
            yield quorum_name(fault.state, fault.facts)
        elif fault.kind in ("machine", *NODE_CONDITIONS) and fault.facts.brief:
            yield fault.facts.brief
        elif fault.kind == "link" and (pairs := links[cause.path, link_problem(fault.state)]) > 1:
            yield f"{path_name(cause.path)} {link_problem(fault.state)} for {pairs} pairs"
        elif (fault.kind, fault.state) == ("stuck", "stuck") and stuck > 1:
            yield f"the traffic of {stuck} pairs cannot fail over"
        else:
            yield describe_cause(cause, fault.state, 1, None)


def unstated(clauses: Iterable[str], *stated: str) -> list[str]:
    """Return `clauses` without the sentences that appear in `stated` or in an earlier clause."""
    seen, kept = " ".join(stated).lower(), []
    for clause in clauses:
        parts = []
        for part in split_sentences(clause.removesuffix(".")):
            # Match whole names only: "load spike on pi-1" is not part of "load spike on pi-10".
            if part and not re.search(rf"(?<![\w/-]){re.escape(part.lower())}(?![\w/-])", seen):
                parts.append(part)
                seen += f" {part.lower()}"
        kept.append(". ".join(parts))
    return list(filter(None, kept))

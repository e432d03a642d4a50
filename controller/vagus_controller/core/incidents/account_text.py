"""Text for the account. An incident's title, impact and advice are those of its notifications."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator, Sequence
from typing import Final, NamedTuple

from vagus_controller.core.assessment import advice_text
from vagus_controller.core.assessment.kinds import MACHINE_KINDS, row_of
from vagus_controller.core.assessment.problem import PairTraffic
from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.liveness.text import contact_title
from vagus_controller.core.detect.machine.label_text import fault_label
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.incidents.impact_text import consequences, etcd_facts, impact, is_locked_out, unstated
from vagus_controller.core.incidents.incident_text import load_culprits
from vagus_controller.core.incidents.remedy_text import reason_of
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.models.labels import node_labels, place_label
from vagus_controller.models.phrases import count, join_limited, pair_name, path_label, path_name, sentence
from vagus_controller.models.records import FaultScope, Severity
from vagus_protocol.phrases import join_names

_MAX_PAIRS: Final = 2
_WITH_BRIEF: Final = ("controller", "liveness")
ETCD_DOWN: Final = "etcd down"
_LIVENESS_LABELS: Final[dict[str, str]] = {
    LivenessState.DOWN: "Unreachable",
    LivenessState.OFFLINE: "Agent stopped",
    LivenessState.REBOOTED: "Rebooted",
    LivenessState.CLONED: "Cloned",
    LivenessState.DUPLICATE: "Duplicate",
}


class Wording(NamedTuple):
    """The words of an entry, as in `FaultView`."""

    title: str
    text: str
    advice: str
    label: str = ""


def heading(clause: str, names: Container[str] = ()) -> str:
    return sentence(clause, names).removesuffix(".")


def describe(report: IncidentReport, unreported: Sequence[str], relayed: int, names: Container[str]) -> str:
    """Return the title, what vagus did, and what else the owner must know, each said once.

    `unreported` are the nodes whose agents have never reported. `relayed` counts the pairs of an absent relay.
    """
    is_stuck = any(each.state == "stuck" for each in report.faults.values())
    is_moot = report.cause.kind == "liveness" or is_locked_out(report)
    is_in_title = is_stuck and not (report.moved or report.awaiting)
    first = f"{report.title}; {report.did}" if report.did and not (is_moot or is_in_title) else report.title
    details = unstated(_details(report, unreported, relayed), first)
    return ". ".join(heading(each, {*unreported} if unreported else names) for each in (first, *details))


def _details(report: IncidentReport, unreported: Sequence[str], relayed: int) -> Iterator[str]:
    faults, etcd = report.faults.values(), etcd_facts(report)
    # The title already names lost traffic.
    is_lost = report.quorum_lost or any(each.traffic is PairTraffic.LOST for each in faults)
    if unreported:
        yield f"{_have(unreported)} not reported yet"
    elif report.cause.kind in ("link", "stuck") and not is_lost and (report.id or any(x.measured for x in faults)):
        yield impact(report) if report.severity is Severity.CRITICAL or not report.did else ""
    briefs = (each.facts.brief for each in faults if each.kind in _WITH_BRIEF or each.state == Condition.UNPROVEN)
    yield next(filter(None, briefs), "")
    yield from [reason_of(report, each) for each in faults if row_of(each.kind).shows_reason][:1]
    if culprit := load_culprits((each.subject, each.facts) for each in faults if each.is_cause):
        yield f"likely cause: {culprit}"
    # A member needs no explanation if it is missing because its node or its links are down.
    if report.cause.kind == "quorum" or etcd.stopped or etcd.stuck or etcd.oom_killed or etcd.remedy or etcd.doubt:
        is_about_members = etcd.member_problems and not (etcd.remedy or etcd.leader_changes)
        yield from (
            "" if is_about_members or etcd.finding_leads else etcd.brief,
            etcd.impact,
            *etcd.member_problems[:2],
        )
    machine = (each.facts.brief for each in faults if each.kind in MACHINE_KINDS and each.measured)
    if others := unstated((*consequences(report), *machine), report.title):
        yield f"also: {join_limited(others)}"
    if relayed:
        yield f"{count(relayed, 'other pair')} lost a relayed path"


def _have(nodes: Sequence[str]) -> str:
    return f"{join_names(node_labels(nodes))} {'have' if nodes[1:] else 'has'}"


def label(report: IncidentReport, causes: Sequence[IncidentFault]) -> str:
    """Describe the state of the responsible nodes in a word or two."""
    first = causes[0]
    match first.kind:
        case "liveness":
            return _LIVENESS_LABELS.get(first.state, "No reports")
        case "link" | "stuck":
            return _link_label(report, causes)
        case "load":
            return "Load spike"
        case "quorum":
            return "Check etcd"
    return first.facts.label or fault_label(first.state)


def _link_label(report: IncidentReport, links: Sequence[IncidentFault]) -> str:
    first, traffic = links[0], {each.traffic for each in links}
    if traffic == {PairTraffic.LOST} or any(each.isolated for each in links):
        return "Cut off"
    if traffic & {PairTraffic.LOST, PairTraffic.PARTLY_LOST}:
        return "Partly cut off"
    if PairTraffic.MOVING in traffic:
        return "Failing over"
    if first.kind == "stuck" or first.state == Condition.RIDING_BACKUP:
        return "Needs approval" if report.awaiting else "Not protected"
    if report.did and not any(each.in_use for each in links):
        return "On backup"
    path = path_label(first.link.path)
    return heading(f"{path} down") if first.grade == "down" else f"Check {path}"


def install_agent(nodes: Sequence[str]) -> str:
    return f"If {_have(nodes)} no agent yet, install it. Otherwise, run `sudo vagus-agent doctor` there."


def shared(title: str, nodes: Sequence[str]) -> str:
    return heading(f"{title} ({join_limited(node_labels(nodes))})")


def absent(title: str) -> str:
    return f"{title}; it is not happening now"


def see_incident(number: int) -> str:
    return f"See incident {number} for details."


def with_leader(text: str, *, is_new: bool) -> str:
    return f"{text}. etcd {'elected a new' if is_new else 'kept its'} leader"


# --- entries without an incident -------------------------------------------------------------------------------------


def no_contact(observer: Verdict) -> Wording:
    if observer.state == "settling":
        title = "The nodes are reconnecting" if observer.facts.brief else "This controller has just connected"
        outcome = observer.facts.brief or "waiting for the nodes' reports"
        return Wording(title, f"{title}; {outcome}", "")
    title, check = heading(contact_title(observer.state, observer.facts)), sentence(observer.facts.remedy)
    advice = f"{check or advice_text.CONTROLLER} The agents still fail over on their own."
    return Wording(title, f"{title}. {heading(observer.reason)}", advice)


def on_backup(where: str, path: str, primary: str, *, is_held: bool, primary_works: bool) -> Wording:
    title, label = f"The traffic of {where} is on {path_name(path)}", f"On {path_label(path)}"
    if is_held:
        return Wording(title, title, "An operator moved this traffic, so it stays until you move it back.", label)
    text = f"{title}; {path_name(primary)} is working now" if primary_works else title
    return Wording(
        title, text, f"Traffic moves back once {path_name(primary)} is stable, unless failover is paused.", label
    )


def single_path(where: str) -> Wording:
    title = f"There is no backup path for {where}"
    return Wording(title, title, "Set up a backup path: without one, traffic cannot fail over.", "No backup")


def hidden(pairs: Sequence[Pair], advice: str) -> Wording:
    title = f"Tailscale's access rules do not connect {place('pair', (), pairs)}"
    return Wording(title, title, advice, "No access")


def paused(pauses: Collection[tuple[str, str]], windows: Collection[tuple[str, str]]) -> Wording:
    def places(scopes: Collection[tuple[str, str]]) -> str:
        names = ("the fleet" if scope == "fleet" else f"{scope} {place_label(scope, name)}" for scope, name in scopes)
        return join_names(list(dict.fromkeys(names)))

    states = (pauses and f"paused for {places(pauses)}", windows and f"off for {places(windows)} during maintenance")
    title = f"Automatic failover is {', and '.join(str(state) for state in states if state)}"
    return Wording(title, title, "To turn it on again, end the pause." if pauses else "")


def place(scope: FaultScope, targets: Sequence[str], pairs: Sequence[Pair]) -> str:
    if scope != "pair":
        return join_names(node_labels(targets)) or "the whole fleet"
    return count(len(pairs), "pair") if len(pairs) > _MAX_PAIRS else join_names([pair_name(each) for each in pairs])

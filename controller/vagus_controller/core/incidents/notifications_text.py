"""Text for notifications: an incident's impact, what has changed, and what the person on call should do."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from vagus_controller.config import SshTunnel
from vagus_controller.core.detect.link.status import DEAD, UNUSABLE
from vagus_controller.core.detect.verdict import LinkFacts, LoadFacts, QuorumFacts, lockouts_of
from vagus_controller.core.fleet import unprotected_text
from vagus_controller.core.incidents import advice_text as advice
from vagus_controller.core.incidents.incident_text import describe_cause, link_problem, quorum_name
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport, NotificationKind
from vagus_controller.core.incidents.scopes import own_cause, parse_link
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import (
    count,
    join_limited,
    limit_lines,
    pair_name,
    path_name,
    rescued_packets,
    sentence,
)
from vagus_controller.models.records import Severity
from vagus_protocol.path_names import is_tailscale_overlay

QUIET_HOURS: Final = "quiet hours"
_LABEL: Final = {"worse": "worse, now ", "back": "again, ", "lasts": "still ", "update": "update, "}
_MAX_LISTED: Final = 8
_BROKEN: Final = {
    "blocked": "new connections fail on the blocked ports for {}",
    "black-hole": "large packets are lost for {}, so connections hang",
    "diverted": "the traffic of {} takes a route that vagus does not control, and may be lost",
}
_SUBJECTS: Final = {
    "link": "{path} between {pair}",
    "stuck": "traffic between {pair}",
    "quorum": "etcd",
    "load": "the load on {subject}",
    "machine": "the hardware of {subject}",
}
_RECURRING_SPIKE: Final = (
    "If this spike recurs, you are notified only if it affects etcd or a link, or lasts much longer."
)


def describe(
    view: IncidentReport,
    kind: NotificationKind,
    new: Sequence[IncidentFault],
    recovered: Sequence[str],
    url: str,
    *,
    more_severe: bool = True,
    missed: bool = False,
    tunnel: SshTunnel | None = None,
) -> tuple[str, str]:
    """Return the title and body of a notification about an incident.

    `new` and `recovered` list the faults that appeared or cleared since the previous notification. `more_severe` is
    true if the severity has risen since then. `missed` is true if the incident ended before it could be reported.
    `tunnel` is offered while Tailscale is down, because `url` is usually on the tailnet.
    """
    duration = seconds(view.duration_s if view.lasted_s is None else view.lasted_s)
    response = _sentences(view, view.did, rescued_packets(view.rescued) if view.rescued else "")
    if kind == "over":
        by_hand = view.state == "resolved"
        what = view.title if by_hand else view.ending or view.title
        title = f"resolved{f' by {view.resolved_by}' * by_hand} after {duration}: {what}"
        lines = [
            f"{view.resolved_by} closed this incident." if by_hand else f"This problem is over. {advice.NO_ACTION}"
        ]
        problem = "" if what == view.title else _sentences(view, view.title)
        parts = {
            "Problem" if missed else "Reported as": problem,
            "Note": view.resolution,
            "During the incident": response,
        }
    else:
        label = "new problem, still " if kind == "worse" and not more_severe else _LABEL.get(kind, "")
        title, lines = f"{label}{view.severity.value}: {view.title}", []
        parts = {
            "Impact": impact(view),
            "To do": remedy(view),
            "Failover": f"{response} {_next_step(view)}".strip(),
            "New": _sentences(view, *limit_lines(list(dict.fromkeys(_faults(new))), _MAX_LISTED)),
            "Recovered": join_limited(map(_subject, recovered)),
            "Details": view.why,
            "Also": _sentences(view, *limit_lines(list(_etcd(view).others), 3)),
            "Note": _RECURRING_SPIKE * view.harmless,
        }
    lines += [f"{label}: {part}" for label, part in parts.items() if part]
    if kind != "over":
        lines.append(f"Incident {view.id}, open for {duration}")
    if url:
        lines.append(f"{url}/incidents/{view.id}")
        if tunnel is not None and kind != "over" and _is_tailscale_down(view):
            lines.append(f"Without Tailscale: run `{tunnel.command}`, then open {tunnel.url}/incidents/{view.id}")
    return title, "\n".join(lines)


def _is_tailscale_down(view: IncidentReport) -> bool:
    links = (fault for fault in view.faults.values() if fault.kind == "link" and not fault.implied)
    return any(fault.state in UNUSABLE and is_tailscale_overlay(parse_link(fault.subject)[1]) for fault in links)


def summary(incidents: Sequence[IncidentReport], url: str) -> tuple[str, str]:
    """Return the title and body of a notification that lists all open incidents."""
    lines = [
        "A notification may have been lost, because the leading controller changed or this channel's queue was full.",
        *limit_lines([f"Incident {incident.id}: {incident.title}" for incident in incidents]),
        f"Everything {'else ' * bool(incidents)}that was reported earlier is resolved.",
        *[url] * bool(url),
    ]
    return f"summary: {count(len(incidents), 'open incident')}", "\n".join(lines)


def _sentences(view: IncidentReport, *clauses: str) -> str:
    """Turn the clauses that are not empty into sentences, in which the incident's node names keep their case."""
    subjects = [fault.subject for fault in view.faults.values()] + [trouble.subject for trouble in view.troubles]
    names = {name for subject in subjects for name in subject.partition("/")[0].split("--")}
    return " ".join(sentence(clause, names) for clause in clauses if clause)


def _next_step(view: IncidentReport) -> str:
    paths = {parse_link(fault.subject)[1] for fault in view.faults.values() if fault.kind == "link" and fault.is_cause}
    if not view.moved or len(paths) != 1 or any(fault.in_use for fault in view.faults.values()):
        return ""
    return f"Traffic moves back once {path_name(paths.pop())} is stable."


def _etcd(view: IncidentReport) -> QuorumFacts:
    """Return the incident's facts about etcd, which are empty if etcd is not involved."""
    return next((fault.facts for fault in view.faults.values() if isinstance(fault.facts, QuorumFacts)), QuorumFacts())


def _faults(faults: Sequence[IncidentFault]) -> Iterator[str]:
    """Describe each fault in a clause. Links with the same problem share one clause."""
    links = Counter((parse_link(each.subject)[1], link_problem(each.state)) for each in faults if each.kind == "link")
    for fault in faults:
        cause = own_cause((fault.kind, fault.subject))
        if fault.kind == "quorum":
            yield quorum_name(fault.state, fault.facts)
        elif fault.kind == "link" and (pairs := links[cause.path, link_problem(fault.state)]) > 1:
            yield f"{path_name(cause.path)} {link_problem(fault.state)} for {pairs} pairs"
        else:
            problems = ", ".join(fault.facts.problems) if fault.kind == "machine" else ""
            yield describe_cause(cause, problems or fault.state, 1, None)


def _subject(fault: str) -> str:
    kind, _, subject = fault.partition(":")
    pair, path = parse_link(subject)
    return _SUBJECTS.get(kind, "{subject}").format(subject=subject, pair=" and ".join(pair), path=path_name(path))


def impact(view: IncidentReport) -> str:
    """Describe what the incident currently breaks, the most serious effect first."""
    faults = list(view.faults.values())
    if not faults:
        return "The problem has already cleared."
    return _sentences(view, *(_outages(view, faults) or [_lesser_impact(view, faults)]))


def _outages(view: IncidentReport, faults: list[IncidentFault]) -> list[str]:
    effects = []
    if view.quorum_lost:
        effects.append("etcd accepts no writes")
    elif _etcd(view).impact:
        effects.append(_etcd(view).impact)
    if down := _subjects(faults, "liveness", "node down"):
        effects.append(f"{join_limited(down)} cannot be reached on any path")
    if duplicates := _subjects(faults, "liveness", "duplicate"):
        effects.append(f"vagus cannot tell apart the machines that report as {join_limited(duplicates)}")
    if stopped := _subjects(faults, "liveness", "offline"):
        effects.append(f"the traffic of {join_limited(stopped)} cannot fail over")
    links = [fault for fault in faults if fault.kind == "link" and not fault.implied]
    broken = [fault for fault in links if (fault.in_use and fault.state in UNUSABLE) or fault.state == "diverted"]
    for state, template in _BROKEN.items():
        if pairs := _pairs(fault for fault in broken if fault.state == state):
            effects.append(template.format(join_limited(pairs)))
    named = set(_pairs(fault for fault in broken if fault.state in _BROKEN))
    stuck = [
        pair
        for pair in _pairs(fault for fault in faults if fault.state == "stuck" and not fault.implied)
        if pair not in named
    ]
    if stuck:
        effects.append(f"no traffic gets through for {join_limited(stuck)}")
    elif not effects and (
        broken or (view.cause.kind == "link" and view.severity is Severity.CRITICAL and not view.lost)
    ):
        effects.append("traffic that uses this path is interrupted")
    effects += limit_lines(list(dict.fromkeys(map(unprotected_text.lost, view.lost))), 3)
    return effects


def _lesser_impact(view: IncidentReport, faults: list[IncidentFault]) -> str:
    if view.cause.kind == "link":
        links = [fault for fault in faults if fault.kind == "link" and not fault.implied]
        useless = any(fault.grade != "impaired" for fault in links)
        if useless and not any(fault.in_use and fault.state != "riding-backup" for fault in links):
            return _impact_of_move(links)
        unproven = any(fault.in_use and fault.state == "unproven" for fault in links)
        return "traffic uses a path that is not proven" if unproven else "connections may be slow"
    if any(fault.kind == "certificate" for fault in faults):
        return "no new connection can be made with an expired certificate"
    if silent := _subjects(faults, "liveness", "unknown"):
        return f"the state of {join_limited(silent)} is unknown"
    if cut_off := _subjects(faults, "liveness", "cut off"):
        return f"other nodes still reach {join_limited(cut_off)}, but vagus gets no reports from there"
    if _subjects(faults, "quorum", "unknown"):
        return "etcd may accept no writes"
    if _etcd(view).oom_killed:
        return f"etcd works without {join_limited(_etcd(view).oom_killed)}, and tolerates fewer failures"
    if _subjects(faults, "quorum", "healthy") or _etcd(view).finding_leads:
        return "etcd has a problem that will not clear by itself"
    if refused := _subjects(faults, "machine", "refused-address"):
        return (
            f"traffic of {join_limited(refused)} may not fail over, or may not arrive, until the address is corrected"
        )
    if short := _subjects(faults, "machine", "low-memory"):
        return f"the kernel may soon kill a process on {join_limited(short)}"
    if killed := _subjects(faults, "machine", "out-of-memory"):
        return f"services on {join_limited(killed)} may have been interrupted"
    return {
        "load": "services may be slow while the load is high",
        "quorum": "etcd works, but may not survive another failure",
        "controller": "this controller cannot see the fleet. The agents still fail over on their own",
        "stuck": "this pair might not be able to fail over",
    }.get(view.cause.kind, "no effect on traffic was detected")


def _impact_of_move(links: Sequence[IncidentFault]) -> str:
    """Describe the impact of an incident in which vagus has already moved the traffic off the dead paths.

    Some connections may not survive a move. The text therefore contains "no traffic is lost" only if the agents have
    checked that all connections can use the new path.
    """
    nodes = _unproven_ends(links)
    if not nodes:
        return "no traffic is lost, but only one working path is left"
    return (
        f"the nodes reach each other, but there is no other path to fail over to. Some connections of "
        f"{join_limited(nodes)} may not have survived the move; the Survival page lists them"
    )


def _link_facts(faults: Iterable[IncidentFault]) -> Iterator[LinkFacts]:
    return (fault.facts for fault in faults if isinstance(fault.facts, LinkFacts))


def _unproven_ends(faults: Iterable[IncidentFault]) -> list[str]:
    return sorted({node for facts in _link_facts(faults) for node in facts.unproven_ends})


def remedy(view: IncidentReport) -> str:
    """Return the advice for the "To do" line of a notification."""
    faults = sorted(view.faults.values(), key=lambda item: (not item.in_use, not item.is_cause))
    if not faults:
        return advice.NO_ACTION
    own = [item for item in faults if not item.implied]
    # What blocks a failover comes first, because ending that restores the traffic.
    held = (item for item in own if item.kind == "stuck" and item.subject not in view.awaiting)
    blocked = next((item.facts.remedy for item in held if item.facts.remedy), "")
    known = list(dict.fromkeys(item.facts.remedy for item in own if item.facts.remedy and item.kind != "stuck"))
    etcd = _etcd(view)
    explained = any(item.facts.remedy for item in own if item.kind not in ("link", "stuck"))
    stopped = advice.start_etcd(join_limited(etcd.stopped)) if etcd.stopped and not explained else ""
    at_risk = bool(_subjects(faults, "quorum", "at-risk"))
    calm = view.severity is Severity.WARNING and all(item.kind == "link" and not item.in_use for item in faults)
    calm = calm and not any(lockouts_of(item.facts) for item in faults)
    return _sentences(
        view,
        advice.NOT_URGENT * (calm and not _unproven_ends(faults) and not view.awaiting),
        advice.approve(view.awaiting) if view.awaiting else "",
        blocked,
        *map(unprotected_text.remedy, view.lost[:1]),
        stopped,
        *(limit_lines(known, 3) or [_check(view, faults)]),
        advice.KEEP_MEMBERS * (not explained and (view.quorum_lost or view.cause.kind == "quorum" or at_risk)),
    )


def _check(view: IncidentReport, faults: list[IncidentFault]) -> str:
    """Return advice on how to find the incident's cause. This is the fallback if no detector suggests a fix."""
    causes = [item for item in faults if item.is_cause] or faults
    first = causes[0]
    same = [item.subject for item in causes if (item.kind, item.grade) == (first.kind, first.grade)]
    reason = next(
        (item.reason for item in view.troubles if (item.kind, item.subject) == (first.kind, first.subject)), ""
    )
    match first.kind:
        case "liveness":
            place = f"site {view.cause.target}" if view.cause.scope == "site" else join_limited(same)
            return advice.liveness(first.state, place, first.subject) or f"check {first.subject}: {reason}"
        case "link" | "stuck":
            pairs = (parse_link(subject)[0] for subject in same)
            is_wide = view.cause.scope in ("node", "site", "fleet")
            ports = dict(port for facts in _link_facts(causes) for port in facts.public_ports if is_wide)
            tailscale = first.state in DEAD and is_tailscale_overlay(view.cause.path)
            return advice.link(pairs, tailscale=tailscale, public_ports=ports)
        case "controller":
            return advice.CONTROLLER
        case "quorum":
            return "" if _etcd(view).stopped else advice.QUORUM
        case "load" if isinstance(first.facts, LoadFacts) and first.facts.subsiding:
            return advice.NO_ACTION
        case "load":
            return advice.load(join_limited(same))
    # For all other causes, the detector's reason ends with advice on how to fix the problem.
    return f"on {first.subject}, {reason}"


def _subjects(faults: Iterable[IncidentFault], kind: str, state: str) -> list[str]:
    return [fault.subject for fault in faults if (fault.kind, fault.state) == (kind, state)]


def _pairs(faults: Iterable[IncidentFault]) -> list[str]:
    return list(dict.fromkeys(pair_name(parse_link(fault.subject)[0]) for fault in faults))

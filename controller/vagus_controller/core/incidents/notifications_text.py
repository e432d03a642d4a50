"""Text for notifications: an incident's impact, what has changed, and what the person on call should do."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.detect.verdict import LinkFacts, QuorumFacts
from vagus_controller.core.incidents.incident_text import describe_cause, quorum_name
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport, NotificationKind
from vagus_controller.core.incidents.scopes import own_cause, parse_link
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import count, join_limited, limit_lines, rescued_packets
from vagus_controller.models.records import Severity, TroubleView

QUIET_HOURS: Final = "quiet hours"
_LABEL: Final = {"worse": "worse, ", "back": "again, ", "lasts": "still ", "update": "update, "}
_MAX_LISTED: Final = 8
_BROKEN: Final = {
    "blocked": "new connections between {} fail on the blocked ports",
    "black-hole": "large packets between {} are lost, so connections hang",
    "diverted": "traffic between {} takes a route that vagus does not control, and may be lost",
}
_SUBJECTS: Final = {
    "link": "{path} between {pair}",
    "stuck": "traffic between {pair}",
    "quorum": "etcd quorum",
    "load": "load on {subject}",
    "machine": "hardware of {subject}",
}


def describe(
    view: IncidentReport, kind: NotificationKind, new: Sequence[IncidentFault], recovered: Sequence[str], url: str
) -> tuple[str, str]:
    """Return the title and body of a notification about an incident.

    `new` and `recovered` list the faults that appeared or cleared since the previous notification.
    """
    duration = seconds(view.duration_s if view.lasted_s is None else view.lasted_s)
    did = "; ".join(filter(None, (view.did, rescued_packets(view.rescued) if view.rescued else "")))
    if kind == "over":
        ending = f"resolved by {view.resolved_by}" if view.state == "resolved" else "over"
        title = f"{ending} after {duration}: {view.title}"
        parts = {"Note": view.resolution, "vagus": did}
    else:
        title = f"{_LABEL.get(kind, '')}{view.severity.value}: {view.title}"
        parts = {
            "Impact": impact(view),
            "New": join_limited(map(_fault, new), _MAX_LISTED),
            "Recovered": join_limited(map(_subject, recovered), _MAX_LISTED),
            "vagus": did or "no automatic action",
            "To do": remedy(view),
            "Why": view.why,
            "Also": "; ".join(limit_lines(list(_etcd(view).others), 3)),
            "Note": "if this spike recurs, you are notified only if it has an impact or lasts much longer"
            * view.harmless,
        }
    lines = [f"{label}: {part}" for label, part in parts.items() if part]
    if kind != "over":
        lines.append(f"Incident {view.id}, open for {duration}")
    if url:
        lines.append(f"{url}/incidents/{view.id}")
    return title, "\n".join(lines)


def summary(incidents: Sequence[IncidentReport], url: str) -> tuple[str, str]:
    """Return the title and body of a notification that lists all open incidents."""
    lines = [
        "A notification may have been lost: the leading controller changed, or this channel's queue was full.",
        *limit_lines([f"Incident {incident.id}: {incident.title}" for incident in incidents]),
        f"Everything {'else ' * bool(incidents)}that was reported earlier is resolved.",
        *[url] * bool(url),
    ]
    return f"summary: {count(len(incidents), 'open incident')}", "\n".join(lines)


def _etcd(view: IncidentReport) -> QuorumFacts:
    """Return the incident's facts about etcd, which are empty if etcd is not involved."""
    return next((fault.facts for fault in view.faults.values() if isinstance(fault.facts, QuorumFacts)), QuorumFacts())


def _fault(fault: IncidentFault) -> str:
    if fault.kind == "quorum":
        return quorum_name(fault.state, fault.facts)
    problems = ", ".join(fault.facts.problems)
    if fault.kind == "machine" and problems:
        return describe_cause(own_cause((fault.kind, fault.subject)), problems, 1, None)
    return describe_cause(own_cause((fault.kind, fault.subject)), fault.state, 1, None) + f" ({problems})" * bool(
        problems
    )


def _subject(fault: str) -> str:
    kind, _, subject = fault.partition(":")
    pair, path = parse_link(subject)
    return _SUBJECTS.get(kind, "{subject}").format(subject=subject, pair=" and ".join(pair), path=path)


def impact(view: IncidentReport) -> str:
    """Describe what the incident currently breaks, the most serious effect first."""
    faults = list(view.faults.values())
    if not faults:
        return "already resolved"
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
        effects.append(f"traffic of {join_limited(stopped)} cannot fail over")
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
        effects.append(f"no traffic between {join_limited(stuck)}")
    elif not effects and (broken or (view.cause.kind == "link" and view.severity is Severity.CRITICAL)):
        effects.append("traffic that uses this path is interrupted")
    if effects:
        return "; ".join(effects)
    if view.cause.kind == "link":
        useless = any(fault.grade != "impaired" for fault in links)
        if useless and not any(fault.in_use and fault.state != "riding-backup" for fault in links):
            return _impact_of_move(links)
        unproven = any(fault.in_use and fault.state == "unproven" for fault in links)
        return "traffic uses a path that is not proven" if unproven else "connections may be slow"
    if any(fault.kind == "certificate" for fault in faults):
        return "no new connection can be made with an expired certificate"
    if silent := _subjects(faults, "liveness", "unknown"):
        return f"the state of {join_limited(silent)} is unknown"
    if _subjects(faults, "quorum", "unknown"):
        return "etcd may accept no writes"
    if _etcd(view).oom_killed:
        return f"etcd works without {join_limited(_etcd(view).oom_killed)}, and tolerates fewer failures"
    if _subjects(faults, "quorum", "healthy") or _etcd(view).finding_leads:
        return "etcd has a problem that will not clear by itself"
    if short := _subjects(faults, "machine", "low-memory"):
        return f"the kernel may soon kill a process on {join_limited(short)}"
    if killed := _subjects(faults, "machine", "out-of-memory"):
        return f"services on {join_limited(killed)} may have been interrupted"
    return {
        "load": "services there may be slow",
        "quorum": "etcd works, but may not survive another failure",
        "controller": "this controller moves no traffic; agents act on their own",
        "stuck": "this pair could not fail over",
    }.get(view.cause.kind, "no effect on traffic was detected")


def _impact_of_move(links: Sequence[IncidentFault]) -> str:
    """Describe the impact of an incident in which vagus has already moved the traffic off the dead paths.

    Some connections may not survive a move. The text therefore contains "no traffic is lost" only if the agents have
    checked that all connections can use the new path.
    """
    nodes = sorted(
        {node for fault in links if isinstance(fault.facts, LinkFacts) for node in fault.facts.unproven_ends}
    )
    if not nodes:
        return "no traffic is lost, but there is no path to fail over to"
    return (
        f"the nodes reach each other, but some connections of {join_limited(nodes)} may not have survived the move (see"
        " `vagusctl survival`), and there is no path to fail over to"
    )


def remedy(view: IncidentReport) -> str:
    """Return the advice for the "To do" line of a notification, or "" if the operator has nothing to do."""
    active = [item for item in view.troubles if not item.over]
    cause = next((item for item in active if item.is_cause), None)
    if not active:
        return ""
    faults = sorted(view.faults.values(), key=lambda item: (not item.in_use, not item.is_cause))
    if remedies := list(dict.fromkeys(item.facts.remedy for item in faults if item.facts.remedy and not item.implied)):
        return "; ".join(limit_lines(remedies, 3))
    if named := next((item for item in active if item.state in ("blocked", "diverted")), None):
        return f"fix {_subject(f'link:{named.subject}')}: {named.reason}"
    state, target = cause.state if cause is not None else "", view.cause.target
    if view.cause.kind == "liveness":
        names = join_limited(_subjects(active, "liveness", state)) or target
        return {
            "node down": f"check power, network and console of {names}",
            "cut off": f"check the connection of {names} to the MQTT broker",
            "offline": f"start vagus-agent on {names}, unless it was stopped on purpose",
        }.get(state, f"check {names}" + (f": {cause.reason}" if cause is not None else ""))
    if view.quorum_lost:
        return "restore etcd members until a majority answers, and leave working members running"
    if view.cause.kind in ("link", "stuck"):
        where = {
            "pair": " and ".join(target.split("--")),
            "node": target,
            "site": f"a node of site {target}",
            "fleet": "any node",
        }
        return f"run `vagus-agent doctor` on {where.get(view.cause.scope, 'a node on each side')}"
    if view.cause.kind == "controller":
        return "check this controller's uplink and its MQTT broker"
    if view.cause.kind == "quorum":
        return "follow `vagusctl why quorum`, and leave working members running"
    if view.cause.kind == "load":
        return f"reduce load on {join_limited(_subjects(active, 'load', 'spike')) or target}"
    # For all other causes, the detector's `reason` text already ends with advice on how to fix the problem.
    return f"fix {cause.subject}: {cause.reason}" if cause is not None else ""


def _subjects(troubles: Iterable[TroubleView | IncidentFault], kind: str, state: str) -> list[str]:
    return [trouble.subject for trouble in troubles if (trouble.kind, trouble.state) == (kind, state)]


def _pairs(troubles: Iterable[TroubleView | IncidentFault]) -> list[str]:
    return list(dict.fromkeys(" and ".join(parse_link(trouble.subject)[0]) for trouble in troubles))

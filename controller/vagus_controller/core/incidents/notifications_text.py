"""Text for notifications: an incident's impact, what has changed, and what the person on call should do."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.detect.verdict import LinkFacts, QuorumFacts
from vagus_controller.core.incidents.incident_text import name, quorum_name
from vagus_controller.core.incidents.report import Fault, IncidentReport, What
from vagus_controller.core.incidents.scopes import link_of, own_cause
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import count, some, some_of
from vagus_controller.models.records import Severity, TroubleView

QUIET_HOURS: Final = "quiet hours"
_LABEL: Final = {"worse": "worse, ", "back": "again, ", "lasts": "still ", "update": "update, "}
_LISTED: Final = 8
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
    view: IncidentReport, what: What, new: Sequence[Fault], recovered: Sequence[str], url: str
) -> tuple[str, str]:
    """Return the title and body of a notification about an incident.

    `new` and `recovered` list the faults that appeared or cleared since the previous notification.
    """
    lasted = seconds(view.duration_s if view.lasted_s is None else view.lasted_s)
    if what == "over":
        how = f"resolved by {view.resolved_by}" if view.state == "resolved" else "over"
        title = f"{how} after {lasted}: {view.title}"
        parts = {"Note": view.resolution, "vagus": view.did}
    else:
        title = f"{_LABEL.get(what, '')}{view.severity.value}: {view.title}"
        parts = {
            "Impact": impact(view),
            "New": some_of(map(_fault, new), _LISTED),
            "Recovered": some_of(map(_subject, recovered), _LISTED),
            "vagus": view.did or "no automatic action",
            "To do": remedy(view),
            "Why": view.why,
            "Also": "; ".join(some(list(_etcd(view).others), 3)),
            "Note": "if this spike recurs, you are notified only if it has an impact or lasts much longer"
            * view.harmless,
        }
    lines = [f"{label}: {part}" for label, part in parts.items() if part]
    if what != "over":
        lines.append(f"Incident {view.id}, open for {lasted}")
    if url:
        lines.append(f"{url}/incidents/{view.id}")
    return title, "\n".join(lines)


def summary(incidents: Sequence[IncidentReport], url: str) -> tuple[str, str]:
    """Return the title and body of a notification that lists all open incidents."""
    lines = [
        "A notification may have been lost: the leading controller changed, or this channel's queue was full.",
        *some([f"Incident {each.id}: {each.title}" for each in incidents]),
        f"Everything {'else ' * bool(incidents)}that was reported earlier is resolved.",
        *[url] * bool(url),
    ]
    return f"summary: {count(len(incidents), 'open incident')}", "\n".join(lines)


def _etcd(view: IncidentReport) -> QuorumFacts:
    """Return the incident's facts about etcd, which are empty if etcd is not involved."""
    return next((each.facts for each in view.faults.values() if isinstance(each.facts, QuorumFacts)), QuorumFacts())


def _fault(fault: Fault) -> str:
    if fault.kind == "quorum":
        return quorum_name(fault.state, fault.facts)
    problems = ", ".join(fault.facts.problems)
    if fault.kind == "machine" and problems:
        return name(own_cause((fault.kind, fault.subject)), problems, 1, None)
    return name(own_cause((fault.kind, fault.subject)), fault.state, 1, None) + f" ({problems})" * bool(problems)


def _subject(fault: str) -> str:
    kind, _, subject = fault.partition(":")
    pair, path = link_of(subject)
    return _SUBJECTS.get(kind, "{subject}").format(subject=subject, pair=" and ".join(pair), path=path)


def impact(view: IncidentReport) -> str:
    """Describe what the incident currently breaks, the most serious effect first."""
    bad = list(view.faults.values())
    if not bad:
        return "already resolved"
    found = []
    if view.quorum_lost:
        found.append("etcd accepts no writes")
    elif _etcd(view).impact:
        found.append(_etcd(view).impact)
    if away := _subjects(bad, "liveness", "node down"):
        found.append(f"{some_of(away)} cannot be reached on any path")
    if twins := _subjects(bad, "liveness", "duplicate"):
        found.append(f"vagus cannot tell apart the machines that report as {some_of(twins)}")
    if stopped := _subjects(bad, "liveness", "offline"):
        found.append(f"traffic of {some_of(stopped)} cannot fail over")
    links = [each for each in bad if each.kind == "link" and not each.implied]
    broken = [each for each in links if (each.in_use and each.state in UNUSABLE) or each.state == "diverted"]
    for state, template in _BROKEN.items():
        if pairs := _pairs(each for each in broken if each.state == state):
            found.append(template.format(some_of(pairs)))
    named = set(_pairs(each for each in broken if each.state in _BROKEN))
    stuck = [
        pair for pair in _pairs(each for each in bad if each.state == "stuck" and not each.implied) if pair not in named
    ]
    if stuck:
        found.append(f"no traffic between {some_of(stuck)}")
    elif not found and (broken or (view.cause.kind == "link" and view.severity is Severity.CRITICAL)):
        found.append("traffic that uses this path is interrupted")
    if found:
        return "; ".join(found)
    if view.cause.kind == "link":
        useless = any(each.grade != "impaired" for each in links)
        if useless and not any(each.in_use and each.state != "riding-backup" for each in links):
            return _impact_of_move(links)
        unproven = any(each.in_use and each.state == "unproven" for each in links)
        return "traffic uses a path that is not proven" if unproven else "connections may be slow"
    if any(each.kind == "certificate" for each in bad):
        return "no new connection can be made with an expired certificate"
    if silent := _subjects(bad, "liveness", "unknown"):
        return f"the state of {some_of(silent)} is unknown"
    if _subjects(bad, "quorum", "unknown"):
        return "etcd may accept no writes"
    if _etcd(view).oom_killed:
        return f"etcd works without {some_of(_etcd(view).oom_killed)}, and tolerates fewer failures"
    if _subjects(bad, "quorum", "healthy") or _etcd(view).finding_leads:
        return "etcd has a problem that will not clear by itself"
    if short := _subjects(bad, "machine", "low-memory"):
        return f"the kernel may soon kill a process on {some_of(short)}"
    if killed := _subjects(bad, "machine", "out-of-memory"):
        return f"services on {some_of(killed)} may have been interrupted"
    return {
        "load": "services there may be slow",
        "quorum": "etcd works, but may not survive another failure",
        "controller": "this controller moves no traffic; agents act on their own",
        "stuck": "this pair could not fail over",
    }.get(view.cause.kind, "no effect on traffic was detected")


def _impact_of_move(links: Sequence[Fault]) -> str:
    """Describe the impact of dead paths that carry no traffic, claiming only what the agents have checked."""
    nodes = sorted({node for each in links if isinstance(each.facts, LinkFacts) for node in each.facts.unproven_ends})
    if not nodes:
        return "no traffic is lost, but there is no path to fail over to"
    return (
        f"the nodes reach each other, but some connections of {some_of(nodes)} may not have survived the move (see"
        " `vagusctl survival`), and there is no path to fail over to"
    )


def remedy(view: IncidentReport) -> str:
    """Return the first thing that an operator should do about the incident, or "" if there is nothing to do."""
    bad = [each for each in view.troubles if not each.over]
    cause = next((each for each in bad if each.is_cause), None)
    if not bad:
        return ""
    faults = sorted(view.faults.values(), key=lambda each: (not each.in_use, not each.is_cause))
    if known := list(dict.fromkeys(each.facts.remedy for each in faults if each.facts.remedy and not each.implied)):
        return "; ".join(some(known, 3))
    if named := next((each for each in bad if each.state in ("blocked", "diverted")), None):
        return f"fix {_subject(f'link:{named.subject}')}: {named.reason}"
    state, target = cause.state if cause is not None else "", view.cause.target
    if view.cause.kind == "liveness":
        names = some_of(_subjects(bad, "liveness", state)) or target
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
        return f"reduce load on {some_of(_subjects(bad, 'load', 'spike')) or target}"
    # For the remaining causes, the trouble's reason already ends with its remedy.
    return f"fix {cause.subject}: {cause.reason}" if cause is not None else ""


def _subjects(troubles: Iterable[TroubleView | Fault], kind: str, state: str) -> list[str]:
    return [each.subject for each in troubles if (each.kind, each.state) == (kind, state)]


def _pairs(troubles: Iterable[TroubleView | Fault]) -> list[str]:
    return list(dict.fromkeys(" and ".join(link_of(each.subject)[0]) for each in troubles))

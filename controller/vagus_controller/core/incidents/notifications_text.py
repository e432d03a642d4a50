"""Text for notifications: an incident's impact, what has changed, and what the person on call should do."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from vagus_controller.config import Channel, SshTunnel
from vagus_controller.core.assessment import advice_text as advice
from vagus_controller.core.assessment.problem import NODE_CONDITIONS, parse_link
from vagus_controller.core.detect.link.status import DEAD, UNUSABLE
from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.detect.machine.fault import parse_fault
from vagus_controller.core.detect.verdict import LoadFacts, lockouts_of
from vagus_controller.core.fleet import unprotected_text
from vagus_controller.core.incidents import machine_text, spikes
from vagus_controller.core.incidents.impact_text import effects, etcd_facts, link_facts, subjects, unproven_ends
from vagus_controller.core.incidents.incident_text import describe_cause, link_problem, location, quorum_name
from vagus_controller.core.incidents.report import IncidentChanges, IncidentFault, IncidentReport, NotificationKind
from vagus_controller.core.incidents.scopes import IncidentCause, own_cause
from vagus_controller.core.incidents.suppression import Suppression
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import (
    count,
    join_limited,
    limit_lines,
    path_name,
    rescued_packets,
    sentence,
)
from vagus_controller.models.records import rank
from vagus_protocol.path_names import is_tailscale_overlay

QUIET_HOURS: Final = "quiet hours"
_LABEL: Final = {"worse": "worse, now ", "back": "again, ", "lasts": "still ", "update": "update, "}
_MAX_LISTED: Final = 8
NO_CHANNEL: Final = "No notification was sent, because there is no channel. Add one under Settings."
_SUPPRESSED: Final = {
    Suppression.ROUTINE_SPIKE: "it was notified of a spike with the same cause before",
    Suppression.QUIET_HOURS: "of its quiet hours",
    Suppression.MAINTENANCE: "of a maintenance window",
    Suppression.MUTE: "of a mute",
}
_SUBJECTS: Final = {
    "link": "{path} between {pair}",
    "stuck": "traffic between {pair}",
    "quorum": "etcd",
    "load": "the load on {subject}",
    "pods": "the pod network of {subject}",
    "kubelet": "the Kubernetes Node {subject}",
    "cluster": "the Kubernetes routes and addresses of {subject}",
    "drift": "the routes of {subject}",
    "access": "the access rules on {subject}",
}
_RECURRING_SPIKE: Final = (
    "If this spike recurs, you are notified only if it affects etcd or a link, or lasts much longer."
)


def describe(
    view: IncidentReport,
    kind: NotificationKind,
    changes: IncidentChanges,
    url: str,
    *,
    tunnel: SshTunnel | None = None,
    still_open: Sequence[IncidentReport] = (),
) -> tuple[str, str]:
    """Return the title and body of a notification about an incident.

    `tunnel` is offered while Tailscale is down, because `url` is usually on the tailnet. A recovery names the incidents
    that are `still_open`, so that nobody takes it for the end of all problems.
    """
    duration = seconds(view.duration_s if view.lasted_s is None else view.lasted_s)
    response = _sentences(view, view.did, rescued_packets(view.rescued) if view.rescued else "")
    if kind == "over":
        by_hand = view.state == "resolved"
        what = view.title if by_hand else view.ending or view.title
        outcome, line = "resolved", f"This problem is over. {advice.NO_ACTION * (not still_open)}".rstrip()
        if by_hand:
            outcome, line = f"resolved by {view.resolved_by}", f"{view.resolved_by} closed this incident."
        elif not view.recovered:
            outcome, line = "closed", "vagus has stopped reporting this problem, but has not seen it recover."
        title, lines = f"{outcome} after {duration}: {what}", [line]
        others = [each.title for each in sorted(still_open, key=lambda each: -rank(each.severity))]
        problem = "" if what == view.title else _sentences(view, view.title)
        parts = {
            "Problem" if changes.missed else "Reported as": problem,
            "Note": view.resolution,
            "During the incident": response,
            "Still open": "; ".join(limit_lines(others, 3)),
        }
    else:
        label = "new problem, still " if kind == "worse" and not changes.more_severe else _LABEL.get(kind, "")
        title, lines = f"{label}{view.severity.value}: {view.title}", []
        if view.is_about_machine and view.faults:
            return title, machine_text.describe(view, changes.recovered, url)
        parts = {
            "Impact": impact(view),
            "To do": remedy(view),
            "Failover": f"{response} {_next_step(view)}".strip(),
            "New": _sentences(view, *limit_lines(list(dict.fromkeys(_faults(changes.new))), _MAX_LISTED)),
            "Recovered": join_limited(map(_subject, changes.recovered)),
            "Details": view.why,
            "Also": _sentences(view, *limit_lines(list(etcd_facts(view).others), 3)),
            "Note": _RECURRING_SPIKE
            * (view.harmless and any(spikes.causes(each.facts) for each in view.faults.values())),
        }
    lines += [f"{label}: {part}" for label, part in parts.items() if part]
    if kind != "over":
        lines.append(f"Incident {view.id}, open for {duration}")
    if url:
        lines.append(f"{url}/incidents/{view.id}")
    if tunnel is not None and kind != "over" and _is_tailscale_down(view):
        if tunnel.lan_url:
            lines.append(f"Without Tailscale, on the controller's network: {tunnel.lan_url}/incidents/{view.id}")
        elif url:
            lines.append(f"Without Tailscale: run `{tunnel.command}`, then open {tunnel.url}/incidents/{view.id}")
    return title, "\n".join(lines)


def describe_bundle(views: Sequence[IncidentReport], kind: NotificationKind, url: str) -> tuple[str, str]:
    """Return the title and body of one notification about several faults of a machine."""
    what, body = machine_text.summarise(views, url, is_over=kind == "over")
    if kind != "over":
        return f"{_LABEL.get(kind, '')}{views[0].severity.value}: {what}", body
    outcome = "resolved" if views[0].recovered else "closed"
    return f"{outcome} after {seconds(views[0].lasted_s or views[0].duration_s)}: {what}", body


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


def repeated_blips(view: IncidentReport, number: int, url: str) -> tuple[str, str]:
    """Return the title and body of the warning about a node or line that keeps failing briefly."""
    cause = IncidentCause(view.cause.kind, view.cause.scope, view.cause.target, view.cause.path)
    place = f"site {cause.target}" if cause.scope == "site" else cause.target or "the fleet"
    if cause.kind == "link" and (cause.path or cause.scope not in ("node", "site")):
        place = location(cause)
    elif cause.kind == "controller":
        place = "the controller's contact with the fleet"
    lines = [
        f"Impact: It has dropped out {number} times in the last hour, each time too briefly for a notification.",
        "To do: Check the router, the cables or Wi-Fi, and the power there. The incident's timeline has the times.",
        "Note: Further brief outages there are not reported for a day. Longer ones are.",
        f"Incident {view.id}",
        *[f"{url}/incidents/{view.id}"] * bool(url),
    ]
    return f"warning: {place} keeps dropping out", "\n".join(lines)


def filtered(channel: str) -> str:
    return f'The channel "{channel}" was not notified, because it takes other severities, kinds or sites.'


def suppressed(channel: Channel, reason: Suppression, *, ongoing: bool) -> str:
    """Say why a channel has had no notification of an incident."""
    if reason is Suppression.BLIP and ongoing:
        return f'The channel "{channel.name}" will be notified if this outlasts its wait of {seconds(channel.wait_s)}.'
    because = _SUPPRESSED.get(reason, f"this did not outlast its wait of {seconds(channel.wait_s)}")
    return f'The channel "{channel.name}" was not notified, because {because}.'


def _sentences(view: IncidentReport, *clauses: str) -> str:
    """Turn the clauses that are not empty into sentences, in which the incident's node names keep their case."""
    named = [fault.subject for fault in view.faults.values()] + [trouble.subject for trouble in view.troubles]
    names = {name for subject in named for name in subject.partition("/")[0].split("--")}
    return " ".join(sentence(clause, names) for clause in clauses if clause)


def _next_step(view: IncidentReport) -> str:
    paths = {parse_link(fault.subject)[1] for fault in view.faults.values() if fault.kind == "link" and fault.is_cause}
    if not view.moved or len(paths) != 1 or any(fault.in_use for fault in view.faults.values()):
        return ""
    return f"Traffic moves back once {path_name(paths.pop())} is stable."


def _faults(faults: Sequence[IncidentFault]) -> Iterator[str]:
    """Describe each fault in a clause. Links with the same problem share one clause."""
    links = Counter((parse_link(each.subject)[1], link_problem(each.state)) for each in faults if each.kind == "link")
    for fault in faults:
        cause = own_cause((fault.kind, fault.subject))
        if fault.kind == "quorum":
            yield quorum_name(fault.state, fault.facts)
        elif fault.kind in ("machine", *NODE_CONDITIONS) and fault.facts.brief:
            yield fault.facts.brief
        elif fault.kind == "link" and (pairs := links[cause.path, link_problem(fault.state)]) > 1:
            yield f"{path_name(cause.path)} {link_problem(fault.state)} for {pairs} pairs"
        else:
            yield describe_cause(cause, fault.state, 1, None)


def _subject(fault: str) -> str:
    kind, _, subject = fault.partition(":")
    if kind == "machine":
        node, code, name = parse_fault(subject)
        return fault_text.title_of(code, node, name)
    pair, path = parse_link(subject)
    return _SUBJECTS.get(kind, "{subject}").format(subject=subject, pair=" and ".join(pair), path=path_name(path))


def impact(view: IncidentReport) -> str:
    """Describe what the incident currently breaks, the most serious effect first."""
    return _sentences(view, *effects(view)) if view.faults else "The problem has already cleared."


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
    etcd = etcd_facts(view)
    explained = any(item.facts.remedy for item in own if item.kind not in ("link", "stuck"))
    stopped = advice.start_etcd(join_limited(etcd.stopped)) if etcd.stopped and not explained else ""
    at_risk = bool(subjects(faults, "quorum", "at-risk"))
    calm = view.traffic_flows and all(
        item.kind == "link" and item.measured and not (item.in_use or item.implied) for item in faults
    )
    calm = calm and not any(lockouts_of(item.facts) for item in faults)
    return _sentences(
        view,
        advice.NOT_URGENT * (calm and not unproven_ends(faults) and not view.awaiting),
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
        case "stuck" if first.state in ("needs-approval", "forwarding-cut"):
            return ""
        case "link" | "stuck":
            pairs = (parse_link(subject)[0] for subject in same)
            is_wide = view.cause.scope in ("node", "site", "fleet")
            ports = dict(port for facts in link_facts(causes) for port in facts.public_ports if is_wide)
            tailscale = first.state in DEAD and is_tailscale_overlay(view.cause.path)
            return advice.link(pairs, tailscale=tailscale, public_ports=ports)
        case "controller":
            return advice.CONTROLLER
        case "quorum":
            return "" if etcd_facts(view).stopped else advice.QUORUM
        case "load" if isinstance(first.facts, LoadFacts) and first.facts.subsiding:
            return advice.NO_ACTION
        case "load":
            return advice.load(join_limited(same))
    # For all other causes, the detector's reason ends with advice on how to fix the problem.
    return f"on {first.subject}, {reason}"

"""Text for notifications: what has changed, with the incident's own impact and advice.

A notification should fit on a lock screen. It says each thing once, and leaves the rest to the incident's page.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from vagus_controller.config import SshTunnel
from vagus_controller.core.assessment import advice_text as advice
from vagus_controller.core.assessment.kinds import row_of
from vagus_controller.core.assessment.places_text import node_list
from vagus_controller.core.detect.link.status import UNUSABLE, Condition
from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.subject import LinkId, NodeFault, parse_key_name
from vagus_controller.core.detect.verdict import (
    LoadFacts,
    QuorumFacts,
    awaiting_restart,
)
from vagus_controller.core.incidents import spikes
from vagus_controller.core.incidents.absences import is_absence
from vagus_controller.core.incidents.impact_text import (
    consequences,
    describe_faults,
    etcd_facts,
    impact,
    is_locked_out,
    sentences,
    unstated,
)
from vagus_controller.core.incidents.incident_text import (
    UNSEEN_END,
    load_culprits,
    tailscale_oom,
)
from vagus_controller.core.incidents.remedy_text import MAX_LISTED, reason_of, remedy
from vagus_controller.core.incidents.report import IncidentChanges, IncidentFault, IncidentReport, NotificationKind
from vagus_controller.core.notifications import machine_text, repeats_text
from vagus_controller.core.notifications.sent import UNSTABLE
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import (
    count,
    join_limited,
    limit_lines,
    path_name,
    printable,
    rescued_packets,
)
from vagus_controller.models.records import Severity, rank
from vagus_faults.check_results import FAILING_CHECK
from vagus_faults.oom import EPISODE_S
from vagus_faults.specs.memory import OUT_OF_MEMORY
from vagus_protocol.durations import seconds
from vagus_protocol.messages import RestartState
from vagus_protocol.path_names import is_tailscale_overlay

LABEL: Final = {"worse": "worse, now ", "back": "again, ", "lasts": "still ", "update": "update, "}
# A notification states the age of an incident from this many seconds on. A younger one has only just been found.
_OLD_S: Final = 180.0
_NOT_SEEN_TO_RECOVER: Final = "vagus has stopped reporting this problem, but has not seen it recover."
_SUBJECTS: Final = {"quorum": "etcd", "load": "the load on {}"}
_RECURRING_SPIKE: Final = "Repeats are reported only if they affect etcd or a link, or are much worse."


def describe(
    view: IncidentReport,
    kind: NotificationKind,
    changes: IncidentChanges,
    url: str,
    *,
    tunnel: SshTunnel | None = None,
    still_open: Sequence[IncidentReport] = (),
    fixes: Sequence[str] = (),
) -> tuple[str, str]:
    """Return the title and body of a notification about an incident.

    `tunnel` is offered while Tailscale is down, because `url` is usually on the tailnet. A recovery names the incidents
    that are `still_open`, so that nobody takes it for the end of all problems. `fixes` are the known diagnoses of the
    links that could end the outage, from any incident.
    """
    if is_absence(view):
        parts = {"To do": view.advice, "Still open": list_open(still_open)}
        return as_message(view.title, [view.why, *labelled(parts), _reference(view, url)])
    if kind == "over":
        title, lines = _recovery(view, changes, still_open)
        return as_message(title, [*lines, _reference(view, url)])
    label, suffix = LABEL.get(kind, ""), repeats_text.worsening(changes) * (kind != "lasts")
    if kind == "worse" and not changes.more_severe:
        label = "worse, still " if suffix else "new problem, still "
    prefix = f"{label}{view.severity.value}: "
    if view.is_between_occurrences:
        news = f"{view.ending or 'recovered for now'}; " if kind == "update" and bool(changes.recovered) else ""
        has_other_kinds = any(not key.startswith(f"{view.cause.kind}:") for key in changes.recovered)
        has_more = has_other_kinds or bool(changes.recovered_earlier)
        lines = labelled(_ended(view, changes)) * has_more
        return as_message(
            prefix + news + view.title + suffix, [*lines, *repeats_text.between(view, changes), _reference(view, url)]
        )
    note = repeats_text.note(view, changes)
    if view.is_about_machine and view.faults:
        if kind == "update" and changes.advice - {UNSTABLE}:
            prefix += f"{_new_advice(view, changes)}; "
        prefix += "etcd has recovered; " if any(key.startswith("quorum:") for key in changes.recovered) else ""
        return printable(prefix + view.title + suffix), machine_text.describe(view, changes, url, note)
    subject, lines = _alert(view, kind, changes, fixes)
    lines += labelled({"Note": note})
    if kind == "lasts" or (view.lasted_s or 0.0) >= _OLD_S:
        lines.append(f"Open for {length(view)}.")
    lines.append(_reference(view, url))
    if tunnel is not None and _is_tailscale_down(view):
        if tunnel.lan_url:
            lines.append(f"Without Tailscale, on the controller's network: {tunnel.lan_url}/incidents/{view.id}")
        elif url:
            lines.append(f"Without Tailscale: run `{tunnel.command}`, then open {tunnel.url}/incidents/{view.id}")
    return as_message(prefix + subject + suffix, lines)


def as_message(title: str, lines: Iterable[str]) -> tuple[str, str]:
    return printable(title), "\n".join(map(printable, lines))


def labelled(parts: Mapping[str, str]) -> list[str]:
    return [f"{label}: {part}" for label, part in parts.items() if part]


def length(view: IncidentReport) -> str:
    return seconds(view.duration_s) + (" on and off" if view.has_returned else "")


def _reference(view: IncidentReport, url: str) -> str:
    return f"{url}/incidents/{view.id}" if url else f"Incident {view.id}"


def _recovery(
    view: IncidentReport, changes: IncidentChanges, still_open: Sequence[IncidentReport]
) -> tuple[str, list[str]]:
    by_hand = view.state == "resolved"
    what = view.title if by_hand else view.ending or view.title
    outcome, lines = "resolved", ["This problem is over."]
    if by_hand:
        outcome, lines = f"resolved by {view.resolved_by}", []
    elif not view.recovered:
        outcome, lines = "closed", [not_recovered(view)]
    elif view.went_quiet:
        lines = [repeats_text.stayed_away(EPISODE_S)]
    elif view.crashed[1:] and view.cause.scope != "site":
        lines = [
            f"To do: vagus saw no shutdown, so the power probably failed. {advice.shared(view.crashed, network=False)}"
        ]
    elif view.kept_running and not view.crashed:
        lines = [f"{node_list(view.kept_running)} kept running, so the network probably failed."]
        lines += [advice.IF_AGAIN] if changes.missed else []
    elif (view.cause.kind, view.cause.state) == ("controller", "connected"):
        lines.append(advice.IF_LINE_AGAIN)
    elif view.crashed:
        lines = [f"To do: {advice.after_long_reboot(join_limited(node_labels(view.crashed)))}"]
    lines += [f"vagus cannot tell {UNSEEN_END}."] if view.end_is_unseen and not view.recurring else []
    # "Tailscale on x has recovered" already says what was wrong. "x is back" does not.
    is_obvious = view.cause.kind in ("link", "load") and view.recovered and view.worst is not Severity.CRITICAL
    problem = view.title if changes.missed else changes.alert_title
    is_repetition = problem in what or view.recurring or (is_obvious and not changes.missed)
    has_length = not (view.recurring or (view.went_quiet and not view.recovered))
    checks = (each for each in view.troubles if (view.cause.kind, each.state) == ("controller", FAILING_CHECK))
    parts = {
        "Problem" if changes.missed else "Reported as": "" if is_repetition else sentences(view, problem),
        "Also down": join_limited(machine_text.check_label(each.name) for each in checks),
        "Last occurrence": seconds(view.lasted_s or 0.0) * (view.has_returned and has_length),
        "Recovered": join_limited(map(_subject, changes.recovered_earlier)),
        "Repair": " ".join(each.text for each in changes.restarts),
        "Note": " ".join(view.resolution.split()),
        "During the incident": _response(view) if changes.missed or view.rescued else "",
        "Still open": list_open(still_open),
    }
    after = f" after {length(view)}" if has_length else ""
    return f"{outcome}{after}: {what}", lines + labelled(parts)


def not_recovered(view: IncidentReport) -> str:
    if view.recurring:
        return repeats_text.stayed_away(view.idle_s)
    if any(each.is_cause and each.recovered for each in view.troubles):
        return "vagus has seen only a part of this problem recover."
    return repeats_text.stayed_away(EPISODE_S) if view.went_quiet else _NOT_SEEN_TO_RECOVER


def list_open(views: Iterable[IncidentReport]) -> str:
    worst_first = sorted(views, key=lambda each: -rank(each.severity))
    return "; ".join(limit_lines([each.title + repeats_text.last_time(each) for each in worst_first], 3))


def _alert(
    view: IncidentReport, kind: NotificationKind, changes: IncidentChanges, fixes: Sequence[str]
) -> tuple[str, list[str]]:
    new = list(dict.fromkeys(describe_faults(sorted(changes.new, key=lambda fault: -rank(fault.severity)))))
    subject = f"{_kind_of_update(view, changes)}{view.title}" if kind == "update" else view.title
    effect, to_do = impact(view), remedy(view, fixes)
    unstable = view.unstable if UNSTABLE in changes.advice else ()
    new = unstated([*new, *(f"{_subject(key)} keeps dropping out" for key in unstable)], subject)
    # An update is about what has changed. The channel knows the rest, unless the incident has become worse.
    is_full = kind != "update"
    stated = (subject, effect, to_do, *new)
    details = unstated(_details(view, list(view.faults.values()) if is_full else changes.new), *stated)
    also = unstated([*etcd_facts(view).others, *consequences(view) * is_full], *stated, *details)
    is_routine = view.harmless and any(spikes.causes(each.facts) for each in view.faults.values())
    is_repairing = any(awaiting_restart(each.facts) for each in view.faults.values())
    parts = {
        "New": sentences(view, *limit_lines(new, MAX_LISTED)),
        **_ended(view, changes),
        "Repair": " ".join(f"{each.text} {each.advice}".rstrip() for each in changes.restarts),
        # New advice is the news of an update, so it goes above the impact. So does a repair by vagus.
        **({"To do": to_do} if (kind == "update" and changes.advice) or is_repairing else {}),
        "Impact": effect,
        "To do": to_do,
        "Failover": _response(view) if view.moved and kind != "lasts" and not is_locked_out(view) else "",
        "Details": sentences(view, *details),
        "Also": sentences(view, *limit_lines(also)),
        "Note": _RECURRING_SPIKE * (is_routine and kind in ("began", "back")),
    }
    return subject, labelled(parts)


def _ended(view: IncidentReport, changes: IncidentChanges) -> dict[str, str]:
    return {
        label: join_limited(_subject(key) for key in changes.recovered if (key in view.unrecovered) == is_unseen)
        for label, is_unseen in (("Recovered", False), ("No longer reported", True))
    }


def _kind_of_update(view: IncidentReport, changes: IncidentChanges) -> str:
    """Return a few words to put before the title. New faults need none, because the first line lists them."""
    if changes.new and not changes.restarts:
        return ""
    if changes.advice - {UNSTABLE}:
        return f"{_new_advice(view, changes)}; "
    return "partly recovered; " if _ended(view, changes)["Recovered"] else ""


def _new_advice(view: IncidentReport, changes: IncidentChanges) -> str:
    if any(f"approve:{pair}" in changes.advice for pair in view.awaiting):
        return "approval needed"
    if changes.restarts:
        has_helped = all(each.state == RestartState.HELPED for each in changes.restarts)
        return "tailscaled restarted" if has_helped else "repair failed"
    return "no automatic restart" if all(key.startswith("unrepaired:") for key in changes.advice) else "cause found"


def _details(view: IncidentReport, faults: Sequence[IncidentFault]) -> Iterator[str]:
    """Yield what the detectors know about the cause among `faults`, such as a link's loss or a busy process."""
    yield from limit_lines(
        sorted({each.facts.brief for each in view.faults.values() if each.kind == "liveness"} - {""}), 3
    )
    if view.tailscale_killed_on:
        yield tailscale_oom(view.tailscale_killed_on)
    causes = sorted((fault for fault in faults if fault.is_cause), key=lambda fault: -rank(fault.severity))
    for fault in causes[:1]:
        if isinstance(fault.facts, LoadFacts):
            culprit = load_culprits((each.subject, each.facts) for each in causes)
            yield f"likely cause: {culprit}" if culprit else ""
        elif isinstance(fault.facts, MachineFault):
            yield fault_text.detail(fault.facts)
        elif fault.kind not in ("link", "liveness", "quorum"):
            yield fault.facts.brief or reason_of(view, fault)
        elif fault.state not in (Condition.DOWN, Condition.DIRECT_BUT_DEAD):
            yield fault.facts.brief
    for fault in faults:
        if isinstance(fault.facts, MachineFault) and fault.state == OUT_OF_MEMORY:
            yield fault_text.detail(fault.facts)
        # A missing member needs no explanation if its node or its links are down. A killed or locked-out one does.
        if isinstance(fault.facts, QuorumFacts) and (fault.facts.oom_killed or fault.facts.remedy):
            yield fault.facts.brief


def _response(view: IncidentReport) -> str:
    return sentences(view, view.did, rescued_packets(view.rescued) if view.rescued else "")


def _is_tailscale_down(view: IncidentReport) -> bool:
    links = (fault for fault in view.faults.values() if fault.kind == "link" and not fault.is_obvious)
    return any(fault.state in UNUSABLE and is_tailscale_overlay(fault.link.path) for fault in links)


def summary(incidents: Sequence[IncidentReport], url: str) -> tuple[str, str]:
    """Return the title and body of a notification that lists all open incidents."""
    lines = [
        "vagus cannot be sure that every notification has reached this channel, so this is the present state.",
        *limit_lines([f"Incident {incident.id}: {incident.title}" for incident in incidents]),
        f"Everything {'else ' if incidents else ''}that was reported earlier is resolved or closed.",
        *([url] if url else []),
    ]
    return as_message(f"summary: {count(len(incidents), 'open incident')}", lines)


def _subject(fault: str) -> str:
    kind, subject = parse_key_name(fault)
    if isinstance(subject, NodeFault):
        return fault_text.title_of(subject.family, subject.node, subject.name)
    if isinstance(subject, LinkId):
        ends = " and ".join(node_labels(subject.pair))
        return f"{path_name(subject.path) if subject.path else 'traffic'} between {ends}"
    return _SUBJECTS.get(kind, row_of(kind).noun).format(node_label(subject))

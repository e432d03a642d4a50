"""Text for notifications: what has changed, an incident's impact, and what the person on call should do.

A notification should fit on a lock screen. It says each thing once, and leaves the rest to the incident's page.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from vagus_controller.config import SshTunnel
from vagus_controller.core.assessment import advice_text as advice
from vagus_controller.core.assessment.places_text import node_list
from vagus_controller.core.assessment.problem import NODE_CONDITIONS, parse_link
from vagus_controller.core.detect.link.status import DEAD, UNUSABLE, Condition
from vagus_controller.core.detect.link.tailnet_text import renew_keys
from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.detect.machine.fault import MachineFault, parse_fault
from vagus_controller.core.detect.verdict import (
    LoadFacts,
    LockoutKind,
    QuorumFacts,
    awaiting_restart,
    common_site,
    expired_keys,
    lockouts_of,
    stuck_tailscaled,
    successor_of,
)
from vagus_controller.core.fleet import unprotected_text
from vagus_controller.core.incidents import spikes
from vagus_controller.core.incidents.absences import is_absence
from vagus_controller.core.incidents.incident_text import (
    UNSEEN_END,
    describe_cause,
    link_problem,
    load_culprits,
    quorum_name,
    tailscale_oom,
)
from vagus_controller.core.incidents.report import IncidentChanges, IncidentFault, IncidentReport, NotificationKind
from vagus_controller.core.incidents.scopes import EXPIRED_KEYS, own_cause
from vagus_controller.core.notifications import machine_text, repeats_text
from vagus_controller.core.notifications.impact_text import effects, etcd_facts, link_facts, subjects, unproven_ends
from vagus_controller.core.notifications.sent import UNSTABLE
from vagus_controller.models.labels import node_label, node_labels, site_label, split_sentences
from vagus_controller.models.phrases import (
    count,
    join_limited,
    limit_lines,
    path_name,
    printable,
    rescued_packets,
    sentence,
)
from vagus_controller.models.records import Severity, rank
from vagus_protocol.durations import seconds
from vagus_protocol.machine.check_results import FAILING_CHECK
from vagus_protocol.machine.oom import EPISODE_S
from vagus_protocol.machine.specs.memory import OUT_OF_MEMORY
from vagus_protocol.messages import RestartState
from vagus_protocol.path_names import is_tailscale_overlay

LABEL: Final = {"worse": "worse, now ", "back": "again, ", "lasts": "still ", "update": "update, "}
_MAX_LISTED: Final = 8
_IN_TITLE: Final = ("quorum", "stuck")
# A notification states the age of an incident from this many seconds on. A younger one has only just been found.
_OLD_S: Final = 180.0
_NOT_SEEN_TO_RECOVER: Final = "vagus has stopped reporting this problem, but has not seen it recover."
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
        news = f"{view.ending or 'recovered for now'}; " * (kind == "update" and bool(changes.recovered))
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
        prefix += "etcd has recovered; " * any(key.startswith("quorum:") for key in changes.recovered)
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
    return seconds(view.duration_s) + " on and off" * view.has_returned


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
        lines += [advice.IF_AGAIN] * changes.missed
    elif (view.cause.kind, view.cause.state) == ("controller", "connected"):
        lines.append(advice.IF_LINE_AGAIN)
    elif view.crashed:
        lines = [f"To do: {advice.after_long_reboot(join_limited(node_labels(view.crashed)), view.crashed[0])}"]
    lines += [f"vagus cannot tell {UNSEEN_END}."] * (view.end_is_unseen and not view.recurring)
    # "Tailscale on x has recovered" already says what was wrong. "x is back" does not.
    is_obvious = view.cause.kind in ("link", "load") and view.recovered and view.worst is not Severity.CRITICAL
    problem = view.title if changes.missed else changes.alert_title
    is_repetition = problem in what or view.recurring or (is_obvious and not changes.missed)
    has_length = not (view.recurring or (view.went_quiet and not view.recovered))
    checks = (each for each in view.troubles if (view.cause.kind, each.state) == ("controller", FAILING_CHECK))
    parts = {
        "Problem" if changes.missed else "Reported as": "" if is_repetition else _sentences(view, problem),
        "Also down": join_limited(machine_text.check_label(each.name) for each in checks),
        "Last occurrence": seconds(view.lasted_s or 0.0) * (view.has_returned and has_length),
        "Recovered": join_limited(map(_subject, changes.recovered_earlier)),
        "Repair": " ".join(each.text for each in changes.restarts),
        "Note": " ".join(view.resolution.split()),
        "During the incident": _response(view) if changes.missed or view.rescued else "",
        "Still open": list_open(still_open),
    }
    after = f" after {length(view)}" * has_length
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
    new = list(dict.fromkeys(_faults(sorted(changes.new, key=lambda fault: -rank(fault.severity)))))
    subject = view.title if kind in ("began", "back") else _news_first(view, kind, changes, new)
    effect, to_do = impact(view), remedy(view, fixes)
    new = _unstated(new, subject)
    # An update is about what has changed. The channel knows the rest, unless the incident has become worse.
    is_full = kind != "update"
    stated = (subject, effect, to_do, *new)
    details = _unstated(_details(view, list(view.faults.values()) if is_full else changes.new), *stated)
    also = _unstated([*etcd_facts(view).others, *_consequences(view) * is_full], *stated, *details)
    is_routine = view.harmless and any(spikes.causes(each.facts) for each in view.faults.values())
    is_repairing = any(awaiting_restart(each.facts) for each in view.faults.values())
    parts = {
        "New": _sentences(view, *limit_lines(new, _MAX_LISTED)),
        **_ended(view, changes),
        "Repair": " ".join(f"{each.text} {each.advice}".rstrip() for each in changes.restarts),
        # New advice is the news of an update, so it goes above the impact. So does a repair by vagus.
        **({"To do": to_do} if (kind == "update" and changes.advice) or is_repairing else {}),
        "Impact": effect,
        "To do": to_do,
        "Failover": _response(view) if view.moved and kind != "lasts" and not _is_locked_out(view) else "",
        "Details": _sentences(view, *details),
        "Also": _sentences(view, *limit_lines(also, 3)),
        "Note": _RECURRING_SPIKE * (is_routine and kind in ("began", "back")),
    }
    return subject, labelled(parts)


def _ended(view: IncidentReport, changes: IncidentChanges) -> dict[str, str]:
    return {
        label: join_limited(_subject(key) for key in changes.recovered if (key in view.unrecovered) == is_unseen)
        for label, is_unseen in (("Recovered", False), ("No longer reported", True))
    }


def _news_first(view: IncidentReport, kind: NotificationKind, changes: IncidentChanges, new: Sequence[str]) -> str:
    """Return the incident's title, after a few words on what is new. `new` describes the new faults."""
    if kind == "worse" and (changes.more_severe or repeats_text.worsening(changes)):
        # The title starts with the most serious effect, which is the news.
        return view.title
    is_about_keys = (view.cause.scope, view.cause.target) == ("fleet", EXPIRED_KEYS)
    if is_about_keys and any(key.startswith(LockoutKind.EXPIRED) for key in changes.advice):
        return view.title
    is_wider = view.cause.kind == "link" and view.cause.scope != "pair" and bool(changes.new)
    if is_wider and all(fault.is_cause for fault in changes.new):
        # The new links would repeat the title. A changed title is itself the news.
        is_news = view.cause.is_lossy_pairs or view.title != changes.last_title
        return view.title if is_news else f"{count(len(changes.new), 'more link')} affected; {view.title}"
    if new and not (kind == "update" and changes.restarts):
        rest = changes.last_title if view.title == f"{changes.last_title}, and {new[0]}" else view.title
        return f"{new[0]}; {rest}" if _unstated(new[:1], rest) else view.title
    if kind == "update" and changes.advice:
        return f"{_new_advice(view, changes)}; {view.title}"
    return f"partly recovered; {view.title}" if _ended(view, changes)["Recovered"] else view.title


def _new_advice(view: IncidentReport, changes: IncidentChanges) -> str:
    if any(f"approve:{pair}" in changes.advice for pair in view.awaiting):
        return "approval needed"
    if boards := sorted(key.partition(":")[2] for key in changes.advice if key.startswith("same-board:")):
        return f"probably replaced by {join_limited(node_labels(boards))}"
    if UNSTABLE in changes.advice:
        return f"{_subject(view.unstable[0])} keeps dropping out"
    if changes.restarts:
        has_helped = all(each.state == RestartState.HELPED for each in changes.restarts)
        return "tailscaled restarted" if has_helped else "repair failed"
    return "no automatic restart" if all(key.startswith("unrepaired:") for key in changes.advice) else "cause found"


def _unstated(clauses: Iterable[str], *stated: str) -> list[str]:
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
            yield f"likely cause: {culprit}" * bool(culprit)
        elif isinstance(fault.facts, MachineFault):
            yield fault_text.detail(fault.facts)
        elif fault.kind not in ("link", "liveness", "quorum"):
            yield fault.facts.brief or _reason(view, fault)
        elif fault.state not in (Condition.DOWN, Condition.DIRECT_BUT_DEAD):
            yield fault.facts.brief
    for fault in faults:
        if isinstance(fault.facts, MachineFault) and fault.state == OUT_OF_MEMORY:
            yield fault_text.detail(fault.facts)
        # A missing member needs no explanation if its node or its links are down. A killed or locked-out one does.
        if isinstance(fault.facts, QuorumFacts) and (fault.facts.oom_killed or fault.facts.remedy):
            yield fault.facts.brief


def _reason(view: IncidentReport, fault: IncidentFault) -> str:
    return next((each.reason for each in view.troubles if (each.kind, each.subject) == (fault.kind, fault.subject)), "")


def _consequences(view: IncidentReport) -> list[str]:
    """Describe the faults that follow from the cause. The title and the impact cover etcd and stuck pairs."""
    faults = view.faults.values()
    return list(_faults([each for each in faults if not (each.is_cause or each.is_obvious or each.kind in _IN_TITLE)]))


def _is_locked_out(view: IncidentReport) -> bool:
    """Return whether the peers refuse a node's traffic, so that a move has achieved nothing."""
    return any(each.is_refused for fault in view.faults.values() for each in lockouts_of(fault.facts))


def _response(view: IncidentReport) -> str:
    return _sentences(view, view.did, rescued_packets(view.rescued) if view.rescued else "")


def _is_tailscale_down(view: IncidentReport) -> bool:
    links = (fault for fault in view.faults.values() if fault.kind == "link" and not fault.is_obvious)
    return any(fault.state in UNUSABLE and is_tailscale_overlay(parse_link(fault.subject)[1]) for fault in links)


def summary(incidents: Sequence[IncidentReport], url: str) -> tuple[str, str]:
    """Return the title and body of a notification that lists all open incidents."""
    lines = [
        "vagus cannot be sure that every notification has reached this channel, so this is the present state.",
        *limit_lines([f"Incident {incident.id}: {incident.title}" for incident in incidents]),
        f"Everything {'else ' * bool(incidents)}that was reported earlier is resolved or closed.",
        *[url] * bool(url),
    ]
    return as_message(f"summary: {count(len(incidents), 'open incident')}", lines)


def _sentences(view: IncidentReport, *clauses: str) -> str:
    """Turn the clauses that are not empty into sentences, in which the incident's node names keep their case."""
    named = [fault.subject for fault in view.faults.values()] + [trouble.subject for trouble in view.troubles]
    names = {name for subject in named for name in subject.partition("/")[0].split("--")}
    return " ".join(sentence(clause, names) for clause in clauses if clause)


def _faults(faults: Sequence[IncidentFault]) -> Iterator[str]:
    """Describe each fault in a clause. Links or pairs with the same problem share one clause."""
    links = Counter((parse_link(each.subject)[1], link_problem(each.state)) for each in faults if each.kind == "link")
    stuck = len(subjects(faults, "stuck", "stuck"))
    for fault in faults:
        cause = own_cause((fault.kind, fault.subject))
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


def _subject(fault: str) -> str:
    kind, _, subject = fault.partition(":")
    if kind == "machine":
        node, code, name = parse_fault(subject)
        return fault_text.title_of(code, node, name)
    pair, path = parse_link(subject)
    return _SUBJECTS.get(kind, "{subject}").format(
        subject=node_label(subject), pair=" and ".join(node_labels(pair)), path=path_name(path)
    )


def impact(view: IncidentReport) -> str:
    """Describe what the incident currently breaks, the most serious effect first."""
    return _sentences(view, *effects(view)) if view.faults else "The problem has already cleared."


def remedy(view: IncidentReport, fixes: Sequence[str] = ()) -> str:
    """Return the advice for the "To do" line of a notification. `fixes` are diagnoses that could end the outage."""
    faults = sorted(view.faults.values(), key=lambda item: (not item.in_use, not item.is_cause))
    if not faults:
        return advice.NO_ACTION
    own = [item for item in faults if not item.is_obvious]
    if any(item.is_cause and item.state == "node down" for item in faults):
        # The services that died with a node have no log to read.
        own = [item for item in own if item.kind != "machine"]
    # What blocks a failover comes first, because ending that restores the traffic.
    held = (item for item in own if item.kind == "stuck" and item.subject not in view.awaiting)
    blocked = next((item.facts.remedy for item in held if item.facts.remedy), "")
    diagnosed = (item for item in _without_repeated_restarts(own) if item.kind != "stuck")
    keys = expired_keys(item.facts for item in own)
    remedies = (
        renew_keys(keys) if keys[1:] and expired_keys([item.facts]) else item.facts.remedy for item in diagnosed
    )
    known = list(dict.fromkeys(filter(None, remedies)))
    known = [each for each in known if each not in fixes]
    # The remedy for a machine's heat does not replace the advice about the load that causes it.
    is_diagnosed = any(
        item.facts.remedy and item.kind != "stuck" and (item.is_cause or item.kind != "machine") for item in own
    )
    is_diagnosed = is_diagnosed or any(item.facts.remedy in fixes or stuck_tailscaled(item.facts) for item in own)
    if {bool(successor_of(item.facts)) for item in own if item.kind == "liveness"} == {True, False}:
        # One board's new card does not explain the other silent nodes.
        is_diagnosed = False
    etcd = etcd_facts(view)
    explained = any(item.facts.remedy for item in own if item.kind not in ("link", "stuck"))
    stopped = ""
    if etcd.stopped and not explained:
        stopped = advice.start_etcd(join_limited(node_labels(etcd.stopped)), is_k3s=etcd.is_k3s)
    if stopped and {each.subject for each in view.troubles if each.kind == "liveness" and each.over} >= {*etcd.stopped}:
        stopped = f"after a boot, etcd may need a few minutes. If it stays down, {stopped}"
        is_diagnosed = is_diagnosed or not subjects(faults, "liveness", "node down")
    at_risk = bool(subjects(faults, "quorum", "at-risk"))
    calm = view.traffic_flows and all(
        item.kind == "link" and item.measured and not (item.in_use or item.is_obvious) for item in faults
    )
    calm = calm and not any(lockouts_of(item.facts) or awaiting_restart(item.facts) for item in faults)
    return _sentences(
        view,
        advice.NOT_URGENT * (calm and not unproven_ends(faults) and not view.awaiting),
        advice.approve(view.awaiting) if view.awaiting else "",
        blocked,
        *map(unprotected_text.remedy, view.lost[:1]),
        stopped,
        *limit_lines(list(fixes), _MAX_LISTED),
        "" if is_diagnosed else _check(view, faults),
        *limit_lines(known, 3),
        advice.KEEP_MEMBERS * (not explained and (view.quorum_lost or view.cause.kind == "quorum" or at_risk)),
    )


def _without_repeated_restarts(faults: Sequence[IncidentFault]) -> Iterator[IncidentFault]:
    """Skip a link between two stuck tailscaled daemons, and a node's DNS, if other links already have their advice."""
    nodes_stuck = {node for fault in faults for node in stuck_tailscaled(fault.facts)}
    faults = [
        fault for fault in faults if fault.state != "dns-failure" or parse_fault(fault.subject)[0] not in nodes_stuck
    ]
    stuck = [stuck_tailscaled(fault.facts) for fault in faults]
    covered = {nodes[0] for nodes in stuck if len(nodes) == 1}
    return (fault for fault, nodes in zip(faults, stuck, strict=True) if len(nodes) < 2 or not covered >= set(nodes))


def _check(view: IncidentReport, faults: list[IncidentFault]) -> str:
    """Return advice on how to find the incident's cause. This is the fallback if no detector suggests a fix."""
    causes = [item for item in faults if item.is_cause] or faults
    first = causes[0]
    same = [item.subject for item in causes if (item.kind, item.grade) == (first.kind, first.grade)]
    reason = _reason(view, first)
    match first.kind:
        case "liveness" if view.keeps_rebooting and first.state == "rebooted":
            return view.advice
        case "liveness" if view.cause.scope == "apart" and same[1:] and first.state in ("node down", "rebooted"):
            return advice.shared(same, network=first.state == "node down")
        case "liveness":
            is_site = view.cause.scope == "site" and not any(each.is_cause and each.over for each in view.troubles)
            place = site_label(view.cause.target) if is_site else join_limited(node_labels(same))
            return advice.liveness(first.state, place, first.subject) or f"check {node_label(first.subject)}: {reason}"
        case "stuck" if first.state in ("needs-approval", "forwarding-cut"):
            return ""
        case "link" | "stuck":
            isolated = [(node, node) for item in causes for node in item.isolated]
            pairs = isolated or [parse_link(subject)[0] for subject in same]
            is_wide = view.cause.scope in ("node", "site", "fleet")
            ports = dict(port for facts in link_facts(causes) for port in facts.public_ports if is_wide)
            tailscale = first.state in DEAD and is_tailscale_overlay(view.cause.path)
            _, suspects = common_site(link_facts(causes))
            return advice.link(pairs, tailscale=tailscale, public_ports=ports, suspects=suspects)
        case "controller":
            return advice.CONTROLLER
        case "quorum":
            return "" if etcd_facts(view).stopped else advice.QUORUM
        case "load" if isinstance(first.facts, LoadFacts) and first.facts.subsiding:
            return advice.NO_ACTION
        case "load":
            facts = first.facts
            is_workload = isinstance(facts, LoadFacts) and facts.is_lasting and facts.kinds[0] in ("process", "cpu")
            return advice.load(join_limited(node_labels(same)), may_be_intended=is_workload)
    # For all other causes, the detector's reason ends with advice on how to fix the problem.
    return f"on {node_label(first.subject)}, {reason}"

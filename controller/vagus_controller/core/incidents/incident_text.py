"""Text for an incident: its title, its explanation, and the questions that its evidence does not answer.

A title is a lower-case clause in the words of the fleet's headline. The explanation consists of whole sentences. It
begins with the root cause. The consequences follow in this order: nodes, links, etcd's quorum, load, and pairs that
cannot fail over.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Sized
from typing import Final

from vagus_controller.core.assessment.places import MIN_SCOPE_SHARE, has_failed
from vagus_controller.core.assessment.places_text import absence, absent_site, node_list
from vagus_controller.core.assessment.problem import NODE_CONDITIONS, Key, parse_link
from vagus_controller.core.detect.link.status import Condition, condition_rank
from vagus_controller.core.detect.link.tailnet_text import keys_expired, what_happened
from vagus_controller.core.detect.liveness.text import contact_recovery, contact_title
from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.detect.machine.fault import parse_fault
from vagus_controller.core.detect.quorum.text import DOUBTS, OOM_KILLED, STATES, WRITES_REFUSED
from vagus_controller.core.detect.store import text as store_text
from vagus_controller.core.detect.store.facts import TOKEN_FAULTS
from vagus_controller.core.detect.verdict import (
    Facts,
    LinkFacts,
    LoadFacts,
    QuorumFacts,
    common_site,
    expired_keys,
    lockouts_of,
    stuck_tailscaled,
)
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents.report import Ending
from vagus_controller.core.incidents.scopes import (
    CERTIFICATES,
    KIND_ORDER,
    LOSSY_PAIRS,
    IncidentCause,
    Trouble,
    grade,
    own_cause,
)
from vagus_controller.models.labels import node_label, node_labels, site_label
from vagus_controller.models.phrases import (
    count,
    format_ms,
    join_and,
    join_limited,
    limit_lines,
    pair_name,
    path_name,
    path_of,
    sentence,
)
from vagus_controller.models.records import Severity, rank
from vagus_protocol.machine.check_names import CHECK_PREFIX, check_name
from vagus_protocol.machine.check_results import EXPIRING_CERTIFICATE, FAILING_CHECK
from vagus_protocol.machine.specs.memory import OUT_OF_MEMORY
from vagus_protocol.messages import Relay
from vagus_protocol.path_names import OVERLAY
from vagus_protocol.phrases import join_names, printable

# An explanation names etcd right after the links.
_ORDER: Final = sorted(KIND_ORDER, key=lambda kind: KIND_ORDER.index("link" if kind == "quorum" else kind))
_RELAYS: Final = {Relay.DERP: "DERP relay", Relay.PEER_RELAY: "peer relay"}
_PROBLEMS: Final = {"link": "the network problem", "load": "the load spike", "quorum": "etcd's problem"}
_MAX_NAMED: Final = 3
_RTT_JUMP_FACTOR: Final = 1.5
# If two problems begin within this many seconds, the nodes' reports are too infrequent to show which came first.
_SAME_MOMENT_S: Final = 5.0

# --- the title -------------------------------------------------------------------------------------------------------

_LINK_PHRASES: Final = {
    "down": "is down",
    "one-way": "is down in one direction",
    "direct-but-dead": "is down",
    "degraded": "loses packets",
    "relayed": "goes through a relay",
    "riding-backup": "runs over the backup network",
    "overloaded": "is slow because one end is overloaded",
    "reordering": "reorders packets",
    "slow": "is slower than usual",
    "one-way-loss": "loses packets in one direction",
    "black-hole": "drops large packets",
    "blocked": "blocks new connections",
    "diverted": "is bypassed by another route",
    "unproven": "is not proven",
    "up": "has a problem",
    "over-threshold": "is over its threshold",
}
_PAIR_PHRASES: Final = {
    "stuck": "traffic between {} cannot fail over",
    "unfit": "the backup between {} failed its drill",
    "needs-approval": "a move of the traffic between {} needs approval",
    "forwarding-cut": "some traffic between {} is cut off on the backup",
}
_REMOVALS: Final = {
    **dict.fromkeys(("kubelet", "cluster"), "{} is no longer a Kubernetes Node"),
    "pods": "{} or a peer that it could not reach is no longer a Kubernetes Node",
    "access": "vagus no longer applies the tailnet's access rules on {}",
    "quorum": "vagus no longer watches etcd",
}
_FLEET_RECOVERIES: Final = {
    "": "the controller saves its history again",
    "certificates": "certificates are valid",
    "pods": "the pod network works again",
    "kubernetes": "the routes and addresses of Kubernetes are correct again",
    "routes": "the routes are correct again",
    "access": "the backup follows the tailnet's access rules",
}
_SERVICE_RECOVERIES: Final = {
    FAILING_CHECK: "{} are up again",
    EXPIRING_CERTIFICATE: "the certificate of {} has been renewed",
}


def title(
    cause: IncidentCause,
    state: str,
    peak_count: int,
    active: list[Trouble],
    causes: list[Trouble],
    size: int,
    *,
    whole: bool,
) -> str:
    """Return an incident's title, with the most serious effect first.

    - `state` is the state that the title names, such as "node down".
    - `peak_count` is the highest number of the root cause's problems that were active at the same time.
    - `active` holds the ongoing problems.
    - `causes` holds all problems that make up the root cause, including the problems that have ended.
    - `size` is the number of links or nodes that the cause covers, including those that work.
    - If `whole` is true, the title describes the cause as if no part of the cause had recovered.
    """
    active_causes = list(filter(set(active).__contains__, causes))
    seen = [each for each in active_causes if each.key[0] != "link" or each.rated.verdict.state != Condition.UNKNOWN]
    active_causes = seen or active_causes
    shown = active_causes or (causes if whole else [])
    if active_causes and not (seen or whole):
        text = f"{location(cause)} had a fault, and cannot be checked now"
    elif shown and cause.is_expired_keys:
        text = _describe_keys(cause, shown)
    elif shown and cause == LOSSY_PAIRS:
        text = _describe_loss(causes if whole else shown)
    elif shown and (cause.kind, cause.path) == ("link", ""):
        text = ", and ".join(_describe_paths(cause, state, shown, causes, size))
    elif shown and (cause.kind, cause.scope) == ("liveness", "site"):
        text = _describe_site(cause, state, shown, size)
    elif shown and cause.neighbours:
        text = _consequence([each for each in shown if each.state == state or whole] or shown, state * whole)
    elif whole:
        text = describe_cause(cause, state, peak_count, next(iter(active_causes or causes), None))
    elif active_causes:
        text = _describe_active(cause, state, peak_count, active_causes, causes)
    else:
        text = recovered(cause, next(iter(causes), None))
    quorum = next((trouble for trouble in active if trouble.key[0] == "quorum"), None)
    if cause.kind == "controller" and (whole or active_causes):
        # The other problems are only what the controller saw as it lost or regained contact.
        return text
    kills = (machine_fault(each) for each in active if (state, each.state) == ("low-memory", OUT_OF_MEMORY))
    clauses = [text := next(kills, text)]
    is_ending = bool(cause.neighbours) and not whole and len(active_causes) < len(causes)
    if quorum is not None and cause.kind != "quorum" and (not shown or (is_ending and quorum.state == "lost")):
        nodes = node_list(each.subject for each in causes)
        after = f" after an outage of {nodes}" if cause.kind == "liveness" else f", although {text}"
        is_down = any(each.severity is Severity.CRITICAL for each in shown)
        clauses = [quorum_name(quorum.state, quorum.facts) + after, *[text] * is_down]
    elif quorum is not None and cause.kind != "quorum":
        clauses = _with_quorum(text, cause, quorum)
    elif quorum is not None:
        clauses[0] += _refused_writes(quorum.facts)
    elif not whole and not active_causes and cause.kind == "liveness" and _are_left_from(causes, active):
        clauses[0] += ", and vagus is waiting for its links"
    elif not whole and not active_causes:
        worst = max(active, key=lambda trouble: rank(trouble.severity))
        more = f" (and {count(len(active) - 1, 'more problem')})" if len(active) > 1 else ""
        clauses[0] += f", but {describe_cause(own_cause(worst.key), worst.state, 1, worst)}{more}"
    lost = {parse_link(trouble.key[1])[0] for trouble in active if trouble.is_cut_off}
    stuck = sum(
        trouble.state == "stuck" and trouble.rated.is_outage and not trouble.rated.is_masked for trouble in active
    )
    # Do not add that a pair is cut off where that is obvious, because every path of the pair is down.
    if (lost or stuck) and (cause.scope, cause.path) != ("pair", ""):
        clauses.append(_stuck_pairs(len(lost) or stuck, cut_off=bool(lost)))
    cut_off = [trouble.key[1] for trouble in active if trouble.state == "cut off"]
    if cut_off and cause.kind != "liveness":
        clauses.append(f"{join_limited(node_labels(cut_off))} {_be(cut_off)} not reporting")
    return ", and ".join(filter(None, (", ".join(clauses[:-1]), clauses[-1])))


def _are_left_from(outage: list[Trouble], active: list[Trouble]) -> bool:
    """Return whether only links are left that failed before the outage ended, and so may already work again."""
    ended_at = max((each.ended_at or 0.0 for each in outage), default=0.0)
    return all(each.key[0] in ("link", "stuck") and each.began < ended_at for each in active)


def _stuck_pairs(number: int, *, cut_off: bool) -> str:
    """Describe pairs that stay on a failing path. They may be unable to move, be paused, or wait for approval."""
    be, have = ("is", "has") if number == 1 else ("are", "have")
    return f"{count(number, 'pair')} {f'{be} cut off' if cut_off else f'{have} not failed over'}"


def _with_quorum(text: str, cause: IncidentCause, quorum: Trouble) -> list[str]:
    """Return clauses for the title `text` and for etcd's problem, with the more serious of the two first."""
    etcd_text = quorum_name(quorum.state, quorum.facts) + _refused_writes(quorum.facts)
    finding_leads = isinstance(quorum.facts, QuorumFacts) and quorum.facts.finding_leads
    if cause.kind == "machine" and not finding_leads:
        return [f"{etcd_text} ({text})"]
    return [etcd_text, text] if quorum.severity is Severity.CRITICAL else [text, etcd_text]


def _be(subjects: Sized) -> str:
    return "is" if len(subjects) == 1 else "are"


def _refused_writes(facts: Facts) -> str:
    refused = isinstance(facts, QuorumFacts) and facts.finding_leads and facts.write_alarms
    return f", so {WRITES_REFUSED}" if refused else ""


def quorum_name(state: str, facts: Facts) -> str:
    """Return etcd's most serious problem in a few words."""
    if state == "healthy" or (isinstance(facts, QuorumFacts) and facts.finding_leads):
        return f"etcd needs attention: {facts.brief}" if facts.brief else "etcd needs attention"
    return DOUBTS.get(facts.doubt if isinstance(facts, QuorumFacts) else "") or STATES.get(state, "etcd had a problem")


def _describe_active(
    cause: IncidentCause, state: str, peak_count: int, active_causes: list[Trouble], causes: list[Trouble]
) -> str:
    """Describe an incident's root cause for the title, leaving out the nodes or links that have recovered."""
    total = len(causes)
    same = [trouble for trouble in active_causes if trouble.grade == grade(trouble.key[0], state)] or active_causes
    if cause.kind == "machine":
        return describe_cause(cause, state, len(same), max(same, key=lambda each: rank(each.severity)))
    text = describe_cause(cause, state, peak_count, same[0])
    if len(same) < MIN_SCOPE_SHARE * total:
        remaining = [_subject(trouble.key) for trouble in same]
        text += (
            f" (now {f'only {join_limited(remaining)}' if len(remaining) <= _MAX_NAMED else f'{len(same)} of {total}'})"
        )
    return text


def _describe_keys(cause: IncidentCause, links: list[Trouble]) -> str:
    if not (nodes := expired_keys(each.facts for each in links)):
        return f"{location(cause)} is still down"
    return f"{path_of(cause.path, join_limited(node_labels(nodes)), 'node')} is down, because {keys_expired(nodes)}"


def _describe_loss(links: list[Trouble]) -> str:
    pairs = _pairs(links)
    paths = sorted({parse_link(each.key[1])[1] for each in links}, key=lambda path: (path != OVERLAY, path))
    named = join_limited(map(pair_name, pairs))
    if len(pairs) > _MAX_NAMED:
        site, _ = common_site(each.worst.facts for each in links)
        shared = node_labels(set(pairs[0]).intersection(*pairs)) or [f"a node at {site_label(site)}"] * bool(site)
        named = count(len(pairs), "pair") + "".join(f" that include {place}" for place in shared)
    if len(paths) > 1 and len(links) == len(paths) * len(pairs):
        return f"{join_and(map(path_name, paths))} lose packets for {named}"
    return f"{' or '.join(map(path_name, paths))} {link_problem(Condition.DEGRADED)} for {named}"


def _describe_paths(
    cause: IncidentCause, state: str, shown: list[Trouble], causes: list[Trouble], size: int
) -> list[str]:
    """Describe the links in `shown`, whose cause spans several paths. The first clause is about `state`.

    Links share such a cause even if their problems differ, and if a few links still work. One clause about every path
    is true only if all `size` links have the same problem at once. Otherwise each path's problem gets its own clause.
    """
    groups: dict[tuple[str, str], list[Trouble]] = {}
    for trouble in sorted(shown, key=lambda each: (-condition_rank(each.state), each.key)):
        groups.setdefault((parse_link(trouble.key[1])[1], trouble.grade), []).append(trouble)
    called = grade("link", state)
    lead, *others = sorted(
        groups.values(), key=lambda group: (group[0].grade != called, -len(group), not lockouts_of(group[0].facts))
    )
    pairs = _pairs(lead)
    is_alike = len({"down" if each.grade == "down" else each.state for each in shown}) == 1
    first_end = min(math.inf if each.ended_at is None else each.ended_at for each in shown)
    is_complete = len(shown) >= size and all(each.started_at <= first_end for each in shown)
    if lead[0].grade != called or (others and not is_alike):
        state = lead[0].state
    if others and is_alike and is_complete and all(_pairs(group) == pairs for group in others):
        return [describe_cause(cause, state, len(shown), lead[0])]

    def clause(group: list[Trouble], state: str, *, with_pairs: bool) -> str:
        own = _pairs(group)
        named = join_limited(map(pair_name, own)) if len(own) <= _MAX_NAMED else count(len(own), "pair")
        return f"{path_name(parse_link(group[0].key[1])[1])} {link_problem(state)}" + f" for {named}" * with_pairs

    if cause.scope == "pair" or has_failed(len(pairs), len(_pairs(causes))):
        first = describe_cause(cause._replace(path=parse_link(lead[0].key[1])[1]), state, len(lead), lead[0])
    else:
        first = clause(lead, state, with_pairs=True)
    return [first, *(clause(group, group[0].state, with_pairs=_pairs(group) != pairs) for group in others)]


def _pairs(links: list[Trouble]) -> list[Pair]:
    return sorted({parse_link(trouble.key[1])[0] for trouble in links})


def _describe_site(cause: IncidentCause, state: str, shown: list[Trouble], size: int) -> str:
    """Say how many of a site's `size` nodes are in `state`."""
    state = state if any(trouble.state == state for trouble in shown) else shown[0].state
    # A dead node stays "unknown" if all the nodes that probe it have died with it.
    states = (state, "unknown") if state == "node down" else (state,)
    absent = [trouble for trouble in shown if trouble.state in states]
    return absent_site(cause.target, "unknown" if _answer_pings(absent) else state, len(absent), size)


def _answer_pings(nodes: list[Trouble]) -> bool:
    """Return whether the machines of these dead nodes answer again, while their agents are still silent."""
    return all((each.state, each.severity, each.ended_at) == ("node down", Severity.WARNING, None) for each in nodes)


def recovered(cause: IncidentCause, first: Trouble | None = None) -> str:
    """Return a clause that says that the cause has ended. `first` is one of the problems that made it up."""
    place = {"node": node_label(cause.target), "site": site_label(cause.target)}.get(cause.scope, "the fleet")
    match cause.kind:
        case "link":
            return f"{location(cause)} has recovered"
        case "liveness":
            return are_back(cause.neighbours) if cause.neighbours else f"{place} is back"
        case "load":
            return f"the load spike on {place} has ended"
        case "machine" if cause.path == "kubelet":
            return f"the Kubernetes Node {place} is Ready again"
        case "machine" if cause.scope == "node":
            code, _, subject = cause.path.partition(":")
            return fault_text.recovery(code, cause.target, subject)
        case "machine":
            return _FLEET_RECOVERIES.get(cause.target, "the problem is gone")
        case "stuck":
            return f"traffic between {' and '.join(node_labels(cause.target.split('--')))} has a working path again"
        case "controller":
            return contact_recovery(first.worst.state if first is not None else "")
        case "quorum":
            return "etcd has recovered"


def ending(cause: IncidentCause, causes: list[Trouble]) -> str:
    """Say how an incident's cause ended. `causes` holds the problems that make up the cause."""
    if (unseen := [each for each in causes if each.ending not in (None, Ending.QUIET)]) and unseen != causes:
        return f"{ending(cause, unseen)}, and the rest has recovered"
    if relaxed := [_link(each.subject) for each in causes if each.ending is Ending.THRESHOLD_CHANGED]:
        return f"a threshold for {join_limited(dict.fromkeys(relaxed))} was changed"
    if any(trouble.ending is Ending.IGNORED for trouble in causes):
        ignored = (machine_fault(trouble) for trouble in causes if trouble.ending is Ending.IGNORED)
        return f"now ignored: {join_limited(ignored)}"
    if eased := [trouble for trouble in causes if trouble.ending is Ending.EASED]:
        return fault_text.eased(machine_fault(eased[0]))
    if forgotten := [trouble for trouble in causes if trouble.ending is Ending.FORGOTTEN]:
        return fault_text.forgotten(*parse_fault(forgotten[0].key[1]))
    if any(trouble.ending is Ending.HIDDEN for trouble in causes):
        return f"vagus can no longer see {location(cause)}, because the access rules hide the nodes from each other"
    if link := next((each for each in causes if (each.key[0], each.ending) == ("link", Ending.ACCEPTED)), None):
        still = "still goes through a relay" if link.state == Condition.RELAYED else "is still slower than before"
        return f"{location(cause._replace(path=parse_link(link.key[1])[1]))} {still}, which now counts as usual"
    if accepted := [trouble.subject for trouble in causes if trouble.ending is Ending.ACCEPTED]:
        return f"the higher load on {join_limited(node_labels(accepted))} now counts as usual"
    if any(trouble.ending is Ending.REPLACED for trouble in causes):
        return f"the fault on {node_label(cause.target)} now has a separate incident"
    if causes and all(trouble.state in TOKEN_FAULTS for trouble in causes):
        return store_text.TOKENS_RECOVERED
    if {trouble.state for trouble in causes} == {"needs-approval"}:
        return f"no move of {_pair(cause.target)} is waiting for approval"
    removed = [trouble for trouble in causes if trouble.ending is Ending.UNCONFIGURED]
    if (
        cause.kind == "link"
        and cause != LOSSY_PAIRS
        and len(paths := {parse_link(trouble.key[1])[1] for trouble in causes}) == 1
    ):
        # The links of the other path may still be down, in another incident.
        cause = cause._replace(path=paths.pop())
    if not removed:
        return recovered(cause, next(iter(causes), None))
    if removed[0].key[0] in _REMOVALS:
        return _REMOVALS[removed[0].key[0]].format(join_limited(node_labels([each.subject for each in removed])))
    if of_machine := fault_text.removed(*parse_fault(removed[0].key[1])):
        return of_machine
    names = list(dict.fromkeys(_link(trouble.subject) for trouble in removed))
    return f"{join_limited(names)} {_be(names)} no longer part of the fleet"


def services_recovered(causes: list[Trouble], troubles: Collection[Trouble]) -> str:
    """Name all the services that have recovered, or return "" unless the cause is one of several."""
    if not causes or causes[0].state not in _SERVICE_RECOVERIES or any(each.ending for each in causes):
        return ""
    same = (each for each in troubles if each.state == causes[0].state and each.ended_at is not None)
    names = {check_name(parse_fault(each.key[1])[2].removeprefix(CHECK_PREFIX)) for each in same if not each.ending}
    listed = printable(join_names(sorted(names, key=str.casefold)))
    return _SERVICE_RECOVERIES[causes[0].state].format(listed) if len(names) > 1 else ""


def are_back(nodes: list[str]) -> str:
    return f"{node_list(nodes)} {_be(nodes)} back"


def with_etcd_back(recovery: str, *, was_lost: bool) -> str:
    return f"etcd has {'quorum again' if was_lost else 'recovered'}, and {recovery}"


def with_exceptions(recovery: str) -> str:
    return f"{recovery}, except for links with another fault"


def closing(ended: str) -> str:
    """Return the title for an incident that is still open. `ended` is the result of `ending`."""
    return f"{ended}, so this incident will close soon"


def location(cause: IncidentCause) -> str:
    if cause == LOSSY_PAIRS:
        return "every link that lost packets"
    path = path_name(cause.path) if cause.path else "every path"
    if cause.scope == "pair":
        return f"{path} between {' and '.join(node_labels(cause.target.split('--')))}"
    if cause.scope in ("sites", "apart"):
        return f"{path} {between(cause)}"
    if cause.scope == "fleet":
        return path + " on the nodes whose keys had expired" * cause.is_expired_keys
    place = site_label(cause.target) if cause.scope == "site" else node_label(cause.target)
    return path_of(cause.path, place, cause.scope) if cause.path else f"every path of {place}"


def between(cause: IncidentCause) -> str:
    """Return a phrase such as "between A and B" for an outage between two sites or for a network partition."""
    parts = cause.target.split("--")
    if cause.scope == "sites":
        return f"between sites {' and '.join(parts)}"
    groups = [node_labels(part.split(",")) for part in parts]
    if len(groups) == 2:
        return f"between {join_limited(groups[0])} and {join_limited(groups[1])}"
    return f"among {join_limited([node for group in groups for node in group])}"


def link_problem(state: str) -> str:
    """Return the phrase that follows a path's name, such as "is down"."""
    return _LINK_PHRASES.get(state, "has a problem")


def describe_cause(cause: IncidentCause, state: str, total: int, first: Trouble | None) -> str:
    """Describe an incident's cause in a few words.

    `total` is the number of problems that make up the cause. `first` is one of those problems, or None if no problem is
    known.
    """
    if cause == LOSSY_PAIRS:
        return "several pairs lose packets"
    if cause.kind == "link":
        lockouts = lockouts_of(first.facts) if first is not None else ()
        own = [each for each in lockouts if cause.scope != "node" or each.node == cause.target]
        because = f", because {what_happened(own[0])}" if own else ""
        return f"{location(cause)} {link_problem(state)}{' across the fleet' * (cause.scope == 'fleet')}{because}"
    if cause == CERTIFICATES:
        return (first.facts.brief if first is not None else "") or f"a certificate is {state}"
    if first is not None and first.key[0] in NODE_CONDITIONS and first.facts.brief:
        is_shared = cause.scope == "fleet" and total > 1
        return first.facts.brief + f" (likewise {count(total - 1, 'more node')})" * is_shared
    if (cause.kind, cause.scope) == ("machine", "fleet") and cause.target:
        return f"{cause.target}: {state.replace('-', ' ')}"
    if cause.kind == "liveness":
        place = node_label(cause.target) if cause.scope == "node" else site_label(cause.target)
        if first is not None and state == first.state and _answer_pings([first]):
            return f"{place} answers pings, but is not reporting"
        return f"{place} {absence(state, 1)}"
    if cause.kind == "load":
        if cause.scope == "node":
            return f"{'much higher ' * bool(first and first.problems)}load spike on {node_label(cause.target)}"
        place = f"at site {cause.target}" if cause.scope == "site" else "across the fleet"
        return f"load spikes {place}" + (f", on {count(total, 'node')}" if total else "")
    if cause.kind == "machine" and cause.scope == "fleet":
        phrase = store_text.phrase(state, first.facts if first else None)
        return f"{f'controller {first.key[1]}' if first else 'the controller'} {phrase}"
    if cause.kind == "machine" and first is not None and first.key[0] == "machine":
        return machine_fault(first)
    if cause.kind == "machine":
        return fault_text.title_of(state, cause.target, cause.path.partition(":")[2])
    if cause.kind == "stuck":
        return _PAIR_PHRASES.get(state, _PAIR_PHRASES["stuck"]).format(
            " and ".join(node_labels(cause.target.split("--")))
        )
    if cause.kind == "controller":
        return contact_title(state, first.facts if first is not None else Facts())
    return quorum_name(state, first.facts if first is not None else Facts())


def machine_fault(trouble: Trouble) -> str:
    """Return the title of a machine's fault. After a restart, the fault's facts are missing until its node reports."""
    node, _, subject = parse_fault(trouble.key[1])
    return trouble.facts.brief or fault_text.title_of(trouble.state, node, subject)


def _subject(key: Key) -> str:
    return pair_name(parse_link(key[1])[0]) if key[0] in ("link", "stuck") else node_label(key[1])


# --- the explanation -------------------------------------------------------------------------------------------------


def cause_chain(
    cause: IncidentCause,
    troubles: list[Trouble],
    is_cause: Callable[[Trouble], bool],
    clock: Callable[[float], str],
    size: int = 0,
) -> str:
    """Explain an incident's cause and its consequences in a few sentences.

    `troubles` are the active troubles, or all troubles if none is active. `clock` formats a monotonic time as a time of
    day. `size` is as for `title`.
    """
    clauses = []
    if roots := [trouble for trouble in troubles if is_cause(trouble)]:
        root, detail = _describe_root(cause, roots, size)
        began = f"this began at {clock(cause_start(cause, roots))} UTC"
        clauses += [
            root,
            "a clean reboot explains this" if all(each.is_due_to_reboot for each in roots) else began,
            detail,
        ]
    # Leave out two kinds of problem for a dead node. Its high load is out of date, because the load was measured before
    # the node died. And it is obvious that the node's pairs cannot fail over.
    down = {trouble.key[1] for trouble in troubles if trouble.key[0] == "liveness"}
    rest: dict[tuple[str, str], list[Trouble]] = {}
    for trouble in sorted(troubles, key=lambda trouble: (_ORDER.index(trouble.key[0]), trouble.started_at)):
        kind, subject = trouble.key
        dead = (kind == "load" and subject in down) or (kind == "stuck" and not down.isdisjoint(parse_link(subject)[0]))
        is_unseen = cause.kind == "controller" and kind in ("liveness", "link", "stuck")
        if not (is_cause(trouble) or dead or is_unseen):
            rest.setdefault((kind, link_problem(trouble.state) if kind == "link" else trouble.state), []).append(
                trouble
            )
    effects = [_dead_links(group, down) if _are_dead_links(group) else _consequence(group) for group in rest.values()]
    # Dead links and stuck pairs obviously follow from the cause, and "etcd has quorum with …" is not a result.
    if roots and effects and (first := next(iter(rest))) != ("quorum", "at-risk") and first[0] not in ("link", "stuck"):
        effects[0] = f"as a result, {effects[0]}"
    names = down | {node for trouble in troubles for node in trouble.nodes}
    return " ".join(sentence(clause, names) for clause in (*clauses, *effects) if clause)


def tailscale_oom(nodes: Iterable[str]) -> str:
    return f"tailscaled on {join_limited(node_labels(nodes))} was {OOM_KILLED}"


def cause_start(cause: IncidentCause, roots: list[Trouble]) -> float:
    """Return the time at which the root cause began. `roots` holds the problems that make up the root cause.

    The result is normally the start of the earliest problem. For an outage of all paths, the result is the time at
    which the last path failed.
    """
    first: dict[str, float] = {}
    for trouble in [each for each in roots if not each.followed_node] or roots:
        path = parse_link(trouble.key[1])[1] if (cause.kind, cause.path) == ("link", "") else ""
        first[path] = min(first.get(path, trouble.started_at), trouble.started_at)
    return max(first.values())


def _describe_root(cause: IncidentCause, roots: list[Trouble], size: int) -> tuple[str, str]:
    """Return a clause that names the root cause, and a clause with details or ""."""
    first = min(roots, key=lambda item: item.started_at)
    match cause.kind:
        case "link":
            worst = max(roots, key=lambda item: condition_rank(item.state))
            if cause == LOSSY_PAIRS:
                return _describe_loss(roots), ""
            if cause.is_expired_keys:
                clauses = [_describe_keys(cause, roots)]
            elif cause.path:
                clauses = [describe_cause(cause, worst.state, len(roots), None)]
            else:
                clauses = _describe_paths(cause, worst.state, roots, roots, size)
            pairs = len(_pairs(roots))
            links = f", which affects {pairs} pairs of nodes" if pairs > 1 and len(clauses) == 1 else ""
            return ", and ".join(clauses) + links, _link_detail(worst, roots)
        case "liveness":
            return _consequence([item for item in roots if item.state == first.state]), first.facts.brief
        case "load":
            return _load(roots), ""
        case "quorum":
            facts = first.facts
            return _quorum(first), facts.unmoved if isinstance(facts, QuorumFacts) and not facts.finding_leads else ""
    if first.key[0] == "machine":
        return join_limited(map(machine_fault, roots)), fault_text.detail(first.fault) if first.fault else ""
    if first.key[0] in NODE_CONDITIONS:
        reason = first.rated.verdict.reason
        return describe_cause(cause, first.state, len(roots), first), "" if reason == first.brief else reason
    return describe_cause(cause, first.state, len(roots), first), "" if cause == CERTIFICATES else first.brief


def _link_detail(worst: Trouble, roots: list[Trouble]) -> str:
    # The first few links are assumed to be typical of the rest.
    link_facts = [item.facts for item in roots[:_MAX_NAMED] if isinstance(item.facts, LinkFacts)]
    parts = [f"it goes through a {_RELAYS[item.relay]}" for item in link_facts[:1] if item.relay in _RELAYS]
    if jump := next(filter(None, map(_rtt_jump, link_facts)), None):
        parts.append(f"the round trip rose from {format_ms(jump[0])} to {format_ms(jump[1])}")
    if worst.state in (Condition.DOWN, Condition.DIRECT_BUT_DEAD):
        return ""
    return worst.brief if worst.state in (Condition.BLOCKED, Condition.DIVERTED) or not parts else ", and ".join(parts)


def _consequence(group: list[Trouble], state: str = "") -> str:
    """Describe problems of the same kind and state in one clause."""
    first, names = group[0], [item.key[1] for item in group]
    match first.key[0]:
        case "quorum":
            return _quorum(first)
        case "load":
            return _load(group)
        case "liveness":
            state = "unknown" if _answer_pings(group) else state or first.state
            return f"{node_list(names)} {absence(state, len(names))}"
        case "machine":
            return join_limited(map(machine_fault, group))
        case "stuck" if first.state in ("stuck", "unfit"):
            pairs = _pair(names[0]) if len(names) == 1 else count(len(names), "pair")
            if first.state == "unfit":
                return f"{pairs} failed a drill"
            return f"the traffic of {pairs} has not failed over"
        case "link" if len(names) == 1:
            return describe_cause(own_cause(first.key), first.state, 1, first)
        case "link":
            return f"each of {len(names)} links {link_problem(first.state)}"
    return describe_cause(own_cause(first.key), first.state, 1, first)


def _are_dead_links(group: list[Trouble]) -> bool:
    return len(group) > 1 and (group[0].key[0], group[0].grade) == ("link", "down")


def _dead_links(group: list[Trouble], absent: set[str]) -> str:
    """Describe links that are down, counting the links to the `absent` nodes separately."""
    links = [parse_link(trouble.key[1]) for trouble in group]
    pairs = {pair for pair, _ in links}
    with_absent = {pair for pair in pairs if not absent.isdisjoint(pair)}
    nodes = {node for pair in with_absent for node in pair}
    clauses = []
    if peers := len(nodes - absent):
        silent = join_limited(node_labels(sorted(nodes & absent)))
        clauses.append(f"{count(peers, 'other node')} {'gets' if peers == 1 else 'get'} no replies from {silent}")
    if others := pairs - with_absent if clauses else pairs:
        paths = sorted({path_name(path) for pair, path in links if pair in others})
        relays = [absent & set(trouble.relays) for trouble in group if parse_link(trouble.key[1])[0] in others]
        relayed = f" that {join_limited(node_labels(sorted(set().union(*relays))))} relayed" if all(relays) else ""
        clauses.append(f"{' or '.join(paths)} is down for {count(len(others), 'pair')}{relayed}")
    return ", and ".join(clauses)


def _quorum(trouble: Trouble) -> str:
    facts = trouble.facts if isinstance(trouble.facts, QuorumFacts) else QuorumFacts()
    if trouble.state == "healthy" or facts.finding_leads or not facts.brief:
        return quorum_name(trouble.state, facts)
    if facts.remedy and facts.leader_changes > 1:
        return f"etcd had {facts.leader_changes} leader changes in 5 min. Likely cause: {facts.brief}"
    return (
        f"{STATES[trouble.state]}, because {facts.brief}" if facts.remedy and trouble.state in STATES else facts.brief
    )


def _load(group: list[Trouble]) -> str:
    facts, nodes = group[0].facts, join_limited(node_labels([trouble.key[1] for trouble in group]))
    if len(group) > 1 or not isinstance(facts, LoadFacts):
        cause = load_culprits((each.subject, each.facts) for each in group)
        return f"the load on {nodes} is high" + f". Likely cause: {cause}" * bool(cause)
    if facts.subsiding:
        return f"the load on {nodes} was high, and has dropped"
    cause = join_and(facts.takers[:_MAX_NAMED]) or facts.brief
    return f"the load on {nodes} is high, with {facts.load:.0f} tasks running or waiting. Likely cause: {cause}"


def load_culprits(spikes: Iterable[tuple[str, Facts]]) -> str:
    """Name the likely cause of the spike on each node. The nodes are named only if their causes differ."""
    by_cause: dict[str, list[str]] = {}
    for node, facts in sorted(spikes, key=lambda each: each[0]):
        if isinstance(facts, LoadFacts) and not facts.subsiding:
            by_cause.setdefault(join_limited(facts.takers) or facts.brief, []).append(node_label(node))
    if len(by_cause) == 1:
        return next(iter(by_cause))
    return "; ".join(limit_lines([f"{cause} on {join_limited(on)}" for cause, on in by_cause.items()], _MAX_NAMED))


def _rtt_jump(facts: LinkFacts) -> tuple[float, float] | None:
    """Return a link's round-trip time before and after a jump, or None if the increase is small or absent."""
    step = facts.step
    return step if step is not None and step[1] >= _RTT_JUMP_FACTOR * step[0] else None


def _pair(subject: str) -> str:
    return " ↔ ".join(node_labels(subject.split("--")))


def _link(subject: str) -> str:
    pair, _, path = subject.partition("/")
    return path_of(path, _pair(pair), "pair") if path else _pair(pair)


def time_of_day(wall: float) -> str:
    """Format a Unix timestamp as HH:MM:SS in UTC."""
    return f"{int(wall) // 3600 % 24:02}:{int(wall) // 60 % 60:02}:{int(wall) % 60:02}"


# --- open questions --------------------------------------------------------------------------------------------------

UNSEEN_END: Final = (
    "when the problem ended, because the controller was off or disconnected. It may have been much shorter"
)


def doubts(
    fleet: Fleet, cause: IncidentCause, troubles: list[Trouble], is_cause: Callable[[Trouble], bool]
) -> tuple[str, ...]:
    """Return the questions that an incident's evidence leaves open, each with advice on how to find the answer.

    `troubles` are the incident's active troubles.
    """
    roots = [trouble for trouble in troubles if is_cause(trouble)]
    if all(each.is_due_to_reboot for each in roots):
        return ()
    questions = []
    first = min(roots, key=lambda item: item.started_at)
    if any(lockouts_of(root.facts) or stuck_tailscaled(root.facts) for root in roots):
        return ()
    if (
        cause.kind == "link"
        and cause.scope == "pair"
        and (first.grade == "down" or first.state in ("degraded", "slow"))
    ):
        questions.append(_link_question(fleet, cause))
    elif cause.kind == "link" and cause.scope in ("sites", "apart"):
        questions.append(
            "what is failing between them, because no node lost all of its links. To find out, capture the tunnel "
            "traffic there"
        )
    elif cause.kind == "liveness" and first.state == "node down":
        subject = "the nodes have" if cause.scope != "node" else f"{node_label(first.key[1])} has"
        questions.append(
            f"whether {subject} no power, no network, or a frozen system. To find out, check the hardware, or "
            "the provider's console for a VPS. Once a machine is back, `uptime` shows whether it restarted"
        )
    elif cause.kind == "controller" and not first.facts.remedy:
        questions.append(
            "whether the MQTT broker has failed, or the connection to it. To find out, check the broker's log"
        )
    elif isinstance(first.facts, LoadFacts) and first.facts.kinds == ("cpu",):
        questions.append(
            f"which process is responsible for the load. To find out, run `top` on {node_label(first.key[1])}. "
            "vagus can name "
            "the process next time if you list it under `report.processes` in agent.toml"
        )
    elif isinstance(first.facts, QuorumFacts) and first.facts.unexplained:
        questions.append(
            "why the leader keeps changing, although links, disks and load are fine. To find out, check etcd's log"
        )
    elif isinstance(first.facts, QuorumFacts):
        questions += _member_questions(first.facts)
    others = {
        own_cause(item.key): item for item in troubles if not is_cause(item) and item.key[0] in ("load", "quorum")
    }
    for item in others.values():
        if cause.kind in ("load", "link") and abs(item.started_at - first.started_at) < _SAME_MOMENT_S:
            questions.append(
                f"which came first, {_PROBLEMS[item.key[0]]} or {_PROBLEMS[cause.kind]}, because they began less than "
                f"{_SAME_MOMENT_S:.0f} s apart. To find out, compare the machines' logs"
            )
    return tuple(item for item in questions if item)


def _link_question(fleet: Fleet, cause: IncidentCause) -> str:
    """Return an open question about where a link's fault lies, or "" if there is no useful question.

    The question depends on whether each end of the link reaches other nodes over the same path.
    """
    pair, path = parse_link(f"{cause.target}/{cause.path}")
    reaches_others = {node: _reaches_others(fleet, node, path, pair) for node in pair}
    with_peers = [node for node in pair if reaches_others[node] is not None]
    if len(with_peers) == 2 and all(reaches_others[node] for node in pair):
        return (
            f"what is failing between {node_label(pair[0])} and {node_label(pair[1])}. Both still reach other "
            f"nodes over {path_name(path)}. "
            "To find out, "
            "capture the tunnel traffic at both ends"
        )
    if not with_peers:
        # The cause has no path if every path of the pair is down.
        because = f", because neither has another peer on {path_name(path)}" if path else ""
        return f"which end is failing{because}. To find out, capture packets at both ends"
    return ""


def _member_questions(facts: QuorumFacts) -> list[str]:
    """Return the open questions about etcd members that are missing although their nodes look healthy."""
    questions = [
        f"why etcd on {node_label(member)} stopped. To find out, check its log there"
        for member in facts.stopped
        if member not in facts.oom_killed
    ]
    questions += [
        f"whether etcd on {node_label(member)} is frozen, waiting for its disk or short of CPU. To find out, "
        "check that node"
        for member in facts.stuck
    ]
    if facts.unheard:
        members = ", ".join(node_labels(facts.unheard))
        questions.append(
            f"the state of etcd on {members}, because no agent reports it. To find out, check whether etcd runs there"
        )
    return questions


def _reaches_others(fleet: Fleet, node: str, path: str, exclude: tuple[str, str]) -> bool | None:
    """Return whether `node` reaches any other peer over `path`. The two nodes in `exclude` do not count.

    Return None if `node` has no other peer on that path.
    """
    state = fleet.nodes.get(node)
    if state is None:
        return None
    other_peers = [peer for pair in fleet.pairs_of(node) for peer in pair if peer not in exclude]
    seen = [report_seen for peer in other_peers if (report_seen := state.link(peer, path)) is not None]
    return any(report.link.state.value in ("up", "degraded") for report in seen) if seen else None

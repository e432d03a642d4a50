"""Text for an incident: its title, its explanation, and the questions that its evidence does not answer.

A title is a lower-case clause that names the cause and its place. Only a lost or endangered quorum and lost traffic
may join it. The explanation consists of whole sentences. It begins with the root cause. The consequences follow in this
order: nodes, links, etcd's quorum, load, and pairs that cannot fail over.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Sized
from typing import Final

from msgspec.structs import astuple

from vagus_controller.core.assessment.kinds import KIND_ORDER, NODE_CONDITIONS, row_of
from vagus_controller.core.assessment.places import MIN_SCOPE_SHARE, has_failed
from vagus_controller.core.assessment.places_text import absence, absent_site, node_list
from vagus_controller.core.assessment.problem import nodes_of
from vagus_controller.core.detect.link.status import Condition, condition_rank
from vagus_controller.core.detect.link.tailnet_text import keys_expired, what_happened
from vagus_controller.core.detect.liveness.text import contact_recovery, contact_title
from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.detect.quorum.text import DOUBTS, OOM_KILLED, STATES
from vagus_controller.core.detect.store import text as store_text
from vagus_controller.core.detect.store.facts import TOKEN_FAULTS
from vagus_controller.core.detect.subject import LinkId, as_fault
from vagus_controller.core.detect.verdict import (
    Facts,
    LoadFacts,
    QuorumFacts,
    common_site,
    expired_keys,
    lockouts_of,
    stuck_tailscaled,
)
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.incidents.report import Ending
from vagus_controller.core.incidents.scopes import (
    LOSSY_PAIRS,
    IncidentCause,
    Trouble,
    grade,
    own_cause,
)
from vagus_controller.models.labels import node_label, node_labels, site_label
from vagus_controller.models.phrases import (
    count,
    join_and,
    join_limited,
    limit_lines,
    pair_name,
    path_name,
    path_of,
    sentence,
)
from vagus_controller.models.records import Severity, rank
from vagus_faults.check_names import CHECK_PREFIX, check_name, named
from vagus_faults.check_results import EXPIRING_CERTIFICATE, FAILING_CHECK
from vagus_faults.specs.memory import OUT_OF_MEMORY
from vagus_protocol.path_names import OVERLAY
from vagus_protocol.phrases import join_names, printable

# An explanation names etcd right after the links.
_ORDER: Final = sorted(KIND_ORDER, key=lambda kind: KIND_ORDER.index("link" if kind == "quorum" else kind))
_PROBLEMS: Final = {"link": "the network problem", "load": "the load spike", "quorum": "etcd's problem"}
_MAX_NAMED: Final = 3
CLOSING: Final = "This incident will close soon."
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
    "overloaded": "is slowed by an overloaded node",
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
_SERVICE_RECOVERIES: Final = {
    FAILING_CHECK: "{} are up again",
    EXPIRING_CERTIFICATE: "the certificate of {} has been renewed",
}


def title(
    cause: IncidentCause, state: str, active: list[Trouble], causes: list[Trouble], size: int, *, whole: bool
) -> str:
    """Return an incident's title.

    - `state` is the state that the title names, such as "node down".
    - `active` holds the ongoing problems.
    - `causes` holds all problems that make up the root cause, including the problems that have ended.
    - `size` is the number of links or nodes that the cause covers, including those that work.
    - If `whole` is true, the title describes the cause as if no part of the cause had recovered.
    """
    ongoing = list(filter(set(active).__contains__, causes))
    shown = _visible(ongoing) or ongoing or (causes if whole else [])
    quorum = next((each for each in active if each.key[0] == "quorum" and _is_endangered(each)), None)
    kill = next((each for each in active if (state, each.state) == ("low-memory", OUT_OF_MEMORY)), None)
    if ongoing and not (_visible(ongoing) or whole):
        text = f"{location(cause)} cannot be checked now"
    elif kill is not None:
        text = machine_fault(kill)
    elif shown or whole:
        text = _describe_shown(cause, state, shown, causes, size, whole=whole)
    elif quorum is not None:
        text, quorum = quorum_name(quorum.state, quorum.facts), None
    elif cause.kind == "liveness" and _are_left_from(causes, active):
        text = f"vagus is waiting for the links of {node_list(each.subject for each in causes)}"
    else:
        worst = max(active, key=lambda trouble: rank(trouble.severity))
        text = describe_cause(own_cause(worst.key), worst.state, 1, worst)
    if cause.kind == "controller" and (shown or whole):
        # The other problems are only what the controller saw as it lost or regained contact.
        return text
    clauses = [text]
    if quorum is not None and cause.kind != "quorum":
        is_refusing = quorum.state != "lost" and _refuses_writes(quorum)
        etcd = "etcd refuses writes" if is_refusing else _quorum_state(quorum.state, quorum.facts)
        clauses.insert(0 if is_refusing or quorum.state == "lost" else 1, etcd)
    lost = {trouble.link.pair for trouble in active if trouble.is_cut_off}
    # That pairs are cut off is obvious if the title says that every path is down.
    if lost and not ((cause.kind, cause.path) == ("link", "") and _fail_alike(shown, size)):
        clauses.append(f"{count(len(lost), 'pair')} {_be(lost)} cut off")
    *first, last = clauses
    return f"{', '.join(first)}, and {last}" if first else last


def _visible(troubles: list[Trouble]) -> list[Trouble]:
    return [each for each in troubles if each.key[0] != "link" or each.rated.verdict.state != Condition.UNKNOWN]


def _is_endangered(quorum: Trouble) -> bool:
    has_doubt = isinstance(quorum.facts, QuorumFacts) and bool(quorum.facts.doubt)
    is_critical = quorum.rated.severity is Severity.CRITICAL
    return quorum.state in ("lost", "at-risk") or is_critical or has_doubt or _refuses_writes(quorum)


def _refuses_writes(quorum: Trouble) -> bool:
    """To etcd's clients, such an alarm is as bad as a lost quorum."""
    return isinstance(quorum.facts, QuorumFacts) and bool(quorum.facts.write_alarms)


def _are_left_from(outage: list[Trouble], active: list[Trouble]) -> bool:
    """Return whether only links are left that failed before the outage ended, and so may already work again."""
    ended_at = max((each.ended_at or 0.0 for each in outage), default=0.0)
    return all(each.key[0] in ("link", "stuck") and each.began < ended_at for each in active)


def _be(subjects: Sized) -> str:
    return "is" if len(subjects) == 1 else "are"


def quorum_name(state: str, facts: Facts) -> str:
    """Return etcd's most serious problem in a few words."""
    if state == "healthy" or (isinstance(facts, QuorumFacts) and facts.finding_leads):
        return f"etcd needs attention: {facts.brief}" if facts.brief else "etcd needs attention"
    return _quorum_state(state, facts)


def _quorum_state(state: str, facts: Facts) -> str:
    return DOUBTS.get(facts.doubt if isinstance(facts, QuorumFacts) else "") or STATES.get(state, "etcd had a problem")


def _describe_shown(
    cause: IncidentCause, state: str, shown: list[Trouble], causes: list[Trouble], size: int, *, whole: bool
) -> str:
    """Describe the problems in `shown`. Name their own place if most of `causes` have recovered."""
    if not shown:
        return describe_cause(cause, state, 0, None)
    same = [each for each in shown if each.grade == grade(each.key[0], state)] or shown
    if cause.is_expired_keys:
        return _describe_keys(cause, shown)
    if cause == LOSSY_PAIRS:
        return _describe_loss(causes if whole else shown)
    if (cause.kind, cause.path) == ("link", ""):
        return _describe_paths(cause, state, shown, causes, size)[0]
    if (cause.kind, cause.scope) == ("liveness", "site"):
        return _describe_site(cause, state, shown, size)
    if cause.neighbours:
        return _consequence(shown, state) if whole else _consequence(same)
    if whole or cause.kind not in ("link", "load") or len(same) >= MIN_SCOPE_SHARE * len(causes):
        return describe_cause(cause, state, len(same), max(same, key=lambda each: rank(each.severity)))
    if cause.kind == "load":
        return f"load spike on {node_list(each.subject for each in same)}"
    return _describe_links(same, state)


def _describe_keys(cause: IncidentCause, links: list[Trouble]) -> str:
    nodes = expired_keys(each.facts for each in links)
    if len(nodes) > 1:
        return f"the Tailscale keys of {node_list(nodes)} have expired"
    return keys_expired(nodes) if nodes else f"{location(cause)} is down"


def _describe_loss(links: list[Trouble]) -> str:
    pairs = _pairs(links)
    paths = sorted({each.link.path for each in links}, key=lambda path: (path != OVERLAY, path))
    named = join_limited(map(pair_name, pairs))
    if len(pairs) > _MAX_NAMED:
        site, _ = common_site(each.worst.facts for each in links)
        named = count(len(pairs), "pair")
        if shared := set(pairs[0]).intersection(*pairs):
            named += f" that include {node_list(shared)}"
        elif site:
            named += f" at {site_label(site)}"
    if len(paths) > 1 and len(links) == len(paths) * len(pairs):
        return f"{join_and(map(path_name, paths))} lose packets for {named}"
    return f"{' or '.join(map(path_name, paths))} {link_problem(Condition.DEGRADED)} for {named}"


def _fail_alike(links: list[Trouble], size: int) -> bool:
    """Return whether all `size` links of a cause that spans several paths have had the same problem at once."""
    paths = {each.link.path for each in links}
    first_end = min((each.ended_at for each in links if each.ended_at is not None), default=math.inf)
    return (
        len(paths) > 1
        and len(links) == len(paths) * len(_pairs(links)) >= size
        and len({"down" if each.grade == "down" else each.state for each in links}) == 1
        and all(each.started_at <= first_end for each in links)
    )


def _describe_paths(
    cause: IncidentCause, state: str, shown: list[Trouble], causes: list[Trouble], size: int
) -> list[str]:
    """Describe the links in `shown`, whose cause spans several paths. The first clause is about `state`.

    Links share such a cause even if their problems differ, and if a few links still work. Unless they all fail alike,
    each path's problem gets its own clause.
    """
    groups: dict[tuple[str, str], list[Trouble]] = {}
    for trouble in sorted(shown, key=lambda each: (-condition_rank(each.state), each.key)):
        groups.setdefault((trouble.link.path, trouble.grade), []).append(trouble)
    called = grade("link", state)
    lead, *others = sorted(
        groups.values(), key=lambda group: (group[0].grade != called, -len(group), not lockouts_of(group[0].facts))
    )
    is_alike = _fail_alike(shown, size)
    if lead[0].grade != called or (others and not is_alike):
        state = lead[0].state
    if is_alike:
        return [describe_cause(cause, state, len(shown), None)]
    first = _describe_links(lead, state)
    if cause.scope == "pair" or has_failed(len(lead), len(_pairs(causes))):
        first = describe_cause(cause._replace(path=lead[0].link.path), state, len(lead), lead[0])
    return [first, *(_describe_links(group, group[0].state) for group in others)]


def other_links(cause: IncidentCause, state: str, causes: list[Trouble], size: int) -> tuple[str, ...]:
    """Describe the cause's links that the title leaves out, because they have another path or another problem."""
    shown = _visible([each for each in causes if each.ended_at is None])
    if not shown or (cause.kind, cause.path) != ("link", "") or cause == LOSSY_PAIRS:
        return ()
    return tuple(_describe_paths(cause, state, shown, causes, size)[1:])


def _describe_links(links: list[Trouble], state: str) -> str:
    """Describe links of one path by their pairs."""
    if len(links) == 1:
        return describe_cause(own_cause(links[0].key), state, 1, None)
    named = join_and(map(pair_name, _pairs(links))) if len(links) == 2 else count(len(links), "pair")
    return f"{path_name(links[0].link.path)} {link_problem(state)} for {named}"


def _pairs(links: list[Trouble]) -> list[Pair]:
    return sorted({trouble.link.pair for trouble in links})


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
        case "machine" if (row := cause.row) is not None:
            return row.recovery.format(place)
        case "machine" if cause.scope == "node":
            return fault_text.recovery(cause.fault.family, cause.target, cause.fault.name)
        case "machine":
            return "the problem is gone"
        case "stuck":
            return f"traffic between {' and '.join(node_labels(cause.parts))} has a working path again"
        case "controller":
            return contact_recovery(first.worst.state if first is not None else "")
        case "quorum":
            return "etcd has recovered"


def ending(cause: IncidentCause, causes: list[Trouble]) -> str:
    """Say how an incident's cause ended. `causes` holds the problems that make up the cause."""
    if (unseen := [each for each in causes if each.ending not in (None, Ending.QUIET)]) and unseen != causes:
        return f"{ending(cause, unseen)}, and the rest has recovered"
    if relaxed := [_link(each) for each in causes if each.ending is Ending.THRESHOLD_CHANGED]:
        return f"a threshold for {join_limited(dict.fromkeys(relaxed))} was changed"
    if any(trouble.ending is Ending.IGNORED for trouble in causes):
        ignored = (machine_fault(trouble) for trouble in causes if trouble.ending is Ending.IGNORED)
        return f"no longer watched: {join_limited(ignored)}"
    if any(trouble.ending is Ending.PLANNED for trouble in causes):
        if not all(as_fault(each.key[1]).name.startswith(CHECK_PREFIX) for each in causes):
            return "a maintenance window now covers these times"
        checks = (named(as_fault(each.key[1]).name).removeprefix(CHECK_PREFIX) for each in causes)
        return f"a maintenance window now covers the stops of {join_limited(checks)}"
    if eased := [trouble for trouble in causes if trouble.ending is Ending.EASED]:
        return fault_text.eased(machine_fault(eased[0]))
    if forgotten := [trouble for trouble in causes if trouble.ending is Ending.FORGOTTEN]:
        return fault_text.forgotten(*astuple(as_fault(forgotten[0].key[1])))
    if any(trouble.ending is Ending.HIDDEN for trouble in causes):
        return f"vagus can no longer see {location(cause)}, because the access rules hide the nodes from each other"
    if link := next((each for each in causes if (each.key[0], each.ending) == ("link", Ending.ACCEPTED)), None):
        still = "still goes through a relay" if link.state == Condition.RELAYED else "is still slower than before"
        return f"{location(cause._replace(path=link.link.path))} {still}, which now counts as usual"
    if accepted := [trouble.subject for trouble in causes if trouble.ending is Ending.ACCEPTED]:
        return f"the higher load on {join_limited(node_labels(accepted))} now counts as usual"
    if any(trouble.ending is Ending.REPLACED for trouble in causes):
        return f"the fault on {node_label(cause.target)} now has a separate incident"
    if causes and all(trouble.state in TOKEN_FAULTS for trouble in causes):
        return store_text.TOKENS_RECOVERED
    if {trouble.state for trouble in causes} == {"needs-approval"}:
        return f"no move of {pair_name(cause.parts)} is waiting for approval"
    removed = [trouble for trouble in causes if trouble.ending is Ending.UNCONFIGURED]
    if cause.kind == "link" and cause != LOSSY_PAIRS and len(paths := {trouble.link.path for trouble in causes}) == 1:
        # The links of the other path may still be down, in another incident.
        cause = cause._replace(path=paths.pop())
    if not removed:
        return recovered(cause, next(iter(causes), None))
    if removed[0].key[0] == "quorum":
        return "vagus no longer watches etcd"
    if removal := row_of(removed[0].key[0]).removal:
        return removal.format(join_limited(node_labels([each.subject for each in removed])))
    if of_machine := fault_text.removed(*astuple(as_fault(removed[0].key[1]))):
        return of_machine
    names = list(dict.fromkeys(_link(trouble) for trouble in removed))
    return f"{join_limited(names)} {_be(names)} no longer part of the fleet"


def services_recovered(causes: list[Trouble], troubles: Collection[Trouble]) -> str:
    """Name all the services that have recovered, or return "" unless the cause is one of several."""
    if not causes or causes[0].state not in _SERVICE_RECOVERIES or any(each.ending for each in causes):
        return ""
    same = (each for each in troubles if each.state == causes[0].state and each.ended_at is not None)
    names = {check_name(as_fault(each.key[1]).name.removeprefix(CHECK_PREFIX)) for each in same if not each.ending}
    listed = printable(join_names(sorted(names, key=str.casefold)))
    return _SERVICE_RECOVERIES[causes[0].state].format(listed) if len(names) > 1 else ""


def are_back(nodes: list[str]) -> str:
    return f"{node_list(nodes)} {_be(nodes)} back"


def with_etcd_back(recovery: str, *, was_lost: bool) -> str:
    return f"etcd has {'quorum again' if was_lost else 'recovered'}, and {recovery}"


def with_exceptions(recovery: str) -> str:
    return f"{recovery}, except for links with another fault"


def location(cause: IncidentCause) -> str:
    if cause == LOSSY_PAIRS:
        return "every link that lost packets"
    path = path_name(cause.path) if cause.path else "every path"
    if cause.scope == "pair":
        return f"{path} between {' and '.join(node_labels(cause.parts))}"
    if cause.scope in ("sites", "apart"):
        return f"{path} {between(cause)}"
    if cause.scope == "fleet":
        return path + (" on the nodes whose keys had expired" if cause.is_expired_keys else "")
    place = site_label(cause.target) if cause.scope == "site" else node_label(cause.target)
    return path_of(cause.path, place, cause.scope) if cause.path else f"every path of {place}"


def between(cause: IncidentCause) -> str:
    """Return a phrase such as "between A and B" for an outage between two sites or for a network partition."""
    if cause.scope == "sites":
        return f"between sites {' and '.join(cause.parts)}"
    groups = [node_labels(group) for group in cause.groups]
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
        own = [each for each in lockouts if cause.scope == "pair" or (cause.scope, cause.target) == ("node", each.node)]
        place = " across the fleet" if cause.scope == "fleet" else ""
        return what_happened(own[0]) if own else f"{location(cause)} {link_problem(state)}{place}"
    if first is not None and first.facts.brief and row_of(first.key[0]).is_titled_by_brief:
        is_shared = cause.scope == "fleet" and total > 1
        return first.facts.brief + (f" (likewise {count(total - 1, 'more node')})" if is_shared else "")
    if (cause.kind, cause.scope) == ("machine", "fleet") and cause.target:
        return (cause.row or row_of("")).title.format(target=cause.target, state=state.replace("-", " "))
    if cause.kind == "liveness":
        place = node_label(cause.target) if cause.scope == "node" else site_label(cause.target)
        if first is not None and state == first.state and _answer_pings([first]):
            return f"{place} answers pings, but is not reporting"
        return f"{place} {absence(state, 1)}"
    if cause.kind == "load":
        if cause.scope == "node":
            return f"{'much higher ' if first and first.problems else ''}load spike on {node_label(cause.target)}"
        return f"load spikes at {site_label(cause.target)}" if cause.scope == "site" else "load spikes across the fleet"
    if cause.kind == "machine" and cause.scope == "fleet":
        phrase = store_text.phrase(state, first.facts if first else None)
        return f"{f'controller {first.subject}' if first else 'the controller'} {phrase}"
    if cause.kind == "machine" and first is not None and first.key[0] == "machine":
        return machine_fault(first)
    if cause.kind == "machine":
        return fault_text.title_of(state, cause.target, cause.fault.name)
    if cause.kind == "stuck":
        return _PAIR_PHRASES.get(state, _PAIR_PHRASES["stuck"]).format(" and ".join(node_labels(cause.parts)))
    if cause.kind == "controller":
        return contact_title(state, first.facts if first is not None else Facts())
    return quorum_name(state, first.facts if first is not None else Facts())


def machine_fault(trouble: Trouble) -> str:
    """Return the title of a machine's fault. After a restart, the fault's facts are missing until its node reports."""
    brief = trouble.facts.brief or trouble.worst.facts.brief
    return brief or fault_text.title_of(trouble.state, trouble.subject, as_fault(trouble.key[1]).name)


def own_names(cause: IncidentCause, troubles: Iterable[Trouble]) -> set[str]:
    """Return the names in an incident's texts that the owner has chosen."""
    names = {cause.target}
    for trouble in troubles:
        names.update(node_labels(nodes_of(trouble.key)))
        if trouble.key[0] == "machine":
            name = as_fault(trouble.key[1]).name
            names |= {check_name(name.removeprefix(CHECK_PREFIX)), name.rpartition(":")[2]}
    return names


# --- the explanation -------------------------------------------------------------------------------------------------


def cause_chain(
    cause: IncidentCause,
    troubles: list[Trouble],
    is_cause: Callable[[Trouble], bool],
    size: int = 0,
    *,
    is_summary: bool = False,
) -> str:
    """Explain an incident's cause and its consequences in a few sentences.

    `troubles` are the active troubles, or all troubles if none is active. `size` is as for `title`. A summary is for
    the time after the incident. It leaves the detectors' details and the moves to the timeline, because they change.
    """
    clauses = []
    if roots := [trouble for trouble in troubles if is_cause(trouble)]:
        clauses = _describe_root(cause, roots, size, is_summary=is_summary)
        clauses += [] if is_summary else [_root_detail(cause, roots)]
        if all(each.is_due_to_reboot for each in roots):
            clauses.append("a clean reboot explains this")
    down = {trouble.subject for trouble in troubles if trouble.key[0] == "liveness"}
    rest: dict[tuple[str, str], list[Trouble]] = {}
    for trouble in sorted(troubles, key=lambda trouble: (_ORDER.index(trouble.key[0]), trouble.started_at)):
        kind = trouble.key[0]
        # The load of a silent node is out of date, and it is obvious that its links and pairs fail.
        is_obvious = kind in ("load", "link", "stuck") and not down.isdisjoint(nodes_of(trouble.key))
        is_unseen = cause.kind == "controller" and kind in ("liveness", "link", "stuck")
        if not (is_cause(trouble) or is_obvious or is_unseen or (is_summary and kind == "stuck")):
            problem = trouble.link.path + link_problem(trouble.state) if kind == "link" else trouble.state
            rest.setdefault((kind, problem), []).append(trouble)
    effects = [_consequence(group, is_summary=is_summary) for group in rest.values()]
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
        path = trouble.link.path if (cause.kind, cause.path) == ("link", "") else ""
        first[path] = min(first.get(path, trouble.started_at), trouble.started_at)
    return max(first.values())


def _describe_root(cause: IncidentCause, roots: list[Trouble], size: int, *, is_summary: bool) -> list[str]:
    """Return the clauses that name the root cause."""
    first = min(roots, key=lambda item: item.started_at)
    if cause == LOSSY_PAIRS:
        return [_describe_loss(roots)]
    if cause.kind == "link":
        worst = max(roots, key=lambda item: condition_rank(item.state))
        if cause.is_expired_keys:
            clauses = [_describe_keys(cause, roots), _describe_links(roots, worst.state)]
        elif cause.path:
            clauses = [describe_cause(cause, worst.state, len(roots), each) for each in (worst, None)]
        else:
            clauses = _describe_paths(cause, worst.state, roots, roots, size)
        return list(dict.fromkeys(clauses))
    if cause.kind in ("liveness", "load", "quorum") or first.key[0] == "machine":
        same = [item for item in roots if item.state == first.state or cause.kind != "liveness"]
        return [_consequence(same, is_summary=is_summary)]
    return [describe_cause(cause, first.state, len(roots), first)]


def _root_detail(cause: IncidentCause, roots: list[Trouble]) -> str:
    first = min(roots, key=lambda item: item.started_at)
    if cause == LOSSY_PAIRS or cause.kind == "load":
        return ""
    if cause.kind == "link":
        worst = max(roots, key=lambda item: condition_rank(item.state))
        return "" if worst.state in (Condition.DOWN, Condition.DIRECT_BUT_DEAD) else worst.rated.verdict.reason
    if isinstance(first.facts, QuorumFacts):
        return "" if first.facts.finding_leads else first.facts.unmoved
    if first.key[0] == "machine":
        return fault_text.detail(first.fault) if first.fault else ""
    if first.key[0] in NODE_CONDITIONS:
        return "" if first.rated.verdict.reason == first.brief else first.rated.verdict.reason
    if row_of(first.key[0]).is_titled_by_brief:
        return ""
    return first.facts.brief if cause.kind in ("liveness", "quorum") else first.brief


def _consequence(group: list[Trouble], state: str = "", *, is_summary: bool = False) -> str:
    """Describe problems of the same kind and state in one clause."""
    first, names = group[0], [item.subject for item in group]
    match first.key[0]:
        case "quorum":
            return quorum_name(first.state, first.facts) if is_summary and not first.facts.remedy else _quorum(first)
        case "load":
            return _load(group)
        case "liveness":
            state = "unknown" if _answer_pings(group) else state or first.state
            return f"{node_list(names)} {absence(state, len(names))}"
        case "machine":
            return join_limited(map(machine_fault, group))
        case "stuck" if first.state in ("stuck", "unfit"):
            pairs = pair_name(first.link.pair) if len(names) == 1 else count(len(names), "pair")
            if first.state == "unfit":
                return f"{pairs} failed a drill"
            return f"the traffic of {pairs} has not failed over"
        case "link":
            return _describe_links(group, first.state)
    return describe_cause(own_cause(first.key), first.state, 1, first)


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
    facts, nodes = group[0].facts, join_limited(node_labels([trouble.subject for trouble in group]))
    if len(group) > 1 or not isinstance(facts, LoadFacts):
        cause = load_culprits((each.subject, each.facts) for each in group)
        return f"the load on {nodes} is high" + (f". Likely cause: {cause}" if cause else "")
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


def _link(trouble: Trouble) -> str:
    name = pair_name(trouble.link.pair) if isinstance(trouble.key[1], LinkId) else node_label(trouble.subject)
    return path_of(trouble.link.path, name, "pair") if trouble.key[0] == "link" else name


# --- open questions --------------------------------------------------------------------------------------------------

UNSEEN_END: Final = (
    "when the problem ended, because the controller was off or disconnected. It may have been much shorter"
)


def doubts(cause: IncidentCause, troubles: list[Trouble], is_cause: Callable[[Trouble], bool]) -> tuple[str, ...]:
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
    is_unplaced = cause.scope == "pair" and (first.grade == "down" or first.state in ("degraded", "slow"))
    if cause.kind == "link" and (is_unplaced or cause.scope in ("sites", "apart")):
        questions.append("where between them the fault lies. To find out, capture the tunnel traffic at both ends")
    elif cause.kind == "liveness" and first.state == "node down":
        subject = "the nodes have" if cause.scope != "node" else f"{node_label(first.subject)} has"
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
            f"which process is responsible for the load. To find out, run `top` on {node_label(first.subject)}. "
            "vagus can name "
            "the process next time if you list it under `report.processes` in agent.toml"
        )
    elif isinstance(first.facts, QuorumFacts) and first.facts.unexplained:
        questions.append(
            "why the leader keeps changing, although links, disks and load are fine. To find out, check etcd's log"
        )
    others = {
        own_cause(item.key): item for item in troubles if not is_cause(item) and item.key[0] in ("load", "quorum")
    }
    for item in others.values():
        if cause.kind in ("load", "link") and abs(item.started_at - first.started_at) < _SAME_MOMENT_S:
            questions.append(
                f"which came first, {_PROBLEMS[item.key[0]]} or {_PROBLEMS[cause.kind]}, because they began less than "
                f"{_SAME_MOMENT_S:.0f} s apart. To find out, compare the machines' logs"
            )
    return tuple(questions)

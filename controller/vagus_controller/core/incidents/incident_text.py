"""Text for an incident: its title, its chain of causes, and the questions that its evidence does not answer.

The chain of causes is one line of steps, with an arrow between two steps. Each step describes a group of similar
problems. The first step is the root cause. The consequences follow in this order: nodes, links, etcd's quorum, load,
and pairs that cannot fail over. Consequences of the same kind are sorted by their start time.

In this example, a link became relayed, which caused etcd elections, which caused high load:

    overlay austin ↔ tokyo relayed since 03:12:04 UTC, round trip 38 ms → 210 ms → 4 leader changes in 5 min
    → load 25 on tokyo-1, from etcd and tailscaled
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from vagus_controller.core.detect.quorum.text import OOM_KILLED, WRITES_REFUSED
from vagus_controller.core.detect.verdict import ControllerFacts, Facts, LinkFacts, LoadFacts, QuorumFacts
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.incidents.scopes import (
    CERTIFICATES,
    MIN_SCOPE_SHARE,
    IncidentCause,
    Key,
    Trouble,
    grade,
    own_cause,
    parse_link,
)
from vagus_controller.models.phrases import count, format_ms, join_limited
from vagus_controller.models.records import SEVERITY_ORDER, Severity
from vagus_protocol.messages import Relay

_ARROW: Final = " → "
_ORDER: Final = ("controller", "store", "certificate", "liveness", "machine", "link", "quorum", "load", "stuck")
_RELAYS: Final = {Relay.DERP: "DERP relay", Relay.PEER_RELAY: "peer relay"}
_MAX_NAMED: Final = 3
_RTT_JUMP_FACTOR: Final = 1.5
# If two problems begin within this many seconds, the nodes' reports are too infrequent to show which came first.
_SAME_MOMENT_S: Final = 5.0

# --- the title -------------------------------------------------------------------------------------------------------

_LINK_PHRASES: Final = {
    "down": "is dead",
    "one-way": "works one way only",
    "direct-but-dead": "is dead",
    "degraded": "is degraded",
    "relayed": "is relayed",
    "riding-backup": "runs over the backup network",
    "overloaded": "is slow because one end is overloaded",
    "reordering": "reorders packets",
    "slow": "is slower than usual",
    "one-way-loss": "loses packets one way",
    "black-hole": "drops large packets",
    "blocked": "is blocked by a firewall",
    "diverted": "is bypassed by another route",
    "unproven": "is not proven",
    "up": "has a problem",
    "over-threshold": "is over its threshold",
}
_NODE_PHRASES: Final = {
    "node down": "is down",
    "cut off": "is cut off from the controller",
    "unknown": "is silent",
    "offline": "is offline: its agent was stopped",
    "rebooted": "rebooted unexpectedly",
    "duplicate": "is reported by two agents",
    "cloned": "is a clone of another machine",
}
_QUORUM_PHRASES: Final = {
    "lost": "etcd quorum is lost",
    "at-risk": "etcd quorum is at risk",
    "churning": "etcd keeps changing its leader",
    "unknown": "etcd quorum is unknown",
}


def title(
    cause: IncidentCause, state: str, peak_count: int, active: list[Trouble], causes: list[Trouble], *, whole: bool
) -> str:
    """Return an incident's title, with the most serious effect first.

    - `state` is the state that the title names, such as "node down".
    - `peak_count` is the highest number of the root cause's problems that were active at the same time.
    - `active` holds the ongoing problems.
    - `causes` holds all problems that make up the root cause, including the problems that have ended.
    - If `whole` is true, the title describes the cause as if no part of the cause had recovered.
    """
    active_causes = list(filter(set(active).__contains__, causes))
    if whole:
        text = describe_cause(cause, state, peak_count, next(iter(active_causes or causes), None))
    elif active_causes:
        text = _describe_active(cause, state, peak_count, active_causes, causes)
    else:
        text = recovered(cause, state)
    quorum = next((trouble for trouble in active if trouble.key[0] == "quorum"), None)
    if quorum is not None and cause.kind != "quorum":
        text = _with_quorum(text, cause, quorum)
    elif quorum is not None:
        text += _refused_writes(quorum.facts)
    elif not whole and not active_causes:
        worst = max(active, key=lambda trouble: SEVERITY_ORDER.index(trouble.severity))
        more = f" and {len(active) - 1} more" if len(active) > 1 else ""
        text += f"; remaining: {describe_cause(own_cause(worst.key), worst.state, 1, worst)}{more}"
    stuck = sum(trouble.key[0] == "stuck" and trouble.state == "stuck" for trouble in active)
    # Do not add "cannot fail over" where that is obvious: a node is dead, or every path of the pair is down.
    if stuck and cause.kind not in ("stuck", "liveness") and (cause.scope, cause.path) != ("pair", ""):
        text += f", and {count(stuck, 'pair')} cannot fail over"
    cut_off = [trouble.key[1] for trouble in active if trouble.state == "cut off"]
    if cut_off and cause.kind != "liveness":
        text += f", and {join_limited(cut_off)} {'is' if len(cut_off) == 1 else 'are'} cut off from the controller"
    return text


def _with_quorum(text: str, cause: IncidentCause, quorum: Trouble) -> str:
    """Combine the title `text` with etcd's problem, putting the more serious of the two first."""
    etcd_text = quorum_name(quorum.state, quorum.facts) + _refused_writes(quorum.facts)
    critical = quorum.severity is Severity.CRITICAL
    if isinstance(quorum.facts, QuorumFacts) and quorum.facts.finding_leads:
        return f"{etcd_text}, and {text}" if critical else f"{text}, and {etcd_text}"
    return f"{etcd_text}: {text}" if critical or cause.kind == "machine" else f"{text}, and {etcd_text}"


def _refused_writes(facts: Facts) -> str:
    refused = isinstance(facts, QuorumFacts) and facts.finding_leads and facts.write_alarms
    return f"; {WRITES_REFUSED}" if refused else ""


def quorum_name(state: str, facts: Facts) -> str:
    """Return etcd's most serious problem in a few words."""
    if state == "healthy" or (isinstance(facts, QuorumFacts) and facts.finding_leads):
        return f"etcd needs attention: {facts.brief}" if facts.brief else "etcd needs attention"
    return _QUORUM_PHRASES.get(state, "etcd had a problem")


def _describe_active(
    cause: IncidentCause, state: str, peak_count: int, active_causes: list[Trouble], causes: list[Trouble]
) -> str:
    """Describe an incident's root cause for the title, leaving out the nodes or links that have recovered."""
    total = len(causes)
    same = [trouble for trouble in active_causes if trouble.grade == grade(trouble.key[0], state)] or active_causes
    others = [trouble for trouble in active_causes if trouble.grade != same[0].grade]
    if cause.kind == "link" and not cause.path:
        paths = {parse_link(trouble.key[1])[1] for trouble in same}
        if len(paths) == 1 and len(same) < total:
            cause = cause._replace(path=paths.pop())
            total = sum(parse_link(trouble.key[1])[1] == cause.path for trouble in causes)
    text = describe_cause(cause, state, peak_count, same[0])
    if len(same) < MIN_SCOPE_SHARE * total:
        remaining = [_subject(trouble.key, cause) for trouble in same]
        text += (
            f" (now {f'only {join_limited(remaining)}' if len(remaining) <= _MAX_NAMED else f'{len(same)} of {total}'})"
        )
    if others and cause.scope == "pair":
        text += "".join(
            f", and {_subject(trouble.key, cause)} {_LINK_PHRASES.get(trouble.state, 'has a problem')}"
            for trouble in others
        )
    return text


def recovered(cause: IncidentCause, state: str) -> str:
    """Return the title for an incident that is still open although its cause has ended."""
    place = {"node": cause.target, "site": f"site {cause.target}"}.get(cause.scope, "the fleet")
    match cause.kind:
        case "link":
            return f"{_location(cause)} has recovered" + (f" (was {state.replace('-', ' ')})" if state else "")
        case "liveness":
            return f"{place} is back"
        case "load":
            return f"load spike on {place} has ended"
        case "machine" if cause.scope == "node":
            return f"{place} has recovered (was: {state.replace('-', ' ')})"
        case "machine":
            return "certificates are valid" if cause == CERTIFICATES else "controller saves its history again"
        case "stuck":
            return f"traffic between {' and '.join(cause.target.split('--'))} has a working path again"
        case "controller":
            return "controller has contact again"
        case "quorum":
            return "etcd has recovered"


def _location(cause: IncidentCause) -> str:
    path = cause.path or "every path"
    if cause.scope == "pair":
        return f"{path} between {' and '.join(cause.target.split('--'))}"
    if cause.scope in ("sites", "apart"):
        return f"{path} {between(cause)}"
    return path if cause.scope == "fleet" else f"{path} of {'site ' if cause.scope == 'site' else ''}{cause.target}"


def between(cause: IncidentCause) -> str:
    """Return a phrase such as "between A and B" for an outage between two sites or for a network partition."""
    parts = cause.target.split("--")
    if cause.scope == "sites":
        return f"between sites {' and '.join(parts)}"
    groups = [part.split(",") for part in parts]
    if len(groups) == 2:
        return f"between {join_limited(groups[0])} and {join_limited(groups[1])}"
    return f"among {join_limited([node for group in groups for node in group])}"


def describe_cause(cause: IncidentCause, state: str, total: int, first: Trouble | None) -> str:
    """Describe an incident's cause in a few words.

    `total` is the number of problems that make up the cause. `first` is one of those problems, or None if no problem is
    known.
    """
    if cause.kind == "link":
        return (
            f"{_location(cause)} {_LINK_PHRASES.get(state, 'had a problem')}{' everywhere' * (cause.scope == 'fleet')}"
        )
    if cause == CERTIFICATES:
        return (first.facts.brief if first is not None else "") or f"a certificate is {state}"
    if cause.kind == "liveness":
        if cause.scope == "node":
            return f"{cause.target} {_NODE_PHRASES.get(state, 'is away')}"
        phrase = "is offline" if state == "offline" else _NODE_PHRASES.get(state, "is down")
        return f"site {cause.target} {phrase}" + (f": {count(total, 'node')}" if total else "")
    if cause.kind == "load":
        if cause.scope == "node":
            return f"load spike on {cause.target}"
        location = f"at site {cause.target}" if cause.scope == "site" else "across the fleet"
        return f"load spikes {location}" + (f", on {count(total, 'node')}" if total else "")
    if cause.kind == "machine" and cause.scope == "fleet":
        return f"controller {first.key[1] if first is not None else ''} cannot save its history"
    if cause.kind == "machine":
        return f"{state.replace('-', ' ') or 'hardware problem'} on {cause.target}"
    if cause.kind == "stuck" and state == "unfit":
        return f"the standby of {' and '.join(cause.target.split('--'))} failed its drill"
    if cause.kind == "stuck":
        return f"traffic between {' and '.join(cause.target.split('--'))} cannot fail over"
    if cause.kind == "controller":
        alone = first is not None and isinstance(first.facts, ControllerFacts) and not first.facts.has_session
        return f"controller lost {'its MQTT broker' if alone else 'contact with the fleet'}"
    return quorum_name(state, first.facts if first is not None else Facts())


def _subject(key: Key, within: IncidentCause) -> str:
    if key[0] not in ("link", "stuck"):
        return key[1]
    pair, path = parse_link(key[1])
    return path if within.scope == "pair" else " ↔ ".join(pair) if within.path else _link(key[1])


# --- the chain of causes ---------------------------------------------------------------------------------------------


def cause_chain(
    cause: IncidentCause, troubles: list[Trouble], is_cause: Callable[[Trouble], bool], clock: Callable[[float], str]
) -> str:
    """Return an incident's chain of causes and consequences as one line.

    `troubles` are the active troubles, or all troubles if none is active. `clock` formats a monotonic time as a time of
    day.
    """
    roots = [trouble for trouble in troubles if is_cause(trouble)]
    steps = [_describe_root(cause, roots, clock)] if roots else []
    # Leave out two kinds of problem for a dead node. Its high load is out of date, because the load was measured before
    # the node died. And it is obvious that the node's pairs cannot fail over.
    down = {trouble.key[1] for trouble in troubles if trouble.key[0] == "liveness"}
    rest: dict[tuple[str, str], list[Trouble]] = {}
    for trouble in sorted(troubles, key=lambda trouble: (_ORDER.index(trouble.key[0]), trouble.started_at)):
        kind, subject = trouble.key
        dead = (kind == "load" and subject in down) or (kind == "stuck" and not down.isdisjoint(parse_link(subject)[0]))
        if not (is_cause(trouble) or dead):
            rest.setdefault((trouble.key[0], trouble.state), []).append(trouble)
    for (kind, state), group in rest.items():
        steps.append(_consequence(kind, state, group))
    return _ARROW.join(steps)


def after_tailscale_oom(nodes: list[str], chain: str) -> str:
    """Prefix the chain of causes with the out-of-memory kill of tailscaled on `nodes`."""
    return f"tailscaled on {join_limited(nodes)} was {OOM_KILLED}{_ARROW}{chain}"


def _cause_start(cause: IncidentCause, roots: list[Trouble]) -> float:
    """Return the time at which the root cause began. `roots` holds the problems that make up the root cause.

    The result is normally the start of the earliest problem. For an outage of all paths, the result is the time at
    which the last path failed.
    """
    first: dict[str, float] = {}
    for trouble in roots:
        path = parse_link(trouble.key[1])[1] if (cause.kind, cause.path) == ("link", "") else ""
        first[path] = min(first.get(path, trouble.started_at), trouble.started_at)
    return max(first.values())


def _describe_root(cause: IncidentCause, roots: list[Trouble], clock: Callable[[float], str]) -> str:
    first = min(roots, key=lambda item: item.started_at)
    text = first.brief
    since = f"since {clock(_cause_start(cause, roots))} UTC"
    if cause.kind == "link":
        states = sorted({item.state for item in roots})
        path = cause.path or "every path"
        if cause.scope == "pair":
            location = f"{path} {' ↔ '.join(cause.target.split('--'))}"
        else:
            owners = {"node": f"of {cause.target}", "site": f"of site {cause.target}", "fleet": "of the fleet"}
            location = f"{path} {owners.get(cause.scope) or between(cause)}"
        links = f" ({len(roots)} links)" if len(roots) > 1 else ""
        # The text is based on the measurements of the first few links only. They are assumed to be typical of the rest.
        link_facts = [item.facts for item in roots[:_MAX_NAMED] if isinstance(item.facts, LinkFacts)]
        step = next(
            (
                f"round trip {format_ms(jump[0])} → {format_ms(jump[1])}"
                for item in link_facts
                if (jump := _rtt_jump(item))
            ),
            "",
        )
        condition = " or ".join(state.replace("-", " ") for state in states)
        via = next((f" through a {_RELAYS[item.relay]}" for item in link_facts[:1] if item.relay in _RELAYS), "")
        named = next((item.brief for item in roots if item.state in ("blocked", "diverted")), "")
        detail = named or step or ("" if via else _truncate(text))
        return f"{location} {condition}{via}{links} {since}" + (f", {detail}" if detail else "")
    if cause.kind == "liveness":
        names = [item.key[1] for item in roots]
        subject = f"site {cause.target}" if cause.scope == "site" else cause.target
        several = f" ({join_limited(names)})" if len(names) > 1 else ""
        return f"{subject} {first.state.removeprefix('node ')} {since}{several}" + f": {text}" * bool(
            first.facts.remedy
        )
    if cause.kind == "load":
        return f"{_load(roots)} {since}"
    if cause.kind == "machine":
        return f"{cause.target or f'controller {first.key[1]}'} {since}: {text}"
    if cause.kind == "quorum":
        return f"{_quorum(first)} {since}"
    if cause.kind == "stuck" and first.state == "unfit":
        return f"the standby of {' and '.join(cause.target.split('--'))} failed its drill {since}: {_truncate(text)}"
    if cause.kind == "stuck":
        return f"traffic between {' and '.join(cause.target.split('--'))} cannot fail over {since}: {_truncate(text)}"
    return f"controller {first.key[1]} has no contact with the fleet {since}: {_truncate(text)}"


def _consequence(kind: str, state: str, group: list[Trouble]) -> str:
    names = [item.key[1] for item in group]
    if kind == "quorum":
        return _quorum(group[0])
    if kind == "load":
        return _load(group)
    if kind == "liveness":
        return f"{join_limited(names)} {state.removeprefix('node ')}"
    if kind == "machine":
        return f"{state.replace('-', ' ')} on {join_limited(names)}"
    if kind == "stuck":
        problem = "failed its drill" if state == "unfit" else "cannot fail over"
        return f"{join_limited([_pair(item) for item in names])} {problem}"
    if kind == "link" and len(names) > _MAX_NAMED:
        return f"{len(names)} links {state.replace('-', ' ')}"
    if kind == "link":
        return f"{join_limited([_link(item) for item in names])} {state.replace('-', ' ')}"
    return "controller without contact"


def _quorum(trouble: Trouble) -> str:
    facts = trouble.facts if isinstance(trouble.facts, QuorumFacts) else QuorumFacts()
    if trouble.state == "healthy" or facts.finding_leads:
        return f"etcd: {_truncate(trouble.brief)}"
    if facts.leader_changes:
        return f"{facts.leader_changes} leader changes in 5 min"
    missing = [f"{member} not running" for member in facts.stopped if member not in facts.oom_killed]
    missing += [f"{member} frozen or starved" for member in facts.stuck]
    members = f" ({join_limited(missing)})" if missing else ""
    pinned = f"; {facts.unmoved}" if facts.unmoved else ""
    text = _truncate(trouble.brief)
    return f"etcd quorum {trouble.state.replace('-', ' ')}" + (f": {text}{members}{pinned}" if text else "")


def _load(group: list[Trouble]) -> str:
    if len(group) > 1:
        return f"load on {join_limited([trouble.key[1] for trouble in group])}"
    facts, node = group[0].facts, group[0].key[1]
    if not isinstance(facts, LoadFacts):
        return f"load spike on {node}"
    return f"load {facts.load:.0f} on {node}, from {' and '.join(facts.takers[:_MAX_NAMED]) or _truncate(facts.brief)}"


def _rtt_jump(facts: LinkFacts) -> tuple[float, float] | None:
    """Return a link's round-trip time before and after a jump, or None if the increase is small or absent."""
    step = facts.step
    return step if step is not None and step[1] >= _RTT_JUMP_FACTOR * step[0] else None


def _truncate(text: str, limit: int = 140) -> str:
    return text if len(text) <= limit else text[: limit - 1].rstrip() + "…"


def _pair(subject: str) -> str:
    return " ↔ ".join(subject.split("--"))


def _link(subject: str) -> str:
    pair, _, path = subject.partition("/")
    return f"{path} {_pair(pair)}"


def time_of_day(wall: float) -> str:
    """Format a Unix timestamp as HH:MM:SS in UTC."""
    return f"{int(wall) // 3600 % 24:02}:{int(wall) // 60 % 60:02}:{int(wall) % 60:02}"


# --- open questions --------------------------------------------------------------------------------------------------


def doubts(
    fleet: Fleet, cause: IncidentCause, troubles: list[Trouble], is_cause: Callable[[Trouble], bool]
) -> tuple[str, ...]:
    """Return the questions that an incident's evidence leaves open, each with advice on how to find the answer.

    `troubles` are the incident's active troubles.
    """
    roots = [trouble for trouble in troubles if is_cause(trouble)]
    if not roots:
        return ()
    questions = []
    first = min(roots, key=lambda item: item.started_at)
    if (
        cause.kind == "link"
        and cause.scope == "pair"
        and (first.grade == "down" or first.state in ("degraded", "slow"))
    ):
        questions.append(_link_question(fleet, cause))
    elif cause.kind == "link" and cause.scope in ("sites", "apart"):
        questions.append(
            "what is failing between them: no node lost all of its links. Capture the tunnel traffic there"
        )
    elif cause.kind == "liveness" and first.state == "node down":
        subject = "they have" if cause.scope == "site" else "it has"
        questions.append(
            f"whether {subject} no power, no network, or a frozen system: no path responds. Check the console, or the "
            "boot ID after recovery"
        )
    elif cause.kind == "controller":
        questions.append("whether the nodes or this controller lost the network. Compare with another controller")
    elif isinstance(first.facts, LoadFacts) and first.facts.kinds == ("cpu",):
        questions.append(f"which process is responsible. Add the likely ones to `report.processes` on {first.key[1]}")
    elif isinstance(first.facts, QuorumFacts) and first.facts.unexplained:
        questions.append("why the leader keeps changing: the members' links, disks and load are fine. Check etcd's log")
    elif isinstance(first.facts, QuorumFacts):
        questions += _member_questions(first.facts)
    others = {
        own_cause(item.key): item for item in troubles if not is_cause(item) and item.key[0] in ("load", "quorum")
    }
    for item in others.values():
        if cause.kind in ("load", "link") and abs(item.started_at - first.started_at) < _SAME_MOMENT_S:
            questions.append(
                f"whether {item.key[0]} or {cause.kind} came first: both began within {_SAME_MOMENT_S:.0f} s. Compare "
                "the machines' logs"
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
            f"what is failing between them: both reach other nodes over {path}. Capture the tunnel traffic at both ends"
        )
    if not with_peers:
        return f"which end is failing: neither has another peer on {path}. Capture packets at both ends"
    return ""


def _member_questions(facts: QuorumFacts) -> list[str]:
    """Return the open questions about etcd members that are missing although their nodes look healthy."""
    questions = [
        f"why etcd on {member} stopped. Check its log there"
        for member in facts.stopped
        if member not in facts.oom_killed
    ]
    questions += [
        f"whether etcd on {member} is frozen, waiting for its disk or short of CPU. Check that node"
        for member in facts.stuck
    ]
    if facts.unheard:
        members = ", ".join(facts.unheard)
        questions.append(
            f"the state of etcd on {members}, because no agent reports it. Run `etcdctl endpoint status` there"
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

"""Text for an incident: its title, its chain of causes, and the questions that its evidence leaves open.

The chain starts with the root cause. The consequences follow in order of dependency (nodes, links, etcd's quorum, load,
moves), and then in order of time. Each step is one group of troubles:

    overlay austin ↔ tokyo relayed since 03:12:04 UTC, round trip 38 ms → 210 ms → 4 leader changes in 5 min
    → load 25 on tokyo-1, from etcd and tailscaled
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from vagus_controller.core.detect.quorum.text import OOM_KILLED, WRITES_REFUSED
from vagus_controller.core.detect.verdict import RANK, ControllerFacts, Facts, LinkFacts, LoadFacts, QuorumFacts
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.incidents.scopes import CERTIFICATES, SHARE, Cause, Key, Trouble, grade, link_of, own_cause
from vagus_controller.models.phrases import count, ms, some_of
from vagus_controller.models.records import Severity
from vagus_protocol.messages import Relay

_ARROW: Final = " → "
_ORDER: Final = ("controller", "store", "certificate", "liveness", "machine", "link", "quorum", "load", "stuck")
_RELAYS: Final = {Relay.DERP: "DERP relay", Relay.PEER_RELAY: "peer relay"}
_NAMED: Final = 3
_JUMP: Final = 1.5
# If two troubles begin within this many seconds, the reports are too coarse to show which came first.
_SAME_MOMENT_S: Final = 5.0

# --- the title -------------------------------------------------------------------------------------------------------

_LINK_WORDS: Final = {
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
_NODE_WORDS: Final = {
    "node down": "is down",
    "cut off": "is cut off from the controller",
    "unknown": "is silent",
    "offline": "is offline: its agent was stopped",
    "rebooted": "rebooted unexpectedly",
    "duplicate": "is reported by two agents",
    "cloned": "is a clone of another machine",
}
_QUORUM_WORDS: Final = {
    "lost": "etcd quorum is lost",
    "at-risk": "etcd quorum is at risk",
    "churning": "etcd keeps changing its leader",
    "unknown": "etcd quorum is unknown",
}


def title(cause: Cause, called: str, most: int, bad: list[Trouble], causes: list[Trouble], *, whole: bool) -> str:
    """Return an incident's title, with the most serious loss first.

    `called` is the state that the incident is named after, and `most` the number of troubles in that state. `bad` are
    the active troubles, and `causes` all troubles that make up the root cause. With `whole`, the title describes the
    cause as if no part of it had recovered.
    """
    lasting = list(filter(set(bad).__contains__, causes))
    if whole:
        text = name(cause, called, most, next(iter(lasting or causes), None))
    elif lasting:
        text = _present(cause, called, most, lasting, causes)
    else:
        text = recovered(cause, called)
    quorum = next((trouble for trouble in bad if trouble.key[0] == "quorum"), None)
    if quorum is not None and cause.kind != "quorum":
        text = _with_quorum(text, cause, quorum)
    elif quorum is not None:
        text += _refused_writes(quorum.facts)
    elif not whole and not lasting:
        worst = max(bad, key=lambda trouble: RANK.index(trouble.severity))
        more = f" and {len(bad) - 1} more" if len(bad) > 1 else ""
        text += f"; remaining: {name(own_cause(worst.key), worst.state, 1, worst)}{more}"
    stuck = sum(trouble.key[0] == "stuck" and trouble.state == "stuck" for trouble in bad)
    # Do not mention stuck pairs where that is obvious: a node is dead, or every path of the pair is down.
    if stuck and cause.kind not in ("stuck", "liveness") and (cause.scope, cause.path) != ("pair", ""):
        text += f", and {count(stuck, 'pair')} cannot fail over"
    cut_off = [trouble.key[1] for trouble in bad if trouble.state == "cut off"]
    if cut_off and cause.kind != "liveness":
        text += f", and {some_of(cut_off)} {'is' if len(cut_off) == 1 else 'are'} cut off from the controller"
    return text


def _with_quorum(text: str, cause: Cause, quorum: Trouble) -> str:
    """Combine the title `text` with etcd's problem, putting the more serious of the two first."""
    words = quorum_name(quorum.state, quorum.facts) + _refused_writes(quorum.facts)
    critical = quorum.severity is Severity.CRITICAL
    if isinstance(quorum.facts, QuorumFacts) and quorum.facts.finding_leads:
        return f"{words}, and {text}" if critical else f"{text}, and {words}"
    return f"{words}: {text}" if critical or cause.kind == "machine" else f"{text}, and {words}"


def _refused_writes(facts: Facts) -> str:
    refused = isinstance(facts, QuorumFacts) and facts.finding_leads and facts.write_alarms
    return f"; {WRITES_REFUSED}" if refused else ""


def quorum_name(state: str, facts: Facts) -> str:
    """Return etcd's most serious problem in a few words."""
    if state == "healthy" or (isinstance(facts, QuorumFacts) and facts.finding_leads):
        return f"etcd needs attention: {facts.brief}" if facts.brief else "etcd needs attention"
    return _QUORUM_WORDS.get(state, "etcd had a problem")


def _present(cause: Cause, called: str, most: int, lasting: list[Trouble], causes: list[Trouble]) -> str:
    """Describe the part of an incident's cause that is still active."""
    total = len(causes)
    same = [each for each in lasting if each.grade == grade(each.key[0], called)] or lasting
    others = [each for each in lasting if each.grade != same[0].grade]
    if cause.kind == "link" and not cause.path:
        paths = {link_of(each.key[1])[1] for each in same}
        if len(paths) == 1 and len(same) < total:
            cause = cause._replace(path=paths.pop())
            total = sum(link_of(each.key[1])[1] == cause.path for each in causes)
    text = name(cause, called, most, same[0])
    if len(same) < SHARE * total:
        left = [_subject(each.key, cause) for each in same]
        text += f" (now {f'only {some_of(left)}' if len(left) <= _NAMED else f'{len(same)} of {total}'})"
    if others and cause.scope == "pair":
        text += "".join(
            f", and {_subject(each.key, cause)} {_LINK_WORDS.get(each.state, 'has a problem')}" for each in others
        )
    return text


def recovered(cause: Cause, called: str) -> str:
    """Return the title for an incident whose cause has cleared but which is not closed yet."""
    place = {"node": cause.target, "site": f"site {cause.target}"}.get(cause.scope, "the fleet")
    match cause.kind:
        case "link":
            return f"{_where(cause)} has recovered" + (f" (was {called.replace('-', ' ')})" if called else "")
        case "liveness":
            return f"{place} is back"
        case "load":
            return f"load spike on {place} has ended"
        case "machine" if cause.scope == "node":
            return f"{place} has recovered (was: {called.replace('-', ' ')})"
        case "machine":
            return "certificates are valid" if cause == CERTIFICATES else "controller saves its history again"
        case "stuck":
            return f"traffic between {' and '.join(cause.target.split('--'))} has a working path again"
        case "controller":
            return "controller has contact again"
        case "quorum":
            return "etcd has recovered"


def _where(cause: Cause) -> str:
    path = cause.path or "every path"
    if cause.scope == "pair":
        return f"{path} between {' and '.join(cause.target.split('--'))}"
    if cause.scope in ("sites", "apart"):
        return f"{path} {between(cause)}"
    return path if cause.scope == "fleet" else f"{path} of {'site ' if cause.scope == 'site' else ''}{cause.target}"


def between(cause: Cause) -> str:
    """Return a phrase such as "between A and B" for a cause whose scope is "sites" or "apart"."""
    parts = cause.target.split("--")
    if cause.scope == "sites":
        return f"between sites {' and '.join(parts)}"
    groups = [part.split(",") for part in parts]
    if len(groups) == 2:
        return f"between {some_of(groups[0])} and {some_of(groups[1])}"
    return f"among {some_of([node for group in groups for node in group])}"


def name(cause: Cause, state: str, many: int, first: Trouble | None) -> str:
    """Describe an incident's cause in a few words.

    `many` is the number of its troubles, and `first` is one of them, or None if none is known.
    """
    if cause.kind == "link":
        return f"{_where(cause)} {_LINK_WORDS.get(state, 'had a problem')}{' everywhere' * (cause.scope == 'fleet')}"
    if cause == CERTIFICATES:
        return (first.facts.brief if first is not None else "") or f"a certificate is {state}"
    if cause.kind == "liveness":
        if cause.scope == "node":
            return f"{cause.target} {_NODE_WORDS.get(state, 'is away')}"
        how = "is offline" if state == "offline" else _NODE_WORDS.get(state, "is down")
        return f"site {cause.target} {how}" + (f": {count(many, 'node')}" if many else "")
    if cause.kind == "load":
        if cause.scope == "node":
            return f"load spike on {cause.target}"
        where = f"at site {cause.target}" if cause.scope == "site" else "across the fleet"
        return f"load spikes {where}" + (f", on {count(many, 'node')}" if many else "")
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


def _subject(key: Key, within: Cause) -> str:
    if key[0] not in ("link", "stuck"):
        return key[1]
    pair, path = link_of(key[1])
    return path if within.scope == "pair" else " ↔ ".join(pair) if within.path else _link(key[1])


# --- the chain of causes ---------------------------------------------------------------------------------------------


def why(
    cause: Cause, troubles: list[Trouble], is_cause: Callable[[Trouble], bool], clock: Callable[[float], str]
) -> str:
    """Return an incident's chain of causes and consequences as one line.

    `troubles` are the active troubles, or all troubles if none is active. `clock` formats a monotonic time as a time of
    day.
    """
    roots = [trouble for trouble in troubles if is_cause(trouble)]
    steps = [_root(cause, roots, clock)] if roots else []
    # Omit a dead node's load and stuck pairs: the load came before it died, and the stuck pairs are obvious.
    down = {trouble.key[1] for trouble in troubles if trouble.key[0] == "liveness"}
    rest: dict[tuple[str, str], list[Trouble]] = {}
    for trouble in sorted(troubles, key=lambda each: (_ORDER.index(each.key[0]), each.began)):
        kind, subject = trouble.key
        dead = (kind == "load" and subject in down) or (kind == "stuck" and not down.isdisjoint(link_of(subject)[0]))
        if not (is_cause(trouble) or dead):
            rest.setdefault((trouble.key[0], trouble.state), []).append(trouble)
    for (kind, state), group in rest.items():
        steps.append(_consequence(kind, state, group))
    return _ARROW.join(steps)


def after_tailscale_oom(nodes: list[str], chain: str) -> str:
    """Prefix the chain of causes with the out-of-memory kill of tailscaled on `nodes`."""
    return f"tailscaled on {some_of(nodes)} was {OOM_KILLED}{_ARROW}{chain}"


def _since(cause: Cause, roots: list[Trouble]) -> float:
    """Return when the cause began: at its first trouble or, if it covers all paths, when the last path failed."""
    first: dict[str, float] = {}
    for each in roots:
        path = link_of(each.key[1])[1] if (cause.kind, cause.path) == ("link", "") else ""
        first[path] = min(first.get(path, each.began), each.began)
    return max(first.values())


def _root(cause: Cause, roots: list[Trouble], clock: Callable[[float], str]) -> str:
    first = min(roots, key=lambda each: each.began)
    text = first.brief
    since = f"since {clock(_since(cause, roots))} UTC"
    if cause.kind == "link":
        states = sorted({each.state for each in roots})
        path = cause.path or "every path"
        if cause.scope == "pair":
            where = f"{path} {' ↔ '.join(cause.target.split('--'))}"
        else:
            of = {"node": f"of {cause.target}", "site": f"of site {cause.target}", "fleet": "of the fleet"}
            where = f"{path} {of.get(cause.scope) or between(cause)}"
        links = f" ({len(roots)} links)" if len(roots) > 1 else ""
        # When many links are affected, the first few represent all of them.
        links_of = [each.facts for each in roots[:_NAMED] if isinstance(each.facts, LinkFacts)]
        step = next((f"round trip {ms(jump[0])} → {ms(jump[1])}" for each in links_of if (jump := _jump(each))), "")
        how = " or ".join(state.replace("-", " ") for state in states)
        by = next((f" through a {_RELAYS[each.relay]}" for each in links_of[:1] if each.relay in _RELAYS), "")
        named = next((each.brief for each in roots if each.state in ("blocked", "diverted")), "")
        detail = named or step or ("" if by else _short(text))
        return f"{where} {how}{by}{links} {since}" + (f", {detail}" if detail else "")
    if cause.kind == "liveness":
        names = [each.key[1] for each in roots]
        who = f"site {cause.target}" if cause.scope == "site" else cause.target
        several = f" ({some_of(names)})" if len(names) > 1 else ""
        return f"{who} {first.state.removeprefix('node ')} {since}{several}" + f": {text}" * bool(first.facts.remedy)
    if cause.kind == "load":
        return f"{_load(roots)} {since}"
    if cause.kind == "machine":
        return f"{cause.target or f'controller {first.key[1]}'} {since}: {text}"
    if cause.kind == "quorum":
        return f"{_quorum(first)} {since}"
    if cause.kind == "stuck" and first.state == "unfit":
        return f"the standby of {' and '.join(cause.target.split('--'))} failed its drill {since}: {_short(text)}"
    if cause.kind == "stuck":
        return f"traffic between {' and '.join(cause.target.split('--'))} cannot fail over {since}: {_short(text)}"
    return f"controller {first.key[1]} has no contact with the fleet {since}: {_short(text)}"


def _consequence(kind: str, state: str, group: list[Trouble]) -> str:
    names = [each.key[1] for each in group]
    if kind == "quorum":
        return _quorum(group[0])
    if kind == "load":
        return _load(group)
    if kind == "liveness":
        return f"{some_of(names)} {state.removeprefix('node ')}"
    if kind == "machine":
        return f"{state.replace('-', ' ')} on {some_of(names)}"
    if kind == "stuck":
        what = "failed its drill" if state == "unfit" else "cannot fail over"
        return f"{some_of([_pair(each) for each in names])} {what}"
    if kind == "link" and len(names) > _NAMED:
        return f"{len(names)} links {state.replace('-', ' ')}"
    if kind == "link":
        return f"{some_of([_link(each) for each in names])} {state.replace('-', ' ')}"
    return "controller without contact"


def _quorum(trouble: Trouble) -> str:
    facts = trouble.facts if isinstance(trouble.facts, QuorumFacts) else QuorumFacts()
    if trouble.state == "healthy" or facts.finding_leads:
        return f"etcd: {_short(trouble.brief)}"
    if facts.leader_changes:
        return f"{facts.leader_changes} leader changes in 5 min"
    missing = [f"{each} not running" for each in facts.stopped if each not in facts.oom_killed]
    missing += [f"{each} frozen or starved" for each in facts.stuck]
    who = f" ({some_of(missing)})" if missing else ""
    why_not = f"; {facts.unmoved}" if facts.unmoved else ""
    text = _short(trouble.brief)
    return f"etcd quorum {trouble.state.replace('-', ' ')}" + (f": {text}{who}{why_not}" if text else "")


def _load(group: list[Trouble]) -> str:
    if len(group) > 1:
        return f"load on {some_of([each.key[1] for each in group])}"
    facts, node = group[0].facts, group[0].key[1]
    if not isinstance(facts, LoadFacts):
        return f"load spike on {node}"
    return f"load {facts.load:.0f} on {node}, from {' and '.join(facts.takers[:_NAMED]) or _short(facts.brief)}"


def _jump(facts: LinkFacts) -> tuple[float, float] | None:
    """Return a link's round-trip time before and after a jump, or None if the increase is small or absent."""
    step = facts.step
    return step if step is not None and step[1] >= _JUMP * step[0] else None


def _short(text: str, most: int = 140) -> str:
    return text if len(text) <= most else text[: most - 1].rstrip() + "…"


def _pair(subject: str) -> str:
    return " ↔ ".join(subject.split("--"))


def _link(subject: str) -> str:
    pair, _, path = subject.partition("/")
    return f"{path} {_pair(pair)}"


def time_of_day(wall: float) -> str:
    """Format a Unix timestamp as HH:MM:SS in UTC."""
    return f"{int(wall) // 3600 % 24:02}:{int(wall) // 60 % 60:02}:{int(wall) % 60:02}"


# --- open questions --------------------------------------------------------------------------------------------------


def doubts(fleet: Fleet, cause: Cause, troubles: list[Trouble], is_cause: Callable[[Trouble], bool]) -> tuple[str, ...]:
    """Return the questions that an incident's evidence leaves open, each with a way to answer it.

    `troubles` are the incident's active troubles.
    """
    roots = [trouble for trouble in troubles if is_cause(trouble)]
    if not roots:
        return ()
    found = []
    first = min(roots, key=lambda each: each.began)
    if (
        cause.kind == "link"
        and cause.scope == "pair"
        and (first.grade == "down" or first.state in ("degraded", "slow"))
    ):
        found.append(_which_end(fleet, cause))
    elif cause.kind == "link" and cause.scope in ("sites", "apart"):
        found.append("what is failing between them: no node lost all of its links. Capture the tunnel traffic there")
    elif cause.kind == "liveness" and first.state == "node down":
        what = "they have" if cause.scope == "site" else "it has"
        found.append(
            f"whether {what} no power, no network, or a frozen system: no path responds. Check the console, or the "
            "boot ID after recovery"
        )
    elif cause.kind == "controller":
        found.append("whether the nodes or this controller lost the network. Compare with another controller")
    elif isinstance(first.facts, LoadFacts) and first.facts.kinds == ("cpu",):
        found.append(f"which process is responsible. Add the likely ones to `report.processes` on {first.key[1]}")
    elif isinstance(first.facts, QuorumFacts) and first.facts.unexplained:
        found.append("why the leader keeps changing: the members' links, disks and load are fine. Check etcd's log")
    elif isinstance(first.facts, QuorumFacts):
        found += _why_missing(first.facts)
    others = {
        own_cause(each.key): each for each in troubles if not is_cause(each) and each.key[0] in ("load", "quorum")
    }
    for each in others.values():
        if cause.kind in ("load", "link") and abs(each.began - first.began) < _SAME_MOMENT_S:
            found.append(
                f"whether {each.key[0]} or {cause.kind} came first: both began within {_SAME_MOMENT_S:.0f} s. Compare "
                "the machines' logs"
            )
    return tuple(each for each in found if each)


def _which_end(fleet: Fleet, cause: Cause) -> str:
    """Return the open question of where a link fails, judging by whether each end reaches other nodes on that path.

    Return "" if there is no such question to ask.
    """
    pair, path = link_of(f"{cause.target}/{cause.path}")
    well = {node: _works(fleet, node, path, pair) for node in pair}
    known = [node for node in pair if well[node] is not None]
    if len(known) == 2 and all(well[node] for node in pair):
        return (
            f"what is failing between them: both reach other nodes over {path}. Capture the tunnel traffic at both ends"
        )
    if not known:
        return f"which end is failing: neither has another peer on {path}. Capture packets at both ends"
    return ""


def _why_missing(facts: QuorumFacts) -> list[str]:
    """Return the open questions about etcd members that are missing although their nodes look healthy."""
    found = [
        f"why etcd on {each} stopped. Check its log there" for each in facts.stopped if each not in facts.oom_killed
    ]
    found += [
        f"whether etcd on {each} is frozen, waiting for its disk or short of CPU. Check that node"
        for each in facts.stuck
    ]
    if facts.unheard:
        who = ", ".join(facts.unheard)
        found.append(f"the state of etcd on {who}, because no agent reports it. Run `etcdctl endpoint status` there")
    return found


def _works(fleet: Fleet, node: str, path: str, but: tuple[str, str]) -> bool | None:
    """Return whether `node` reaches any peer outside the pair `but` over `path`, or None if it has no such peer."""
    state = fleet.nodes.get(node)
    if state is None:
        return None
    third = [peer for pair in fleet.pairs_of(node) for peer in pair if peer not in but]
    seen = [found for peer in third if (found := state.link(peer, path)) is not None]
    return any(each.link.state.value in ("up", "degraded") for each in seen) if seen else None

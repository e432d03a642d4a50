"""Text for the fleet's headline and advice: each fault's cause, vagus's response, etcd's state and the remedy."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.liveness.facts import State
from vagus_controller.core.detect.quorum.text import OOM_KILLED, WRITES_REFUSED
from vagus_controller.core.detect.verdict import QuorumFacts, Verdict
from vagus_controller.models.phrases import count
from vagus_controller.models.records import FaultScope, IncidentBrief


class Words(NamedTuple):
    """The text that describes one fault.

    `cause` starts a sentence and `outcome` continues it. `label` is the state of an affected node in a word or two.
    """

    cause: str
    advice: str
    outcome: str = ""
    label: str = ""


class Traffic(NamedTuple):
    """Counts of what happened to the pairs that a link fault affects.

    `moved` counts pairs by the path that they use now. `blocker` explains why the first stuck pair cannot move.
    `failback` is what returns the moved pairs to primary: vagus, an operator, or the end of a pause.
    """

    moved: Mapping[str, int]
    moving: int
    stuck: int
    blocker: str
    awaits_approval: bool
    failback: Literal["auto", "operator", "resume"]


class Etcd(NamedTuple):
    """etcd's state during a fault.

    `leader` is "kept" if the leader is unchanged since the fault began, "elected" if a new one was chosen, or "" if it
    is too early to know.
    """

    state: str
    voters: int
    working: tuple[str, ...]
    missing: tuple[str, ...]
    leader: Literal["", "kept", "elected"] = ""


NO_NODES: Final = "No node has reported yet"
_MOST_NAMES: Final = 3
_MOST_PAIRS: Final = 2
_LINK: Final[dict[str, str]] = {
    Condition.DOWN: "is down",
    Condition.DIVERTED: "is bypassed by another route",
    Condition.BLACK_HOLE: "drops large packets",
    Condition.BLOCKED: "blocks new connections",
    Condition.UNPROVEN: "is not proven",
}
# Maps a liveness state to (phrase for one node, phrase for several nodes, label, advice).
_LIVENESS: Final[dict[str, tuple[str, str, str, str]]] = {
    State.DOWN: ("is down", "are down", "Down", "Check power and network of {}."),
    State.OFFLINE: (
        "has a stopped agent",
        "have stopped agents",
        "Agent stopped",
        "Start the agent on {}: systemctl start vagus-agent.",
    ),
    State.CUT_OFF: (
        "cannot reach the controller",
        "cannot reach the controller",
        "No reports",
        "Check the agent and its MQTT connection on {}: vagus-agent doctor.",
    ),
    State.UNKNOWN: ("is not reporting", "are not reporting", "No reports", "Check {} and the agent there."),
    State.REBOOTED: ("rebooted unexpectedly", "rebooted unexpectedly", "Rebooted", ""),
    State.CLONED: ("is a clone of another machine", "share a machine ID", "Cloned", ""),
    State.DUPLICATE: ("is reported by two agents", "are each reported by two agents", "Duplicate", ""),
}


def names(every: Sequence[str], last: str = "and") -> str:
    if len(every) > _MOST_NAMES:
        return f"{', '.join(every[:_MOST_NAMES])} and {len(every) - _MOST_NAMES} more"
    return f" {last} ".join(filter(None, (", ".join(every[:-1]), *every[-1:])))


def _capital(text: str) -> str:
    return text[:1].upper() + text[1:]


def _verb(number: int, one: str, many: str) -> str:
    return one if number == 1 else many


def _place(scope: FaultScope, targets: Sequence[str]) -> str:
    match scope:
        case "fleet":
            return "the whole fleet"
        case "site":
            return f"{_verb(len(targets), 'site', 'sites')} {names(targets)}"
        case "node":
            return names(targets)
    if scope == "pair" and len(targets) > _MOST_PAIRS:
        return count(len(targets), "pair")
    pairs = names([each.replace("--", " ↔ ") for each in targets])
    return f"sites {pairs}" if scope == "sites" else pairs


def all_well(nodes: int, pairs: int, quorum: str) -> str:
    return f"All is well: {count(nodes, 'node')}, {count(pairs, 'pair')}" + f", quorum {quorum}" * (quorum != "none")


def sentence(words: Words, etcd: str) -> str:
    """Join a fault's cause, vagus's response and etcd's state into one sentence."""
    results = ", and ".join(filter(None, (words.outcome, etcd)))
    return f"{words.cause}; {results}" if results else words.cause


def summary(sentences: Sequence[str]) -> str:
    return ". ".join(sentences)


def controller(observer: Verdict, certificates: Verdict) -> Words:
    if observer.state == "settling":
        return Words("This controller has just connected", "", "waiting for the nodes' reports")
    advice = "Check this controller's own uplink and its MQTT broker first. Agents still fail over by themselves."
    if certificates.state == "expired":
        advice = certificate(certificates).advice
    return Words("This controller lost contact with the fleet", advice, observer.reason)


def certificate(verdict: Verdict) -> Words:
    return Words(_capital(verdict.facts.brief), f"{_capital(verdict.reason)}.")


def liveness(scope: FaultScope, targets: Sequence[str], verdicts: Sequence[Verdict], unprotected: int) -> Words:
    """Describe nodes that are down, silent or duplicated.

    `unprotected` is the number of other pairs that lost a path which these nodes relayed.
    """
    first, place = verdicts[0], _place(scope, targets)
    one, many, label, advice = _LIVENESS[first.state]
    cause = f"{_capital(place) if scope == 'site' else place} {_verb(len(targets), one, many)}"
    if scope == "site":
        cause += f" ({count(len(verdicts), 'node')})"
    if first.facts.remedy:
        cause, advice = f"{cause}: {first.facts.brief}", f"{_capital(first.facts.remedy)}."
    else:
        advice = advice.format(place) or f"Check {first.subject}: {first.reason}."
    outcome = f"{count(unprotected, 'pair')} lost a relayed path" if unprotected else ""
    return Words(cause, advice, outcome, label)


def link(
    scope: FaultScope, targets: Sequence[str], path: str, state: str, pairs: int, traffic: Traffic, check: str
) -> Words:
    """Describe a link fault. An empty `path` means all paths; `check` is the advice from `link_check`."""
    place = _place(scope, targets)
    if not path:
        outcome = "traffic is lost" if scope == "pair" else f"{pairs} pairs are cut off"
        return Words(f"No path works for {place}", f"{check}.", outcome, "Cut off")
    if state == Condition.RIDING_BACKUP:
        cause = f"Tailscale uses the backup network for {place}"
        outcome = f"{count(pairs, 'pair')} {_verb(pairs, 'is', 'are')} not protected"
        return Words(cause, f"{check}.", outcome, "Not protected")
    how = _LINK.get(state, "needs attention")
    cause = f"The {path} {how} across the fleet" if scope == "fleet" else f"The {path} of {place} {how}"
    moved = [
        f"{'traffic' if pairs == 1 else count(number, 'pair')} moved to the {to}"
        for to, number in traffic.moved.items()
    ]
    if traffic.stuck:
        stuck = f"{'traffic' if pairs == 1 else count(traffic.stuck, 'pair')} cannot fail over"
        advice = f"Failover is blocked: {traffic.blocker}. {check}." if traffic.blocker else f"{check}."
        if traffic.awaits_approval:
            advice = f"Approve the move on the Failover page. {check}."
        return Words(cause, advice, ", ".join((*moved, stuck)), "Partly cut off" if moved else "Cut off")
    if traffic.moving:
        return Words(cause, f"Wait a few seconds for the failover. {check}.", "failover is under way", "Failing over")
    if moved:
        advice = f"Not urgent. {check}. {_failback(traffic, path)}"
        return Words(cause, advice, ", ".join(moved), f"On {next(iter(traffic.moved))}")
    if state not in _LINK:
        return Words(cause, f"{check}.", label=f"Check {path}")
    outcome = f"traffic still flows, but {'it has' if pairs == 1 else f'{pairs} pairs have'} no standby"
    return Words(cause, f"{check}.", outcome, f"No {path}")


def link_check(scope: FaultScope, targets: Sequence[str], path: str, obstacle: str, *, tailscale: bool) -> str:
    """Return advice on where to look for the cause of a link fault.

    `obstacle` is the problem that an agent found, with its remedy, or "" if it found none.
    """
    place = _place(scope, targets)
    if obstacle:
        return f"Fix {obstacle}"
    if not path and scope in ("node", "site"):
        return f"Check power and network of {place}"
    what = "Tailscale" if tailscale else f"the {path or 'network'}"
    where = {"node": f"on {place}", "site": f"at {place}", "fleet": "on all nodes"}.get(scope, "at both ends")
    return f"Check {what} {where}"


def _failback(traffic: Traffic, path: str) -> str:
    match traffic.failback:
        case "operator":
            return "An operator moved this traffic, so fail it back yourself."
        case "resume":
            return f"Traffic fails back once the {path} is stable and automatic failover is on again."
    return f"Traffic fails back by itself once the {path} is stable."


def on_backup(scope: FaultScope, targets: Sequence[str], primary: str, traffic: Traffic) -> Words:
    path = next(iter(traffic.moved))
    return Words(
        f"Traffic of {_place(scope, targets)} is on the {path}", _failback(traffic, primary), label=f"On {path}"
    )


def approval(scope: FaultScope, targets: Sequence[str]) -> Words:
    advice = "Approve or ignore it on the Failover page."
    return Words(f"A move of {_place(scope, targets)} needs approval", advice, label="Needs approval")


def single_path(scope: FaultScope, targets: Sequence[str]) -> Words:
    advice = "Set up a backup path: without one, traffic cannot fail over."
    return Words(f"There is no backup path for {_place(scope, targets)}", advice, label="No backup")


def load(verdicts: Sequence[Verdict]) -> Words:
    first, who = verdicts[0], names([each.subject for each in verdicts])
    return Words(f"Load spike on {who}", f"Reduce load on {first.subject}: {first.reason}.", label="Load spike")


def machine(verdicts: Sequence[Verdict]) -> Words:
    first, who = verdicts[0], names([each.subject for each in verdicts])
    label = _capital(first.state.replace("-", " "))
    return Words(f"{label} on {who}", f"Fix {first.subject}: {first.reason}.", label=label)


def drift(nodes: Sequence[str], first: str) -> Words:
    advice = f"Check the routes of {nodes[0]}: {first}."
    return Words(f"Routes were changed on {names(nodes)}", advice, label="Route drift")


def paused(pauses: Sequence[tuple[str, str]], windows: Sequence[tuple[str, str]]) -> Words:
    """Describe where automatic failover is off. Pauses and windows are given as (scope, target) tuples."""
    places = [
        f"{'the fleet' if scope == 'fleet' else f'{scope} {target}'} ({why})"
        for why, held in (("paused", pauses), ("maintenance", windows))
        for scope, target in held
    ]
    advice = "Resume automatic failover when the work is done." if pauses else ""
    return Words(f"Automatic failover is off for {names(list(dict.fromkeys(places)))}", advice)


def incident(brief: IncidentBrief) -> Words:
    # These titles start with a node's name or "etcd", so they must not be capitalized.
    named = brief.cause.kind == "quorum" or (brief.cause.kind, brief.cause.scope) == ("liveness", "node")
    advice = f"Open incident {brief.id} for the evidence."
    return Words(
        brief.title if named else _capital(brief.title), advice, brief.did, "Degraded" * (brief.cause.kind == "link")
    )


def etcd_outcome(etcd: Etcd) -> str:
    """Return a clause about etcd's state, to be appended to the sentence about another fault."""
    match etcd.state, etcd.leader:
        case "lost", _:
            return "etcd lost quorum" + f" ({len(etcd.working)} of {etcd.voters} members left)" * bool(etcd.missing)
        case "healthy" | "at-risk", _ if etcd.missing:
            return f"etcd has quorum with {len(etcd.working)} of {etcd.voters} members"
        case "healthy", "kept":
            return "etcd kept its leader"
        case "healthy", "elected":
            return "etcd elected a new leader"
        case "healthy", _:
            return "etcd has quorum"
    return ""


def etcd_advice(etcd: Etcd) -> str:
    if etcd.state == "lost":
        needed = etcd.voters // 2 + 1 - len(etcd.working)
        if needed < 1 or not etcd.missing:
            return "Restore the links between etcd members. Leave the members running."
        who = names(etcd.missing, "or") if needed == 1 else f"{needed} of {names(etcd.missing)}"
        return f"etcd accepts no writes until {who} {_verb(needed, 'is', 'are')} back. Leave working members running."
    if etcd.state == "at-risk" and etcd.missing:
        return f"Do not restart {names(etcd.working, 'or')}: one more failure loses quorum."
    return ""


def quorum(verdict: Verdict, etcd: Etcd) -> Words:
    silent = f"{names(etcd.missing)} {_verb(len(etcd.missing), 'does', 'do')} not answer" if etcd.missing else ""
    facts = verdict.facts if isinstance(verdict.facts, QuorumFacts) else QuorumFacts()
    if facts.finding_leads:
        advice = f"{_capital(facts.remedy)}. {etcd_advice(etcd)}".rstrip()
        outcome = ", and ".join(filter(None, (WRITES_REFUSED if facts.write_alarms else "", silent)))
        return Words(f"etcd needs attention: {facts.brief}", advice, outcome, "etcd down")
    if facts.oom_killed and silent:
        whole = set(facts.oom_killed) == set(etcd.missing)
        silent += f", {OOM_KILLED}" if whole else f" ({names(facts.oom_killed)} {OOM_KILLED})"
    check = f"Check etcd: {verdict.reason}."
    if facts.oom_killed:
        check = (
            f"Free memory on {names(facts.oom_killed)}, and start etcd on {names(facts.stopped or facts.oom_killed)}."
        )
    elif facts.remedy:
        check = f"{_capital(facts.brief)}: {facts.remedy}."
    elif facts.stopped:
        check = f"Start etcd on {names(facts.stopped)}."
    elif etcd.missing and verdict.state in ("lost", "at-risk"):
        check = f"Check {names(etcd.missing)}."
    advice = f"{check} {etcd_advice(etcd)}".rstrip()
    cause = {
        "lost": "etcd lost quorum",
        "at-risk": "etcd quorum is at risk",
        "churning": "etcd keeps changing its leader",
        "unknown": "etcd quorum is unknown",
    }.get(verdict.state, "etcd needs attention")
    detail = {"unknown": "", "healthy": silent or facts.brief}.get(verdict.state, silent)
    return Words(f"{cause}: {detail}" if detail else cause, advice, label="etcd down")

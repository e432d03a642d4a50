"""Builds the text that describes each fault: the cause, vagus's response, etcd's state and advice for the operator."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.quorum.text import OOM_KILLED, WRITES_REFUSED
from vagus_controller.core.detect.verdict import QuorumFacts, Verdict
from vagus_controller.models.phrases import count
from vagus_controller.models.records import FaultScope, IncidentBrief


class FaultText(NamedTuple):
    """The text that describes one fault.

    `cause` (what is wrong) and `outcome` (what happened as a result) are joined into one sentence. `label` describes
    the state of an affected node in one or two words.
    """

    cause: str
    advice: str
    outcome: str = ""
    label: str = ""


class TrafficSummary(NamedTuple):
    """Summarises what happened to the pairs that a link fault affects.

    `moved` maps each path to the number of pairs that have moved to that path. `stuck` is the number of pairs that
    cannot leave the failing path. `blocker` is the reason why the first stuck pair cannot move. `failback` is how the
    moved pairs will return to the primary path: automatically ("auto"), by an operator's command ("operator"), or when
    a pause ends ("resume").
    """

    moved: Mapping[str, int]
    moving: int
    stuck: int
    blocker: str
    awaits_approval: bool
    failback: Literal["auto", "operator", "resume"]


class EtcdSummary(NamedTuple):
    """etcd's state during a fault.

    `leader` is "kept" if etcd has had the same leader since the fault began, and "elected" if etcd has a new leader. It
    is "" if this is not known yet.
    """

    state: str
    voters: int
    working: tuple[str, ...]
    missing: tuple[str, ...]
    leader: Literal["", "kept", "elected"] = ""


NO_NODES: Final = "No node has reported yet"
_MAX_NAMES: Final = 3
_MAX_PAIRS: Final = 2
_LINK: Final[dict[str, str]] = {
    Condition.DOWN: "is down",
    Condition.DIVERTED: "is bypassed by another route",
    Condition.BLACK_HOLE: "drops large packets",
    Condition.BLOCKED: "blocks new connections",
    Condition.UNPROVEN: "is not proven",
}
# Maps a liveness state to (phrase for one node, phrase for several nodes, label, advice).
_LIVENESS: Final[dict[str, tuple[str, str, str, str]]] = {
    LivenessState.DOWN: ("is down", "are down", "Down", "Check power and network of {}."),
    LivenessState.OFFLINE: (
        "has a stopped agent",
        "have stopped agents",
        "Agent stopped",
        "Start the agent on {}: systemctl start vagus-agent.",
    ),
    LivenessState.CUT_OFF: (
        "cannot reach the controller",
        "cannot reach the controller",
        "No reports",
        "Check the agent and its MQTT connection on {}: vagus-agent doctor.",
    ),
    LivenessState.UNKNOWN: ("is not reporting", "are not reporting", "No reports", "Check {} and the agent there."),
    LivenessState.REBOOTED: ("rebooted unexpectedly", "rebooted unexpectedly", "Rebooted", ""),
    LivenessState.CLONED: ("is a clone of another machine", "share a machine ID", "Cloned", ""),
    LivenessState.DUPLICATE: ("is reported by two agents", "are each reported by two agents", "Duplicate", ""),
}


def join_names(items: Sequence[str], conjunction: str = "and") -> str:
    if len(items) > _MAX_NAMES:
        return f"{', '.join(items[:_MAX_NAMES])} and {len(items) - _MAX_NAMES} more"
    return f" {conjunction} ".join(filter(None, (", ".join(items[:-1]), *items[-1:])))


def _capitalize(text: str) -> str:
    return text[:1].upper() + text[1:]


def _inflect(number: int, singular: str, plural: str) -> str:
    return singular if number == 1 else plural


def _place(scope: FaultScope, targets: Sequence[str]) -> str:
    match scope:
        case "fleet":
            return "the whole fleet"
        case "site":
            return f"{_inflect(len(targets), 'site', 'sites')} {join_names(targets)}"
        case "node":
            return join_names(targets)
    if scope == "pair" and len(targets) > _MAX_PAIRS:
        return count(len(targets), "pair")
    pairs = join_names([target.replace("--", " ↔ ") for target in targets])
    return f"sites {pairs}" if scope == "sites" else pairs


def all_healthy(nodes: int, pairs: int, quorum: str) -> str:
    return f"All is well: {count(nodes, 'node')}, {count(pairs, 'pair')}" + f", quorum {quorum}" * (quorum != "none")


def sentence(fault: FaultText, etcd: str) -> str:
    """Join a fault's cause, vagus's response and etcd's state into one sentence."""
    results = ", and ".join(filter(None, (fault.outcome, etcd)))
    return f"{fault.cause}; {results}" if results else fault.cause


def summary(sentences: Sequence[str]) -> str:
    return ". ".join(sentences)


def controller(observer: Verdict, certificates: Verdict) -> FaultText:
    if observer.state == "settling":
        return FaultText("This controller has just connected", "", "waiting for the nodes' reports")
    advice = "Check this controller's own uplink and its MQTT broker first. Agents still fail over by themselves."
    if certificates.state == "expired":
        advice = certificate(certificates).advice
    return FaultText("This controller lost contact with the fleet", advice, observer.reason)


def certificate(verdict: Verdict) -> FaultText:
    return FaultText(_capitalize(verdict.facts.brief), f"{_capitalize(verdict.reason)}.")


def liveness(scope: FaultScope, targets: Sequence[str], verdicts: Sequence[Verdict], unprotected: int) -> FaultText:
    """Describe nodes that are down, have stopped reporting, or share their name with another agent.

    `unprotected` is the number of other pairs that lost a path because these nodes were their relay.
    """
    first, place = verdicts[0], _place(scope, targets)
    singular, plural, label, advice = _LIVENESS[first.state]
    cause = f"{_capitalize(place) if scope == 'site' else place} {_inflect(len(targets), singular, plural)}"
    if scope == "site":
        cause += f" ({count(len(verdicts), 'node')})"
    if first.facts.remedy:
        cause, advice = f"{cause}: {first.facts.brief}", f"{_capitalize(first.facts.remedy)}."
    else:
        advice = advice.format(place) or f"Check {first.subject}: {first.reason}."
    outcome = f"{count(unprotected, 'pair')} lost a relayed path" if unprotected else ""
    return FaultText(cause, advice, outcome, label)


def link(
    scope: FaultScope, targets: Sequence[str], path: str, state: str, pairs: int, traffic: TrafficSummary, check: str
) -> FaultText:
    """Describe a fault of the links on `path`. An empty `path` means that all paths have failed.

    `check` is the advice that `link_check` returned.
    """
    place = _place(scope, targets)
    if not path:
        outcome = "traffic is lost" if scope == "pair" else f"{pairs} pairs are cut off"
        return FaultText(f"No path works for {place}", f"{check}.", outcome, "Cut off")
    if state == Condition.RIDING_BACKUP:
        cause = f"Tailscale uses the backup network for {place}"
        outcome = f"{count(pairs, 'pair')} {_inflect(pairs, 'is', 'are')} not protected"
        return FaultText(cause, f"{check}.", outcome, "Not protected")
    problem = _LINK.get(state, "needs attention")
    cause = f"The {path} {problem} across the fleet" if scope == "fleet" else f"The {path} of {place} {problem}"
    moved = [
        f"{'traffic' if pairs == 1 else count(number, 'pair')} moved to the {new_path}"
        for new_path, number in traffic.moved.items()
    ]
    if traffic.stuck:
        stuck = f"{'traffic' if pairs == 1 else count(traffic.stuck, 'pair')} cannot fail over"
        advice = f"Failover is blocked: {traffic.blocker}. {check}." if traffic.blocker else f"{check}."
        if traffic.awaits_approval:
            advice = f"Approve the move on the Failover page. {check}."
        return FaultText(cause, advice, ", ".join((*moved, stuck)), "Partly cut off" if moved else "Cut off")
    if traffic.moving:
        return FaultText(
            cause, f"Wait a few seconds for the failover. {check}.", "failover is under way", "Failing over"
        )
    if moved:
        advice = f"Not urgent. {check}. {_failback(traffic, path)}"
        return FaultText(cause, advice, ", ".join(moved), f"On {next(iter(traffic.moved))}")
    if state not in _LINK:
        return FaultText(cause, f"{check}.", label=f"Check {path}")
    outcome = f"traffic still flows, but {'it has' if pairs == 1 else f'{pairs} pairs have'} no standby"
    return FaultText(cause, f"{check}.", outcome, f"No {path}")


def link_check(scope: FaultScope, targets: Sequence[str], path: str, obstacle: str, *, tailscale: bool) -> str:
    """Return advice on where to look for the cause of a link fault.

    `obstacle` is an agent's own diagnosis of why the link fails, including the remedy. It is "" if no agent has one.
    """
    place = _place(scope, targets)
    if obstacle:
        return f"Fix {obstacle}"
    if not path and scope in ("node", "site"):
        return f"Check power and network of {place}"
    component = "Tailscale" if tailscale else f"the {path or 'network'}"
    location = {"node": f"on {place}", "site": f"at {place}", "fleet": "on all nodes"}.get(scope, "at both ends")
    return f"Check {component} {location}"


def _failback(traffic: TrafficSummary, path: str) -> str:
    match traffic.failback:
        case "operator":
            return "An operator moved this traffic, so fail it back yourself."
        case "resume":
            return f"Traffic fails back once the {path} is stable and automatic failover is on again."
    return f"Traffic fails back by itself once the {path} is stable."


def on_backup(scope: FaultScope, targets: Sequence[str], primary: str, traffic: TrafficSummary) -> FaultText:
    path = next(iter(traffic.moved))
    return FaultText(
        f"Traffic of {_place(scope, targets)} is on the {path}", _failback(traffic, primary), label=f"On {path}"
    )


def approval(scope: FaultScope, targets: Sequence[str]) -> FaultText:
    advice = "Approve or ignore it on the Failover page."
    return FaultText(f"A move of {_place(scope, targets)} needs approval", advice, label="Needs approval")


def single_path(scope: FaultScope, targets: Sequence[str]) -> FaultText:
    advice = "Set up a backup path: without one, traffic cannot fail over."
    return FaultText(f"There is no backup path for {_place(scope, targets)}", advice, label="No backup")


def load(verdicts: Sequence[Verdict]) -> FaultText:
    first, nodes = verdicts[0], join_names([verdict.subject for verdict in verdicts])
    return FaultText(f"Load spike on {nodes}", f"Reduce load on {first.subject}: {first.reason}.", label="Load spike")


def machine(verdicts: Sequence[Verdict]) -> FaultText:
    first, nodes = verdicts[0], join_names([verdict.subject for verdict in verdicts])
    label = _capitalize(first.state.replace("-", " "))
    return FaultText(f"{label} on {nodes}", f"Fix {first.subject}: {first.reason}.", label=label)


def drift(nodes: Sequence[str], first: str) -> FaultText:
    advice = f"Check the routes of {nodes[0]}: {first}."
    return FaultText(f"Routes were changed on {join_names(nodes)}", advice, label="Route drift")


def paused(pauses: Sequence[tuple[str, str]], windows: Sequence[tuple[str, str]]) -> FaultText:
    """Describe where automatic failover is off. Each pause and maintenance window is a (scope, target) tuple."""
    places = [
        f"{'the fleet' if scope == 'fleet' else f'{scope} {target}'} ({reason})"
        for reason, scopes in (("paused", pauses), ("maintenance", windows))
        for scope, target in scopes
    ]
    advice = "Resume automatic failover when the work is done." if pauses else ""
    return FaultText(f"Automatic failover is off for {join_names(list(dict.fromkeys(places)))}", advice)


def incident(brief: IncidentBrief) -> FaultText:
    # The titles of quorum incidents start with "etcd", and the titles about an absent node start with the node's name.
    # These names must not be capitalized.
    named = brief.cause.kind == "quorum" or (brief.cause.kind, brief.cause.scope) == ("liveness", "node")
    advice = f"Open incident {brief.id} for the evidence."
    return FaultText(
        brief.title if named else _capitalize(brief.title), advice, brief.did, "Degraded" * (brief.cause.kind == "link")
    )


def etcd_outcome(etcd: EtcdSummary) -> str:
    """Return a few words about etcd's state, to be appended to the sentence that describes a node or link fault."""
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


def etcd_advice(etcd: EtcdSummary) -> str:
    if etcd.state == "lost":
        needed = etcd.voters // 2 + 1 - len(etcd.working)
        if needed < 1 or not etcd.missing:
            return "Restore the links between etcd members. Leave the members running."
        members = join_names(etcd.missing, "or") if needed == 1 else f"{needed} of {join_names(etcd.missing)}"
        verb = _inflect(needed, "is", "are")
        return f"etcd accepts no writes until {members} {verb} back. Leave working members running."
    if etcd.state == "at-risk" and etcd.missing:
        return f"Do not restart {join_names(etcd.working, 'or')}: one more failure loses quorum."
    return ""


def quorum(verdict: Verdict, etcd: EtcdSummary) -> FaultText:
    silent = (
        f"{join_names(etcd.missing)} {_inflect(len(etcd.missing), 'does', 'do')} not answer" if etcd.missing else ""
    )
    facts = verdict.facts if isinstance(verdict.facts, QuorumFacts) else QuorumFacts()
    if facts.finding_leads:
        advice = f"{_capitalize(facts.remedy)}. {etcd_advice(etcd)}".rstrip()
        outcome = ", and ".join(filter(None, (WRITES_REFUSED if facts.write_alarms else "", silent)))
        return FaultText(f"etcd needs attention: {facts.brief}", advice, outcome, "etcd down")
    if facts.oom_killed and silent:
        whole = set(facts.oom_killed) == set(etcd.missing)
        silent += f", {OOM_KILLED}" if whole else f" ({join_names(facts.oom_killed)} {OOM_KILLED})"
    check = f"Check etcd: {verdict.reason}."
    if facts.oom_killed:
        stopped = join_names(facts.stopped or facts.oom_killed)
        check = f"Free memory on {join_names(facts.oom_killed)}, and start etcd on {stopped}."
    elif facts.remedy:
        check = f"{_capitalize(facts.brief)}: {facts.remedy}."
    elif facts.stopped:
        check = f"Start etcd on {join_names(facts.stopped)}."
    elif etcd.missing and verdict.state in ("lost", "at-risk"):
        check = f"Check {join_names(etcd.missing)}."
    advice = f"{check} {etcd_advice(etcd)}".rstrip()
    cause = {
        "lost": "etcd lost quorum",
        "at-risk": "etcd quorum is at risk",
        "churning": "etcd keeps changing its leader",
        "unknown": "etcd quorum is unknown",
    }.get(verdict.state, "etcd needs attention")
    detail = {"unknown": "", "healthy": silent or facts.brief}.get(verdict.state, silent)
    return FaultText(f"{cause}: {detail}" if detail else cause, advice, label="etcd down")

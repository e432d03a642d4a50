"""Builds the text that describes each fault: the cause, vagus's response, etcd's state and advice for the operator."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from typing import Final, Literal, NamedTuple

from vagus_controller.core.assessment import advice_text
from vagus_controller.core.assessment.places_text import absence, absent_site
from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.link.tailnet_text import what_happened
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.liveness.text import contact_title
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.machine.label_text import fault_label
from vagus_controller.core.detect.machine.text import shared_title
from vagus_controller.core.detect.quorum.text import DOUBTS, OOM_KILLED, STATES, WRITES_REFUSED
from vagus_controller.core.detect.verdict import LoadFacts, Lockout, QuorumFacts, Verdict, successor_of
from vagus_controller.core.fleet import unprotected_text
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.models import phrases
from vagus_controller.models.labels import UNNAMED_HOME, node_label, node_labels, place_label, site_label
from vagus_controller.models.phrases import count
from vagus_controller.models.records import FaultScope, IncidentBrief, Severity


class FaultText(NamedTuple):
    """The text that describes one fault.

    `cause` (what is wrong) and `outcome` (what happened as a result) are joined into one sentence. `label` describes
    the state of an affected node in one or two words. `conjunction` joins `outcome` to etcd's state. `detail` is a
    second sentence.
    """

    cause: str
    advice: str
    outcome: str = ""
    label: str = ""
    conjunction: Literal["and", "but"] = "and"
    detail: str = ""


class TrafficSummary(NamedTuple):
    """Summarises what happened to the pairs that a link fault affects.

    `moved` maps each path to the number of pairs that have moved to that path. `stuck` is the number of pairs that
    cannot leave the failing path. `blocker` says why the first stuck pair cannot move. `failback` is how the
    moved pairs will return to the primary path: automatically ("auto"), by an operator's command ("operator"), or when
    a pause ends ("resume"). `needs_approval` is true if all stuck pairs only wait for an operator's approval, and
    `paused` is true if they only wait for a pause to end. `lost` is the forwarded traffic that the moves have cut, and
    `unproven` is true if other traffic may be lost. `flows` is true if the pairs' traffic is known to arrive.
    """

    moved: Mapping[str, int]
    moving: int
    stuck: int
    blocker: str
    failback: Literal["auto", "operator", "resume"]
    needs_approval: bool
    paused: bool
    lost: Sequence[UnprotectedAt] = ()
    unproven: bool = False
    flows: bool = False
    # The monitored pairs, which the numbers above leave out, and those of them that are cut off.
    monitored: int = 0
    monitored_lost: int = 0


class EtcdSummary(NamedTuple):
    """etcd's state during a fault.

    `leader` is "kept" if etcd has had the same leader since the fault began, and "elected" if etcd has a new leader. It
    is "" if this is not known yet.

    `missing` names the voters that do not count towards the quorum. Some of them may well answer: `unreported` names
    those whose agents do not report their state, and `replaced` those whose nodes now run another etcd member.
    """

    state: str
    voters: int
    working: tuple[str, ...]
    missing: tuple[str, ...]
    # The number of members on which a test read succeeds. It can be less than `len(working)`, because a member without
    # a leader still answers status requests.
    readers: int
    leader: Literal["", "kept", "elected"] = ""
    unreported: tuple[str, ...] = ()
    replaced: tuple[str, ...] = ()
    doubt: str = ""

    @property
    def silent(self) -> tuple[str, ...]:
        """The missing members that are known not to answer."""
        return tuple(name for name in self.missing if name not in (*self.unreported, *self.replaced))


NO_NODES: Final = "No node has reported yet"
_ETCD_WELL: Final = {"healthy": ", and etcd has quorum"}
_MAX_NAMES: Final = 3
_MAX_PAIRS: Final = 2
_LINK: Final[dict[str, str]] = {
    Condition.DOWN: "is down",
    Condition.DIVERTED: "is bypassed by another route",
    Condition.BLACK_HOLE: "drops large packets",
    Condition.BLOCKED: "blocks new connections",
    Condition.UNPROVEN: "is not proven",
}
_LIVENESS_LABELS: Final[dict[str, str]] = {
    LivenessState.DOWN: "Unreachable",
    LivenessState.OFFLINE: "Agent stopped",
    LivenessState.CUT_OFF: "No reports",
    LivenessState.UNKNOWN: "No reports",
    LivenessState.REBOOTED: "Rebooted",
    LivenessState.CLONED: "Cloned",
    LivenessState.DUPLICATE: "Duplicate",
}


def join_names(items: Sequence[str], conjunction: str = "and") -> str:
    if len(items) > _MAX_NAMES + 1:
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
        case "site" if len(targets) > 1 and not any(each.startswith(UNNAMED_HOME) for each in targets):
            return f"sites {join_names(targets)}"
        case "site":
            return join_names(list(map(site_label, targets)))
        case "node":
            return join_names(node_labels(targets))
    if scope == "pair" and len(targets) > _MAX_PAIRS:
        return count(len(targets), "pair")
    pairs = join_names(
        [each.replace("--", " ↔ ") if scope == "sites" else phrases.pair_name(each.split("--")) for each in targets]
    )
    return f"sites {pairs}" if scope == "sites" else pairs


def all_healthy(nodes: int, pairs: int, quorum: str, ignored: int = 0) -> str:
    exception = f", apart from {count(ignored, 'ignored fault')}" if ignored else ""
    return f"All is well{exception}: {count(nodes, 'node')}, {count(pairs, 'pair')}" + _ETCD_WELL.get(quorum, "")


def sentence(fault: FaultText, etcd: str) -> str:
    """Join a fault's cause, vagus's response and etcd's state into one sentence, followed by any detail."""
    results = f", {fault.conjunction} ".join(filter(None, (fault.outcome, etcd)))
    first = f"{fault.cause}; {results}" if results else fault.cause
    return f"{first}. {fault.detail}" if fault.detail else first


def summary(sentences: Sequence[str], ignored: int = 0) -> str:
    return ". ".join(sentences) + f". Also {count(ignored, 'ignored fault')}" * bool(ignored)


def controller(observer: Verdict, certificates: Verdict) -> FaultText:
    if observer.state == "settling" and observer.facts.brief:
        return FaultText("The nodes are reconnecting", "", observer.facts.brief)
    if observer.state == "settling":
        return FaultText("This controller has just connected", "", "waiting for the nodes' reports")
    check = f"{_capitalize(observer.facts.remedy)}." if observer.facts.remedy else advice_text.CONTROLLER
    advice = check + " The agents still fail over on their own." * (observer.state != "connected")
    if certificates.state == "expired":
        advice = certificate(certificates).advice
    return FaultText(
        _capitalize(contact_title(observer.state, observer.facts)), advice, detail=_capitalize(observer.reason)
    )


def certificate(verdict: Verdict) -> FaultText:
    return FaultText(_capitalize(verdict.facts.brief), f"{_capitalize(verdict.reason)}.")


def liveness(
    scope: FaultScope, targets: Sequence[str], verdicts: Sequence[Verdict], unprotected: int = 0, site_size: int = 0
) -> FaultText:
    """Describe nodes that are down, have stopped reporting, or share their name with another agent.

    `unprotected` is the number of other pairs that lost a path because these nodes were their relay. `site_size` is the
    number of nodes at the site, if `targets` names one site.
    """
    # One board's new card does not explain the other silent nodes.
    first, place = min(verdicts, key=lambda each: bool(successor_of(each.facts))), _place(scope, targets)
    answer_pings = all((each.state, each.severity) == (LivenessState.DOWN, Severity.WARNING) for each in verdicts)
    state = LivenessState.UNKNOWN if answer_pings else first.state
    cause = f"{place} {absence(state, len(targets))}"
    if scope == "site" and len(targets) == 1:
        cause = _capitalize(absent_site(targets[0], state, len(verdicts), site_size))
    elif scope == "site":
        cause = f"{_capitalize(cause)} ({count(len(verdicts), 'node')})"
    if first.facts.remedy:
        cause, advice = f"{cause}: {first.facts.brief}", f"{_capitalize(first.facts.remedy)}."
    else:
        advice = (
            advice_text.liveness(first.state, place, first.subject)
            or f"Check {node_label(first.subject)}: {first.reason}."
        )
    still_work = f"{count(unprotected, 'pair')} still {_inflect(unprotected, 'works', 'work')}"
    detail = f"{still_work} but without a backup, because it went through {place}" if unprotected else ""
    return FaultText(cause, advice, label=_LIVENESS_LABELS[first.state], detail=detail)


def link(
    scope: FaultScope,
    targets: Sequence[str],
    path: str,
    state: str,
    pairs: int,
    traffic: TrafficSummary,
    check: str,
    lockouts: Sequence[Lockout] = (),
    because: str = "",
) -> FaultText:
    """Describe a fault of the links on `path`. An empty `path` means that all paths have failed.

    `check` is the advice. `lockouts` are the affected nodes that the tailnet has locked out, and `because` is a
    shared reason for that.
    """
    place = _place(scope, targets)
    if not path:
        outcome = "traffic is lost" if scope == "pair" else f"{pairs} pairs are cut off"
        return FaultText(f"No path works for {place}", check, outcome, "Cut off")
    if state == Condition.RIDING_BACKUP:
        cause = f"Tailscale uses the backup network for {place}"
        outcome = f"{count(pairs, 'pair')} {_inflect(pairs, 'is', 'are')} not protected"
        return FaultText(cause, check, outcome, "Not protected")
    problem = _LINK.get(state, "needs attention")
    if scope == "fleet":
        cause = f"{phrases.path_name(path)} {problem} across the fleet"
    elif scope == "pair" and len(targets) == 1:
        cause = f"{phrases.path_name(path)} between {' and '.join(node_labels(targets[0].split('--')))} {problem}"
    else:
        cause = f"{phrases.path_of(path, place, scope)} {problem}"
    cause = _capitalize(cause)
    if lockouts:
        cause += f", because {because or join_names([what_happened(each) for each in lockouts])}"
    moved = [
        f"{'traffic' if pairs == 1 else count(number, 'pair')} moved to {phrases.path_name(new_path)}"
        for new_path, number in traffic.moved.items()
    ]
    lost = traffic.monitored_lost
    cut = f"{count(lost, 'monitored pair')} {_inflect(lost, 'is', 'are')} cut off" if lost else ""
    if cut and not traffic.stuck:
        return FaultText(cause, check, ", but ".join(filter(None, (", ".join(moved), cut))), "Partly cut off")
    if traffic.stuck:
        subject = "traffic" if pairs == 1 else count(traffic.stuck, "pair")
        cut_off = f"{_inflect(traffic.stuck, 'is', 'are')} cut off" if state == Condition.DOWN else ""
        if traffic.needs_approval:
            stuck = f"{subject} {cut_off or 'cannot move'} until you approve the failover"
        elif traffic.paused:
            stuck = f"{subject} {cut_off or 'cannot move'} while automatic failover is paused"
        else:
            stuck = f"{subject} {f'{cut_off} and ' if cut_off else ''}cannot fail over"
        advice = f"{traffic.blocker} {check}".lstrip()
        return FaultText(
            cause,
            advice,
            ", but ".join(filter(None, (", ".join(moved), stuck))),
            "Partly cut off" if moved else "Cut off",
            detail=cut,
        )
    if traffic.moving:
        return FaultText(
            cause, f"Wait a few seconds for the failover. {check}", "failover is under way", "Failing over"
        )
    if moved:
        calm = not (traffic.unproven or lockouts)
        advice = f"{advice_text.NOT_URGENT * calm} {check} {_failback(traffic, path)}".lstrip()
        return _with_lost(
            FaultText(cause, advice, ", ".join(moved), f"On {phrases.path_label(next(iter(traffic.moved)))}"), traffic
        )
    pairs -= traffic.monitored
    if state not in _LINK or not pairs:
        return FaultText(cause, check, label=f"Check {phrases.path_label(path)}")
    exposed = "this pair has" if pairs == 1 else f"{pairs} pairs have"
    outcome = f"{'traffic still flows, but ' * traffic.flows}{exposed} no path to fail over to"
    return FaultText(
        cause,
        check,
        outcome,
        f"{_capitalize(phrases.path_label(path))} down"
        if state == Condition.DOWN
        else f"Check {phrases.path_label(path)}",
    )


def _with_lost(fault: FaultText, traffic: TrafficSummary) -> FaultText:
    if not traffic.lost:
        return fault
    first = traffic.lost[0]
    advice = f"{unprotected_text.remedy(first)} {fault.advice}"
    return fault._replace(advice=advice, detail=_capitalize(unprotected_text.lost(first)))


def mostly_cut_off(scope: FaultScope, targets: Sequence[str], fault: FaultText) -> FaultText:
    """Reword `fault` for a place where a few pairs still have a working path."""
    return fault._replace(cause=f"No path works for most pairs of {_place(scope, targets)}")


def only_blocked_path(scope: FaultScope, targets: Sequence[str], advice: str) -> FaultText:
    """Describe pairs whose best remaining path blocks some ports, but carries their other traffic."""
    cause = f"No path works fully for {_place(scope, targets)}"
    return FaultText(cause, advice, "connections to blocked ports fail, and other traffic flows", "Partly cut off")


def unreported(nodes: Sequence[str], pairs: int) -> FaultText:
    """Describe nodes that no path reaches, and whose agents have never reported."""
    names = join_names(node_labels(nodes))
    cause = f"{names} {_inflect(len(nodes), 'is unreachable and has', 'are unreachable and have')} not reported yet"
    has = _inflect(len(nodes), "has", "have")
    advice = f"If {names} {has} no agent yet, install it. Otherwise, run `sudo vagus-agent doctor` there."
    return FaultText(cause, advice, f"{count(pairs, 'pair')} {_inflect(pairs, 'is', 'are')} cut off", "No report yet")


def link_check(
    pairs: Sequence[Pair], obstacle: str, stuck: str, *, tailscale: bool, public_ports: Mapping[str, int]
) -> str:
    """Return advice on where to look for the cause of a link fault.

    `obstacle` is an agent's own diagnosis of why the link fails, including the remedy. It is "" if no agent has one.
    `stuck` is the same for a stuck tailscaled.
    """
    if known := list(filter(None, (stuck, obstacle))):
        return " ".join(phrases.sentence(each, pairs[0]) for each in known)
    return advice_text.link(pairs, tailscale=tailscale, public_ports=public_ports)


def _failback(traffic: TrafficSummary, path: str) -> str:
    match traffic.failback:
        case "operator":
            return "An operator moved this traffic, so it stays until you move it back."
        case "resume":
            return f"Traffic moves back once {phrases.path_name(path)} is stable and automatic failover is on again."
    return f"Traffic moves back once {phrases.path_name(path)} is stable."


def on_backup(
    scope: FaultScope, targets: Sequence[str], primary: str, traffic: TrafficSummary, *, primary_is_up: bool
) -> FaultText:
    path = next(iter(traffic.moved))
    is_calm = traffic.failback == "auto" and not traffic.lost
    fault = FaultText(
        f"The traffic of {_place(scope, targets)} is on {phrases.path_name(path)}",
        f"{advice_text.NO_ACTION * is_calm} {_failback(traffic, primary)}".lstrip(),
        f"{phrases.path_name(primary)} is working now" if primary_is_up and traffic.failback != "operator" else "",
        label=f"On {phrases.path_label(path)}",
    )
    return _with_lost(fault, traffic)


def approval(scope: FaultScope, targets: Sequence[str]) -> FaultText:
    advice = "Approve or ignore it on the Failover page."
    return FaultText(f"A move of {_place(scope, targets)} needs approval", advice, label="Needs approval")


def single_path(scope: FaultScope, targets: Sequence[str]) -> FaultText:
    advice = "Set up a backup path: without one, traffic cannot fail over."
    return FaultText(f"There is no backup path for {_place(scope, targets)}", advice, label="No backup")


def hidden(pairs: Sequence[str], advice: str) -> FaultText:
    return FaultText(f"Tailscale's access rules do not connect {_place('pair', pairs)}", advice, label="No access")


def load(verdicts: Sequence[Verdict]) -> FaultText:
    rising = [each for each in verdicts if not (isinstance(each.facts, LoadFacts) and each.facts.subsiding)]
    nodes = join_names(node_labels([verdict.subject for verdict in rising or verdicts]))
    if not rising:
        return FaultText(f"The load spike on {nodes} is ending", advice_text.NO_ACTION, label="Load spike")
    advice = f"{advice_text.load(node_label(rising[0].subject))} Right now, {rising[0].reason}."
    return FaultText(f"Load spike on {nodes}", advice, label="Load spike")


def machine(verdicts: Sequence[Verdict]) -> FaultText:
    """Describe a fault that one or more machines have. The advice is that for the first one."""
    verdict, nodes, facts = verdicts[0], [each.subject for each in verdicts], verdicts[0].facts
    brief = facts.brief
    if len(nodes) > 1 and isinstance(facts, MachineFault):
        title = shared_title(facts.spec.title, verdict.state, nodes, facts.subject)
        brief = f"{title} ({phrases.join_limited(node_labels(nodes))})"
    cause, advice = (phrases.sentence(each, [verdict.subject]) for each in (brief, facts.remedy))
    return FaultText(cause.removesuffix("."), advice, label=fault_label(verdict.state))


def drift(nodes: Sequence[str], first: Verdict) -> FaultText:
    return FaultText(
        f"Routes were changed on {join_names(node_labels(nodes))}", first.facts.remedy, label="Route drift"
    )


def paused(pauses: Sequence[tuple[str, str]], windows: Sequence[tuple[str, str]]) -> FaultText:
    """Describe where automatic failover is off. Each pause and maintenance window is a (scope, target) tuple."""

    def places(scopes: Sequence[tuple[str, str]]) -> str:
        names = (
            "the fleet" if scope == "fleet" else f"{scope} {place_label(scope, target)}" for scope, target in scopes
        )
        return join_names(list(dict.fromkeys(names)))

    states = (pauses and f"paused for {places(pauses)}", windows and f"off for {places(windows)} during maintenance")
    advice = "To turn it on again, end the pause." if pauses else ""
    return FaultText(f"Automatic failover is {', and '.join(state for state in states if state)}", advice)


def incident(brief: IncidentBrief, pairs: Sequence[Pair], nodes: Container[str]) -> FaultText:
    """Describe an incident that matches no other fault. `pairs` holds the pairs that its cause names, if any."""
    is_link = brief.cause.kind == "link"
    advice = advice_text.link(pairs, tailscale=False) if is_link and pairs else f"See incident {brief.id} for details."
    return FaultText(phrases.sentence(brief.title, nodes).removesuffix("."), advice, brief.did, "Degraded" * is_link)


def dormant(brief: IncidentBrief, nodes: Container[str], *, is_absent: bool) -> FaultText:
    advice = brief.advice or f"See incident {brief.id} for details."
    title = phrases.sentence(brief.title, nodes).removesuffix(".")
    return FaultText(title, advice, "it is not happening now" * is_absent)


def etcd_outcome(etcd: EtcdSummary) -> str:
    """Return a few words about etcd's state, to be appended to the sentence that describes a node or link fault."""
    match etcd.state, etcd.leader:
        case "lost", _:
            return STATES["lost"] + f" ({len(etcd.working)} of {etcd.voters} members left)" * bool(etcd.missing)
        case "unknown", _ if etcd.doubt:
            return DOUBTS[etcd.doubt]
        case "healthy" | "at-risk", _ if etcd.missing and etcd.readers > etcd.voters // 2:
            return f"etcd has quorum with {'at least ' * bool(etcd.doubt)}{etcd.readers} of {etcd.voters} members"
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
        members = (
            join_names(node_labels(etcd.missing), "or")
            if needed == 1
            else f"{needed} of {join_names(node_labels(etcd.missing))}"
        )
        verb = _inflect(needed, "is", "are")
        return f"etcd accepts no writes until {members} {verb} back. {advice_text.KEEP_MEMBERS}"
    if etcd.doubt == "majority":
        return f"etcd may still have its quorum there, but the other nodes cannot use it. {advice_text.KEEP_MEMBERS}"
    if etcd.state == "at-risk" and etcd.missing:
        working = join_names(node_labels(etcd.working), "or")
        return f"Do not restart {working}, because etcd {'may' if etcd.doubt else 'would'} lose quorum."
    return ""


def _missing_members(etcd: EtcdSummary, facts: QuorumFacts) -> list[str]:
    """Return a clause for each reason why voters do not count towards the quorum."""
    clauses = []
    if silent := join_names(node_labels(etcd.silent)):
        clause = _inflect(
            len(etcd.silent), f"etcd on {silent} does not answer", f"the members on {silent} do not answer"
        )
        if not facts.finding_leads and (oom_killed := facts.oom_killed):
            whole = set(oom_killed) == set(etcd.silent)
            clause += f", {OOM_KILLED}" if whole else f" ({join_names(node_labels(oom_killed))} {OOM_KILLED})"
        clauses.append(clause)
    if etcd.replaced and not (facts.finding_leads and "stranger" in facts.problems):
        clauses.append(f"a different etcd member runs on {join_names(node_labels(etcd.replaced))}")
    if facts.uninstalled:
        clauses.append(f"vagus finds no etcd on {join_names(node_labels(facts.uninstalled))}")
    if unknown := [name for name in etcd.unreported if name not in facts.uninstalled]:
        clauses.append(f"the state of etcd on {join_names(node_labels(unknown))} is unknown")
    return clauses


def quorum(verdict: Verdict, etcd: EtcdSummary) -> FaultText:
    facts = verdict.facts if isinstance(verdict.facts, QuorumFacts) else QuorumFacts()
    label = "etcd down" if etcd.silent else "Check etcd"
    if facts.finding_leads:
        advice = f"{_capitalize(facts.remedy)}. {etcd_advice(etcd)}".rstrip()
        outcome = ", and ".join((*[WRITES_REFUSED] * bool(facts.write_alarms), *_missing_members(etcd, facts)))
        return FaultText(f"etcd needs attention: {facts.brief}", advice, outcome, label)
    absent = ", and ".join(_missing_members(etcd, facts))
    check = f"{phrases.sentence(verdict.reason, (*etcd.working, *etcd.missing))} Check the state of each member."
    start = advice_text.start_etcd(join_names(node_labels(facts.stopped or facts.oom_killed)), is_k3s=facts.is_k3s)
    if facts.oom_killed:
        check = f"Free memory on {join_names(node_labels(facts.oom_killed))}, and {start}."
    elif facts.remedy:
        check = phrases.sentence(f"{facts.brief}: {facts.remedy}", (*etcd.working, *etcd.missing))
    elif facts.stopped:
        check = f"{_capitalize(start)}."
    elif etcd.silent and verdict.state in ("lost", "at-risk"):
        check = f"Check that etcd is running on {join_names(node_labels(etcd.silent))}."
    advice = f"{check} {etcd_advice(etcd)}".rstrip()
    cause = DOUBTS.get(etcd.doubt) or STATES.get(verdict.state, "etcd needs attention")
    detail = {"unknown": "", "healthy": absent or facts.brief}.get(verdict.state, absent)
    return FaultText(f"{cause}: {detail}" if detail else cause, advice, label=label, detail=facts.impact)

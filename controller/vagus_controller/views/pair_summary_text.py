"""The sentences of a pair's summary, with one function per situation. `pair_summary.py` chooses the situation."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from vagus_controller.core.detect.link.status import Condition, LinkStatus
from vagus_controller.core.detect.link.text import headline
from vagus_controller.core.failover import guards_text
from vagus_controller.core.failover.decision import Candidate, Decision, FailbackBlocker, Intent
from vagus_controller.core.failover.guards import Guard, GuardName
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import IN_TERMINAL, join_and, path_name, sentence
from vagus_controller.models.views import FaultView, SummaryView
from vagus_protocol.durations import seconds
from vagus_protocol.usability import Usability

_IF_IT_LASTS: Final = "If this lasts for more than a minute, run `sudo vagus-agent doctor` on both nodes."
# For each check that can block a move: a phrase for tables, and when the move can go ahead.
_BLOCKS: Final[dict[str, tuple[str, str]]] = {
    GuardName.CONTROLLER: ("no contact with the fleet", "when the controller has contact with the fleet again"),
    GuardName.OPT_OUT: ("automatic moves are off", "only if you move it"),
    GuardName.PAUSE: ("automatic moves are paused", "when the pause ends"),
    GuardName.WINDOW: ("in a maintenance window", "when the maintenance window ends"),
    GuardName.LIMIT: ("too many recent moves", "when the number of recent moves is below the limit again"),
    GuardName.SHARE: ("too many pairs are degraded", "when fewer pairs are degraded"),
    GuardName.FLAPS: ("its paths are flapping", "when its paths have been stable for a while"),
    GuardName.PLAN: ("waiting for other moves", "after the other moves"),
}


class Failback(NamedTuple):
    """The conditions for moving back. `guard` is the check that forbids all automatic moves of the pair, or None."""

    hold_s: float
    guard: Guard | None
    needs_approval: bool


def blind(pair: Pair) -> SummaryView:
    return SummaryView(
        state="unknown",
        text=f"The state of the traffic {_between(pair)} is unknown, because {guards_text.BLIND}.",
        advice="Check the MQTT broker and the controller's network connection.",
        brief="no contact with the fleet",
    )


def no_path(pair: Pair, assigned: str) -> SummaryView:
    missing = f"do not both have {path_name(assigned)}" if assigned else "have no path in common"
    return SummaryView(
        state="unknown",
        text=f"{node_label(pair[0])} and {node_label(pair[1])} {missing}.",
        advice="Check the paths and peers in agent.toml on both nodes.",
        brief="no common path",
    )


def unreported(pair: Pair) -> SummaryView:
    return SummaryView(
        state="unknown",
        text=f"The state of the traffic {_between(pair)} is unknown, because neither node is reporting it.",
        advice="Check that both nodes and their agents are running.",
        brief="neither node is reporting",
    )


def unconfirmed(link: LinkStatus) -> SummaryView:
    return SummaryView(
        state="unknown",
        text=f"{_is_on(link)}, but the two nodes have not both confirmed that it works.",
        advice=_IF_IT_LASTS,
        brief=f"{path_name(link.path)} is not proven",
    )


def moving(pair: Pair, intent: Intent) -> SummaryView:
    new, old = path_name(intent.path), path_name(intent.trial_from)
    if intent.drill:
        text = f"A drill is testing {new} {_between(pair)}."
        return SummaryView(state="drill", text=text, next="The drill ends in a few seconds.", brief="in a drill")
    return SummaryView(
        state="moving",
        text=f"Traffic {_between(pair)} is moving to {new}.",
        next=f"If the nodes cannot verify {new}, traffic returns to {old}." if new != old else "",
        brief=f"moving to {new}",
    )


def provisional(primary: LinkStatus, path: str) -> SummaryView:
    name = path_name(primary.path)
    return SummaryView(
        state="moving",
        text=f"Traffic {_between(primary.pair)} is on {path_name(path)} for now, because {name} has not answered yet.",
        next=f"Traffic returns as soon as {name} answers.",
        brief=f"waiting for {name}",
    )


def needs_approval(current: LinkStatus, waiting: Decision) -> SummaryView:
    return SummaryView(
        state="approval",
        text=f"{_situation(current)} vagus recommends moving it to {path_name(waiting.path)}.",
        advice=f"Approve the move. {IN_TERMINAL} `sudo vagusctl approve {'--'.join(current.pair)}`.",
        next="Nothing moves without your approval.",
        brief="waiting for approval",
    )


def blocked(current: LinkStatus, waiting: Decision) -> SummaryView:
    brief, when = _BLOCKS[waiting.guard]
    name, target = "--".join(current.pair), path_name(waiting.path)
    command = f"failback {name}" if waiting.origin == "default" else f"switchover {name} --to {waiting.path}"
    must_act = current.unusable or waiting.guard == GuardName.OPT_OUT
    return SummaryView(
        state="blocked",
        text=f"{_situation(current)} It cannot move to {target}, because {waiting.brief}.",
        advice=f"You can move it yourself now. {IN_TERMINAL} `sudo vagusctl {command}`." if must_act else "",
        next=f"Traffic moves to {target} {when}.",
        brief=brief,
    )


def explained(pair: Pair, fault: FaultView, *, flows: bool) -> SummaryView:
    """Summarise a pair whose own links say little, because a node is away or locked out."""
    return SummaryView(
        state="unprotected" if flows else "cut-off",
        text=f"Traffic {_between(pair)} {'still flows' if flows else 'is interrupted'}. {fault.title}.",
        advice=fault.advice,
        brief=fault.label.lower(),
    )


def cut_off(current: LinkStatus, others: Sequence[Candidate], advice: str, *, held: bool) -> SummaryView:
    following = "Traffic will resume as soon as any path works again."
    target = next((each.link for each in others if each.can_replace(current)), None)
    if current.usability is Usability.DIVERTED:
        rest = following = ""
    elif target is not None and held and current.usability is Usability.BLOCKED:
        rest, following = "", "Traffic stays where it is, because an operator chose this path."
    elif target is not None:
        rest, advice, following = "", "", f"Traffic is about to move to {path_name(target.path)}."
    else:
        rest = f" It cannot move, because {_no_standby(others)}." if others else ""
    return SummaryView(
        state="cut-off", text=_situation(current) + rest, advice=advice, next=following, brief=headline(current)
    )


def hidden(current: LinkStatus, advice: str) -> SummaryView:
    a, b = node_labels(current.pair)
    where = (
        "nothing fails over" if current.condition is Condition.HIDDEN else f"they still use {path_name(current.path)}"
    )
    return SummaryView(
        state="unprotected",
        text=f"Tailscale's access rules do not connect {a} and {b}. This is not an outage, and {where}.",
        advice=advice,
        brief="no access rule",
    )


def healthy(current: LinkStatus, standby: LinkStatus, advice: str = "") -> SummaryView:
    return SummaryView(state="ok", text=f"{_is_on(current)}, and {path_name(standby.path)} is ready.", advice=advice)


def monitored(current: LinkStatus) -> SummaryView:
    return SummaryView(state="ok", text=f"Traffic {_between(current.pair)} flows. vagus only monitors this pair.")


def idle(current: LinkStatus, advice: str) -> SummaryView:
    text = f"Probes {_between(current.pair)} fail, because {headline(current)}. vagus has seen no other traffic there."
    return SummaryView(state="cut-off", text=text, advice=advice, brief=headline(current))


def unprotected(current: LinkStatus, others: Sequence[Candidate], advice: str) -> SummaryView:
    return SummaryView(
        state="unprotected",
        text=f"{_is_on(current)}. It would not be able to fail over, because {_no_standby(others)}.",
        advice=(advice or _IF_IT_LASTS) if others else "Set up a backup network for both nodes.",
        brief=_why_not(others[0]) if others else "no backup path",
    )


def degraded(current: LinkStatus, standby: Candidate | None, advice: str, *, has_others: bool) -> SummaryView:
    other = "no other path is proven" if standby is None else f"{path_name(standby.link.path)} is ready"
    text = f"Traffic {_between(current.pair)} still flows, but {headline(current)}."
    text += f" {sentence(other)}" if has_others else ""
    return SummaryView(state="degraded", text=text, advice=advice, brief=headline(current))


def held(current: LinkStatus) -> SummaryView:
    return SummaryView(
        state="held",
        text=f"{_is_on(current)}, because an operator moved it there.",
        advice=f"When you are done, move it back. {IN_TERMINAL} `sudo vagusctl failback {'--'.join(current.pair)}`.",
        next="Traffic does not move back on its own while this path works.",
        brief="held by an operator",
    )


def failed_over(
    current: LinkStatus, primary: Candidate, blocker: FailbackBlocker | None, terms: Failback, advice: str
) -> SummaryView:
    name = path_name(primary.link.path)
    cause = {
        "unproven": _why_not(primary),
        "unhealthy": headline(primary.link),
        "impaired": f"{name} performs worse",
        None: f"{name} has only just recovered",
    }[blocker]
    when = f"once {name} has worked for {seconds(terms.hold_s)}" if terms.hold_s else f"as soon as {name} works"
    return SummaryView(
        state="failed-over",
        text=f"{_is_on(current)}, because {cause}.",
        advice=advice,
        next=_moves_back(when, terms),
        brief=cause,
    )


def recovering(current: LinkStatus, target: LinkStatus, left_s: float, terms: Failback) -> SummaryView:
    name, when = path_name(target.path), f"in {seconds(left_s)}" if left_s >= 1 else "now"
    is_automatic = terms.guard is None and not terms.needs_approval
    return SummaryView(
        state="failed-over",
        text=f"{_is_on(current)}, and {name} has recovered.",
        next=_moves_back(when, terms),
        brief=f"moves back {when}" if is_automatic else f"{name} has recovered",
    )


def _moves_back(when: str, terms: Failback) -> str:
    if terms.guard is not None:
        return f"Traffic does not move back automatically, because {guards_text.brief(terms.guard)}."
    return f"vagus recommends moving back {when}." if terms.needs_approval else f"Traffic moves back {when}."


def _between(pair: Pair) -> str:
    return f"between {node_label(pair[0])} and {node_label(pair[1])}"


def _is_on(link: LinkStatus) -> str:
    return f"Traffic {_between(link.pair)} is on {path_name(link.path)}"


def _situation(current: LinkStatus) -> str:
    if not current.unusable:
        return f"{_is_on(current)}."
    lost = "is interrupted" if current.usability in (Usability.DEAD, Usability.DIVERTED) else "is partly lost"
    return f"Traffic {_between(current.pair)} {lost}, because {headline(current)}."


def _why_not(candidate: Candidate) -> str:
    """Say in a short clause why traffic cannot use a path that is not proven."""
    if candidate.link.unusable:
        return headline(candidate.link)
    name = path_name(candidate.link.path)
    return f"the last move to {name} failed" if candidate.backs_off else f"{name} is not proven"


def _no_standby(others: Sequence[Candidate]) -> str:
    return join_and(map(_why_not, others)) or "there is no other path"

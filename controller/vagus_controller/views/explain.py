"""Explains why a pair's traffic does or does not move, by listing each check that the failover policy makes.

The explanation calls the same functions as the policy, so the two cannot disagree. Each check's text is a
clause that can be shown without the check's name.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from vagus_controller.core.detect.link.status import LinkStatus
from vagus_controller.core.detect.link.text import describe, headline, impairments, reading
from vagus_controller.core.failover.decision import Candidate, Situation
from vagus_controller.core.failover.early_return import drops_on
from vagus_controller.core.failover.guards import (
    Guard,
    approval_setting,
    check_guards,
    check_running_plan,
    sessions_at_risk,
)
from vagus_controller.core.failover.guards_text import APPROVAL, would_reset
from vagus_controller.core.failover.guards_text import describe as describe_guard
from vagus_controller.core.failover.policy import FailoverPolicy, Intent, Paths, preferred_paths
from vagus_controller.core.failover.policy_text import dropping, unproven
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.core.fleet.pair import parse_pair
from vagus_controller.core.state import ControllerState
from vagus_controller.models.labels import node_label
from vagus_controller.models.phrases import format_ms, path_name
from vagus_controller.models.views import CheckView
from vagus_protocol.durations import seconds

_CHOSEN_BY: Final = {
    "default": "by default",
    "auto": "by an automatic move",
    "operator": "by an operator",
    "reflex": "by an agent's own move",
}


def explain_pair(engine: ControllerState, name: str, now: float) -> tuple[CheckView, ...]:
    """Return the failover policy's checks for the pair named "a--b". Raises KeyError for an unknown pair."""
    pair = parse_pair(name)
    if pair is None or not engine.fleet.has(pair):
        raise KeyError(name)
    checks = explain(engine.failover, engine.fleet, engine.situation(now), pair, now)
    if engine.leadership.leads:
        return checks
    text = f"this controller is on standby: {engine.leadership.reason}"
    return (CheckView(what="leadership", result="block", text=text), *checks)


def explain(
    failover: FailoverPolicy, fleet: Fleet, situation: Situation, pair: Pair, now: float
) -> tuple[CheckView, ...]:
    """Return the checks for a pair, without changing any state.

    They cover the assigned path, the health of each path, the next move, and each rule that can block that move.
    """
    paths = failover.candidates(fleet, pair, now)
    intent = failover.intent(fleet, pair)
    checks = [_assigned(intent, now)]
    for path in paths:
        checks += _path_checks(failover, fleet, situation, paths[path], intent, now)
    if len(paths) < 2:
        monitored = " and ".join(name for name in pair if monitoring.covers_node(fleet, name))
        reason = (
            f"none, because vagus only monitors {monitored}"
            if monitored
            else "no other path is configured at both ends"
        )
        checks.append(_info("next move", reason))
        return tuple(checks)
    return (*checks, *_next_move_checks(failover, fleet, situation, pair, intent, now))


def _assigned(intent: Intent, now: float) -> CheckView:
    text = f"{path_name(intent.path)} is assigned {_CHOSEN_BY[intent.origin]}" if intent.path else "no path is assigned"
    if intent.since:
        text += f", and has been for {seconds(now - intent.since)}"
    if intent.trial_from:
        text += f". The move is being verified, and can be rolled back to {path_name(intent.trial_from)}"
    return _info("assigned", text + (f". Last change: {intent.reason}" if intent.reason else ""))


def _path_checks(
    failover: FailoverPolicy, fleet: Fleet, situation: Situation, candidate: Candidate, intent: Intent, now: float
) -> Iterator[CheckView]:
    link, trial = candidate
    pair, path, name = link.pair, link.path, path_name(link.path)
    for node, peer in (pair, pair[::-1]):
        yield _info(f"{path} at {node}", _describe_report(node_label(node), name, fleet.link(node, peer, path), now))
    why = unproven(candidate)
    proof = f"{name} is proven from both ends"
    if (checked_s := _sleeping_check_age(link, now)) is not None:
        proof = f"the pair is idle and sleeps, and {name} was last checked {seconds(checked_s)} ago"
    yield _check(f"{path} proven", why and f"{name} is not proven, because {why}", proof)
    yield _check(f"{path} alive", headline(link) if link.unusable else "", f"{name} has no confirmed failure")
    if trial is not None:
        times = "move" if trial.failures == 1 else f"{trial.failures} moves"
        when = f"in {seconds(trial.retry_s)}" if trial.retry_s else "now"
        failed = f"the last {times} to {name} failed {seconds(trial.ago_s)} ago, because {trial.reason}"
        yield _info(f"{path} trials", f"{failed}. It can be retried {when}")
    quality = failover.quality
    if quality.mode(situation.members.issuperset(pair)) == "off":
        return
    if link.figures.reading is None:
        yield _info(f"{path} quality", f"there is no current measurement of {name}")
        return
    figures = reading(link.figures.reading)
    problems = impairments(link.figures, quality.impairments(pair, path))
    passed = f"{problems}, but not for long enough to act" if problems else "performs well"
    passed = f"{name} {passed}: {figures}"
    yield _check(f"{path} quality", f"{name} {problems}: {figures}" if quality.troubles(pair, path) else "", passed)
    if path != intent.path and quality.impairments(pair, intent.path):
        block = _not_better(failover, link, failover.links.status(fleet, pair, intent.path, now))
        yield _check(f"{path} better", block, f"{name} has been clearly better than {path_name(intent.path)}")


def _sleeping_check_age(link: LinkStatus, now: float) -> float | None:
    """Return the age of the link's last reply, or None unless every reporting end sleeps."""
    ends = [seen for seen in link.ends if seen is not None]
    if not all(seen.link.asleep for seen in ends):
        return None
    return min((seen.link.proven_s + now - seen.at for seen in ends if seen.link.proven_s is not None), default=None)


def _not_better(failover: FailoverPolicy, link: LinkStatus, current: LinkStatus) -> str:
    quality, pair, path = failover.quality, link.pair, link.path
    if quality.has_been_better(pair, path, current.path):
        return ""
    if quality.is_better(pair, path, current.path):
        return f"{path_name(path)} has not been better for long enough"
    if worse := [
        kind for kind in quality.impairments(pair, path) if kind not in quality.impairments(pair, current.path)
    ]:
        return f"{path_name(path)} {impairments(link.figures, worse)}"
    reach = " against ".join(
        format_ms(each.figures.reading.reach_s) for each in (link, current) if each.figures.reading
    )
    margin = failover.settings.quality.margin
    return f"{path_name(path)} is not better by {margin:.0%}: 99% of messages arrive within {reach}"


def _failback_progress(
    failover: FailoverPolicy, fleet: Fleet, paths: Paths, current: LinkStatus, intent: Intent
) -> Iterator[str]:
    """Describe a pair's progress toward failing back to its primary path, or to the next best path."""
    if intent.origin == "operator" and intent.path != next(iter(paths)):
        yield f"an operator moved the traffic to {path_name(intent.path)}, so only an operator can move it back"
    for path in preferred_paths(list(paths), intent):
        target = paths[path]
        match failover.failback_blocker(target, current):
            case "unproven":
                why = unproven(target)
            case "unhealthy":
                why = describe(target.link)[0]
            case "impaired":
                problems = impairments(target.link.figures, failover.quality.impairments(current.pair, path))
                why = f"it {problems}, and {path_name(current.path)} is better"
            case None if path == next(iter(paths)) and (drops := drops_on(fleet, current.pair, current.path)):
                yield f"traffic moves back without a wait, because {dropping(current.path, drops)}"
                return
            case None:
                good_s = failover.good_for_s(current.pair, path, current.at) or 0.0
                hold_s, usual = failover.damping.hold_s(current.pair), failover.settings.failback_hold_s
                longer = (
                    f". The wait is longer than the usual {seconds(usual)}, because the last failback did not hold"
                    if hold_s > usual
                    else ""
                )
                yield f"{path_name(path)} has worked for {seconds(good_s)} of the required {seconds(hold_s)}{longer}"
                return
        yield f"traffic cannot move back to {path_name(path)}, because {why}"


def _next_move_checks(
    failover: FailoverPolicy, fleet: Fleet, situation: Situation, pair: Pair, intent: Intent, now: float
) -> Iterator[CheckView]:
    if intent.trial_from:
        yield _info("next move", "no other move starts until this one is verified")
        return
    paths = failover.candidates(fleet, pair, now)
    proposal = failover.propose(fleet, situation, pair, paths, now)
    failback = ". Also, ".join(
        _failback_progress(failover, fleet, paths, failover.links.status(fleet, pair, intent.path, now), intent)
    )
    if failback:
        yield _info("failback", failback)
    if proposal is None:
        yield _info("next move", f"traffic stays on {path_name(intent.path)} for now")
    elif proposal.kind == "hold":
        yield _check("next move", proposal.reason, "")
    else:
        urgent = "at once " if proposal.urgent else ""
        yield _info(
            "next move", f"traffic should move {urgent}to {path_name(proposal.path)}, because {proposal.reason}"
        )
    if pair in situation.planned and (proposal is None or not proposal.urgent):
        yield _info("plan", "the move is queued in a later stage of the running plan")
    context = failover.context(fleet, situation, now)
    for guard in check_guards(context, pair, proposal):
        yield _guard(guard)
    approval = approval_setting(context, pair, proposal) if proposal is not None else None
    sessions = sessions_at_risk(fleet, proposal) if proposal is not None else []
    cause = would_reset(sessions) if sessions else APPROVAL[approval] if approval else ""
    yield _check(
        "approval",
        cause and f"an operator must approve the move, because {cause}",
        "no move needs approval",
    )
    yield _guard(check_running_plan(context, proposal))


def _guard(guard: Guard) -> CheckView:
    return CheckView(what=guard.name.value, result="block" if guard.blocks else "pass", text=describe_guard(guard))


def _describe_report(node: str, path: str, seen: LinkSeen | None, now: float) -> str:
    """Describe one node's last report of a link. `path` is the path's name as it appears in a sentence."""
    if seen is None:
        return f"{node} does not report {path}"
    link = seen.link
    text = f"{node} has seen {path} as {link.state.value} for {seconds(link.since_s + now - seen.at)}"
    if link.proven_s is not None:
        text += f", and had its last reply {seconds(link.proven_s + now - seen.at)} ago"
    return f"{text} (reported {seconds(now - seen.at)} ago)"


def _info(what: str, text: str) -> CheckView:
    return CheckView(what=what, result="info", text=text)


def _check(what: str, block: str, passed: str) -> CheckView:
    return CheckView(what=what, result="block" if block else "pass", text=block or passed)

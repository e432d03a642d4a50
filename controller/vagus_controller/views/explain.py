"""Explains why a pair's traffic does or does not move, by listing each check that the failover policy makes.

The explanation calls the same functions as the policy, so the two cannot disagree.
"""

from __future__ import annotations

from collections.abc import Iterator

from vagus_controller.core.detect.link.status import LinkStatus
from vagus_controller.core.detect.link.text import describe, failure, impairments, reading
from vagus_controller.core.engine import Engine
from vagus_controller.core.failover.decision import Candidate, Situation
from vagus_controller.core.failover.guards import Guard, approval_setting, check_guards, check_running_plan
from vagus_controller.core.failover.guards_text import APPROVAL
from vagus_controller.core.failover.guards_text import describe as describe_guard
from vagus_controller.core.failover.policy import FailoverPolicy, Intent, Paths, preferred_paths
from vagus_controller.core.failover.policy_text import unproven
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.core.fleet.pair import parse_pair
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import format_ms
from vagus_controller.models.views import CheckView


def explain_pair(engine: Engine, name: str, now: float) -> tuple[CheckView, ...]:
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
        checks.append(_info("next move", "no other path is configured at both ends"))
        return tuple(checks)
    return (*checks, *_next_move_checks(failover, fleet, situation, pair, intent, now))


def _assigned(intent: Intent, now: float) -> CheckView:
    text = f"{intent.path} ({intent.origin}" + (f", for {seconds(now - intent.since)})" if intent.since else ")")
    if intent.trial_from:
        text += f", on trial; falls back to {intent.trial_from}"
    return _info("assigned", text + (f": {intent.reason}" if intent.reason else ""))


def _path_checks(
    failover: FailoverPolicy, fleet: Fleet, situation: Situation, candidate: Candidate, intent: Intent, now: float
) -> Iterator[CheckView]:
    link, trial = candidate
    pair, path = link.pair, link.path
    for node, peer in (pair, pair[::-1]):
        yield _info(f"{path} at {node}", _describe_report(fleet.link(node, peer, path), now))
    yield _check(f"{path} proven", unproven(candidate), "from both ends")
    yield _check(f"{path} alive", "; ".join(failure(link)) if link.unusable else "", "not down at both ends")
    if trial is not None:
        times = "its last trial" if trial.failures == 1 else f"its last {trial.failures} trials"
        when = f"retrying in {seconds(trial.retry_s)}" if trial.retry_s else "it can be retried"
        yield _info(f"{path} trials", f"failed {times}, {seconds(trial.ago_s)} ago: {trial.reason}; {when}")
    quality = failover.quality
    if quality.mode(situation.members.issuperset(pair)) == "off":
        return
    figures = reading(link.figures.reading)
    if link.figures.reading is None:
        yield _info(f"{path} quality", figures)
        return
    problems = impairments(link.figures, quality.impairments(pair, path))
    passed = f"{problems}, but not for long enough to act; {figures}" if problems else figures
    yield _check(f"{path} quality", f"{problems}; {figures}" if quality.troubles(pair, path) else "", passed)
    if path != intent.path and quality.impairments(pair, intent.path):
        block = _not_better(failover, link, failover.links.status(fleet, pair, intent.path, now))
        yield _check(f"{path} better", block, f"than {intent.path}, by the required margin and for long enough")


def _not_better(failover: FailoverPolicy, link: LinkStatus, current: LinkStatus) -> str:
    quality, pair, path = failover.quality, link.pair, link.path
    if quality.has_been_better(pair, path, current.path):
        return ""
    if quality.is_better(pair, path, current.path):
        return f"{path} has not been better for long enough"
    if worse := [
        kind for kind in quality.impairments(pair, path) if kind not in quality.impairments(pair, current.path)
    ]:
        return f"{path} {impairments(link.figures, worse)}"
    reach = " against ".join(
        format_ms(each.figures.reading.reach_s) for each in (link, current) if each.figures.reading
    )
    return f"{path} is not better by {failover.settings.quality.margin:.0%}: 99 of 100 messages within {reach}"


def _failback_progress(failover: FailoverPolicy, paths: Paths, current: LinkStatus, intent: Intent) -> Iterator[str]:
    """Describe a pair's progress toward failing back to its primary path, or to the next best path."""
    if intent.origin == "operator" and intent.path != next(iter(paths)):
        yield f"an operator switched it to {intent.path}: fail it back manually"
    for path in preferred_paths(list(paths), intent):
        target = paths[path]
        match failover.failback_blocker(target, current):
            case "unproven":
                why = unproven(target)
            case "unhealthy":
                why = describe(target.link)[0]
            case "impaired":
                problems = impairments(target.link.figures, failover.quality.impairments(current.pair, path))
                why = f"it {problems}, and {current.path} is better"
            case None:
                good_s = failover.good_for_s(current.pair, path, current.at) or 0.0
                hold_s, usual = failover.damping.hold_s(current.pair), failover.settings.failback_hold_s
                longer = (
                    f", more than {seconds(usual)} because the last failback did not hold" if hold_s > usual else ""
                )
                yield f"{path} has been good for {seconds(good_s)} of {seconds(hold_s)}{longer}"
                return
        yield f"{path} is not good enough to fail back to: {why}"


def _next_move_checks(
    failover: FailoverPolicy, fleet: Fleet, situation: Situation, pair: Pair, intent: Intent, now: float
) -> Iterator[CheckView]:
    if intent.trial_from:
        yield _info("next move", "none while a move is on trial")
        return
    paths = failover.candidates(fleet, pair, now)
    proposal = failover.propose(fleet, situation, pair, paths, now)
    failback = "; ".join(
        _failback_progress(failover, paths, failover.links.status(fleet, pair, intent.path, now), intent)
    )
    if failback:
        yield _info("failback", failback)
    if proposal is None:
        yield _info("next move", f"none, it stays on {intent.path}; these would block a non-urgent move:")
    elif proposal.kind == "hold":
        yield _check("next move", proposal.reason, "")
    else:
        urgent = ", urgent" if proposal.urgent else ""
        yield _info("next move", f"{proposal.kind} to {proposal.path}{urgent}: {proposal.reason}")
    if pair in situation.planned and (proposal is None or not proposal.urgent):
        yield _info("plan", "it is queued in a later stage of the running plan")
    context = failover.context(fleet, situation, now)
    for guard in check_guards(context, pair, proposal):
        yield _guard(guard)
    approval = approval_setting(context, pair, proposal) if proposal is not None else None
    yield _check("approval", f"an operator must approve: {APPROVAL[approval]}" if approval else "", "none is needed")
    yield _guard(check_running_plan(context, proposal))


def _guard(guard: Guard) -> CheckView:
    return CheckView(what=guard.name.value, result="block" if guard.blocks else "pass", text=describe_guard(guard))


def _describe_report(seen: LinkSeen | None, now: float) -> str:
    """Format one node's report of a link as text."""
    if seen is None:
        return "does not report it"
    link = seen.link
    parts = [f"{link.state.value} for {seconds(link.since_s + now - seen.at)}"]
    if link.reason:
        parts.append(link.reason)
    if link.proven_s is not None:
        parts.append(f"last reply {seconds(link.proven_s + now - seen.at)} ago")
    if link.obstacle:
        parts.append(link.obstacle)
    return ", ".join(parts) + f" (reported {seconds(now - seen.at)} ago)"


def _info(what: str, text: str) -> CheckView:
    return CheckView(what=what, result="info", text=text)


def _check(what: str, block: str, passed: str) -> CheckView:
    return CheckView(what=what, result="block" if block else "pass", text=block or passed)

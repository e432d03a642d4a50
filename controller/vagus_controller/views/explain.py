"""Explains the failover policy's checks for a pair, in order, using the same predicates that make the decision."""

from __future__ import annotations

from collections.abc import Iterator

from vagus_controller.core.detect.link.status import Judgement
from vagus_controller.core.detect.link.text import describe, failure, impairments, reading
from vagus_controller.core.engine import Brain
from vagus_controller.core.failover.decision import Candidate, Situation
from vagus_controller.core.failover.guards import Guard, busy, guards, recommended
from vagus_controller.core.failover.guards_text import APPROVAL
from vagus_controller.core.failover.guards_text import describe as describe_guard
from vagus_controller.core.failover.policy import Failover, Intent, Paths, preferred
from vagus_controller.core.failover.policy_text import unproven
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.core.fleet.pair import pair_named
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import ms
from vagus_controller.models.views import CheckView


def explain_pair(brain: Brain, name: str, now: float) -> tuple[CheckView, ...]:
    """Return the failover policy's checks for the pair named "a--b". Raises KeyError for an unknown pair."""
    pair = pair_named(name)
    if pair is None or not brain.fleet.has(pair):
        raise KeyError(name)
    checks = explain(brain.failover, brain.fleet, brain.situation(now), pair, now)
    if brain.leadership.leads:
        return checks
    text = f"this controller is on standby: {brain.leadership.reason}"
    return (CheckView(what="leadership", result="block", text=text), *checks)


def explain(failover: Failover, fleet: Fleet, situation: Situation, pair: Pair, now: float) -> tuple[CheckView, ...]:
    """Return checks for a pair's assignment, each path, its next move and each guard, without changing any state."""
    paths = failover.candidates(fleet, pair, now)
    intent = failover.intent(fleet, pair)
    checks = [_assigned(intent, now)]
    for path in paths:
        checks += _path(failover, fleet, situation, paths[path], intent, now)
    if len(paths) < 2:
        checks.append(_info("next move", "no other path is configured at both ends"))
        return tuple(checks)
    return (*checks, *_wish(failover, fleet, situation, pair, intent, now))


def _assigned(intent: Intent, now: float) -> CheckView:
    words = f"{intent.path} ({intent.origin}" + (f", for {seconds(now - intent.since)})" if intent.since else ")")
    if intent.trial_from:
        words += f", on trial; falls back to {intent.trial_from}"
    return _info("assigned", words + (f": {intent.reason}" if intent.reason else ""))


def _path(
    failover: Failover, fleet: Fleet, situation: Situation, candidate: Candidate, intent: Intent, now: float
) -> Iterator[CheckView]:
    link, trial = candidate
    pair, path = link.pair, link.path
    for node, peer in (pair, pair[::-1]):
        yield _info(f"{path} at {node}", _told(fleet.link(node, peer, path), now))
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
    wrong = impairments(link.figures, quality.unease(pair, path))
    passed = f"{wrong}, but not for long enough to act; {figures}" if wrong else figures
    yield _check(f"{path} quality", f"{wrong}; {figures}" if quality.troubles(pair, path) else "", passed)
    if path != intent.path and quality.unease(pair, intent.path):
        block = _not_better(failover, link, failover.links.judge(fleet, pair, intent.path, now))
        yield _check(f"{path} better", block, f"than {intent.path}, by the required margin and for long enough")


def _not_better(failover: Failover, link: Judgement, here: Judgement) -> str:
    quality, pair, path = failover.quality, link.pair, link.path
    if quality.has_been_better(pair, path, here.path):
        return ""
    if quality.is_better(pair, path, here.path):
        return f"{path} has not been better for long enough"
    if worse := [kind for kind in quality.unease(pair, path) if kind not in quality.unease(pair, here.path)]:
        return f"{path} {impairments(link.figures, worse)}"
    reach = " against ".join(ms(each.figures.reading.reach_s) for each in (link, here) if each.figures.reading)
    return f"{path} is not better by {failover.settings.quality.margin:.0%}: 99 of 100 messages within {reach}"


def _failback(failover: Failover, paths: Paths, here: Judgement, intent: Intent) -> Iterator[str]:
    """Describe a pair's progress toward failing back to its primary path, or to the next best path."""
    if intent.origin == "operator" and intent.path != next(iter(paths)):
        yield f"an operator switched it to {intent.path}: fail it back manually"
    for path in preferred(list(paths), intent):
        home = paths[path]
        match failover.failback_blocker(home, here):
            case "unproven":
                why = unproven(home)
            case "unhealthy":
                why = describe(home.link)[0]
            case "impaired":
                wrong = impairments(home.link.figures, failover.quality.unease(here.pair, path))
                why = f"it {wrong}, and {here.path} is better"
            case None:
                good_s = failover.good_for_s(here.pair, path, here.at) or 0.0
                hold_s, usual = failover.damping.hold_s(here.pair), failover.settings.failback_hold_s
                longer = (
                    f", more than {seconds(usual)} because the last failback did not hold" if hold_s > usual else ""
                )
                yield f"{path} has been good for {seconds(good_s)} of {seconds(hold_s)}{longer}"
                return
        yield f"{path} is not good enough to fail back to: {why}"


def _wish(
    failover: Failover, fleet: Fleet, situation: Situation, pair: Pair, intent: Intent, now: float
) -> Iterator[CheckView]:
    if intent.trial_from:
        yield _info("next move", "none while a move is on trial")
        return
    paths = failover.candidates(fleet, pair, now)
    wish = failover.wish(fleet, situation, pair, paths, now)
    failback = "; ".join(_failback(failover, paths, failover.links.judge(fleet, pair, intent.path, now), intent))
    if failback:
        yield _info("failback", failback)
    if wish is None:
        yield _info("next move", f"none, it stays on {intent.path}; these would block a non-urgent move:")
    elif wish.kind == "hold":
        yield _check("next move", wish.reason, "")
    else:
        urgent = ", urgent" if wish.urgent else ""
        yield _info("next move", f"{wish.kind} to {wish.path}{urgent}: {wish.reason}")
    if pair in situation.planned and (wish is None or not wish.urgent):
        yield _info("plan", "it is queued in a later stage of the running plan")
    context = failover.context(fleet, situation, now)
    for guard in guards(context, pair, wish):
        yield _guard(guard)
    approval = recommended(context, pair, wish) if wish is not None else None
    yield _check("approval", f"an operator must approve: {APPROVAL[approval]}" if approval else "", "none is needed")
    yield _guard(busy(context, wish))


def _guard(guard: Guard) -> CheckView:
    return CheckView(what=guard.name.value, result="block" if guard.blocks else "pass", text=describe_guard(guard))


def _told(seen: LinkSeen | None, now: float) -> str:
    """Format one node's report of a link as text."""
    if seen is None:
        return "does not report it"
    link = seen.link
    words = [f"{link.state.value} for {seconds(link.since_s + now - seen.at)}"]
    if link.reason:
        words.append(link.reason)
    if link.proven_s is not None:
        words.append(f"last reply {seconds(link.proven_s + now - seen.at)} ago")
    if link.obstacle:
        words.append(link.obstacle)
    return ", ".join(words) + f" (reported {seconds(now - seen.at)} ago)"


def _info(what: str, text: str) -> CheckView:
    return CheckView(what=what, result="info", text=text)


def _check(what: str, block: str, passed: str) -> CheckView:
    return CheckView(what=what, result="block" if block else "pass", text=block or passed)

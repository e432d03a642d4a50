"""Summarises a pair for the operator: what is happening, whether to act, and what vagus does next.

The summary depends only on the present state, so it never describes a fault that has cleared. The advice on how to
fix a fault comes from the account.
"""

from __future__ import annotations

from collections.abc import Sequence

from vagus_controller.core.detect.link import tailnet_text
from vagus_controller.core.detect.link.status import UNUSABLE, Condition, LinkStatus
from vagus_controller.core.failover.decision import Candidate, Intent, Situation
from vagus_controller.core.failover.early_return import drops_on
from vagus_controller.core.failover.policy import Paths, preferred_paths
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.access import locking_ends
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents.entries import Entry
from vagus_controller.core.state import ControllerState
from vagus_controller.models.records import Severity
from vagus_controller.models.views import SummaryView
from vagus_controller.views import pair_summary_text as text
from vagus_protocol.messages import Report


def summarize(
    engine: ControllerState, situation: Situation, pair: Pair, paths: Paths, faults: Sequence[Entry], now: float
) -> SummaryView:
    """`paths` is the result of `FailoverPolicy.candidates`. `faults` are the account's entries for the pair."""
    fleet = engine.fleet
    intent = engine.failover.intent(fleet, pair)
    current = paths.get(intent.path)
    if engine.observer.state == "blind":
        return text.blind(pair)
    if current is None:
        return text.no_path(pair, intent.path)
    silent = [node for node, end in zip(pair, current.link.ends, strict=True) if end is None]
    if len(silent) == 2:
        return text.unreported(pair)
    if intent.trial_from:
        return text.moving(pair, intent)
    primary = next(iter(paths.values())).link
    if primary.condition is Condition.HIDDEN:
        return text.hidden(current.link, tailnet_text.connect_pair(fleet, pair))
    faults = [each for each in faults if each.kind != "move"]
    if faults and primary.outage is not None and locking_ends(fleet, pair):
        return text.explained(pair, faults[0], flows=False)
    others = [candidate for candidate in paths.values() if candidate is not current]
    waiting = engine.failover.waiting(pair)
    if waiting is not None and waiting.kind == "recommend":
        return text.needs_approval(current.link, waiting)
    if waiting is not None and waiting.guard:
        return text.blocked(current.link, waiting)
    is_down = current.link.unusable or current.link.condition in UNUSABLE
    if faults and is_down and silent and not any(candidate.proven for candidate in others):
        ends = (end for candidate in paths.values() for end in candidate.link.ends if end is not None)
        answers_pings = any(end.link.current and end.link.pinged_s is not None for end in ends)
        fault = next((each for each in faults if each.kind == "liveness"), faults[0])
        return text.explained(pair, fault, flows=answers_pings)
    if current.link.unusable and monitoring.covers_pair(fleet, pair) and monitoring.has_traffic(fleet, pair) is False:
        return text.idle(current.link, _advice(faults, current.link.path))
    if current.link.unusable:
        return text.cut_off(current.link, others, _advice(faults, current.link.path), held=intent.origin == "operator")
    if intent.path != next(iter(paths)):
        return _off_primary(engine, situation, paths, current, intent, _advice(faults, primary.path), now)
    if provisional := _provisional_path(fleet, current.link):
        return text.provisional(current.link, provisional)
    return _on_primary(fleet, current, others, _advice(faults, current.link.path))


def _provisional_path(fleet: Fleet, primary: LinkStatus) -> str:
    """Return the path that carries the traffic while the agents wait for a link that has slept, or ""."""
    for node, peer, end in zip(primary.pair, primary.pair[::-1], primary.ends, strict=True):
        observed = fleet.nodes[node].observed if end is not None and end.link.asleep else None
        if observed is not None and (path := observed.paths.get(peer, "")) not in ("", primary.path):
            return path
    return ""


def _on_primary(fleet: Fleet, current: Candidate, others: list[Candidate], advice: str) -> SummaryView:
    if not _is_working(current):
        return text.unconfirmed(current.link)
    standby = next(filter(_is_working, others), None)
    if current.link.severity in (Severity.WARNING, Severity.CRITICAL):
        return text.degraded(current.link, standby, advice if standby is None else "", has_others=bool(others))
    if monitoring.covers_pair(fleet, current.link.pair):
        return text.monitored(current.link)
    if standby is None:
        return text.unprotected(current.link, others, advice)
    return text.healthy(current.link, standby.link, _probe_rule(fleet, current.link))


def _probe_rule(fleet: Fleet, link: LinkStatus) -> str:
    """Return advice on the access rule that the pair's probes lack, or "". No rule helps while the shields are up."""
    refusing = [node for node, end in zip(link.pair, link.ends, strict=True) if end and end.link.refuses_probes]
    refusing = [node for node in refusing if not _has_shields_up(fleet.nodes[node].report)]
    return tailnet_text.admit_probes(fleet, link.pair, refusing) if refusing else ""


def _has_shields_up(report: Report | None) -> bool:
    return report is not None and report.access is not None and report.access.shields_up


def _advice(faults: Sequence[Entry], path: str) -> str:
    """Return the advice for the fault of `path`, or else for the pair's most severe fault."""
    return min(faults, key=lambda each: each.path not in ("", path)).advice if faults else ""


def _is_working(candidate: Candidate) -> bool:
    """Return whether the path is proven. An agent's brief suspicion is ignored, because it usually passes."""
    return candidate.proven or (candidate.link.is_only_suspect and not candidate.backs_off)


def _off_primary(
    engine: ControllerState,
    situation: Situation,
    paths: Paths,
    current: Candidate,
    intent: Intent,
    advice: str,
    now: float,
) -> SummaryView:
    failover, pair = engine.failover, current.link.pair
    if intent.origin == "operator":
        return text.held(current.link)
    preferred = [paths[path] for path in preferred_paths(list(paths), intent)]
    recovered = [(each, s) for each in preferred if (s := failover.good_for_s(pair, each.link.path, now)) is not None]
    is_early = bool(drops_on(engine.fleet, pair, current.link.path))
    hold_s = 0.0 if is_early else failover.damping.hold_s(pair)
    guard = failover.blocking_guard(engine.fleet, situation, pair, now)
    terms = text.Failback(hold_s, guard, needs_approval=failover.settings.mode == "recommend")
    if recovered:
        target, good_s = recovered[0]
        left_s = 0.0 if is_early else max(hold_s - good_s, failover.damping.flaps(pair, now).left_s)
        return text.recovering(current.link, target.link, left_s, terms)
    primary = preferred[0]
    advice = advice if primary.link.unusable else ""
    return text.failed_over(current.link, primary, failover.failback_blocker(primary, current.link), terms, advice)

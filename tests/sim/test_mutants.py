"""Tests that the simulation detects a deliberate bug in the code behind each invariant.

A mutant is the product with one function replaced, as a careless change might leave it. Each mutant is listed with a
seed whose schedule detects it. If that seed stops working after a product change, the test searches all seeds. The
links are only modelled here, which keeps that search short.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from ipaddress import ip_network
from typing import Any

import pytest
from msgspec import structs

from sim import controller, run, schedule, settings
from sim.invariants import DESCRIPTIONS
from vagus_agent.failover.routing import layout, steering
from vagus_agent.failover.selection import reflex, selector
from vagus_agent.links.assigned import fencing
from vagus_agent.links.routes.lookup import destinations
from vagus_agent.loop.core import engine
from vagus_controller.core.detect.link import ends, evaluation, status
from vagus_controller.core.failover import agent_moves, damping, guards, pauses, permits, policy, windows
from vagus_controller.core.fleet import fleet
from vagus_controller.core.incidents import causes, incident, lifecycle, scopes
from vagus_controller.core.leader import leadership, predecessor
from vagus_controller.core.moves import drills, transaction
from vagus_controller.core.notifications.news import ChannelNews
from vagus_controller.core.notifications.policy import NotificationPolicy
from vagus_controller.core.notifications.saved import NotificationState
from vagus_controller.core.notifications.summaries import Summaries
from vagus_protocol import signing
from vagus_protocol.codec import decode
from vagus_protocol.messages import Desired, LinkState

Patch = Callable[[pytest.MonkeyPatch], None]

# The simulation must detect each deliberate bug within this many seeds. The limit is four times as high for a bug in
# the drill code, because its test skips the seeds that have no drill or only two nodes.
_SEEDS = 1500


def _accepts_any_epoch(patch: pytest.MonkeyPatch) -> None:
    """Make an agent accept outdated decisions, by ignoring the epoch and generation numbers that order them."""
    original = fencing.evaluate

    def mutant(message: Desired, last: fencing.AcceptedDesired, config: Any) -> Any:
        return original(message, fencing.AcceptedDesired(-1, -1, last.assignments, last.trials), config)

    patch.setattr(fencing, "evaluate", mutant)


def _applies_refused_message(patch: pytest.MonkeyPatch) -> None:
    """Make an agent apply the paths of an outdated decision, although it still remembers that it has a newer one."""
    original = fencing.evaluate

    def mutant(message: Desired, last: fencing.AcceptedDesired, config: Any) -> Any:
        verdict = original(message, last, config)
        if isinstance(verdict, fencing.Refusal) and (message.epoch, message.generation) < last.term:
            paths = {peer: assignment.path for peer, assignment in message.assignments.items()}
            return fencing.AcceptedDesired(last.epoch, last.generation, paths, {}, last.author)
        return verdict

    patch.setattr(fencing, "evaluate", mutant)


def _skips_signature_check(patch: pytest.MonkeyPatch) -> None:
    """Make an agent accept a decision without checking its signature or the node that it is addressed to."""

    def mutant(payload: bytes, key: bytes, fleet_name: str, node: str) -> Any:
        return decode(bytes(signing._envelope.decode(payload).body), Desired)

    patch.setattr(engine, "open_sealed", mutant)


def _reuses_epoch(patch: pytest.MonkeyPatch) -> None:
    """Make a new leader reuse its predecessor's epoch number, and make agents ignore who sent a decision."""
    original = fencing.evaluate

    def trusting(message: Desired, last: fencing.AcceptedDesired, config: Any) -> Any:
        anonymous = replace(last, author="")
        verdict = original(message, anonymous, config)
        return last if verdict is anonymous else verdict

    patch.setattr(fencing, "evaluate", trusting)
    lead = leadership.Leadership._lead

    def mutant(self: leadership.Leadership, reason: str) -> Any:
        self._max_epoch = max(self._max_epoch - 1, 0)
        return lead(self, reason)

    patch.setattr(leadership.Leadership, "_lead", mutant)


def _publishes_to_one_end(patch: pytest.MonkeyPatch) -> None:
    publish = controller.SimOutbox.publish

    def mutant(self: Any, topic: str, payload: bytes) -> None:
        if not topic.endswith("/b/desired"):
            publish(self, topic, payload)

    patch.setattr(controller.SimOutbox, "publish", mutant)


def _misses_dead_paths(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ends, "confirmed_outage", lambda *_: None)
    patch.setattr(evaluation.LinkEvaluator, "_outage_condition", lambda *_: status.Condition.UP)


def _stays_on_a_black_hole(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(policy, "_must_leave", lambda link, _: link.dead)


def _fails_back_to_a_black_hole(patch: pytest.MonkeyPatch) -> None:
    """Fail back as soon as small probes are answered, even if the path drops full-size packets."""
    patch.setattr(
        policy.FailoverPolicy,
        "failback_blocker",
        lambda _self, primary, _: "unproven" if primary.link.missing else None,
    )
    patch.setattr(policy.FailoverPolicy, "limitation", lambda *_: None)


def _ignores_pauses(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(pauses.Pauses, "covering", lambda *_: None)


def _ignores_maintenance(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(windows.Windows, "covering", lambda *_: "")


def _ignores_opt_out(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(guards, "_check_opt_out", lambda *_: guards.Guard(guards.GuardName.OPT_OUT))


def _skips_approval(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(policy, "approval_setting", lambda *_: None)


def _needs_no_permit(patch: pytest.MonkeyPatch) -> None:
    decide = reflex.decide
    patch.setattr(reflex, "decide", lambda *args, **options: decide(*args[:-1], True, **options))


def _withdraws_no_permit(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(permits, "held_nodes", lambda _: frozenset())


def _never_stops_copies(patch: pytest.MonkeyPatch) -> None:
    allows_copies = permits.Permits.allows_copies
    patch.setattr(
        permits.Permits,
        "would_fail_over",
        lambda self, pair: allows_copies(self, pair) and pair not in self.backing_off,
    )
    patch.setattr(permits.Permits, "allows_copies", lambda *_: True)


def _adopts_before_the_link_event_arrives(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(agent_moves.AgentMoves, "awaits_report", lambda *_: False)


def _drills_in_maintenance(patch: pytest.MonkeyPatch) -> None:
    """Start a scheduled drill as if an operator had requested it, which ignores maintenance windows."""
    unfit = drills.Drills._skip_reason
    patch.setattr(drills.Drills, "_skip_reason", lambda self, pair, _automatic, now: unfit(self, pair, False, now))


def _blames_the_path_for_quorum(patch: pytest.MonkeyPatch) -> None:
    """Move etcd members off a healthy primary path whenever quorum is lost."""
    original = policy.FailoverPolicy.propose

    def mutant(self: Any, fleet_: Any, situation: Any, pair: Any, paths: Any, now: float) -> Any:
        first = paths[settings.PATHS[0]]
        blamed = structs.replace(first.link, condition=status.Condition.DEGRADED, states=(LinkState.DEGRADED,) * 2)
        paths = paths | {blamed.path: first._replace(link=blamed)} if first.proven else paths
        return original(self, fleet_, situation, pair, paths, now)

    patch.setattr(policy.FailoverPolicy, "propose", mutant)


def _ignores_impaired_paths(patch: pytest.MonkeyPatch) -> None:
    """Leave etcd members on a slow or lossy path, even when they have lost quorum."""
    patch.setattr(policy.FailoverPolicy, "_quorum_loss", lambda *_: None)
    patch.setattr(policy.FailoverPolicy, "_propose_better_path", lambda *_: None)


def _fails_back_without_damping(patch: pytest.MonkeyPatch) -> None:
    """Fail back as soon as the primary path works again, without waiting, so that etcd loses quorum repeatedly."""
    patch.setattr(
        policy.FailoverPolicy, "failback_blocker", lambda _self, primary, _here: None if primary.proven else "unproven"
    )
    patch.setattr(damping.FlapDamper, "hold_s", lambda self, _: 0.0)
    patch.setattr(damping.FlapDamper, "reusable_in", lambda *_: 0.0)


def _drills_during_incidents(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(drills.Drills, "_fleet_problem", lambda *_: None)


def _checks_incidents_only_at_drill_start(patch: pytest.MonkeyPatch) -> None:
    """Keep a drill running when other pairs develop problems after it has started."""
    incident = drills.Drills._fleet_problem
    patch.setattr(
        drills.Drills,
        "_fleet_problem",
        lambda self, now, drilled=None: None if drilled is not None else incident(self, now),
    )


def _never_interrupts_drills(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(drills.Drills, "interrupt", lambda *_: None)
    patch.setattr(drills.Drills, "watch", lambda *_: None)


def _confirms_a_drill(patch: pytest.MonkeyPatch) -> None:
    """Keep a pair on the backup after a successful drill, as after an ordinary move, instead of moving it back."""
    patch.setattr(transaction.Executor, "_succeed", lambda self, run, trial, text, _: self._confirm(run, trial, text))


def _inherits_a_drill_as_a_move(patch: pytest.MonkeyPatch) -> None:
    original = predecessor.Predecessor.record

    def mutant(self: Any, message: Desired) -> None:
        assignments = message.assignments.items()
        moves = {
            peer: structs.replace(assignment, trial=False) if assignment.drill else assignment
            for peer, assignment in assignments
        }
        original(self, structs.replace(message, assignments=moves))

    patch.setattr(predecessor.Predecessor, "record", mutant)


def _undoes_reflex_unchecked(patch: pytest.MonkeyPatch) -> None:
    """Make an agent that left a path by itself return to it without checking that the path works."""
    decide = reflex.decide

    def mutant(
        mode: Any, orphaned: bool, peer: str, links: Any, assigned: str, held: str | None, permit: bool, drops: bool
    ) -> Any:
        if held is not None:
            return reflex.ReflexMove(peer, None, "back to the assigned path")
        return decide(mode, orphaned, peer, links, assigned, held, permit, drops=drops)

    patch.setattr(reflex, "decide", mutant)


def _writes_a_default_route(patch: pytest.MonkeyPatch) -> None:
    real = destinations
    patch.setattr(layout, "destinations", lambda peer: (*real(peer), ip_network("0.0.0.0/0")))


def _extends_trial_deadline(patch: pytest.MonkeyPatch) -> None:
    def mutant(self: Any, peer: str, trial: Any) -> None:
        trial.deadline += 3600.0

    patch.setattr(selector.PathSelector, "_expire_trial", mutant)


def _clears_only_overrides(patch: pytest.MonkeyPatch) -> None:
    clear = steering.clear

    async def mutant(kernel: Any, config: Any, overrides_only: bool) -> list[str]:
        return await clear(kernel, config, True)

    patch.setattr(steering, "clear", mutant)


def _raises_on_duplicate_message(patch: pytest.MonkeyPatch) -> None:
    on_observed = fleet.Fleet.on_observed

    def mutant(self: Any, observed: Any, now: float) -> Any:
        state = self.nodes.get(observed.node)
        if state is not None and state.observed == observed:
            raise ValueError("duplicate message")
        return on_observed(self, observed, now)

    patch.setattr(fleet.Fleet, "on_observed", mutant)


def _trusts_retained_presence(patch: pytest.MonkeyPatch) -> None:
    on_controller = selector.PathSelector.on_controller

    def mutant(self: Any, name: str, presence: Any, now: float, *, retained: bool = False) -> None:
        on_controller(self, name, presence, now)

    patch.setattr(selector.PathSelector, "on_controller", mutant)


def _never_resolves_incidents(patch: pytest.MonkeyPatch) -> None:
    original = lifecycle.classify_verdict
    patch.setattr(
        lifecycle, "classify_verdict", lambda verdict: {"good": "unsure"}.get(found := original(verdict), found)
    )


def _keeps_trouble_in_two_incidents(patch: pytest.MonkeyPatch) -> None:
    """Keep a problem in its old incident when the problem moves to another incident, so that it appears in both."""
    patch.setattr(incident.Incident, "remove_trouble", lambda *_, belonged: None)


def _forgets_sent_notifications(patch: pytest.MonkeyPatch) -> None:
    """Make a restarted controller forget which notifications it has sent."""
    restore = NotificationPolicy.restore
    patch.setattr(
        NotificationPolicy,
        "restore",
        lambda self, _, known, now: restore(self, NotificationState(), known, now),
    )


def _hides_a_fault_in_an_old_incident(patch: pytest.MonkeyPatch) -> None:
    """Hide a new link failure in the incident of an earlier node failure, so that nobody is notified of it."""
    patch.setattr(causes, "_grace_s", lambda _: math.inf)


def _sends_no_update(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ChannelNews, "_is_outdated", lambda *_, wanted: False)


def _keeps_predecessors_alert(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Summaries, "pop_due", lambda *_: [])


def _blames_the_other_path(patch: pytest.MonkeyPatch) -> None:
    own_cause = scopes.own_cause

    def mutant(key: scopes.Key) -> scopes.IncidentCause:
        cause = own_cause(key)
        other = {settings.PATHS[0]: settings.PATHS[1], settings.PATHS[1]: settings.PATHS[0]}
        return cause._replace(path=other.get(cause.path, ""))

    patch.setattr(causes, "own_cause", mutant)


MUTANTS: tuple[tuple[str, Patch, int], ...] = (
    ("no-stale-desired", _accepts_any_epoch, 77),
    ("known-author", _skips_signature_check, 8),
    ("one-leader-per-epoch", _reuses_epoch, 0),
    ("ends-agree", _applies_refused_message, 554),
    ("converges", _publishes_to_one_end, 3),
    ("leader-known", _trusts_retained_presence, 25),
    ("no-dead-path", _misses_dead_paths, 32),
    ("no-unusable-path", _stays_on_a_black_hole, 4),
    ("no-unusable-path", _fails_back_to_a_black_hole, 4),
    ("no-move-while-held", _ignores_pauses, 166),
    ("no-move-while-held", _ignores_maintenance, 84),
    ("no-move-while-held", _drills_in_maintenance, 249),
    ("no-move-while-held", _ignores_opt_out, 180),
    ("no-move-while-held", _skips_approval, 32),
    ("permit-needed", _needs_no_permit, 32),
    ("permit-needed", _withdraws_no_permit, 43),
    ("permit-needed", _never_stops_copies, 43),
    ("permit-is-failover", _adopts_before_the_link_event_arrives, 605),
    ("only-with-cause", _blames_the_path_for_quorum, 288),
    ("quorum-regained", _ignores_impaired_paths, 0),
    ("moves-bounded", _undoes_reflex_unchecked, 21),
    ("moves-bounded", _fails_back_without_damping, 147),
    ("drill-only-when-healthy", _drills_during_incidents, 26),
    ("drill-only-when-healthy", _checks_incidents_only_at_drill_start, 1788),
    ("drill-only-when-healthy", _never_interrupts_drills, 84),
    ("drill-leaves-nothing", _confirms_a_drill, 246),
    ("drill-leaves-nothing", _inherits_a_drill_as_a_move, 268),
    ("own-prefixes-only", _writes_a_default_route, 0),
    ("trial-ends", _extends_trial_deadline, 48),
    ("clear-leaves-nothing", _clears_only_overrides, 0),
    ("incident-ends", _never_resolves_incidents, 0),
    ("one-incident", _keeps_trouble_in_two_incidents, 0),
    ("notified-once", _forgets_sent_notifications, 319),
    ("last-notification-true", _hides_a_fault_in_an_old_incident, 11),
    ("last-notification-true", _sends_no_update, 40),
    ("last-notification-true", _keeps_predecessors_alert, 849),
    ("alarm-with-cause", _blames_the_other_path, 3),
    ("no-exception", _raises_on_duplicate_message, 7),
)


def test_every_invariant_has_a_deliberate_bug_that_violates_it() -> None:
    # test_harm.py has the bugs for "no-harm".
    assert {invariant for invariant, *_ in MUTANTS} == DESCRIPTIONS.keys() - {"no-harm"}


def _candidates(invariant: str) -> Sequence[int]:
    if not invariant.startswith("drill"):
        return range(_SEEDS)
    drawn = [schedule.draw(seed, probed=False) for seed in range(4 * _SEEDS)]
    return [plan.seed for plan in drawn if len(plan.nodes) > 2 and any("drill" in str(fault) for fault in plan.faults)]


@pytest.mark.parametrize(
    ("invariant", "mutant", "seed"), [pytest.param(*each, id=f"{each[0]}-{each[1].__name__}") for each in MUTANTS]
)
def test_simulation_detects_each_deliberate_bug(
    invariant: str,
    mutant: Patch,
    seed: int,
    monkeypatch: pytest.MonkeyPatch,
    jobs: int,
    capsys: pytest.CaptureFixture[str],
) -> None:
    mutant(monkeypatch)
    violation, _ = run.run_seed(seed, probed=False)
    if violation is not None and violation.name == invariant:
        return
    seeds = _candidates(invariant)
    # The worker processes are forked from this process, so they inherit the patched code.
    for batch in run.run_seeds(seeds, jobs, probed=False, chunk=5):
        for failure in batch.failures:
            if failure.invariant == invariant:
                with capsys.disabled():
                    print(f"\nTo skip this search, set the seed of {mutant.__name__} to {failure.seed} in {__file__}")
                return
    pytest.fail(f"none of {len(seeds)} schedules violated {invariant}")

"""Tests that the simulation detects a deliberate bug in the code behind each invariant.

A mutant is the product with one function replaced, as a careless change might leave it. Each mutant is listed with a
seed whose schedule detects it. If that seed stops working after a product change, the test searches all seeds.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from ipaddress import ip_network
from typing import Any

import pytest
from msgspec import structs

from sim import chief, member, run, schedule, settings
from sim.invariants import SENTENCES
from vagus_agent.failover import fencing, reflex, selector
from vagus_agent.routing import layout, steering
from vagus_controller.core.detect.link import ends, evaluation
from vagus_controller.core.detect.link import status as judgement
from vagus_controller.core.failover import agent_moves, damping, guards, pauses, permits, policy, windows
from vagus_controller.core.fleet import fleet
from vagus_controller.core.incidents import correlation, incident, lifecycle, scopes
from vagus_controller.core.incidents import notifications as notices
from vagus_controller.core.leader import leadership, predecessor
from vagus_controller.core.moves import drills, transaction
from vagus_protocol import signing
from vagus_protocol.codec import decode
from vagus_protocol.messages import Desired, LinkState

Patch = Callable[[pytest.MonkeyPatch], None]

# The number of seeds within which a mutant must be detected. Drill mutants search four times as many, but only
# schedules with a drill and more than two nodes.
_SEEDS = 1500


def _takes_any_word(patch: pytest.MonkeyPatch) -> None:
    """Break fencing, so that an agent accepts a message regardless of its epoch and generation."""
    judge = fencing.judge

    def mutant(message: Desired, last: fencing.Accepted, config: Any) -> Any:
        return judge(message, fencing.Accepted(-1, -1, last.assignments, last.trials), config)

    patch.setattr(fencing, "judge", mutant)


def _follows_what_it_refuses(patch: pytest.MonkeyPatch) -> None:
    """Make an agent apply the paths of an outdated message while keeping its newer epoch and generation."""
    judge = fencing.judge

    def mutant(message: Desired, last: fencing.Accepted, config: Any) -> Any:
        verdict = judge(message, last, config)
        if isinstance(verdict, fencing.Refusal) and (message.epoch, message.generation) < last.term:
            paths = {peer: word.path for peer, word in message.assignments.items()}
            return fencing.Accepted(last.epoch, last.generation, paths, {}, last.author)
        return verdict

    patch.setattr(fencing, "judge", mutant)


def _reads_no_address(patch: pytest.MonkeyPatch) -> None:
    """Make an agent accept a `Desired` message without checking its signature or addressee."""

    def mutant(payload: bytes, key: bytes, fleet_name: str, node: str) -> Any:
        return decode(bytes(signing._envelope.decode(payload).body), Desired)

    patch.setattr(member, "open_sealed", mutant)


def _never_counts_epochs_up(patch: pytest.MonkeyPatch) -> None:
    """Make a new leader reuse the previous epoch, and make agents ignore which controller sent a message."""
    judge = fencing.judge

    def trusting(message: Desired, last: fencing.Accepted, config: Any) -> Any:
        known = replace(last, author="")
        verdict = judge(message, known, config)
        return last if verdict is known else verdict

    patch.setattr(fencing, "judge", trusting)
    lead = leadership.Leadership._lead

    def mutant(self: leadership.Leadership, reason: str) -> Any:
        self._seen = max(self._seen - 1, 0)
        return lead(self, reason)

    patch.setattr(leadership.Leadership, "_lead", mutant)


def _tells_one_end(patch: pytest.MonkeyPatch) -> None:
    publish = chief._Outbox.publish

    def mutant(self: Any, topic: str, payload: bytes) -> None:
        if not topic.endswith("/b/desired"):
            publish(self, topic, payload)

    patch.setattr(chief._Outbox, "publish", mutant)


def _sees_no_death(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ends, "confirmed_outage", lambda *_: None)
    patch.setattr(evaluation.LinkJudge, "_of_outage", lambda *_: judgement.Condition.UP)


def _stays_on_a_black_hole(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(policy, "_must_leave", lambda link, _: link.dead)


def _fails_back_to_a_black_hole(patch: pytest.MonkeyPatch) -> None:
    """Treat replies to small probes as enough proof to fail back."""
    patch.setattr(policy.Failover, "failback_blocker", lambda _self, home, _: "unproven" if home.link.missing else None)
    patch.setattr(policy.Failover, "limitation", lambda *_: None)


def _knows_no_pause(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(pauses.Pauses, "on", lambda *_: None)


def _knows_no_maintenance(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(windows.Windows, "over", lambda *_: "")


def _overrules_a_node(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(guards, "_opt_out", lambda *_: guards.Guard(guards.Name.OPT_OUT))


def _asks_nobody(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(policy, "recommended", lambda *_: None)


def _needs_no_permit(patch: pytest.MonkeyPatch) -> None:
    decide = reflex.decide
    patch.setattr(reflex, "decide", lambda *given: decide(*given[:-1], True))


def _withdraws_no_permit(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(permits, "holds", lambda *_: False)


def _adopts_before_the_link_event_arrives(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(agent_moves.AgentMoves, "awaits_report", lambda *_: False)


def _drills_in_maintenance(patch: pytest.MonkeyPatch) -> None:
    """Start a scheduled drill as if an operator had requested it, which ignores maintenance windows."""
    unfit = drills.Drills._unfit
    patch.setattr(drills.Drills, "_unfit", lambda self, pair, _automatic, now: unfit(self, pair, False, now))


def _blames_the_path_for_quorum(patch: pytest.MonkeyPatch) -> None:
    """Move etcd members off a healthy primary path whenever quorum is lost."""
    wish = policy.Failover.wish

    def mutant(self: Any, fleet_: Any, situation: Any, pair: Any, paths: Any, now: float) -> Any:
        first = paths[settings.PATHS[0]]
        blamed = structs.replace(first.link, condition=judgement.Condition.DEGRADED, states=(LinkState.DEGRADED,) * 2)
        paths = paths | {blamed.path: first._replace(link=blamed)} if first.proven else paths
        return wish(self, fleet_, situation, pair, paths, now)

    patch.setattr(policy.Failover, "wish", mutant)


def _waits_for_death(patch: pytest.MonkeyPatch) -> None:
    """Leave etcd members on an impaired path, even when they have lost quorum."""
    patch.setattr(policy.Failover, "_costs_quorum", lambda *_: None)
    patch.setattr(policy.Failover, "_relief", lambda *_: None)


def _goes_home_to_trouble(patch: pytest.MonkeyPatch) -> None:
    """Fail back as soon as the primary path answers, without damping, so that quorum flaps."""
    patch.setattr(policy.Failover, "failback_blocker", lambda _self, home, _here: None if home.proven else "unproven")
    patch.setattr(damping.Damping, "hold_s", lambda self, _: 0.0)
    patch.setattr(damping.Damping, "reusable_in", lambda *_: 0.0)


def _drills_whatever_happens(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(drills.Drills, "_incident", lambda *_: None)


def _looks_up_only_before(patch: pytest.MonkeyPatch) -> None:
    """Keep a drill running when other pairs develop problems after it has started."""
    incident = drills.Drills._incident
    patch.setattr(
        drills.Drills, "_incident", lambda self, now, drilled=None: None if drilled is not None else incident(self, now)
    )


def _is_not_interrupted(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(drills.Drills, "interrupt", lambda *_: None)
    patch.setattr(drills.Drills, "watch", lambda *_: None)


def _confirms_a_drill(patch: pytest.MonkeyPatch) -> None:
    """Confirm a drill's successful trial like an ordinary move, instead of moving back."""
    patch.setattr(transaction.Executor, "_succeed", lambda self, run, trial, words, _: self._confirm(run, trial, words))


def _inherits_a_drill_as_a_move(patch: pytest.MonkeyPatch) -> None:
    heard = predecessor.Predecessor.heard

    def mutant(self: Any, message: Desired) -> None:
        words = message.assignments.items()
        moves = {peer: structs.replace(word, trial=False) if word.drill else word for peer, word in words}
        heard(self, structs.replace(message, assignments=moves))

    patch.setattr(predecessor.Predecessor, "heard", mutant)


def _lets_go_without_looking(patch: pytest.MonkeyPatch) -> None:
    """Make an agent undo its reflex move without checking that the assigned path works."""
    decide = reflex.decide

    def mutant(mode: Any, orphaned: bool, peer: str, links: Any, assigned: str, held: str | None, permit: bool) -> Any:
        if held is not None:
            return reflex.Step(peer, None, "back to what was assigned")
        return decide(mode, orphaned, peer, links, assigned, held, permit)

    patch.setattr(reflex, "decide", mutant)


def _takes_the_default_route(patch: pytest.MonkeyPatch) -> None:
    real = layout.destinations
    patch.setattr(layout, "destinations", lambda peer: (*real(peer), ip_network("0.0.0.0/0")))


def _forgets_the_deadline(patch: pytest.MonkeyPatch) -> None:
    def mutant(self: Any, peer: str, trial: Any) -> None:
        trial.deadline += 3600.0

    patch.setattr(selector.Conduct, "_time_is_over", mutant)


def _leaves_what_is_not_an_override(patch: pytest.MonkeyPatch) -> None:
    clear = steering.clear

    async def mutant(kernel: Any, config: Any, overrides_only: bool) -> list[str]:
        return await clear(kernel, config, True)

    patch.setattr(steering, "clear", mutant)


def _cannot_bear_a_repetition(patch: pytest.MonkeyPatch) -> None:
    on_observed = fleet.Fleet.on_observed

    def mutant(self: Any, observed: Any, now: float) -> Any:
        state = self.nodes.get(observed.node)
        if state is not None and state.observed == observed:
            raise ValueError("the same again")
        return on_observed(self, observed, now)

    patch.setattr(fleet.Fleet, "on_observed", mutant)


def _believes_what_the_broker_remembers(patch: pytest.MonkeyPatch) -> None:
    on_controller = selector.Conduct.on_controller

    def mutant(self: Any, controller: str, presence: Any, now: float, *, retained: bool = False) -> None:
        on_controller(self, controller, presence, now)

    patch.setattr(selector.Conduct, "on_controller", mutant)


def _never_sees_that_all_is_well(patch: pytest.MonkeyPatch) -> None:
    judge = scopes.judge
    patch.setattr(lifecycle, "judge", lambda verdict: {"good": "unsure"}.get(found := judge(verdict), found))


def _leaves_a_consequence_where_it_was(patch: pytest.MonkeyPatch) -> None:
    """Leave a trouble in its old incident too when an incident with a wider cause absorbs it."""
    move = correlation.Correlation._move

    def mutant(
        self: correlation.Correlation, trouble: scopes.Trouble, home: incident.Incident, at: float, *, was: bool = False
    ) -> None:
        source = self.of(trouble.key)
        move(self, trouble, home, at, was=was)
        if source is not None:
            source.troubles[trouble.key] = trouble

    patch.setattr(correlation.Correlation, "_move", mutant)


def _forgets_what_it_told(patch: pytest.MonkeyPatch) -> None:
    """Make a restarted controller forget which notifications it has sent."""
    restore = notices.Notices.restore
    patch.setattr(notices.Notices, "restore", lambda self, _, known, now: restore(self, notices.Saved(), known, now))


def _hides_a_fault_in_an_old_incident(patch: pytest.MonkeyPatch) -> None:
    """Keep a link that dies soon after its node returns in the "node down" incident, so that nobody is notified."""
    patch.setattr(incident.Incident, "orphans", lambda _: [])


def _sends_no_update(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(notices.Notices, "_is_outdated", lambda *_, wanted: False)


def _leaves_a_predecessors_alarm_standing(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(notices.Notices, "_summarise", lambda *_: [])


def _blames_the_other_path(patch: pytest.MonkeyPatch) -> None:
    own_cause = scopes.own_cause

    def mutant(key: scopes.Key) -> scopes.Cause:
        cause = own_cause(key)
        other = {settings.PATHS[0]: settings.PATHS[1], settings.PATHS[1]: settings.PATHS[0]}
        return cause._replace(path=other.get(cause.path, ""))

    patch.setattr(correlation, "own_cause", mutant)


MUTANTS: tuple[tuple[str, Patch, int], ...] = (
    ("no-older-word", _takes_any_word, 77),
    ("known-author", _reads_no_address, 8),
    ("one-voice", _never_counts_epochs_up, 0),
    ("ends-agree", _follows_what_it_refuses, 554),
    ("converges", _tells_one_end, 3),
    ("company-known", _believes_what_the_broker_remembers, 377),
    ("no-dead-path", _sees_no_death, 32),
    ("follows-the-page", _stays_on_a_black_hole, 4),
    ("follows-the-page", _fails_back_to_a_black_hole, 4),
    ("held-is-still", _knows_no_pause, 166),
    ("held-is-still", _knows_no_maintenance, 84),
    ("held-is-still", _drills_in_maintenance, 249),
    ("held-is-still", _overrules_a_node, 180),
    ("held-is-still", _asks_nobody, 32),
    ("permit-needed", _needs_no_permit, 32),
    ("permit-needed", _withdraws_no_permit, 43),
    ("permit-is-failover", _adopts_before_the_link_event_arrives, 165),
    ("only-with-cause", _blames_the_path_for_quorum, 288),
    ("quorum-regained", _waits_for_death, 0),
    ("moves-bounded", _lets_go_without_looking, 21),
    ("moves-bounded", _goes_home_to_trouble, 26),
    ("drill-in-peace", _drills_whatever_happens, 26),
    ("drill-in-peace", _looks_up_only_before, 1788),
    ("drill-in-peace", _is_not_interrupted, 84),
    ("drill-leaves-nothing", _confirms_a_drill, 246),
    ("drill-leaves-nothing", _inherits_a_drill_as_a_move, 268),
    ("own-prefixes-only", _takes_the_default_route, 0),
    ("trial-ends", _forgets_the_deadline, 48),
    ("clear-leaves-nothing", _leaves_what_is_not_an_override, 0),
    ("incident-ends", _never_sees_that_all_is_well, 1),
    ("one-incident", _leaves_a_consequence_where_it_was, 0),
    ("told-once", _forgets_what_it_told, 9),
    ("last-notice-true", _hides_a_fault_in_an_old_incident, 11),
    ("last-notice-true", _sends_no_update, 63),
    ("last-notice-true", _leaves_a_predecessors_alarm_standing, 163),
    ("alarm-with-cause", _blames_the_other_path, 3),
    ("no-exception", _cannot_bear_a_repetition, 0),
)


def test_every_invariant_has_its_mutant() -> None:
    assert {invariant for invariant, *_ in MUTANTS} == SENTENCES.keys()


def _candidates(invariant: str) -> Sequence[int]:
    if not invariant.startswith("drill"):
        return range(_SEEDS)
    drawn = [schedule.draw(seed) for seed in range(4 * _SEEDS)]
    return [plan.seed for plan in drawn if len(plan.nodes) > 2 and any("drill" in str(fault) for fault in plan.faults)]


@pytest.mark.parametrize(
    ("invariant", "mutant", "seed"), [pytest.param(*each, id=f"{each[0]}-{each[1].__name__}") for each in MUTANTS]
)
def test_simulation_detects_each_mutant(
    invariant: str,
    mutant: Patch,
    seed: int,
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
    capsys: pytest.CaptureFixture[str],
) -> None:
    mutant(monkeypatch)
    violation, _ = run.one(seed)
    if violation is not None and violation.name == invariant:
        return
    seeds = _candidates(invariant)
    # The worker processes are forked from this one, so they inherit the mutant.
    for tally in run.many(seeds, request.config.getoption("--jobs", 2), chunk=5):
        for failure in tally.failures:
            if failure.invariant == invariant:
                with capsys.disabled():
                    print(f"\nTo be quick again, write seed {failure.seed} beside {mutant.__name__} in {__file__}")
                return
    pytest.fail(f"{len(seeds)} schedules, and none of them broke {invariant}")

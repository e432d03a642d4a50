"""The failover policy: decides which pairs move, which wait, and why.

There are two sources of truth: the judgement of each link (`Links.judge`), and each pair's intent, which is the path
assigned to both ends. A decision becomes an intent when its trial begins (`record`). The trial ends in `confirmed` or
`rolled_back`, and the policy skips the pair until then. These invariants hold by construction:

  - A pair moves only to a proven path that has not just failed a trial. To leave an unusable path, it may
    also move to a path that is merely less bad.
  - A pair leaves a path automatically in only three cases: the path is unusable; etcd has lost quorum, the
    path between two members is impaired and the other path is less impaired; or the path has been impaired,
    and another has been better by a margin, for the configured time.
  - A pair fails back automatically to the primary path, or to any more preferred path, only after that path
    has been healthy for the hold time.
  - Nothing moves automatically while a guard blocks it (`guards.py`). Only urgent moves and moves that
    restore quorum skip flap damping.

Agents with a permit (`permits.py`) leave a dead path before the controller decides, and the controller then makes the
same decision as without a permit. That decision does not depend on whether the move or the outage is reported first
(`agent_moves.py`).

`_observe` updates the state from reports and elapsed time. The later steps (`wish`, the guards, `explain.py`) only read
it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller import config
from vagus_controller.core.detect.link.detector import Links
from vagus_controller.core.detect.link.status import Judgement, badness
from vagus_controller.core.failover import policy_text as text
from vagus_controller.core.failover.agent_moves import AgentMoves
from vagus_controller.core.failover.damping import Damped, Damping
from vagus_controller.core.failover.decision import (
    Candidate,
    Decision,
    FailbackBlocker,
    Intent,
    Kind,
    NoQuorum,
    Situation,
)
from vagus_controller.core.failover.guards import Context, Guard, Name, busy, guards, recommended, standing
from vagus_controller.core.failover.permits import Permits, grant
from vagus_controller.core.failover.quality import Quality
from vagus_controller.core.failover.trials import Trials
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.models.records import Severity
from vagus_protocol.messages import LinkState, Origin
from vagus_protocol.usability import Usability

__all__ = ["Decision", "Failover", "Intent", "Kind", "Memory", "Pair", "Situation"]

# Limits on the pairs that `due` returns per call, since each takes about 20 µs to evaluate. The second limit is for
# healthy pairs, which are sampled in turn to learn their baselines.
_MOST_AGAIN: Final = 1000
_MOST_SAMPLED: Final = 100


# The paths of one pair, in the order of preference.
Paths = dict[str, Candidate]


class Memory(Struct, frozen=True, kw_only=True):
    """The policy state, other than intents, that is saved across restarts.

    `damped` holds (node, node, damping state) per pair. `moves_s` holds the ages of recent automatic moves in seconds.
    """

    damped: list[tuple[str, str, Damped]] = []
    moves_s: list[float] = []


class Failover:
    def __init__(self, settings: config.Failover, links: Links) -> None:
        self.settings = settings
        self.links = links
        self.intents: dict[Pair, Intent] = {}
        # pair → each path that is preferred over the current one → the time since which it has been healthy
        self._good_since: dict[Pair, dict[str, float]] = {}
        self._moves: deque[float] = deque()
        self.trials = Trials()
        self.permits = Permits()
        self.agent_moves = AgentMoves()
        self.damping = Damping(settings.damping, settings.failback_hold_s)
        self.quality = Quality(settings.quality, links)
        self.windows = Windows(settings.windows)
        # The last time that each pair moved, or wanted to move, only for better quality.
        self._degraded: dict[Pair, float] = {}
        # The last hold or recommendation reported for each pair, so that the ledger records it only once.
        self._told: dict[Pair, Decision] = {}
        # The pairs that `follow` found off their primary path.
        self._found: dict[Pair, Decision] = {}
        # The pairs that `due` has not yet returned in this round. `_sample` is the same for healthy pairs.
        self._turn: list[Pair] = []
        self._sample: list[Pair] = []
        self._topology = 0

    def reconfigure(self, settings: config.Failover) -> None:
        """Apply new settings and keep all intents and counters."""
        self.settings = settings
        self.damping.reconfigure(settings.damping, settings.failback_hold_s)
        self.windows.reconfigure(settings.windows)

    def intent(self, fleet: Fleet, pair: Pair) -> Intent:
        """Return the pair's intent, which is the primary path if no decision was ever made."""
        known = self.intents.get(pair)
        if known is not None:
            return known
        paths = fleet.paths_of(pair)
        return Intent(path=paths[0] if paths else "")

    def candidates(self, fleet: Fleet, pair: Pair, now: float) -> Paths:
        links = {path: self.links.judge(fleet, pair, path, now) for path in fleet.paths_of(pair)}
        in_use = links.get(self.intent(fleet, pair).path)
        dead = in_use is not None and in_use.unusable
        return {
            path: Candidate(link, None if link is in_use else self.trials.last_failure(pair, path, now, dead=dead))
            for path, link in links.items()
        }

    def trying(self, pair: Pair, path: str) -> bool:
        """Return whether the pair is in a trial of `path`."""
        known = self.intents.get(pair)
        return known is not None and known.trial_from != "" and known.path == path

    def waiting(self, pair: Pair) -> Decision | None:
        """Return the hold or recommendation for a pair whose move is waiting, or None."""
        return self._told.get(pair)

    def stuck(self) -> list[Pair]:
        """Return the pairs that urgently need to move and cannot, sorted."""
        return sorted(pair for pair, told in self._told.items() if told.urgent)

    def recommended(self) -> list[Pair]:
        """Return the pairs whose move is waiting for an operator's approval."""
        return [pair for pair, told in self._told.items() if told.kind == "recommend"]

    def due(self, fleet: Fleet) -> list[Pair]:
        """Return the pairs to evaluate even though no new report has arrived.

        These are the pairs that have an intent, a waiting move or an abnormal path, plus a sample of the others. In a
        large fleet, successive calls return them in batches.
        """
        turn = self._turn or list(dict.fromkeys((*self.intents, *self._told, *sorted(self.quality.uneasy))))
        self._turn = turn[_MOST_AGAIN:]
        quality = self.settings.quality
        if quality.mode == quality.members == "off":
            return turn[:_MOST_AGAIN]
        sample = self._sample or fleet.pairs()
        self._sample = sample[_MOST_SAMPLED:]
        return list(dict.fromkeys((*turn[:_MOST_AGAIN], *sample[:_MOST_SAMPLED])))

    # --- saving and restoring state ----------------------------------------------------------------------------------

    def snapshot(self, now: float) -> Memory:
        self._forget_old(now)
        damped = self.damping.snapshot(now)
        return Memory(
            damped=[(a, b, each) for (a, b), each in damped.items()],
            moves_s=[now - at for at in self._moves],
        )

    def restore(self, memory: Memory, now: float) -> None:
        self.damping.restore({(a, b): each for a, b, each in memory.damped}, now)
        self._moves = deque(sorted(now - max(age, 0.0) for age in memory.moves_s))

    # --- automatic moves ---------------------------------------------------------------------------------------------

    def evaluate(self, fleet: Fleet, situation: Situation, now: float, pairs: Iterable[Pair]) -> list[Decision]:
        """Return the decisions for `pairs`.

        Each hold or recommendation is returned only once. The caller must call `record` when it starts a move.
        """
        self._forget_old(now)
        if self._topology != fleet.topology:
            self._topology = fleet.topology
            self.quality.keep(fleet)
        wishes = []
        for pair in pairs:
            wish = None if self._on_trial(pair) else self._look(fleet, situation, pair, now)
            if wish is None or (pair in situation.planned and not wish.urgent):
                self._told.pop(pair, None)
                continue
            if wish.degraded:
                self._degraded[pair] = now
            wishes.append(wish)
        decisions = []
        granted = 0
        for wish in wishes:
            decision = self._guarded(wish, self.context(fleet, situation, now, granted))
            if decision.moves:
                granted += wish.pair not in situation.planned
                decisions.append(decision)
                continue
            before = self._told.get(wish.pair)
            self._told[wish.pair] = decision
            # Report once per obstacle, not every time that a number in the reason changes.
            if before is None or _obstacle(before) != _obstacle(decision):
                decisions.append(decision)
        return decisions

    def renew_permits(self, fleet: Fleet, situation: Situation, now: float) -> bool:
        """Recompute the permits and return whether they changed."""
        self._forget_old(now)
        before, self.permits = self.permits, grant(self.context(fleet, situation, now), self.trials.backing_off(now))
        return self.permits != before

    def record(self, decision: Decision, now: float) -> None:
        """Make the decision's path the pair's intent and start its trial.

        If there is no previous path to leave (`was` is ""), the intent takes effect without a trial.
        """
        known = self.intents.get(decision.pair)
        self._settle(
            decision,
            now,
            trial_from=known.path if known is not None else decision.was,
            trial_from_origin=known.origin if known is not None else "default",
        )
        if decision.automatic:
            self._moves.append(now)
            self.damping.moved(decision.pair, now, home=decision.kind == "failback")
        else:
            self.quality.begin_anew(decision.pair, [decision.was, decision.path])

    def confirmed(self, pair: Pair, now: float) -> None:
        """Mark the pair's trial as successful."""
        intent = self.intents.get(pair)
        if intent is not None and intent.trial_from:
            self.intents[pair] = replace(intent, trial_from="", trial_from_origin="default", drill=False)
            self.trials.succeeded(pair, intent.path)

    def rolled_back(self, pair: Pair, reason: str, now: float, *, failed: bool = True) -> None:
        """Roll back the pair's trial and restore its previous path and origin.

        `failed` is true if this pair's own trial failed, and false if another pair in its stage caused the rollback.
        """
        intent = self.intents.get(pair)
        if intent is None or not intent.trial_from:
            return
        if failed:
            self.trials.failed(pair, intent.path, reason, now)
        if intent.origin == "default":
            self.damping.came_back(pair)
        elif failed and intent.origin != "operator" and not intent.drill:
            self.damping.did_not_leave(pair, now)
        self.intents[pair] = Intent(
            path=intent.trial_from,
            origin=intent.trial_from_origin,
            reason=text.rolled_back(intent.path, reason),
            since=now,
        )

    def _settle(
        self, decision: Decision, now: float, trial_from: str = "", trial_from_origin: Origin = "default"
    ) -> None:
        self._told.pop(decision.pair, None)
        self._good_since.pop(decision.pair, None)
        self.intents[decision.pair] = Intent(
            path=decision.path,
            origin=decision.origin,
            reason=decision.reason,
            since=now,
            trial_from=trial_from,
            trial_from_origin=trial_from_origin,
            drill=decision.kind == "drill",
        )

    def _forget_old(self, now: float) -> None:
        oldest = now - self.settings.moves_window_s
        while self._moves and self._moves[0] < oldest:
            self._moves.popleft()
        if self._degraded:
            self._degraded = {pair: at for pair, at in self._degraded.items() if at >= oldest}

    # --- following another controller --------------------------------------------------------------------------------

    def stand_by(self) -> None:
        """Drop all waiting holds and recommendations, because another controller now decides."""
        self._told.clear()

    def follow(self, fleet: Fleet, now: float, told: Collection[Pair] = ()) -> None:
        """Set the intents to the paths that the nodes' kernels actually use.

        The pairs in `told` are skipped, because their intents are already known from assignments.
        """
        for pair in fleet.pairs():
            if pair in told:
                self._found.pop(pair, None)
                continue
            paths = fleet.paths_of(pair)
            used: dict[str, str] = {}
            alone = False
            for node, peer in (pair, pair[::-1]):
                state = fleet.nodes.get(node)
                if state is not None and state.observed is not None:
                    path = used[node] = state.observed.paths.get(peer, "")
                    alone = alone or (path in paths[1:] and state.observed.reflex.get(peer) == path)
            if alone and not self.settings.adopt_reflex:
                continue
            away = [(node, path) for node, path in used.items() if path in paths[1:]]
            known = self.intents.get(pair)
            if away and (known is None or known.path != away[0][1]):
                node, path = away[0]
                reason = text.found(node, path, alone=alone)
                origin: Origin = "reflex" if alone else "auto"
                found = Decision(kind="adopt", pair=pair, path=path, origin=origin, reason=reason)
                self._settle(found, now)
                self._found[pair] = found
            elif known is not None and len(used) == 2 and not away and known.origin != "operator":
                del self.intents[pair]
                self._found.pop(pair, None)

    def take_found(self) -> list[Decision]:
        """Return and clear the decisions that `follow` adopted, so that this controller can record them as leader."""
        found, self._found = list(self._found.values()), {}
        return found

    # --- internals ---------------------------------------------------------------------------------------------------

    def _on_trial(self, pair: Pair) -> bool:
        known = self.intents.get(pair)
        return known is not None and known.trial_from != ""

    def _in_use(self, fleet: Fleet, pair: Pair, paths: Paths, now: float) -> Candidate:
        """Return the assigned path as a candidate, even if an end has stopped offering it."""
        path = self.intent(fleet, pair).path
        return paths.get(path) or Candidate(self.links.judge(fleet, pair, path, now), None)

    def _look(self, fleet: Fleet, situation: Situation, pair: Pair, now: float) -> Decision | None:
        if len(fleet.paths_of(pair)) < 2:
            return None
        for path in fleet.paths_of(pair):
            self.links.measure(fleet, pair, path, now)
        paths = self.candidates(fleet, pair, now)
        self._observe(fleet, situation, pair, paths, now)
        return self.wish(fleet, situation, pair, paths, now)

    def _observe(self, fleet: Fleet, situation: Situation, pair: Pair, paths: Paths, now: float) -> None:
        """Update the pair's path quality, and track how long each more preferred path has been healthy."""
        intent, here = self.intent(fleet, pair), self._in_use(fleet, pair, paths, now).link
        if here.outage is not None:
            self.agent_moves.on_link_down(pair, here.path, now)
        links = {path: each.link for path, each in paths.items()}
        self.quality.observe(fleet, pair, links, intent.path, situation.members.issuperset(pair))
        good = self._good_since.pop(pair, {})
        before = preferred(list(paths), intent)
        for path in before:
            blocker = self.failback_blocker(paths[path], here)
            if blocker is None:
                good.setdefault(path, now)
            elif links[path].is_only_suspect or (blocker == "impaired" and not self.quality.troubles(pair, path)):
                # Such problems are usually brief. Keep the hold timer running, but do not fail back meanwhile.
                continue
            elif good.pop(path, None) is not None and path == before[0] and links[path].unusable:
                self.damping.died(pair, now)
        if before and good:
            self._good_since[pair] = good

    def wish(self, fleet: Fleet, situation: Situation, pair: Pair, paths: Paths, now: float) -> Decision | None:
        """Return the move that the pair should make if no guard blocks it, or None.

        The result is a hold if the pair must move but no other path is suitable.
        """
        intent, here = self.intent(fleet, pair), self._in_use(fleet, pair, paths, now).link
        alone = self._reflex(fleet, situation, paths, here, intent, now)
        wish: Decision | None
        if alone is not None and alone.kind == "adopt":
            wish = alone
        elif _must_leave(here, intent):
            wish = _escape(paths, here, intent)
            if not wish.moves and not here.dead and here.path != next(iter(paths)):
                # The pair has already failed over to its last resort. The link's own verdict raises the alarm.
                wish = alone if alone is not None and alone.moves else None
        elif without_quorum := self._costs_quorum(situation, paths, here, now):
            wish = replace(_escape(paths, here, intent, without_quorum), quorumless=True)
        else:
            # Check for a due failback first, because the same move made for quality might need approval.
            wish = alone or self._failback(paths, here, intent, now) or self._relief(paths, here, intent)
        if wish is None:
            return None
        urgent = here.unusable or wish is alone or wish.kind == "hold"
        return replace(wish, was=intent.path, automatic=True, urgent=urgent)

    def _costs_quorum(self, situation: Situation, paths: Paths, here: Judgement, now: float) -> NoQuorum | None:
        """Return the quorum loss that should move two etcd members off an impaired but working path, or None."""
        since = situation.quorum_lost_since
        if since is None or now - since < self.settings.quorum_lost_for_s:
            return None
        if not situation.members.issuperset(here.pair) or not badness(here.condition):
            return None
        if here.severity is Severity.OK and not self._beats_relay(paths, here):
            return None
        return NoQuorum(situation.quorum, now - since)

    def _beats_relay(self, paths: Paths, relayed: Judgement) -> bool:
        """Return whether the pair has a healthy path that is direct, or faster than the relayed path."""
        return any(
            each.link.connection.transport != "relayed" or self.quality.is_better(relayed.pair, path, relayed.path)
            for path, each in paths.items()
            if each.proven and not badness(each.link.condition)
        )

    def _reflex(
        self, fleet: Fleet, situation: Situation, paths: Paths, here: Judgement, intent: Intent, now: float
    ) -> Decision | None:
        """Adopt or revert a move that an agent made on its own.

        A move under a permit is treated as an ordinary failover that happened slightly early.
        """
        pair = here.pair
        ordinary = self.permits.would_fail_over(pair)
        if ordinary and here.outage is not None:
            return None
        for node, peer in (pair, pair[::-1]):
            state = fleet.nodes.get(node)
            path = state.observed.reflex.get(peer) if state is not None and state.observed is not None else None
            if path is None or path not in paths or path == intent.path or not situation.heard(node):
                continue
            if ordinary and not here.unusable and self.agent_moves.awaits_report(fleet, node, peer, now):
                continue
            taken = paths[path]
            best = taken.proven or not any(each.proven for each in paths.values())
            if best and taken.can_replace(here) and (self.settings.adopt_reflex or not here.proven):
                if ordinary and _must_leave(here, intent):
                    return None
                if ordinary and taken.proven and self.agent_moves.followed_outage(node, peer, here.path):
                    return _move(paths, taken.link, text.brief_outage(here.path, path))
                reason, evidence = text.adopted(node, peer, path, here)
                return Decision(kind="adopt", pair=pair, path=path, origin="reflex", reason=reason, evidence=evidence)
            if here.can_replace(taken.link):
                reason = text.reverted(node, peer, taken, here)
                return Decision(kind="revert", pair=pair, path=intent.path, origin=intent.origin, reason=reason)
            return _hold(pair, intent, *text.stranded(node, peer, taken))
        return None

    def _relief(self, paths: Paths, here: Judgement, intent: Intent) -> Decision | None:
        """Return a move from an impaired path to one that is better by the margin, or None.

        An operator's switchover is never overridden.
        """
        troubles = self.quality.troubles(here.pair, here.path)
        if not troubles or intent.origin == "operator":
            return None
        better = {
            path: reading.reach_s
            for path, each in paths.items()
            if each.proven
            and self.quality.has_been_better(here.pair, path, here.path)
            and (reading := each.link.figures.reading) is not None
        }
        if not better:
            return None
        best = paths[min(better, key=lambda path: better[path])].link
        return replace(_move(paths, best, *text.relief(here, troubles, best)), degraded=True)

    def failback_blocker(self, home: Candidate, here: Judgement) -> FailbackBlocker | None:
        if not home.proven:
            return "unproven"
        for there, current in zip(home.link.states, here.states, strict=True):
            if there is LinkState.DEGRADED and current is not LinkState.DEGRADED:
                return "unhealthy"
        pair, path = here.pair, home.link.path
        return "impaired" if self.quality.unease(pair, path) and self.quality.is_better(pair, here.path, path) else None

    def good_for_s(self, pair: Pair, path: str, now: float) -> float | None:
        """Return how long `path` has been healthy enough for a failback, or None if it is not."""
        since = self._good_since.get(pair, {}).get(path)
        return None if since is None else now - since

    def _failback(self, paths: Paths, here: Judgement, intent: Intent, now: float) -> Decision | None:
        """Return a failback to the most preferred path that has been healthy for the hold time, or None.

        An operator's switchover stays in effect until an operator ends it.
        """
        for rank, path in enumerate(preferred(list(paths), intent)):
            good_s = self.good_for_s(here.pair, path, now)
            if good_s is None or good_s < self.damping.hold_s(here.pair):
                continue
            if not self.failback_blocker(paths[path], here):
                return _move(paths, paths[path].link, text.failback(path, good_s, intent.path if rank else ""))
        return None

    def context(self, fleet: Fleet, situation: Situation, now: float, granted: int = 0) -> Context:
        """Build the guards' inputs. `granted` counts the moves that were just approved and are not yet recorded."""
        return Context(
            settings=self.settings,
            fleet=fleet,
            situation=situation,
            damping=self.damping,
            windows=self.windows,
            moves=len(self._moves) + len(situation.planned) + granted,
            degraded=len(self._degraded),
            alone=lambda pair: self._alone(fleet, pair),
            now=now,
        )

    def _alone(self, fleet: Fleet, pair: Pair) -> bool:
        """Return whether an agent moved the pair to its current path on its own, adopted or not."""
        intent = self.intents.get(pair)
        if intent is not None and "reflex" in (intent.origin, intent.trial_from_origin):
            return True
        for node, peer in (pair, pair[::-1]):
            state = fleet.nodes.get(node)
            if state is not None and state.observed is not None and peer in state.observed.reflex:
                return True
        return False

    def forbidden(self, fleet: Fleet, situation: Situation, pair: Pair, now: float) -> Guard | None:
        """Return the guard that currently forbids every automatic move of the pair, or None."""
        return next((guard for guard in standing(self.context(fleet, situation, now), pair) if guard.blocks), None)

    def _guarded(self, wish: Decision, context: Context) -> Decision:
        """Run the guards and return `wish`, or the hold or recommendation that replaces it."""
        if wish.kind == "hold":
            return wish
        approval = recommended(context, wish.pair, wish)
        for guard in guards(context, wish.pair, wish):
            if guard.blocks and not (approval and guard.name is Name.SHARE):
                return _held(wish, guard)
        if approval:
            reason, brief = text.recommended(wish)
            return replace(wish, kind="recommend", reason=reason, brief=brief)
        plan = busy(context, wish)
        return _held(wish, plan) if plan.blocks else wish

    # --- moves by an operator ----------------------------------------------------------------------------------------

    def limitation(self, fleet: Fleet, pair: Pair, path: str, now: float) -> Candidate | None:
        """Check a move to `path`. Return the target if it cannot replace the current path, else None."""
        paths = self.candidates(fleet, pair, now)
        target = paths.get(path) or Candidate(self.links.judge(fleet, pair, path, now), None)
        return None if target.can_replace(self._in_use(fleet, pair, paths, now).link) else target


def preferred(paths: list[str], intent: Intent) -> list[str]:
    """Return the paths that are preferred over the pair's current path, best first.

    The list is empty if an operator chose the current path.
    """
    if intent.origin == "operator":
        return []
    return paths[: paths.index(intent.path)] if intent.path in paths else paths[:1]


def _obstacle(decision: Decision) -> tuple[str, str, str]:
    return decision.kind, decision.path, decision.guard


def _held(wish: Decision, guard: Guard) -> Decision:
    reason, brief = text.blocked(wish, guard)
    return replace(wish, kind="hold", reason=reason, brief=brief, guard=guard.name)


def _move(paths: Paths, target: Judgement, reason: str, evidence: tuple[str, ...] = ()) -> Decision:
    home = target.path == next(iter(paths))
    return Decision(
        kind="failback" if home else "failover",
        pair=target.pair,
        path=target.path,
        origin="default" if home else "auto",
        reason=reason,
        evidence=evidence,
    )


def _hold(pair: Pair, intent: Intent, reason: str, brief: str) -> Decision:
    return Decision(kind="hold", pair=pair, path=intent.path, origin=intent.origin, reason=reason, brief=brief)


def _must_leave(link: Judgement, intent: Intent) -> bool:
    """Return whether the pair must leave the link because it is unusable.

    There are two exceptions: no move helps diverted traffic, and an operator may keep a pair on a path that blocks some
    ports.
    """
    tolerated = link.usability is Usability.BLOCKED and intent.origin == "operator"
    return link.unusable and link.usability is not Usability.DIVERTED and not tolerated


def _escape(paths: Paths, here: Judgement, intent: Intent, without_quorum: NoQuorum | None = None) -> Decision:
    """Return a move to the most usable path that can replace the current one, or a hold if there is none."""
    others = [each for each in paths.values() if each.link is not here]
    if without_quorum is not None:
        others = [each for each in others if badness(each.link.condition) < badness(here.condition)]
    fit = [each.link for each in others if each.can_replace(here)]
    if not fit:
        return _hold(here.pair, intent, *text.stuck(here, others, without_quorum))
    best = max(fit, key=lambda link: link.usability)
    return _move(paths, best, *text.escape(here, best, without_quorum))

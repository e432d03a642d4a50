"""Which pairs move, which wait, and why.

Model. The stores of truth are the judgement of each link (`Links.judge`), and the intent per pair kept here:
the path that both ends are told to use. A decision becomes an intent when its trial begins (`record`), and the trial
ends in `confirmed` or `rolled_back`; a pair on trial is left alone. Invariants, kept by construction:

- a pair moves only to a proven path that has not just failed a trial; off an unusable path also to a lesser evil;
- it moves off a path by itself only when that is unusable; or quorum is lost, the path between two members is impaired,
  and the other is not as bad; or the path has been impaired, and another better by a margin, for as long as the
  settings say;
- it goes home by itself only after a hold of a good way home; and so it does to a path that comes before its own;
- nothing moves by itself while a guard blocks it (`guards.py`); only what leaves an unusable path skips damping.

Ends with a permit (`permits.py`) leave a dead path before they are told to; the same decision as without one follows.
That decision does not depend on whether the move or the outage is reported first (`agent_moves.py`).

`_observe` takes in what time and reports changed; what follows it (`wish`, the guards, `explain.py`) only looks.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller import config
from vagus_controller.core.detect.judgement import Judgement, badness
from vagus_controller.core.detect.link import Links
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
from vagus_controller.records import Severity
from vagus_controller.text import policy as text
from vagus_protocol.messages import LinkState, Origin
from vagus_protocol.usability import Usability

__all__ = ["Decision", "Failover", "Intent", "Kind", "Memory", "Pair", "Situation"]

# Pairs that `due` names at once, some 20 µs of evaluation each; and of those that are well, which are looked at in
# turn to learn what is usual.
_MOST_AGAIN: Final = 1000
_MOST_SAMPLED: Final = 100


# The paths of one pair, in the order of preference.
Paths = dict[str, Candidate]


class Memory(Struct, frozen=True, kw_only=True):
    """What a restart must not forget beside the intents, as durations: (a, b, damping), the ages of automatic moves."""

    damped: list[tuple[str, str, Damped]] = []
    moves_s: list[float] = []


class Failover:
    def __init__(self, settings: config.Failover, links: Links) -> None:
        self.settings = settings
        self.links = links
        self.intents: dict[Pair, Intent] = {}
        # pair → each path that comes before its own → since when that has been good without a break
        self._good_since: dict[Pair, dict[str, float]] = {}
        self._moves: deque[float] = deque()
        self.trials = Trials()
        self.permits = Permits()
        self.agent_moves = AgentMoves()
        self.damping = Damping(settings.damping, settings.failback_hold_s)
        self.quality = Quality(settings.quality, links)
        self.windows = Windows(settings.windows)
        # pair → when it last moved, or wanted to, on degraded evidence alone
        self._degraded: dict[Pair, float] = {}
        # pair → the hold or recommendation last told, so that the ledger gets it once
        self._told: dict[Pair, Decision] = {}
        # what `follow` found off its first path
        self._found: dict[Pair, Decision] = {}
        # what `due` has yet to name in this turn, and of those that are well
        self._turn: list[Pair] = []
        self._sample: list[Pair] = []
        self._topology = 0

    def reconfigure(self, settings: config.Failover) -> None:
        """Other settings from now on; what was decided and counted stays."""
        self.settings = settings
        self.damping.reconfigure(settings.damping, settings.failback_hold_s)
        self.windows.reconfigure(settings.windows)

    def intent(self, fleet: Fleet, pair: Pair) -> Intent:
        """The pair's intent; its first path when nothing was ever decided."""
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
        """Whether the pair is on trial for that path."""
        known = self.intents.get(pair)
        return known is not None and known.trial_from != "" and known.path == path

    def waiting(self, pair: Pair) -> Decision | None:
        """The hold or recommendation of a pair that wants to move and does not."""
        return self._told.get(pair)

    def stuck(self) -> list[Pair]:
        """Every pair that must move and cannot; sorted."""
        return sorted(pair for pair, told in self._told.items() if told.urgent)

    def recommended(self) -> list[Pair]:
        """Every pair whose move waits for approval."""
        return [pair for pair, told in self._told.items() if told.kind == "recommend"]

    def due(self, fleet: Fleet) -> list[Pair]:
        """Pairs that may want to move by time alone: off their first path, waiting, or with a path that is not as
        usual; and some of the others. In turn where they are many."""
        turn = self._turn or list(dict.fromkeys((*self.intents, *self._told, *sorted(self.quality.uneasy))))
        self._turn = turn[_MOST_AGAIN:]
        quality = self.settings.quality
        if quality.mode == quality.members == "off":
            return turn[:_MOST_AGAIN]
        sample = self._sample or fleet.pairs()
        self._sample = sample[_MOST_SAMPLED:]
        return list(dict.fromkeys((*turn[:_MOST_AGAIN], *sample[:_MOST_SAMPLED])))

    # --- what survives -------------------------------------------------------------------------------------------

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

    # --- by itself -----------------------------------------------------------------------------------------------

    def evaluate(self, fleet: Fleet, situation: Situation, now: float, pairs: Iterable[Pair]) -> list[Decision]:
        """Decisions for `pairs`; a hold or recommendation comes once. A move is recorded by whoever begins it."""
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
            # Once for each obstacle, not each time that a figure in its words changes.
            if before is None or _obstacle(before) != _obstacle(decision):
                decisions.append(decision)
        return decisions

    def renew_permits(self, fleet: Fleet, situation: Situation, now: float) -> bool:
        """Whether they changed."""
        self._forget_old(now)
        before, self.permits = self.permits, grant(self.context(fleet, situation, now), self.trials.backing_off(now))
        return self.permits != before

    def record(self, decision: Decision, now: float) -> None:
        """Make a decision's path the pair's intent, on trial; when no path is left for it (`was` ""), at once."""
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
        """The trial of the pair's path is over and well."""
        intent = self.intents.get(pair)
        if intent is not None and intent.trial_from:
            self.intents[pair] = replace(intent, trial_from="", trial_from_origin="default", drill=False)
            self.trials.succeeded(pair, intent.path)

    def rolled_back(self, pair: Pair, reason: str, now: float, *, failed: bool = True) -> None:
        """The trial of the pair's path is taken back: the path that was left is the intent again, as it was.

        `failed`: by its own failure; not when another pair of its stage failed.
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

    # --- while another leads, and before we do -------------------------------------------------------------------

    def stand_by(self) -> None:
        """Another one decides: nothing waits here any more."""
        self._told.clear()

    def follow(self, fleet: Fleet, now: float, told: Collection[Pair] = ()) -> None:
        """Make what the ends' kernels do the intents; not of those pairs whose intents were `told`."""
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
        """What `follow` took over since it was asked last: to be told by the one that now leads."""
        found, self._found = list(self._found.values()), {}
        return found

    # --- inside --------------------------------------------------------------------------------------------------

    def _on_trial(self, pair: Pair) -> bool:
        known = self.intents.get(pair)
        return known is not None and known.trial_from != ""

    def _in_use(self, fleet: Fleet, pair: Pair, paths: Paths, now: float) -> Candidate:
        """The assigned path, even if an end no longer offers it."""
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
        """Take in how the pair's paths do, and since when those that come before its own have been good."""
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
                # Most of this passes. The hold goes on, but does not end meanwhile.
                continue
            elif good.pop(path, None) is not None and path == before[0] and links[path].unusable:
                self.damping.died(pair, now)
        if before and good:
            self._good_since[pair] = good

    def wish(self, fleet: Fleet, situation: Situation, pair: Pair, paths: Paths, now: float) -> Decision | None:
        """What should happen to the pair if nothing stood in the way; a hold where no path is fit to go to."""
        intent, here = self.intent(fleet, pair), self._in_use(fleet, pair, paths, now).link
        alone = self._reflex(fleet, situation, paths, here, intent, now)
        wish: Decision | None
        if alone is not None and alone.kind == "adopt":
            wish = alone
        elif _must_leave(here, intent):
            wish = _escape(paths, here, intent)
            if not wish.moves and not here.dead and here.path != next(iter(paths)):
                # It has failed over, to its last resort. The link's own verdict raises the alarm.
                wish = alone if alone is not None and alone.moves else None
        elif without_quorum := self._costs_quorum(situation, paths, here, now):
            wish = replace(_escape(paths, here, intent, without_quorum), quorumless=True)
        else:
            # A failback that is due comes first: as a move for quality it might wait for an approval.
            wish = alone or self._failback(paths, here, intent, now) or self._relief(paths, here, intent)
        if wish is None:
            return None
        urgent = here.unusable or wish is alone or wish.kind == "hold"
        return replace(wish, was=intent.path, automatic=True, urgent=urgent)

    def _costs_quorum(self, situation: Situation, paths: Paths, here: Judgement, now: float) -> NoQuorum | None:
        """Whether two members should leave a path that is only impaired, because quorum is lost."""
        since = situation.quorum_lost_since
        if since is None or now - since < self.settings.quorum_lost_for_s:
            return None
        if not situation.members.issuperset(here.pair) or not badness(here.condition):
            return None
        if here.severity is Severity.OK and not self._beats_relay(paths, here):
            return None
        return NoQuorum(situation.quorum, now - since)

    def _beats_relay(self, paths: Paths, relayed: Judgement) -> bool:
        """Whether the pair has a healthy path that is faster than the relayed one, or is not relayed itself."""
        return any(
            each.link.connection.transport != "relayed" or self.quality.is_better(relayed.pair, path, relayed.path)
            for path, each in paths.items()
            if each.proven and not badness(each.link.condition)
        )

    def _reflex(
        self, fleet: Fleet, situation: Situation, paths: Paths, here: Judgement, intent: Intent, now: float
    ) -> Decision | None:
        """Adopt what an agent did alone, or send it home. A permitted move is an ordinary failover, a moment early."""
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
        """Off a path in trouble to the one that is better by the margin; a person's switchover is left alone."""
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
        """For how long nothing lasting has blocked the failback to `path`."""
        since = self._good_since.get(pair, {}).get(path)
        return None if since is None else now - since

    def _failback(self, paths: Paths, here: Judgement, intent: Intent, now: float) -> Decision | None:
        """Failback after a hold of a good first path, or of the next best that comes before the pair's own; a person's
        switchover stays until a person ends it."""
        for rank, path in enumerate(preferred(list(paths), intent)):
            good_s = self.good_for_s(here.pair, path, now)
            if good_s is None or good_s < self.damping.hold_s(here.pair):
                continue
            if not self.failback_blocker(paths[path], here):
                return _move(paths, paths[path].link, text.failback(path, good_s, intent.path if rank else ""))
        return None

    def context(self, fleet: Fleet, situation: Situation, now: float, granted: int = 0) -> Context:
        """`granted`: moves of this moment, not recorded yet."""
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
        """Whether the pair is where an agent put it alone, taken over or not yet."""
        intent = self.intents.get(pair)
        if intent is not None and "reflex" in (intent.origin, intent.trial_from_origin):
            return True
        for node, peer in (pair, pair[::-1]):
            state = fleet.nodes.get(node)
            if state is not None and state.observed is not None and peer in state.observed.reflex:
                return True
        return False

    def forbidden(self, fleet: Fleet, situation: Situation, pair: Pair, now: float) -> Guard | None:
        """The guard that forbids any automatic move of the pair now."""
        return next((guard for guard in standing(self.context(fleet, situation, now), pair) if guard.blocks), None)

    def _guarded(self, wish: Decision, context: Context) -> Decision:
        """The wish itself, or a hold or recommendation in its place."""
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

    # --- by a person ---------------------------------------------------------------------------------------------

    def limitation(self, fleet: Fleet, pair: Pair, path: str, now: float) -> Candidate | None:
        """The target of a person's move of the pair to `path`, if it cannot replace the path in use."""
        paths = self.candidates(fleet, pair, now)
        target = paths.get(path) or Candidate(self.links.judge(fleet, pair, path, now), None)
        return None if target.can_replace(self._in_use(fleet, pair, paths, now).link) else target


def preferred(paths: list[str], intent: Intent) -> list[str]:
    """The paths that the pair would rather be on, best first; none while a person has put it where it is."""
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
    """No move helps diverted traffic, and an operator may keep a pair on a path that blocks some ports."""
    tolerated = link.usability is Usability.BLOCKED and intent.origin == "operator"
    return link.unusable and link.usability is not Usability.DIVERTED and not tolerated


def _escape(paths: Paths, here: Judgement, intent: Intent, without_quorum: NoQuorum | None = None) -> Decision:
    """To the most usable path that can replace the one in use; a hold when there is none."""
    others = [each for each in paths.values() if each.link is not here]
    if without_quorum is not None:
        others = [each for each in others if badness(each.link.condition) < badness(here.condition)]
    fit = [each.link for each in others if each.can_replace(here)]
    if not fit:
        return _hold(here.pair, intent, *text.stuck(here, others, without_quorum))
    best = max(fit, key=lambda link: link.usability)
    return _move(paths, best, *text.escape(here, best, without_quorum))

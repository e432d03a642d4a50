"""The failover policy: decides which pairs move, which pairs wait, and why.

The policy works from the status of each link (`LinkDetector.status`) and from each pair's intent. An intent is the path
that the controller has assigned to both ends of a pair.

A move starts when the caller passes a decision to `record`, which changes the pair's intent. Both ends then verify the
new path. This phase is called the trial, and the policy skips the pair during the trial. The caller ends the trial with
`confirm` or `roll_back`.

The policy always follows these rules:

- A pair moves only to a path that is proven (known to work), and that has not just failed a trial. If the current path
  is unusable, the pair may also move to a path that is only less bad.
- A pair automatically leaves a path in only three cases. First, the path is unusable. Second, etcd has lost its quorum,
  the path between two etcd members is impaired, and another path is less impaired. Third, the path has been impaired
  for the configured time, and another path has been better by the configured margin for as long.
- A pair automatically fails back to a more preferred path, such as the primary path. But the preferred path must first
  be healthy for a waiting period, called the hold time.
- A pair whose backup drops part of its traffic returns to the primary path as soon as that is proven, and does not move
  to that backup for better quality (`early_return.py`).
- A pair returns to its primary path without a test if the tailnet's access rules hide its nodes from each other.
- No pair moves automatically while a check in `guards.py` blocks the move. Flap damping is one of those checks. Damping
  does not apply to urgent moves, or to moves that restore etcd's quorum. Only an operator can block the return from a
  backup that loses traffic.

Agents that have a permit (see `permits.py`) leave a dead path before the controller decides. The controller then makes
the same decision that it would have made without the permit. The agent's messages about the move and about the outage
can arrive in either order, with the same result (see `agent_moves.py`).

An evaluation starts with `_observe`, which updates the policy's state from the reports and the elapsed time. `propose`,
the checks in `guards.py` and `views/explain.py` only read that state.

A pair at rest is not evaluated again until a message arrives or a timer is due (see `core/skipping.py`). A new rule
that moves such a pair must add its input to `_evaluate_if_changed`, or its timer to `_rests_until`.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller import config
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.link.status import Condition, LinkStatus, condition_rank
from vagus_controller.core.failover import policy_text as text
from vagus_controller.core.failover.agent_moves import AgentMoves
from vagus_controller.core.failover.damping import FlapDamper, SavedDamping
from vagus_controller.core.failover.decision import (
    Candidate,
    Decision,
    DecisionKind,
    FailbackBlocker,
    Intent,
    NoQuorum,
    Situation,
)
from vagus_controller.core.failover.early_return import drops_on, is_certain, returns_early
from vagus_controller.core.failover.guards import (
    Guard,
    GuardContext,
    GuardName,
    approval_setting,
    check_blanket_guards,
    check_guards,
    check_running_plan,
    sessions_at_risk,
)
from vagus_controller.core.failover.permits import Permits, grant
from vagus_controller.core.failover.quality import QualityTracker
from vagus_controller.core.failover.recovery import PathRecovery
from vagus_controller.core.failover.trials import Trials
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.skipping import Results
from vagus_controller.models.records import Severity
from vagus_protocol.messages import LinkState, Origin
from vagus_protocol.usability import Usability

__all__ = ["Decision", "DecisionKind", "FailoverPolicy", "Intent", "Pair", "PolicyState", "Situation"]

# Evaluating a pair takes about 0.1 ms, so `due` limits how many pairs it returns per call. `_MAX_RECHECKED` is the
# limit for pairs that have moved or have a problem. `_MAX_SAMPLED` is the limit for all other pairs. The policy
# evaluates those pairs in turn, to learn their usual round-trip times.
_MAX_RECHECKED: Final = 1000
_MAX_SAMPLED: Final = 100


# The paths of one pair, in the order of preference.
Paths = dict[str, Candidate]


class PolicyState(Struct, frozen=True, kw_only=True):
    """The policy's state that is saved across restarts. The assigned paths are saved separately.

    `damped` has one entry per pair: the two node names and the pair's flap damping state. `moves_s` holds the ages of
    the recent automatic moves, in seconds.
    """

    damped: list[tuple[str, str, SavedDamping]] = []
    moves_s: list[float] = []


class FailoverPolicy:
    def __init__(self, settings: config.FailoverConfig, links: LinkDetector) -> None:
        self.settings = settings
        self.links = links
        self.intents: dict[Pair, Intent] = {}
        # The health of the paths that are candidates for a failback, by pair and then by path.
        self._recoveries: dict[Pair, dict[str, PathRecovery]] = {}
        self._moves: deque[float] = deque()
        self.trials = Trials()
        self.permits = Permits()
        self.agent_moves = AgentMoves()
        self.damping = FlapDamper(settings.damping, settings.failback_hold_s)
        self.quality = QualityTracker(settings.quality, links)
        self.windows = Windows(settings.windows)
        # The last time at which each pair left a path that was impaired but still working. A move that was only
        # proposed counts too.
        self._degraded: dict[Pair, float] = {}
        # The latest decision for each pair whose move is blocked or needs approval. Each new decision is compared with
        # this one, so that the audit log does not record the same decision repeatedly.
        self._waiting: dict[Pair, Decision] = {}
        # While another controller leads, `follow` notices pairs that are on a backup path and decides to keep them
        # there. These decisions wait here until this controller becomes the leader.
        self._adopted: dict[Pair, Decision] = {}
        # `due` returns pairs in batches, and these queues hold the pairs for the next batches. The first queue is for
        # pairs that have moved or have a problem. The second queue goes through all pairs in turn.
        self._recheck_queue: list[Pair] = []
        self._sample_queue: list[Pair] = []
        self._topology = 0
        # The pairs whose last evaluation proposed nothing.
        self._at_rest: Results[Pair, bool] = Results()

    def reconfigure(self, settings: config.FailoverConfig) -> None:
        """Apply new settings and keep all assigned paths and counters."""
        self.settings = settings
        self.damping.reconfigure(settings.damping, settings.failback_hold_s)
        self.windows.reconfigure(settings.windows)

    def intent(self, fleet: Fleet, pair: Pair) -> Intent:
        """Return the path assigned to the pair, which is the primary path if no decision was ever made."""
        intent = self.intents.get(pair)
        if intent is not None:
            return intent
        paths = fleet.paths_of(pair)
        return Intent(path=paths[0] if paths else "")

    def candidates(self, fleet: Fleet, pair: Pair, now: float) -> Paths:
        links = {path: self.links.status(fleet, pair, path, now) for path in fleet.paths_of(pair)}
        return self._with_trials(fleet, pair, links, now)

    def _with_trials(self, fleet: Fleet, pair: Pair, links: dict[str, LinkStatus], now: float) -> Paths:
        in_use = links.get(self.intent(fleet, pair).path)
        dead = in_use is not None and _loses_traffic(fleet, in_use)
        return {
            path: Candidate(link, None if link is in_use else self.trials.last_failure(pair, path, now, dead=dead))
            for path, link in links.items()
        }

    def is_trying(self, pair: Pair, path: str) -> bool:
        """Return whether the pair is moving to `path` and its ends are still verifying that move."""
        intent = self.intents.get(pair)
        return intent is not None and intent.trial_from != "" and intent.path == path

    def waiting(self, pair: Pair) -> Decision | None:
        """Return the decision for a pair whose move is blocked or needs approval, or None."""
        return self._waiting.get(pair)

    def stuck(self) -> list[Pair]:
        """Return the pairs that urgently need to move and cannot, sorted."""
        return sorted(pair for pair, decision in self._waiting.items() if decision.urgent and not decision.early)

    def recommended(self) -> list[Pair]:
        """Return the pairs whose move is waiting for an operator's approval."""
        return [pair for pair, decision in self._waiting.items() if decision.kind == "recommend"]

    def due(self, fleet: Fleet) -> list[Pair]:
        """Return the pairs that must be evaluated even though no new report has arrived.

        These are the pairs that were moved, unless they are quiet and back on their primary path, and those that are
        waiting to move or have a slow, lossy or relayed path. A few of the other pairs are included in turn, the quiet
        ones when the link detector has sampled them. In a large fleet, each call returns only the next batch of pairs.
        """
        moved = (
            pair
            for pair, intent in self.intents.items()
            if intent.trial_from or not self.links.is_quiet(pair) or intent.path not in fleet.paths_of(pair)[:1]
        )
        queue = self._recheck_queue or list(
            dict.fromkeys((*moved, *self._waiting, *sorted(self.quality.impaired_pairs)))
        )
        self._recheck_queue = queue[_MAX_RECHECKED:]
        quality = self.settings.quality
        if quality.mode == quality.members == "off":
            return queue[:_MAX_RECHECKED]
        sample = self._sample_queue or fleet.pairs()
        self._sample_queue = sample[_MAX_SAMPLED:]
        busy = (pair for pair in sample[:_MAX_SAMPLED] if not self.links.is_quiet(pair))
        return list(dict.fromkeys((*queue[:_MAX_RECHECKED], *busy, *self.links.sampled)))

    # --- saving and restoring state ----------------------------------------------------------------------------------

    def snapshot(self, now: float) -> PolicyState:
        self._prune_old(now)
        damped = self.damping.snapshot(now)
        return PolicyState(
            damped=[(a, b, state) for (a, b), state in damped.items()],
            moves_s=[now - at for at in self._moves],
        )

    def restore(self, saved: PolicyState, now: float) -> None:
        self.damping.restore({(a, b): state for a, b, state in saved.damped}, now)
        self._moves = deque(sorted(now - max(age, 0.0) for age in saved.moves_s))

    # --- automatic moves ---------------------------------------------------------------------------------------------

    def evaluate(self, fleet: Fleet, situation: Situation, now: float, pairs: Iterable[Pair]) -> list[Decision]:
        """Return the decisions for `pairs`.

        If a move is blocked or needs approval, only the first call returns that decision. The caller must call `record`
        when it starts a move.
        """
        self._prune_old(now)
        if self._topology != fleet.topology:
            self._topology = fleet.topology
            self.quality.prune(fleet)
            self._at_rest.retain(fleet.has)
        proposals = []
        for pair in pairs:
            proposal = None if self._is_on_trial(pair) else self._evaluate_if_changed(fleet, situation, pair, now)
            if proposal is None or (pair in situation.planned and not proposal.urgent):
                self._waiting.pop(pair, None)
                continue
            if proposal.degraded:
                self._degraded[pair] = now
            proposals.append(proposal)
        decisions = []
        granted = 0
        for proposal in proposals:
            decision = self._apply_guards(proposal, self.context(fleet, situation, now, granted))
            if decision.moves:
                granted += proposal.pair not in situation.planned
                decisions.append(decision)
                continue
            previous = self._waiting.get(proposal.pair)
            self._waiting[proposal.pair] = decision
            # Return the decision about a waiting move only if its kind, target path or blocking check has changed. The
            # reason text is not compared, because the numbers in the text change constantly.
            if previous is None or _hold_key(previous) != _hold_key(decision):
                decisions.append(decision)
        return decisions

    def renew_permits(self, fleet: Fleet, situation: Situation, now: float) -> bool:
        """Recompute which pairs may fail over without the controller. Return whether the permissions changed."""
        self._prune_old(now)
        previous, self.permits = self.permits, grant(self.context(fleet, situation, now), self.trials.backing_off(now))
        return self.permits != previous

    def record(self, decision: Decision, now: float) -> None:
        """Start a move: assign the decision's path to the pair, and remember the old path in case of a rollback.

        Both ends must then verify the new path. If there is no old path (`was` is ""), the assignment is final at once.
        """
        previous = self.intents.get(decision.pair)
        recovery = self._recoveries.get(decision.pair, {}).get(decision.path)
        self._set_intent(
            decision,
            now,
            trial_from=previous.path if previous is not None else decision.was,
            trial_from_origin=previous.origin if previous is not None else "default",
        )
        if recovery is not None:
            recovery.on_trial(now)
            self._recoveries[decision.pair] = {decision.path: recovery}
        if decision.automatic:
            self._moves.append(now)
            self.damping.on_move(decision.pair, now, to_primary=decision.kind == "failback")
        else:
            self.quality.reset(decision.pair, [decision.was, decision.path])

    def confirm(self, pair: Pair, now: float) -> None:
        """Make the pair's move final, because both ends have verified the new path."""
        intent = self.intents.get(pair)
        if intent is not None and intent.trial_from:
            self.intents[pair] = replace(intent, trial_from="", trial_from_origin="default", drill=False)
            self.trials.forget(pair, intent.path)
            self._recoveries.pop(pair, None)

    def roll_back(self, pair: Pair, reason: str, now: float, *, failed: bool = True) -> None:
        """Undo a move that was still being verified, and restore the pair's previous path and origin.

        `failed` is false if the move is undone although it did not fail, as at the end of a drill.
        """
        intent = self.intents.get(pair)
        if intent is None or not intent.trial_from:
            return
        if failed:
            self.trials.record_failure(pair, intent.path, reason, now)
        if intent.origin == "default":
            self.damping.on_failback_rolled_back(pair, now)
        elif failed and intent.origin != "operator" and not intent.drill:
            self.damping.on_failover_rolled_back(pair, now)
        self.intents[pair] = Intent(
            path=intent.trial_from,
            origin=intent.trial_from_origin,
            reason=text.rolled_back(intent.path, reason),
            since=now,
        )

    def _set_intent(
        self, decision: Decision, now: float, trial_from: str = "", trial_from_origin: Origin = "default"
    ) -> None:
        self._waiting.pop(decision.pair, None)
        self._recoveries.pop(decision.pair, None)
        self.intents[decision.pair] = Intent(
            path=decision.path,
            origin=decision.origin,
            reason=decision.reason,
            since=now,
            trial_from=trial_from,
            trial_from_origin=trial_from_origin,
            drill=decision.kind == "drill",
            for_quorum=decision.quorumless,
        )

    def _prune_old(self, now: float) -> None:
        oldest = now - self.settings.moves_window_s
        while self._moves and self._moves[0] < oldest:
            self._moves.popleft()
        if self._degraded:
            self._degraded = {pair: at for pair, at in self._degraded.items() if at >= oldest}

    # --- following another controller --------------------------------------------------------------------------------

    def stand_by(self) -> None:
        """Forget the moves that are blocked or need approval, because another controller now decides."""
        self._waiting.clear()

    def follow(self, fleet: Fleet, now: float, inherited: Collection[Pair] = ()) -> None:
        """Set each pair's assigned path to the path that the nodes' kernels actually use.

        A standby controller calls this to keep up with the leader. The pairs in `inherited` are skipped, because their
        paths are already known from the leader's messages.
        """
        for pair in fleet.pairs():
            if pair in inherited:
                self._adopted.pop(pair, None)
                continue
            paths = fleet.paths_of(pair)
            used: dict[str, str] = {}
            by_reflex = False
            for node, peer in (pair, pair[::-1]):
                state = fleet.nodes.get(node)
                if state is not None and state.observed is not None:
                    is_provisional = peer in state.observed.provisional
                    path = used[node] = "" if is_provisional else state.observed.paths.get(peer, "")
                    by_reflex = by_reflex or (path in paths[1:] and state.observed.reflex.get(peer) == path)
            if by_reflex and not self.settings.adopt_reflex:
                continue
            on_backup = [(node, path) for node, path in used.items() if path in paths[1:]]
            intent = self.intents.get(pair)
            if on_backup and (intent is None or intent.path != on_backup[0][1]):
                node, path = on_backup[0]
                reason = text.found(node, path, alone=by_reflex)
                origin: Origin = "reflex" if by_reflex else "auto"
                decision = Decision(kind="adopt", pair=pair, path=path, origin=origin, reason=reason)
                self._set_intent(decision, now)
                self._adopted[pair] = decision
            elif intent is not None and len(used) == 2 and not on_backup and intent.origin != "operator":
                if intent.origin != "default" or intent.trial_from:
                    del self.intents[pair]
                self._adopted.pop(pair, None)

    def pop_adopted(self) -> list[Decision]:
        """Return and forget the decisions to keep pairs on the backup path where another leader had put them.

        `follow` makes these decisions on a standby controller. They are recorded when the controller becomes the
        leader.
        """
        found, self._adopted = list(self._adopted.values()), {}
        return found

    # --- internals ---------------------------------------------------------------------------------------------------

    def _is_on_trial(self, pair: Pair) -> bool:
        intent = self.intents.get(pair)
        return intent is not None and intent.trial_from != ""

    def _in_use(self, fleet: Fleet, pair: Pair, paths: Paths, now: float) -> Candidate:
        """Return the status of the pair's assigned path, even if one of the two nodes no longer has that path."""
        path = self.intent(fleet, pair).path
        return paths.get(path) or Candidate(self.links.status(fleet, pair, path, now), None)

    def _evaluate_if_changed(self, fleet: Fleet, situation: Situation, pair: Pair, now: float) -> Decision | None:
        are_members = situation.members.issuperset(pair)
        lacks_quorum = are_members and situation.quorum_lost_since is not None
        inputs = fleet.inputs_of(pair), self.intents.get(pair), self.settings, are_members, lacks_quorum
        if self._at_rest.get(pair, inputs, now) or len(fleet.paths_of(pair)) < 2:
            return None
        links = {path: self.links.measured_status(fleet, pair, path, now) for path in fleet.paths_of(pair)}
        paths = self._with_trials(fleet, pair, links, now)
        self._observe(fleet, situation, pair, paths, now)
        proposal = self.propose(fleet, situation, pair, paths, now)
        until = now if proposal is not None or lacks_quorum else self._rests_until(fleet, pair, paths, now)
        self._at_rest.keep(pair, inputs, until, proposal is None)
        return proposal

    def _rests_until(self, fleet: Fleet, pair: Pair, paths: Paths, now: float) -> float:
        """Return until when evaluating a pair that has no proposal would change nothing, given the same inputs."""
        current = paths.get(self.intent(fleet, pair).path)
        if current is None or current.link.outage is not None or fleet.lists_own_move(pair):
            return now
        until = math.inf
        for path, candidate in paths.items():
            if candidate.backs_off or self.good_for_s(pair, path, now) is not None:
                return now
            until = min(until, self.links.steady_until(fleet, candidate.link))
        return until

    def _observe(self, fleet: Fleet, situation: Situation, pair: Pair, paths: Paths, now: float) -> None:
        """Update the quality of the pair's paths, and track how long each candidate for a failback has been healthy."""
        intent, current = self.intent(fleet, pair), self._in_use(fleet, pair, paths, now).link
        if current.outage is not None:
            self.agent_moves.on_link_down(pair, current.path, now)
        links = {path: candidate.link for path, candidate in paths.items()}
        self.quality.observe(fleet, pair, links, intent.path, situation.members.issuperset(pair))
        primary = next(iter(links.values()))
        if primary.dead and primary is not current and _loses_traffic(fleet, current):
            # The outage explains a failed return. A backoff would keep the pair waiting after the outage has ended.
            self.trials.forget(pair, primary.path)
        if primary is not current and fleet.rtt_baseline(pair, primary.path).flips:
            self.damping.on_primary_flips(pair)
        recoveries = self._recoveries.pop(pair, {})
        better_paths = preferred_paths(list(paths), intent)
        for path in better_paths:
            blocker = self.failback_blocker(paths[path], current)
            if blocker is None:
                recoveries.setdefault(path, PathRecovery(now)).on_healthy(now)
            elif links[path].is_only_suspect or (blocker == "impaired" and not self.quality.troubles(pair, path)):
                # An agent only suspects that the path has failed, or the path's quality has dropped only briefly. Such
                # problems usually pass, so do not restart the wait before a failback. The pair still cannot fail back
                # while the problem lasts.
                continue
            elif (recovery := recoveries.get(path)) is not None:
                was_healthy = recovery.healthy_for_s(now) is not None
                recovery.on_unhealthy(links[path], current, now)
                if was_healthy and links[path].unusable and path == better_paths[0] and not current.is_failing:
                    self.damping.on_primary_failed(pair, now)
        if better_paths and recoveries:
            self._recoveries[pair] = recoveries

    def propose(self, fleet: Fleet, situation: Situation, pair: Pair, paths: Paths, now: float) -> Decision | None:
        """Return the move that the pair should make, or None. The checks in `guards.py` are applied later.

        If the pair must move but no other path is suitable, return a "hold" decision.
        """
        intent, current = self.intent(fleet, pair), self._in_use(fleet, pair, paths, now).link
        reflex = self._propose_for_reflex(fleet, situation, paths, current, intent, now)
        proposal: Decision | None
        if reflex is not None and reflex.kind == "adopt":
            proposal = reflex
        elif self.settings.mode == "auto" and (closed := _propose_return_to_hidden(paths, intent)):
            proposal = closed
        elif _must_leave(current, intent):
            proposal = _propose_escape(paths, current, intent)
            if not proposal.moves and not current.dead and current.path != next(iter(paths)):
                # The pair has already failed over, and no other path is better. Do not report the pair as stuck,
                # because the verdict on the link already raises an alert.
                proposal = reflex if reflex is not None and reflex.moves else None
        elif early := self._propose_early_return(fleet, paths, current, intent):
            proposal = early
        elif without_quorum := self._quorum_loss(situation, paths, current, now):
            proposal = replace(_propose_escape(paths, current, intent, without_quorum), quorumless=True)
        else:
            # Try a failback first, and only then a move to a path that performs better. Both can lead to the same path.
            # A failback is preferred because the other kind of move may need an operator's approval
            # (`failover.quality`).
            proposal = (
                reflex
                or self._propose_failback(paths, current, intent, now)
                or self._propose_better_path(fleet, paths, current, intent)
            )
        if proposal is None:
            return None
        urgent = current.unusable or proposal is reflex or proposal.kind == "hold" or proposal.early
        primary = next(iter(paths.values()))
        restores = proposal.path == primary.link.path and primary.proven and _loses_traffic(fleet, current)
        return replace(proposal, was=intent.path, automatic=True, urgent=urgent, restores=restores)

    def _propose_early_return(self, fleet: Fleet, paths: Paths, current: LinkStatus, intent: Intent) -> Decision | None:
        primary, drops = next(iter(paths.values())), drops_on(fleet, current.pair, current.path)
        if not drops or not returns_early(drops, intent, primary, self.failback_blocker(primary, current)):
            return None
        move = _make_move(paths, primary.link, *text.early_return(primary.link.path, current.path, drops))
        return replace(move, early=True)

    def _quorum_loss(self, situation: Situation, paths: Paths, current: LinkStatus, now: float) -> NoQuorum | None:
        """Return details of etcd's quorum loss if the loss is a reason for this pair to move, otherwise None.

        The loss is a reason to move if both nodes are etcd members and their current path is impaired.
        """
        since = situation.quorum_lost_since
        if since is None or now - since < self.settings.quorum_lost_for_s:
            return None
        if not situation.members.issuperset(current.pair) or not condition_rank(current.condition):
            return None
        if current.severity is Severity.OK and not self._has_better_than_relay(paths, current):
            return None
        return NoQuorum(situation.quorum, now - since)

    def _has_better_than_relay(self, paths: Paths, relayed: LinkStatus) -> bool:
        """Return whether the pair has a healthy path that is direct, or faster than the relayed path."""
        return any(
            candidate.link.connection.transport != "relayed" or self.quality.is_better(relayed.pair, path, relayed.path)
            for path, candidate in paths.items()
            if candidate.proven and not condition_rank(candidate.link.condition)
        )

    def _propose_for_reflex(
        self, fleet: Fleet, situation: Situation, paths: Paths, current: LinkStatus, intent: Intent, now: float
    ) -> Decision | None:
        """Propose to keep ("adopt") or undo ("revert") a move that an agent made by itself.

        If the controller had permitted the move in advance, the move counts as an ordinary failover. The agent has then
        only acted slightly earlier than the controller.
        """
        pair = current.pair
        ordinary = self.permits.would_fail_over(pair)
        if ordinary and current.outage is not None:
            return None
        for node, peer in (pair, pair[::-1]):
            state = fleet.nodes.get(node)
            path = state.observed.reflex.get(peer) if state is not None and state.observed is not None else None
            if path is None or path not in paths or path == intent.path or not situation.heard(node):
                continue
            if ordinary and not current.unusable and self.agent_moves.awaits_report(fleet, node, peer, now):
                continue
            chosen = paths[path]
            best = chosen.proven or not any(candidate.proven for candidate in paths.values())
            if best and chosen.can_replace(current) and (self.settings.adopt_reflex or not current.proven):
                if ordinary and _must_leave(current, intent):
                    return None
                after_outage = self.agent_moves.followed_outage(node, peer, current.path)
                if ordinary and chosen.proven and after_outage:
                    return _make_move(paths, chosen.link, *text.brief_outage(current.path, path))
                reason, evidence = text.adopted(node, path, current, after_outage=after_outage)
                return Decision(kind="adopt", pair=pair, path=path, origin="reflex", reason=reason, evidence=evidence)
            if current.can_replace(chosen.link):
                reason, evidence = text.reverted(node, chosen)
                return Decision(
                    kind="revert", pair=pair, path=intent.path, origin=intent.origin, reason=reason, evidence=evidence
                )
            return _make_hold(pair, intent, *text.stranded(node, chosen))
        return None

    def _propose_better_path(self, fleet: Fleet, paths: Paths, current: LinkStatus, intent: Intent) -> Decision | None:
        """Return a move from a slow, lossy or relayed path to a path that is better by the configured margin, or None.

        If an operator chose the current path, always return None.
        """
        troubles = self.quality.troubles(current.pair, current.path)
        if not troubles or intent.origin == "operator":
            return None
        better = {
            path: reading.reach_s
            for path, candidate in paths.items()
            if candidate.proven
            and self.quality.has_been_better(current.pair, path, current.path)
            and not is_certain(drops_on(fleet, current.pair, path))
            and (reading := candidate.link.figures.reading) is not None
        }
        if not better:
            return None
        best = paths[min(better, key=lambda path: better[path])].link
        move = _make_move(paths, best, *text.relief(current, troubles, best))
        return replace(move, degraded=True, heavy_loss=self.quality.loses_heavily(current.pair, current.path))

    def failback_blocker(self, target: Candidate, in_use: LinkStatus) -> FailbackBlocker | None:
        if not target.proven:
            return "unproven"
        for target_state, current_state in zip(target.link.states, in_use.states, strict=True):
            if target_state is LinkState.DEGRADED and current_state is not LinkState.DEGRADED:
                return "unhealthy"
        pair, path = in_use.pair, target.link.path
        return (
            "impaired"
            if self.quality.impairments(pair, path) and self.quality.is_better(pair, in_use.path, path)
            else None
        )

    def good_for_s(self, pair: Pair, path: str, now: float) -> float | None:
        """Return how long `path` has been healthy enough for a failback, or None if the path is not healthy now."""
        recovery = self._recoveries.get(pair, {}).get(path)
        return None if recovery is None else recovery.healthy_for_s(now)

    def _propose_failback(self, paths: Paths, current: LinkStatus, intent: Intent, now: float) -> Decision | None:
        """Return a move back to the most preferred path that has been healthy for long enough, or None.

        A pair that an operator has moved never fails back automatically.
        """
        for rank, path in enumerate(preferred_paths(list(paths), intent)):
            good_s = self.good_for_s(current.pair, path, now)
            if good_s is None or good_s < self.damping.hold_s(current.pair):
                continue
            if not self.failback_blocker(paths[path], current):
                return _make_move(paths, paths[path].link, *text.failback(path, good_s, intent.path if rank else ""))
        return None

    def context(self, fleet: Fleet, situation: Situation, now: float, granted: int = 0) -> GuardContext:
        """Collect the inputs for the checks that allow or block a move (`guards.py`).

        `granted` is the number of moves that were just allowed but are not recorded yet. They count towards the limit
        on automatic moves.
        """
        return GuardContext(
            settings=self.settings,
            fleet=fleet,
            situation=situation,
            damping=self.damping,
            windows=self.windows,
            moves=len(self._moves) + len(situation.planned) + granted,
            degraded=len(self._degraded),
            alone=lambda pair: self._was_moved_by_agent(fleet, pair),
            now=now,
        )

    def _was_moved_by_agent(self, fleet: Fleet, pair: Pair) -> bool:
        """Return whether an agent moved the pair to its current path by itself.

        It does not matter whether the controller has accepted the move.
        """
        intent = self.intents.get(pair)
        if intent is not None and "reflex" in (intent.origin, intent.trial_from_origin):
            return True
        return fleet.lists_own_move(pair)

    def blocking_guard(self, fleet: Fleet, situation: Situation, pair: Pair, now: float) -> Guard | None:
        """Return the check, such as a pause, that currently forbids every automatic move of the pair, or None."""
        return next(
            (guard for guard in check_blanket_guards(self.context(fleet, situation, now), pair) if guard.blocks), None
        )

    def _apply_guards(self, proposal: Decision, context: GuardContext) -> Decision:
        """Return `proposal` if every check allows the move.

        Otherwise return a "hold" decision if the move is blocked, or a "recommend" decision if the move needs approval.
        """
        if proposal.kind == "hold":
            return proposal
        sessions = sessions_at_risk(context.fleet, proposal)
        approval = approval_setting(context, proposal.pair, proposal) or sessions
        for guard in check_guards(context, proposal.pair, proposal):
            if guard.blocks and not (approval and guard.name is GuardName.SHARE):
                return _blocked_by(proposal, guard)
        if approval:
            reason, brief = text.recommended(proposal, sessions)
            return replace(proposal, kind="recommend", reason=reason, brief=brief)
        plan = check_running_plan(context, proposal)
        return _blocked_by(proposal, plan) if plan.blocks else proposal

    # --- moves by an operator ----------------------------------------------------------------------------------------

    def limitation(self, fleet: Fleet, pair: Pair, path: str, now: float) -> Candidate | None:
        """Check whether the pair may move to `path`.

        Return None if the move is allowed. Otherwise return the path's `Candidate`, which holds the reason for the
        refusal.
        """
        paths = self.candidates(fleet, pair, now)
        target = paths.get(path) or Candidate(self.links.status(fleet, pair, path, now), None)
        return None if target.can_replace(self._in_use(fleet, pair, paths, now).link) else target


def preferred_paths(paths: list[str], intent: Intent) -> list[str]:
    """Return the paths that are preferred over the pair's current path, best first.

    The list is empty if an operator chose the current path.
    """
    if intent.origin == "operator":
        return []
    return paths[: paths.index(intent.path)] if intent.path in paths else paths[:1]


def _hold_key(decision: Decision) -> tuple[str, str, str]:
    return decision.kind, decision.path, decision.guard


def _blocked_by(proposal: Decision, guard: Guard) -> Decision:
    reason, brief = text.blocked(proposal, guard)
    return replace(proposal, kind="hold", reason=reason, brief=brief, guard=guard.name)


def _make_move(paths: Paths, target: LinkStatus, reason: str, evidence: tuple[str, ...] = ()) -> Decision:
    is_primary = target.path == next(iter(paths))
    return Decision(
        kind="failback" if is_primary else "failover",
        pair=target.pair,
        path=target.path,
        origin="default" if is_primary else "auto",
        reason=reason,
        evidence=evidence,
    )


def _make_hold(pair: Pair, intent: Intent, reason: str, brief: str) -> Decision:
    return Decision(kind="hold", pair=pair, path=intent.path, origin=intent.origin, reason=reason, brief=brief)


def _loses_traffic(fleet: Fleet, link: LinkStatus) -> bool:
    return link.unusable or bool(drops_on(fleet, link.pair, link.path))


def _must_leave(link: LinkStatus, intent: Intent) -> bool:
    """Return whether the pair must leave the link because the link is unusable.

    The pair stays on an unusable link in two cases. First, the kernel routes the traffic to the wrong interface, so no
    move would help. Second, an operator chose the path, and its only fault is that some ports are blocked.
    """
    tolerated = link.usability is Usability.BLOCKED and intent.origin == "operator"
    return link.unusable and link.usability is not Usability.DIVERTED and not tolerated


def _propose_return_to_hidden(paths: Paths, intent: Intent) -> Decision | None:
    """Return a failback if both nodes report that the access rules close the primary path, or None.

    The pair would otherwise stay on the backup for ever, where it may have access that the rules deny. This also
    undoes an operator's move, because the operator could not fail back to a path that cannot be proven.
    """
    primary = next(iter(paths.values())).link
    if primary.condition is not Condition.HIDDEN or None in primary.ends or intent.path == primary.path:
        return None
    return replace(_make_move(paths, primary, *text.hidden(primary.path)), untested=True)


def _propose_escape(
    paths: Paths, current: LinkStatus, intent: Intent, without_quorum: NoQuorum | None = None
) -> Decision:
    """Return a move to the best path that can replace the current one. If there is none, return a "hold" decision."""
    others = [candidate for candidate in paths.values() if candidate.link is not current]
    if without_quorum is not None:
        others = [
            candidate
            for candidate in others
            if condition_rank(candidate.link.condition) < condition_rank(current.condition)
        ]
    suitable = [candidate.link for candidate in others if candidate.can_replace(current)]
    if not suitable:
        return _make_hold(current.pair, intent, *text.stuck(current, others, without_quorum))
    best = max(suitable, key=lambda link: link.usability)
    return _make_move(paths, best, *text.escape(current, best, without_quorum))

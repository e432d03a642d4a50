"""Decides which path the agent uses for each peer.

Four things can change a peer's path:

- An assignment: the controller has chosen and confirmed a path.
- A trial: the controller has asked for a move, but has not confirmed it yet. The agent verifies the new path. If no
  confirmation arrives in time, the agent rolls the move back.
- A reflex: the agent fails over on its own; see `reflex.py`.
- A provisional move: traffic avoids a primary link whose answers are overdue; see `provisional.py`.

A reflex takes precedence over a running trial, and a running trial takes precedence over the last assignment. Without
any of the three, the peer uses its primary path or its provisional one. Restarting the agent moves no traffic.

The selector does no I/O. `core/engine.py` passes events to it, and handles its outputs after each one.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from vagus_agent.config import Config
from vagus_agent.failover.selection import provisional, reflex
from vagus_agent.failover.selection.trial import Trial
from vagus_agent.links.assigned.follower import MeasureRequest, PathFollower, SelectorEvent, VerifyRequest, route_name
from vagus_agent.links.assigned.state import SelectorState
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.move_checks import TrafficGap, VerificationResult
from vagus_protocol.messages import ControllerPresence, Desired, EventKind, Observed
from vagus_protocol.path_names import path_label, path_name


class PathSelector(PathFollower):
    def __init__(self, config: Config, links: Mapping[str, Sequence[LinkMonitor]], session: str, now: float) -> None:
        super().__init__(config, links, session, now)
        self._trials: dict[str, Trial] = {}
        # The moves that this agent made on its own, as {peer: path}.
        self._reflex_paths: dict[str, str] = {}
        self._provisional_paths: dict[str, str] = {}
        self._permits: set[str] = set()
        self._copy_permits: frozenset[str] = frozenset()
        # The peers whose primary path has been unusable since they left it.
        self._failed_over: set[str] = set()
        self._connected = False
        self._leaders: dict[str, bool] = {}
        self._leaderless_since: float | None = now
        self._was_orphaned = False
        self._checked_peers = _checked_peers(config)

    # --- outputs -----------------------------------------------------------------------------------------------------

    @property
    def overrides(self) -> dict[str, str]:
        """Map every peer to the path that it should use now."""
        return {peer: self._provisional_paths.get(peer) or self._decided_path(peer) for peer in self._links}

    @property
    def on_trial(self) -> set[str]:
        """Return the peers that are on a new path that the controller has not confirmed yet."""
        return {peer for peer, trial in self._trials.items() if trial.running}

    @property
    def may_copy(self) -> frozenset[str]:
        """Return the peers whose packets may be copied to a standby path."""
        return self._copy_permits if self._config.automatic else frozenset()

    @property
    def state(self) -> SelectorState:
        return replace(
            super().state,
            reflex=dict(self._reflex_paths),
            trials={peer: trial.to_saved() for peer, trial in self._trials.items()},
            provisional=tuple(self._provisional_paths),
        )

    @property
    def observed(self) -> Observed:
        return replace(
            super().observed,
            reflex=dict(self._reflex_paths),
            provisional=tuple(self._provisional_paths),
            verifications={peer: trial.to_message() for peer, trial in self._trials.items()},
        )

    @property
    def deadline(self) -> float:
        """Return the time at which `tick` must be called next, or infinity if no timer is pending."""
        due = min((trial.deadline for trial in self._trials.values() if trial.running), default=math.inf)
        return due if self._was_orphaned else min(due, self._orphaned_at)

    @property
    def _orphaned_at(self) -> float:
        return math.inf if self._leaderless_since is None else self._leaderless_since + self._config.orphaned_after_s

    def is_orphaned(self, now: float) -> bool:
        """Return whether the agent has been without a leading controller long enough to act on its own."""
        return now >= self._orphaned_at

    def offers_provisional_move(self, peer: str) -> bool:
        """Return whether the agent may fail over by itself, and a move and its return would harm no connection."""
        if self._config.reflex == "off" or peer not in self.may_copy or peer in self.dropping or self.is_masquerading:
            return False
        return peer in self._permits or self._was_orphaned or self._config.reflex == "always"

    # --- inputs ------------------------------------------------------------------------------------------------------

    def restore(self, state: SelectorState, installed: Mapping[str, str] | None, now: float) -> None:
        """Adopt the kernel's current routes, so that a restart moves no traffic.

        `installed` comes from the kernel's routes. It holds {peer: path} for each peer that is not on its primary path,
        or was returned to it while no agent ran. `installed` is None if the kernel has no vagus routes, as after a
        reboot. The paths are then taken from the saved `state`.
        """
        super().restore(state, installed, now)
        self._trials = {peer: Trial.from_saved(saved, now) for peer, saved in state.trials.items()}
        for peer, saved in self._trials.items():
            if saved.running and not self._has_path(peer, saved.path):
                saved.revert(f"{saved.path} to {peer} is no longer in the configuration")
        if installed is None:
            self._reflex_paths = {peer: path for peer, path in state.reflex.items() if self._has_path(peer, path)}
        else:
            self._reflex_paths = {}
            for peer in self._links:
                # A peer that is not in `installed` is on its primary path, even if the controller assigned another
                # path. Leave the peer there only if the saved state shows that the agent chose the primary path itself.
                current_path = installed.get(peer, self._primary_path(peer))
                trial = self._trials.get(peer)
                if trial is not None and trial.running and current_path != trial.path:
                    trial.revert(f"{peer} was no longer routed via {path_label(trial.path)} when the agent started")
                if peer in state.provisional and self._assigned_path(peer) == self._primary_path(peer) != current_path:
                    self._provisional_paths[peer] = current_path
                elif current_path != self._assigned_path(peer) and (
                    peer in installed or state.reflex.get(peer) == current_path
                ):
                    self._reflex_paths[peer] = current_path
        for peer in self._reflex_paths.keys() & self._trials.keys():
            self._trials[peer].running = False
        self._requested = self.overrides

    def reconfigure(self, config: Config, now: float) -> None:
        """Apply new settings. The caller must have updated `links` to match.

        As after a restart, each peer stays on its path if that path is still configured.
        """
        super().reconfigure(config, now)
        self._checked_peers = _checked_peers(config)
        for peer, trial in self._trials.items():
            if trial.running and not self._has_path(peer, trial.path):
                trial.revert(f"{trial.path} to {peer} is no longer in the configuration")
        self._reflex_paths = {peer: path for peer, path in self._reflex_paths.items() if self._has_path(peer, path)}
        self._evaluate_reflexes(now)

    def on_session(self, connected: bool, now: float) -> None:
        """Record that a broker session started or ended."""
        self._connected = connected
        if not connected:
            self._leaders.clear()
        self._on_leader_change(now)

    def on_controller(
        self, controller: str, presence: ControllerPresence | None, now: float, *, retained: bool = False
    ) -> None:
        """Record whether a controller is online and leading. `presence` is None if its message was cleared.

        A `retained` message is one that the broker stored earlier, so it does not prove that the leader is still alive.
        If the leader and the broker died together, the broker never published the leader's last will. A live leader
        sends a fresh message when an agent connects. If no fresh message arrives within `orphaned_after_s`, the agent
        may act on its own.
        """
        leads = presence is not None and presence.online and presence.leader
        if leads and retained and not self._leaders.get(controller):
            self._leaderless_since = now
            leads = False
        self._leaders[controller] = leads
        self._on_leader_change(now)

    def on_desired(self, message: Desired, now: float) -> None:
        before = self._accepted
        if not self._accept(message, now):
            return
        # For these peers, the controller allows the agent to leave a dead path without asking. The set is not saved to
        # disk, because the broker delivers the same message again after the agent restarts.
        self._permits = {peer for peer, assignment in message.assignments.items() if assignment.permit}
        self._copy_permits = frozenset(peer for peer, assignment in message.assignments.items() if assignment.copy)
        if (verdict := self._accepted) is before:
            return
        repeated = {
            peer: trial
            for peer, trial in self._trials.items()
            if verdict.trials.get(peer) == trial.path and trial.epoch == message.epoch
        }
        # The message may repeat a trial (an unconfirmed move) that the agent already knows. Meanwhile, the agent may
        # have left the trial's path on its own. The repeated trial must not undo the agent's move, so it does not count
        # as a new assignment.
        new_paths = {
            peer: path for peer, path in {**verdict.assignments, **verdict.trials}.items() if peer not in repeated
        }
        self._reflex_paths = reflex.remaining_moves(new_paths, self._reflex_paths, self._links)
        self._trials = repeated
        for peer, path in verdict.trials.items():
            if peer in repeated:
                continue
            within_s = message.confirm_within_s
            trial = self._trials[peer] = Trial(path, message.epoch, message.generation, within_s, now + within_s)
            if peer in self._reflex_paths:
                trial.running = False
                failure = reflex.describe_failure(next(link for link in self._links[peer] if link.path == path))
                self._fail_trial(peer, trial, f"{failure}, so traffic stays on {path_name(self._reflex_paths[peer])}")
            elif message.assignments[peer].drill:
                self._measure_requests.append(MeasureRequest(peer, path))
        self._update_provisional_paths()
        self._start_verifications()

    def on_links(self, now: float) -> None:
        """Re-evaluate the paths after a link's state, or the peer's view of it, has changed."""
        super().on_links(now)
        self._evaluate_reflexes(now)

    def on_kernel(
        self, requested: Mapping[str, str], paths: Mapping[str, str], failed: str = "", drift: tuple[str, ...] = ()
    ) -> None:
        super().on_kernel(requested, paths, failed, drift)
        self._start_verifications()

    def on_proof(self, proof: VerificationResult) -> None:
        trial = self._trials.get(proof.peer)
        if trial is None or not trial.started or trial.state != "pending" or trial.path != proof.path:
            return
        if proof.ok:
            trial.record_proof(proof.reason)
        else:
            self._fail_trial(proof.peer, trial, proof.reason)

    def on_gap(self, gap: TrafficGap) -> None:
        trial = self._trials.get(gap.peer)
        if trial is not None and trial.path == gap.path:
            trial.gap_s = gap.seconds

    def on_checks(self, peer: str, path: str, failed: tuple[str, ...]) -> None:
        """Record the result of the service checks of `peer` over `path`.

        `failed` names the checks that passed before the move but fail now.
        """
        trial = self._trials.get(peer)
        if trial is None or not trial.started or trial.checked or trial.path != path:
            return
        trial.record_checks(failed)
        if failed:
            text = f"{', '.join(failed)} passed before traffic to {peer} moved to {path_name(path)}, but not now"
            self._events.append(SelectorEvent(EventKind.TRIAL, text, "warning", peer))

    def tick(self, now: float) -> None:
        for peer, trial in self._trials.items():
            if trial.running and now >= trial.deadline:
                self._expire_trial(peer, trial)
        self._evaluate_reflexes(now)

    # --- trials ------------------------------------------------------------------------------------------------------

    def _start_verifications(self) -> None:
        """Start testing each unconfirmed move whose route is installed.

        If the kernel does not use the new path, mark the move as failed instead.
        """
        for peer, trial in self._trials.items():
            if not trial.running or self._requested.get(peer) != trial.path or trial.state == "failed":
                continue
            actual_path = self._paths.get(peer)
            if actual_path is None:
                continue
            if actual_path != trial.path:
                cause = self._kernel_error or f"the kernel uses {route_name(actual_path)}"
                self._fail_trial(peer, trial, cause)
            elif not trial.started:
                trial.start()
                trial.checked = peer not in self._checked_peers
                self._verify_requests.append(VerifyRequest(peer, trial.path))

    def _fail_trial(self, peer: str, trial: Trial, reason: str) -> None:
        trial.fail(reason)
        self._events.append(
            SelectorEvent(
                EventKind.TRIAL,
                f"traffic to {peer} could not move to {path_name(trial.path)}: {reason}",
                "warning",
                peer,
            )
        )

    def _expire_trial(self, peer: str, trial: Trial) -> None:
        """Roll back a move that the controller did not confirm in time.

        Traffic stays on the new path if the old path is unusable and the new one is better.
        """
        self._dirty = True
        confirmed_path = self._confirmed_path(peer)
        if trial.path == confirmed_path:
            trial.running = False
            return
        links = {link.path: link for link in self._links[peer]}
        timeout_text = f"the move was not confirmed within {trial.within_s:g} s"
        confirmed_link = links.get(confirmed_path)
        if confirmed_link is not None and links[trial.path].can_replace(confirmed_link):
            trial.running = False
            trial.reason = f"{timeout_text}, but {reflex.describe_failure(confirmed_link)}"
            self._reflex_paths[peer] = trial.path
            self._reasons[peer] = trial.reason
            self._events.append(
                SelectorEvent(
                    EventKind.TRIAL,
                    f"traffic to {peer} stays on {path_name(trial.path)}: {trial.reason}",
                    "warning",
                    peer,
                )
            )
            return
        reason = timeout_text if trial.state != "failed" else f"{timeout_text}, and it failed: {trial.reason}"
        trial.revert(reason)
        self._reasons[peer] = timeout_text
        self._events.append(
            SelectorEvent(
                EventKind.TRIAL,
                f"traffic to {peer} moves back to {path_name(confirmed_path)}: {reason}",
                "warning",
                peer,
            )
        )

    # --- acting without the controller -------------------------------------------------------------------------------

    def _on_leader_change(self, now: float) -> None:
        """Track how long the agent has been without a leading controller, and re-evaluate the paths."""
        if self._connected and any(self._leaders.values()):
            self._leaderless_since = None
        elif self._leaderless_since is None:
            self._leaderless_since = now
        self._evaluate_reflexes(now)

    def _evaluate_reflexes(self, now: float) -> None:
        """Decide for every peer whether the agent should move its traffic on its own, and apply those moves."""
        self._was_orphaned = self.is_orphaned(now)
        for peer, links in self._links.items():
            assigned = self._assigned_path(peer)
            held = self._reflex_paths.get(peer)
            # A provisional move keeps its permit, or its traffic would have to return to the dead path.
            permitted = (peer in self._permits and self._config.automatic) or peer in self._provisional_paths
            if (held or assigned) == links[0].path:
                self._failed_over.discard(peer)
            elif links[0].usability.unusable:
                self._failed_over.add(peer)
            drops = peer in self.dropping and (held is not None or peer not in self._pinned)
            move = reflex.decide(
                self._config.reflex, self._was_orphaned, peer, links, assigned, held, permitted, drops=drops
            )
            # The controller allows copies unless the owner has forbidden automatic moves.
            if move is None and peer in self.may_copy and self._config.reflex != "off":
                move = reflex.overdue_return(peer, links, held or assigned, now)
            if move is None and drops and self._may_return_early(peer):
                move = reflex.early_return(peer, links, held or assigned, self._was_orphaned, now)
            if move is None:
                continue
            trial = self._trials.get(peer)
            if trial is not None and trial.running:
                # The controller's unconfirmed move led to a path that has failed. Roll that move back first, so that
                # `_assigned_path` below returns the last confirmed path.
                trial.revert(move.reason)
            if move.path is None or move.path == self._assigned_path(peer):
                self._reflex_paths.pop(peer, None)
            else:
                self._reflex_paths[peer] = move.path
            self._reasons[peer] = move.reason
            text = f"traffic to {peer} moves to {path_name(move.path or assigned)}, because {move.reason}"
            self._events.append(SelectorEvent(EventKind.REFLEX, text, "warning", peer))
            self._dirty = True
        self._update_provisional_paths()

    def _update_provisional_paths(self) -> None:
        before, self._provisional_paths = self._provisional_paths, {}
        for peer, links in self._links.items():
            if (links[0].wait is None and peer not in before) or self._decided_path(peer) != links[0].path:
                continue
            if path := provisional.choose_path(links, before.get(peer)):
                self._provisional_paths[peer] = path
                self._reasons[peer] = provisional.describe_start(links[0])
            elif peer in before:
                self._reasons[peer] = provisional.describe_end(links[0], before[peer])
        self._dirty |= before != self._provisional_paths

    def _may_return_early(self, peer: str) -> bool:
        if self._config.reflex == "off" or peer in self.on_trial:
            return False
        # A leading controller may have moved the pair off a primary path that still works, and would do so again.
        left_for_an_outage = peer in self._reflex_paths or peer in self._failed_over
        return self._was_orphaned or (left_for_an_outage and peer in self.may_copy)

    # --- helpers -----------------------------------------------------------------------------------------------------

    def _decided_path(self, peer: str) -> str:
        return self._reflex_paths.get(peer) or self._assigned_path(peer)

    def _assigned_path(self, peer: str) -> str:
        """Return the path that the controller has assigned to `peer`, ignoring the agent's own moves."""
        trial = self._trials.get(peer)
        return trial.path if trial is not None and trial.running else self._confirmed_path(peer)

    def _confirmed_path(self, peer: str) -> str:
        return self._accepted.assignments.get(peer) or self._primary_path(peer)

    def _has_path(self, peer: str, path: str) -> bool:
        return any(link.path == path for link in self._links.get(peer, ()))


def _checked_peers(config: Config) -> set[str]:
    return {check.peer for check in config.checks if check.peer}

"""Accepts the controller's decisions, and reports which path the kernel uses for each peer. It does no I/O."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple

from vagus_agent.config import Config
from vagus_agent.links.assigned import fencing
from vagus_agent.links.assigned.state import SelectorState
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.move_checks import TrafficGap, VerificationResult
from vagus_protocol.messages import ControllerPresence, Desired, EventKind, Observed, ObservedState
from vagus_protocol.path_names import path_name
from vagus_runtime.rate_limit import RateLimiter


class SelectorEvent(NamedTuple):
    """An event for the driver to log and publish."""

    kind: EventKind
    text: str
    level: Literal["info", "warning", "error"] = "info"
    peer: str = ""


class VerifyRequest(NamedTuple):
    """A request to verify that packets to `peer` use `path` and are answered.

    A new request replaces any earlier one for the same peer.
    """

    peer: str
    path: str


class MeasureRequest(NamedTuple):
    """A request to measure for how long traffic is interrupted when `peer` moves to `path`.

    The measurement must start before the move.
    """

    peer: str
    path: str


class PathFollower:
    """Keeps every peer on its primary path, on a node without a backup. The subclass `PathSelector` can move peers."""

    def __init__(self, config: Config, links: Mapping[str, Sequence[LinkMonitor]], session: str, now: float) -> None:
        self._config = config
        self._links = links
        self._lossy: tuple[tuple[str, str], ...] = ()
        self._session = session
        self._accepted = fencing.AcceptedDesired()
        self._pinned: tuple[str, ...] = ()
        # The peers for which a backup drops part of the traffic, at either end.
        self.dropping: frozenset[str] = frozenset()
        # True if a move may reset connections that this node masquerades.
        self.is_masquerading = False
        self._reasons: dict[str, str] = {}
        self._refusal: tuple[int, int, str] | None = None
        self._requested: dict[str, str] = {}
        self._paths: dict[str, str] = {}
        self._kernel_error = ""
        self._drift: tuple[str, ...] = ()
        self._rate_limiter = RateLimiter()
        self._events: list[SelectorEvent] = []
        self._verify_requests: list[VerifyRequest] = []
        self._measure_requests: list[MeasureRequest] = []
        self._published: Observed | None = None
        self._dirty = False

    # --- outputs -----------------------------------------------------------------------------------------------------

    @property
    def overrides(self) -> dict[str, str]:
        """Map every peer to the path that it should use now."""
        return {peer: self._primary_path(peer) for peer in self._links}

    @property
    def has_unwritten_routes(self) -> bool:
        return self.overrides != self._requested

    @property
    def moved(self) -> dict[str, str]:
        """Map each peer that should use a backup path now to that path. Peers on their primary path are left out."""
        return {peer: path for peer, path in self.overrides.items() if path != self._primary_path(peer)}

    @property
    def paths(self) -> Mapping[str, str]:
        """Return the path that the kernel used for each peer at the last route lookup.

        The value is "" if the kernel's route does not belong to any configured path.
        """
        return self._paths

    @property
    def term(self) -> tuple[int, int]:
        """Return the (epoch, generation) of the controller's last accepted message. Newer ones have a greater pair."""
        return self._accepted.term

    @property
    def state(self) -> SelectorState:
        return SelectorState(
            epoch=self._accepted.epoch,
            generation=self._accepted.generation,
            author=self._accepted.author,
            assignments=dict(self._accepted.assignments),
            pinned=self._pinned,
            lossy=self._lossy,
        )

    @property
    def observed(self) -> Observed:
        refusal = self._refusal
        state = ObservedState.APPLIED
        if refusal is not None:
            state = ObservedState.REFUSED
        elif self._kernel_error:
            state = ObservedState.FAILED
        return Observed(
            v=1,
            node=self._config.node,
            session=self._session,
            epoch=self._accepted.epoch,
            generation=self._accepted.generation,
            state=state,
            paths=dict(self._paths),
            reason=refusal[2] if refusal is not None else self._kernel_error,
            drift=self._drift,
            refused_epoch=refusal[0] if refusal is not None else 0,
            refused_generation=refusal[1] if refusal is not None else 0,
        )

    @property
    def deadline(self) -> float:
        return math.inf

    def offers_provisional_move(self, peer: str) -> bool:
        return False

    def reason(self, peer: str) -> str:
        """Return the text that explains why the peer is on its current path, or "" if there is none."""
        return self._reasons.get(peer, "")

    def pop_verify_requests(self) -> list[VerifyRequest]:
        pending, self._verify_requests = self._verify_requests, []
        return pending

    def pop_measure_requests(self) -> list[MeasureRequest]:
        pending, self._measure_requests = self._measure_requests, []
        return pending

    def pop_events(self) -> list[SelectorEvent]:
        pending, self._events = self._events, []
        return pending

    def pop_observed(self) -> Observed | None:
        if self.has_unwritten_routes:
            return None
        observed = self.observed
        if observed == self._published:
            return None
        self._published = observed
        return observed

    def pop_state(self) -> SelectorState | None:
        if not self._dirty:
            return None
        self._dirty = False
        return self.state

    # --- inputs ------------------------------------------------------------------------------------------------------

    def restore(self, state: SelectorState, installed: Mapping[str, str] | None, now: float) -> None:
        self._lossy = state.lossy
        for links in self._links.values():
            for link in links:
                link.is_lossy |= (link.peer, link.path) in state.lossy
        self._pinned = state.pinned
        on_trial = {peer: saved.path for peer, saved in state.trials.items()}
        self._accepted = fencing.AcceptedDesired(
            state.epoch, state.generation, state.assignments, on_trial, state.author
        )
        self._requested = self.overrides

    def reconfigure(self, config: Config, now: float) -> None:
        self._config, self._dirty = config, True

    def on_desired(self, message: Desired, now: float) -> None:
        """Process the controller's path assignments. The caller has verified the message's signature."""
        self._accept(message, now)

    def on_rejected(self, reason: str, now: float) -> None:
        """Record that a message on the `desired` topic was malformed or not signed for this node."""
        self._refuse(0, 0, reason, now)

    def on_links(self, now: float) -> None:
        lossy = tuple((link.peer, link.path) for links in self._links.values() for link in links if link.is_lossy)
        self._dirty |= lossy != self._lossy
        self._lossy = lossy

    def on_kernel(
        self,
        requested: Mapping[str, str],
        paths: Mapping[str, str],
        failed: str = "",
        drift: tuple[str, ...] = (),
    ) -> None:
        """Record the result of writing or checking the kernel's routes.

        - `requested` is the value of `overrides` that the driver last tried to install.
        - `paths` holds the path that the kernel really uses for each peer.
        - `failed` is an error message, or "".
        - `drift` describes the changes that other programs had made to the routes or rules.
        """
        before, self._requested = self._requested, dict(requested)
        self._paths, self._drift = dict(paths), drift
        self._events += [SelectorEvent(EventKind.DRIFT, f"drift: {line}", "warning") for line in drift]
        if failed and failed != self._kernel_error:
            self._events.append(SelectorEvent(EventKind.STEERING, failed, "error"))
        elif self._kernel_error and not failed:
            self._events.append(SelectorEvent(EventKind.STEERING, "routes and rules are correct again"))
        self._kernel_error = failed
        for peer, path in self._requested.items():
            if peer in self._links and before.get(peer) != path:
                reason = self.reason(peer)
                text = f"traffic to {peer} now uses {route_name(paths.get(peer))}" + (f": {reason}" if reason else "")
                self._events.append(SelectorEvent(EventKind.STEERING, text, peer=peer))

    # These inputs matter only for moves.
    def on_session(self, connected: bool, now: float) -> None: ...
    def on_controller(
        self, controller: str, presence: ControllerPresence | None, now: float, *, retained: bool = False
    ) -> None: ...
    def on_proof(self, proof: VerificationResult) -> None: ...
    def on_gap(self, gap: TrafficGap) -> None: ...
    def on_checks(self, peer: str, path: str, failed: tuple[str, ...]) -> None: ...
    def tick(self, now: float) -> None: ...

    def _accept(self, message: Desired, now: float) -> bool:
        """Return False if the message is refused. A repeat of the last one leaves `_accepted` as it is."""
        verdict = fencing.evaluate(message, self._accepted, self._config)
        if isinstance(verdict, fencing.Refusal):
            self._refuse(message.epoch, message.generation, verdict.reason, now)
            return False
        self._refusal = None
        self._pinned = tuple(
            peer for peer, each in message.assignments.items() if each.origin == "operator" or not each.copy
        )
        if verdict is not self._accepted:
            self._accepted, self._dirty = verdict, True
            self._reasons = {peer: assignment.reason for peer, assignment in message.assignments.items()}
        return True

    def _refuse(self, epoch: int, generation: int, reason: str, now: float) -> None:
        text = f"desired refused: {reason}"
        prefix = self._rate_limiter.admit("desired", text, now)
        if prefix is not None:
            self._events.append(SelectorEvent(EventKind.REFUSED, prefix + text, "warning"))
            self._refusal = (epoch, generation, reason)

    def _primary_path(self, peer: str) -> str:
        return self._links[peer][0].path


def route_name(path: str | None) -> str:
    return path_name(path) if path else "a route outside the configured paths"

"""Feeds events to the `PathSelector` and carries out the selector's decisions.

The driver writes routes, verifies moves, publishes messages and saves the state. It decides nothing itself.
`selector.py` describes the order in which the driver must handle the selector's outputs.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from time import monotonic
from typing import Final

from vagus_agent.collectors.services import ServiceChecks
from vagus_agent.config import Config
from vagus_agent.failover.saver import StateSaver
from vagus_agent.failover.selector import PathSelector, SelectorState
from vagus_agent.kernel.routes import SteeringError
from vagus_agent.links.move_checks import TrafficGap, VerificationResult
from vagus_agent.links.pacer import ProbePacer
from vagus_agent.links.prober import Prober
from vagus_agent.links.udp import ProbeSockets
from vagus_agent.ports.service import PortService
from vagus_agent.routing.conntrack_flush import ConntrackFlush
from vagus_agent.routing.steering import Steering, SteeringOutcome
from vagus_agent.schedule import periods
from vagus_agent.schedule.timer import JobTimer
from vagus_protocol.messages import ControllerPresence, Desired, EventKind, LinkState, Observed
from vagus_protocol.path_names import path_label

log = logging.getLogger("vagus")

_LOG_LEVELS: Final = {"info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}


class FailoverDriver:
    """Connects a `PathSelector` to the kernel, the probes and the clock. Create the driver inside the event loop.

    `publish_event` receives an event's kind, text, log level and peer. `on_routes` receives the result each time the
    routes are written or checked. `on_routes` is called before the selector gets the result. `on_update` is called
    when a link, a route or the controller's decision has changed.
    """

    def __init__(
        self,
        config: Config,
        *,
        selector: PathSelector,
        steering: Steering,
        saver: StateSaver,
        prober: Prober,
        sockets: ProbeSockets,
        pacer: ProbePacer,
        ports: PortService,
        checks: ServiceChecks,
        conntrack_flush: ConntrackFlush,
        publish_event: Callable[[EventKind, str, int, str], None],
        publish_observed: Callable[[Observed], None],
        on_routes: Callable[[SteeringOutcome], None],
        on_update: Callable[[], None],
    ) -> None:
        self._config = config
        self._selector = selector
        self._steering = steering
        self._saver = saver
        self._prober = prober
        self._sockets = sockets
        self._pacer = pacer
        self._ports = ports
        self._checks = checks
        self._conntrack_flush = conntrack_flush
        self._publish_event = publish_event
        self._publish_observed = publish_observed
        self._on_routes = on_routes
        self._on_update = on_update
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._steer_due = asyncio.Event()
        self.route_check_timer = JobTimer()

    # --- starting, reconfiguring and stopping ------------------------------------------------------------------------

    async def start(self) -> None:
        """Adopt the kernel's current routes, so that restarting the agent moves no traffic.

        After a reboot the kernel has no routes, and the state file supplies the last decisions.
        """
        state, load_error = await self._saver.load()
        if load_error:
            self._publish_event(EventKind.AGENT, load_error, logging.ERROR, "")
        elif state == SelectorState():
            self._prober.mark_new(self._prober.links, monotonic())
        self._selector.restore(state, await self._steering.installed_overrides(), monotonic())
        outcome = await self._steering.reconcile(self._selector.overrides, "start")
        self._selector.on_kernel(self._steering.overrides, outcome.paths, outcome.failed, outcome.drift)

    async def install_routes(self, config: Config) -> SteeringOutcome:
        """Install the routes for a new `config`. Each peer stays on its path if `config` still offers that path.

        The caller must then reconfigure all components, and finally pass the returned outcome to `on_outcome`.
        """
        paths_by_peer = {peer.name: config.paths_to(peer) for peer in config.peers}
        valid_overrides = {
            peer: path
            for peer, path in self._selector.overrides.items()
            if any(path == offered.name for offered in paths_by_peer.get(peer, ()))
        }
        return await self._steering.reconfigure(config, valid_overrides)

    def reconfigure(self, config: Config) -> None:
        self._config = config

    def cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    async def stop(self) -> None:
        """Save the state one last time. If `on_stop` is "clear", first return all peers to their primary path."""
        overrides = self._selector.moved
        if overrides and self._config.on_stop == "clear":
            with suppress(SteeringError):
                for line in await self._steering.clear(overrides_only=True):
                    log.warning('on_stop = "clear": removed %s', line)
        elif overrides:
            names = ", ".join(f"{peer} by {path_label(path)}" for peer, path in overrides.items())
            log.warning('keeping overrides (on_stop = "keep"): %s; vagus-agent routes clear removes them', names)
        await self._saver.finish()

    # --- loops -------------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Update the kernel's routes whenever the selector chooses another path for a peer."""
        while True:
            await self._steer_due.wait()
            self._steer_due.clear()
            # Move all peers before reporting or verifying any of the moves.
            outcome: SteeringOutcome | None = None
            drift: tuple[str, ...] = ()
            for peer in self._config.peers:
                # Read each peer's path just before applying it, because decisions may change while the kernel is busy.
                path = self._selector.overrides.get(peer.name)
                if path is not None and self._steering.overrides.get(peer.name) != path:
                    outcome = await self._steering.override(peer.name, path, self._selector.reason(peer.name))
                    drift += outcome.drift
            if outcome is not None:
                self.on_outcome(replace(outcome, drift=drift))

    async def run_route_checks(self, on_lost: Callable[[], None]) -> None:
        """Check regularly that application traffic can reach each peer.

        The test packets follow the kernel's routes, just as application traffic does. A peer is checked only while its
        current path is alive. `on_lost` is called regularly while a route is broken.
        """
        while True:
            # For each peer, check the path that the kernel uses. If the kernel uses none of vagus's paths, check the
            # path that the selector has chosen.
            paths = self._selector.overrides | {peer: path for peer, path in self._selector.paths.items() if path}
            alive = (link for link in self._prober.links if link.state not in (LinkState.UNKNOWN, LinkState.DOWN))
            self._sockets.check_routes({link.peer: link for link in alive if link.path == paths.get(link.peer)})
            if self._prober.routes.lost:
                on_lost()
            await self.route_check_timer.wait(periods.ROUTE_CHECKS, deadline=self._prober.routes.deadline)

    # --- the selector's inputs ---------------------------------------------------------------------------------------

    def on_links(self, now: float) -> None:
        self._selector.on_links(now)
        self._on_update()
        self.apply_outputs()

    def on_proof(self, proof: VerificationResult) -> None:
        self._selector.on_proof(proof)
        self.apply_outputs()

    def on_gap(self, gap: TrafficGap) -> None:
        self._selector.on_gap(gap)
        self.apply_outputs()

    def on_desired(self, desired: Desired, on_current: Callable[[], None]) -> None:
        """Pass the controller's path assignments to the selector.

        `on_current` is called unless `desired` is older than the assignments that the agent has already accepted.
        """
        self._selector.on_desired(desired, monotonic())
        if (desired.epoch, desired.generation) >= self._selector.term:
            on_current()
        self._on_update()
        self.apply_outputs()

    def on_rejected(self, reason: str) -> None:
        self._selector.on_rejected(reason, monotonic())
        self.apply_outputs()

    def on_controller(self, name: str, presence: ControllerPresence | None, *, retained: bool) -> None:
        self._selector.on_controller(name, presence, monotonic(), retained=retained)
        self.apply_outputs()

    def on_session(self, connected: bool) -> None:
        self._selector.on_session(connected, monotonic())
        self.apply_outputs()

    def on_outcome(self, outcome: SteeringOutcome) -> None:
        self._on_routes(outcome)
        self._selector.on_kernel(self._steering.overrides, outcome.paths, outcome.failed, outcome.drift)
        self._pacer.apply()
        self._on_update()
        self.apply_outputs()

    def tick(self) -> None:
        self._selector.tick(monotonic())
        self.apply_outputs()

    def _on_checks(self, peer: str, path: str, failed: tuple[str, ...]) -> None:
        self._selector.on_checks(peer, path, failed)
        self.apply_outputs()

    # --- the selector's outputs --------------------------------------------------------------------------------------

    def apply_outputs(self) -> None:
        """Carry out the actions that the selector requests. Call this after passing any event to the selector."""
        if self._selector.overrides != self._steering.overrides:
            self._steer_due.set()
        if self._config.steering.flush_conntrack:
            self._conntrack_flush.on_paths(self._selector.paths, self._selector.on_trial)
        for peer, path in self._selector.pop_measure_requests():
            self._sockets.measure(peer, path)
        for peer, path in self._selector.pop_verify_requests():
            self._sockets.verify(peer, path)
            self._ports.retest(peer, path)
            self._checks.verify(peer, partial(self._on_checks, peer, path), self._ports.refused(peer))
        for event in self._selector.pop_events():
            self._publish_event(event.kind, event.text, _LOG_LEVELS[event.level], event.peer)
        if (observed := self._selector.pop_observed()) is not None:
            self._publish_observed(observed)
        if self._selector.pop_state() is not None:
            self._saver.save()
        self.cancel_timer()
        due = self._selector.deadline
        self._timer = self._loop.call_at(due, self.tick) if due < inf else None

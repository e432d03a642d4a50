"""Connects the agent's decisions. Events and the time go in, and actions go to an `AgentOutbox`.

A *shell* does the I/O: `shell/` in the daemon, and `tests/sim/agent.py` in virtual time. It sets `outbox`, calls
`adopt_routes`, installs `selector.overrides`, and calls `start`. For speed, it exchanges probe packets with `prober`
directly, and calls `on_probe_results` when the prober has any.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from math import inf

from vagus_agent.base.schedule import periods
from vagus_agent.base.schedule.job import JobSchedule
from vagus_agent.config import Config
from vagus_agent.links.assigned.follower import PathFollower
from vagus_agent.links.assigned.state import SelectorState
from vagus_agent.links.lag import is_cpu_starved
from vagus_agent.links.link import DOWN, UNKNOWN, UP, LinkMonitor
from vagus_agent.links.prober import Prober
from vagus_agent.links.routes.lookup import SteeringOutcome
from vagus_agent.links.table import LinkTable
from vagus_agent.loop.core import pings, wakeups
from vagus_agent.loop.core.outbox import AgentOutbox
from vagus_agent.loop.core.pacer import PaceStep, ProbePacer
from vagus_agent.uplink.batching import FrugalBatcher, ReportBatcher
from vagus_agent.uplink.channel import BrokerSession
from vagus_agent.uplink.controllers import ControllerTracker
from vagus_agent.uplink.report import LinkEventFilter
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import Assignment, ControllerPresence, Etcd, Report, System
from vagus_protocol.signing import open_sealed


class AgentCore:
    outbox: AgentOutbox
    selector: PathFollower

    def __init__(
        self,
        config: Config,
        prober: Prober,
        selector_type: type[PathFollower],
        *,
        key: bytes,
        session: str,
        protected: Callable[[], Collection[str]],
        origin: float,
        now: float,
    ) -> None:
        """`protected()` names the peers whose packets the kernel copies. Periodic jobs are aligned to `origin`."""
        self.config, self.prober = config, prober
        self._key, self._session, self._protected = key, session, protected
        self.links = LinkTable(config, prober.links, lambda: self.selector.paths)
        self.selector = selector_type(config, self.links.by_peer, session, now)
        prober.offers_move = self.selector.offers_provisional_move
        self.controllers = ControllerTracker()
        self.pacer = ProbePacer(self.links, origin, now)
        self.batcher = ReportBatcher()
        self._link_events = LinkEventFilter()
        self._route_checks = JobSchedule(origin, now)
        self._pings_due = inf
        self._report_seq = 0

    # --- starting and reconfiguring ----------------------------------------------------------------------------------

    def adopt_routes(self, state: SelectorState | None, installed: Mapping[str, str] | None, now: float) -> None:
        """Take over the kernel's routes; see `PathSelector.restore`. `state` is None if its file is unreadable."""
        if state == SelectorState():
            self.prober.mark_new(self.prober.links, now)
        self.selector.restore(state or SelectorState(), installed, now)

    def start(self, now: float) -> None:
        self._route_checks.due = self._pings_due = now
        self.pacer.schedule.plan(periods.TRAFFIC_GLANCE, now)
        self._apply_decisions(now)

    def paths_for(self, config: Config) -> dict[str, str]:
        """Return the paths to install before `reconfigure`. Each peer stays on its path if `config` still offers it."""
        offered = {(peer.name, path.name) for peer in config.peers for path in config.paths_to(peer)}
        return {peer: path for peer, path in self.selector.overrides.items() if (peer, path) in offered}

    def reconfigure(self, config: Config, now: float, phase: float) -> None:
        """Switch to `config`. Actions follow only with `on_routes`, so that the shell can switch first."""
        self.config, self._pings_due = config, now
        self.prober.reconfigure(config, now, phase)
        self.links.reconfigure(config)
        self.selector.reconfigure(config, now)

    def set_frugal(self, now: float, *, frugal: bool) -> None:
        self.batcher = FrugalBatcher() if frugal else ReportBatcher()
        self.pacer.schedule.limit(periods.WITHOUT_PEERS if frugal else periods.UNLIMITED, now)
        self.outbox.tick_at(self.pacer.schedule.due)

    # --- time --------------------------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        return min(self.selector.deadline, self._pings_due, self._route_checks.due, self.pacer.schedule.due)

    def tick(self, now: float) -> None:
        if now >= self.selector.deadline:
            self.review_paths(now)
        if now >= self._pings_due:
            self._ping_silent_peers(now)
        if now >= self._route_checks.due:
            self._check_routes(now)
        if now >= self.pacer.schedule.due:
            self.pacer.schedule.start_run(now)
            self.outbox.glance_at_traffic()
        self.outbox.tick_at(self.deadline)

    def wake(self, jobs: wakeups.Wakeups, now: float) -> None:
        for name, schedule in (("traffic", self.pacer.schedule), ("route_checks", self._route_checks)):
            if name in jobs.hurry:
                schedule.hurry(jobs.seconds, now)
                self.outbox.tick_at(schedule.due)
        self.outbox.wake_jobs(jobs)

    # --- the broker --------------------------------------------------------------------------------------------------

    def on_session(self, session: BrokerSession | None, now: float) -> None:
        self.controllers.on_session(session)
        # The last report may have been lost with the old session.
        self.batcher.end_hold()
        self.selector.on_session(session is not None, now)
        self._apply_decisions(now)

    def on_controller(self, name: str, presence: ControllerPresence | None, now: float, *, retained: bool) -> None:
        self.controllers.on_presence(name, presence, retained=retained)
        self.selector.on_controller(name, presence, now, retained=retained)
        self._apply_decisions(now)

    def on_desired(self, payload: bytes, now: float) -> None:
        desired = open_sealed(payload, self._key, self.config.fleet, self.config.node)
        if isinstance(desired, Rejected):
            self.selector.on_rejected(desired.reason, now)
        else:
            self.selector.on_desired(desired, now)
            if (desired.epoch, desired.generation) >= self.selector.term:
                self.outbox.on_accepted(desired)
                self._allow_sleep(desired.assignments, now)
            self.wake(wakeups.DECISION_RECEIVED, now)
        self._apply_decisions(now)

    def _allow_sleep(self, assignments: Mapping[str, Assignment], now: float) -> None:
        sleepers = self.prober.sleepers
        allowed = frozenset(peer for peer, each in assignments.items() if each.may_sleep)
        witnesses = tuple(peer for peer, each in assignments.items() if each.witness)
        # A pair that the controller has just woken has no home in this message, and needs the last one.
        sleepers.homes = {peer: each.home or sleepers.homes.get(peer, "") for peer, each in assignments.items()}
        if (allowed, witnesses) != (sleepers.allowed, sleepers.witnesses):
            sleepers.allowed, sleepers.witnesses = allowed, witnesses
            self._set_pace(now)

    # --- probes and pings --------------------------------------------------------------------------------------------

    def on_probe_results(self, now: float) -> None:
        prober = self.prober
        if prober.changes or prober.peer_changed:
            changes, prober.changes[:], prober.peer_changed = tuple(prober.changes), [], False
            changed = dict.fromkeys(change.link for change in changes)
            news = [link for link in changed if self._link_events.should_publish(link, self.links.by_peer[link.peer])]
            self.outbox.publish_links(changes, news)
            self.selector.on_links(now)
            self._pings_due = now
            self._apply_decisions(now)
            self.wake(wakeups.LINK_CHANGED, now)
            self.wake(wakeups.DNS_IN_DOUBT, now)
        if prober.has_checked:
            prober.has_checked = False
            self.wake(wakeups.PAIR_CHECKED, now)
        while prober.searches:
            self.outbox.search_direct_way(prober.searches.pop(0))
        while prober.proofs:
            self.selector.on_proof(prober.proofs.pop(0))
            self._apply_decisions(now)
        while prober.gaps:
            self.selector.on_gap(prober.gaps.pop(0))
            self._apply_decisions(now)

    def _ping_silent_peers(self, now: float) -> None:
        silent, carriers = pings.silent_links(self.links), self.links.carriers()
        due = [link for link in silent if pings.next_ping(link) <= now]
        for link in due:
            link.pings.on_sent(now)
            with_tailscale = pings.needs_tunnel_ping(link, self.links.by_peer[link.peer], carriers[link.peer])
            if not with_tailscale:
                link.pings.on_tunnel_result(False)
            self.outbox.send_ping(link, with_tailscale)
        self._pings_due = min(map(pings.next_ping, silent), default=inf)
        if due:
            self.review_paths(now)
        elif not silent:
            self.outbox.stop_pings()

    def on_tailscale_ping(self, link: LinkMonitor, answered: bool, now: float) -> None:
        link.pings.on_tunnel_result(answered)
        self._pings_due = now
        self.review_paths(now)

    def on_searched(self, link: LinkMonitor, now: float) -> None:
        self.prober.on_searched(link, now)
        self.outbox.poll_prober()

    # --- traffic -----------------------------------------------------------------------------------------------------

    def on_glance(self, has_news: bool, tunnels_changing: bool, now: float) -> PaceStep:
        """Return the next step. For "read", the shell calls `on_traffic`. In any case, it then calls `on_step_done`."""
        if has_news:
            self.wake(wakeups.CONNECTION_CHANGED, now)
            if any(link.sleep.asleep for link in self.links.all):
                self.wake(wakeups.SLEEP_DISTURBED, now)
        exposed = self.links.by_peer.keys() - self._protected() - self.links.monitored
        return self.pacer.choose_step(has_news, tunnels_changing, exposed, now)

    def on_traffic(self, traffic: Mapping[str, float], members: Collection[str], now: float) -> None:
        self.pacer.on_traffic(traffic, members, now)
        self._set_pace(now)

    def on_tunnel_bytes(self, path: str, totals: Mapping[str, int], now: float) -> None:
        self.prober.on_tunnel_bytes(path, totals, now)
        if self.prober.stale:
            self.outbox.poll_prober()

    def on_retransmissions(self, peers: Collection[str], now: float) -> None:
        self.prober.on_retransmissions(peers, now)
        if self.prober.stale:
            self.outbox.poll_prober()

    def on_step_done(self, step: PaceStep, now: float) -> None:
        if step == "adapt":
            self._set_pace(now)
        self.pacer.finish_step(step, now)
        if step != "skip":
            if self.pacer.is_active:
                self.wake(wakeups.TRAFFIC, now)
            self.wake(wakeups.PACE_CHANGED, now)
        self.outbox.tick_at(self.pacer.schedule.due)

    def _set_pace(self, now: float) -> None:
        watched = self.pacer.ranking.watched
        self.prober.set_pace(watched, self.links.carriers(), now, self.pacer.ranking.busy, self._protected())
        if self.prober.stale:
            self.outbox.poll_prober()

    # --- routes ------------------------------------------------------------------------------------------------------

    def pending_routes(self, requested: Callable[[], Mapping[str, str]]) -> Iterator[tuple[str, str, str]]:
        """Yield the peer, path and reason of each route that differs from the shell's last request to the kernel."""
        for peer in self.config.peers:
            # Read each path just before it is written, because decisions may change while the kernel is busy.
            path = self.selector.overrides.get(peer.name)
            if path is not None and requested().get(peer.name) != path:
                yield peer.name, path, self.selector.reason(peer.name)

    def on_routes(self, requested: Mapping[str, str], outcome: SteeringOutcome, now: float) -> None:
        """Record the result of writing or checking the routes for the paths `requested`."""
        self.selector.on_kernel(requested, outcome.paths, outcome.failed, outcome.drift)
        self._set_pace(now)
        self.wake(wakeups.ROUTES_FAILED if outcome.failed else wakeups.ROUTES_WRITTEN, now)
        self._apply_decisions(now)

    def on_checks(self, peer: str, path: str, failed: tuple[str, ...], now: float) -> None:
        self.selector.on_checks(peer, path, failed)
        self._apply_decisions(now)

    def on_dropping(self, peers: frozenset[str], now: float) -> None:
        """Record the peers for which a backup drops part of the traffic."""
        if peers != self.selector.dropping:
            self.selector.dropping = peers
            self.review_paths(now)

    def on_masquerading(self, is_masquerading: bool) -> None:
        """Record whether a move may reset some of this node's connections."""
        self.selector.is_masquerading = is_masquerading

    def check_routes_soon(self, now: float) -> None:
        self._route_checks.due = now
        self.outbox.tick_at(now)

    def _check_routes(self, now: float) -> None:
        """Test that application traffic can reach each peer whose current path is alive."""
        self._route_checks.start_run(now)
        # If the kernel uses none of vagus's paths, check the path that the selector has chosen.
        paths = self.selector.overrides | {peer: path for peer, path in self.selector.paths.items() if path}
        alive = (link for link in self.links.all if link.state not in (UNKNOWN, DOWN))
        carriers = {link.peer: link for link in alive if link.path == paths.get(link.peer)}
        self.outbox.send_probes(self.prober.check_routes(carriers, now))
        if self.prober.routes.lost:
            self.wake(wakeups.ROUTE_LOST, now)
        self._route_checks.plan(periods.ROUTE_CHECKS, now, deadline=self.prober.routes.deadline)

    def review_paths(self, now: float) -> None:
        self.selector.tick(now)
        self._apply_decisions(now)

    def _apply_decisions(self, now: float) -> None:
        selector, outbox = self.selector, self.outbox
        if selector.has_unwritten_routes:
            outbox.write_routes()
        for peer, path in selector.pop_measure_requests():
            self.prober.measure(peer, path, now)
            outbox.poll_prober()
        for peer, path in selector.pop_verify_requests():
            self.prober.verify(peer, path, now)
            outbox.poll_prober()
            outbox.check_services(peer, path)
        for event in selector.pop_events():
            outbox.publish_event(event)
        if (observed := selector.pop_observed()) is not None:
            outbox.publish_observed(observed)
        if selector.pop_state() is not None:
            outbox.save_state()
        outbox.tick_at(self.deadline)

    # --- reports -----------------------------------------------------------------------------------------------------

    def may_hold_report(self, etcd: Etcd | None, other: object, now: float) -> bool:
        """Call this in every report interval. `other` is further state whose changes must be reported at once.

        News of a sleeping pair waits for the next report, unless it causes an event.
        """
        state = self.controllers.changes, self.selector.term, dict(self.selector.paths), other
        self.batcher.observe(self.controllers.calm_load(), self.links.awake(), etcd, state, now)
        return self.batcher.is_holding(now)

    def hold_report(self, load: System, last: System, now: float) -> bool:
        """Keep a load sample for a later report. Return False if all metrics must be read for `next_report` instead."""
        if is_cpu_starved(load) != is_cpu_starved(last) or not self.batcher.hold(load, now):
            return False
        if any(link.state is not UP for link in self.links.all) or (self.selector.dropping and self.selector.moved):
            self.review_paths(now)
        return True

    def next_report(self, base_s: float, system: System, etcd: Etcd | None, fixed: bool, now: float) -> Report | None:
        """Return the report that is due, if any. The shell completes and publishes it, and calls `review_paths`."""
        self.prober.set_starved(is_cpu_starved(system))
        if (timing := self.batcher.plan(base_s, system, etcd, now, fixed=fixed)) is None:
            return None
        self._report_seq += 1
        self._link_events.mark_published(self.links.all)
        return Report(
            v=1,
            node=self.config.node,
            session=self._session,
            seq=self._report_seq,
            boot_id="",
            lag_s=self.prober.pop_worst_lag(),
            stalls=self.prober.stalls(now),
            system=system,
            etcd=etcd,
            epoch=self.selector.term[0],
            generation=self.selector.term[1],
            broker=self.controllers.broker_name,
            **timing._asdict(),
        )
